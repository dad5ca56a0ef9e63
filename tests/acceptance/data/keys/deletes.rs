//! Without a quorum, a delete is forgotten only if the cluster goes too.

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use super::{block, cluster, key, lab};
use crate::bootstrap::rebootstrap::by_another_alias;
use crate::harness::outside::{ctl, eventually, on};
use crate::harness::terraform::Terraform;

const REMOVE: &str = "sudo etcdctl-main user delete app";

fn key_and_user_hcl() -> String {
    key("motd", "value = \"hello\"") + &block("resource \"etcd_user\"", "app", "name = \"app\"")
}

fn aliased(text: &str) -> Result<String> {
    by_another_alias(text, &["\"etcd_key\" \"motd\" {", "\"etcd_user\" \"app\" {"])
}

fn bootstrap_and_stop(lab: &Lab, terraform: &Terraform<'_>, text: &str) -> Result<()> {
    terraform.configure(text)?;
    terraform.apply()?;
    on(lab, "a1", "systemctl stop etcd-main").map(drop)
}

fn is_kept(terraform: &Terraform<'_>, command: &str, arguments: &[&str]) -> Result<()> {
    terraform
        .coded(command, arguments)?
        .refused("access-no-quorum", &["terraform state rm", REMOVE])?;
    terraform.attributes("etcd_user.app").map(drop)
}

#[test]
fn under_an_alias_a_user_goes_only_with_its_cluster() -> Result<()> {
    let lab = lab("keys-alias")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    bootstrap_and_stop(
        &lab,
        &terraform,
        &aliased(&(cluster(&lab)?.render() + &key_and_user_hcl()))?,
    )?;
    let plan = terraform
        .coded("plan", &[])?
        .warned("access-not-refreshed", &[])?
        .text();
    ensure!(plan.matches("were not refreshed").count() == 1, "{plan}");
    ensure!(
        !plan.contains("depends_on") && !plan.contains("Code: access-not-observed"),
        "{plan}"
    );
    is_kept(&terraform, "destroy", &["-target=etcd_user.app"])?;
    terraform
        .coded("destroy", &[])?
        .warned("access-not-deleted", &[])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn each_destroy_of_the_cluster_passes_without_a_quorum() -> Result<()> {
    let lab = lab("keys-destroy")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let text = cluster(&lab)?.member("on_destroy", "\"delete_data\"").render() + &key_and_user_hcl();
    for option in ["-parallelism=1", "-target=etcd_cluster.main"] {
        bootstrap_and_stop(&lab, &terraform, &text)?;
        terraform
            .coded("destroy", &[option])?
            .warned("access-not-deleted", &[])?;
    }
    bootstrap_and_stop(&lab, &terraform, &aliased(&text)?)?;
    terraform.coded("plan", &["-destroy", "-out=saved"])?.ok()?;
    terraform
        .coded("apply", &["saved"])?
        .warned("access-not-deleted", &[])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn no_other_delete_is_forgotten_in_silence() -> Result<()> {
    let lab = lab("keys-kept")?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let base = cluster(&lab)?.render();
    terraform.configure(&(base.clone() + "output \"cluster\" {\nvalue = etcd_cluster.main\nsensitive = true\n}\n"))?;
    terraform.apply()?;
    let elsewhere = tempfile::tempdir()?;
    let on_another_machine = |terraform: &mut Terraform<'_>| {
        for variable in ["TMPDIR", "XDG_RUNTIME_DIR"] {
            terraform.set_environment(variable, &elsewhere.path().display().to_string());
        }
    };
    let mut other = Terraform::new(&lab, "1.15")?;
    other.write("cluster.json", &terraform.output("cluster")?.to_string())?;
    let provider = &base[..base.find("resource ").unwrap_or_default()];
    let things = key_and_user_hcl().replace("etcd_cluster.main", "jsondecode(file(\"cluster.json\"))");
    bootstrap_and_stop(
        &lab,
        &other,
        &(provider.to_owned() + &things.replace("etcd_member.this", "")),
    )?;
    is_kept(&other, "apply", &["-replace=etcd_user.app"])?;
    other.write("main.tf", provider)?;
    other.coded("plan", &["-out=saved"])?.ok()?;
    is_kept(&other, "apply", &["saved"])?;

    // A plan that is applied on another machine has no notes of its run.
    other.coded("plan", &["-destroy", "-out=saved"])?.ok()?;
    on_another_machine(&mut other);
    other
        .coded("apply", &["saved"])?
        .refused("access-no-quorum", &["ETCD_ALLOW_UNREACHABLE=true"])?;
    other.coded("plan", &["-destroy", "-out=saved"])?.ok()?;
    other.set_environment("ETCD_ALLOW_UNREACHABLE", "true");
    other.apply_elsewhere("saved")?.warned("access-may-remain", &[REMOVE])?;
    on(&lab, "a1", "systemctl start etcd-main")?;
    eventually("the user is still there", || {
        Ok(ctl(&lab, "a1", "user list")?.contains("app"))
    })?;
    on(&lab, "a1", REMOVE)?;
    ensure!(!ctl(&lab, "a1", "user list")?.contains("app"));

    // If the plan has the cluster too, the saved plan itself says that the cluster stays.
    bootstrap_and_stop(
        &lab,
        &terraform,
        &(base.clone() + &block("resource \"etcd_user\"", "app", "name = \"app\"")),
    )?;
    on(&lab, "a1", "systemctl start etcd-main")?;
    terraform.write("main.tf", &base)?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    on(&lab, "a1", "systemctl stop etcd-main")?;
    on_another_machine(&mut terraform);
    is_kept(&terraform, "apply", &["saved"])
}
