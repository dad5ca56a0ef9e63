//! Tokens that k3s refuses: one that a server's database has missed, and a new one for a used datastore. `tests/slow
//! real-k3s` runs these too. The stand-in checks neither, so the tests supply what the provider reads of k3s.

use sha2::{Digest as _, Sha256};

use super::*;
use crate::harness::observe::run_on;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// Writes the key that the real k3s names after its token.
fn write_bootstrap_key(lab: &Lab, token: &str) -> Result<()> {
    if real_k3s_binary().is_none() {
        let hash = data_encoding::HEXLOWER.encode(&Sha256::digest(token));
        k3s_etcdctl(lab, "a1", &format!("put /bootstrap/{} data", &hash[..12]))?;
    }
    Ok(())
}

fn has_started_with_former_token(lab: &Lab, host: &str) -> Result<bool> {
    Ok(lab.exec(host, "journalctl -u k3s | grep 'starts with its former token'")?.success())
}

#[test]
fn a_server_that_was_stopped_during_a_rotation_starts_again() -> Result<()> {
    let lab = k3s_lab("k3s-rotation", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &HOSTS)?;
    let with = |token| k3s.clone().with_cluster("token", hcl_string(token)).render();
    terraform.converge(&with("old"))?;
    write_bootstrap_key(&lab, "old")?;
    k3s_etcdctl(&lab, "b1", "put kept yes")?;

    run_on(&lab, "b1", "systemctl stop k3s")?;
    eventually("the others have a leader", || k3s_etcdctl(&lab, "a2", "get kept").map(|_| true))?;
    run_on(&lab, "a2", &format!("{K3S_BINARY} token rotate --token old --new-token new"))?;
    write_bootstrap_key(&lab, "new")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("token-rotated", &["`token`"])?;
    terraform.write_file("main.tf", &with("new"))?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("token-rotated"), "{applied}");
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &HOSTS)?;
    for host in HOSTS {
        assert_eq!(has_started_with_former_token(&lab, host)?, host == "b1", "{host}");
        run_on(&lab, host, "grep -q ':new$' /var/lib/rancher/k3s/server/token")?;
    }
    assert_eq!(k3s_etcdctl(&lab, "b1", "get kept --print-value-only")?.trim(), "yes");
    Ok(())
}

/// Makes k3s exit as the real one does, unless it has the earlier token.
const REFUSING_DROP_IN: &str = "[Service]\nExecStartPre=/bin/sh -c 'grep -q earlier /etc/rancher/k3s/etcd-k3s.token || { \
    echo level=error harmless; echo level=fatal bootstrap data already found and encrypted with different token; exit 1; }'\n";

#[test]
fn a_used_datastore_opens_with_the_token_that_the_error_finds() -> Result<()> {
    let lab = k3s_lab("k3s-used-store", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?.with_etcd_datastore().with_server("on_destroy", "null");
    let with = |token| k3s.clone().with_cluster("token", hcl_string(token)).render();
    terraform.converge(&with("earlier"))?;
    terraform.run_with_codes("destroy", &["-target=etcd_k3s_cluster.main"])?.expect_success()?;
    if real_k3s_binary().is_none() {
        lab.write_file("a1", "/etc/systemd/system/k3s.service.d/refuse.conf", REFUSING_DROP_IN.as_bytes())?;
    }

    terraform.write_file("main.tf", &k3s.render())?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-datastore-used", &["empty datastore"])?;
    let text = refused.flat_text();
    ensure!(text.matches("level=fatal").count() == 1 && !text.contains("level=error"), "{refused}");
    let token = run_on(&lab, "a1", &crate::data::differing_data::advised_command(&refused, "sudo find")?)?;
    terraform.converge(&with(&token))?;

    terraform.write_file("main.tf", &with("another"))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("k3s-token-not-rotated", &[]).map(drop)
}
