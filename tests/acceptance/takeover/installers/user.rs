//! The user who adopts an installer's cluster, and follows each message exactly.

use std::fmt::Write as _;

use anyhow::{Context, Result, bail, ensure};
use etcd_lab::Lab;

use super::layouts::{InstallerLayout, install_certificate, make_ca};
use crate::harness::codes::CommandResult;
use crate::harness::configuration::Configuration;
use crate::harness::observe::{eventually, run_on};
use crate::harness::terraform::Terraform;

/// The host of the old client. It is no member.
pub(super) const CLIENT_HOST: &str = "a2";

pub(super) struct AdoptingUser<'a> {
    pub lab: &'a Lab,
    pub terraform: Terraform<'a>,
    pub configuration: Configuration,
    layout: &'a InstallerLayout,
    member_hosts: &'a [&'a str],
    /// Whether the client logs in with a password, at the gateway.
    has_password: bool,
    /// The codes of each refused plan.
    pub refusal_codes: Vec<String>,
    /// How many rolling restarts the user has made by hand.
    pub manual_restarts: u32,
}

/// The lines of a message that Terraform prints as they are, from the one that begins with `first`.
fn verbatim_lines<'t>(output: &'t CommandResult, first: &str) -> Result<Vec<&'t str>> {
    let lines = output.output.stdout.lines().chain(output.output.stderr.lines());
    let lines = lines.skip_while(|line| !line.strip_prefix("  ").is_some_and(|line| line.starts_with(first)));
    let lines: Vec<&str> = lines.take_while(|line| line.starts_with("  ")).map(str::trim).collect();
    ensure!(!lines.is_empty(), "no {first}: {output}");
    Ok(lines)
}

/// The value of an argument that a message shows.
fn advised_value(output: &CommandResult, argument: &str) -> Result<String> {
    let start = format!("{argument} = ");
    Ok(verbatim_lines(output, &start)?.join("\n").replacen(&start, "", 1))
}

