//! `etcd_server`: the facts that it reads, and wrong input that is reported before any change.

use anyhow::{Context, Result, ensure};
use etcd_lab::{HostSpec, Lab, LabSpec, PASSWORD, Site};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::with_fake_program;
use crate::harness::terraform::{TERRAFORM_VERSIONS, Terraform};
use crate::lab_prefix;

fn servers_only_config(lab: &Lab, hosts: &[&str]) -> Result<Configuration> {
    Ok(Configuration::new(lab, hosts, TESTED_ETCD_VERSION)?.only_servers())
}

#[test]
fn facts_are_learned_and_nothing_is_touched() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("server")).only_hosts(&["a1"]).start()?;
    for version in TERRAFORM_VERSIONS {
        let terraform = Terraform::new(&lab, version)?;
        terraform.write_config_and_init(&servers_only_config(&lab, &["a1"])?.render())?;
        terraform.apply()?;
        let a1 = terraform.attributes("etcd_server.a1")?;
        assert_eq!(a1["os"], "Debian GNU/Linux 12 (bookworm)");
        assert_eq!(a1["init_system"], "systemd");
        assert_eq!(a1["host_key"].as_str(), Some(lab.host_key("a1")?.as_str()));
        terraform.assert_empty_plan()?;
        terraform.destroy()?;
    }
    Ok(())
}

#[test]
fn every_ssh_login_and_sudo_method_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("ways")).only_hosts(&["a1"]).start()?;
    let by_key = |user: &str| -> Result<Configuration> {
        Ok(servers_only_config(&lab, &["a1"])?.with_ssh("user", hcl_string(user)))
    };
    let by_password = |user: &str| -> Result<Configuration> {
        let mut configuration = by_key(user)?.with_ssh("password", hcl_string(PASSWORD));
        configuration.ssh.remove("private_key_file");
        Ok(configuration)
    };
    let sudo = format!("{{ password = {} }}", hcl_string(PASSWORD));
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&by_key("root")?.render())?;
    for (what, configuration) in [
        ("root", by_key("root")?),
        ("sudo without a password", by_key("admin")?),
        ("sudo with a password of its own", by_key("ops")?.with_ssh("sudo", sudo)),
        ("sudo with the password that opens SSH too", by_password("ops")?),
    ] {
        terraform.delete_state()?;
        terraform.write_file("main.tf", &configuration.render())?;
        terraform.apply().context(what)?;
    }
    Ok(())
}

#[test]
fn the_first_host_key_is_pinned() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("accept-new")).only_hosts(&["a1"]).start()?;
    let mut configuration = servers_only_config(&lab, &["a1"])?
        .with_ssh("host_key_checking", hcl_string("accept_new"))
        .with_server("a1", "ssh", "{}");
    let nothing_known = lab.known_hosts_file().with_file_name("nothing-known");
    configuration.ssh.insert("known_hosts_file".into(), hcl_string(&nothing_known.display().to_string()));
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let first = lab.host_key("a1")?;
    ensure!(terraform.attributes("etcd_server.a1")?["host_key"] == first.as_str());
    terraform.assert_empty_plan()?;

    lab.change_host_key("a1")?;
    terraform.write_file("main.tf", &configuration.with_server("a1", "client_port", "2378").render())?;
    ErrorDiagnostic::assert_on_attribute(
        &terraform.apply_errors()?,
        "etcd_server.a1",
        "ssh",
        &["a1", "HAS CHANGED", "expected SHA256:", "presented SHA256:"],
    )?;
    ensure!(terraform.attributes("etcd_server.a1")?["host_key"] == first.as_str(), "the new key was pinned");
    Ok(())
}

