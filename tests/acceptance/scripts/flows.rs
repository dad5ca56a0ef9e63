//! Golden files of the flows that other tests run, so they need no lab of their own. Each flow names only scripts that
//! always run. Retries, the leader and the order of Terraform's calls decide about other scripts, which are left out.

use anyhow::{Context, Result};
use etcd_lab::Lab;
use tempfile::TempDir;

use super::{Sent, parts, sent, without_chance};
use crate::harness::terraform::Terraform;

/// The name of a golden file, and its scripts.
pub(crate) struct Flow(&'static str, &'static [Step]);

/// The first script with this title and this text in it, on one of these hosts.
struct Step {
    hosts: &'static [&'static str],
    title: &'static str,
    containing: &'static str,
}

const fn on(hosts: &'static [&'static str], title: &'static str) -> Step {
    Step { hosts, title, containing: "" }
}

impl Step {
    const fn containing(self, containing: &'static str) -> Self {
        Self { containing, ..self }
    }
}

pub(crate) const K3S: [Flow; 4] = [
    Flow(
        "k3s-1-found",
        &[
            on(&["a1"], "observing the server"),
            on(&["a1"], "putting addresses into place"),
            on(&["a1"], "looking for k3s").containing("\nwanted=/"),
            on(&["a1"], "comparing k3s' version and token"),
            on(&["a1"], "removing the bootstrap permit"),
            // Terraform decides which server comes first.
            on(&["a1", "a2"], "starting k3s").containing("founding-permit.$$.new"),
            on(&["a1"], "waiting for k3s").containing("ready.sh"),
            on(&["a1"], "noting that k3s runs"),
        ],
    ),
    Flow(
        "k3s-2-join",
        &[
            on(&["b1"], "putting addresses into place"),
            on(&["a1"], "reading k3s' certificate for etcd"),
            on(&["b1"], "starting k3s"),
        ],
    ),
    Flow("k3s-3-leave", &[on(&["b1"], "keeping k3s from joining by itself"), on(&["b1"], "taking k3s off the server")]),
    Flow(
        "k3s-4-destroy",
        &[
            // One of the two may leave the cluster before the other one stops.
            on(&["a1", "a2"], "taking k3s off the server").containing("rest_k3s \"$cluster\""),
            on(&["a1"], "taking the cluster off the server"),
        ],
    ),
];

pub(crate) const ADOPT: Flow = Flow(
    "adopt",
    &[
        on(&["b1"], "looking at the member's previous service"),
        on(&["b1"], "looking at the member's data directory"),
        on(&["b1"], "reading the CA certificates"),
        on(&["b1"], "adopting the member from its previous service"),
        // These two run for each other member, in any order.
        on(&["a1"], "dialing the member by its name").containing("name=b1."),
        on(&["a1"], "closing connections to the member").containing("203.0.113.21 "),
        on(&["b1"], "noting that the member was adopted"),
        on(&["b1"], "noting that the member stays with its own service"),
    ],
);

/// The first initial member is a2. The others wait for a measured time before they start.
pub(crate) const RESTORE: Flow = Flow(
    "restore",
    &[
        on(&["a2"], "making room for the snapshot"),
        on(&["a2"], "writing the peers' addresses into _etc_hosts"),
        on(&["a2"], "installing the member"),
    ],
);

pub(crate) const RECOVER: Flow = Flow(
    "recover",
    &[
        on(&["a1"], "checking the member's data"),
        on(&["a1"], "replaying the survivor's raft log"),
        on(&["a1"], "turning the survivor's data into a single-member cluster"),
    ],
);

pub(crate) const RECOVER_OTHERS: Flow =
    Flow("recover-others", &[on(&["b2"], "stopping the member of the old cluster")]);

/// Prefixes of numbers to replace with a placeholder. The number after each differs between runs, and
/// [`without_chance`] does not recognize it.
const VARYING: [&str; 8] = [
    // The provider measures the network.
    "\nheartbeat-interval: ",
    "\nelection-timeout: ",
    // Process IDs.
    "\nmain=",
    "\nprocess=",
    // A snapshot's size, and its storage version, which etcd writes some time after its start.
    "\nneeded=",
    "\nminor=",
    // The checksum in a token of k3s, and the server to join through.
    " K10",
    "'server: https://",
];

fn without_varying(text: &str) -> String {
    VARYING.iter().fold(text.to_owned(), |text, before| {
        let mut pieces = text.split(before);
        let first = pieces.next().unwrap_or_default().to_owned();
        pieces.fold(first, |kept, piece| {
            let rest = piece.trim_start_matches(|c: char| c.is_ascii_hexdigit() || c == '.');
            format!("{kept}{before}<number>{rest}")
        })
    })
}

/// Puts placeholders for a host's name and addresses in k3s' configuration.
fn without_host(lab: &Lab, host: &str, text: &str) -> Result<String> {
    let public = lab.public_address(host)?.context("no public address")?;
    Ok(text
        .replace(&format!("\"{host}\""), "\"<host>\"")
        .replace(&format!("\"{}\"", lab.private_address(host)?), "\"<private address>\"")
        .replace(&format!("\"{public}\""), "\"<public address>\""))
}

impl Step {
    fn render(&self, lab: &Lab, all: &[Sent], parts: &[(String, String)]) -> Result<String> {
        let heading = format!("{}: {}", self.hosts.join(" or "), self.title);
        for script in all.iter().filter(|script| script.title == self.title) {
            let Some(host) = script.host(lab, self.hosts)? else {
                continue;
            };
            let text = script.text(parts)?;
            if text.contains(self.containing) {
                let mut text = without_chance(&without_varying(&text));
                if self.hosts.len() > 1 {
                    text = without_host(lab, host, &text)?;
                }
                return Ok(format!("=== {heading}\n{text}\n"));
            }
        }
        anyhow::bail!("the provider sent no script {heading:?} with {:?}", self.containing)
    }
}

/// All scripts that the provider sends for one Terraform.
pub(crate) struct Recording(TempDir);

impl Recording {
    pub(crate) fn start(terraform: &mut Terraform<'_>) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        terraform.set_environment("ACCEPTANCE_SCRIPTS", &dir.path().display().to_string());
        Ok(Self(dir))
    }

    /// Compares the recorded scripts with the golden files of `flows`. Only one test may call this for a flow, since
    /// the variations of a test send other scripts.
    pub(crate) fn compare(&self, lab: &Lab, flows: &[Flow]) -> Result<()> {
        // A provider of the release profile records nothing.
        if std::env::var_os("ACCEPTANCE_PROVIDER").is_some() && sent(self.0.path())?.is_empty() {
            return Ok(());
        }
        super::every_variable_is_set(self.0.path())?;
        // The golden files have the paths and options of one version.
        if crate::harness::etcd_version::TESTED_ETCD_VERSION != crate::harness::etcd_version::README_ETCD_VERSION {
            return Ok(());
        }
        let (all, parts) = (sent(self.0.path())?, parts()?);
        for Flow(name, steps) in flows {
            let texts = steps.iter().map(|step| step.render(lab, &all, &parts));
            super::compare(name, &texts.collect::<Result<String>>().context(*name)?);
        }
        Ok(())
    }
}

#[test]
fn short_numbers_that_vary_are_replaced() {
    let text =
        "a=1\nprocess=812\nminor=' &&\nput_text t K10ab12::server:x &&\nput_text p 'server: https://10.0.0.11:6443'\n";
    assert_eq!(
        without_varying(text),
        "a=1\nprocess=<number>\nminor=<number>' &&\nput_text t K10<number>::server:x &&\nput_text p 'server: https://<number>:6443'\n"
    );
}
