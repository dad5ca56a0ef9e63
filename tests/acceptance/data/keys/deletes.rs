//! Without a quorum, a key or user that can't be deleted leaves the state only if the cluster is destroyed too.

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use super::{block_hcl, key_hcl, single_host_lab, single_member_config};
use crate::bootstrap::rebootstrap::move_to_provider_alias;
use crate::harness::observe::{eventually, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;

const ADVISED_USER_DELETE: &str = "sudo etcdctl-main user delete app";

fn key_and_user_hcl() -> String {
    key_hcl("motd", "value = \"hello\"") + &block_hcl("resource \"etcd_user\"", "app", "name = \"app\"")
}

fn with_key_and_user_aliased(text: &str) -> Result<String> {
    move_to_provider_alias(text, &["\"etcd_key\" \"motd\" {", "\"etcd_user\" \"app\" {"])
}

fn bootstrap_and_stop(lab: &Lab, terraform: &Terraform<'_>, text: &str) -> Result<()> {
    terraform.write_config_and_init(text)?;
    terraform.apply()?;
    run_on(lab, "a1", "systemctl stop etcd-main").map(drop)
}

fn assert_user_stays_in_state(terraform: &Terraform<'_>, command: &str, arguments: &[&str]) -> Result<()> {
    terraform
        .run_with_codes(command, arguments)?
        .expect_refusal("access-no-quorum", &["terraform state rm", ADVISED_USER_DELETE])?;
    terraform.attributes("etcd_user.app").map(drop)
}

#[test]
fn under_an_alias_a_user_goes_only_with_its_cluster() -> Result<()> {
    let lab = single_host_lab("keys-alias")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    bootstrap_and_stop(
        &lab,
        &terraform,
        &with_key_and_user_aliased(&(single_member_config(&lab)?.render() + &key_and_user_hcl()))?,
    )?;
    let plan = terraform.run_with_codes("plan", &[])?.expect_warning("access-not-refreshed", &[])?.flat_text();
    ensure!(plan.matches("were not refreshed").count() == 1, "{plan}");
    ensure!(!plan.contains("depends_on") && !plan.contains("Code: access-not-observed"), "{plan}");
    assert_user_stays_in_state(&terraform, "destroy", &["-target=etcd_user.app"])?;
    terraform.run_with_codes("destroy", &[])?.expect_success().map(drop)
}

#[test]
fn each_destroy_of_the_cluster_succeeds_without_a_quorum() -> Result<()> {
    let lab = single_host_lab("keys-destroy")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let text = single_member_config(&lab)?.with_member("on_destroy", "\"delete_data\"").render() + &key_and_user_hcl();
    for option in ["-parallelism=1", "-target=etcd_cluster.main"] {
        bootstrap_and_stop(&lab, &terraform, &text)?;
        terraform.run_with_codes("destroy", &[option])?.expect_success()?;
    }
    bootstrap_and_stop(&lab, &terraform, &with_key_and_user_aliased(&text)?)?;
    terraform.run_with_codes("plan", &["-destroy", "-out=saved"])?.expect_success()?;
    terraform.apply_in_other_job("saved")?.expect_success().map(drop)
}

#[test]
fn no_other_failed_delete_is_silently_forgotten() -> Result<()> {
    let lab = single_host_lab("keys-kept")?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let base = single_member_config(&lab)?.render();
    terraform.write_config_and_init(
        &(base.clone() + "output \"cluster\" {\nvalue = etcd_cluster.main\nsensitive = true\n}\n"),
    )?;
    terraform.apply()?;
    let elsewhere = tempfile::tempdir()?;
    let on_another_machine = |terraform: &mut Terraform<'_>| {
        for variable in ["TMPDIR", "XDG_RUNTIME_DIR"] {
            terraform.set_environment(variable, &elsewhere.path().display().to_string());
        }
    };
    let mut other = Terraform::new(&lab, "1.15")?;
    other.write_file("cluster.json", &terraform.output_value("cluster")?.to_string())?;
    let provider = &base[..base.find("resource ").unwrap_or_default()];
    let things = key_and_user_hcl().replace("etcd_cluster.main", "jsondecode(file(\"cluster.json\"))");
    bootstrap_and_stop(&lab, &other, &(provider.to_owned() + &things.replace("etcd_member.this", "")))?;
    assert_user_stays_in_state(&other, "apply", &["-replace=etcd_user.app"])?;
    other.write_file("main.tf", provider)?;
    other.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    assert_user_stays_in_state(&other, "apply", &["saved"])?;

    // A plan that is applied on another machine has no notes of its run.
    other.run_with_codes("plan", &["-destroy", "-out=saved"])?.expect_success()?;
    on_another_machine(&mut other);
    other.run_with_codes("apply", &["saved"])?.expect_refusal("access-no-quorum", &["ETCD_ALLOW_UNREACHABLE=true"])?;
    other.run_with_codes("plan", &["-destroy", "-out=saved"])?.expect_success()?;
    other.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    other.apply_in_other_job("saved")?.expect_warning("access-may-remain", &[ADVISED_USER_DELETE])?;
    run_on(&lab, "a1", "systemctl start etcd-main")?;
    eventually("the user is still there", || Ok(run_etcdctl(&lab, "a1", "user list")?.contains("app")))?;
    run_on(&lab, "a1", ADVISED_USER_DELETE)?;
    ensure!(!run_etcdctl(&lab, "a1", "user list")?.contains("app"));

    // If the plan has the cluster too, the saved plan itself says that the cluster stays.
    bootstrap_and_stop(
        &lab,
        &terraform,
        &(base.clone() + &block_hcl("resource \"etcd_user\"", "app", "name = \"app\"")),
    )?;
    run_on(&lab, "a1", "systemctl start etcd-main")?;
    terraform.write_file("main.tf", &base)?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    run_on(&lab, "a1", "systemctl stop etcd-main")?;
    on_another_machine(&mut terraform);
    assert_user_stays_in_state(&terraform, "apply", &["saved"])
}
