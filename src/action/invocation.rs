//! One invocation of an action: its cluster, its connections and its deadline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use crate::etcd::api::Status;
use crate::etcd::lock::Lock;
use crate::etcd::version::Version;
use crate::membership::member_list::MemberList;
use crate::membership::upkeep::{Member, Says};
use crate::plugin::block::Progress;
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Attribute;
use crate::plugin::value::{Value, from_value};
use crate::reconcile::limits::Limits;
use crate::reconcile::ports::Admin;
use crate::reconcile::session::Session;
use crate::reconcile::upkeep::Obstacle;
use crate::shared::members::borrowing::borrow;
use crate::shared::members::etcd_client::EtcdClient;
use crate::shared::members::leaving::try_to_hand_over;
use crate::shared::members::survey::{QUESTION, Survey, survey_as};
use crate::shared::members::turn::take_lock;
use crate::shared::model::cluster::{self as model, ClusterModel};
use crate::shared::model::mocked::without_mocked_ports;
use crate::shared::model::timeouts;
use crate::shared::refusals::Code;
use crate::shared::schema::cluster::inputs_of_clients;
use crate::shared::servers::connections::Connections;
use crate::topology::Topology;

const TIMEOUT: Duration = Duration::from_secs(600);
/// How long the new leader may take to show.
const SHOWS: Duration = Duration::from_secs(30);

attributes! {
    /// The attributes that actions share. Private keys have no place in `cluster`, so Terraform drops them.
    pub(super) struct Common as COMMON {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested(inputs_of_clients())],
        // Only some actions have it, and each describes it.
        servers: Vec<String>,
        /// How long all of it may take, from `1s` to `7d`. Default: `10m`.
        timeout: String [check(timeouts::check)],
    }
}

/// The attributes of an action, with its own ones.
pub(super) fn attributes_with(own: Vec<Attribute>) -> Vec<Attribute> {
    [
        vec![COMMON.cluster().attribute()],
        own,
        vec![COMMON.timeout().attribute()],
    ]
    .concat()
}

/// Checks what is known of a configuration.
pub(super) fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let cluster = without_mocked_ports(config.get(COMMON.cluster()));
    model::topology(&cluster, &COMMON.cluster().to_path(), &mut diagnostics);

    if let (Some(known), Some(named)) = (config.known(COMMON.cluster().servers()), config.known(COMMON.servers())) {
        for name in named.iter().filter_map(Value::as_str) {
            if !known.contains_key(name) {
                let known = known.keys().cloned().collect::<Vec<_>>().join(", ");
                let detail = format!("The cluster has no server {name:?}. It has: {known}.");
                diagnostics.push(Diagnostic::error("No such server", detail).at(COMMON.servers()));
            }
        }
    }
    diagnostics
}

/// One run of an action on a cluster.
pub(super) struct Invocation<'a> {
    pub connections: &'a Connections,
    pub model: ClusterModel,
    pub topology: Topology,
    pub deadline: Instant,
}

impl<'a> Invocation<'a> {
    /// The one of a configuration.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub(super) fn of(connections: &'a Connections, config: &Value) -> Result<Self, Diagnostics> {
        let mut diagnostics = Diagnostics::new();
        let topology = model::topology_in(config, COMMON.cluster(), &mut diagnostics);
        let unread = |text: String| Diagnostic::error("The cluster can't be read", text).at(COMMON.cluster());
        let model =
            from_value::<ClusterModel>(config.get(COMMON.cluster())).map_err(|error| unread(error.to_string()))?;
        let Some(topology) = topology else {
            if !diagnostics.has_errors() {
                diagnostics.push(unread(
                    "Some of its values are not known yet. Apply the cluster first.".to_owned(),
                ));
            }
            return Err(diagnostics);
        };
        let deadline = Instant::now() + timeouts::read(config, COMMON.timeout(), TIMEOUT)?;
        Ok(Self {
            connections,
            model,
            topology,
            deadline,
        })
    }

    /// Talks to its members, with a certificate that one of its servers lends.
    ///
    /// # Errors
    /// If none was reached.
    pub(super) async fn etcd_client(&self) -> Result<EtcdClient<'_>, Diagnostic> {
        let within = QUESTION * 3;
        borrow(self.connections, &self.model, &self.topology, within)
            .await
            .map_err(|why| {
                self.trouble(
                    "can't be asked",
                    format!("No server of the cluster gave this action access to etcd: {why}."),
                )
            })
            .map_err(|error| error.coded(Some(Code::ActionUnreached.into())))
    }

    /// Asks all members at once.
    ///
    /// # Errors
    /// If there is no quorum.
    pub(super) async fn survey(&self, etcd_client: &EtcdClient<'_>) -> Result<Survey, Diagnostic> {
        let survey = survey_as(etcd_client, "", None, &self.topology).await;
        survey.ok_or_else(|| self.explain(Obstacle::NoQuorum))
    }

    /// Connects to the members, for the loops of [`crate::reconcile::upkeep`].
    ///
    /// # Errors
    /// If no server was reached.
    pub(super) async fn members<'s>(&'s self, progress: &'s Progress) -> Result<Members<'s>, Diagnostic> {
        Ok(Members {
            invocation: self,
            etcd_client: self.etcd_client().await?,
            session: self.connections.session(self.model.token()),
            limits: self.connections.limits(self.deadline).map_err(|_| self.stopped())?,
            progress,
        })
    }

    /// The error for an action that ended early.
    pub(super) fn explain(&self, obstacle: Obstacle<Diagnostic>) -> Diagnostic {
        let code = obstacle.code();
        let error = match obstacle {
            Obstacle::NoQuorum => self.trouble(
                "has no quorum",
                "No member of a quorum answers, so nothing was changed. `data \"etcd_cluster_status\"` shows the state of each member.",
            ),
            Obstacle::Late(error) => self.busy(&error),
            Obstacle::Stopped => self.stopped(),
            Obstacle::Refused(name, refusal) => self.trouble("was not restarted completely", format!("The member on {name}: {refusal}.")),
            Obstacle::Unfinished(name) => {
                let detail = format!(
                    "An earlier change of the cluster was interrupted. Finish it before {name} is restarted: run `terraform apply`, then this action."
                );
                self.trouble("was not restarted completely", detail)
            }
            Obstacle::Unsafe(why) => self.trouble("was not defragmented completely", format!("{why}.")),
            Obstacle::Step(error) => error,
        };
        error.coded(Some(code))
    }

    fn busy(&self, error: &dyn std::fmt::Display) -> Diagnostic {
        self.trouble("is being changed", format!("Nothing was done: {error}."))
    }

    /// The servers that are named in `servers`, or all.
    pub(super) fn wanted(&self, config: &Value) -> BTreeSet<String> {
        match config.known(COMMON.servers()) {
            Some(named) => named.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            None => self.model.servers.keys().cloned().collect(),
        }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(super) fn trouble(&self, what: &str, detail: impl Into<String>) -> Diagnostic {
        Diagnostic::error(format!("Cluster {} {what}", self.model.name), detail).at(COMMON.cluster())
    }

    pub(super) fn stopped(&self) -> Diagnostic {
        self.trouble(
            "has an unfinished action",
            "Stopped on request. Completed steps stay. Invoke the action again.",
        )
        .coded(Some(Obstacle::<Diagnostic>::Stopped.code()))
    }
}

