//! The README's cluster is used as its text says, and is then left alone for years.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, cache_dir};

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, etcd_configuration, eventually, member_start_times, run_etcdctl, run_on,
};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::security::certificates::{CERTIFICATES_AND_CAS, pki_file_checksums, reissue_on_host};

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const TAKE_SNAPSHOT_COMMAND: &str = "systemctl start etcd-snapshot@main.service";
const AUTH_HCL: &str = r#"
resource "etcd_user" "root" {
  cluster    = etcd_cluster.main
  name       = "root"
  roles      = ["root"]
  depends_on = [etcd_member.this]
}
resource "etcd_auth" "main" {
  cluster    = etcd_cluster.main
  depends_on = [etcd_user.root]
}
"#;

/// The block `provider` for the lab.
fn provider_hcl(lab: &Lab) -> Result<String> {
    let text = Configuration::new(lab, &[], ETCD_VERSION)?.only_servers().render();
    Ok(text[text.find("provider \"etcd\"").context("no provider")?..].to_owned())
}

fn certificate_days_left(lab: &Lab, host: &str, file: &str) -> Result<i32> {
    let end = format!("openssl x509 -in /etc/etcd/main/pki/{file}.crt -noout -enddate | cut -d= -f2");
    let script = format!("echo $((($(date -d \"$({end})\" +%s) - $(date +%s)) / 86400))");
    Ok(run_on(lab, host, &script)?.trim().parse()?)
}

#[test]
fn the_readmes_cluster_is_reached_and_runs_five_years_later() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("readme")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut readme = PageSection::of_page("README.md", "First cluster")?;
    let (text, connect) = (readme.next_block("hcl")?, readme.next_block("shell")?);
    let shown = readme.next_block("text")?;
    readme.assert_all_blocks_used()?;
    let [begin, end] = ["provider \"etcd\"", "locals {"].map(|part| text.find(part).context(part));
    let text = format!("{}{}{}", &text[..begin?], provider_hcl(&lab)?, &text[end?..]);
    let member = format!("server   = each.key\nbinary = {{ host_path = \"/opt/etcd/{README_ETCD_VERSION}\" }}\n");
    let text = text.replace("server   = each.key\n", &member);
    terraform
        .write_config_and_init(&(text.clone() + "output \"hosts\" { value = etcd_cluster.main.endpoints.hosts }\n"))?;
    let applied = terraform.apply()?;
    ensure!(shown.lines().all(|line| applied.contains(line.split(" after ").next().unwrap_or(line))), "{applied}");

    let path = format!("PATH=$PATH:{}\n", cache_dir().join("etcd").join(README_ETCD_VERSION).display());
    terraform.run_shell(&format!("{path}{connect}"))?.ok()?;
    let as_admin = run_on(&lab, "b1", "su admin -c 'sudo -n etcdctl-main get --print-value-only greeting'")?;
    ensure!(as_admin.trim() == "hello", "{as_admin}");
    ensure!(run_on(&lab, "c1", "etcdctl-main endpoint status --cluster")?.lines().count() == 3);
    let follows = "terraform output -raw hosts >hosts; export E=$(terraform output -raw endpoints); unshare -m sh -c \
        'mount --bind hosts /etc/hosts; etcdctl --endpoints=$E --cacert=me.ca --cert=me.crt --key=me.key endpoint health --cluster'";
    terraform.run_shell(&format!("{path}{follows}"))?.ok()?;
    ensure!(etcd_configuration(&lab, "a1")?.0.contains("8h"), "it does not compact");

    let before = member_start_times(&lab, &THREE_HOSTS)?;
    terraform.write_file(
        "main.tf",
        &(text.replace(&member, &format!("{member}snapshots = {{ schedule = \"daily\" }}\n")) + AUTH_HCL),
    )?;
    let output = terraform.apply()?;
    ensure!(
        output.matches("#1 no restart").count() == 3 && member_start_times(&lab, &THREE_HOSTS)? == before,
        "{output}"
    );

    let cluster = terraform.attributes("etcd_cluster.main")?;
    for host in THREE_HOSTS {
        ensure!(
            certificate_days_left(&lab, host, "peer-ca")? > 5 * 366
                && certificate_days_left(&lab, host, "client-ca")? > 5 * 366
        );
        for leaf in CERTIFICATES_AND_CAS {
            reissue_on_host(&lab, host, &cluster, leaf, certificate_days_left(&lab, host, leaf.0)? - 5 * 366)?;
        }
    }
    lab.power_off_together(&THREE_HOSTS)?;
    lab.power_on_together(&THREE_HOSTS)?;
    eventually("it takes writes", || Ok(run_on(&lab, "a1", "etcdctl-main put later yes").is_ok()))?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    run_on(&lab, "b1", &format!("{TAKE_SNAPSHOT_COMMAND} && ls /var/lib/etcd-snapshots/main/*.db"))?;

    for host in THREE_HOSTS {
        reissue_on_host(&lab, host, &cluster, ("operator", "client"), -1)?;
    }
    ensure!(run_on(&lab, "b1", TAKE_SNAPSHOT_COMMAND).is_err());
    eventually("the journal names the certificate", || {
        Ok(run_on(&lab, "b1", "journalctl -u etcd-snapshot@main")?.contains("operator.crt has expired"))
    })?;
    let output = terraform.apply()?;
    ensure!(output.contains("expired") && !output.contains("depends_on"), "{output}");
    run_on(&lab, "b1", TAKE_SNAPSHOT_COMMAND)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

