//! An adoption leaves the options that etcd reports as they were, although flags and files have different defaults.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::{Map, Value};

use crate::harness::observe::run_on;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::takeover::plain::{PlainSetup, adoption_config, create_plain_cluster, import_blocks};

/// The options that an adoption may change: the member's name and addresses, and the protections that the provider
/// turns on according to the guide.
const OPTIONS_EXPECTED_TO_CHANGE: [&str; 8] = [
    "ts",
    "name",
    "urls",
    "initial-cluster-token",
    "initial-cluster-state",
    "pre-vote",
    "corrupt-check",
    "feature-gates",
];

fn logged_etcd_options(lab: &Lab, unit: &str) -> Result<Map<String, Value>> {
    let line = run_on(lab, "a1", &format!("journalctl -o cat -u {unit} | grep 'starting an etcd server' | tail -n 1"))?;
    let mut options: Map<String, Value> = serde_json::from_str(&line)?;
    let is_changed =
        |key: &str| OPTIONS_EXPECTED_TO_CHANGE.iter().any(|end| key == *end || key.ends_with(&format!("-{end}")));
    options.retain(|key, _| !is_changed(key) && key != "compact-check-time-enabled");
    let gateway = r#"curl -so /dev/null -w '%{http_code}' -d '{"key":"YQ=="}' http://127.0.0.1:2379/v3/kv/range"#;
    options.insert("gateway".into(), run_on(lab, "a1", gateway)?.into());
    Ok(options)
}

#[test]
fn an_adopted_member_keeps_the_defaults_of_its_flags() -> Result<()> {
    for version in ["3.4.23", "3.5.30", "3.6.16", "3.7.5"] {
        let lab = LabSpec::standard(&lab_prefix("flags")).only_hosts(&["a1"]).start()?;
        let terraform = Terraform::new(&lab, "1.15")?;
        create_plain_cluster(&lab, &["a1"], version, PlainSetup::Debian, &terraform.work_dir())?;
        run_on(
            &lab,
            "a1",
            "printf 'ETCD_AUTO_COMPACTION_RETENTION=8\nETCD_LOGGER=zap\n' >>/etc/default/etcd; systemctl restart etcd",
        )?;
        let before = logged_etcd_options(&lab, "etcd")?;
        let options = "{ snapshot-count = 20000, auto-compaction-retention = 8 }";
        let adopted = adoption_config(&lab, &["a1"], version, PlainSetup::Debian)?
            .with_member("config", options)
            .with_member("data_dir", "\"/var/lib/etcd/default\"");
        terraform.converge(&(adopted.render() + &import_blocks(&lab, &["a1"], PlainSetup::Debian, false)?))?;
        let mut changed = logged_etcd_options(&lab, "etcd-main")?;
        changed.retain(|key, value| before.get(key) != Some(value));
        ensure!(changed.is_empty(), "{version}: {changed:?}");
    }
    Ok(())
}
