//! Refusals about CAs that the user provides. Their advice is followed to the letter.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::observe::{run_etcdctl, wait_until};
use crate::harness::printed_output::assert_contains_all;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::messages::advice::{AdviceFollower, ETCD_VERSION};
use crate::security::user_cas::make_user_cas;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
/// A script that creates the CA `$name`, which expires at `$end`.
const EXPIRING_CA_SCRIPT: &str = r#"
printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\ndefault_md=sha256\nrand_serial=yes\npolicy=any\nx509_extensions=ours\n[any]\ncommonName=supplied\n[ours]\nbasicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign\nsubjectKeyIdentifier=hash\n' >ending.conf
: >index
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name authority" -keyout "$name.key" -out "$name.csr"
openssl ca -batch -notext -selfsign -config ending.conf -keyfile "$name.key" -in "$name.csr" -out "$name.crt" \
  -startdate "$(date -u -d '-1 hour' +%Y%m%d%H%M%SZ)" -enddate "$(date -u -d "$end" +%Y%m%d%H%M%SZ)"
"#;

/// Creates the CA `name` in a directory. It expires at `end`, a time in the syntax of `date`.
fn make_expiring_ca(dir: &Path, name: &str, end: &str) -> Result<()> {
    let mut shell = Command::new("sh");
    let shell = shell.args(["-euc", EXPIRING_CA_SCRIPT]).env("name", name).env("end", end);
    let made = shell.current_dir(dir).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Ok(())
}

#[test]
fn advice_about_cas_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("advice-ca")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let dir = terraform.work_dir();
    make_user_cas(&dir)?;
    let with = |peers: &str, clients: &str, peer_key: &str| -> Result<Configuration> {
        let certificates = format!(
            "{{ peer_ca_certificate = file(\"{peers}.crt\"), client_ca_certificate = file(\"{clients}.crt\") }}"
        );
        let keys = format!(
            "{{ main = {{ peer_private_key = file(\"{peer_key}.key\"), client_private_key = file(\"client.key\") }} }}"
        );
        Ok(Configuration::new(&lab, &HOSTS, ETCD_VERSION)?
            .with_cluster("tls", certificates)
            .with_provider("certificate_authorities", keys))
    };
    let good = with("peer", "client", "peer")?;
    terraform.write_config_and_init(&good.render())?;
    let user = AdviceFollower { lab: &lab, terraform };

    // Before there is a cluster.
    user.assert_refused(&with("client", "client", "client")?, &["have a CA in common", "Use two unrelated CAs"])?;
    user.assert_refused(
        &with("peer", "client", "client")?,
        &["does not match the peer CA", "Set it to the private key of that CA, and apply again"],
    )?;
    make_expiring_ca(&dir, "ended", "-1 minute")?;
    user.assert_refused(
        &with("ended", "client", "ended")?,
        &["expired at", "Put the certificate of a new CA into tls.peer_ca_certificate, provide its private key"],
    )?;
    user.terraform.write_file("main.tf", &good.render())?;
    user.terraform.apply()?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    user.assert_cluster_intact(&HOSTS)?;

    // It is replaced, as the warning of its expiry says.
    let next = dir.join("next");
    fs::create_dir(&next)?;
    make_user_cas(&next)?;
    user.assert_refused(
        &with("next/peer", "client", "peer")?,
        &["add the key of the new CA, one PEM block after the other"],
    )?;
    let both = "{ main = { peer_private_key = join(\"\\n\", [file(\"peer.key\"), file(\"next/peer.key\")]), client_private_key = file(\"client.key\") } }";
    let replaced = with("next/peer", "client", "next/peer")?;
    for rotation in ["null", "\"2\"", "\"3\""] {
        let tls = format!(
            "{{ peer_ca_certificate = file(\"next/peer.crt\"), client_ca_certificate = file(\"client.crt\"), ca_rotation = {rotation} }}"
        );
        let step = replaced.clone().with_cluster("tls", tls).with_provider("certificate_authorities", both);
        user.terraform.write_file("main.tf", &step.render())?;
        let output = user.terraform.apply().with_context(|| format!("the apply with {rotation}"))?;
        let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_contains_all(&output, &["Append its private key to the key of the old CA", "Apply twice more"])?;
    }
    ensure!(user.terraform.attributes("etcd_cluster.main")?["rotation"].is_null(), "the rotation goes on");
    user.assert_cluster_intact(&HOSTS).context("another authority")?;
    user.assert_apply_recovers(&replaced, &HOSTS).context("without the old key")
}

/// The lifetime of the CAs of an [`ExpiringCaCluster`], which is just enough to bootstrap a cluster.
const CA_LIFETIME: Duration = Duration::from_secs(75);

/// A cluster whose peer CA, client CA or both expire soon.
struct ExpiringCaCluster<'a> {
    lab: &'a Lab,
    expiring_ca_kinds: &'a [&'a str],
    expires_at: SystemTime,
}

