//! A cluster that was imported without the keys of its CAs gets new ones, as the messages say.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use super::adoption::{by_id, imports};
use crate::harness::configuration::Configuration;
use crate::harness::outside::{member_list, on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::messages::advice::{Night, THREE, command, usual};
use crate::prefix;

const ROTATION: &[&str] = &["tls.ca_rotation"];
const REPLACE: &str = "-replace=etcd_member.this[\"b1\"]";
const CLIENT: &str = "resource \"etcd_client_certificate\" \"app\" {\n  cluster = etcd_cluster.main\n}\n";

fn imported<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Night<'a>> {
    let night = Night::after(lab, configuration)?;
    let terraform = &night.terraform;
    terraform.forget()?;
    terraform.write("import.tf", &imports(lab, "etcd_member.this", by_id)?)?;
    terraform
        .coded("apply", &[])?
        .warned("authority-keys-unknown", ROTATION)?;
    terraform.write("import.tf", "")?;
    Ok(night)
}

/// Gives a client on a1 the files of the `etcd_client_certificate`.
fn hand_out(night: &Night<'_>) -> Result<()> {
    let issued = night.terraform.attributes("etcd_client_certificate.app")?;
    for name in ["ca_pem", "certificate_pem", "private_key_pem"] {
        let pem = issued[name].as_str().context(name)?;
        night.lab.write_file("a1", &format!("/root/{name}"), pem.as_bytes())?;
    }
    Ok(())
}

fn client_connects(lab: &Lab) -> Result<()> {
    let curl = "cd /root; curl -sSf --cacert ca_pem --cert certificate_pem --key private_key_pem https://127.0.0.1:2379/version";
    on(lab, "a1", curl).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn no_member_is_replaced_until_a_rotation_has_made_keys() -> Result<()> {
    let lab = Builder::standard(&prefix("lost-keys")).only(&THREE).up()?;
    let configuration = usual(&lab, &THREE)?;
    let night = imported(&lab, &configuration)?;
    let terraform = &night.terraform;
    let member = "etcd_member.this[\"b1\"]";

    terraform
        .coded("apply", &[REPLACE])?
        .refused("authority-keys-missing", ROTATION)?;
    terraform.run(&["taint", member])?.ok()?;
    terraform
        .coded("plan", &[])?
        .refused("authority-keys-missing", &["terraform untaint"])?;
    terraform.coded("plan", &["-destroy"])?.ok()?;
    terraform.run(&["untaint", member])?.ok()?;
    ensure!(member_list(&lab, "a1")?.len() == 3, "b1 has left");

    // A key that only the apply knows may be the right one.
    let later = "terraform_data.later.output";
    let keys = format!("{{ main = {{ peer_private_key = {later}, client_private_key = {later} }} }}");
    let unknown = configuration.clone().provider("certificate_authorities", keys);
    let source = "resource \"terraform_data\" \"later\" {\n  input = \"key\"\n}\n";
    terraform.write("main.tf", &(unknown.render() + source))?;
    terraform.coded("plan", &[REPLACE])?.ok()?;

    // A member that continues with its own data and certificates needs no key.
    terraform.write("main.tf", &configuration.render())?;
    terraform.run(&["state", "rm", member])?.ok()?;
    terraform.apply()?;

    terraform.write("client.tf", CLIENT)?;
    night.refused(&configuration, ROTATION)?;
    let rotated = configuration.cluster("tls", "{ ca_rotation = \"2\" }");
    terraform.write("main.tf", &rotated.render())?;
    terraform.apply().context("step 1")?;
    hand_out(&night)?;
    client_connects(&lab).context("after step 1")?;
    for step in [2, 3] {
        terraform.apply().with_context(|| format!("step {step}"))?;
        client_connects(&lab).with_context(|| format!("after step {step}"))?;
    }
    terraform.coded("apply", &[REPLACE])?.ok()?;
    night.is_whole(&THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_server_that_was_reinstalled_comes_back_after_the_rotation() -> Result<()> {
    let lab = Builder::standard(&prefix("lost-both")).only(&THREE).up()?;
    // Without this lifetime the certificates are due for a renewal, which must not stop the first step.
    let short_lived = usual(&lab, &THREE)?.cluster("tls", "{ certificate_lifetime = \"30d\" }");
    let night = imported(&lab, &short_lived)?;
    let terraform = &night.terraform;
    let rotated = |hosts: &[&str]| anyhow::Ok(usual(&lab, hosts)?.cluster("tls", "{ ca_rotation = \"2\" }"));
    terraform.write("main.tf", &rotated(&THREE)?.render())?;
    terraform.coded("apply", &["-target=etcd_cluster.main"])?.ok()?;

    reinstall(&lab, "c1", HostKey::Kept)?;
    terraform
        .coded("plan", &[])?
        .refused("authority-keys-missing", ROTATION)?;
    let (said, _) = night.refused(&rotated(&THREE[..2])?, &["server-removal-member-listed"])?;
    on(&lab, "a1", command(&said, "$(dirname")?)?;
    for time in 1..=3 {
        terraform.apply().with_context(|| format!("apply {time}"))?;
    }
    night.leads_out(&rotated(&THREE)?, &THREE)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_server_that_lost_a_certificate_comes_back_after_the_rotation() -> Result<()> {
    let lab = Builder::standard(&prefix("lost-leaf")).only(&THREE).up()?;
    let night = imported(&lab, &usual(&lab, &THREE)?)?;
    on(&lab, "c1", "rm /etc/etcd/main/pki/*")?;
    night.refused(&usual(&lab, &THREE)?, ROTATION)?;

    night.terraform.write("main.tf", &usual(&lab, &THREE[..2])?.render())?;
    night.terraform.apply().context("without c1")?;
    let rotated = |hosts: &[&str]| anyhow::Ok(usual(&lab, hosts)?.cluster("tls", "{ ca_rotation = \"2\" }"));
    night.terraform.write("main.tf", &rotated(&THREE[..2])?.render())?;
    for step in 1..=3 {
        night.terraform.apply().with_context(|| format!("step {step}"))?;
    }
    night.leads_out(&rotated(&THREE)?, &THREE)
}
