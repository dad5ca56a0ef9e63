//! Kubernetes' Node of each server: its InternalIP, the name of its etcd member, and its finalizer.

use std::net::UdpSocket;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};

use crate::{Options, SERVER_DIR, etcd};

/// The lease of k3s' controller, which may have run on the server that is gone. The next controller takes over when it
/// ends.
const CONTROLLER_LEASE: Duration = Duration::from_secs(45);
/// While this file exists, the server's API server does not respond.
const API_DOWN_FILE: &str = "/run/stand-in-api-down";

fn datastore_value(key: &str) -> Result<String> {
    Ok(etcd::local_etcdctl(&["get", "--print-value-only", &format!("/stand-in/{key}")])?.trim().to_owned())
}

fn node_address_and_member(object: &str) -> Result<Option<(String, String)>> {
    let text = datastore_value(object)?;
    Ok(text.split_once(' ').map(|(address, member)| (address.to_owned(), member.to_owned())))
}

/// Records this server's Node. As in k3s, the network policy controller reads the Node before the kubelet has renewed
/// its address.
pub(crate) fn register_node(options: &Options, node: &str, own: &str) -> Result<()> {
    if options.last_value("disable-agent") == Some("true") {
        return Ok(());
    }
    let is_stale = node_address_and_member(&format!("node/{node}"))?
        .is_some_and(|(address, _)| address != own && UdpSocket::bind((address, 0)).is_err());
    ensure!(
        !is_stale || options.last_value("disable-network-policy") == Some("true"),
        "level=fatal the network policy controller finds no interface with the Node's address"
    );
    let member = std::fs::read_to_string(format!("{SERVER_DIR}/db/etcd/name"))?;
    etcd::local_etcdctl(&["put", &format!("/stand-in/node/{node}"), &format!("{own} {member}")]).map(drop)
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Removes each deleted Node whose time has come, and the member that it names by then.
pub(crate) fn finalize_deleted_nodes() -> Result<()> {
    let deleted = etcd::local_etcdctl(&["get", "--prefix", "/stand-in/deleted/"])?;
    let lines: Vec<&str> = deleted.lines().collect();
    for [key, due] in lines.as_chunks().0 {
        let object = key.trim_start_matches("/stand-in/deleted/");
        if now() < Duration::from_secs(due.parse()?) {
            continue;
        }
        if let Some(id) = member_id_of_node(object)? {
            etcd::local_etcdctl(&["member", "remove", &id])?;
        }
        etcd::local_etcdctl(&["del", &format!("/stand-in/{object}")])?;
        etcd::local_etcdctl(&["del", key])?;
    }
    Ok(())
}

fn member_id_of_node(object: &str) -> Result<Option<String>> {
    let Some((address, member)) = node_address_and_member(object)? else {
        return Ok(None);
    };
    let list = etcd::local_etcdctl(&["member", "list"])?;
    let listed = list.lines().find(|line| line.contains(&format!(" {member}, https://{address}:")));
    Ok(listed.and_then(|line| line.split(',').next()).map(str::to_owned))
}

/// `get` prints the InternalIP of a Node, and whether it is being deleted. `delete` of a Node leaves the rest to
/// [`finalize_deleted_nodes`].
pub(crate) fn kubectl(arguments: &[String]) -> Result<()> {
    ensure!(!std::fs::exists(API_DOWN_FILE)?, "The connection to the server 127.0.0.1:6443 was refused");
    let object = arguments.get(2).context("no object")?;
    let node = if object.starts_with("node/") { node_address_and_member(object)? } else { None };
    let deleted = format!("deleted/{object}");
    match (arguments[1].as_str(), node) {
        ("get", None) => {}
        ("get", Some((address, _))) => print!("{address} deleted={}", datastore_value(&deleted)?),
        (_, None) => drop(etcd::local_etcdctl(&["del", &format!("/stand-in/{object}")])?),
        (_, Some(_)) => {
            // A server that is still a member keeps its lease, or leaves it to another one at once.
            let delay = if member_id_of_node(object)?.is_some() { Duration::ZERO } else { CONTROLLER_LEASE };
            if datastore_value(&deleted)?.is_empty() {
                etcd::local_etcdctl(&["put", &format!("/stand-in/{deleted}"), &(now() + delay).as_secs().to_string()])?;
            }
            let has = |flag: &str| arguments.iter().any(|one| one == flag);
            let began = Instant::now();
            while !has("--wait=false") && !datastore_value(&deleted)?.is_empty() {
                ensure!(
                    !has("--timeout=25s") || began.elapsed().as_secs() < 25,
                    "timed out waiting for the condition on {object}"
                );
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    }
    Ok(())
}
