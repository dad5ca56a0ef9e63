//! The token and the URL with which agents join.

use super::*;
use crate::harness::observe::run_on;
use crate::networks::firewalls::{allow_only, flows_with_agents};

const SERVERS: [&str; 3] = ["a1", "a2", "b1"];
const AGENT_TOKEN: &str = "only-for-agents-0123456789";

/// Whether a server admits an agent on `host` with this token, as the user that agents log in as.
pub(super) fn admits_agent(lab: &Lab, host: &str, url: &str, token: &str) -> Result<bool> {
    let password = token.rsplit(':').next().unwrap_or(token);
    let ask = format!("curl -sk -m 20 -o /dev/null -w '%{{http_code}}' -u node:{password} {url}/v1-k3s/config");
    Ok(run_on(lab, host, &ask)? == "200")
}

pub(super) fn server_attribute(terraform: &Terraform<'_>, server: &str, name: &str) -> Result<String> {
    let all = terraform.attributes(&format!("etcd_k3s_server.this[\"{server}\"]"))?;
    Ok(all[name].as_str().with_context(|| format!("{name} is {}", all[name]))?.to_owned())
}

#[test]
fn an_agent_token_reaches_all_servers_before_another_one_joins() -> Result<()> {
    let lab = k3s_lab("k3s-agents", &SERVERS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let of = |hosts: &[&str]| {
        Ok::<_, anyhow::Error>(K3sConfiguration::new(&lab, hosts)?.with_cluster("remote_agents", "true"))
    };
    terraform.converge(&of(&SERVERS[..2])?.render())?;
    let (url, join_token) =
        (server_attribute(&terraform, "a1", "url")?, server_attribute(&terraform, "a1", "join_token")?);
    ensure!(admits_agent(&lab, "b1", &url, &join_token)?);

    terraform.write_file("main.tf", &of(&SERVERS)?.with_cluster("agent_token", hcl_string(AGENT_TOKEN)).render())?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_warning("k3s-agent-token-set", &["join_token"])?;
    ensure!(!applied.expect_warning("k3s-restarts", &["agent-token-file"])?.flat_text().contains(AGENT_TOKEN));
    terraform.assert_empty_plan()?;
    let token = server_attribute(&terraform, "b1", "agent_join_token")?;
    ensure!(token.starts_with("K10") && token.ends_with(&format!("::node:{AGENT_TOKEN}")));
    for host in SERVERS {
        // k3s refuses the second start after a change of the token, unless the guard prevents that.
        run_on(&lab, host, "timeout 100 systemctl restart k3s")?;
        let url = server_attribute(&terraform, host, "private_url")?;
        ensure!(admits_agent(&lab, host, &url, &token)? && !admits_agent(&lab, host, &url, &join_token)?, "{host}");
    }

    run_on(&lab, "a2", "for file in /etc/rancher/k3s/etcd-k3s.agent-token.*; do : >$file; done")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-restarts", &["a2"])?;
    run_on(&lab, "a2", &format!("grep -qx {AGENT_TOKEN} /etc/rancher/k3s/etcd-k3s.agent-token.*"))?;

    terraform.write_file("main.tf", &of(&SERVERS)?.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-agent-token-removed", &["join_token"])?;
    terraform.assert_empty_plan()?;
    run_on(&lab, "b1", "timeout 100 systemctl restart k3s && ! ls /etc/rancher/k3s/*agent-token*")?;
    ensure!(admits_agent(&lab, "b1", &url, &join_token)?);
    assert_one_cluster(&lab, &SERVERS).map(drop)
}

#[test]
fn an_agent_in_the_servers_network_joins_at_the_private_url() -> Result<()> {
    let lab = k3s_lab_with_interfaces("k3s-near", &["a1", "a2"], &["a1", "a2"])?;
    allow_only(&lab, &flows_with_agents(&lab, "k3s_flows", &["a1"], &["a2"], "")?)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.converge(
        &K3sConfiguration::new(&lab, &["a1"])?.with_cluster("agent_token", hcl_string(AGENT_TOKEN)).render(),
    )?;
    let token = server_attribute(&terraform, "a1", "agent_join_token")?;
    ensure!(admits_agent(&lab, "a2", &server_attribute(&terraform, "a1", "private_url")?, &token)?);
    terraform.destroy()?;
    ensure!(leftovers(&lab, "a1")?.is_empty());
    Ok(())
}

#[test]
fn the_script_of_the_module_installs_an_agent_of_the_servers_version() -> Result<()> {
    const SHELL_INJECTION_LABEL: &str = "it's $(touch /root/ran)\nEND\n`touch /root/ran`";
    let lab = k3s_lab("k3s-agent-module", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let module = format!(
        "module \"agent\" {{\n source = {}\n server = etcd_k3s_server.this[\"a1\"]\n name = \"a2\"\n same_network = true\n \
         private_address = \"10.0.0.12\"\n config = {{ node-label = [{SHELL_INJECTION_LABEL:?}] }}\n installer_url = \"file:///root/it's\"\n \
         timeout_seconds = 10\n}}\n\
         output \"script\" {{\n sensitive = true\n value = module.agent.script\n}}\n",
        crate::usage::modules::module_source(&terraform, "modules/k3s-agent")?
    );
    terraform.converge(
        &(K3sConfiguration::new(&lab, &["a1"])?.with_cluster("agent_token", hcl_string(AGENT_TOKEN)).render()
            + &module),
    )?;
    let script =
        terraform.run_shell("terraform output -raw script >agent.sh && shellcheck agent.sh && cat agent.sh")?.ok()?;
    let run = |host| {
        lab.write_file(
            host,
            "/root/it's",
            b"echo \"$INSTALL_K3S_VERSION $*\"; { env; cat /proc/[0-9]*/cmdline; } >/root/seen; true",
        )?;
        lab.write_file(host, "/root/agent.sh", script.as_bytes())?;
        run_on(&lab, host, "sh </root/agent.sh")
    };
    ensure!(run("a1").is_err(), "it ran on a server");
    assert_eq!(run("a2")?, format!("{} agent", server_attribute(&terraform, "a1", "running_version")?));
    ensure!(!lab.read_file("a2", "/root/seen")?.contains(AGENT_TOKEN));
    let file = "/etc/rancher/k3s/config.yaml";
    assert_eq!(run_on(&lab, "a2", &format!("test ! -e /root/ran && stat -c %a {file}"))?, "600");
    let options: serde_json::Value = serde_json::from_str(&lab.read_file("a2", file)?)?;
    assert_eq!(options["node-label"][0], SHELL_INJECTION_LABEL);
    let [url, token] = ["server", "token"].map(|name| options[name].as_str().unwrap_or_default());
    ensure!(admits_agent(&lab, "a2", url, token)?);

    // As k3s' installer does, this one waits for an agent that never becomes ready.
    let waits = "systemd-run --quiet --unit k3s-agent --service-type notify sh -c 'echo no route to the server; exec sleep 600'";
    lab.write_file("a2", "/root/it's", waits.as_bytes())?;
    let output = lab.exec("a2", "timeout 100 sh </root/agent.sh")?;
    ensure!(output.code == 1 && output.stderr.contains("no route to the server"), "{output:?}");
    Ok(())
}
