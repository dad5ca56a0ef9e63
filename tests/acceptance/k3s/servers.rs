//! Servers come, go, are lost and replaced, and restarted one at a time.

use super::*;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::extent::TestExtent;
use crate::harness::printed_output::{assert_contains_all, flat_output_and_exit_code};
use crate::messages::advice::advised_cleanup;
use crate::scripts::flows::{K3S, Recording};

const HOSTS: [&str; 4] = ["a1", "a2", "b1", "c1"];

/// The `config` of all servers, with extra options for one of them.
pub(super) fn k3s_config_hcl(all: &str, of: &str, beside: &str) -> String {
    let base = format!(
        "{{ \"disable-agent\" = \"true\", \"flannel-backend\" = \"none\", \"disable\" = jsonencode([\"traefik\"]){all} }}"
    );
    match of {
        "" => base,
        of => format!("merge({base}, each.key == {} ? {{ {beside} }} : {{}})", hcl_string(of)),
    }
}

/// Checks that no two hosts had k3s down at the same time during their last restart.
fn assert_restarts_did_not_overlap(lab: &Lab, hosts: &[&str]) -> Result<()> {
    let mut pauses = Vec::new();
    for host in hosts {
        let script = "systemctl show -p ActiveExitTimestampMonotonic --value k3s; systemctl show -p ActiveEnterTimestampMonotonic --value k3s";
        let times = lab.exec(host, script)?.ok()?;
        let times: Vec<u64> = times.lines().filter_map(|time| time.trim().parse().ok()).collect();
        let [from, to] = times[..] else { anyhow::bail!("{host}: {times:?}") };
        ensure!(0 < from && from < to, "{host} was not restarted: {from} to {to}");
        pauses.push((from, to, *host));
    }
    pauses.sort_unstable();
    for pair in pauses.windows(2) {
        ensure!(pair[0].1 <= pair[1].0, "at the same time: {pauses:?}");
    }
    Ok(())
}

#[test]
fn servers_come_and_go_and_the_first_is_nothing_special() -> Result<()> {
    check_servers_join_and_leave("k3s-go", TestExtent::Core)
}

#[test]
fn servers_are_upgraded_lost_damaged_and_replaced() -> Result<()> {
    check_servers_join_and_leave("k3s-go-whole", TestExtent::Full)
}

/// `tests/slow real-k3s` runs this, so it may use nothing that only the stand-in has.
#[test]
fn a_server_joins_across_nat_and_the_first_one_leaves() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = k3s_lab("k3s-nat-join", &hosts)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &["a1", "b1"])?.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &["a1", "b1"])?;
    k3s_etcdctl(&lab, "a1", "put /first kept")?;

    let three = K3sConfiguration::new(&lab, &hosts)?;
    terraform.converge(&three.render())?;
    assert_one_cluster(&lab, &hosts)?;

    remove_k3s_from_host(&lab, &terraform, three, "a1", &["b1", "c1"])?;
    terraform.assert_empty_plan()?;
    ensure!(k3s_etcdctl(&lab, "c1", "get --print-value-only /first")?.trim() == "kept");
    destroy_and_assert_clean(&lab, &terraform, &hosts)
}

