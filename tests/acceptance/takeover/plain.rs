//! A cluster that was made without Terraform: etcd under a service of its own, with addresses as peer URLs. It is
//! imported, adopted one member at a time while a client writes, and a cluster like any other afterwards.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, member_status, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::scripts::flows::{ADOPT, Recording};
use crate::security::user_cas::make_user_cas;

/// The hosts of the members.
pub(crate) const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
/// How a cluster was set up without Terraform.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlainSetup {
    /// The setup of Debian's package, except for the path of the binary: options in the environment, and no TLS.
    Debian,
    /// A hand-written unit and configuration file, TLS, and the data right in `/var/lib/etcd`.
    HandWrittenTls,
    /// Like [`Self::HandWrittenTls`], with one CA for peers and clients.
    HandWrittenSingleCa,
}

impl PlainSetup {
    fn unit_name(self) -> &'static str {
        match self {
            Self::Debian => "etcd.service",
            Self::HandWrittenTls | Self::HandWrittenSingleCa => "kv-store.service",
        }
    }

    fn scheme(self) -> &'static str {
        match self {
            Self::Debian => "http",
            Self::HandWrittenTls | Self::HandWrittenSingleCa => "https",
        }
    }

    /// The template of the setup's systemd unit, and the path of its options file.
    fn unit_and_options_path(self) -> (&'static str, &'static str) {
        match self {
            Self::Debian => (
                "[Unit]\nDescription=etcd - highly-available key value store\nAfter=network.target\n[Service]\nType=notify\n\
                 EnvironmentFile=-/etc/default/etcd\nUser=etcd\nExecStart=/opt/etcd/VERSION/etcd\nRestart=on-abnormal\n\
                 LimitNOFILE=65536\n[Install]\nWantedBy=multi-user.target\n",
                "/etc/default/etcd",
            ),
            Self::HandWrittenTls | Self::HandWrittenSingleCa => (
                "[Service]\nExecStart=/opt/etcd/VERSION/etcd --config-file /etc/kv-store.yaml\nRestart=always\n\
                 [Install]\nWantedBy=multi-user.target\n",
                "/etc/kv-store.yaml",
            ),
        }
    }

    fn render_options(self, host: &str, address: &str, initial: &str) -> String {
        match self {
            Self::Debian => format!(
                "ETCD_NAME=n-{host}\nETCD_DATA_DIR=/var/lib/etcd/default\nETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380\n\
                 ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379\nETCD_INITIAL_ADVERTISE_PEER_URLS=http://{address}:2380\n\
                 ETCD_ADVERTISE_CLIENT_URLS=http://{address}:2379\nETCD_INITIAL_CLUSTER={initial}\n\
                 ETCD_INITIAL_CLUSTER_TOKEN=plain\nETCD_SNAPSHOT_COUNT=20000\n"
            ),
            Self::HandWrittenTls | Self::HandWrittenSingleCa => format!(
                "name: n-{host}\ndata-dir: /var/lib/etcd\nlisten-peer-urls: https://0.0.0.0:2380\n\
                 listen-client-urls: https://0.0.0.0:2379\ninitial-advertise-peer-urls: https://{address}:2380\n\
                 advertise-client-urls: https://{address}:2379\ninitial-cluster: {initial}\nsnapshot-count: 20000\n\
                 peer-transport-security:\n  cert-file: /etc/kv-pki/peer.crt\n  key-file: /etc/kv-pki/peer.key\n  \
                 trusted-ca-file: /etc/kv-pki/peer-ca.crt\n  client-cert-auth: true\nclient-transport-security:\n  \
                 cert-file: /etc/kv-pki/client.crt\n  key-file: /etc/kv-pki/client.key\n  \
                 trusted-ca-file: /etc/kv-pki/client-ca.crt\n  client-cert-auth: true\n"
            ),
        }
    }
}

/// The host's public address, at which all other members reach its member.
fn public_address(lab: &Lab, host: &str) -> Result<String> {
    Ok(lab.public_address(host)?.context("no public address")?.to_string())
}

