//! `etcd_disarm_alarms`: an alarm is taken back when its reason is gone.

use std::sync::Arc;

use async_trait::async_trait;

use super::site::{self, SITE, Site, name_of};
use crate::etcd::api::Alarm;
use crate::membership::upkeep::{NOBODY_KNOWS_WHOSE, has_room};
use crate::plugin::block::{Action, Context, Progress};
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::shared::members::etcd_client::EtcdClient;
use crate::shared::members::survey::QUESTION;
use crate::shared::servers::connections::Connections;

attributes! {
    /// The action's own attributes.
    struct Arguments as DISARM {
        /// Whether `CORRUPT` is disarmed too. Set it only after you replaced the member whose data differed. Default: false.
        corrupt: bool,
    }
}

/// The block.
pub struct DisarmAlarms {
    connections: Arc<Connections>,
}

impl DisarmAlarms {
    /// The block, with the provider's connections to the servers.
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &Progress) -> Result<(), Diagnostics> {
        let site = Site::of(&self.connections, config)?;
        let etcd_client = site.etcd_client().await?;
        let seen = site.survey(&etcd_client).await?;
        let asked = |error: &dyn std::fmt::Display| site.trouble("can't be asked", format!("{error}."));
        let alarms = seen.api.alarms(QUESTION).await.map_err(|error| asked(&error))?;
        if alarms.is_empty() {
            progress.say("no alarm is raised");
        }
        let corrupt = config.known(DISARM.corrupt()) == Some(true);
        let mut refused = Diagnostics::new();
        for (id, alarm) in &alarms {
            let listed = seen.members.iter().any(|one| one.id == *id);
            let name = if listed { name_of(&seen, *id) } else { whose(*id) };
            let fit = match alarm {
                // Its database left with it.
                Alarm::NoSpace if !listed => Ok(()),
                Alarm::NoSpace => room(&etcd_client, &name).await,
                Alarm::Corrupt if corrupt => Ok(()),
                Alarm::Corrupt if *id == NOBODY_KNOWS_WHOSE => Err(
                    "the members' data differ, and no majority agrees. Find out whose are right (etcdctl endpoint hashkv). Disarm the alarm with \
                     `corrupt = true`. Then replace the others one by one"
                        .to_owned(),
                ),
                Alarm::Corrupt => Err(format!(
                    "the data of the member on {name} differ from the others'. Destroy that member and create it again: it then fetches the data \
                     from the others. After that, set `corrupt = true`"
                )),
            };
            match fit {
                Err(why) => {
                    let at = if *alarm == Alarm::Corrupt {
                        DISARM.corrupt().any()
                    } else {
                        SITE.cluster().any()
                    };
                    let summary = format!("The alarm of {name} stays");
                    refused.push(Diagnostic::error(summary, format!("{why}.")).at(at));
                }
                Ok(()) => {
                    let disarmed = seen.api.disarm(*id, *alarm, QUESTION).await;
                    disarmed.map_err(|error| site.trouble("has its alarm still", format!("{error}.")))?;
                    progress.say(format!("{name}: {alarm} is disarmed"));
                }
            }
        }
        if refused.has_errors() { Err(refused) } else { Ok(()) }
    }
}

/// The name for the alarm of a member that isn't listed.
fn whose(id: u64) -> String {
    if id == NOBODY_KNOWS_WHOSE {
        "the whole cluster".to_owned()
    } else {
        format!("a member that has left ({id:x})")
    }
}

async fn room(etcd_client: &EtcdClient<'_>, name: &str) -> Result<(), String> {
    let metrics = etcd_client.metrics(name, QUESTION).await;
    let metrics =
        metrics.map_err(|error| format!("the member on {name} does not say how large its database is: {error}"))?;
    match (metrics.db_size, metrics.quota) {
        (Some(size), Some(quota)) => has_room(name, size, quota),
        _ => Err(format!("the member on {name} does not say how large its database is")),
    }
}

#[async_trait]
impl Action for DisarmAlarms {
    fn name(&self) -> &'static str {
        "etcd_disarm_alarms"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Disarms alarms whose reason is gone, so that the cluster accepts writes again.",
            attributes: site::attributes_with(DISARM.attributes()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        site::validate(config)
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &Progress) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
