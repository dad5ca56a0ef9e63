//! The README's cluster is used as its text says, and is then left alone for years.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab, cache_folder};

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, etcd_configuration, eventually, nothing_left, on, one_cluster, started};
use crate::harness::page::Section;
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;
use crate::security::certificates::{LEAVES, sign_again, sums};

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const SNAPSHOT: &str = "systemctl start etcd-snapshot@main.service";
const AUTH: &str = r#"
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
fn provider(lab: &Lab) -> Result<String> {
    let text = Configuration::new(lab, &[], VERSION)?.only_servers().render();
    Ok(text[text.find("provider \"etcd\"").context("no provider")?..].to_owned())
}

fn days_left(lab: &Lab, host: &str, file: &str) -> Result<i32> {
    let end = format!("openssl x509 -in /etc/etcd/main/pki/{file}.crt -noout -enddate | cut -d= -f2");
    let script = format!("echo $((($(date -d \"$({end})\" +%s) - $(date +%s)) / 86400))");
    Ok(on(lab, host, &script)?.trim().parse()?)
}

#[test]
fn the_readmes_cluster_is_reached_and_runs_five_years_later() -> Result<()> {
    let lab = Builder::standard(&prefix("readme")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let mut readme = Section::of_page("README.md", "First cluster")?;
    let (text, connect) = (readme.next("hcl")?, readme.next("shell")?);
    readme.ends()?;
    let [begin, end] = ["provider \"etcd\"", "locals {"].map(|part| text.find(part).context(part));
    let text = format!("{}{}{}", &text[..begin?], provider(&lab)?, &text[end?..]);
    let member = format!("server   = each.key\nbinary = {{ host_path = \"/opt/etcd/{VERSION}\" }}\n");
    let text = text
        .replace("server   = each.key\n", &member)
        .replace(crate::harness::etcd_version::USUAL, VERSION);
    terraform.configure(&(text.clone() + "output \"hosts\" { value = etcd_cluster.main.endpoints.hosts }\n"))?;
    terraform.apply()?;

    let path = format!("PATH=$PATH:{}\n", cache_folder().join("etcd").join(VERSION).display());
    terraform.shell(&format!("{path}{connect}"))?.ok()?;
    let as_admin = on(
        &lab,
        "b1",
        "su admin -c 'sudo -n etcdctl-main get --print-value-only greeting'",
    )?;
    ensure!(as_admin.trim() == "hello", "{as_admin}");
    ensure!(
        on(&lab, "c1", "etcdctl-main endpoint status --cluster")?
            .lines()
            .count()
            == 3
    );
    let follows = "terraform output -raw hosts >hosts; export E=$(terraform output -raw endpoints); unshare -m sh -c \
        'mount --bind hosts /etc/hosts; etcdctl --endpoints=$E --cacert=me.ca --cert=me.crt --key=me.key endpoint health --cluster'";
    terraform.shell(&format!("{path}{follows}"))?.ok()?;
    ensure!(etcd_configuration(&lab, "a1")?.0.contains("8h"), "it does not compact");

    let before = started(&lab, &THREE)?;
    terraform.write(
        "main.tf",
        &(text.replace(&member, &format!("{member}snapshots = {{ schedule = \"daily\" }}\n")) + AUTH),
    )?;
    let said = terraform.apply()?;
    ensure!(
        said.matches("#1 no restart").count() == 3 && started(&lab, &THREE)? == before,
        "{said}"
    );

    let cluster = terraform.attributes("etcd_cluster.main")?;
    for host in THREE {
        ensure!(days_left(&lab, host, "peer-ca")? > 5 * 366 && days_left(&lab, host, "client-ca")? > 5 * 366);
        for leaf in LEAVES {
            sign_again(&lab, host, &cluster, leaf, days_left(&lab, host, leaf.0)? - 5 * 366)?;
        }
    }
    lab.power_off_together(&THREE)?;
    lab.power_on_together(&THREE)?;
    eventually("it takes writes", || {
        Ok(on(&lab, "a1", "etcdctl-main put later yes").is_ok())
    })?;
    one_cluster(&lab, &THREE)?;
    on(
        &lab,
        "b1",
        &format!("{SNAPSHOT} && ls /var/lib/etcd-snapshots/main/*.db"),
    )?;

    for host in THREE {
        sign_again(&lab, host, &cluster, ("operator", "client"), -1)?;
    }
    ensure!(on(&lab, "b1", SNAPSHOT).is_err());
    eventually("the journal names the certificate", || {
        Ok(on(&lab, "b1", "journalctl -u etcd-snapshot@main")?.contains("operator.crt has expired"))
    })?;
    let said = terraform.apply()?;
    ensure!(said.contains("expired") && !said.contains("depends_on"), "{said}");
    on(&lab, "b1", SNAPSHOT)?;
    terraform.destroy()?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn one_key_is_overwritten_far_past_the_quota() -> Result<()> {
    let lab = Builder::standard(&prefix("overwrite")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let config = r#"{ "quota-backend-bytes" = "16000000", "auto-compaction-retention" = "1s" }"#;
    terraform.converge(
        &Configuration::new(&lab, &["a1"], VERSION)?
            .member("config", config)
            .render(),
    )?;
    for _ in 0..20 {
        on(
            &lab,
            "a1",
            "for n in 1 2 3 4 5 6 7 8 9 10; do head -c 200000 /dev/zero | etcdctl-main put one || exit; done",
        )?;
        let answer: serde_json::Value = serde_json::from_str(&ctl(&lab, "a1", "get --keys-only -w json one")?)?;
        let revision = answer["header"]["revision"].as_i64().context("no revision")? - 2;
        eventually("the history is compacted", || {
            Ok(ctl(&lab, "a1", &format!("get --keys-only --rev={revision} one")).is_err())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn lifetime_and_further_names_restart_nothing() -> Result<()> {
    let lab = Builder::standard(&prefix("lifetime")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let plain = Configuration::new(&lab, &["a1"], VERSION)?;
    terraform.converge(&plain.render())?;
    let (before, first) = (started(&lab, &["a1"])?, sums(&lab, &["a1"], "peer.crt")?);
    let short = plain.cluster(
        "tls",
        r#"{ certificate_lifetime = "30d", extra_names = ["etcd.example.com", "192.0.2.7"] }"#,
    );
    terraform.converge(&short.render())?;
    ensure!(started(&lab, &["a1"])? == before && sums(&lab, &["a1"], "peer.crt")? != first);
    ensure!((29..=30).contains(&days_left(&lab, "a1", "operator")?));
    let shown = on(
        &lab,
        "a1",
        "openssl s_client -connect 127.0.0.1:2379 </dev/null 2>/dev/null | openssl x509 -noout -ext subjectAltName",
    )?;
    ensure!(
        shown.contains("DNS:etcd.example.com") && shown.contains("192.0.2.7"),
        "{shown}"
    );
    let issued = &terraform.attributes("etcd_member.this[\"a1\"]")?["certificates_issued"];
    ensure!(
        issued.as_object().map(serde_json::Map::len) == Some(8),
        "superseded ones stay: {issued}"
    );

    terraform.write("main.tf", &short.member("metrics", "{}").render())?;
    let said = terraform.apply()?;
    ensure!(
        said.contains("restarts: configuration") && started(&lab, &["a1"])? != before,
        "{said}"
    );
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_module_makes_a_cluster_after_a_warning_about_a_closed_port() -> Result<()> {
    let lab = Builder::standard(&prefix("one-block")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (head, source) = (
        Configuration::new(&lab, &[], VERSION)?.only_servers().render(),
        env!("CARGO_MANIFEST_DIR"),
    );
    terraform.configure(&format!(
        r#"{head}
module "etcd" {{
  source      = "{source}/examples/modules/cluster"
  servers     = {{ a1 = {{ network = "a", private_address = "10.0.0.11", public_address = "203.0.113.11" }} }}
  etcd_binary = {{ host_path = "/opt/etcd/{VERSION}" }}
}}
output "endpoints" {{ value = module.etcd.endpoints.public }}
"#
    ))?;
    terraform.run(&["get"])?.ok()?;
    lab.stop_sshd("a1")?;
    terraform.coded("plan", &[])?.warned("server-port-closed", &["5m"])?;
    lab.start_sshd("a1")?;
    terraform.apply()?;
    ensure!(terraform.output("endpoints")?[0] == "https://203.0.113.11:2379");
    on(&lab, "a1", SNAPSHOT).map(drop)
}
