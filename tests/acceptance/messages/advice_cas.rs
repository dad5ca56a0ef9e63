//! Refusals about certificate authorities of the user's own, whose advice is followed to the letter.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::outside::{ctl, within};
use crate::harness::printed::has;
use crate::harness::terraform::Terraform;
use crate::messages::advice::{ETCD, Night};
use crate::prefix;
use crate::security::user_cas::make_user_cas;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
/// Makes an authority that ends at a certain time. Given: name, end.
const ENDING: &str = r#"
printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\ndefault_md=sha256\nrand_serial=yes\npolicy=any\nx509_extensions=ours\n[any]\ncommonName=supplied\n[ours]\nbasicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign\nsubjectKeyIdentifier=hash\n' >ending.conf
: >index
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name authority" -keyout "$name.key" -out "$name.csr"
openssl ca -batch -notext -selfsign -config ending.conf -keyfile "$name.key" -in "$name.csr" -out "$name.crt" \
  -startdate "$(date -u -d '-1 hour' +%Y%m%d%H%M%SZ)" -enddate "$(date -u -d "$end" +%Y%m%d%H%M%SZ)"
"#;

/// `end`: as `date` takes it.
fn ending(folder: &Path, name: &str, end: &str) -> Result<()> {
    let mut shell = Command::new("sh");
    let shell = shell.args(["-euc", ENDING]).env("name", name).env("end", end);
    let made = shell.current_dir(folder).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_about_cas_works() -> Result<()> {
    let lab = Builder::standard(&prefix("advice-ca")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let folder = terraform.work();
    make_user_cas(&folder)?;
    let with = |peers: &str, clients: &str, peer_key: &str| -> Result<Configuration> {
        let certificates = format!(
            "{{ peer_ca_certificate = file(\"{peers}.crt\"), client_ca_certificate = file(\"{clients}.crt\") }}"
        );
        let keys = format!(
            "{{ main = {{ peer_private_key = file(\"{peer_key}.key\"), client_private_key = file(\"client.key\") }} }}"
        );
        Ok(Configuration::new(&lab, &HOSTS, ETCD)?
            .cluster("tls", certificates)
            .provider("certificate_authorities", keys))
    };
    let good = with("peer", "client", "peer")?;
    terraform.configure(&good.render())?;
    let night = Night { lab: &lab, terraform };

    // Before there is a cluster.
    night.refused(
        &with("client", "client", "client")?,
        &["have a CA in common", "Use two unrelated CAs"],
    )?;
    night.refused(
        &with("peer", "client", "client")?,
        &[
            "does not match the peer CA",
            "Set it to the private key of that CA, and apply again",
        ],
    )?;
    ending(&folder, "ended", "-1 minute")?;
    night.refused(
        &with("ended", "client", "ended")?,
        &[
            "expired at",
            "Put the certificate of a new CA into tls.peer_ca_certificate, provide its private key",
        ],
    )?;
    night.terraform.write("main.tf", &good.render())?;
    night.terraform.apply()?;
    ctl(&lab, "a1", "put kept yes")?;
    night.is_whole(&HOSTS)?;

    // It is replaced: both keys are needed as long as that takes.
    let next = folder.join("next");
    fs::create_dir(&next)?;
    make_user_cas(&next)?;
    night.refused(
        &with("next/peer", "client", "next/peer")?,
        &["both the old and the new CA, one PEM block after the other"],
    )?;
    let both = "{ main = { peer_private_key = join(\"\\n\", [file(\"peer.key\"), file(\"next/peer.key\")]), client_private_key = file(\"client.key\") } }";
    let replaced = with("next/peer", "client", "next/peer")?;
    night.terraform.write(
        "main.tf",
        &replaced.clone().provider("certificate_authorities", both).render(),
    )?;
    for time in 1..=3 {
        let said = night.terraform.apply().with_context(|| format!("apply {time}"))?;
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        has(
            &said,
            &[
                "Append its private key to the key of the old CA",
                "and apply three times",
            ],
        )?;
    }
    night.is_whole(&HOSTS).context("another authority")?;
    night.leads_out(&replaced, &HOSTS).context("without the old key")
}

/// How long the authorities of `Ending` are good: enough to form a cluster.
const GOOD_FOR: Duration = Duration::from_secs(75);

/// A cluster whose authorities for some kinds end soon.
struct Ending<'a> {
    lab: &'a Lab,
    kinds: &'a [&'a str],
    end: SystemTime,
}