impl<'a> AdoptingUser<'a> {
    /// Installs the cluster, and has its client write the key `kept`.
    pub(super) fn with_installed_cluster(
        lab: &'a Lab,
        layout: &'a InstallerLayout,
        member_hosts: &'a [&'a str],
    ) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        let mut configuration = Configuration::new(lab, member_hosts, layout.version)?;
        if layout.pki_dir.is_some() {
            make_ca(&terraform.work_dir())?;
            install_certificate(lab, CLIENT_HOST, &terraform.work_dir(), "/root", "/CN=client", &[])?;
            let keys = "{ main = { peer_private_key = file(\"ca.key\"), client_private_key = file(\"ca.key\") } }";
            configuration = configuration.with_provider("certificate_authorities", keys);
        } else {
            configuration = configuration.with_cluster("tls", "{ enabled = false }");
        }
        layout.install(lab, member_hosts, &terraform.work_dir())?;
        let line =
            format!("{} old-server {}", lab.private_address(member_hosts[0])?, layout.certificate_names.join(" "));
        run_on(lab, CLIENT_HOST, &format!("echo {} >>/etc/hosts", line.replace("localhost", "")))?;
        terraform.write_config_and_init(&configuration.render())?;
        let user = Self {
            lab,
            terraform,
            configuration,
            layout,
            member_hosts,
            has_password: false,
            refusal_codes: Vec::new(),
            manual_restarts: 0,
        };
        eventually("the old cluster takes writes", || Ok(user.etcdctl("put kept yes").is_ok()))?;
        Ok(user)
    }

    /// The host of the old client, and the endpoint URL at which that client reaches the member.
    fn client_host_and_endpoint(&self) -> Result<(&str, String)> {
        let (client, host) = match (self.layout.name, self.layout.certificate_names.first()) {
            ("hard-way", _) => (self.member_hosts[0], "127.0.0.1".to_owned()),
            (_, Some(name)) => (CLIENT_HOST, (*name).to_owned()),
            (_, None) => (CLIENT_HOST, self.lab.private_address(self.member_hosts[0])?.to_string()),
        };
        Ok((client, format!("{}://{host}:2379", self.layout.scheme())))
    }

    /// Runs `etcdctl` as the old client, with the settings that it had before the adoption.
    pub(super) fn etcdctl(&self, arguments: &str) -> Result<String> {
        let (client, endpoint) = self.client_host_and_endpoint()?;
        let tls =
            self.layout.pki_dir.map_or("", |_| "--cacert=/root/ca.crt --cert=/root/member.crt --key=/root/member.key");
        let login = if self.has_password { "--user=root:secret" } else { "" };
        let program = format!("/opt/etcd/{}/etcdctl", self.layout.version);
        run_on(self.lab, client, &format!("{program} --endpoints={endpoint} {tls} {login} {arguments}"))
    }

    pub(super) fn turn_access_control_on(&mut self) -> Result<()> {
        for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
            self.etcdctl(command)?;
        }
        self.has_password = true;
        Ok(())
    }

    /// Checks that the old client can write, reach every listed member, and read its data.
    pub(super) fn assert_old_client_works(&self) -> Result<()> {
        eventually("the old client writes", || self.etcdctl("put written again").map(|_| true))?;
        eventually("it reaches every listed member", || self.etcdctl("endpoint status --cluster").map(|_| true))?;
        ensure!(self.etcdctl("get kept --print-value-only")? == "yes", "the data is gone");
        if self.has_password {
            let url = self.client_host_and_endpoint()?.1;
            let curl = "curl -sS --cacert /root/ca.crt --cert /root/member.crt --key /root/member.key";
            let login = format!(r#"{curl} {url}/v3/auth/authenticate -d '{{"name":"root","password":"secret"}}'"#);
            let output = run_on(self.lab, CLIENT_HOST, &login)?;
            ensure!(output.contains("\"token\""), "the gateway refuses the client: {output}");
        }
        Ok(())
    }

    /// Writes the configuration, with an import block for each resource.
    pub(super) fn write_with_imports(&self) -> Result<()> {
        let object = |(name, arguments): (&String, &std::collections::BTreeMap<String, String>)| {
            let arguments: Vec<String> = arguments.iter().map(|(key, value)| format!("{key} = {value}")).collect();
            format!("{name} = {{ {} }}", arguments.join(", "))
        };
        let servers: Vec<String> = self.configuration.servers.iter().map(object).collect();
        let mut text =
            format!("{}locals {{\n  servers = {{ {} }}\n}}\n", self.configuration.render(), servers.join(", "));
        let mut import = |to: &str, id: &str| writeln!(text, "import {{\n  to = {to}\n  id = jsonencode({id})\n}}");
        let common = "servers = local.servers, adopted_from = \"etcd.service\"";
        import("etcd_cluster.main", &format!("{{ name = \"main\", {common} }}"))?;
        for host in self.member_hosts {
            import(&format!("etcd_server.{host}"), &format!("local.servers.{host}"))?;
            import(
                &format!("etcd_member.this[{host:?}]"),
                &format!("{{ cluster = \"main\", server = {host:?}, {common} }}"),
            )?;
        }
        self.terraform.write_file("main.tf", &text)
    }

    /// Plans and follows the advice of each refusal until a plan passes. Returns that plan.
    pub(super) fn plan_until_accepted(&mut self) -> Result<CommandResult> {
        loop {
            self.write_with_imports()?;
            let output = self.terraform.run_with_codes("plan", &[])?;
            if output.output.success() {
                return Ok(output);
            }
            ensure!(self.refusal_codes.len() < 2, "a third plan was refused: {output}");
            let of_members =
                Vec::from_iter(output.error_codes.iter().filter(|code| *code != "certificate-names-dropped").cloned());
            self.refusal_codes.extend((!of_members.is_empty()).then(|| of_members.join(" ")));
            for code in &output.error_codes {
                self.follow_advice(code, &output)?;
                self.assert_old_client_works().with_context(|| format!("after the advice of {code}"))?;
            }
        }
    }

    fn follow_advice(&mut self, code: &str, output: &CommandResult) -> Result<()> {
        match code {
            "adoption-options-lost" => {
                self.configuration.member.insert("config".to_owned(), advised_value(output, "config")?);
            }
            "certificate-names-dropped" => {
                let tls = format!("{{ extra_names = {} }}", advised_value(output, "extra_names")?);
                ensure!(self.configuration.cluster.insert("tls".to_owned(), tls.clone()) != Some(tls), "{output}");
            }
            "adoption-opens-ports" => {
                ensure!(output.flat_text().contains("10.0.0.11:2380 and 10.0.0.11:2379"), "{output}");
                self.configuration =
                    self.configuration.clone().with_provider("accepted_warnings", format!("[{code:?}]"));
            }
            "adoption-opens-peer-port" => {
                ensure!(advised_value(output, "ssh")?.starts_with("{ host = \"203.0.113."), "{output}");
                for server in self.configuration.servers.values_mut() {
                    let public = server.remove("public_address").context("no public address")?;
                    server.insert("ssh".to_owned(), format!("{{ host = {public} }}"));
                }
            }
            "adoption-folder-unfit" => {
                for host in self.member_hosts {
                    run_on(self.lab, host, &verbatim_lines(output, "chown ")?.join(" && "))?;
                    let reads = |user: &str| {
                        let key = format!("{}/member.key", self.layout.pki_dir.unwrap_or_default());
                        self.lab.exec(host, &format!("su -s /bin/sh {user} -c 'cat {key}'")).map(|ran| ran.success())
                    };
                    ensure!(reads("etcd")? && !reads("guest")?, "the old key has other readers than it had");
                }
            }
            "adoption-plain-client-url" => {
                self.edit_and_restart_members("s,http://127,https://127,", "/etc/systemd/system/etcd.service")?
            }
            "adoption-access-control" => {
                let text = output.flat_text();
                ensure!(text.contains("1. Give each client") && text.contains("without a password"), "{output}");
                install_certificate(self.lab, CLIENT_HOST, &self.terraform.work_dir(), "/root", "/O=clients", &[])?;
                self.assert_old_client_works()?;
                self.edit_and_restart_members(r"/^client-transport/a\  client-cert-auth: true", "/etc/etcd/etcd.conf")?;
            }
            _ => bail!("no way out of {code}: {output}"),
        }
        Ok(())
    }

    fn edit_and_restart_members(&mut self, edit: &str, file: &str) -> Result<()> {
        self.manual_restarts += 1;
        let script = format!("sed -i '{edit}' {file}; systemctl daemon-reload; systemctl restart etcd");
        self.member_hosts.iter().try_for_each(|host| run_on(self.lab, host, &script).map(drop))
    }

    /// Applies the imports, and removes their blocks.
    pub(super) fn adopt(&self) -> Result<()> {
        self.write_with_imports()?;
        self.terraform.apply()?;
        self.terraform.write_file("main.tf", &self.configuration.render())?;
        self.assert_old_client_works()
    }
}
