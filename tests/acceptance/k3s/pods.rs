//! What pods and flannel need of a server.

use super::*;
use crate::harness::observe::run_on;
use crate::harness::unpacked_packages::install_package;

#[test]
fn a_destroy_ends_containers_in_other_control_groups() -> Result<()> {
    let lab = k3s_lab("k3s-shim", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.converge(&K3sConfiguration::new(&lab, &["a1"])?.render())?;
    let shim = "echo $$ >/sys/fs/cgroup/system.slice/k3s.service/cgroup.procs; mkdir /sys/fs/cgroup/container
        sh -c 'echo $$ >/sys/fs/cgroup/container/cgroup.procs; sleep 1000 & wait' & wait";
    lab.write_file("a1", "/root/shim", shim.as_bytes())?;
    run_on(&lab, "a1", "setsid sh /root/shim </dev/null >/dev/null 2>&1 &")?;
    let running =
        || Ok(run_on(&lab, "a1", "cat /sys/fs/cgroup/container/cgroup.procs 2>/dev/null || true")?.lines().count());
    eventually("the container runs", || running().map(|count| count == 2))?;
    terraform.destroy()?;
    let left: Result<usize> = running();
    ensure!(left? == 0, "the container still runs");
    Ok(())
}

/// A shim with three containers. Each process notes a SIGTERM in `/root/got`. The database needs a moment to save, and
/// the stubborn container does not end.
const PODS_SCRIPT: &str = r#"cd /root; : >got; : >up; mkdir -p /sys/fs/cgroup/kubepods.slice; cp /bin/sh pause
    cat >process <<'END'
echo $$ >/sys/fs/cgroup/kubepods.slice/cgroup.procs
case $1 in
  database) trap 'sleep 2; echo saved >>got; exit' TERM; sh process worker & ;;
  *) trap "echo $1 >>got" TERM ;;
esac
echo "$1" >>up
while :; do sleep 0.2; done
END
    setsid sh -c 'echo $$ >/sys/fs/cgroup/system.slice/k3s.service/cgroup.procs
        ./pause process pause & sh process database & sh process stubborn & wait' </dev/null >/dev/null 2>&1 &"#;

