//! The token and the URL with which agents join.

use super::*;
use crate::harness::outside::on;
use crate::networks::firewalls::{allow_only, flows_with_agents};

const SERVERS: [&str; 3] = ["a1", "a2", "b1"];
const SECRET: &str = "only-for-agents-0123456789";

/// Whether a server admits an agent on `host` with this token, as the user that agents log in as.
pub(super) fn admits(lab: &Lab, host: &str, url: &str, token: &str) -> Result<bool> {
    let password = token.rsplit(':').next().unwrap_or(token);
    let ask = format!("curl -sk -m 20 -o /dev/null -w '%{{http_code}}' -u node:{password} {url}/v1-k3s/config");
    Ok(on(lab, host, &ask)? == "200")
}

pub(super) fn attribute(terraform: &Terraform<'_>, server: &str, name: &str) -> Result<String> {
    let all = terraform.attributes(&format!("etcd_k3s_server.this[\"{server}\"]"))?;
    Ok(all[name]
        .as_str()
        .with_context(|| format!("{name} is {}", all[name]))?
        .to_owned())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_agent_token_reaches_all_servers_before_another_one_joins() -> Result<()> {
    let lab = lab("k3s-agents", &SERVERS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| Ok::<_, anyhow::Error>(K3s::new(&lab, hosts)?.cluster("remote_agents", "true"));
    terraform.converge(&of(&SERVERS[..2])?.render())?;
    let (url, join_token) = (
        attribute(&terraform, "a1", "url")?,
        attribute(&terraform, "a1", "join_token")?,
    );
    ensure!(admits(&lab, "b1", &url, &join_token)?);

    terraform.write(
        "main.tf",
        &of(&SERVERS)?.cluster("agent_token", quoted(SECRET)).render(),
    )?;
    let applied = terraform
        .coded("apply", &[])?
        .warned("k3s-agent-token-set", &["join_token"])?;
    ensure!(
        !applied
            .warned("k3s-restarts", &["agent-token-file"])?
            .text()
            .contains(SECRET)
    );
    terraform.nothing_to_do()?;
    let token = attribute(&terraform, "b1", "agent_join_token")?;
    ensure!(token.starts_with("K10") && token.ends_with(&format!("::node:{SECRET}")));
    for host in SERVERS {
        // k3s refuses the second start after a change of the token, unless the guard prevents that.
        on(&lab, host, "timeout 100 systemctl restart k3s")?;
        let url = attribute(&terraform, host, "private_url")?;
        ensure!(
            admits(&lab, host, &url, &token)? && !admits(&lab, host, &url, &join_token)?,
            "{host}"
        );
    }

    on(
        &lab,
        "a2",
        "for file in /etc/rancher/k3s/etcd-k3s.agent-token.*; do : >$file; done",
    )?;
    terraform.coded("apply", &[])?.warned("k3s-restarts", &["a2"])?;
    on(
        &lab,
        "a2",
        &format!("grep -qx {SECRET} /etc/rancher/k3s/etcd-k3s.agent-token.*"),
    )?;

    terraform.write("main.tf", &of(&SERVERS)?.render())?;
    terraform
        .coded("apply", &[])?
        .warned("k3s-agent-token-removed", &["join_token"])?;
    terraform.nothing_to_do()?;
    on(
        &lab,
        "b1",
        "timeout 100 systemctl restart k3s && ! ls /etc/rancher/k3s/*agent-token*",
    )?;
    ensure!(admits(&lab, "b1", &url, &join_token)?);
    one_cluster(&lab, &SERVERS).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_agent_in_the_servers_network_joins_at_the_private_url() -> Result<()> {
    let lab = lab_with("k3s-near", &["a1", "a2"], &["a1", "a2"])?;
    allow_only(&lab, &flows_with_agents(&lab, "k3s_flows", &["a1"], &["a2"], "")?)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.converge(&K3s::new(&lab, &["a1"])?.cluster("agent_token", quoted(SECRET)).render())?;
    let token = attribute(&terraform, "a1", "agent_join_token")?;
    ensure!(admits(
        &lab,
        "a2",
        &attribute(&terraform, "a1", "private_url")?,
        &token
    )?);
    terraform.destroy()?;
    ensure!(leftovers(&lab, "a1")?.is_empty());
    Ok(())
}

#[test]
fn the_script_of_the_module_installs_an_agent_of_the_servers_version() -> Result<()> {
    const LABEL: &str = "it's $(touch /root/ran)\nEND\n`touch /root/ran`";
    let lab = lab("k3s-agent-module", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let module = format!(
        "module \"agent\" {{\n source = {}\n server = etcd_k3s_server.this[\"a1\"]\n name = \"a2\"\n same_network = true\n \
         private_address = \"10.0.0.12\"\n config = {{ node-label = [{LABEL:?}] }}\n installer_url = \"file:///root/it's\"\n}}\n\
         output \"script\" {{\n sensitive = true\n value = module.agent.script\n}}\n",
        crate::usage::modules::source(&terraform, "modules/k3s-agent")?
    );
    terraform.converge(&(K3s::new(&lab, &["a1"])?.cluster("agent_token", quoted(SECRET)).render() + &module))?;
    let script = terraform
        .shell("terraform output -raw script >agent.sh && shellcheck agent.sh && cat agent.sh")?
        .ok()?;
    let run = |host| {
        lab.write_file(
            host,
            "/root/it's",
            b"echo \"$INSTALL_K3S_VERSION $*\"; { env; cat /proc/[0-9]*/cmdline; } >/root/seen; true",
        )?;
        lab.write_file(host, "/root/agent.sh", script.as_bytes())?;
        on(&lab, host, "sh </root/agent.sh")
    };
    ensure!(run("a1").is_err(), "it ran on a server");
    assert_eq!(
        run("a2")?,
        format!("{} agent", attribute(&terraform, "a1", "running_version")?)
    );
    ensure!(!lab.read_file("a2", "/root/seen")?.contains(SECRET));
    let file = "/etc/rancher/k3s/config.yaml";
    assert_eq!(
        on(&lab, "a2", &format!("test ! -e /root/ran && stat -c %a {file}"))?,
        "600"
    );
    let options: serde_json::Value = serde_json::from_str(&lab.read_file("a2", file)?)?;
    assert_eq!(options["node-label"][0], LABEL);
    let [url, token] = ["server", "token"].map(|name| options[name].as_str().unwrap_or_default());
    ensure!(admits(&lab, "a2", url, token)?);
    Ok(())
}
