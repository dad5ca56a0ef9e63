//! A run that reaches no server reports that, and makes no statement about the cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::eventually;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;
const STATUS_HCL: &str = "data \"etcd_cluster_status\" \"main\" {\n  cluster = etcd_cluster.main\n}\noutput \"status\" {\n  \
    value = { for name in [\"healthy\", \"has_quorum\", \"healthy_voters\"] : name => data.etcd_cluster_status.main[name] }\n}\n";

fn plan_output_and_exit_code(terraform: &Terraform) -> Result<(String, i32)> {
    let output = terraform.run(&["plan", "-no-color", "-input=false", "-detailed-exitcode"])?;
    Ok((format!("{}{}", output.stdout, output.stderr), output.code))
}

fn count_occurrences(text: &str, what: &str) -> usize {
    text.matches(what).count()
}

/// The number of warnings in Terraform's output, not counting the one about an old etcd version.
fn count_warnings(text: &str) -> usize {
    count_occurrences(text, "Warning:") - count_occurrences(text, "Warning: This version of etcd")
}

fn assert_plan_fails_with_one_message(terraform: &Terraform, what: &str) -> Result<String> {
    let (text, code) = plan_output_and_exit_code(terraform)?;
    ensure!(code == 1, "the plan ended with {code}: {text}");
    ensure!(count_occurrences(&text, what) == 1, "it is said {} times: {text}", count_occurrences(&text, what));
    ensure!(!text.contains("No changes"), "{text}");
    Ok(text)
}

fn write_config_with_status(terraform: &Terraform, configuration: &Configuration) -> Result<()> {
    terraform.write_file("main.tf", &format!("{}{STATUS_HCL}", configuration.render()))
}

fn power_off_all(lab: &Lab) -> Result<()> {
    HOSTS.iter().try_for_each(|host| lab.power_off(host))
}