fn check_servers_join_and_leave(name: &str, extent: TestExtent) -> Result<()> {
    let lab = k3s_lab(name, extent.pick(&HOSTS[..3], &HOSTS[..]))?;
    let mut terraform = Terraform::new(&lab, "1.11")?;
    let recording = Recording::start(&mut terraform)?;
    let mut steps = StepTimer::start();
    let two = K3sConfiguration::new(&lab, &["a1", "a2"])?;
    terraform.write_config_and_init(&two.render())?;
    // One call at a time: the first server bootstraps, and none waits for a later one.
    terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-parallelism=1"])?.ok()?;
    terraform.assert_empty_plan()?;
    let first = assert_one_cluster(&lab, &["a1", "a2"])?;
    ensure!(first["a1"] == "10.0.0.11" && first["a2"] == "10.0.0.12", "{first:?}");
    steps.log_step("two found");
    let writer = Writer::start(&lab, &["a1", "a2"])?;

    // Options that need a new cluster, or that differ between servers, are refused at their attribute.
    for (config, words) in [
        (
            k3s_config_hcl(", \"service-cidr\" = \"10.96.0.0/16\"", "", ""),
            ["service-cidr of a k3s cluster can't be changed", "On server a2, service-cidr"],
        ),
        (
            k3s_config_hcl("", "a2", "\"disable-network-policy\" = \"true\""),
            ["differ in disable-network-policy", "All servers of a k3s cluster must have the same value"],
        ),
    ] {
        terraform.write_file("main.tf", &two.clone().with_server("config", config).render())?;
        let errors = terraform.apply_errors()?;
        let points_to = |one: &&ErrorDiagnostic| {
            one.address.starts_with("etcd_k3s_server.this") && one.source_snippet.trim_start().starts_with("config")
        };
        ensure!(
            errors.iter().filter(points_to).any(|one| words.iter().all(|word| one.text.contains(word))),
            "{errors:#?}"
        );
    }
    steps.log_step("two plans are refused");

    // One comes whose server has the address that a1 has; a1 keeps it, as etcd has stored it. A second network changes
    // the shared options, so the new server waits until the others have restarted.
    let three = K3sConfiguration::new(&lab, &["a1", "a2", "b1"])?;
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let all = assert_one_cluster(&lab, &["a1", "a2", "b1"])?;
    ensure!(all["a1"] == "10.0.0.11" && all["b1"] == "198.18.77.1", "{all:?}");
    assert_restarts_did_not_overlap(&lab, &["a1", "a2"])?;
    writer.add_host("b1");
    steps.log_step("a third one of another network joins");

    // The first one loses its data, power cut and all: no second cluster, and it comes back as a new member.
    lab.exec("a1", "systemctl kill -s KILL k3s; systemctl stop k3s; rm -rf /var/lib/rancher/k3s/server/db")?.ok()?;
    lab.exec("a1", "systemctl start k3s || true")?.ok()?;
    eventually("it is not started without data", || {
        let status = lab.exec("a1", "systemctl show -p ExecMainStatus --value k3s")?;
        Ok(status.stdout.trim() == "78")
    })?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &["a1", "a2", "b1"])?;
    steps.log_step("the first one lost its data and is back");
    if extent == TestExtent::Core {
        writer.stop()?.assert_nothing_lost()?;
        remove_k3s_from_host(&lab, &terraform, three, "b1", &["a1", "a2"])?;
        destroy_and_assert_clean(&lab, &terraform, &HOSTS[..3])?;
        return recording.compare(&lab, &K3S);
    }

    // Another program and other options: one server at a time, while the others serve.
    let upgraded = |k3s: K3sConfiguration| {
        let k3s = k3s
            .with_server("config", k3s_config_hcl("", "", ""))
            .with_server("install", format!("{{ host_path = {} }}", hcl_string(NEXT_K3S_BINARY)));
        match real_k3s_binary() {
            Some(_) => k3s,
            None => k3s.with_server("version", hcl_string(NEXT_VERSION)),
        }
    };
    terraform.write_file("main.tf", &upgraded(three).render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &["a1", "a2", "b1"])?;
    assert_restarts_did_not_overlap(&lab, &["a1", "a2", "b1"])?;
    for host in ["a1", "a2", "b1"] {
        let runs = lab.exec(host, "tr '\\0' ' ' </proc/$(systemctl show -p MainPID --value k3s)/cmdline")?.ok()?;
        let runs_next = real_k3s_binary().is_some() || runs.contains(NEXT_K3S_BINARY);
        ensure!(runs_next, "{host} runs {runs}");
    }
    steps.log_step("three upgraded");

    // The first one is lost, and replaced by another machine of another site, in one apply.
    writer.remove_host("a1");
    lab.power_off("a1")?;
    let replaced = upgraded(K3sConfiguration::new(&lab, &["a2", "b1", "c1"])?);
    terraform.write_file("main.tf", &replaced.render())?;
    let replacing = terraform.apply()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &["a2", "b1", "c1"])?;
    for host in ["a2", "b1", "c1"] {
        let rules = lab.read_file(host, "/etc/etcd-k3s/main/rules.nft")?;
        ensure!(!rules.contains("daddr 10.0.0.11 tcp dport { 2379, 2380 } dnat to 203.0.113.11"), "{host}: {rules}");
    }

    steps.log_step("the first one is replaced");

    // It comes back, and the command of the warning takes everything away but its data.
    lab.power_on("a1")?;
    lab.exec("a1", &advised_cleanup(&replacing)?)?.ok()?;
    lab.reboot("a1")?;
    let left = leftovers(&lab, "a1")?;
    ensure!(left.trim() == "/etc/etcd-k3s\n/etc/rancher\n/var/lib/rancher", "{left}");
    steps.log_step("what is left of it is taken away");

    // One can't read its data any more. The plan reports that, with the remedy.
    let spoil = "systemctl stop k3s; dd if=/dev/zero of=/var/lib/rancher/k3s/server/db/etcd/member/snap/db bs=4096 count=4 conv=notrunc status=none; \
                 systemctl start --no-block k3s";
    lab.exec("b1", spoil)?.ok()?;
    eventually("it ends again and again", || {
        let times = lab.exec("b1", "systemctl show -p NRestarts --value k3s")?.ok()?;
        Ok(times.trim().parse::<u32>()? >= 3)
    })?;
    let (text, _) = flat_output_and_exit_code(&terraform, &["plan"])?;
    assert_contains_all(
        &text,
        &[
            "Warning: k3s on server b1 is in a crash loop",
            "-replace='etcd_k3s_server.<name>[\"b1\"]'",
            "That is safe now",
        ],
    )?;
    // So does an apply that starts it.
    lab.exec("b1", "systemctl stop k3s")?.ok()?;
    let (text, code) = flat_output_and_exit_code(&terraform, &["apply", "-auto-approve"])?;
    ensure!(code == 1, "{text}");
    assert_contains_all(&text, &["-replace='etcd_k3s_server.<name>[\"b1\"]'", "That is safe now"])?;
    terraform
        .run(&["apply", "-auto-approve", "-input=false", "-no-color", "-replace=etcd_k3s_server.this[\"b1\"]"])?
        .ok()?;
    terraform.assert_empty_plan()?;
    assert_one_cluster(&lab, &["a2", "b1", "c1"])?;
    steps.log_step("one whose data was damaged joins again");

    // One leaves for good.
    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;
    remove_k3s_from_host(&lab, &terraform, replaced.clone(), "c1", &["a2", "b1"])?;
    // With one of two stopped, the cluster has no quorum.
    lab.exec("b1", "systemctl stop k3s")?.ok()?;
    steps.log_step("one left");
    // Root runs nothing that others can change, at no start.
    let dir = NEXT_K3S_BINARY.trim_end_matches("/k3s");
    lab.exec("b1", &format!("chmod o+w {dir}; systemctl start k3s || true"))?.ok()?;
    let (text, _) = flat_output_and_exit_code(&terraform, &["plan"])?;
    assert_contains_all(
        &text,
        &[
            "Warning: The k3s cluster main has no quorum",
            "b1: its service is failed",
            "Warning: A user other than root can change k3s on server b1",
        ],
    )?;
    lab.exec("b1", &format!("chmod o-w {dir}"))?.ok()?;
    terraform.write_file("main.tf", &replaced.running_on(&["b1"]).render())?;
    let output = terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-refresh=false"])?;
    ensure!(!output.success() && output.stderr.contains("This step changed nothing"), "{}", output.stderr);
    ensure!(lab.exec("a2", "systemctl is-active k3s")?.success());
    lab.exec("b1", "systemctl start k3s")?.ok()?;
    wait_for_one_cluster(&lab, &["a2", "b1"])?;
    steps.log_step("no more can leave");

    destroy_and_assert_clean(&lab, &terraform, &["a2", "b1", "c1"])
}

