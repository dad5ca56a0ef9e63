//! Certificates are issued again, and CAs rotated, while a client writes: no link is cut.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, member_start_times};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const FIVE_HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
/// The certificates of a member, and who signs them.
pub(crate) const CERTIFICATES_AND_CAS: [(&str, &str); 4] =
    [("peer", "peer"), ("peer-client", "peer"), ("server", "client"), ("operator", "client")];

/// The SHA-256 of a file of the member's on each host.
pub(crate) fn pki_file_checksums(lab: &Lab, hosts: &[&str], file: &str) -> Result<BTreeMap<String, String>> {
    let sums = hosts.iter().map(|host| {
        let sum = lab.exec(host, &format!("sha256sum </etc/etcd/main/pki/{file}"))?.ok()?;
        Ok(((*host).to_owned(), sum))
    });
    sums.collect()
}

fn all_checksums_changed(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> bool {
    before.iter().all(|(host, sum)| after[host] != *sum)
}

/// How many certificates `peer-ca.crt` holds on each host.
fn trusted_peer_ca_counts(lab: &Lab, hosts: &[&str]) -> Result<Vec<usize>> {
    let counts = hosts.iter().map(|host| {
        let count = lab.exec(host, "grep -c BEGIN /etc/etcd/main/pki/peer-ca.crt")?.ok()?;
        Ok(count.trim().parse()?)
    });
    counts.collect()
}

#[test]
fn the_cas_are_rotated_in_three_steps() -> Result<()> {
    check_ca_rotation("rotate", 0.0)
}

#[test]
#[ignore = "by name: tests/slow at-a-distance"]
fn the_cas_are_rotated_at_a_distance() -> Result<()> {
    check_ca_rotation("rotate-far", 50.0)
}

fn check_ca_rotation(name: &str, one_way_ms: f64) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(one_way_ms))?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    let configuration =
        Configuration::new(&lab, &FIVE_HOSTS, TESTED_ETCD_VERSION)?.with_cluster("tls", "{ ca_rotation = \"2027\" }");
    fixture.terraform.write_file("main.tf", &configuration.render())?;
    let (before, leaves) = (member_start_times(&lab, &FIVE_HOSTS)?, pki_file_checksums(&lab, &FIVE_HOSTS, "peer.crt")?);
    let writer = Writer::start(&lab, &FIVE_HOSTS)?;
    let begun = Instant::now();

    fixture.terraform.apply().context("step 1")?;
    let both = member_start_times(&lab, &FIVE_HOSTS)?;
    ensure!(trusted_peer_ca_counts(&lab, &FIVE_HOSTS)? == [2; 5], "both are trusted");
    ensure!(before.iter().all(|(host, time)| both[host] != *time), "a member does not trust both yet");
    ensure!(pki_file_checksums(&lab, &FIVE_HOSTS, "peer.crt")? == leaves, "certificates are issued in the second step");

    fixture.terraform.apply_rotation_step().context("step 2")?;
    ensure!(member_start_times(&lab, &FIVE_HOSTS)? == both, "issuing needs no restart");
    for file in ["peer.crt", "peer-client.crt", "server.crt"] {
        ensure!(all_checksums_changed(&leaves, &pki_file_checksums(&lab, &FIVE_HOSTS, file)?), "{file} is the old one");
    }

    // The writer trusts what the hosts trust, and shows what a member shows.
    for host in FIVE_HOSTS {
        writer.add_host(host);
    }
    fixture.terraform.apply_rotation_step().context("step 3")?;
    ensure!(trusted_peer_ca_counts(&lab, &FIVE_HOSTS)? == [1; 5], "only the new one is trusted");
    let took = begun.elapsed();
    let written = writer.stop()?;
    eprintln!("other authorities for five members at {} ms: {took:.1?}; {written}", 2.0 * one_way_ms);
    written.assert_nothing_lost()?;
    fixture.assert_healthy()
}

/// Reissues every member's peer certificate with ten days left, to simulate the passing of time.
pub(crate) fn age_peer_certificates(fixture: &ClusterFixture) -> Result<()> {
    reissue_on_all_members(fixture, "peer", "peer", 10)
}

