//! Runs with `-target` neither leave access behind nor take it along.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use super::access::ACCESS_CONTROL_HCL;
use super::revocation::{Held, assert_access, client_hcl};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{member_list, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
fn a_destroy_of_a_member_takes_nothing_along_and_one_of_a_user_deletes_it() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("target-destroy")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1", "a2"], TESTED_ETCD_VERSION)?;
    let user = "resource \"etcd_user\" \"goes\" {\ncluster = etcd_cluster.main\nname = \"goes\"\ndepends_on = [etcd_member.this]\n}\n";
    let all = cluster.render() + ACCESS_CONTROL_HCL + user + &client_hcl("app", "depends_on = [etcd_member.this]");
    terraform.converge(&all)?;
    let app = Held::of_client(&terraform, "app")?;

    terraform
        .run_with_codes("destroy", &["-target=etcd_member.this[\"a2\"]"])?
        .expect_refusal("destroy-takes-dependents", &["remove its server"])?;
    ensure!(member_list(&lab, "a1")?.len() == 2 && run_etcdctl(&lab, "a1", "auth status")?.contains("true"));
    assert_access(&lab, &["a1"], &[&app], &[])?;
    terraform.assert_empty_plan()?;

    terraform.write_file("main.tf", &cluster.only_servers().render())?;
    terraform.run_with_codes("destroy", &["-target=etcd_user.goes"])?.expect_success()?;
    ensure!(!run_etcdctl(&lab, "a1", "user list")?.contains("goes"), "the user was only forgotten");

    terraform.write_file("main.tf", &all)?;
    terraform.run_with_codes("destroy", &["-target=etcd_cluster.main"])?.expect_success().map(drop)
}

#[test]
fn a_delete_names_the_server_that_was_added_with_target() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("target-added")).only_hosts(&["a1", "a2"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform
        .converge(&(Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.render() + &client_hcl("goes", "")))?;
    let gone = Held::of_client(&terraform, "goes")?;
    let grown = Configuration::new(&lab, &["a1", "a2"], TESTED_ETCD_VERSION)?.render();
    terraform.write_file("main.tf", &(grown.clone() + &client_hcl("goes", "")))?;
    terraform.run_with_codes("apply", &["-target=etcd_member.this"])?.expect_success()?;

    terraform.write_file("main.tf", &grown)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("revocation-pending", &["a2", "terraform apply"])?;
    terraform.converge(&grown)?;
    assert_access(&lab, &["a1", "a2"], &[], &[&gone])
}
