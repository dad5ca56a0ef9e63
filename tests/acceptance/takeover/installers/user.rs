//! The user who adopts an installer's cluster, and follows each message word by word.

use std::fmt::Write as _;

use anyhow::{Context, Result, bail, ensure};
use etcd_lab::Lab;

use super::layouts::{Layout, issue, make_ca};
use crate::harness::codes::Coded;
use crate::harness::configuration::Configuration;
use crate::harness::outside::{eventually, on};
use crate::harness::terraform::Terraform;

/// The host of the old client. It is no member.
pub(super) const CLIENT: &str = "a2";

pub(super) struct User<'a> {
    pub lab: &'a Lab,
    pub terraform: Terraform<'a>,
    pub configuration: Configuration,
    layout: &'a Layout,
    members: &'a [&'a str],
    /// Whether the client logs in with a password, at the gateway.
    has_password: bool,
    /// The codes of each refused plan.
    pub refused: Vec<String>,
    /// The rolling restarts by hand.
    pub restarts: u32,
}

/// The lines of a message that Terraform prints as they are, from the one that begins with `first`.
fn block<'t>(said: &'t Coded, first: &str) -> Result<Vec<&'t str>> {
    let lines = said.output.stdout.lines().chain(said.output.stderr.lines());
    let lines = lines.skip_while(|line| !line.strip_prefix("  ").is_some_and(|line| line.starts_with(first)));
    let lines: Vec<&str> = lines.take_while(|line| line.starts_with("  ")).map(str::trim).collect();
    ensure!(!lines.is_empty(), "no {first}: {said}");
    Ok(lines)
}

/// The value of an argument that a message shows.
fn advised(said: &Coded, argument: &str) -> Result<String> {
    let start = format!("{argument} = ");
    Ok(block(said, &start)?.join("\n").replacen(&start, "", 1))
}

