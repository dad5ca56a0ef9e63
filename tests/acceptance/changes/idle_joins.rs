//! Members join a cluster that has a long log, and takes no writes.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::run_on;
use crate::lab_prefix;

/// Three of four such joins hang until an entry is committed, so four of them hardly pass by luck.
#[test]
fn members_join_an_idle_cluster_by_its_database() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("idle-join")).only_hosts(&hosts).start()?;
    let configuration = |hosts: &[&str]| {
        let plain = Configuration::new(&lab, hosts, "3.7.5")?.with_cluster("tls", "{ enabled = false }");
        let plain = plain.with_member("timeouts", r#"{ create = "90s" }"#);
        anyhow::Ok(plain.with_member("config", "{ enable-grpc-gateway = true }"))
    };
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &["a1"], &configuration(&["a1"])?)?.terraform;
    let alarms = "curl -fsS --parallel -d {} 'http://127.0.0.1:2379/v3/maintenance/alarm?[1-5300]' >/dev/null";
    run_on(&lab, "a1", alarms)?;

    terraform.converge(&configuration(&hosts)?.render())?;
    let replacements = [r#"-replace=etcd_member.this["a2"]"#, r#"-replace=etcd_member.this["b1"]"#];
    for replacement in replacements {
        terraform.run_with_codes("apply", &[replacement])?.expect_success()?;
    }
    let transfers =
        run_on(&lab, "b1", "journalctl -u etcd-main -o cat | grep -c 'received and saved database snapshot'")?;
    ensure!(transfers.parse::<u32>()? >= 2, "b1 has joined by the log");
    Ok(())
}
