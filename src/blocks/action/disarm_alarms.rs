//! `etcd_disarm_alarms`: disarms the alarms whose cause is resolved.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::invocation::{self, ActionInvocation, COMMON, MaintenanceBackend, server_name_or_id};
use crate::config::declare::attributes;
use crate::core::membership::maintenance::{CORRUPT_ALARM_UNKNOWN_MEMBER_ID, check_db_is_below_quota};
use crate::etcd::api::Alarm;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Action, Context, ProgressReporter};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

attributes! {
    /// The attributes that only `etcd_disarm_alarms` has.
    struct Arguments as DISARM {
        /// Whether to disarm `CORRUPT` too. Set it only after you have found the member with the damaged data, and
        /// replaced it. Default: false.
        corrupt: bool,
    }
}

pub struct DisarmAlarmsAction {
    connections: Arc<Connections>,
}

impl DisarmAlarmsAction {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &ProgressReporter) -> Result<(), Diagnostics> {
        let invocation = ActionInvocation::from_config(&self.connections, config)?;
        let disarms_corrupt = config.known(DISARM.corrupt()) == Some(true);
        let backend = invocation.connect_maintenance_backend(progress).await?;
        let survey = invocation.survey(&backend.etcd_client).await?;
        let alarms = query_raised_alarms(&invocation, &survey).await?;
        // Under CORRUPT, etcd refuses the lock and ends no lease, so the lock of a dead run would keep the alarm
        // forever.
        if alarms.is_empty() || alarms.iter().any(|(_, alarm)| *alarm == Alarm::Corrupt) {
            return disarm_resolved_alarms(&backend, &survey, &alarms, disarms_corrupt).await;
        }

        let (turn, survey) = backend.take_turn().await?;
        // Another run may have disarmed the alarms while this run waited for its turn.
        let outcome = match query_raised_alarms(&invocation, &survey).await {
            Ok(alarms) => disarm_resolved_alarms(&backend, &survey, &alarms, disarms_corrupt).await,
            Err(error) => Err(error.into()),
        };
        turn.release().await;
        outcome
    }
}

async fn query_raised_alarms(
    invocation: &ActionInvocation<'_>,
    survey: &Survey,
) -> Result<BTreeSet<(u64, Alarm)>, Diagnostic> {
    survey
        .responding_voter_api
        .alarms(QUERY_TIMEOUT)
        .await
        .map_err(|error| invocation.error_at_cluster_attribute("can't be queried", format!("{error}.")))
}

async fn disarm_resolved_alarms(
    backend: &MaintenanceBackend<'_>,
    survey: &Survey,
    alarms: &BTreeSet<(u64, Alarm)>,
    disarms_corrupt: bool,
) -> Result<(), Diagnostics> {
    let invocation = backend.invocation;
    let progress = backend.progress;
    if alarms.is_empty() {
        progress.report("no alarm is raised");
    }
    let mut refusals = Diagnostics::new();
    for (id, alarm) in alarms {
        let name = member_label(survey, *id);
        if let Err(reason) = check_cause_is_resolved(&backend.etcd_client, survey, *id, *alarm, disarms_corrupt).await {
            refusals.push(still_raised_error(&name, *alarm, &reason));
            continue;
        }
        survey
            .responding_voter_api
            .disarm_alarm(*id, *alarm, QUERY_TIMEOUT)
            .await
            .map_err(|error| invocation.error_at_cluster_attribute("still has the alarm", format!("{error}.")))?;
        progress.report(format!("{name}: {alarm} is disarmed"));
    }
    if refusals.has_errors() { Err(refusals) } else { Ok(()) }
}

/// Checks that the alarm of the member `id` may be disarmed. The error is the explanation for the user.
async fn check_cause_is_resolved(
    etcd_client: &EtcdClient<'_>,
    survey: &Survey,
    id: u64,
    alarm: Alarm,
    disarms_corrupt: bool,
) -> Result<(), String> {
    let name = member_label(survey, id);
    match alarm {
        // The member has left the cluster, and its full database with it.
        Alarm::NoSpace if !is_listed(survey, id) => Ok(()),
        Alarm::NoSpace => check_member_is_below_quota(etcd_client, &name).await,
        Alarm::Corrupt if disarms_corrupt => Ok(()),
        Alarm::Corrupt if id == CORRUPT_ALARM_UNKNOWN_MEMBER_ID => Err(
            "the members hold different data, and no majority agrees. Find out which member has the right data (etcdctl-<cluster> endpoint \
             hashkv, on each server). Disarm the alarm with `corrupt = true`. Then replace the other members one at a time"
                .to_owned(),
        ),
        Alarm::Corrupt => Err(format!(
            "the data of the member on {name} differs from that of the other members. Destroy that member and create it again, so that it \
             gets its data from the other members. Then run this action with `corrupt = true`"
        )),
    }
}

fn still_raised_error(member: &str, alarm: Alarm, reason: &str) -> Diagnostic {
    let attribute = match alarm {
        Alarm::Corrupt => DISARM.corrupt().untyped(),
        Alarm::NoSpace => COMMON.cluster().untyped(),
    };
    Diagnostic::refusal("action-alarm-stays", format!("The alarm of {member} was not disarmed"), format!("{reason}."))
        .at(attribute)
}

fn is_listed(survey: &Survey, id: u64) -> bool {
    survey.members.iter().any(|member| member.id == id)
}

/// How messages refer to the member `id` of an alarm.
fn member_label(survey: &Survey, id: u64) -> String {
    if is_listed(survey, id) {
        server_name_or_id(survey, id)
    } else if id == CORRUPT_ALARM_UNKNOWN_MEMBER_ID {
        "the whole cluster".to_owned()
    } else {
        format!("a member that has left ({id:x})")
    }
}

async fn check_member_is_below_quota(etcd_client: &EtcdClient<'_>, name: &str) -> Result<(), String> {
    let metrics = etcd_client.metrics(name, QUERY_TIMEOUT).await;
    let metrics =
        metrics.map_err(|error| format!("the member on {name} does not report the size of its database: {error}"))?;
    match (metrics.db_size, metrics.quota_bytes) {
        (Some(size), Some(quota)) => check_db_is_below_quota(name, size, quota),
        _ => Err(format!("the member on {name} does not report the size of its database")),
    }
}

impl Action for DisarmAlarmsAction {
    fn name(&self) -> &'static str {
        "etcd_disarm_alarms"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Disarms alarms whose cause is resolved, so that the cluster accepts writes again.",
            attributes: invocation::with_common_attributes(DISARM.attributes()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        invocation::validate(config)
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
