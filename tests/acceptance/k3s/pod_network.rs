//! What a removal does with the network that k3s' pods have left.

use super::*;
use crate::harness::observe::run_on;
use crate::harness::unpacked_packages::install_package;

/// The rules of another container runtime and of the user. Some only look like those of k3s.
const OTHER_RULES: &str = r#"*nat
:CNI-HOSTPORT-DNAT - [0:0]
:CNI-DN-bbbb - [0:0]
-A PREROUTING -j CNI-HOSTPORT-DNAT
-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"podman\" id: \"2\"" -m tcp --dport 8080 -j CNI-DN-bbbb
-A CNI-DN-bbbb -p tcp -j DNAT --to-destination 10.88.0.2:80
COMMIT
*filter
:MY-KUBE-RULES - [0:0]
-A INPUT -m comment --comment "before -j KUBE-FIREWALL" -j MY-KUBE-RULES
COMMIT
"#;
const K3S_RULES: &str = r#"*nat
:KUBE-SERVICES - [0:0]
:KUBE-SVC-X - [0:0]
:FLANNEL-POSTRTG - [0:0]
:CNI-DN-aaaa - [0:0]
-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A KUBE-SERVICES -d 10.43.0.1/32 -j KUBE-SVC-X
-A POSTROUTING -j FLANNEL-POSTRTG
-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: \"cbr0\" id: \"1\"" -m tcp --dport 80 -j CNI-DN-aaaa
-A CNI-DN-aaaa -p tcp -j DNAT --to-destination 10.42.0.2:80
COMMIT
*filter
:KUBE-FIREWALL - [0:0]
-A INPUT -j KUBE-FIREWALL
COMMIT
"#;
const BUNDLED_DIR: &str = "/var/lib/rancher/k3s/data/current/bin/aux";

fn add_rules(lab: &Lab, rules: &str) -> Result<String> {
    lab.write_file("a1", "/root/rules", rules.as_bytes())?;
    run_on(lab, "a1", "xtables-nft-multi iptables-restore --noflush /root/rules")?;
    saved_rules(lab)
}

fn saved_rules(lab: &Lab) -> Result<String> {
    run_on(lab, "a1", r"xtables-nft-multi iptables-save | sed '/^#/d; s/ \[.*\]$//'")
}

fn link_iptables(lab: &Lab, dir: &str, program: &str) -> Result<String> {
    run_on(
        lab,
        "a1",
        &format!("mkdir -p {dir}; for name in save restore; do ln -sf {program} {dir}/iptables-$name; done"),
    )
}

#[test]
fn a_removal_deletes_the_network_of_its_pods_and_no_other() -> Result<()> {
    let lab = k3s_lab("k3s-pod-rules", &["a1"])?;
    install_package(&lab, "a1", "firewalld")?;
    run_on(&lab, "a1", "rm -f /usr/sbin/ip*tables*")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?;
    terraform.converge(&k3s.render())?;
    let other_rules = add_rules(&lab, OTHER_RULES)?;
    let destroy_and_create = || {
        let destroyed = terraform.run_with_codes("destroy", &[])?.expect_success()?;
        terraform.apply()?;
        Ok::<_, anyhow::Error>(destroyed)
    };

    // The server has no iptables, so k3s has used its own.
    add_rules(&lab, K3S_RULES)?;
    link_iptables(&lab, BUNDLED_DIR, "/usr/sbin/xtables-nft-multi")?;
    run_on(&lab, "a1", "mkdir -p /run/flannel /run/netns; touch /run/flannel/wgkey /run/netns/cni-1 /run/netns/mine")?;
    let destroyed = destroy_and_create()?;
    assert_eq!(saved_rules(&lab)?, other_rules);
    assert_eq!(run_on(&lab, "a1", "ls -d /run/flannel /run/netns/* 2>/dev/null || true")?, "/run/netns/mine");
    ensure!(!destroyed.warning_codes.contains("k3s-rules-not-deleted"), "{destroyed}");

    // The server's own iptables comes first, and its failure stops nothing.
    add_rules(&lab, K3S_RULES)?;
    link_iptables(&lab, BUNDLED_DIR, "/usr/sbin/xtables-nft-multi")?;
    link_iptables(&lab, "/usr/sbin", "/bin/false")?;
    destroy_and_create()?.expect_warning("k3s-rules-not-deleted", &["Reboot"])?;

    link_iptables(&lab, BUNDLED_DIR, "/usr/sbin/xtables-nft-multi")?;
    lab.write_file("a1", "/etc/rancher/k3s/config.yaml", b"prefer-bundled-bin: true\r\n")?;
    terraform.destroy()?;
    assert_eq!(saved_rules(&lab)?, other_rules);
    Ok(())
}