#[test]
fn what_reaches_no_server_fails_and_claims_nothing() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("blind")).only_hosts(&HOSTS).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_config_and_init(&format!("{}{STATUS_HCL}", configuration.render()))?;
    terraform.apply()?;

    // A user that no server lets in.
    write_config_with_status(&terraform, &configuration.clone().with_ssh("user", hcl_string("stranger")))?;
    let text = assert_plan_fails_with_one_message(&terraform, "Error: No server of the cluster main could be reached")?;
    ensure!(count_occurrences(&text, "Error:") == 1, "{text}");
    for host in HOSTS {
        ensure!(text.contains(&format!("{host}: stranger@")), "{host} is not named: {text}");
        ensure!(count_occurrences(&text, &format!("Warning: Server {host} can't be reached")) == 1, "{text}");
    }
    ensure!(count_warnings(&text) == 3, "more than one warning a server: {text}");

    // The servers let the user in, and not become root.
    let sudo = "/etc/sudoers.d/zz-password";
    for host in HOSTS {
        lab.write_file(host, sudo, b"admin ALL=(ALL) PASSWD: ALL\n")?;
        lab.exec(host, &format!("chmod 440 {sudo}"))?.ok()?;
    }
    write_config_with_status(&terraform, &configuration)?;
    let text = assert_plan_fails_with_one_message(&terraform, "Error: No server of the cluster main could be reached")?;
    ensure!(text.contains("sudo asks for a password and none is configured"), "{text}");
    for host in &HOSTS[..2] {
        lab.exec(host, &format!("rm {sudo}"))?.ok()?;
    }
    let text = assert_plan_fails_with_one_message(&terraform, "Error: No access to server c1")?;
    ensure!(text.contains("sudo asks for a password"), "{text}");
    lab.exec("c1", &format!("rm {sudo}"))?.ok()?;

    // A key that can't be read, and one that is not there.
    write_config_with_status(&terraform, &configuration.clone().with_ssh("private_key_file", hcl_string("/etc")))?;
    let text = assert_plan_fails_with_one_message(&terraform, "Error: Invalid SSH configuration")?;
    ensure!(text.contains("the private key file /etc can't be read"), "{text}");
    write_config_with_status(
        &terraform,
        &configuration.clone().with_ssh("private_key_file", hcl_string("/root/no-key")),
    )?;
    let text = assert_plan_fails_with_one_message(&terraform, "Error: Invalid SSH configuration")?;
    ensure!(text.contains("/root/no-key can't be read"), "{text}");

    // One server alone lets us in no more. It is up, and nothing is known of what is on it.
    write_config_with_status(&terraform, &configuration)?;
    let keys = "/home/admin/.ssh/authorized_keys";
    lab.exec("c1", &format!("mv {keys} {keys}.away"))?.ok()?;
    let text = assert_plan_fails_with_one_message(&terraform, "Error: No access to server c1")?;
    ensure!(count_occurrences(&text, "Error:") == 1 && text.contains("ETCD_ALLOW_UNREACHABLE=true"), "{text}");
    // For changes of the others meanwhile.
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    let (text, code) = plan_output_and_exit_code(&terraform)?;
    ensure!(code != 1 && text.contains("Warning: Server c1 can't be reached"), "{code}: {text}");
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "false");
    // It may be taken out, and be reached in another way.
    write_config_with_status(&terraform, &Configuration::new(&lab, &HOSTS[..2], ETCD_VERSION)?)?;
    let (text, code) = plan_output_and_exit_code(&terraform)?;
    ensure!(code == 2 && !text.contains("Error:"), "it can't be taken out: {code}: {text}");
    let other = configuration.clone().with_server("c1", "ssh", "{ user = \"root\" }");
    write_config_with_status(&terraform, &other)?;
    let (text, code) = plan_output_and_exit_code(&terraform)?;
    ensure!(code == 2 && !text.contains("Error:"), "it can't be reached otherwise: {code}: {text}");
    lab.exec("c1", &format!("mv {keys}.away {keys}"))?.ok()?;

    // One server that was reached before refuses connections: a warning at once, and what the others report.
    write_config_with_status(&terraform, &configuration)?;
    let begun = Instant::now();
    plan_output_and_exit_code(&terraform)?;
    let usual = begun.elapsed();
    lab.stop_sshd("c1")?;
    let begun = Instant::now();
    let (text, code) = plan_output_and_exit_code(&terraform)?;
    let took = begun.elapsed();
    ensure!(code != 1 && count_warnings(&text) == 1, "{code}: {text}");
    ensure!(text.contains("Server c1 can't be reached"), "{text}");
    ensure!(took < usual + Duration::from_secs(10), "{took:?}, and {usual:?} before");
    lab.start_sshd("c1")?;

    // One server is down: the same.
    lab.power_off("c1")?;
    let (text, code) = plan_output_and_exit_code(&terraform)?;
    ensure!(code == 0 || code == 2, "{text}");
    ensure!(count_warnings(&text) == 1, "more than one warning for one server: {text}");
    ensure!(text.contains("Server c1 can't be reached"), "{text}");

    // Each step is a line of the log, if it is asked for.
    terraform.set_environment("TF_LOG_PROVIDER", "debug");
    let (text, _) = plan_output_and_exit_code(&terraform)?;
    ensure!(text.contains("observing the member"), "no steps in the log: {text}");
    terraform.set_environment("TF_LOG_PROVIDER", "off");

    // All are gone for good.
    power_off_all(&lab)?;
    assert_plan_fails_with_one_message(&terraform, "Error: No server of the cluster main could be reached")?;
    terraform.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    let refreshed = terraform.run(&["apply", "-refresh-only", "-auto-approve", "-no-color", "-input=false"])?.ok()?;
    ensure!(count_warnings(&refreshed) == 3, "more than one warning a server: {refreshed}");
    let status = terraform.state()?["values"]["outputs"]["status"]["value"].clone();
    let nothing =
        serde_json::json!({ "healthy": Value::Null, "has_quorum": Value::Null, "healthy_voters": Value::Null });
    ensure!(status == nothing, "it claims {status}");
    terraform.destroy()?;
    ensure!(terraform.state()?["values"].is_null(), "something is left in the state");
    Ok(())
}

/// A new machine takes minutes to boot, so an apply waits for it. The apply logs at once what it waits for.
#[test]
fn an_apply_logs_what_it_waits_for() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("waits")).only_hosts(&["a1"]).start()?;
    for minor in ["1.11", "1.15"] {
        let mut terraform = Terraform::new(&lab, minor)?;
        let wrong = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_server(
            "a1",
            "public_address",
            hcl_string("203.0.113.99"),
        );
        terraform.write_config_and_init(&wrong.render())?;
        terraform.set_environment("TF_LOG_PROVIDER", "info");
        let log = terraform.work_dir().join("log");
        terraform.set_environment("TF_LOG_PATH", &log.display().to_string());
        let apply = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
        eventually("the log names the server", || {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            Ok(log.lines().any(|line| line.contains("waiting for the server") && line.contains("203.0.113.99")))
        })?;
        apply.interrupt()?;
        apply.wait()?;
    }
    Ok(())
}
