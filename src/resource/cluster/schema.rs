//! The schema of `etcd_cluster`.

use super::{failure_domains, measured, preflight, recovering, restoring};
use crate::plugin::schema::{Attribute, Schema, Type};
use crate::shared::linking;
use crate::shared::model::cluster as model;
use crate::shared::model::timeouts;

/// The schema.
pub(super) fn schema() -> Schema {
    let mut attributes = model::shared_attributes();
    if let Some(name) = attributes.iter_mut().find(|attribute| attribute.name == "name") {
        name.requires_replace = true;
    }
    attributes.extend([
        Attribute::string("token").or_computed().use_state().describe(
            "Sets it apart from every other cluster: etcd's `initial-cluster-token`. Default: random.",
        ),
        Attribute::string("domain").or_computed().use_state().requires_replace().describe(
            "The domain of its members' names, which only its own servers know. Default: `<name>.etcd.internal`.",
        ),
        Attribute::number("heartbeat_interval").or_computed().use_state().describe(
            "etcd's heartbeat interval in ms. Default: the longest round trip between servers that the preflight measured, 100 at \
             least.",
        ),
        Attribute::number("election_timeout").or_computed().use_state().describe(
            "etcd's election timeout in ms. Default: ten times the longest round trip between servers that the preflight \
             measured, 1000 at least.",
        ),
        Attribute::bool("deletion_protection").describe(
            "Whether a plan that destroys the cluster is refused. Set it to false and apply before `terraform destroy`. Default: false.",
        ),
        preflight::attribute(),
        restoring::attribute(),
        recovering::attribute(),
        restoring::computed(),
        Attribute::string("id").computed().use_state().describe("The name."),
        Attribute::map_of("members", vec![
            Attribute::string("peer_url").computed().describe("The peer URL of its member, the same everywhere."),
            Attribute::string("client_url").computed().describe("The client URL of its member."),
            Attribute::string("peers")
                .computed()
                .describe("The address that it uses for each server, as its /etc/hosts has it, such as `a1 10.0.0.11, b1 203.0.113.21`."),
            Attribute::string("initial_cluster")
                .computed()
                .describe("Its own `initial-cluster`: the peer URLs with the addresses that it uses."),
        ])
        .computed()
        .use_state()
        .describe("Each server's view, by the server's name."),
        failure_domains::attribute(),
        linking::attribute("links"),
        Attribute::list("founders", Type::String)
            .computed()
            .use_state()
            .describe("The servers that found the cluster together. None for a cluster that was made by other means."),
        Attribute::string("adopted_from").computed().use_state().describe(
            "The service that ran its members before this provider took them over, such as `etcd.service`. Null for a cluster \
             that this provider made.",
        ),
        Attribute::string("founding").computed().use_state().describe(
            "The state of its founding at the last change of the cluster. `prepared`: every server had its permit, and a plan asks the servers \
             whether the members have used it. `founded`: a quorum had data. `stranded`: a refresh saw that the permits are gone and no server \
             ever got data. Then the next apply issues new permits.",
        ),
        Attribute::object("certificate_authorities", model::authority_attributes(false))
            .computed()
            .use_state()
            .describe("Its certificate authorities. Private keys that it made itself are kept here and nowhere else."),
        Attribute::string("rotation").computed().describe(
            "How far the authorities have been replaced. `trusting`: members start to trust both. `trusted`: all do. `issuing`: the new ones start \
             to issue the certificates. `issued`: they have issued all. Null if nothing is being replaced.",
        ),
    ]);
    attributes.extend(measured::attributes());
    attributes.extend([timeouts::attribute(&[
        ("create", "How long to wait for servers. Default: `1m`."),
        ("update", "How long to wait for servers. Default: `1m`."),
        ("delete", "How long to wait for servers. Default: `20s`."),
    ])]);
    Schema {
        version: 1,
        description: "An etcd cluster: its identity, its certificate authorities, and the addresses that each server uses for the others. The \
                      provider writes these into their /etc/hosts.",
        attributes,
    }
}