impl<'a> User<'a> {
    /// Installs the cluster, and has its client write the key `kept`.
    pub(super) fn with(lab: &'a Lab, layout: &'a Layout, members: &'a [&'a str]) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        let mut configuration = Configuration::new(lab, members, layout.version)?;
        if layout.pki.is_some() {
            make_ca(&terraform.work())?;
            issue(lab, CLIENT, &terraform.work(), "/root", "/CN=client", &[])?;
            let keys = "{ main = { peer_private_key = file(\"ca.key\"), client_private_key = file(\"ca.key\") } }";
            configuration = configuration.provider("certificate_authorities", keys);
        } else {
            configuration = configuration.cluster("tls", "{ enabled = false }");
        }
        layout.install(lab, members, &terraform.work())?;
        let line = format!(
            "{} old-server {}",
            lab.private_address(members[0])?,
            layout.names.join(" ")
        );
        on(
            lab,
            CLIENT,
            &format!("echo {} >>/etc/hosts", line.replace("localhost", "")),
        )?;
        terraform.configure(&configuration.render())?;
        let user = Self {
            lab,
            terraform,
            configuration,
            layout,
            members,
            has_password: false,
            refused: Vec::new(),
            restarts: 0,
        };
        eventually("the old cluster takes writes", || {
            Ok(user.etcdctl("put kept yes").is_ok())
        })?;
        Ok(user)
    }

    /// The client's host, and the member as that client knows it.
    fn endpoint(&self) -> Result<(&str, String)> {
        let (client, host) = match (self.layout.name, self.layout.names.first()) {
            ("hard-way", _) => (self.members[0], "127.0.0.1".to_owned()),
            (_, Some(name)) => (CLIENT, (*name).to_owned()),
            (_, None) => (CLIENT, self.lab.private_address(self.members[0])?.to_string()),
        };
        Ok((client, format!("{}://{host}:2379", self.layout.scheme())))
    }

    /// As the old client, with its old settings.
    pub(super) fn etcdctl(&self, arguments: &str) -> Result<String> {
        let (client, endpoint) = self.endpoint()?;
        let tls = self.layout.pki.map_or(
            "",
            |_| "--cacert=/root/ca.crt --cert=/root/member.crt --key=/root/member.key",
        );
        let login = if self.has_password { "--user=root:secret" } else { "" };
        let program = format!("/opt/etcd/{}/etcdctl", self.layout.version);
        on(
            self.lab,
            client,
            &format!("{program} --endpoints={endpoint} {tls} {login} {arguments}"),
        )
    }

    pub(super) fn turn_access_control_on(&mut self) -> Result<()> {
        for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
            self.etcdctl(command)?;
        }
        self.has_password = true;
        Ok(())
    }

    /// The old client writes, follows the member list, and finds its data.
    pub(super) fn client_works(&self) -> Result<()> {
        eventually("the old client writes", || {
            self.etcdctl("put written again").map(|_| true)
        })?;
        eventually("it reaches every listed member", || {
            self.etcdctl("endpoint status --cluster").map(|_| true)
        })?;
        ensure!(
            self.etcdctl("get kept --print-value-only")? == "yes",
            "the data is gone"
        );
        if self.has_password {
            let url = self.endpoint()?.1;
            let curl = "curl -sS --cacert /root/ca.crt --cert /root/member.crt --key /root/member.key";
            let login = format!(r#"{curl} {url}/v3/auth/authenticate -d '{{"name":"root","password":"secret"}}'"#);
            let said = on(self.lab, CLIENT, &login)?;
            ensure!(said.contains("\"token\""), "the gateway refuses the client: {said}");
        }
        Ok(())
    }

    /// Writes the configuration, with an import block for each resource.
    pub(super) fn write_with_imports(&self) -> Result<()> {
        let object = |(name, arguments): (&String, &std::collections::BTreeMap<String, String>)| {
            let arguments: Vec<String> = arguments
                .iter()
                .map(|(key, value)| format!("{key} = {value}"))
                .collect();
            format!("{name} = {{ {} }}", arguments.join(", "))
        };
        let servers: Vec<String> = self.configuration.servers.iter().map(object).collect();
        let mut text = format!(
            "{}locals {{\n  servers = {{ {} }}\n}}\n",
            self.configuration.render(),
            servers.join(", ")
        );
        let mut import = |to: &str, id: &str| writeln!(text, "import {{\n  to = {to}\n  id = jsonencode({id})\n}}");
        let common = "servers = local.servers, adopted_from = \"etcd.service\"";
        import("etcd_cluster.main", &format!("{{ name = \"main\", {common} }}"))?;
        for host in self.members {
            import(&format!("etcd_server.{host}"), &format!("local.servers.{host}"))?;
            import(
                &format!("etcd_member.this[{host:?}]"),
                &format!("{{ cluster = \"main\", server = {host:?}, {common} }}"),
            )?;
        }
        self.terraform.write("main.tf", &text)
    }

    /// Plans until a plan passes, and returns that one.
    pub(super) fn plan(&mut self) -> Result<Coded> {
        loop {
            self.write_with_imports()?;
            let said = self.terraform.coded("plan", &[])?;
            if said.warnings.contains("certificate-names-dropped") {
                let tls = format!("{{ extra_names = {} }}", advised(&said, "extra_names")?);
                self.configuration.cluster.insert("tls".to_owned(), tls);
            }
            if said.output.success() {
                return Ok(said);
            }
            ensure!(self.refused.len() < 2, "a third plan was refused: {said}");
            self.refused.push(Vec::from_iter(said.errors.iter().cloned()).join(" "));
            for code in &said.errors {
                self.follow(code, &said)?;
                self.client_works()
                    .with_context(|| format!("after the advice of {code}"))?;
            }
        }
    }

    fn follow(&mut self, code: &str, said: &Coded) -> Result<()> {
        match code {
            "adoption-options-lost" => {
                self.configuration
                    .member
                    .insert("config".to_owned(), advised(said, "config")?);
            }
            "adoption-opens-peer-port" => {
                ensure!(advised(said, "ssh")?.starts_with("{ host = \"203.0.113."), "{said}");
                for server in self.configuration.servers.values_mut() {
                    let public = server.remove("public_address").context("no public address")?;
                    server.insert("ssh".to_owned(), format!("{{ host = {public} }}"));
                }
            }
            "adoption-folder-unfit" => {
                for host in self.members {
                    on(self.lab, host, &block(said, "chown ")?.join(" && "))?;
                    let reads = |user: &str| {
                        let key = format!("{}/member.key", self.layout.pki.unwrap_or_default());
                        self.lab
                            .exec(host, &format!("su -s /bin/sh {user} -c 'cat {key}'"))
                            .map(|ran| ran.success())
                    };
                    ensure!(
                        reads("etcd")? && !reads("guest")?,
                        "the old key has other readers than it had"
                    );
                }
            }
            "adoption-plain-client-url" => {
                self.restart("s,http://127,https://127,", "/etc/systemd/system/etcd.service")?
            }
            "adoption-access-control" => {
                let text = said.text();
                ensure!(
                    text.contains("1. Give each client") && text.contains("without a password"),
                    "{said}"
                );
                issue(self.lab, CLIENT, &self.terraform.work(), "/root", "/O=clients", &[])?;
                self.client_works()?;
                self.restart(r"/^client-transport/a\  client-cert-auth: true", "/etc/etcd/etcd.conf")?;
            }
            _ => bail!("no way out of {code}: {said}"),
        }
        Ok(())
    }

    fn restart(&mut self, edit: &str, file: &str) -> Result<()> {
        self.restarts += 1;
        let script = format!("sed -i '{edit}' {file}; systemctl daemon-reload; systemctl restart etcd");
        self.members
            .iter()
            .try_for_each(|host| on(self.lab, host, &script).map(drop))
    }

    /// Applies the imports, and removes their blocks.
    pub(super) fn adopt(&self) -> Result<()> {
        self.write_with_imports()?;
        self.terraform.apply()?;
        self.terraform.write("main.tf", &self.configuration.render())?;
        self.client_works()
    }
}
