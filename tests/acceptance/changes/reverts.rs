//! Changes that could block their own revert.

use anyhow::{Context, Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_start_times, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::user_cas::make_user_cas;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn an_option_that_blocks_the_lock_is_refused_and_has_a_way_out() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lock-option")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?;
    let with = |options: &str| base.clone().with_member("config", format!("{{ {options} }}")).render();
    terraform.converge(&with("max-txn-ops = 1"))?;

    terraform.write_file("main.tf", &with("max-txn-ops = 0"))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("option-blocks-revert", &["max-txn-ops", "128"])?;
    terraform.write_file("main.tf", &with("auto-compaction-mode = \"revision\""))?;
    terraform
        .run_with_codes("plan", &[])?
        .expect_refusal("option-mistaken", &["auto-compaction-retention", "10000"])?;

    let is_healthy = |host| eventually("health", || Ok(lab.exec(host, "etcdctl-main endpoint health")?.success()));
    let block_lock = || {
        HOSTS.iter().try_for_each(|host| {
            let edit =
                "sed -i '/^max-txn-ops:/d' /etc/etcd/main/etcd.yaml; echo 'max-txn-ops: 0' >>/etc/etcd/main/etcd.yaml";
            run_on(&lab, host, &format!("{edit}; systemctl restart etcd-main"))?;
            is_healthy(host)
        })
    };
    block_lock()?;
    terraform.write_file("main.tf", &base.render())?;
    let refused = terraform.run_with_codes("apply", &[])?;
    let text = refused.flat_text();
    ensure!(text.contains("`max-txn-ops` is too low") && !text.contains("timeouts"), "{refused}");
    let mut lines = refused.output.stderr.lines().map(str::trim);
    let command = lines.find(|line| line.starts_with("sed -i")).context("no command")?;
    for host in HOSTS {
        run_on(&lab, host, command)?;
        is_healthy(host)?;
    }
    terraform.converge(&base.render())?;

    let before = member_start_times(&lab, &HOSTS)?;
    terraform.converge(&with("max-txn-ops = 256"))?;
    ensure!(member_start_times(&lab, &HOSTS)?.iter().all(|(host, time)| before[host] != *time));
    assert_one_cluster(&lab, &HOSTS)?;

    block_lock()?;
    terraform.write_file("main.tf", &with("max-txn-ops = 0"))?;
    terraform.destroy().map(drop)
}

#[test]
fn a_reverted_ca_holds_its_rotation_until_it_is_back() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("ca-revert")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    make_user_cas(&terraform.work_dir())?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let own_with = |more: &str| {
        base.clone()
            .with_cluster("tls", format!("{{ client_ca_certificate = file(\"client.crt\"), {more} }}"))
            .with_provider("certificate_authorities", "{ main = { client_private_key = file(\"client.key\") } }")
    };
    let rotation = || Ok::<_, anyhow::Error>(terraform.attributes("etcd_cluster.main")?["rotation"].clone());
    terraform.converge(&base.render())?;
    terraform.write_file("main.tf", &own_with("").render())?;
    terraform.apply()?;

    terraform.write_file("main.tf", &base.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("ca-rotation-held", &["tls.client_ca_certificate"])?;
    terraform.converge(&base.clone().with_member("config", "{ max-txn-ops = 256 }").render())?;

    let request = |value: u8| format!("ca_rotation = \"{value}\"");
    let generated_with = |more: &str| base.clone().with_cluster("tls", format!("{{ {more} }}"));
    let to_own = vec![own_with(&request(2)), own_with(&request(3))];
    let back = vec![base.clone(), generated_with(&request(4)), generated_with(&request(5))];
    for steps in [to_own, back] {
        for configuration in steps {
            terraform.write_file("main.tf", &configuration.render())?;
            terraform.apply()?;
        }
        ensure!(rotation()?.is_null());
    }
    terraform.assert_empty_plan()
}