/// Issues a client and server certificate for the host's addresses, from the CA `peer` or `client` in the directory.
/// Returns the certificate and its key in PEM.
fn issue_certificate(lab: &Lab, host: &str, dir: &Path, ca: &str) -> Result<(String, String)> {
    let (certificate, key) = (dir.join("issued.crt"), dir.join("issued.key"));
    let addresses = format!(
        "subjectAltName=IP:{},IP:{},IP:127.0.0.1,DNS:{host}.old.example",
        public_address(lab, host)?,
        lab.private_address(host)?
    );
    let made = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30"])
        .args(["-subj", &format!("/CN=n-{host}"), "-addext", &addresses])
        .args(["-addext", "extendedKeyUsage=serverAuth,clientAuth", "-addext", "basicConstraints=critical,CA:FALSE"])
        .arg("-CA")
        .arg(dir.join(format!("{ca}.crt")))
        .arg("-CAkey")
        .arg(dir.join(format!("{ca}.key")))
        .arg("-out")
        .arg(&certificate)
        .arg("-keyout")
        .arg(&key)
        .output()?;
    ensure!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    Ok((fs::read_to_string(certificate)?, fs::read_to_string(key)?))
}

/// Starts a cluster without Terraform on these hosts, with members named `n-<host>` at their public addresses. The
/// directory must contain the CAs.
pub(crate) fn create_plain_cluster(
    lab: &Lab,
    hosts: &[&str],
    version: &str,
    kind: PlainSetup,
    dir: &Path,
) -> Result<()> {
    if kind == PlainSetup::HandWrittenSingleCa {
        for ending in ["crt", "key"] {
            fs::copy(dir.join(format!("peer.{ending}")), dir.join(format!("client.{ending}")))?;
        }
    }
    let initial: Result<Vec<String>> = hosts
        .iter()
        .map(|host| Ok(format!("n-{host}={}://{}:2380", kind.scheme(), public_address(lab, host)?)))
        .collect();
    let initial = initial?.join(",");
    for host in hosts {
        let (unit, place) = kind.unit_and_options_path();
        let mut files = vec![
            (place.to_owned(), kind.render_options(host, &public_address(lab, host)?, &initial)),
            (format!("/etc/systemd/system/{}", kind.unit_name()), unit.replace("VERSION", version)),
        ];
        if kind != PlainSetup::Debian {
            for ca in ["peer", "client"] {
                let (certificate, key) = issue_certificate(lab, host, dir, ca)?;
                let trusted = fs::read_to_string(dir.join(format!("{ca}.crt")))?;
                files.push((format!("/etc/kv-pki/{ca}.crt"), certificate));
                files.push((format!("/etc/kv-pki/{ca}.key"), key));
                files.push((format!("/etc/kv-pki/{ca}-ca.crt"), trusted));
            }
        }
        let mut script = "useradd --system --home-dir /var/lib/etcd --shell /bin/false etcd\n\
             install -d -o etcd -g etcd -m 0700 /var/lib/etcd /var/lib/etcd/default\nmkdir /etc/kv-pki /etc/plain-client\n"
            .to_owned();
        for (path, text) in files {
            let _ = write!(script, "cat >{path} <<'END'\n{text}END\n");
        }
        if kind != PlainSetup::Debian {
            script.push_str("rmdir /var/lib/etcd/default; cp /etc/kv-pki/client.* /etc/plain-client/\ncp /etc/kv-pki/client-ca.crt /etc/plain-client/ca.crt\n");
        }
        let _ = write!(script, "systemctl enable --now --no-block {}", kind.unit_name());
        lab.exec(host, &script)?.ok()?;
    }
    eventually("the plain cluster answers", || Ok(assert_one_cluster(lab, hosts).is_ok()))
}

