//! Follows the guide "Rebuild a lost state" exactly, with the README's configuration.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec, cache_dir};

use crate::disasters::rollback::{rollback_hcl, save_snapshot};
use crate::harness::codes::CommandResult;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, member_start_times, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::messages::advice::{THREE_HOSTS, advised_command};
use crate::usage::production::{first_cluster_hcl, module_work_dir, with_a2_in_place_of};

const GUIDE_PATH: &str = "docs/guides/lost-state.md";
const REMOVE_COMMAND: &str = "sudo etcdctl-main member remove ";

fn bootstrap_and_lose_state(lab: &Lab) -> Result<Terraform<'_>> {
    let mut terraform = module_work_dir(lab)?;
    terraform.set_environment("TF_CLI_ARGS_apply", "-auto-approve -no-color");
    terraform.set_environment("TF_CLI_ARGS_plan", "-no-color");
    terraform.write_config_and_init(&first_cluster_hcl()?)?;
    terraform.apply()?;
    terraform.delete_state()?;
    Ok(terraform)
}

/// Configures the guide's rotation, and returns its section.
fn request_rotation(terraform: &Terraform) -> Result<PageSection> {
    let mut section = PageSection::of_page(GUIDE_PATH, "Get new CA keys")?;
    terraform.write_file("import.tf", "")?;
    terraform.write_file("cluster_override.tf", &section.next_block("terraform")?)?;
    Ok(section)
}

fn rotate_and_connect(terraform: &Terraform) -> Result<()> {
    let mut section = request_rotation(terraform)?;
    let mut readme = PageSection::of_page("README.md", "First cluster")?;
    let (_, connect) = (readme.next_block("hcl")?, readme.next_block("shell")?);
    let connect = format!("PATH=$PATH:{}/etcd/{README_ETCD_VERSION}\n{connect}", cache_dir().display());
    let apply = section.next_block("shell")?;
    for _ in 0..3 {
        terraform.request_next_rotation_step()?;
        terraform.run_shell(&apply)?.ok()?;
        terraform.run_shell(&connect)?.ok()?;
    }
    section.assert_next_text_in(&plan(terraform)?.flat_text())?;
    section.assert_all_blocks_used()
}

fn plan(terraform: &Terraform) -> Result<CommandResult> {
    terraform.run_with_codes("plan", &[])
}

#[test]
fn the_readmes_cluster_gets_its_state_back() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-state")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = bootstrap_and_lose_state(&lab)?;
    let (id, started) = (assert_one_cluster(&lab, &THREE_HOSTS)?, member_start_times(&lab, &THREE_HOSTS)?);
    let refusal = terraform.apply_expecting_failure()?;
    let mut import = PageSection::of_page(GUIDE_PATH, "Import the cluster")?;
    terraform.write_file("import.tf", &import.next_block("terraform")?)?;
    let output = terraform.run_shell(&import.next_block("shell")?)?.ok()?;
    import.assert_next_text_in(&refusal)?;
    import.assert_next_text_in(&output)?;
    import.assert_all_blocks_used()?;
    ensure!(member_start_times(&lab, &THREE_HOSTS)? == started);
    rotate_and_connect(&terraform)?;
    ensure!(assert_one_cluster(&lab, &THREE_HOSTS)? == id);
    Ok(())
}

#[test]
fn the_state_comes_back_with_a_dead_server() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-dead")).only_hosts(&["a1", "a2", "b1", "c1"]).start()?;
    let terraform = bootstrap_and_lose_state(&lab)?;
    let id = assert_one_cluster(&lab, &THREE_HOSTS)?;
    lab.power_off("c1")?;
    let mut import = PageSection::of_page(GUIDE_PATH, "Import the cluster")?;
    terraform.write_file("import.tf", &import.next_block("terraform")?)?;
    plan(&terraform)?.expect_refusal("server-unreached", &["c1"])?;
    terraform.write_file("main.tf", &first_cluster_hcl()?.replace("c1 = {", "# {"))?;
    let output = terraform.run_shell(&import.next_block("shell")?)?.ok()?;
    let remove = advised_command(&output, REMOVE_COMMAND)?;
    PageSection::of_page(GUIDE_PATH, "If a server is dead")?.assert_next_text_in(&output)?;

    // A reader who overlooks the warning gets the same command from the refusal.
    request_rotation(&terraform)?;
    terraform.write_file(
        "member_override.tf",
        "resource \"etcd_member\" \"this\" {\ntimeouts = { update = \"90s\" }\n}\n",
    )?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("member-restart-unsafe", &[])?;
    ensure!(advised_command(&refused.output.stderr, REMOVE_COMMAND)? == remove);
    terraform.write_file("member_override.tf", "")?;

    run_on(&lab, "a1", &format!("su admin -c '{remove}'"))?;
    rotate_and_connect(&terraform)?;
    terraform.converge(&with_a2_in_place_of(&lab, "c1", &first_cluster_hcl()?)?)?;
    ensure!(assert_one_cluster(&lab, &["a1", "a2", "b1"])? == id);
    Ok(())
}

#[test]
fn the_state_of_a_cluster_that_was_rolled_back_comes_back_without_most_founders() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-rollback")).only_hosts(&THREE_HOSTS).start()?;
    let mut terraform = module_work_dir(&lab)?;
    terraform.set_environment("TF_CLI_ARGS_apply", "-auto-approve -no-color");
    terraform.converge(&first_cluster_hcl()?)?;
    let old_token = run_on(&lab, "a1", "cat /etc/etcd/main/token")?;
    save_snapshot(&lab, &terraform, "saved.db")?;
    let only_a1 = first_cluster_hcl()?.replace("b1 = {", "# {").replace("c1 = {", "# {");
    let recovery = rollback_hcl(&terraform, "saved.db", &[])?;
    terraform.write_file(
        "cluster_override.tf",
        &format!("resource \"etcd_cluster\" \"main\" {{\nrecovery = {recovery}\n}}\n"),
    )?;
    terraform.apply()?;
    run_on(&lab, "a1", "cmp /etc/etcd/main/token /etc/etcd/main/founded")?;
    terraform.write_file("cluster_override.tf", "")?;
    terraform.converge(&only_a1)?;

    // As an earlier build leaves it.
    run_on(&lab, "a1", &format!("echo {old_token} >/etc/etcd/main/founded"))?;
    terraform.delete_state()?;
    let mut import = PageSection::of_page(GUIDE_PATH, "Import the cluster")?;
    terraform.write_file("import.tf", &import.next_block("terraform")?)?;
    terraform.run_shell(&import.next_block("shell")?)?.ok()?;
    request_rotation(&terraform)?;
    (0..3).try_for_each(|_| terraform.apply().map(drop))?;
    terraform.assert_empty_plan()
}
