//! A server is stolen: its member is taken out, and what it held is accepted no more.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_on};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::usage::production::{first_cluster_hcl, module_work_dir, with_a2_in_place_of};

const GUIDE_PATH: &str = "docs/guides/stolen-server.md";
const FOUR_HOSTS: [&str; 4] = ["a1", "a2", "b1", "c1"];
const THREE_HOSTS: [&str; 3] = ["a1", "a2", "c1"];
const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// Whether the member on `host` accepts the certificates in this directory of that host. Returns the result for its
/// client port and for its peer port.
pub(super) fn accepts_certificates_in(lab: &Lab, host: &str, dir: &str) -> Result<(bool, bool)> {
    let script = format!(
        "cd {dir}; /opt/etcd/{ETCD_VERSION}/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/main/pki/client-ca.crt \
         --cert=operator.crt --key=operator.key --command-timeout=3s get k >/dev/null 2>&1 && echo client; \
         curl -sk --http1.1 --cert peer-client.crt --key peer-client.key -o /dev/null -w '%{{http_code}}\\n' \
         \"https://$(sed -n 's|^listen-peer-urls: \"https://\\([^\"]*\\)\".*|\\1|p' /etc/etcd/main/etcd.yaml)/members\" || :"
    );
    let output = lab.exec(host, &script)?.stdout;
    Ok((output.contains("client"), output.contains("200")))
}

#[test]
fn what_a_stolen_server_held_is_accepted_no_more() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("stolen")).only_hosts(&FOUR_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &FOUR_HOSTS, ETCD_VERSION)?.render())?;
    terraform.apply()?;
    assert_one_cluster(&lab, &FOUR_HOSTS)?;
    let by_kind = terraform.attributes("etcd_member.this[\"b1\"]")?["certificate_serials"].clone();
    let for_peers = ["peer", "peer_client"].map(|kind| by_kind[kind].as_str().unwrap_or("missing"));
    let serials: Vec<String> = by_kind
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(_, serial)| serial.as_str().map(str::to_owned))
        .collect();
    ensure!(serials.len() == 4, "{serials:?}");
    for file in ["operator.crt", "operator.key", "peer-client.crt", "peer-client.key"] {
        let held = lab.read_file("b1", &format!("/etc/etcd/main/pki/{file}"))?;
        for host in THREE_HOSTS {
            lab.exec(host, "mkdir -p /root/stolen")?.ok()?;
            lab.write_file(host, &format!("/root/stolen/{file}"), held.as_bytes())?;
        }
    }
    for host in THREE_HOSTS {
        ensure!(
            accepts_certificates_in(&lab, host, "/root/stolen")? == (true, true),
            "{host} does not accept it before"
        );
    }

    // A certificate in use can't be revoked: the others would cut its member off.
    let revoking = |hosts: &[&str], serials: &[String]| -> Result<String> {
        let listed = serials.iter().map(|serial| format!("{serial:?}")).collect::<Vec<_>>().join(", ");
        let configuration = Configuration::new(&lab, hosts, ETCD_VERSION)?;
        Ok(configuration.with_cluster("tls", format!("{{ revoked = [{listed}] }}")).render())
    };
    terraform.write_file("main.tf", &revoking(&FOUR_HOSTS, &serials)?)?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(
        output.contains("A certificate that is in use can't be revoked") && output.contains("The member on server b1"),
        "{output}"
    );
    ensure!(accepts_certificates_in(&lab, "a1", "/root/stolen")? == (true, true), "something was changed");

    lab.power_off("b1")?;
    terraform.write_file("main.tf", &Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render())?;
    let output = terraform.apply()?;
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ").replace(" │ ", " ");
    for word in ["files stay on server", "revoked = [", "tls.ca_rotation"].into_iter().chain(for_peers) {
        ensure!(output.contains(word), "no {word:?} in {output}");
    }
    ensure!(member_list(&lab, "a1")?.len() == 3);
    ensure!(
        accepts_certificates_in(&lab, "a1", "/root/stolen")? == (false, true),
        "a dead member needs its peer certificate to learn that it was removed"
    );

    let writer = Writer::start(&lab, &THREE_HOSTS)?;
    terraform.write_file("main.tf", &revoking(&THREE_HOSTS, &serials)?)?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    writer.stop()?.assert_nothing_lost()?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    for host in THREE_HOSTS {
        ensure!(
            accepts_certificates_in(&lab, host, "/root/stolen")? == (false, false),
            "{host} accepts what was revoked"
        );
        ensure!(accepts_certificates_in(&lab, host, "/etc/etcd/main/pki")? == (true, true), "{host} accepts nothing");
        eventually("the log says so", || {
            Ok(lab.exec(host, "journalctl -u etcd-main | grep -q 'certificate serial .* revoked'")?.success())
        })?;
    }

    // Another server joins with the list, and what was forgotten by hand is drift.
    lab.exec("a2", "rm /etc/etcd/main/pki/revoked.crl")?.ok()?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(accepts_certificates_in(&lab, "a2", "/root/stolen")? == (false, false));
    terraform.write_file("main.tf", &Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(accepts_certificates_in(&lab, "a1", "/root/stolen")? == (false, true), "only `tls.revoked` was taken back");
    Ok(())
}