/// Import blocks for everything, by identity or by ID.
pub(crate) fn import_blocks(lab: &Lab, hosts: &[&str], kind: PlainSetup, by_id: bool) -> Result<String> {
    let mut text = String::from("locals {\n  existing = {\n");
    for host in hosts {
        let (network, private) = (lab.spec().site_of(host)?, lab.private_address(host)?);
        let _ = writeln!(
            text,
            "    {host} = {{ network = \"{network}\", private_address = \"{private}\", public_address = \"{}\" }}",
            public_address(lab, host)?
        );
    }
    text.push_str("  }\n}\n");
    let mut block = |to: String, fields: String, whole: String| {
        let given = if by_id {
            format!("id = jsonencode({})", whole.replace("SERVERS", "local.existing"))
        } else {
            format!("identity = {}", fields.replace("SERVERS", "jsonencode(local.existing)"))
        };
        let _ = writeln!(text, "import {{\n  to = {to}\n  {given}\n}}");
    };
    for host in hosts {
        let server = format!("merge({{ name = {host:?} }}, local.existing.{host})");
        block(format!("etcd_server.{host}"), server.clone(), server);
        let member = format!(
            "{{ cluster = \"main\", server = {host:?}, servers = SERVERS, adopted_from = {:?} }}",
            kind.unit_name()
        );
        block(format!("etcd_member.this[{host:?}]"), member.clone(), member);
    }
    let cluster = format!("{{ name = \"main\", servers = SERVERS, adopted_from = {:?} }}", kind.unit_name());
    block("etcd_cluster.main".to_owned(), cluster.clone(), cluster);
    Ok(text)
}

/// Checks that all members vote under their old IDs, with host names in their peer URLs, and that the old service is
/// stopped and disabled.
pub(crate) fn assert_adopted(lab: &Lab, hosts: &[&str], ids: &BTreeSet<u64>, kind: PlainSetup) -> Result<()> {
    let listed = member_list(lab, hosts[0])?;
    ensure!(listed.iter().map(|one| one.id).collect::<BTreeSet<_>>() == *ids, "{listed:?}");
    for host in hosts {
        let url = format!("{}://{host}.main.etcd.internal:2380", kind.scheme());
        ensure!(
            listed.iter().any(|one| one.name == *host && one.peer_urls == [url.clone()] && !one.is_learner),
            "{host} is not listed by {url}: {listed:?}"
        );
        let service = kind.unit_name();
        let services = format!(
            "systemctl is-active etcd-main; systemctl is-active {service}; systemctl is-enabled {service}; ls /etc/etcd/main/adopting"
        );
        let services = lab.exec(host, &services)?.stdout;
        ensure!(services == "active\ninactive\ndisabled\n", "{host}: {services}");
    }
    Ok(())
}

/// The configuration that adopts a plain cluster with this setup. It reads the CAs from Terraform's working directory.
pub(crate) fn adoption_config(lab: &Lab, hosts: &[&str], version: &str, kind: PlainSetup) -> Result<Configuration> {
    let configuration =
        Configuration::new(lab, hosts, version)?.with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    let keys = "{ main = { peer_private_key = file(\"peer.key\"), client_private_key = file(\"client.key\") } }";
    let configuration = configuration.with_provider("accepted_warnings", "[\"certificate-names-dropped\"]");
    Ok(match kind {
        PlainSetup::Debian => {
            configuration.with_cluster("tls", "{ enabled = false }").with_cluster("advertise_to_clients", "\"names\"")
        }
        PlainSetup::HandWrittenTls => configuration
            .with_cluster(
                "tls",
                "{ peer_ca_certificate = file(\"peer.crt\"), client_ca_certificate = file(\"client.crt\") }",
            )
            .with_provider("certificate_authorities", keys),
        PlainSetup::HandWrittenSingleCa => configuration.with_provider("certificate_authorities", keys),
    })
}

#[test]
fn a_plain_cluster_is_taken_over_by_identity() -> Result<()> {
    check_adoption("plain-36", "3.6.16", PlainSetup::Debian, false, TestExtent::Full)
}

#[test]
fn a_plain_cluster_of_3_5_is_taken_over_by_id() -> Result<()> {
    check_adoption("plain-35", "3.5.30", PlainSetup::Debian, true, TestExtent::Full)
}

#[test]
fn a_plain_cluster_with_tls_is_taken_over() -> Result<()> {
    check_adoption("plain-tls", TESTED_ETCD_VERSION, PlainSetup::HandWrittenTls, false, TestExtent::Core)
}

#[test]
fn a_plain_cluster_with_tls_grows_after_it_was_taken_over() -> Result<()> {
    check_adoption("plain-tls-whole", TESTED_ETCD_VERSION, PlainSetup::HandWrittenTls, false, TestExtent::Full)
}

