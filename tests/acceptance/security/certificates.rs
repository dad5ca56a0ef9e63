//! Certificates are issued again, and authorities replaced, while a client writes: no link is cut.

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
pub(crate) const CERTIFICATES_AND_CAS: [(&str, &str); 4] = [
    ("peer", "peer"),
    ("peer-client", "peer"),
    ("server", "client"),
    ("operator", "client"),
];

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

/// How many certificates a file holds on each host.
fn trusted_peer_ca_counts(lab: &Lab, hosts: &[&str]) -> Result<Vec<usize>> {
    let counts = hosts.iter().map(|host| {
        let count = lab.exec(host, "grep -c BEGIN /etc/etcd/main/pki/peer-ca.crt")?.ok()?;
        Ok(count.trim().parse()?)
    });
    counts.collect()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_cas_are_rotated_in_three_steps() -> Result<()> {
    check_ca_rotation("rotate", 0.0)
}

#[test]
#[ignore = "by name: tests/slow at-a-distance"]
fn the_cas_are_rotated_at_a_distance() -> Result<()> {
    check_ca_rotation("rotate-far", 50.0)
}

fn check_ca_rotation(name: &str, one_way: f64) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).start()?;
    lab.set_all_link_delays(Delay::ms(one_way))?;
    let scene = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    let configuration =
        Configuration::new(&lab, &FIVE_HOSTS, TESTED_ETCD_VERSION)?.with_cluster("tls", "{ ca_rotation = \"2027\" }");
    scene.terraform.write_file("main.tf", &configuration.render())?;
    let (before, leaves) = (
        member_start_times(&lab, &FIVE_HOSTS)?,
        pki_file_checksums(&lab, &FIVE_HOSTS, "peer.crt")?,
    );
    let writer = Writer::start(&lab, &FIVE_HOSTS)?;
    let begun = Instant::now();

    scene.terraform.apply().context("step 1")?;
    let both = member_start_times(&lab, &FIVE_HOSTS)?;
    ensure!(trusted_peer_ca_counts(&lab, &FIVE_HOSTS)? == [2; 5], "both are trusted");
    ensure!(
        before.iter().all(|(host, time)| both[host] != *time),
        "a member does not trust both yet"
    );
    ensure!(
        pki_file_checksums(&lab, &FIVE_HOSTS, "peer.crt")? == leaves,
        "certificates are issued in the second step"
    );

    let said = scene.terraform.apply().context("step 2")?;
    ensure!(!said.contains("certificate-lifetime-extended"), "{said}");
    ensure!(
        member_start_times(&lab, &FIVE_HOSTS)? == both,
        "issuing needs no restart"
    );
    for file in ["peer.crt", "peer-client.crt", "server.crt"] {
        ensure!(
            all_checksums_changed(&leaves, &pki_file_checksums(&lab, &FIVE_HOSTS, file)?),
            "{file} is the old one"
        );
    }

    // The writer trusts what the hosts trust, and shows what a member shows.
    for host in FIVE_HOSTS {
        writer.add_host(host);
    }
    scene.terraform.apply().context("step 3")?;
    ensure!(
        trusted_peer_ca_counts(&lab, &FIVE_HOSTS)? == [1; 5],
        "only the new one is trusted"
    );
    let took = begun.elapsed();
    let written = writer.stop()?;
    eprintln!(
        "other authorities for five members at {} ms: {took:.1?}; {written}",
        2.0 * one_way
    );
    written.assert_nothing_lost()?;
    scene.assert_healthy()
}

/// Gives every member the certificate for peers that it has with ten days left, as it will be one day.
pub(crate) fn age_peer_certificates(scene: &ClusterFixture) -> Result<()> {
    reissue_on_all_members(scene, "peer", "peer", 10)
}