/// The first list of `revoked` in `text`, without its brackets.
fn revoked_list(text: &str) -> Result<&str> {
    let list = text.split_once("revoked ").and_then(|(_, rest)| rest.split(['[', ']']).nth(1));
    list.with_context(|| format!("no list in {text}"))
}

#[test]
fn the_guide_keeps_a_stolen_certificate_out_during_the_rotation() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("stolen-guide")).only_hosts(&FOUR_HOSTS).start()?;
    let terraform = module_work_dir(&lab)?;
    terraform.write_config_and_init(&first_cluster_hcl()?)?;
    terraform.apply()?;
    for ending in ["crt", "key"] {
        let held = lab.read_file("b1", &format!("/etc/etcd/main/pki/operator.{ending}"))?;
        lab.write_file("a1", &format!("/root/stolen.{ending}"), held.as_bytes())?;
    }
    let check = PageSection::of_page(GUIDE_PATH, "3. Check the revocation")?
        .next_block("shell")?
        .replace("/usr/local/lib/etcd", "/opt/etcd");
    let (read, search_log) = check.trim().rsplit_once('\n').context("one line")?;
    let is_accepted = || anyhow::Ok(lab.exec("a1", &format!("cd /root; {read}"))?.success());

    // The server keeps running.
    terraform
        .run_shell(&PageSection::of_page(GUIDE_PATH, "Block SSH to it")?.next_block("shell")?.replace("sudo ", ""))?
        .ok()?;
    let logins = || run_on(&lab, "b1", "journalctl | grep -c 'Accepted publickey'");
    let logins_before = logins()?;
    let output = terraform.converge(&with_a2_in_place_of(&lab, "b1", &first_cluster_hcl()?)?)?;
    ensure!(logins()? == logins_before && !is_accepted()?);
    let serials = revoked_list(&output)?;
    let with_serials = |block: String| anyhow::Ok(block.replace(revoked_list(&block)?, serials));
    let revoking =
        with_serials(PageSection::of_page(GUIDE_PATH, "2. Revoke its peer certificates")?.next_block("hcl")?)?;
    let rotating = with_serials(PageSection::of_page(GUIDE_PATH, "4. Rotate the CAs")?.next_block("hcl")?)?;
    let warns = |command, cluster: &str| {
        terraform.write_file("cluster_override.tf", cluster)?;
        let result = terraform.run_with_codes(command, &[])?.expect_success()?;
        anyhow::Ok(result.warning_codes.contains("revocation-dropped"))
    };
    ensure!(!warns("apply", &revoking)? && !is_accepted()?);
    run_on(&lab, "a1", search_log)?;

    ensure!(!warns("plan", "")?, "no rotation");
    ensure!(!warns("plan", &rotating.replace(serials, &serials.to_uppercase()))?, "the same serial numbers");
    ensure!(!warns("plan", &rotating.replace(serials, "md5(timestamp())"))?, "an unknown serial number");
    let only_rotating = PageSection::of_page("docs/guides/tls.md", "Rotate the CAs")?.next_block("terraform")?;
    for step in 1..=3 {
        let at_step = |text: &str| text.replace("ca_rotation = \"", &format!("ca_rotation = \"{step}-"));
        ensure!(warns("plan", &at_step(&only_rotating))?, "no warning in step {step}");
        ensure!(!warns("apply", &at_step(&rotating))? && !is_accepted()?, "step {step}");
    }
    ensure!(!warns("apply", &only_rotating.replace("ca_rotation = \"", "ca_rotation = \"3-"))? && !is_accepted()?);
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}
