//! Measures a bootstrap and a run without changes, by turns with an Ansible role. Both download etcd from the
//! controller, and each bootstrap gets new machines.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, HostSpec, Lab, LabSpec, System, cache_dir, private_key_file};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::plans::time;
use crate::table::median;
use crate::terraform::Terraform;
use crate::{Arguments, openssh_baseline, print_and_flush, public_address, terraform_variables};

/// Ansible needs Python on the servers, which cloud-init brings.
pub(crate) const SYSTEM: System = System::CloudInit;
const HOSTS: [&str; 3] = ["a1", "b1", "c2"];
const ARCHIVE: &str = "etcd.tar.gz";

struct Download {
    url: String,
    sha256: String,
}

struct WebServer(Child);

impl Drop for WebServer {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

pub(crate) fn measure(arguments: &Arguments, role: &Path) -> Result<()> {
    let served = tempfile::tempdir()?;
    let sha256 = pack_release(&arguments.etcd, served.path())?;
    for rtt in &arguments.rtt {
        let mut times: [[Vec<Duration>; 2]; 2] = Default::default();
        for way in (0..2).cycle().take(2 * arguments.rounds) {
            // The role takes a member's address from an interface, so each server has its public address on one.
            let third = HostSpec::new(HOSTS[2], "C", [192, 168, 7, 32]).one_to_one([203, 0, 113, 32]);
            let spec = LabSpec::standard("bench").with_host(third).only_hosts(&HOSTS);
            let lab = spec.with_public_interfaces(&HOSTS).with_system_on_all(SYSTEM).start()?;
            let (_server, url) = serve(&lab, served.path())?;
            let download = Download { url, sha256: sha256.clone() };
            lab.set_all_link_delays(Delay::ms(rtt / 2.0))?;
            let took = match way {
                0 => time_provider(&lab, arguments, &download)?,
                _ => time_role(&lab, arguments, role, &download)?,
            };
            times[way].iter_mut().zip(took).for_each(|(times, took)| times.push(took));
        }
        for (step, name) in ["bootstrap", "no changes"].into_iter().enumerate() {
            let [own, role] = times.each_ref().map(|times| median(&times[step]));
            print_and_flush(&format!("{rtt} ms, {name}: {own:.1} s, the role {role:.1} s, ratio {:.2}\n", own / role))?;
        }
    }
    Ok(())
}

/// Packs etcd as its releases are, and returns the archive's checksum.
fn pack_release(version: &str, dir: &Path) -> Result<String> {
    let rename = format!("--transform=s/^{version}/etcd-v{version}-linux-amd64/");
    let mut tar = Command::new("tar");
    run(tar.arg("-czhf").arg(dir.join(ARCHIVE)).arg("-C").arg(cache_dir().join("etcd")).args([&rename, version]))?;
    Ok(data_encoding::HEXLOWER.encode(&Sha256::digest(fs::read(dir.join(ARCHIVE))?)))
}

fn serve(lab: &Lab, dir: &Path) -> Result<(WebServer, String)> {
    let address = lab.controller_address().to_string();
    let mut python = lab.controller_command("python3");
    python.args(["-m", "http.server", "--bind", &address, "8000"]).current_dir(dir);
    let server = WebServer(python.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    let url = format!("http://{address}:8000/{ARCHIVE}");
    let started = Instant::now();
    while !lab.exec(HOSTS[0], &format!("curl -sfI {url}"))?.success() {
        ensure!(started.elapsed() < Duration::from_secs(30), "{url} does not answer");
    }
    Ok((server, url))
}

fn time_provider(lab: &Lab, arguments: &Arguments, Download { url, sha256 }: &Download) -> Result<[Duration; 2]> {
    let terraform = Terraform::new(lab, &arguments.terraform, &arguments.provider[0], include_str!("provider.tf"))?;
    let member =
        format!("resource \"etcd_member\" \"this\" {{\nbinary = {{ url = {url:?}, sha256 = {sha256:?} }}\n}}\n");
    terraform.write_file("download_override.tf", &member)?;
    terraform.prepare(&terraform_variables(lab, arguments)?)?;
    let bootstrap = time(|| terraform.apply())?;
    openssh_baseline::assert_cluster_healthy(lab, &arguments.etcd)?;
    Ok([bootstrap, time(|| terraform.apply())?])
}

fn time_role(lab: &Lab, arguments: &Arguments, role: &Path, download: &Download) -> Result<[Duration; 2]> {
    let work = tempfile::tempdir()?;
    let addresses = HOSTS.iter().map(|host| public_address(lab, host)).collect::<Result<Vec<_>>>()?;
    write_certificates(work.path(), &addresses)?;
    let inventory: String =
        HOSTS.iter().zip(&addresses).map(|(host, at)| format!("{host} ansible_host={at}\n")).collect();
    fs::write(work.path().join("hosts"), format!("[k8s_etcd]\n{inventory}"))?;
    let variables = json!({
        "ansible_user": "admin",
        "ansible_ssh_private_key_file": private_key_file(),
        "ansible_ssh_common_args": format!("-o UserKnownHostsFile={}", lab.known_hosts_file().display()),
        "etcd_ca_conf_directory": work.path(),
        "etcd_interface": "eth1",
        "etcd_version": arguments.etcd,
        // The lab has mounted the default directory read-only.
        "etcd_download_dir": "/opt/etcd-download",
        "etcd_download_url": download.url,
        "etcd_download_url_checksum": format!("sha256:{}", download.sha256),
    });
    // The role gathers the facts itself.
    let play = json!([{ "hosts": "k8s_etcd", "become": true, "gather_facts": false, "vars": variables, "roles": [role.canonicalize()?] }]);
    fs::write(work.path().join("play.yml"), play.to_string())?;
    let play = |connections: &str| {
        let mut ansible = lab.controller_command("ansible-playbook");
        ansible.args(["-i", "hosts", "play.yml"]).current_dir(&work).env("ANSIBLE_PIPELINING", "true");
        // Each run opens its own connections, as a run on another day would.
        time(|| run(ansible.env("ANSIBLE_SSH_CONTROL_PATH_DIR", work.path().join(connections))))
    };
    let bootstrap = play("first")?;
    let files = "--cacert ca-etcd.pem --cert cert-etcd-server.pem --key cert-etcd-server-key.pem";
    let list = lab.exec(HOSTS[0], &format!("cd /etc/etcd && etcdctl {files} member list"))?.ok()?;
    ensure!(list.matches(", started,").count() == HOSTS.len(), "the role has formed no cluster:\n{list}");
    Ok([bootstrap, play("second")?])
}

/// Writes the files that the role expects its user to make. That is not timed.
fn write_certificates(dir: &Path, addresses: &[String]) -> Result<()> {
    let write = |name: &str, certificate: String, key: &KeyPair| {
        fs::write(dir.join(format!("{name}.pem")), certificate)?;
        fs::write(dir.join(format!("{name}-key.pem")), key.serialize_pem())
    };
    let (mut ca, ca_key) = (CertificateParams::default(), KeyPair::generate()?);
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "CA");
    write("ca-etcd", ca.self_signed(&ca_key)?.pem(), &ca_key)?;
    let issuer = Issuer::new(ca, ca_key);
    for name in ["cert-etcd-peer", "cert-etcd-server"] {
        let key = KeyPair::generate()?;
        let leaf = CertificateParams::new([addresses, &["127.0.0.1".to_owned()]].concat())?;
        write(name, leaf.signed_by(&key, &issuer)?.pem(), &key)?;
    }
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("starting {command:?}"))?;
    let [said, complaint] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(output.status.success(), "{command:?}: {}\n{said}{complaint}", output.status);
    Ok(())
}
