//! The fleet: scripts on the other servers of a cluster, or on all of them.

use std::collections::{BTreeMap, BTreeSet};

use super::etcd_admin::EtcdAdmin;
use crate::membership::member::MemberRefusal;
use crate::membership::member::start::ObservedStart;

/// Runs scripts on the other servers of a cluster. No method fails: an unreachable server is left out. The queries have
/// defaults for callers whose loop never uses them. Each default is the cautious result, with which a loop waits or
/// refuses.
pub trait ClusterServerScripts: EtcdAdmin {
    /// Observes how far the member on `server` has come with its start, and reports that to the user. The default
    /// observes nothing, and is for callers that start no member.
    fn observe_and_report_start(&self, _server: &str) -> impl Future<Output = Option<ObservedStart>> + Send {
        async move { None }
    }

    /// Observes the starts of the members on all servers but `server`, if the cluster has no leader.
    fn observe_starts_of_peers(&self, _server: &str) -> impl Future<Output = BTreeMap<String, ObservedStart>> + Send {
        async move { BTreeMap::new() }
    }

    /// Closes stale peer connections on all servers, since such connections could keep members unhealthy for minutes.
    /// `survey` names the members, if the caller has one.
    fn close_stale_connections(&self, survey: Option<&Self::MemberSurvey>) -> impl Future<Output = ()> + Send;

    /// Makes the other members close their connections to the member that the survey was made for, if that member does
    /// not respond.
    fn disconnect_peers_from_silent_member(&self, survey: &Self::MemberSurvey) -> impl Future<Output = ()> + Send {
        async move {
            self.close_stale_connections(Some(survey)).await;
        }
    }

    /// Returns whether the unhealthy members will stay down: their servers are unreachable, or their services are
    /// stopped and they are not among the given servers, whose members this run starts. Also logs that this member
    /// begins to wait.
    fn unhealthy_members_will_stay_down(
        &self,
        _refusal: &MemberRefusal,
        _starting_servers: &BTreeSet<String>,
    ) -> impl Future<Output = bool> + Send {
        async move { false }
    }

    /// Returns how many of the cluster's initial members have started, including this member.
    fn count_started_initial_members(&self) -> impl Future<Output = usize> + Send {
        async move { 1 }
    }

    /// Returns those of the given servers that have no member, a member that was stopped with its data in place, or a
    /// member that no Terraform object owns.
    fn find_servers_without_needed_member(
        &self,
        _servers: &BTreeSet<String>,
    ) -> impl Future<Output = ServersWithoutNeededMember> + Send {
        async move { ServersWithoutNeededMember::default() }
    }
}

/// The servers that have no member which the configuration still needs.
#[derive(Clone, Debug, Default)]
pub struct ServersWithoutNeededMember {
    pub servers: BTreeSet<String>,
    /// Whether one of these servers has a member that was stopped with its data left in place.
    pub any_member_is_stopped_with_data: bool,
}
