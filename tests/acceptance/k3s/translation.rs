//! Three servers at three sites, two of them with the same private address: reboot, flush, a changed address, and no
//! trace at the end.

use super::*;
use crate::harness::diagnostic::ErrorDiagnostic;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// `tests/slow real-k3s` runs this, so it may use nothing that only the stand-in has.
#[test]
fn servers_with_the_same_address_stay_one_cluster_through_reboots_and_changes() -> Result<()> {
    let lab = k3s_lab("k3s", &HOSTS)?;
    let before = HostFingerprints::take(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let local = k3s_binary()?;
    let mut k3s = K3sConfiguration::new(&lab, &HOSTS)?
        .with_server("install", format!("{{ upload = {} }}", hcl_string(&local.display().to_string())));
    k3s.extra_hcl = ephemeral_kubeconfig_hcl(&terraform);
    let mut steps = StepTimer::start();

    // The error names a server that can't translate, before anything is changed.
    terraform.write_config_and_init(&k3s.render())?;
    lab.exec("c1", "mv /usr/sbin/nft /usr/sbin/nft.away")?.ok()?;
    let errors = terraform.apply_errors()?;
    let words = ["Server c1 lacks the command nft", "This step changed nothing on any server"];
    ErrorDiagnostic::assert_on_attribute(&errors, "etcd_k3s_cluster.main", "servers", &words)?;
    ensure!(!lab.exec("a1", "test -e /etc/etcd-k3s")?.success(), "a1 was changed");
    lab.exec("c1", "mv /usr/sbin/nft.away /usr/sbin/nft")?.ok()?;
    steps.log_step("one without nft is refused");

    terraform.apply()?;
    steps.log_step("three servers");
    terraform.assert_empty_plan()?;
    let leads = std::fs::read_to_string(terraform.work_dir().join("kubeconfig"))?;
    ensure!(leads.contains("https://203.0.113.30:6443"), "the kubeconfig of the run leads elsewhere");

    // A server without a unique address gets a virtual one. Connections to other members are translated.
    let all = assert_one_cluster(&lab, &HOSTS)?;
    ensure!(
        all == BTreeMap::from([
            ("a1".to_owned(), "198.18.77.1".to_owned()),
            ("b1".to_owned(), "198.18.77.2".to_owned()),
            ("c1".to_owned(), "192.168.7.31".to_owned())
        ]),
        "{all:?}"
    );
    for host in HOSTS {
        let others: BTreeSet<String> =
            all.iter().filter(|(name, _)| *name != host).map(|(_, address)| address.clone()).collect();
        eventually("everybody dials everybody", || Ok(connected_peer_addresses(&lab, host)?.is_superset(&others)))?;
    }
    assert_token_is_not_exposed(&lab, &terraform)?;

    // A reboot: address and rules are there before k3s is.
    if let Err(slow) = lab.reboot("b1") {
        // A boot ends when k3s is ready, which takes the real one longer than the lab waits.
        ensure!(real_k3s_binary().is_some(), "{slow:#}");
    }
    wait_for_one_cluster(&lab, &HOSTS)?;
    wait_until_active(&lab)?;
    terraform.assert_empty_plan().context("after a reboot")?;
    steps.log_step("one rebooted");

    // After a flush, the rules come back without Terraform.
    lab.exec("a1", "nft flush ruleset")?.ok()?;
    eventually("the rules are back", || Ok(lab.exec("a1", "nft list table ip etcd_k3s_main")?.success()))?;
    wait_for_one_cluster(&lab, &HOSTS)?;
    // Other programs' rules are left alone.
    lab.exec("a1", "nft add table ip theirs && nft delete table ip etcd_k3s_main && systemctl reload etcd-k3s-main && nft list table ip theirs")?
        .ok()?;

    // Manual changes show as drift, and are repaired.
    lab.exec(
        "c1",
        "systemctl stop etcd-k3s-main-check.timer; rm /etc/etcd-k3s/main/rules.nft; nft delete table ip etcd_k3s_main",
    )?
    .ok()?;
    ensure!(terraform.assert_empty_plan().is_err(), "rules that are gone make no difference");
    terraform.apply()?;
    wait_for_one_cluster(&lab, &HOSTS)?;
    wait_until_active(&lab)?;
    terraform.assert_empty_plan()?;
    steps.log_step("rules flushed, and taken away");

    // Another public address: the others dial it, no member becomes another one, and what is connected elsewhere stays
    // so.
    let watch = Watch::start(&lab, "a1", "c1", &all["c1"])?;
    let new = std::net::Ipv4Addr::new(203, 0, 113, 77);
    let mut changed = Lab::attach(lab.prefix())?;
    changed.set_public_address("b1", new)?;
    changed.trust_host_key("b1")?;
    let mut moved = k3s.clone();
    moved.base = moved.base.with_server("b1", "public_address", hcl_string(&new.to_string()));
    terraform.write_file("main.tf", &moved.render())?;
    terraform.apply()?;
    wait_for_one_cluster(&lab, &HOSTS)?;
    wait_until_active(&lab)?;
    terraform.assert_empty_plan()?;
    ensure!(voter_addresses(&lab, "a1")? == all, "somebody is another member: {:?}", voter_addresses(&lab, "a1")?);
    ensure!(lab.read_file("a1", "/etc/etcd-k3s/main/rules.nft")?.contains("dnat to 203.0.113.77"));
    watch.assert_connection_survived()?;
    watch.stop()?;
    steps.log_step("another public address");

    terraform.destroy()?;
    steps.log_step("destroyed");
    lab.exec("a1", "nft delete table ip theirs")?.ok()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    before.assert_unchanged(&lab)
}

/// The kubeconfig as an ephemeral resource, which a provisioner puts into a file.
fn ephemeral_kubeconfig_hcl(terraform: &Terraform) -> String {
    format!(
        r#"
ephemeral "etcd_k3s_kubeconfig" "main" {{
  cluster = etcd_k3s_cluster.main
  server  = etcd_k3s_server.this["c1"].id
}}
resource "terraform_data" "kubectl" {{
  provisioner "local-exec" {{
    environment = {{ KUBECONFIG_TEXT = ephemeral.etcd_k3s_kubeconfig.main.kubeconfig }}
    command     = "printf %s \"$KUBECONFIG_TEXT\" >{}"
  }}
}}
"#,
        terraform.work_dir().join("kubeconfig").display()
    )
}

/// A long-lived connection through the address translation: a client on one host that watches a key at another host's
/// member. etcd's own connections can't serve for this, since it closes and reopens them at any time.
struct Watch<'a> {
    lab: &'a Lab,
    client_host: &'a str,
    member_host: &'a str,
    address: &'a str,
    local_endpoints: BTreeSet<String>,
}