#[test]
fn the_first_key_of_a_bastion_is_pinned_and_a_revoked_key_is_refused() -> Result<()> {
    let lab = LabSpec::new(&lab_prefix("bastion-pin"))
        .with_site(Site::new("A", [10, 0, 0, 1], 24, [203, 0, 113, 10]))
        .with_host(HostSpec::new("door", "A", [10, 0, 0, 2]).one_to_one([203, 0, 113, 12]))
        .with_host(HostSpec::new("i1", "A", [10, 0, 0, 11]).forwarded(&[(2380, 2380)]))
        .start()?;
    let known_hosts = lab.known_hosts_file().with_file_name("own-known");
    let behind = |more: &str| format!("{{ host = \"10.0.0.11\", bastion = {{ host = \"203.0.113.12\"{more} }} }}");
    let configuration = servers_only_config(&lab, &["i1"])?
        .with_ssh("host_key_checking", hcl_string("accept_new"))
        .with_ssh("known_hosts_file", hcl_string(&known_hosts.display().to_string()))
        .with_server("i1", "ssh", behind(""));
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    let pinned = || -> Result<String> {
        let server = terraform.attributes("etcd_server.i1")?;
        Ok(server["bastion_host_key"].as_str().unwrap_or_default().to_owned())
    };
    let first = format!("203.0.113.12 {}", lab.host_key("door")?);
    ensure!(pinned()? == first, "{} is pinned", pinned()?);
    terraform.assert_empty_plan()?;

    // Another machine at the bastion's place: refused before anything is offered to it.
    lab.change_host_key("door")?;
    let changed = configuration.clone().with_server("i1", "client_port", "2378");
    terraform.write_file("main.tf", &changed.render())?;
    let words = ["i1", "its bastion", "HAS CHANGED", "presented SHA256:"];
    ErrorDiagnostic::assert_on_attribute(&terraform.apply_errors()?, "etcd_server.i1", "ssh", &words)?;
    ensure!(pinned()? == first, "the new key was pinned");

    // The user declares the new key to be right, once.
    let second = lab.host_key("door")?;
    let output = behind(&format!(", host_key = {}", hcl_string(&second)));
    terraform.write_file("main.tf", &changed.clone().with_server("i1", "ssh", output).render())?;
    terraform.apply()?;
    ensure!(pinned()? == format!("203.0.113.12 {second}"), "{} is pinned", pinned()?);
    terraform.assert_empty_plan()?;
    terraform.write_file("main.tf", &changed.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;

    // The keys that the state has pinned are revoked.
    let again = changed.with_server("i1", "client_port", "2377");
    terraform.write_file("main.tf", &again.render())?;
    for key in [lab.host_key("i1")?, second] {
        std::fs::write(&known_hosts, format!("# lost\n@revoked * {key}\n"))?;
        let place = format!("{}:2", known_hosts.display());
        let words = ["marked as revoked", &place];
        ErrorDiagnostic::assert_on_attribute(&terraform.apply_errors()?, "etcd_server.i1", "ssh", &words)?;
    }
    std::fs::write(&known_hosts, "@revoked * nonsense\n")?;
    let words = ["may revoke a host key and can't be read", "own-known:1"];
    ErrorDiagnostic::assert_on_attribute(&terraform.apply_errors()?, "etcd_server.i1", "ssh", &words)?;
    std::fs::remove_file(&known_hosts)?;
    terraform.apply()?;
    Ok(())
}

#[test]
fn an_unusable_known_hosts_line_is_reported() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("unused-line")).only_hosts(&["a1"]).start()?;
    let known_hosts = lab.known_hosts_file().with_file_name("own-known");
    std::fs::write(&known_hosts, "* nonsense\n")?;
    let configuration = servers_only_config(&lab, &["a1"])?
        .with_ssh("known_hosts_file", hcl_string(&known_hosts.display().to_string()));
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&configuration.clone().with_server("a1", "ssh", "{}").render())?;
    let words = ["is not known", "own-known:1", "its key can't be read"];
    ErrorDiagnostic::assert_on_attribute(&terraform.apply_errors()?, "etcd_server.a1", "ssh", &words)?;
    terraform.write_file("main.tf", &configuration.with_ssh("host_key_checking", hcl_string("accept_new")).render())?;
    let output = terraform.apply()?;
    ensure!(output.contains("The host key of server a1 was not checked") && output.contains("own-known:1"), "{output}");
    let output = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(!output.contains("was not checked"), "it is pinned by now: {output}");
    Ok(())
}

/// SSH forwarding is disabled on the servers, as the CIS benchmarks require. One server has no gzip.
#[test]
fn a_cluster_on_hardened_machines_forms() -> Result<()> {
    let hosts = ["a1", "a2", "b1"];
    let lab = LabSpec::standard(&lab_prefix("hardened")).only_hosts(&hosts).start()?;
    for host in hosts {
        let settings = b"DisableForwarding yes\nAllowTcpForwarding no\nClientAliveInterval 300\n";
        lab.write_file(host, "/etc/ssh/sshd_config.d/00-hardened.conf", settings)?;
        lab.exec(host, "systemctl reload ssh")?.ok()?;
    }
    // Scripts come compressed, but here.
    lab.exec("b1", "mount --bind /dev/null \"$(readlink -f \"$(command -v gzip)\")\"")?.ok()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    terraform.assert_refresh_changes_nothing()?;
    let other = three.with_member("config", "{ \"snapshot-count\" = \"20000\" }");
    terraform.write_file("main.tf", &other.render())?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    crate::harness::observe::assert_one_cluster(&lab, &hosts)?;
    terraform.destroy().map(drop)
}

#[test]
fn an_old_systemd_is_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("old-init")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform
        .write_config_and_init(&Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?.only_servers().render())?;
    let output = with_fake_program(&lab, "a1", "systemctl", "systemd 219", || terraform.apply_expecting_failure())?;
    ensure!(output.contains("has systemd 219"), "{output}");
    with_fake_program(&lab, "a1", "systemctl", "systemd 239 (239-82.el8)", || terraform.apply()).map(drop)
}
