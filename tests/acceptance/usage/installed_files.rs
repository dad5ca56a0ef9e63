//! The page "What is installed on a server" names all that members with every feature install.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec, Site};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::etcd_version::VERSION_WITH_ANY_SOURCE;
use crate::harness::observe::run_on;
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, credentials_hcl};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;
use crate::networks::outbound::{outbound_only_host, relay_host};

const HOW_IT_WORKS_PAGE: &str = include_str!("../../../docs/guides/how-it-works.md");
const HOSTS: [&str; 4] = ["a1", "b1", "c1", "d1"];

/// The users, units and paths of a host. The system's own files and the links that enable units are left out.
const LIST_INSTALLED_SCRIPT: &str = r"
cut -d: -f1 /etc/passwd
find /etc /usr /opt /var/lib /var/log -xdev \( -path /var/lib/systemd -o -path /var/lib/private -o -path /var/log/journal \
  -o -name '*.wants' -o -path '/etc/*-' -o -path /etc/.pwd.lock \) -prune -o -print | sed 's|^/etc/systemd/system/||'
";

fn installed_names(lab: &Lab) -> Result<BTreeSet<String>> {
    let all = HOSTS.iter().map(|host| run_on(lab, host, LIST_INSTALLED_SCRIPT));
    let all = all.collect::<Result<Vec<_>>>()?;
    Ok(all.iter().flat_map(|text| text.lines()).map(str::to_owned).collect())
}

/// The names in the page's code spans, with `*` for a placeholder. A lone `.service` means the service of the unit
/// before it.
fn documented_names() -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    let section = HOW_IT_WORKS_PAGE.split("\n## ").find(|text| text.starts_with("Installed files\n"));
    for span in section.unwrap_or_default().split('`').skip(1).step_by(2) {
        let parts: Vec<&str> = span.split(['<', '>']).step_by(2).collect();
        let unit = names.last().and_then(|last| last.rsplit_once('.'));
        let name = match unit {
            Some((stem, _)) if span == ".service" => format!("{stem}.service"),
            _ => parts.join("*"),
        };
        names.push(name);
    }
    names
}

/// Whether `name` from the page covers the installed item `found`. A directory covers the directories above it and
/// everything below it, and a unit's instance covers its template.
fn name_covers(name: &str, found: &str) -> bool {
    let name = name.replace("@main.", "@.");
    let (start, end) = name.split_once('*').unwrap_or((&name, ""));
    let found = found.replace("@main.", "@.");
    name == found
        || name.starts_with(&format!("{found}/"))
        || name.ends_with('/') && found.starts_with(start)
        || name.contains('*') && found.starts_with(start) && found.ends_with(end)
}

#[test]
fn the_page_names_all_that_members_install() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("installed"))
        .only_hosts(&["a1"])
        .with_site(Site::new("D", [10, 0, 0, 1], 24, [203, 0, 113, 40]))
        .with_host(outbound_only_host("b1", "B", 11))
        .with_host(relay_host())
        .with_host(outbound_only_host("d1", "D", 11))
        .start()?;
    let store = S3Server::start(&lab)?;
    let address = lab.public_address("a1")?.context("no address")?;
    for host in HOSTS {
        run_on(&lab, host, &format!("echo {address} a1.example.net >>/etc/hosts"))?;
    }
    let before = installed_names(&lab)?;
    let mut configuration = Configuration::new(&lab, &HOSTS, VERSION_WITH_ANY_SOURCE)?
        .with_server("a1", "public_address", hcl_string("a1.example.net"))
        .with_server("a1", "ssh", format!("{{ host = \"{address}\" }}"))
        .with_member("snapshots", store.snapshots_hcl(&credentials_hcl(SECRET_ACCESS_KEY)))
        .with_member("metrics", "{}")
        .with_member("tcp_retries2", "5");
    for (host, port) in [("b1", "2390"), ("d1", "2391")] {
        configuration = configuration.with_server(host, "outbound_only", "true").with_server(host, "peer_port", port);
    }
    Terraform::new(&lab, "1.15")?.converge(&configuration.render())?;

    let (after, names) = (installed_names(&lab)?, documented_names());
    let new: Vec<&String> = after.difference(&before).collect();
    for unit in ["etcd-reach-", "etcd-look-up@", "etcd-snapshot-copy@"] {
        ensure!(new.iter().any(|found| found.starts_with(unit)), "no {unit}: {new:#?}");
    }
    let is_missing = |found: &&String| !names.iter().any(|name| name_covers(name, found));
    let missing: Vec<&String> = new.into_iter().filter(is_missing).collect();
    ensure!(missing.is_empty(), "installed-files.md lacks {missing:#?}");
    Ok(())
}