#[test]
fn a_plain_cluster_of_3_4_with_one_ca_is_taken_over() -> Result<()> {
    check_adoption("plain-tls-34", "3.4.23", PlainSetup::HandWrittenSingleCa, true, TestExtent::Full)
}

fn check_adoption(name: &str, version: &str, kind: PlainSetup, by_id: bool, extent: TestExtent) -> Result<()> {
    let four = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(extent.pick(&HOSTS[..], &four[..])).start()?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let recording = Recording::start(&mut terraform)?;
    make_user_cas(&terraform.work_dir())?;
    create_plain_cluster(&lab, &HOSTS, version, kind, &terraform.work_dir())?;
    let cluster = assert_one_cluster(&lab, &HOSTS)?;
    let ids: BTreeSet<u64> = member_list(&lab, "a1")?.into_iter().map(|one| one.id).collect();
    run_etcdctl(&lab, "a1", "put before all-that")?;
    // The members write meanwhile.
    let hosts =
        || Ok::<_, anyhow::Error>(HostFingerprints::take(&lab)?.without_lines(|line| line.contains("/var/lib/etcd/")));
    let before = hosts()?;
    let writer = Writer::start(&lab, &HOSTS)?;

    if kind == PlainSetup::HandWrittenTls {
        // root runs it, and nothing can be executed where root's own data is.
        lab.exec("a1", "mount --bind /var/lib /var/lib && mount -o remount,bind,noexec /var/lib")?.ok()?;
    }
    let configuration = adoption_config(&lab, &HOSTS, version, kind)?;
    let (text, imports) = (configuration.render(), import_blocks(&lab, &HOSTS, kind, by_id)?);
    if kind != PlainSetup::Debian {
        terraform
            .write_config_and_init(&(configuration.with_provider("accepted_warnings", "null").render() + &imports))?;
        terraform
            .run_with_codes("plan", &[])?
            .expect_refusal("certificate-names-dropped", &["b1.old.example", "accepted_warnings"])?;
    }
    terraform.write_config_and_init(&(text.clone() + &imports))?;
    // The import and the plan only observe; and the plan announces the changes.
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    let scheme = kind.scheme();
    for says in [
        "7 to import, 0 to add, 4 to change, 0 to destroy".to_owned(),
        format!("\"{scheme}://203.0.113.11:2380\" -> \"{scheme}://a1.main.etcd.internal:2380\""),
        format!(
            "- \"{}\" = \"not-adopted: this service still runs the member, which has not been adopted yet\" -> null",
            kind.unit_name()
        ),
    ] {
        ensure!(planned.contains(&says), "the plan does not say {says}:\n{planned}");
    }
    ensure!(
        !planned.contains("Code: cluster-lost") && !planned.contains("Code: machines-are-new"),
        "a running cluster is called lost:\n{planned}"
    );
    ensure!(hosts()? == before, "the plan changed something");

    let begun = Instant::now();
    let applied = terraform.apply()?;
    let took = begun.elapsed();
    ensure!(applied.contains("7 imported, 0 added, 4 changed, 0 destroyed"), "{applied}");
    for host in HOSTS {
        let open =
            lab.exec(host, "find /var/lib/etcd /var/lib/etcd-members/main -maxdepth 1 -type d -perm /007")?.ok()?;
        ensure!(open.is_empty(), "{host}: other users have a way to the data: {open}");
    }
    terraform.write_file("main.tf", &text)?;
    terraform.assert_empty_plan()?;
    let written = writer.stop()?;
    eprintln!("etcd {version} with {scheme} adopted in {took:.1?}; {written}");
    written.assert_nothing_lost()?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    ensure!(run_etcdctl(&lab, "c1", "get before --print-value-only")?.trim() == "all-that");
    assert_adopted(&lab, &HOSTS, &ids, kind)?;
    for host in HOSTS {
        ensure!(member_status(&lab, host)?.version == version);
    }
    if extent == TestExtent::Core {
        return recording.compare(&lab, &[ADOPT]);
    }

    // A cluster like any other from then on: it grows.
    terraform.write_file("main.tf", &adoption_config(&lab, &four, version, kind)?.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    let grown = member_list(&lab, "a1")?;
    ensure!(grown.len() == 4 && grown.iter().all(|one| !one.is_learner), "{grown:?}");
    Ok(())
}