impl<'a> Ending<'a> {
    fn form(lab: &'a Lab, terraform: &Terraform<'_>, kinds: &'a [&'a str]) -> Result<Self> {
        let folder = terraform.work();
        let next = folder.join("next");
        fs::create_dir(&next)?;
        make_user_cas(&folder)?;
        make_user_cas(&next)?;
        for kind in kinds {
            ending(&folder, kind, &format!("+{} seconds", GOOD_FOR.as_secs()))?;
        }
        let end = SystemTime::now() + GOOD_FOR + Duration::from_secs(1);
        let ending = Self { lab, kinds, end };
        terraform.configure(&ending.before()?.render())?;
        terraform.apply()?;
        ctl(lab, "a1", "put kept yes")?;
        Ok(ending)
    }

    fn before(&self) -> Result<Configuration> {
        self.with(str::to_owned)
    }

    fn after(&self) -> Result<Configuration> {
        self.with(|kind| match self.kinds.contains(&kind) {
            true => format!("next/{kind}"),
            false => kind.to_owned(),
        })
    }

    fn with(&self, file: impl Fn(&str) -> String) -> Result<Configuration> {
        let [peer, client] = ["peer", "client"].map(file);
        let certificates =
            format!("{{ peer_ca_certificate = file(\"{peer}.crt\"), client_ca_certificate = file(\"{client}.crt\") }}");
        let keys = format!(
            "{{ main = {{ peer_private_key = file(\"{peer}.key\"), client_private_key = file(\"{client}.key\") }} }}"
        );
        let configuration = Configuration::new(self.lab, &HOSTS, ETCD)?.cluster("tls", certificates);
        Ok(configuration.provider("certificate_authorities", keys))
    }

    fn wait(&self) -> Result<()> {
        within("the authorities end", GOOD_FOR * 2, || Ok(SystemTime::now() > self.end))
    }
}

/// `target`: what is applied alone first.
fn check_expired_user_cas(test: &str, kinds: &[&str], target: Option<&str>) -> Result<()> {
    let lab = Builder::standard(&prefix(test)).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let ending = Ending::form(&lab, &terraform, kinds)?;
    ending.wait()?;
    let night = Night { lab: &lab, terraform };
    let advice = "Put the certificate of a new CA into";
    night.refused(
        &ending.before()?,
        &[
            "expired at",
            advice,
            "provide its private key, and apply",
            "restarts all members at once",
        ],
    )?;
    if let Some(target) = target {
        night.terraform.write("main.tf", &ending.after()?.render())?;
        night.terraform.coded("apply", &[&format!("-target={target}")])?.ok()?;
    }
    night.leads_out(&ending.after()?, &HOSTS)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_an_expired_peer_ca_works() -> Result<()> {
    check_expired_user_cas("ended-peers", &["peer"], None)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_two_expired_cas_works_if_the_cluster_is_applied_first() -> Result<()> {
    check_expired_user_cas("ended-both", &["peer", "client"], Some("etcd_cluster.main"))
}

/// Ten years after the cluster was formed: those that it has made have ended.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn advice_for_expired_generated_cas_works() -> Result<()> {
    let lab = Builder::standard(&prefix("ended-made")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let ending = Ending::form(&lab, &terraform, &["peer", "client"])?;
    // As if it had made them: their keys are in the state.
    let path = terraform.work().join("terraform.tfstate");
    let mut state: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let resources = state["resources"].as_array_mut().context("no resources")?;
    let cluster = resources.iter_mut().find(|one| one["type"] == "etcd_cluster");
    let attributes = &mut cluster.context("no cluster")?["instances"][0]["attributes"];
    attributes["tls"] = Value::Null;
    for kind in ending.kinds {
        let key = fs::read_to_string(terraform.work().join(format!("{kind}.key")))?;
        attributes["certificate_authorities"][kind]["private_key"] = key.into();
    }
    fs::write(&path, serde_json::to_vec(&state)?)?;
    let usual = Configuration::new(&lab, &HOSTS, ETCD)?;
    terraform.write("main.tf", &usual.render())?;
    ending.wait()?;

    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?;
    eprintln!("{}{}", planned.stdout, planned.stderr);
    let said = planned.stdout + &planned.stderr;
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    has(
        &said,
        &["expired at", "Set `tls.ca_rotation` to a new value, and apply"],
    )?;
    let night = Night { lab: &lab, terraform };
    night.leads_out(&usual.cluster("tls", "{ ca_rotation = \"2036\" }"), &HOSTS)
}
