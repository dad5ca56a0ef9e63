//! The schema of `etcd_k3s_cluster`.

use crate::plugin::schema::{Attribute, Schema};
use crate::shared::k3s::model;
use crate::shared::linking;
use crate::shared::model::cluster::text_map;
use crate::shared::model::timeouts;

/// The schema.
pub(super) fn schema() -> Schema {
    let mut attributes = model::shared_attributes();
    for attribute in &mut attributes {
        attribute.requires_replace = attribute.name == "name";
    }
    let computed = |attribute: Attribute| attribute.computed().use_state();
    attributes.extend([
        Attribute::string("pool").default(model::POOL).describe(
            "Addresses for members whose servers' private addresses are not unique. Nothing else in your networks may use them. \
             Default: `100.64.77.0/24`.",
        ),
        Attribute::string("token").or_computed().use_state().sensitive().describe(
            "The secret that servers and agents join with. Default: random. To change it later, run `k3s token rotate` first.",
        ),
        Attribute::string("token_wo").write_only().sensitive().describe(
            "The same, never stored; every `etcd_k3s_server` needs it too then (Terraform 1.11 and later).",
        ),
        model::ports_attribute("join_ports").describe(
            "Ports at which public addresses of the own network are translated to private ones. This is for routers without hairpin. Default: \
             `[6443]`; RKE2 has 9345 too.",
        ),
        Attribute::string("service").default("k3s.service").describe(
            "The service that starts after the addresses are set at boot. Default: `k3s.service`.",
        ),
        computed(Attribute::string("id")).describe("The cluster's random ID."),
        Attribute::bool("deletion_protection").describe(
            "Whether a plan that destroys the cluster is refused. Set it to false and apply before `terraform destroy`. Default: false.",
        ),
        text_map("addresses").computed().describe(
            "The address of every server's etcd member, the same on every server. It does not change, since etcd has stored it. None with a \
             `datastore`.",
        ),
        text_map("rules").computed().describe(
            "A digest of the nftables rules that are active on each server. It changes if the rules do, and is empty if none are active.",
        ),
        linking::attribute("links"),
        text_map("urls").computed().describe("The URL of each server for agents, `kubectl` and servers of other networks. A server that is `outbound_only` has none."),
        computed(Attribute::string("founding")).describe(
            "The state of its founding at the last change of the cluster. `prepared`: a server had the permit, and a plan asks the servers whether \
             it has used it. `founded`: a server had data. `stranded`: a refresh saw that the permit is gone and no server ever got data. Then \
             the next apply issues a new permit.",
        ),
        timeouts::attribute(&[
            ("create", "How long to wait for servers. Default: `1m`."),
            ("update", "How long to wait for servers. Default: `1m`."),
            ("delete", "How long to wait for servers. Default: `20s`."),
        ]),
    ]);
    Schema {
        version: 1,
        description: "A k3s cluster whose embedded etcd spans networks. It has the token, an address for every member, and on each server a \
         translation of these addresses.",
        attributes,
    }
}
