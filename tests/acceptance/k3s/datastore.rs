//! k3s without an embedded etcd, with a cluster of `etcd_member` resources as its datastore.

use sha2::{Digest as _, Sha256};

use super::*;
use crate::harness::background_server::BackgroundServer;

const HOSTS: [&str; 2] = ["a1", "b1"];
/// The password of the web server's user.
const WEB_PASSWORD: &str = "p@ss/that is in no state";

/// A web server with the k3s binary, for hosts that download it themselves.
struct WebServer {
    _process: BackgroundServer,
    url: String,
    sha256: String,
}

impl WebServer {
    fn start(lab: &Lab) -> Result<Self> {
        let program = k3s_binary()?;
        let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(std::fs::read(&program)?));
        let dir = program.parent().context("the program is in no folder")?;
        let name = program.file_name().context("the program has no name")?.to_string_lossy();
        let (serving, url) = BackgroundServer::serve_files(lab, dir, 8000, HOSTS[0], &format!("ci:{WEB_PASSWORD}"))?;
        Ok(Self { _process: serving, url: format!("{}/{name}", url.replace("://", "://ci@")), sha256 })
    }
}

#[test]
fn k3s_runs_on_members_of_an_etcd_cluster() -> Result<()> {
    let lab = k3s_lab("k3s-store", &HOSTS)?;
    let web = WebServer::start(&lab)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let pki = "/etc/etcd/main/pki";
    let mut k3s = K3sConfiguration::new(&lab, &HOSTS)?.with_cluster(
        "datastore",
        format!(
            "{{ endpoint = \"https://127.0.0.1:2379\", ca_file = \"{pki}/client-ca.crt\", cert_file = \"{pki}/server.crt\", key_file = \"{pki}/server.key\" }}"
        ),
    );
    k3s = k3s
        .with_cluster("token_wo", hcl_string("a-token-that-is-in-no-state"))
        .with_server("token_wo", hcl_string("a-token-that-is-in-no-state"))
        .with_server("depends_on", "[etcd_member.this]")
        .with_server(
            "install",
            format!(
                "{{\n    url = {}\n    url_password_wo = {}\n    sha256 = {}\n  }}",
                hcl_string(&web.url),
                hcl_string(WEB_PASSWORD),
                hcl_string(&web.sha256)
            ),
        );
    k3s.extra_hcl = format!(
        "resource \"etcd_cluster\" \"main\" {{\n  name = \"main\"\n  servers = {{ a1 = etcd_server.a1, b1 = etcd_server.b1 }}\n}}\n\
         resource \"etcd_member\" \"this\" {{\n  for_each = toset([\"a1\", \"b1\"])\n  cluster = etcd_cluster.main\n  server = each.key\n  version = \"{ETCD_VERSION}\"\n  \
         binary = {{ host_path = \"/opt/etcd/{ETCD_VERSION}\" }}\n}}\n"
    );
    terraform.write_config_and_init(&k3s.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    for host in HOSTS {
        ensure!(lab.exec(host, "systemctl is-active k3s")?.success());
        let rules = lab.exec(host, "nft list table ip etcd_k3s_main")?.ok()?;
        ensure!(rules.contains("6443") && !rules.contains("2380"), "{host}: {rules}");
        ensure!(
            !lab.exec(host, "test -e /var/lib/rancher/k3s/server/db/etcd")?.success(),
            "{host} has an etcd of k3s' own"
        );
    }
    let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    ensure!(!state.contains("a-token-that-is-in-no-state"), "the token is in the state");
    ensure!(!state.contains("is in no state"), "the password is in the state");
    // k3s' keys are in the cluster of the members.
    let keys = crate::harness::observe::run_etcdctl(&lab, "b1", "get --prefix --keys-only --limit 20 /")?;
    ensure!(keys.contains("/bootstrap/") || keys.contains("/registry/"), "{keys}");
    // With another name of the block, and no `moved`, nothing is taken off a server.
    let before = k3s_processes(&lab, &HOSTS)?;
    let named = k3s.render().replace("\"etcd_k3s_server\" \"this\"", "\"etcd_k3s_server\" \"other\"");
    terraform.write_file("main.tf", &named)?;
    terraform.apply()?;
    ensure!(k3s_processes(&lab, &HOSTS)? == before, "k3s was restarted or removed");
    terraform.assert_empty_plan()?;

    // The members get another port for clients, as the guide says.
    let (old, new) = ("https://127.0.0.1:2379", "https://127.0.0.1:2389");
    let both = named.replace(old, &format!("{old},{new}"));
    let at_new_port = |text: &str| text.replace("  private_address =", "  client_port = 2389\n  private_address =");
    let steps = [both.clone(), at_new_port(&both), at_new_port(&named.replace(old, new))];
    for text in &steps {
        terraform.write_file("main.tf", text)?;
        terraform.apply()?;
        terraform.assert_empty_plan()?;
        for host in HOSTS {
            ensure!(lab.exec(host, "systemctl is-active k3s")?.success(), "{host}: {text}");
        }
    }
    terraform.write_file("main.tf", &steps[2].replace("127.0.0.1:2389", "10.0.0.99:2389"))?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains("The datastore of a running k3s cluster can't be changed"), "{refused}");
    terraform.write_file("main.tf", &steps[2])?;

    // Of servers that are replaced at the same time, the last one waits for another one.
    let mut replace = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
    let each = HOSTS.map(|host| format!("-replace=etcd_k3s_server.other[\"{host}\"]"));
    replace.extend(each.iter().map(String::as_str));
    terraform.run(&replace)?.ok()?;
    let last = |host: &str, what: &str| -> Result<f64> {
        let lines = lab.exec(host, &format!("journalctl -u k3s -o short-unix --no-pager | grep {what}"))?.ok()?;
        let time = lines.lines().last().and_then(|line| line.split(' ').next());
        Ok(time.context("no line")?.parse()?)
    };
    let [one, other] = HOSTS;
    let (first, second) = match last(one, "Stopped")? < last(other, "Stopped")? {
        true => (one, other),
        false => (other, one),
    };
    ensure!(last(first, "Started")? < last(second, "Stopped")?, "both were stopped");
    terraform.assert_empty_plan()?;
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

#[test]
fn k3s_with_all_endpoints_needs_no_member_of_its_own() -> Result<()> {
    const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
    let lab = k3s_lab("k3s-all", &THREE_HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let example = include_str!("../../../examples/k3s-external-etcd/main.tf");
    let datastore = example.split_once("datastore = ").and_then(|(_, rest)| rest.split_once("\n}"));
    let datastore = datastore.context("no datastore")?.0.replace("${local.pki}", "/etc/etcd/main/pki");
    let apply = |hosts: &[&str]| {
        let mut k3s = K3sConfiguration::new(&lab, hosts)?
            .with_cluster("datastore", &datastore)
            .with_server("depends_on", "[etcd_member.this]");
        k3s.base.only_servers = false;
        terraform.write_config_and_init(&k3s.render())?;
        terraform.apply()?;
        terraform.assert_empty_plan()
    };
    apply(&THREE_HOSTS[..2])?;
    apply(&THREE_HOSTS)?;
    // k3s reports that it is ready only after a write.
    crate::harness::observe::run_on(
        &lab,
        "a1",
        "systemctl stop etcd-main && systemctl restart k3s && systemctl start etcd-main",
    )?;
    crate::harness::observe::assert_one_cluster(&lab, &THREE_HOSTS)?;
    apply(&THREE_HOSTS[1..])?;
    terraform.destroy().map(drop)
}

#[test]
fn the_rules_for_pods_are_added_and_removed_and_a_server_may_lack_nftables() -> Result<()> {
    let lab = k3s_lab("k3s-no-nft", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let near = K3sConfiguration::new(&lab, &["a1"])?.with_etcd_datastore();
    let has_rules = || Ok::<_, anyhow::Error>(lab.exec("a1", "nft list table ip etcd_k3s_main")?.success());
    lab.exec("a1", "mv /usr/sbin/nft /root/nft")?.ok()?;
    terraform.write_config_and_init(&near.clone().with_cluster("remote_agents", "true").render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-no-rules-for-pods", &["nftables"])?;
    terraform.assert_empty_plan()?;
    ensure!(terraform.attributes("etcd_k3s_cluster.main")?["rules"]["a1"] == "unavailable");

    let before = k3s_processes(&lab, &["a1"])?;
    lab.exec("a1", "mv /root/nft /usr/sbin/nft")?.ok()?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(has_rules()? && k3s_processes(&lab, &["a1"])? == before);

    terraform.converge(&near.render())?;
    ensure!(!has_rules()?);
    lab.exec("a1", "! ls /etc/systemd/system/etcd-k3s*")?.ok().map(drop)
}