impl<'a> Watch<'a> {
    const UNIT: &'static str = "watching";

    fn start(lab: &'a Lab, client_host: &'a str, member_host: &'a str, address: &'a str) -> Result<Self> {
        let etcdctl = etcdctl_command(address);
        let command = format!("{etcdctl} --keepalive-timeout=1m watch watched");
        let output = format!("-p StandardOutput=file:/run/{}", Self::UNIT);
        lab.exec(client_host, &format!("systemd-run -q --unit={} {output} {command}", Self::UNIT))?.ok()?;
        let mut watch = Self { lab, client_host, member_host, address, local_endpoints: BTreeSet::new() };
        // Write repeatedly, since the watch does not report when it begins.
        eventually("the watch sees a key change", || watch.receives_write("begins"))?;
        watch.local_endpoints = watch.current_local_endpoints()?;
        ensure!(watch.local_endpoints.len() == 1, "{:?}", watch.local_endpoints);
        Ok(watch)
    }

    /// Writes `value` at the member, and returns whether the watch has received it.
    fn receives_write(&self, value: &str) -> Result<bool> {
        k3s_etcdctl(self.lab, self.member_host, &format!("put watched {value}"))?;
        let observed = self.lab.read_file(self.client_host, &format!("/run/{}", Self::UNIT))?;
        Ok(observed.lines().any(|line| line == value))
    }

