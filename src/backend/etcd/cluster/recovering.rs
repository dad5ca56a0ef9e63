//! Performs the steps of a recovery. [`crate::core::reconcile::recover`] says which and when.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::servers::observe;
use super::survivor::{self, QUESTION, Recovering};
use crate::core::membership::recovery::{Holding, Seen, Wanted};
use crate::core::membership::standing::{Cause, Sight};
use crate::core::membership::unmounted;
use crate::core::reconcile::clear::Failure;
use crate::core::reconcile::recover::Backend;
use crate::etcd::config::CONFIG_VALUE;
use crate::etcd::layout::unit_name;
use crate::etcd::restoring;
use crate::etcd::restoring::MADE_FOR;
use crate::fleet::members::borrowing::borrow;
use crate::fleet::members::sight;
use crate::fleet::servers::each::{on_each, root_file, stamp};
use crate::host::{Fragment, Host, PRIVILEGE, RunError, Script};

const FENCE: Fragment = Fragment::steps(include_str!("fence.sh"), &[PRIVILEGE, CONFIG_VALUE]);

impl Recovering<'_> {
    /// The servers whose members say that they know a leader.
    async fn knowing_a_leader(&self) -> BTreeSet<String> {
        let Ok(etcd_client) = borrow(self.connections, self.before, self.topology, QUESTION * 2).await else {
            return BTreeSet::new();
        };
        let servers: Vec<String> = self.before.servers.keys().cloned().collect();
        let mut answers = etcd_client.ask_all(&servers, QUESTION).await;
        answers.retain(|(_, _, status)| status.has_leader());
        answers.into_iter().map(|(name, ..)| name).collect()
    }
}

#[async_trait]
impl Backend for Recovering<'_> {
    type Reader = survivor::Reader;

    async fn observe(&self, wanted: &Wanted) -> BTreeMap<String, Seen> {
        let (topology, after) = (self.topology, wanted.after.as_str());
        let unit = &unit_name(topology.cluster());
        let observed = on_each(
            self.connections,
            &self.before.servers,
            self.within,
            false,
            |name, host| async move {
                // Only this look waits for a first start, and knows the token of a server whose file is damaged.
                let holding = observe(&host, topology, name, None).await?.holding;
                let sight = Sight {
                    token: holding.token,
                    data: holding.data.is_some(),
                    ..sight::look(&host, self.before, unit).await?.sight
                };
                let recovered = match &holding.data {
                    Some(data) => made_for(&host, unit, data, after).await?,
                    None => false,
                };
                Ok(Holding { sight, recovered })
            },
        );
        let (observed, leaders) = tokio::join!(observed, self.knowing_a_leader());
        let seen = observed.into_iter().map(|(name, outcome)| {
            let seen = match outcome {
                Ok(mut holding) => match &holding.sight.failure {
                    // Its data is not lost unless the user says so, and it can't be set aside.
                    Some(Cause::Unmounted(point)) => Seen::Unreached(unmounted::advice(point)),
                    _ => {
                        holding.sight.has_leader = leaders.contains(&name);
                        Seen::Reached(holding)
                    }
                },
                Err(error) => Seen::Unreached(error.to_string()),
            };
            (name, seen)
        });
        seen.collect()
    }

    async fn fence(&self, wanted: &Wanted, fenced: &BTreeSet<String>) -> BTreeMap<String, Failure> {
        let mut servers = self.before.servers.clone();
        servers.retain(|name, _| fenced.contains(name));
        let script = Script::new("stopping the member of the cluster that lost its quorum")
            .set("cluster", &self.before.name)
            .set("stamp", stamp())
            .include(FENCE)
            .write_file(&root_file(
                format!("/etc/etcd/{}/token", self.before.name),
                &wanted.after,
            ));
        let script = &script;
        let done = on_each(self.connections, &servers, self.within, false, |_, host| async move {
            host.run_checked(script).await.map(drop)
        });
        let failed = done
            .await
            .into_iter()
            .filter_map(|(name, outcome)| Some((name, outcome.err()?.into())));
        failed.collect()
    }

    async fn read_log(&self, wanted: &Wanted) -> Result<Self::Reader, String> {
        survivor::read_log(self, wanted).await
    }

    async fn remake(&self, wanted: &Wanted, reader: Self::Reader) -> Result<(), String> {
        survivor::remake(self, wanted, reader).await
    }

    async fn until_it_leads(&self, wanted: &Wanted) -> Result<(), String> {
        survivor::leads(self, &wanted.survivor).await
    }
}

/// Whether data was made for the cluster with this token.
async fn made_for(host: &Host, unit: &str, data: &str, token: &str) -> Result<bool, RunError> {
    let script = Script::new("checking which cluster the data belongs to")
        .set("data", data)
        .set("unit", unit)
        .include(MADE_FOR)
        .line("user=$(unit_user \"$unit\")")
        .line("tell_made_for \"$data\"");
    Ok(restoring::made_for(&host.run_checked(&script).await?) == Some(token))
}
