//! Expired certificates of k3s' etcd. k3s issues new ones when it starts.

use super::*;
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};
use crate::security::certificates::reissue_script;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// Reissues the certificates of k3s' etcd on a host so that they expire in `days` days. Existing connections stay open.
fn set_certificate_days_left(lab: &Lab, host: &str, days: i32) -> Result<()> {
    for (file, ca) in [("server-client", "server-ca"), ("client", "server-ca"), ("peer-server-client", "peer-ca")] {
        let script = format!(
            "set -eu; cd /var/lib/rancher/k3s/server/tls/etcd; d=$(mktemp -d); cp {ca}.crt $d/ca.crt; cp {ca}.key $d/ca.key; {}; cat {ca}.crt >>{file}.crt",
            reissue_script(file, days)
        );
        let output = lab.exec(host, &script)?.ok()?;
        ensure!(output.contains("will expire"), "{output}");
    }
    Ok(())
}

#[test]
fn one_apply_renews_expired_certificates() -> Result<()> {
    let lab = k3s_lab("k3s-ended", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    k3s_etcdctl(&lab, "a1", "put kept yes")?;

    // Those of one server, then of all, with other options to apply besides; then of all again, with no connection left
    // between members.
    let other = three.clone().with_server("config", servers::k3s_config_hcl("", "", ""));
    for (what, hosts, configuration, cut) in [
        ("one", &HOSTS[1..2], &three, false),
        ("all, and other options", &HOSTS[..], &other, false),
        ("all, and no connections", &HOSTS[..], &other, true),
    ] {
        for host in hosts {
            set_certificate_days_left(&lab, host, -1)?;
        }
        if cut {
            for host in HOSTS {
                lab.exec(host, "ss -K -Htn '( sport = :2380 or dport = :2380 )'")?.ok()?;
            }
            let alone = "curl -s http://127.0.0.1:2381/metrics | grep '^etcd_server_has_leader 0'";
            for host in HOSTS {
                eventually("it knows no leader", || Ok(lab.exec(host, alone)?.success()))?;
            }
        }
        terraform.write_file("main.tf", &configuration.render())?;
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        ensure!(code == 2, "{what}: the plan shows nothing to do: {text}");
        assert_contains_all(
            &text,
            &[
                "Certificates of the k3s cluster main have expired",
                "its certificate for peers: 20",
                "\"expired\" -> \"running\"",
            ],
        )?;
        ensure!(!text.contains("Code: no-quorum"), "{what}: {text}");
        terraform.apply().context(what)?;
        terraform.assert_empty_plan().context(what)?;
        assert_one_cluster(&lab, &HOSTS).context(what)?;
        ensure!(k3s_etcdctl(&lab, "b1", "get kept --print-value-only")?.trim() == "yes");
    }

    // Without a quorum servers are started in the same way: the last one waits for it.
    for host in HOSTS {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    terraform.apply().context("all were stopped")?;
    terraform.assert_empty_plan().context("all were stopped")?;
    assert_one_cluster(&lab, &HOSTS).map(drop)
}

#[test]
fn expiring_certificates_and_triggers_cause_rolling_restarts() -> Result<()> {
    let lab = k3s_lab("k3s-renewal", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?;
    terraform.converge(&three.render())?;
    let restarts_all = |apply: &dyn Fn() -> Result<()>| {
        let before = k3s_processes(&lab, &HOSTS)?;
        apply()?;
        let after = k3s_processes(&lab, &HOSTS)?;
        ensure!(before.iter().zip(&after).all(|(old, new)| old != new), "{before:?} {after:?}");
        terraform.assert_empty_plan()
    };
    for host in HOSTS {
        set_certificate_days_left(&lab, host, 1)?;
    }
    lab.exec("a2", "touch /var/lib/rancher/k3s/server/tls/keep")?.ok()?;
    restarts_all(&|| {
        let applied = terraform.run_with_codes("apply", &[])?;
        applied.expect_warning("k3s-certificates-expire", &["terraform apply"]).map(drop)
    })?;
    let plan = terraform.run_with_codes("plan", &[])?;
    let plan = plan.expect_warning("k3s-certificates-not-renewed", &["on server a2", "restart_triggers"])?;
    ensure!(!plan.warning_codes.contains("k3s-certificates-expire"), "{plan}");

    lab.exec("a2", "rm /var/lib/rancher/k3s/server/tls/keep")?.ok()?;
    let triggered = three.with_server("restart_triggers", "{ registries = \"1\" }");
    terraform.write_file("main.tf", &triggered.render())?;
    restarts_all(&|| terraform.apply().map(drop))?;
    let plan = terraform.run_with_codes("plan", &[])?;
    ensure!(plan.warning_codes.is_empty(), "{plan}");

    // A renewal does not restart a server whose vote is needed.
    lab.power_off("b1")?;
    set_certificate_days_left(&lab, "a1", 1)?;
    let before = k3s_processes(&lab, &HOSTS[..2])?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1 && text.contains("quorum loss"), "{text}");
    ensure!(k3s_processes(&lab, &HOSTS[..2])? == before, "k3s was restarted");
    Ok(())
}

#[test]
fn an_expired_client_certificate_is_not_borrowed() -> Result<()> {
    let lab = k3s_lab("k3s-borrow", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&K3sConfiguration::new(&lab, &HOSTS)?.render())?;
    // b1's boot ends only when it reaches the leader, and it can't open a connection to a1.
    interfaces::make_leader(&lab, &HOSTS, "a2")?;
    lab.power_off("b1")?;
    set_certificate_days_left(&lab, "a1", -1)?;
    let before = k3s_processes(&lab, &HOSTS[..2])?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1 && k3s_processes(&lab, &HOSTS[..2])? == before, "a needed voter was restarted: {text}");
    lab.power_on("b1")?;
    terraform.apply()?;

    // The guide's steps for a leader whose certificates have expired.
    interfaces::make_leader(&lab, &HOSTS, "a1")?;
    set_certificate_days_left(&lab, "a1", -1)?;
    lab.exec("b1", "systemctl stop k3s; systemctl start --no-block k3s")?.ok()?;
    let alone = "curl -s http://127.0.0.1:2381/metrics | grep '^etcd_server_has_leader 0'";
    eventually("b1 runs without a leader", || Ok(lab.exec("b1", alone)?.success()))?;
    let command = "sudo systemctl restart k3s";
    let refused =
        terraform.run_with_codes("apply", &[])?.expect_refusal("member-k3s-rule", &[&format!("`{command}` on a1")])?;
    ensure!(
        refused.error_codes.len() == 1
            && !["no-quorum", "writes-stalled"].iter().any(|code| refused.warning_codes.contains(*code)),
        "{refused}"
    );
    lab.exec("a1", command)?.ok()?;
    terraform.apply().context("the leader's certificates have expired").map(drop)
}