#[test]
fn containers_may_save_before_they_are_killed_unless_their_data_is_deleted() -> Result<()> {
    let lab = k3s_lab("k3s-grace", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    for (mode, got) in [("keep_data", "saved stubborn"), ("delete_data", "")] {
        terraform
            .converge(&K3sConfiguration::new(&lab, &["a1"])?.with_server("on_destroy", hcl_string(mode)).render())?;
        run_on(&lab, "a1", PODS_SCRIPT)?;
        eventually("the containers run", || Ok(run_on(&lab, "a1", "wc -l </root/up")? == "4"))?;
        terraform.destroy()?;
        assert_eq!(run_on(&lab, "a1", "sort /root/got | xargs")?, got, "{mode}");
        assert_eq!(run_on(&lab, "a1", "cat /sys/fs/cgroup/kubepods.slice/cgroup.procs")?, "", "{mode}");
    }
    Ok(())
}

#[test]
fn secrets_encryption_is_turned_on_by_the_procedure_of_the_error() -> Result<()> {
    const TWO_HOSTS: [&str; 2] = ["a1", "a2"];
    let lab = k3s_lab("k3s-encrypt", &TWO_HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let off = servers::k3s_config_hcl(", \"secrets-encryption\" = \"false\"", "", "");
    let plain = K3sConfiguration::new(&lab, &TWO_HOSTS)?.with_server("config", off);
    terraform.converge(&plain.render())?;
    let before = k3s_processes(&lab, &TWO_HOSTS)?;
    let encrypted = plain.with_server("config", servers::k3s_config_hcl("", "", ""));
    terraform.write_file("main.tf", &encrypted.render())?;
    let commands = ["k3s secrets-encrypt enable", "k3s secrets-encrypt rotate-keys", "restart_triggers"];
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-encryption-key", &commands)?;
    ensure!(k3s_processes(&lab, &TWO_HOSTS)? == before);

    let [enable, rotate, restart] = commands;
    run_on(&lab, "a2", &format!("PATH=/opt/k3s-bin:$PATH {enable}"))?;
    terraform.apply()?;
    terraform.run_with_codes("plan", &[])?.expect_warning("secrets-not-encrypted", &[rotate])?;
    run_on(&lab, "a2", &format!("PATH=/opt/k3s-bin:$PATH {rotate}"))?;
    terraform.converge(&encrypted.with_server(restart, "{ keys = 1 }").render())?;
    let mut files = BTreeSet::new();
    for host in TWO_HOSTS {
        files.insert(run_on(&lab, host, "grep secret /var/lib/rancher/k3s/server/cred/encryption-config.json")?);
    }
    ensure!(files.len() == 1, "the servers have different keys");
    ensure!(!terraform.apply()?.contains("not encrypted"));
    Ok(())
}

#[test]
fn an_installed_binary_gets_the_selinux_label_of_k3s_at_each_start() -> Result<()> {
    let lab = k3s_lab("k3s-label", &["a1"])?;
    lab.write_file("a1", "/usr/local/bin/chcon", b"#!/bin/sh\necho \"$*\" >>/root/labelled\nexit 1\n")?;
    run_on(&lab, "a1", "chmod 755 /usr/local/bin/chcon")?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let upload = format!("{{ upload = {} }}", hcl_string(&k3s_binary()?.display().to_string()));
    terraform.converge(&K3sConfiguration::new(&lab, &["a1"])?.with_server("install", upload).render())?;
    let labelled = run_on(&lab, "a1", "rm /root/labelled && systemctl restart k3s && cat /root/labelled")?;
    let binary = lab.read_file("a1", "/etc/etcd-k3s/main/binary")?;
    ensure!(labelled == format!("-t container_runtime_exec_t {}", binary.trim()), "{labelled}");
    Ok(())
}

/// Installs a fake `ip` on the host, with which WireGuard works except for the interface `name`.
pub(super) fn fake_wireguard_failure(lab: &Lab, host: &str, name: &str) -> Result<()> {
    let ip = format!(
        "#!/bin/sh\ncase $* in *' {name}'*) exit 2 ;; *etcd-k3s-try* | *wireguard) exit 0 ;; esac\nexec /usr/bin/ip \"$@\"\n"
    );
    lab.write_file(host, "/usr/local/sbin/ip", ip.as_bytes())?;
    run_on(lab, host, "chmod 755 /usr/local/sbin/ip").map(drop)
}

#[test]
fn wireguard_is_tested_and_an_exit_after_ready_is_a_failure() -> Result<()> {
    let lab = k3s_lab("k3s-wireguard", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let k3s =
        K3sConfiguration::new(&lab, &["a1"])?.with_server("config", r#"{ "flannel-backend" = "wireguard-native" }"#);
    terraform.write_config_and_init(&k3s.render())?;
    fake_wireguard_failure(&lab, "a1", "etcd-k3s-try")?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-wireguard", &["modprobe wireguard"])?;
    run_on(&lab, "a1", "test ! -e /etc/systemd/system/k3s.service")?;
    fake_wireguard_failure(&lab, "a1", "flannel-wg")?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(output.contains("flannel exited"), "{output}");
    fake_wireguard_failure(&lab, "a1", "nothing")?;
    terraform.apply().map(drop)
}

#[test]
fn no_server_leaves_vxlan_while_one_lacks_wireguard() -> Result<()> {
    let lab = k3s_lab("k3s-half", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1", "a2"])?.with_server("config", r#"{ "flannel-backend" = "vxlan" }"#);
    fake_wireguard_failure(&lab, "a1", "nothing")?;
    terraform.converge(&k3s.render())?;
    run_on(&lab, "a2", "ip link show flannel.1 || ip link add flannel.1 type vxlan id 1")?;
    fake_wireguard_failure(&lab, "a2", "etcd-k3s-try")?;
    terraform.write_file("main.tf", &k3s.with_pods().render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-wireguard", &["a2"])?;
    fake_wireguard_failure(&lab, "a2", "nothing")?;
    start_wireguard(&lab, "a2", "wg0", 51820)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-wireguard", &["a2", "51820"])?;
    run_on(&lab, "a1", "! grep -r wireguard /etc/rancher/k3s").map(drop)
}

fn start_wireguard(lab: &Lab, host: &str, interface: &str, port: u16) -> Result<()> {
    install_package(lab, host, "wireguard-go")?;
    run_on(lab, host, &format!("systemd-run --quiet --collect --unit={interface} wireguard-go -f {interface}"))?;
    let up = format!(
        "wg set {interface} listen-port {port} && /usr/bin/ip link set {interface} up && ss -Hlun | grep :{port}"
    );
    eventually("WireGuard listens", || Ok(lab.exec(host, &up)?.success()))
}

#[test]
fn only_flannel_may_hold_the_port_of_wireguard() -> Result<()> {
    let lab = k3s_lab("k3s-wg-port", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?.with_pods();
    fake_wireguard_failure(&lab, "a1", "nothing")?;
    start_wireguard(&lab, "a1", "wg0", 51820)?;
    terraform.write_config_and_init(&k3s.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-wireguard", &["51820", "wg show"])?;
    run_on(&lab, "a1", "test ! -e /etc/systemd/system/k3s.service")?;
    terraform.converge(&k3s.clone().with_server("config", r#"{ "flannel-conf" = "/etc/flannel.json" }"#).render())?;

    run_on(&lab, "a1", "wg set wg0 listen-port 51900")?;
    start_wireguard(&lab, "a1", "flannel-wg", 51820)?;
    terraform.converge(&k3s.render()).map(drop)
}
