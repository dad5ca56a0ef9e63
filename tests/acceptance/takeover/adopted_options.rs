//! An adoption leaves the options that etcd reports as they were, although flags and files have different defaults.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab};
use serde_json::{Map, Value};

use crate::harness::outside::on;
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::takeover::plain::{PlainSetup, configuration, imports, make};

/// The member's name and addresses, and the protections that the guide says the provider turns on.
const CHANGED: [&str; 8] = [
    "ts",
    "name",
    "urls",
    "initial-cluster-token",
    "initial-cluster-state",
    "pre-vote",
    "corrupt-check",
    "feature-gates",
];

fn reported(lab: &Lab, unit: &str) -> Result<Map<String, Value>> {
    let line = on(
        lab,
        "a1",
        &format!("journalctl -o cat -u {unit} | grep 'starting an etcd server' | tail -n 1"),
    )?;
    let mut options: Map<String, Value> = serde_json::from_str(&line)?;
    let is_changed = |key: &str| {
        CHANGED
            .iter()
            .any(|end| key == *end || key.ends_with(&format!("-{end}")))
    };
    options.retain(|key, _| !is_changed(key) && key != "compact-check-time-enabled");
    let gateway = r#"curl -so /dev/null -w '%{http_code}' -d '{"key":"YQ=="}' http://127.0.0.1:2379/v3/kv/range"#;
    options.insert("gateway".into(), on(lab, "a1", gateway)?.into());
    Ok(options)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_adopted_member_keeps_the_defaults_of_its_flags() -> Result<()> {
    for version in ["3.4.23", "3.5.30", "3.6.16", "3.7.3"] {
        let lab = Builder::standard(&prefix("flags")).only(&["a1"]).up()?;
        let terraform = Terraform::new(&lab, "1.15")?;
        make(&lab, &["a1"], version, PlainSetup::Debian, &terraform.work())?;
        on(
            &lab,
            "a1",
            "printf 'ETCD_AUTO_COMPACTION_RETENTION=8\nETCD_LOGGER=zap\n' >>/etc/default/etcd; systemctl restart etcd",
        )?;
        let before = reported(&lab, "etcd")?;
        let options = "{ snapshot-count = 20000, auto-compaction-retention = 8 }";
        let adopted = configuration(&lab, &["a1"], version, PlainSetup::Debian)?
            .member("config", options)
            .member("data_dir", "\"/var/lib/etcd/default\"");
        terraform.converge(&(adopted.render() + &imports(&lab, &["a1"], PlainSetup::Debian, false)?))?;
        let mut changed = reported(&lab, "etcd-main")?;
        changed.retain(|key, value| before.get(key) != Some(value));
        ensure!(changed.is_empty(), "{version}: {changed:?}");
    }
    Ok(())
}
