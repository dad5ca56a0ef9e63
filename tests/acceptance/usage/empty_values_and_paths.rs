//! An empty token in an old state, and paths that are not absolute.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::run_on;
use crate::harness::terraform::{PROVIDER_BINARY, Terraform};
use crate::lab_prefix;

/// With `OLD_PROVIDER`, a provider that accepts the empty token makes the state. Otherwise the test empties the token.
#[test]
fn a_state_with_an_empty_token_is_destroyed_once_that_line_is_deleted() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("empty-token")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let usual = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    let empty = usual.clone().with_cluster("token", "\"\"").render();
    if let Ok(old) = std::env::var("OLD_PROVIDER") {
        terraform.use_provider(&old)?;
        terraform.write_config_and_init(&empty)?;
        terraform.assert_apply_fails_with(&["3 times"])?;
        terraform.use_provider(PROVIDER_BINARY)?;
    } else {
        terraform
            .write_config_and_init(&usual.clone().members_on(&[]).with_cluster("token", "\"to-empty\"").render())?;
        terraform.apply()?;
        let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
        terraform.write_file("terraform.tfstate", &state.replace("to-empty", ""))?;
        run_on(&lab, "a1", "sed -i s/to-empty// /etc/etcd/main/token /etc/etcd/main/founding-permit")?;
    }

    terraform.write_config_and_init(&empty)?;
    terraform.assert_apply_fails_with(&["The value is empty", "token", "`null`"])?;
    terraform.write_file("main.tf", &usual.render())?;
    terraform.destroy()?;
    run_on(&lab, "a1", "[ ! -e /etc/etcd/main ] && ! grep main.etcd.internal /etc/hosts")?;
    Ok(())
}

#[test]
fn a_snapshot_at_home_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("odd-paths")).only_hosts(&["a1"]).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let home = terraform.work_dir().join("home");
    std::fs::create_dir(&home)?;
    terraform.set_environment("HOME", &home.display().to_string());
    let config = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    let snapshot = r#"
        resource "etcd_snapshot" "this" {
          cluster    = etcd_cluster.main
          path       = "~/s.db"
          depends_on = [etcd_member.this]
        }"#;
    terraform.converge(&(config.render() + snapshot))?;
    ensure!(home.join("s.db").is_file() && !terraform.work_dir().join("~").exists());
    Ok(())
}
