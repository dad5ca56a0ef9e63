//! Certificates of k3s' etcd that have ended. k3s issues others when it starts.

use super::*;
use crate::harness::printed::{flat_output_and_exit_code, has};
use crate::security::certificates::aged;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// Leaves the certificates of the etcd on a host so many days. Connections that are there go on.
fn end(lab: &Lab, host: &str, days: i32) -> Result<()> {
    for (file, authority) in [
        ("server-client", "server-ca"),
        ("client", "server-ca"),
        ("peer-server-client", "peer-ca"),
    ] {
        let script = format!(
            "set -eu; cd /var/lib/rancher/k3s/server/tls/etcd; d=$(mktemp -d); cp {authority}.crt $d/ca.crt; cp {authority}.key $d/ca.key; {}",
            aged(file, days)
        );
        let said = lab.exec(host, &script)?.ok()?;
        ensure!(said.contains("will expire"), "{said}");
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_apply_renews_certificates_that_have_ended() -> Result<()> {
    let lab = lab("k3s-ended", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &HOSTS)?;
    terraform.configure(&three.render())?;
    terraform.apply()?;
    ctl(&lab, "a1", "put kept yes")?;

    // Those of one server, then of all, with other options to apply besides; then of all again, with no connection left between members.
    let other = three.clone().server("config", servers::options("", "", ""));
    for (what, hosts, configuration, cut) in [
        ("one", &HOSTS[1..2], &three, false),
        ("all, and other options", &HOSTS[..], &other, false),
        ("all, and no connections", &HOSTS[..], &other, true),
    ] {
        for host in hosts {
            end(&lab, host, -1)?;
        }
        if cut {
            for host in HOSTS {
                lab.exec(host, "ss -K -Htn '( sport = :2380 or dport = :2380 )'")?
                    .ok()?;
            }
            let alone = "curl -s http://127.0.0.1:2381/metrics | grep '^etcd_server_has_leader 0'";
            for host in HOSTS {
                eventually("it knows no leader", || Ok(lab.exec(host, alone)?.success()))?;
            }
        }
        terraform.write("main.tf", &configuration.render())?;
        let (text, code) = flat_output_and_exit_code(&terraform, &["plan", "-detailed-exitcode"])?;
        ensure!(code == 2, "{what}: the plan shows nothing to do: {text}");
        has(
            &text,
            &[
                "Certificates of the k3s cluster main have expired",
                "its certificate for peers: 20",
                "\"expired\" -> \"running\"",
            ],
        )?;
        ensure!(!text.contains("Code: no-quorum"), "{what}: {text}");
        terraform.apply().context(what)?;
        terraform.nothing_to_do().context(what)?;
        one_cluster(&lab, &HOSTS).context(what)?;
        ensure!(ctl(&lab, "b1", "get kept --print-value-only")?.trim() == "yes");
    }

    // Without a quorum servers are started in the same way: the last one waits for it.
    for host in HOSTS {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    terraform.apply().context("all were stopped")?;
    terraform.nothing_to_do().context("all were stopped")?;
    one_cluster(&lab, &HOSTS).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn certificates_near_their_end_and_triggers_give_rolling_restarts() -> Result<()> {
    let lab = lab("k3s-renewal", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3s::new(&lab, &HOSTS)?;
    terraform.converge(&three.render())?;
    let restarts_all = |apply: &dyn Fn() -> Result<()>| {
        let before = processes(&lab, &HOSTS)?;
        apply()?;
        let after = processes(&lab, &HOSTS)?;
        ensure!(
            before.iter().zip(&after).all(|(old, new)| old != new),
            "{before:?} {after:?}"
        );
        terraform.nothing_to_do()
    };
    for host in HOSTS {
        end(&lab, host, 1)?;
    }
    lab.exec("a2", "touch /var/lib/rancher/k3s/server/tls/keep")?.ok()?;
    restarts_all(&|| {
        let applied = terraform.coded("apply", &[])?;
        applied
            .warned("k3s-certificates-expire", &["terraform apply"])
            .map(drop)
    })?;
    let plan = terraform.coded("plan", &[])?;
    let plan = plan.warned("k3s-certificates-not-renewed", &["on server a2", "restart_triggers"])?;
    ensure!(!plan.warnings.contains("k3s-certificates-expire"), "{plan}");

    lab.exec("a2", "rm /var/lib/rancher/k3s/server/tls/keep")?.ok()?;
    let triggered = three.server("restart_triggers", "{ registries = \"1\" }");
    terraform.write("main.tf", &triggered.render())?;
    restarts_all(&|| terraform.apply().map(drop))?;
    let plan = terraform.coded("plan", &[])?;
    ensure!(plan.warnings.is_empty(), "{plan}");

    // A renewal does not restart a server whose vote is needed.
    lab.power_off("b1")?;
    end(&lab, "a1", 1)?;
    let before = processes(&lab, &HOSTS[..2])?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1 && text.contains("quorum loss"), "{text}");
    ensure!(processes(&lab, &HOSTS[..2])? == before, "k3s was restarted");
    Ok(())
}
