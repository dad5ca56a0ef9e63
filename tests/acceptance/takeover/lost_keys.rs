//! A cluster that was imported without the keys of its CAs gets new ones, as the messages say.

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use super::adoption::{import_blocks, import_by_id};
use crate::harness::configuration::Configuration;
use crate::harness::observe::{member_list, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::lab_prefix;
use crate::messages::advice::{AdviceFollower, THREE_HOSTS, advised_command, config_with_short_timeouts};

const ROTATION_ADVICE: &[&str] = &["tls.ca_rotation"];
const REPLACE_B1_OPTION: &str = "-replace=etcd_member.this[\"b1\"]";
const CLIENT_CERTIFICATE_HCL: &str =
    "resource \"etcd_client_certificate\" \"app\" {\n  cluster = etcd_cluster.main\n}\n";

fn import_without_ca_keys<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<AdviceFollower<'a>> {
    let user = AdviceFollower::with_cluster(lab, configuration)?;
    let terraform = &user.terraform;
    terraform.delete_state()?;
    terraform.write_file("import.tf", &import_blocks(lab, "etcd_member.this", import_by_id)?)?;
    terraform.run_with_codes("apply", &[])?.expect_warning("authority-keys-unknown", ROTATION_ADVICE)?;
    terraform.write_file("import.tf", "")?;
    Ok(user)
}

/// Gives a client on a1 the files of the `etcd_client_certificate`.
fn install_client_certificate(user: &AdviceFollower<'_>) -> Result<()> {
    let issued = user.terraform.attributes("etcd_client_certificate.app")?;
    for name in ["ca_pem", "certificate_pem", "private_key_pem"] {
        let pem = issued[name].as_str().context(name)?;
        user.lab.write_file("a1", &format!("/root/{name}"), pem.as_bytes())?;
    }
    Ok(())
}

fn assert_client_connects(lab: &Lab) -> Result<()> {
    let curl = "cd /root; curl -sSf --cacert ca_pem --cert certificate_pem --key private_key_pem https://127.0.0.1:2379/version";
    run_on(lab, "a1", curl).map(drop)
}

#[test]
fn no_member_is_replaced_until_a_rotation_has_made_keys() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-keys")).only_hosts(&THREE_HOSTS).start()?;
    let configuration = config_with_short_timeouts(&lab, &THREE_HOSTS)?;
    let user = import_without_ca_keys(&lab, &configuration)?;
    let terraform = &user.terraform;
    let member = "etcd_member.this[\"b1\"]";

    terraform
        .run_with_codes("apply", &[REPLACE_B1_OPTION])?
        .expect_refusal("authority-keys-missing", ROTATION_ADVICE)?;
    terraform.run(&["taint", member])?.ok()?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("authority-keys-missing", &["terraform untaint"])?;
    terraform.run_with_codes("plan", &["-destroy"])?.expect_success()?;
    terraform.run(&["untaint", member])?.ok()?;
    ensure!(member_list(&lab, "a1")?.len() == 3, "b1 has left");

    // A key that only the apply knows may be the right one.
    let later = "terraform_data.later.output";
    let keys = format!("{{ main = {{ peer_private_key = {later}, client_private_key = {later} }} }}");
    let unknown = configuration.clone().with_provider("certificate_authorities", keys);
    let source = "resource \"terraform_data\" \"later\" {\n  input = \"key\"\n}\n";
    terraform.write_file("main.tf", &(unknown.render() + source))?;
    terraform.run_with_codes("plan", &[REPLACE_B1_OPTION])?.expect_success()?;

    // A member that continues with its own data and certificates needs no key.
    terraform.write_file("main.tf", &configuration.render())?;
    terraform.run(&["state", "rm", member])?.ok()?;
    terraform.apply()?;

    terraform.write_file("client.tf", CLIENT_CERTIFICATE_HCL)?;
    user.assert_refused(&configuration, ROTATION_ADVICE)?;
    let rotated = configuration.with_cluster("tls", "{ ca_rotation = \"2\" }");
    terraform.write_file("main.tf", &rotated.render())?;
    terraform.apply().context("step 1")?;
    install_client_certificate(&user)?;
    assert_client_connects(&lab).context("after step 1")?;
    for step in [2, 3] {
        terraform.apply_rotation_step().with_context(|| format!("step {step}"))?;
        assert_client_connects(&lab).with_context(|| format!("after step {step}"))?;
    }
    terraform.run_with_codes("apply", &[REPLACE_B1_OPTION])?.expect_success()?;
    user.assert_cluster_intact(&THREE_HOSTS)
}

#[test]
fn a_server_that_was_reinstalled_comes_back_after_the_rotation() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-both")).only_hosts(&THREE_HOSTS).start()?;
    // Without this lifetime the certificates are due for a renewal, which must not stop the first step.
    let short_lived =
        config_with_short_timeouts(&lab, &THREE_HOSTS)?.with_cluster("tls", "{ certificate_lifetime = \"30d\" }");
    let user = import_without_ca_keys(&lab, &short_lived)?;
    let terraform = &user.terraform;
    let rotated = |hosts: &[&str]| {
        anyhow::Ok(config_with_short_timeouts(&lab, hosts)?.with_cluster("tls", "{ ca_rotation = \"2\" }"))
    };
    terraform.write_file("main.tf", &rotated(&THREE_HOSTS)?.render())?;
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;

    reinstall(&lab, "c1", HostKey::Kept)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("authority-keys-missing", ROTATION_ADVICE)?;
    let (output, _) = user.assert_refused(&rotated(&THREE_HOSTS[..2])?, &["server-removal-member-listed"])?;
    run_on(&lab, "a1", advised_command(&output, "$(dirname")?)?;
    for time in 1..=3 {
        terraform.apply_rotation_step().with_context(|| format!("apply {time}"))?;
    }
    user.assert_apply_recovers(&rotated(&THREE_HOSTS)?, &THREE_HOSTS)
}

#[test]
fn a_server_that_lost_a_certificate_comes_back_after_the_rotation() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-leaf")).only_hosts(&THREE_HOSTS).start()?;
    let user = import_without_ca_keys(&lab, &config_with_short_timeouts(&lab, &THREE_HOSTS)?)?;
    run_on(&lab, "c1", "rm /etc/etcd/main/pki/*")?;
    user.assert_refused(&config_with_short_timeouts(&lab, &THREE_HOSTS)?, ROTATION_ADVICE)?;

    user.terraform.write_file("main.tf", &config_with_short_timeouts(&lab, &THREE_HOSTS[..2])?.render())?;
    user.terraform.apply().context("without c1")?;
    let rotated = |hosts: &[&str]| {
        anyhow::Ok(config_with_short_timeouts(&lab, hosts)?.with_cluster("tls", "{ ca_rotation = \"2\" }"))
    };
    user.terraform.write_file("main.tf", &rotated(&THREE_HOSTS[..2])?.render())?;
    for step in 1..=3 {
        user.terraform.apply_rotation_step().with_context(|| format!("step {step}"))?;
    }
    user.assert_apply_recovers(&rotated(&THREE_HOSTS)?, &THREE_HOSTS)
}