/// Shell text that ages the certificate `file` of the current directory to `days` days left. `$d` must contain
/// the CA.
pub(crate) fn reissue_script(file: &str, days: i32) -> String {
    format!(
        "openssl x509 -x509toreq -in {file}.crt -signkey {file}.key -copy_extensions copyall -out $d/r 2>/dev/null; \
         openssl x509 -req -in $d/r -CA $d/ca.crt -CAkey $d/ca.key -days {days} -set_serial 0x$(openssl x509 -in {file}.crt -noout -serial | cut -d = -f 2) \
         -copy_extensions copyall -out $d/c 2>/dev/null; \
         cat $d/c >{file}.crt; rm -r $d; openssl x509 -in {file}.crt -noout -checkend 2592000 || true"
    )
}

/// Reissues the certificate `file` of every member with `days` days left. A negative number gives expired certificates.
fn reissue_on_all_members(fixture: &ClusterFixture, file: &str, ca: &str, days: i32) -> Result<()> {
    let cluster = fixture.terraform.attributes("etcd_cluster.main")?;
    for host in &fixture.member_hosts {
        let output = reissue_on_host(fixture.lab, host, &cluster, (file, ca), days)?;
        ensure!(output.contains("will expire"), "{output}");
    }
    Ok(())
}

/// Has the cluster's CA reissue a certificate of the host's member with `days` days left. The returned output states
/// whether it expires within 30 days.
pub(crate) fn reissue_on_host(
    lab: &Lab,
    host: &str,
    cluster: &Value,
    (file, ca): (&str, &str),
    days: i32,
) -> Result<String> {
    let ca = &cluster["certificate_authorities"][ca];
    let text = |name: &str| ca[name].as_str().context("no authority").map(shell_quote);
    let script = format!(
        "set -eu; umask 077; cd /etc/etcd/main/pki; d=$(mktemp -d); printf '%s' {} >$d/ca.crt; printf '%s' {} >$d/ca.key; {}",
        text("certificate")?,
        text("private_key")?,
        reissue_script(file, days),
    );
    lab.exec(host, &script)?.ok()
}

#[test]
fn certificates_are_reissued_before_they_expire() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("renew")).only_hosts(&hosts).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    let usual = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?
        .with_cluster("tls", "{ certificate_lifetime = \"365d\" }");
    let patient = usual.clone().with_member("renew_before", hcl_string("48h"));
    fixture.terraform.write_file("main.tf", &patient.render())?;
    fixture.terraform.apply()?;
    age_peer_certificates(&fixture)?;
    let (before, aged) = (member_start_times(&lab, &hosts)?, pki_file_checksums(&lab, &hosts, "peer.crt")?);
    let others = pki_file_checksums(&lab, &hosts, "server.crt")?;
    let writer = Writer::start(&lab, &hosts)?;
    // Ten days are enough where the window is shorter.
    let plan = ["plan", "-no-color", "-input=false", "-detailed-exitcode"];
    fixture.terraform.run(&plan)?.ok().context("it is renewed before its time")?;
    fixture.terraform.write_file("main.tf", &usual.render())?;
    fixture.terraform.apply()?;
    ensure!(all_checksums_changed(&aged, &pki_file_checksums(&lab, &hosts, "peer.crt")?), "it was not issued anew");
    ensure!(pki_file_checksums(&lab, &hosts, "server.crt")? == others, "others were issued anew");
    ensure!(member_start_times(&lab, &hosts)? == before, "a member was restarted");
    eventually("the new certificate is shown", || {
        let shown =
            "openssl s_client -connect 127.0.0.1:2380 </dev/null 2>/dev/null | openssl x509 -noout -checkend 2592000";
        Ok(lab.exec("a1", shown)?.success())
    })?;
    // All have expired, and an option changes too. The same apply renews them first, since that needs no restart.
    for (file, ca) in CERTIFICATES_AND_CAS {
        reissue_on_all_members(&fixture, file, ca, -1)?;
    }
    let other = usual.with_member("config", "{ \"snapshot-count\" = \"20001\" }");
    fixture.terraform.write_file("main.tf", &other.render())?;
    let plan = fixture.terraform.run(&["plan", "-no-color", "-input=false"])?;
    let output = format!("{} {}", plan.stdout, plan.stderr);
    ensure!(output.contains("Certificates of the cluster main have expired"), "{output}");
    ensure!(!output.contains("Code: no-quorum"), "{output}");
    fixture.terraform.apply().context("with expired certificates and another option")?;
    let after = member_start_times(&lab, &hosts)?;
    ensure!(hosts.iter().all(|host| after[*host] != before[*host]), "not all were restarted");
    let written = writer.stop()?;
    written.assert_nothing_lost()?;
    fixture.assert_healthy()
}

/// Quotes `text` as one shell argument.
fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}