/// Applies a configuration in which only `others` run k3s. Checks that `host`, which stays a server of the cluster,
/// runs it no more.
fn remove_k3s_from_host(
    lab: &Lab,
    terraform: &Terraform<'_>,
    k3s: K3sConfiguration,
    host: &str,
    others: &[&str],
) -> Result<()> {
    terraform.write_file("main.tf", &k3s.running_on(others).render())?;
    terraform.apply()?;
    assert_one_cluster(lab, others)?;
    let unit = lab.exec(host, "test -e /etc/systemd/system/k3s.service")?;
    ensure!(!unit.success(), "k3s is on {host} still");
    Ok(())
}

fn destroy_and_assert_clean(lab: &Lab, terraform: &Terraform<'_>, hosts: &[&str]) -> Result<()> {
    terraform.destroy()?;
    for host in hosts {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

/// A second network changes flannel's addresses, which all servers have to share.
#[test]
fn two_servers_restart_for_the_options_that_a_third_one_needs() -> Result<()> {
    let all = ["a1", "a2", "b1"];
    let lab = k3s_lab("k3s-two-three", &all)?;
    // The kernel under the lab need not have WireGuard.
    for host in all {
        pods::fake_wireguard_failure(&lab, host, "nothing")?;
    }
    let terraform = Terraform::new(&lab, "1.15")?;
    for hosts in [&all[..2], &all] {
        terraform.converge(&K3sConfiguration::new(&lab, hosts)?.with_pods().render())?;
        assert_one_cluster(&lab, hosts)?;
    }
    Ok(())
}