#[test]
fn one_key_is_overwritten_far_past_the_quota() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("overwrite")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let config = r#"{ "quota-backend-bytes" = "16000000", "auto-compaction-retention" = "1s" }"#;
    terraform.converge(&Configuration::new(&lab, &["a1"], ETCD_VERSION)?.with_member("config", config).render())?;
    for _ in 0..20 {
        run_on(
            &lab,
            "a1",
            "for n in 1 2 3 4 5 6 7 8 9 10; do head -c 200000 /dev/zero | etcdctl-main put one || exit; done",
        )?;
        let response: serde_json::Value =
            serde_json::from_str(&run_etcdctl(&lab, "a1", "get --keys-only -w json one")?)?;
        let revision = response["header"]["revision"].as_i64().context("no revision")? - 2;
        eventually("the history is compacted", || {
            Ok(run_etcdctl(&lab, "a1", &format!("get --keys-only --rev={revision} one")).is_err())
        })?;
    }
    Ok(())
}

#[test]
fn certificate_lifetime_and_extra_names_restart_no_member() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lifetime")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let plain = Configuration::new(&lab, &["a1"], ETCD_VERSION)?;
    terraform.converge(&plain.render())?;
    let (before, first) = (member_start_times(&lab, &["a1"])?, pki_file_checksums(&lab, &["a1"], "peer.crt")?);
    let short = plain
        .with_cluster("tls", r#"{ certificate_lifetime = "30d", extra_names = ["etcd.example.com", "192.0.2.7"] }"#);
    terraform.converge(&short.render())?;
    ensure!(member_start_times(&lab, &["a1"])? == before && pki_file_checksums(&lab, &["a1"], "peer.crt")? != first);
    ensure!((29..=30).contains(&certificate_days_left(&lab, "a1", "operator")?));
    let shown = run_on(
        &lab,
        "a1",
        "openssl s_client -connect 127.0.0.1:2379 </dev/null 2>/dev/null | openssl x509 -noout -ext subjectAltName",
    )?;
    ensure!(shown.contains("DNS:etcd.example.com") && shown.contains("192.0.2.7"), "{shown}");
    let issued = &terraform.attributes("etcd_member.this[\"a1\"]")?["certificates_issued"];
    ensure!(issued.as_object().map(serde_json::Map::len) == Some(8), "superseded ones stay: {issued}");

    terraform.write_file("main.tf", &short.with_member("metrics", "{}").render())?;
    let output = terraform.apply()?;
    ensure!(output.contains("restarts: configuration") && member_start_times(&lab, &["a1"])? != before, "{output}");
    Ok(())
}

#[test]
fn the_module_makes_a_cluster_after_a_warning_about_a_closed_port() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("one-block")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (head, source) =
        (Configuration::new(&lab, &[], ETCD_VERSION)?.only_servers().render(), env!("CARGO_MANIFEST_DIR"));
    terraform.write_config_and_init(&format!(
        r#"{head}
module "etcd" {{
  source      = "{source}/examples/modules/cluster"
  servers     = {{ a1 = {{ network = "a", private_address = "10.0.0.11", public_address = "203.0.113.11" }} }}
  etcd_binary = {{ host_path = "/opt/etcd/{ETCD_VERSION}" }}
  etcd_version = "{ETCD_VERSION}"
}}
output "endpoints" {{ value = module.etcd.endpoints.public }}
"#
    ))?;
    terraform.run(&["get"])?.ok()?;
    lab.stop_sshd("a1")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("server-port-closed", &["5m"])?;
    lab.start_sshd("a1")?;
    terraform.apply()?;
    ensure!(terraform.output_value("endpoints")?[0] == "https://203.0.113.11:2379");
    run_on(&lab, "a1", TAKE_SNAPSHOT_COMMAND).map(drop)
}