    /// The local addresses and ports of the watch's connections.
    fn current_local_endpoints(&self) -> Result<BTreeSet<String>> {
        let command = format!("ss -Htnp state established dst {} dport = :2379", self.address);
        let text = self.lab.exec(self.client_host, &command)?.ok()?;
        let own = text.lines().filter(|line| line.contains("\"etcdctl\""));
        Ok(own.filter_map(|line| line.split_whitespace().nth(2)).map(str::to_owned).collect())
    }

    fn assert_connection_survived(&self) -> Result<()> {
        eventually("the watch sees it still", || self.receives_write("goes-on"))?;
        let now = self.current_local_endpoints()?;
        ensure!(
            now == self.local_endpoints,
            "new rules cut what was connected: {:?} and {now:?}",
            self.local_endpoints
        );
        Ok(())
    }

    fn stop(self) -> Result<()> {
        let script = format!("systemctl stop {0}; rm -f /run/{0}", Self::UNIT);
        self.lab.exec(self.client_host, &script)?.ok().map(drop)
    }
}

/// Checks that the token is in only one place of the state, which is marked as sensitive, and in no argument list.
fn assert_token_is_not_exposed(lab: &Lab, terraform: &Terraform) -> Result<()> {
    let token = terraform.attributes("etcd_k3s_cluster.main")?["token"].as_str().unwrap_or_default().to_owned();
    ensure!(token.len() == 32, "{token:?} is no token");
    let server = terraform.attributes("etcd_k3s_server.this[\"b1\"]")?;
    ensure!(server["cluster"]["token"].is_null(), "the token is in the server's state");
    let kubeconfig = server["kubeconfig"].as_str().unwrap_or_default();
    ensure!(kubeconfig.contains("https://203.0.113.21:6443"), "the kubeconfig leads elsewhere");
    let join = server["join_token"].as_str().unwrap_or_default();
    ensure!(join.starts_with("K10") && join.ends_with(&token), "no token for agents");
    ensure!(server["url"] == "https://203.0.113.21:6443", "{}", server["url"]);
    for host in HOSTS {
        let arguments = lab.exec(host, "cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' '")?.stdout;
        ensure!(!arguments.contains(&token), "{host} has the token in an argument list");
        let mode = lab
            .exec(host, "stat -c %a /etc/rancher/k3s/etcd-k3s.token /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml")?
            .ok()?;
        ensure!(mode.trim() == "600\n600", "{host}: {mode}");
        let options = lab.read_file(host, "/etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml")?;
        ensure!(!options.contains(&token) && !options.contains("cluster-init"), "{host}: {options}");
    }
    Ok(())
}

#[test]
fn only_rules_for_other_networks_need_fib() -> Result<()> {
    const WITHOUT_FIB_SCRIPT: &str = r#"#!/bin/sh
[ "$1" = -c ] || exec /usr/sbin/nft.whole "$@"
rules=$(cat)
case $rules in *fib*) echo 'Error: Could not process rule' >&2; exit 1 ;; esac
echo "$rules" | /usr/sbin/nft.whole "$@"
"#;
    let lab = k3s_lab("k3s-fib", &HOSTS[..2])?;
    lab.exec("a1", "mv /usr/sbin/nft /usr/sbin/nft.whole")?.ok()?;
    lab.write_file("a1", "/usr/sbin/nft", WITHOUT_FIB_SCRIPT.as_bytes())?;
    lab.exec("a1", "chmod 755 /usr/sbin/nft")?.ok()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &HOSTS[..1])?.render())?;
    terraform.apply()?;

    terraform.write_file("main.tf", &K3sConfiguration::new(&lab, &HOSTS[..2])?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-address-translation", &["nft_fib_ipv4"])?;
    lab.exec("a1", "mv /usr/sbin/nft.whole /usr/sbin/nft")?.ok()?;
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS[..2]).map(drop)
}

/// The real k3s exits when it loses a lease, and a plan would show that it is starting again.
fn wait_until_active(lab: &Lab) -> Result<()> {
    HOSTS
        .iter()
        .try_for_each(|host| eventually("k3s is active", || Ok(lab.exec(host, "systemctl is-active k3s")?.success())))
}
