//! The shell steps of the example pipeline run in clones of a local repository, with a stand-in for Terraform.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::harness::user::stdout_of;

const TERRAFORM_FUNCTION: &str =
    "terraform() { case $1 in plan) printf '%s\\n' \"$@\" >tfplan ;; apply) cp tfplan ../applied ;; esac; }";

/// The `run` steps of a job, as one script.
fn job_script(job: &str) -> String {
    let mut script = vec![TERRAFORM_FUNCTION];
    for (_, step) in job.split("\n      - ").filter_map(|step| step.split_once("run: ")) {
        match step.strip_prefix("|\n") {
            Some(block) => script.extend(block.lines().map_while(|line| line.strip_prefix("          "))),
            None => script.extend(step.lines().next()),
        }
    }
    script.join("\n")
}

#[test]
fn the_pipeline_applies_only_a_plan_of_the_newest_commit() -> Result<()> {
    let workflow = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/pipeline/terraform.yml"))?;
    let (_, jobs) = workflow.split_once("\n  plan:\n").context("no plan job")?;
    let (plan_job, apply_job) = jobs.split_once("\n  apply:\n").context("no apply job")?;
    let home = tempfile::tempdir()?;
    let shell = |lines: &str| {
        let mut command = Command::new("bash");
        command.args(["-ec", lines]).current_dir(&home).env_clear();
        command.env("HOME", home.path()).env("PATH", "/usr/bin:/bin");
        command.env("PLAN_PASSPHRASE", "secret").env("GITHUB_STEP_SUMMARY", "summary");
        command
    };
    let run = |lines: &str| stdout_of(&mut shell(lines));
    let checkout = |commit: &str| format!("rm -rf job; git clone -q origin job; cd job; git checkout -q {commit}");
    let plan = format!("{}\n{}\ncp tfplan.gpg ..", checkout("main"), job_script(plan_job));
    let apply_at = |commit: &str| format!("{}\ncp ../tfplan.gpg .\n{}", checkout(commit), job_script(apply_job));
    let assert_refused_at = |commit: &str| {
        let output = shell(&apply_at(commit)).output()?;
        ensure!(!output.status.success() && output.stdout.starts_with(b"::error::"), "{output:?}");
        ensure!(!home.path().join("applied").exists());
        Ok(())
    };

    run("git config --global user.name Test; git config --global user.email test@example.com\n\
         git init -q -b main origin; cd origin; touch main.tf; git add .; git commit -qm Change")?;
    run(&plan)?;
    run("git -C origin revert --no-edit HEAD")?;
    assert_refused_at("main")?;
    // A job that was queued before the revert checks out the plan's own commit.
    assert_refused_at("main~")?;

    run(&format!("VARIABLES='a=1 b=$(id)' REPLACE='etcd_server.this[\"a1\"]'\n{plan}"))?;
    assert_refused_at("main~")?;
    run(&apply_at("main"))?;
    assert_eq!(
        run("cat applied")?.trim(),
        "plan\n-out=tfplan\n-var=a=1\n-var=b=$(id)\n-replace=etcd_server.this[\"a1\"]"
    );
    Ok(())
}
