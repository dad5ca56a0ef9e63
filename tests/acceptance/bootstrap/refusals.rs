//! Wrong input is refused with the right message on the right attribute, and nothing changes on any server.

use std::process::Stdio;

use anyhow::{Context, Result};
use etcd_lab::{HostSpec, Lab, LabSpec, PASSWORD};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::fingerprint::HostFingerprints;
use crate::harness::observe::eventually;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const CLUSTER_ADDRESS: &str = "etcd_cluster.main";

/// Applies wrong configurations in one lab, and checks that each is refused.
pub(crate) struct RefusalTester<'a> {
    lab: &'a Lab,
    /// The working directory in which the wrong configurations are applied.
    pub terraform: Terraform<'a>,
}

impl<'a> RefusalTester<'a> {
    /// Initializes a working directory with the valid configuration `good`.
    pub(crate) fn new(lab: &'a Lab, terraform: &str, good: &Configuration) -> Result<Self> {
        let terraform = Terraform::new(lab, terraform)?;
        terraform.write_config_and_init(&good.render())?;
        Ok(Self { lab, terraform })
    }

    /// Applies `configuration` from an empty state. Expects an error with all of `words` on `attribute` of the block at
    /// `address`, and that no host changed.
    pub(crate) fn assert_refused_without_change(
        &self,
        what: &str,
        configuration: &Configuration,
        address: &str,
        attribute: &str,
        words: &[&str],
    ) -> Result<()> {
        let before = HostFingerprints::take(self.lab)?;
        self.assert_error_on_attribute(what, configuration, address, attribute, words)?;
        before.assert_unchanged(self.lab).with_context(|| what.to_owned())
    }

    /// Like [`Self::assert_refused_without_change`], but does not check the hosts, so that several refusals can share
    /// one such check. Returns all errors.
    pub(crate) fn assert_error_on_attribute(
        &self,
        what: &str,
        configuration: &Configuration,
        address: &str,
        attribute: &str,
        words: &[&str],
    ) -> Result<Vec<ErrorDiagnostic>> {
        self.terraform.delete_state()?;
        self.terraform.write_file("main.tf", &configuration.render())?;
        let errors = self.terraform.apply_errors().with_context(|| what.to_owned())?;
        ErrorDiagnostic::assert_on_attribute(&errors, address, attribute, words).with_context(|| what.to_owned())?;
        Ok(errors)
    }
}

/// A configuration whose servers have a short create timeout, and an `ssh` attribute that a connection error can point
/// to.
fn config_with_short_timeouts(lab: &Lab, hosts: &[&str]) -> Result<Configuration> {
    hosts.iter().try_fold(Configuration::new(lab, hosts, TESTED_ETCD_VERSION)?, |all, host| {
        let own = format!("{{ port = {} }}", lab.ssh_port(host)?);
        Ok(all.with_server(host, "ssh", own).with_server(host, "timeouts", "{ create = \"15s\" }"))
    })
}

#[test]
fn configuration_mistakes_are_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("wrong-plan")).only_hosts(&HOSTS).start()?;
    let good = Configuration::new(&lab, &HOSTS, TESTED_ETCD_VERSION)?;
    let wrong = RefusalTester::new(&lab, "1.11", &good)?;
    let before = HostFingerprints::take(&lab)?;
    let member = "etcd_member.this";
    wrong.assert_error_on_attribute(
        "two servers of one name",
        &good.clone().with_server("b1", "name", hcl_string("a1")),
        CLUSTER_ADDRESS,
        "servers",
        &["2 servers are named a1"],
    )?;
    wrong.assert_error_on_attribute(
        "two that look the same from a third",
        &good.clone().with_server("b1", "public_address", hcl_string("203.0.113.11")),
        CLUSTER_ADDRESS,
        "servers",
        &["from c1", "a1", "b1", "203.0.113.11"],
    )?;
    wrong.assert_error_on_attribute(
        "no public address",
        &good.clone().without_server_argument("b1", "public_address").with_server(
            "b1",
            "ssh",
            "{ host = \"203.0.113.21\" }",
        ),
        CLUSTER_ADDRESS,
        "servers",
        &["b1", "public_address"],
    )?;
    wrong.assert_error_on_attribute(
        "an address that is none",
        &good.clone().with_server("b1", "private_address", hcl_string("10.0.0.300")),
        "etcd_server.b1",
        "private_address",
        &["10.0.0.300"],
    )?;
    wrong.assert_error_on_attribute(
        "etcd too old",
        &good.clone().with_member("version", hcl_string("3.3.27")),
        member,
        "version",
        &["3.3.27", "3.4"],
    )?;
    wrong.assert_error_on_attribute(
        "an option that is ours",
        &good.clone().with_member("config", "{ \"initial-cluster\" = \"x\" }"),
        member,
        "config",
        &["initial-cluster", "servers"],
    )?;
    wrong.assert_error_on_attribute(
        "an option that is none",
        &good.clone().with_member("config", "{ \"no-such-option\" = \"x\" }"),
        member,
        "config",
        &["no-such-option"],
    )?;
    wrong.assert_error_on_attribute(
        "a checksum that is none",
        &good.clone().with_member("binary", "{ url = \"http://203.0.113.100/etcd.tar.gz\", sha256 = \"12\" }"),
        member,
        "binary",
        &["\"12\"", "SHA-256", "64"],
    )?;
    before.assert_unchanged(&lab)
}