/// The members of the cluster, as the backend of [`crate::reconcile::upkeep`]. Each action adds its own operations.
pub(super) struct Members<'a> {
    pub invocation: &'a Invocation<'a>,
    pub etcd_client: EtcdClient<'a>,
    pub session: Arc<Session>,
    pub limits: Limits,
    pub progress: &'a Progress,
}

#[async_trait]
impl Admin for Members<'_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = Diagnostic;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, Diagnostic> {
        let topology = &self.invocation.topology;
        Ok(survey_as(&self.etcd_client, own.unwrap_or_default(), None, topology).await)
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.list.clone()
    }

    async fn lock(&self, survey: &Survey, limits: &Limits) -> Result<Lock, Diagnostic> {
        take_lock(survey, limits.deadline)
            .await
            .map_err(|error| self.invocation.busy(&error))
    }

    async fn move_leader(&self, survey: &Survey) {
        try_to_hand_over(Some(&self.etcd_client), survey).await;
    }
}

impl Members<'_> {
    /// Hands the leadership to this member, and waits until it has it.
    pub(super) async fn transfer_leadership(&self, seen: &Survey, id: u64) -> Result<(), Diagnostic> {
        let (invocation, etcd_client) = (self.invocation, &self.etcd_client);
        let (from, name) = (name_of(seen, seen.leader), name_of(seen, id));
        let failed = |why: String| {
            invocation.trouble(
                "did not get a new leader",
                format!("{from} did not hand over to {name}: {why}."),
            )
        };
        // Only the leader accepts the request.
        let leading = etcd_client
            .to(&from, QUESTION)
            .await
            .map_err(|error| failed(error.to_string()))?;
        // The request may time out and still succeed. So only the status counts.
        let asked = leading.move_leader(id, QUESTION).await;
        let successor = etcd_client
            .to(&name, QUESTION)
            .await
            .map_err(|error| failed(error.to_string()))?;
        let until = invocation.deadline.min(Instant::now() + SHOWS);
        loop {
            let status = successor.status(QUESTION).await;
            if status.as_ref().is_ok_and(|status| status.leader == id) {
                return Ok(());
            }
            if let Err(error) = &asked
                && Instant::now() + Duration::from_secs(1) >= until
            {
                return Err(failed(error.to_string()));
            }
            if Instant::now() >= until {
                return Err(failed("it does not lead yet".to_owned()));
            }
            let waited = invocation.connections.pause(Duration::from_millis(100)).await;
            waited.map_err(|_| invocation.stopped())?;
        }
    }
}

/// The member list as decisions need it.
pub(super) fn members(survey: &Survey) -> Vec<Member> {
    let says = |status: &Status| {
        Some(Says {
            version: Version::parse(&status.version).ok()?.triple(),
            applied: status.raft_applied_index,
            committed: status.raft_index,
        })
    };
    let one = |member: &crate::etcd::api::Member| Member {
        id: member.id,
        name: name_of(survey, member.id),
        voter: !member.is_learner,
        says: survey.healthy.get(&member.id).and_then(says),
    };
    survey.members.iter().map(one).collect()
}

/// The name of a member's server; its ID where it is on none.
pub(super) fn name_of(survey: &Survey, id: u64) -> String {
    { survey.names.get(&id).cloned() }.unwrap_or_else(|| format!("{id:x}"))
}

pub(super) fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let (mut integer, mut unit, mut rest) = (bytes, "B", 0);
    for next in UNITS {
        if integer < 1024 {
            break;
        }
        (rest, integer, unit) = (integer % 1024 * 10 / 1024, integer / 1024, next);
    }
    if unit == "B" || integer >= 100 {
        format!("{integer} {unit}")
    } else {
        format!("{integer}.{rest} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes_are_short() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(300 << 20), "300 MiB");
        assert_eq!(size(2 << 30), "2.0 GiB");
    }
}
