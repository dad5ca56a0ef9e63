//! `etcd_keys`: one key, or all keys with a prefix.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::Instant;

use crate::blocks::access::{AccessError, Cluster, READ, unread};
use crate::config::schema::access::AUTH;
use crate::config::schema::cluster::ClusterModel;
use crate::core::access::{AccessRefusal, KeyRange};
use crate::etcd::api::keys::{Listing, Stored};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, DataResponse, DataSource};
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

attributes! {
    /// The data source.
    struct Read as KEYS {
        cluster: ClusterModel [like(AUTH.cluster().attribute())],
        /// The one key to read. Set this or `prefix`.
        key: String,
        /// Reads all keys that begin so; `""` for all keys. They may be 10,000 keys with 2 MiB in all.
        prefix: String,
        /// The values by their whole keys. A key that does not exist is not in the map, and a value that is not UTF-8 is null.
        values: BTreeMap<String, String> [computed],
        /// The revision of the cluster at which all keys were read.
        revision: i64 [computed],
    }
}

pub struct Keys {
    connections: Arc<Connections>,
}

impl Keys {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn list(&self, config: &Value, range: &KeyRange) -> Result<Value, AccessError> {
        let api = Cluster::of(&self.connections, config)?
            .enter(Instant::now() + READ)
            .await?;
        let Listing::Complete { keys, revision } = api.list(range.key(), range.end(), READ).await? else {
            let asked = config
                .known(KEYS.key())
                .or(config.known(KEYS.prefix()))
                .unwrap_or_default();
            return Err(AccessRefusal::KeysTooLarge(format!("the listing of {asked:?}")).into());
        };
        let values: Result<BTreeMap<String, Value>, AccessRefusal> = keys.into_iter().map(entry).collect();
        let mut state = config.clone();
        state.set(KEYS.values(), values?);
        state.set(KEYS.revision(), revision);
        Ok(state)
    }
}

fn entry(stored: Stored) -> Result<(String, Value), AccessRefusal> {
    let key = String::from_utf8(stored.key).map_err(|error| {
        AccessRefusal::KeyNotText(String::from_utf8_lossy(error.as_bytes()).chars().take(200).collect())
    })?;
    Ok((key, String::from_utf8(stored.value).ok().into()))
}

fn range(config: &Value) -> Result<KeyRange, Diagnostic> {
    let detail = "Set either `key`, which can't be empty, or `prefix`.";
    KeyRange::new(config.known(KEYS.key()), config.known(KEYS.prefix()), None)
        .map_err(|_| Diagnostic::error("It is not clear which keys to read", detail).at(KEYS.key()))
}

#[async_trait]
impl DataSource for Keys {
    fn name(&self) -> &'static str {
        "etcd_keys"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Reads one key, or all keys with a prefix. The provider reads over SSH, so no client port has to be open.",
            attributes: KEYS.attributes(),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let is_known = [KEYS.key(), KEYS.prefix()]
            .iter()
            .all(|part| !config.get(*part).is_unknown());
        range(config).err().filter(|_| is_known).into_iter().collect()
    }

    async fn read(&self, _context: &Context, config: Value) -> DataResponse {
        let read = match range(&config) {
            Ok(range) => self
                .list(&config, &range)
                .await
                .map_err(|error| unread("The keys", &error)),
            Err(error) => Err(error),
        };
        let (state, diagnostics) =
            read.map_or_else(|error| (config, error.into()), |state| (state, Diagnostics::new()));
        DataResponse { state, diagnostics }
    }
}