#[test]
fn unusable_servers_and_credentials_are_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("wrong-server"))
        .only_hosts(&["b1"])
        .with_host(HostSpec::new("bare", "A", [10, 0, 0, 4]).one_to_one([203, 0, 113, 14]).ssh_only())
        .start()?;
    let good = config_with_short_timeouts(&lab, &["b1"])?;
    let wrong = RefusalTester::new(&lab, "1.15", &good)?;
    let before = HostFingerprints::take(&lab)?;
    wrong.assert_error_on_attribute(
        "an address that is not on the machine",
        &good.clone().with_server("b1", "private_address", hcl_string("10.0.0.99")),
        "etcd_server.b1",
        "private_address",
        &["b1", "10.0.0.99", "10.0.0.11"],
    )?;
    wrong.assert_error_on_attribute(
        "a host that is not there",
        &good.clone().with_server("b1", "public_address", hcl_string("203.0.113.99")),
        "etcd_server.b1",
        "ssh",
        &["b1", "203.0.113.99"],
    )?;
    let stranger = tempfile::tempdir()?;
    let key = stranger.path().join("key");
    let made =
        std::process::Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key).status()?;
    anyhow::ensure!(made.success(), "ssh-keygen: {made}");
    wrong.assert_error_on_attribute(
        "a key that opens nothing",
        &good.clone().with_ssh("private_key_file", hcl_string(&key.display().to_string())),
        "etcd_server.b1",
        "ssh",
        &["admin@203.0.113.21", "authentication failed", "publickey"],
    )?;
    for (what, user, password, word) in [
        ("no sudo rights", "guest", Some(PASSWORD), "sudo doesn't let the user become root"),
        ("a wrong sudo password", "ops", Some("wrong"), "sudo did not accept the password"),
        ("no sudo password", "ops", None, "sudo asks for a password"),
    ] {
        let mut configuration = good.clone().with_ssh("user", hcl_string(user));
        if let Some(password) = password {
            configuration = configuration.with_ssh("sudo", format!("{{ password = {} }}", hcl_string(password)));
        }
        wrong.assert_error_on_attribute(what, &configuration, "etcd_server.b1", "ssh", &[&format!("{user}@"), word])?;
    }
    let bare = Configuration::new(&lab, &["bare"], TESTED_ETCD_VERSION)?;
    wrong.assert_error_on_attribute("no systemd", &bare, "etcd_server.bare", "resource", &["bare", "systemd"])?;
    before.assert_unchanged(&lab)?;
    lab.change_host_key("b1")?;
    wrong.assert_refused_without_change(
        "a changed host key",
        &good,
        "etcd_server.b1",
        "ssh",
        &["b1", "HAS CHANGED", "expected SHA256:", "presented SHA256:"],
    )
}

#[test]
fn a_taken_port_foreign_data_and_a_down_server_are_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("wrong-host")).only_hosts(&HOSTS).start()?;
    let good = config_with_short_timeouts(&lab, &HOSTS)?;
    let wrong = RefusalTester::new(&lab, "1.15", &good)?;

    let mut listener = lab.command_on("b1", "nc")?.args(["-l", "-k", "-p", "2380"]).stdin(Stdio::null()).spawn()?;
    eventually("nc listens", || Ok(!lab.exec("b1", "ss -Hltn 'sport = :2380'")?.stdout.is_empty()))?;
    wrong.assert_refused_without_change(
        "a port that is taken",
        &good,
        CLUSTER_ADDRESS,
        "servers",
        &["b1", "2380", "nc"],
    )?;
    lab.exec("b1", "pkill -x nc")?;
    listener.wait()?;

    lab.write_file("c1", "/var/lib/etcd-members/main/member/wal/0.wal", b"somebody else's")?;
    wrong.assert_refused_without_change(
        "foreign data",
        &good,
        CLUSTER_ADDRESS,
        "servers",
        &["c1", "/var/lib/etcd-members/main"],
    )?;
    lab.exec("c1", "rm -r /var/lib/etcd-members")?.ok()?;

    // A server that is up when it is observed, and down when the cluster is to be bootstrapped.
    lab.power_off("b1")?;
    wrong.assert_refused_without_change(
        "a server that is down",
        &good,
        "etcd_server.b1",
        "ssh",
        &["b1", "203.0.113.21"],
    )
}