impl<'a> ExpiringCaCluster<'a> {
    fn bootstrap(lab: &'a Lab, terraform: &Terraform<'_>, expiring_ca_kinds: &'a [&'a str]) -> Result<Self> {
        let dir = terraform.work_dir();
        let next = dir.join("next");
        fs::create_dir(&next)?;
        make_user_cas(&dir)?;
        make_user_cas(&next)?;
        for kind in expiring_ca_kinds {
            make_expiring_ca(&dir, kind, &format!("+{} seconds", CA_LIFETIME.as_secs()))?;
        }
        let expires_at = SystemTime::now() + CA_LIFETIME + Duration::from_secs(1);
        let ending = Self { lab, expiring_ca_kinds, expires_at };
        terraform.write_config_and_init(&ending.config_with_old_cas()?.render())?;
        terraform.apply()?;
        run_etcdctl(lab, "a1", "put kept yes")?;
        Ok(ending)
    }

    fn config_with_old_cas(&self) -> Result<Configuration> {
        self.config_with_ca_files(str::to_owned)
    }

    fn config_with_new_cas(&self) -> Result<Configuration> {
        self.config_with_ca_files(|kind| match self.expiring_ca_kinds.contains(&kind) {
            true => format!("next/{kind}"),
            false => kind.to_owned(),
        })
    }

    fn config_with_ca_files(&self, file: impl Fn(&str) -> String) -> Result<Configuration> {
        let [peer, client] = ["peer", "client"].map(file);
        let certificates =
            format!("{{ peer_ca_certificate = file(\"{peer}.crt\"), client_ca_certificate = file(\"{client}.crt\") }}");
        let keys = format!(
            "{{ main = {{ peer_private_key = file(\"{peer}.key\"), client_private_key = file(\"{client}.key\") }} }}"
        );
        let configuration = Configuration::new(self.lab, &HOSTS, ETCD_VERSION)?.with_cluster("tls", certificates);
        Ok(configuration.with_provider("certificate_authorities", keys))
    }

    fn wait_for_expiry(&self) -> Result<()> {
        wait_until("the authorities end", CA_LIFETIME * 2, || Ok(SystemTime::now() > self.expires_at))
    }
}

/// Lets the user's CAs of these `kinds` expire, and follows the advice to replace them. `target` is a resource that is
/// applied alone first.
fn check_expired_user_cas(test: &str, kinds: &[&str], target: Option<&str>) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let ending = ExpiringCaCluster::bootstrap(&lab, &terraform, kinds)?;
    ending.wait_for_expiry()?;
    let user = AdviceFollower { lab: &lab, terraform };
    let advice = "Put the certificate of a new CA into";
    user.assert_refused(
        &ending.config_with_old_cas()?,
        &["expired at", advice, "provide its private key, and apply", "restarts all members at once"],
    )?;
    if let Some(target) = target {
        user.terraform.write_file("main.tf", &ending.config_with_new_cas()?.render())?;
        user.terraform.run_with_codes("apply", &[&format!("-target={target}")])?.expect_success()?;
    }
    user.assert_apply_recovers(&ending.config_with_new_cas()?, &HOSTS)
}

#[test]
fn advice_for_an_expired_peer_ca_works() -> Result<()> {
    check_expired_user_cas("ended-peers", &["peer"], None)
}

#[test]
fn advice_for_two_expired_cas_works_if_the_cluster_is_applied_first() -> Result<()> {
    check_expired_user_cas("ended-both", &["peer", "client"], Some("etcd_cluster.main"))
}

/// Simulates a cluster ten years after its bootstrap, when the CAs that it generated have expired.
#[test]
fn advice_for_expired_generated_cas_works() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("ended-made")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let ending = ExpiringCaCluster::bootstrap(&lab, &terraform, &["peer", "client"])?;
    // As if it had made them: their keys are in the state.
    let path = terraform.work_dir().join("terraform.tfstate");
    let mut state: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let resources = state["resources"].as_array_mut().context("no resources")?;
    let cluster = resources.iter_mut().find(|one| one["type"] == "etcd_cluster");
    let attributes = &mut cluster.context("no cluster")?["instances"][0]["attributes"];
    attributes["tls"] = Value::Null;
    for kind in ending.expiring_ca_kinds {
        let key = fs::read_to_string(terraform.work_dir().join(format!("{kind}.key")))?;
        attributes["certificate_authorities"][kind]["private_key"] = key.into();
    }
    fs::write(&path, serde_json::to_vec(&state)?)?;
    let usual = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?;
    terraform.write_file("main.tf", &usual.render())?;
    ending.wait_for_expiry()?;

    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?;
    eprintln!("{}{}", planned.stdout, planned.stderr);
    let output = planned.stdout + &planned.stderr;
    let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_contains_all(&output, &["expired at", "Set `tls.ca_rotation` to a new value, and apply"])?;
    let user = AdviceFollower { lab: &lab, terraform };
    user.assert_apply_recovers(&usual.with_cluster("tls", "{ ca_rotation = \"2036\" }"), &HOSTS)
}