/// Shell text that issues a certificate of this folder again, with so many days left. `$d` has the authority.
pub(crate) fn reissue_script(file: &str, days: i32) -> String {
    format!(
        "openssl x509 -x509toreq -in {file}.crt -signkey {file}.key -copy_extensions copyall -out $d/r 2>/dev/null; \
         openssl x509 -req -in $d/r -CA $d/ca.crt -CAkey $d/ca.key -days {days} -copy_extensions copyall -out $d/c 2>/dev/null; \
         cat $d/c >{file}.crt; rm -r $d; openssl x509 -in {file}.crt -noout -checkend 2592000 || true"
    )
}

/// Gives every member a certificate that it has with so many days left; none is left if they are less than 0.
fn reissue_on_all_members(scene: &ClusterFixture, file: &str, authority: &str, days: i32) -> Result<()> {
    let cluster = scene.terraform.attributes("etcd_cluster.main")?;
    for host in &scene.member_hosts {
        let said = reissue_on_host(scene.lab, host, &cluster, (file, authority), days)?;
        ensure!(said.contains("will expire"), "{said}");
    }
    Ok(())
}

/// Has the cluster's authority sign a certificate of the host's member again, for so many days. Says whether it ends within 30.
pub(crate) fn reissue_on_host(
    lab: &Lab,
    host: &str,
    cluster: &Value,
    (file, authority): (&str, &str),
    days: i32,
) -> Result<String> {
    let authority = &cluster["certificate_authorities"][authority];
    let text = |name: &str| authority[name].as_str().context("no authority").map(shell_quote);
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
    let scene = ClusterFixture::bootstrap(&lab, &hosts)?;
    let usual = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?
        .with_cluster("tls", "{ certificate_lifetime = \"365d\" }");
    let patient = usual.clone().with_member("renew_before", hcl_string("48h"));
    scene.terraform.write_file("main.tf", &patient.render())?;
    scene.terraform.apply()?;
    age_peer_certificates(&scene)?;
    let (before, aged) = (
        member_start_times(&lab, &hosts)?,
        pki_file_checksums(&lab, &hosts, "peer.crt")?,
    );
    let others = pki_file_checksums(&lab, &hosts, "server.crt")?;
    let writer = Writer::start(&lab, &hosts)?;
    // Ten days are enough where the window is shorter.
    let plan = ["plan", "-no-color", "-input=false", "-detailed-exitcode"];
    scene
        .terraform
        .run(&plan)?
        .ok()
        .context("it is renewed before its time")?;
    scene.terraform.write_file("main.tf", &usual.render())?;
    scene.terraform.apply()?;
    ensure!(
        all_checksums_changed(&aged, &pki_file_checksums(&lab, &hosts, "peer.crt")?),
        "it was not issued anew"
    );
    ensure!(
        pki_file_checksums(&lab, &hosts, "server.crt")? == others,
        "others were issued anew"
    );
    ensure!(member_start_times(&lab, &hosts)? == before, "a member was restarted");
    eventually("the new certificate is shown", || {
        let shown =
            "openssl s_client -connect 127.0.0.1:2380 </dev/null 2>/dev/null | openssl x509 -noout -checkend 2592000";
        Ok(lab.exec("a1", shown)?.success())
    })?;
    // All have expired, and an option changes too. The same apply renews them first, since that needs no restart.
    for (file, authority) in CERTIFICATES_AND_CAS {
        reissue_on_all_members(&scene, file, authority, -1)?;
    }
    let other = usual.with_member("config", "{ \"snapshot-count\" = \"20001\" }");
    scene.terraform.write_file("main.tf", &other.render())?;
    let plan = scene.terraform.run(&["plan", "-no-color", "-input=false"])?;
    let said = format!("{} {}", plan.stdout, plan.stderr);
    ensure!(said.contains("Certificates of the cluster main have expired"), "{said}");
    ensure!(!said.contains("Code: no-quorum"), "{said}");
    scene
        .terraform
        .apply()
        .context("with expired certificates and another option")?;
    let after = member_start_times(&lab, &hosts)?;
    ensure!(
        hosts.iter().all(|host| after[*host] != before[*host]),
        "not all were restarted"
    );
    let written = writer.stop()?;
    written.assert_nothing_lost()?;
    scene.assert_healthy()
}

/// One word for the shell.
fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}
