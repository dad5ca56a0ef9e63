//! Kubernetes' Node of each server: its InternalIP, and the name of its etcd member.

use std::net::UdpSocket;

use anyhow::{Context, Result, ensure};

use crate::{Options, SERVER, etcd};

fn stored(object: &str) -> Result<Option<(String, String)>> {
    let text = etcd::local(&["get", "--print-value-only", &format!("/stand-in/{object}")])?;
    Ok(text
        .trim()
        .split_once(' ')
        .map(|(address, member)| (address.to_owned(), member.to_owned())))
}

/// The network policy controller reads the Node before the kubelet has renewed its address.
pub(crate) fn register(options: &Options, node: &str, own: &str) -> Result<()> {
    if options.one("disable-agent") == Some("true") {
        return Ok(());
    }
    let is_stale = stored(&format!("node/{node}"))?
        .is_some_and(|(address, _)| address != own && UdpSocket::bind((address, 0)).is_err());
    ensure!(
        !is_stale || options.one("disable-network-policy") == Some("true"),
        "level=fatal the network policy controller finds no interface with the Node's address"
    );
    let member = std::fs::read_to_string(format!("{SERVER}/db/etcd/name"))?;
    etcd::local(&["put", &format!("/stand-in/node/{node}"), &format!("{own} {member}")]).map(drop)
}

/// `get` prints the InternalIP of a Node. `delete` of a Node also removes the member that it names.
pub(crate) fn kubectl(arguments: &[String]) -> Result<()> {
    let object = arguments.get(2).context("no object")?;
    let node = if object.starts_with("node/") {
        stored(object)?
    } else {
        None
    };
    if arguments[1] == "get" {
        print!("{}", node.unwrap_or_default().0);
        return Ok(());
    }
    etcd::local(&["del", &format!("/stand-in/{object}")])?;
    let Some((address, member)) = node else { return Ok(()) };
    let list = etcd::local(&["member", "list"])?;
    let listed = list
        .lines()
        .find(|line| line.contains(&format!(" {member}, https://{address}:")));
    match listed.and_then(|line| line.split(',').next()) {
        Some(id) => etcd::local(&["member", "remove", id]).map(drop),
        None => Ok(()),
    }
}
