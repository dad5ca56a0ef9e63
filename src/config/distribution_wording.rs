//! The terms and advice in messages that differ between standalone etcd and the etcd that is embedded in k3s.

use crate::host::manual_commands;

/// The `etcdctl` command line that connects to the etcd embedded in k3s on the same server. k3s does not ship
/// `etcdctl`.
const K3S_ETCDCTL_COMMAND: &str = "etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/var/lib/rancher/k3s/server/tls/etcd/server-ca.crt \
    --cert=/var/lib/rancher/k3s/server/tls/etcd/client.crt --key=/var/lib/rancher/k3s/server/tls/etcd/client.key";

/// Whether a cluster's members are standalone etcd or embedded in k3s. The methods return the wording of messages for
/// each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// Standalone etcd, with one service for each member.
    Etcd,
    /// k3s with embedded etcd.
    K3s,
}

impl Distribution {
    pub(crate) fn cluster_noun(self) -> &'static str {
        match self {
            Self::Etcd => "cluster",
            Self::K3s => "k3s cluster",
        }
    }

    pub(crate) fn member_noun(self) -> &'static str {
        match self {
            Self::Etcd => "etcd member",
            Self::K3s => "k3s server",
        }
    }

    pub(crate) fn binary_name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::K3s => "k3s",
        }
    }

    /// What a message calls the process on a server, at the start of a sentence.
    pub(crate) fn sentence_subject_for_process(self) -> &'static str {
        match self {
            Self::Etcd => "The member",
            Self::K3s => "k3s",
        }
    }

    /// The Terraform resource type of the cluster.
    pub fn cluster_resource_type(self) -> &'static str {
        match self {
            Self::Etcd => "etcd_cluster",
            Self::K3s => "etcd_k3s_cluster",
        }
    }

    /// A reference to the guide that explains how to get renamed data back.
    pub fn recovery_guide_reference(self) -> &'static str {
        match self {
            Self::Etcd => "the guide \"Undo a destroy\"",
            Self::K3s => "the guide \"k3s operations\"",
        }
    }

    /// The Terraform resource type of a member.
    pub fn member_resource_type(self) -> &'static str {
        match self {
            Self::Etcd => "etcd_member",
            Self::K3s => "etcd_k3s_server",
        }
    }

    pub(crate) fn certificate_renewal_advice(self) -> &'static str {
        match self {
            Self::Etcd => {
                "`terraform apply` renews the certificates first, which needs no restart, and then makes all other changes."
            }
            Self::K3s => {
                "k3s renews the certificates when it starts. `terraform apply` restarts k3s on each server whose certificates have expired."
            }
        }
    }

    pub(crate) fn lost_servers_advice(self) -> &'static str {
        match self {
            Self::Etcd => "If servers are permanently lost, see the guide \"Recover from quorum loss\".",
            Self::K3s => {
                "If servers are permanently lost, see \"Recover from quorum loss\" in the guide \"k3s operations\"."
            }
        }
    }

    /// The `etcdctl` command with which root on a server reaches the local member.
    pub(crate) fn etcdctl_command(self) -> &'static str {
        match self {
            Self::Etcd => "etcdctl-<cluster>",
            Self::K3s => K3S_ETCDCTL_COMMAND,
        }
    }

    /// The shell command that stops a member of the cluster with this name.
    pub(crate) fn stop_member_command(self, cluster: &str) -> String {
        match self {
            Self::Etcd => manual_commands::stop_on_any_init_system(&format!("etcd-{cluster}")),
            Self::K3s => manual_commands::stop("k3s"),
        }
    }

    /// Advice on how to disarm the CORRUPT alarm.
    pub(crate) fn disarm_corrupt_alarm_advice(self) -> String {
        match self {
            Self::Etcd => "the action etcd_disarm_alarms with corrupt = true".to_owned(),
            Self::K3s => format!("install etcdctl on a server, and run as root: {K3S_ETCDCTL_COMMAND} alarm disarm"),
        }
    }

    pub(crate) fn full_database_advice(self) -> String {
        match self {
            Self::Etcd => "see the guide \"Repair a full or corrupt database\".".to_owned(),
            Self::K3s => format!(
                "k3s frees space and disarms the alarm when it starts. Run `{}` on one server at a time.",
                manual_commands::restart("k3s")
            ),
        }
    }
}
