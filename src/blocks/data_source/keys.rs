//! `etcd_keys`: one key, or all keys with a prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::time::Instant;

use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{
    AccessError, REFRESH_TIMEOUT, TargetCluster, data_source_error, unrepresentable_name_refusal,
};
use crate::config::declare::attributes;
use crate::config::model::cluster::topology_of_cluster_argument;
use crate::config::schema::access::AUTH;
use crate::config::schema::cluster::ClusterModel;
use crate::core::access::{AccessRefusal, KeyRange};
use crate::etcd::api::keys::KeyListing;
use crate::fleet::offline;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, DataSource, DataSourceResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

attributes! {
    /// The attributes of the data source `etcd_keys`.
    struct KeysAttributes as KEYS {
        cluster: ClusterModel [with_schema_of(AUTH.cluster().attribute())],
        /// The single key to read. Set either `key` or `prefix`.
        key: String,
        /// The prefix of the keys to read. `""` reads all keys. The limit is 10,000 keys and 2 MiB in total.
        prefix: String,
        /// The full keys that exist. Unlike the values they are not sensitive, so `for_each` can use them.
        keys: BTreeSet<String> [computed, verbatim],
        /// The values, by their full keys. A key that does not exist is not in the map. A value that can't be a
        /// Terraform string is null here, and is in `values_base64`.
        values: BTreeMap<String, String> [computed, sensitive, verbatim],
        /// The values in base64, by their full keys. This works for arbitrary bytes.
        values_base64: BTreeMap<String, String> [computed, sensitive, verbatim],
        /// The revision of the cluster at which all keys were read.
        revision: i64 [computed],
    }
}

pub struct KeysDataSource {
    connections: Arc<Connections>,
}

impl KeysDataSource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn read_key_range(&self, config: &Value, range: &KeyRange) -> Result<(Value, Diagnostics), AccessError> {
        let api = TargetCluster::from_block(&self.connections, config)?
            .connect_with_retries(Instant::now() + REFRESH_TIMEOUT)
            .await?;
        let KeyListing::Complete { keys, revision } = api.list_keys(range.key(), range.end(), REFRESH_TIMEOUT).await?
        else {
            let key_or_prefix = config.known(KEYS.key()).or(config.known(KEYS.prefix())).unwrap_or_default();
            return Err(AccessRefusal::KeysTooLargeForState(format!("the listing of {key_or_prefix:?}")).into());
        };

        let mut values = BTreeMap::new();
        let mut values_base64 = BTreeMap::new();
        for entry in &keys {
            let name = key_as_text(&entry.key, config)?;
            values.insert(name.to_owned(), Value::from(as_safe_text(&entry.value).ok()));
            values_base64.insert(name.to_owned(), Value::from(STANDARD.encode(&entry.value)));
        }

        let withheld_keys: Vec<&String> = values.keys().filter(|name| values[*name].is_null()).collect();
        let count = withheld_keys.len();
        let warning =
            withheld_keys.first().map(|first_affected_key| warnings::access_values_withheld(count, first_affected_key));
        let mut state = config.clone();
        state.set(KEYS.keys(), Value::List(values.keys().map(|name| name.as_str().into()).collect()));
        state.set(KEYS.values(), values);
        state.set(KEYS.values_base64(), values_base64);
        state.set(KEYS.revision(), revision);
        Ok((state, warning.into_iter().collect()))
    }
}

/// Converts the key's bytes to its name in `values`, and refuses a key that is not safe text. A key that equals the
/// configured `key` or `prefix` is accepted with any characters.
fn key_as_text<'a>(key: &'a [u8], config: &'a Value) -> Result<&'a str, AccessRefusal> {
    let key_or_prefix = config.known(KEYS.key()).or(config.known(KEYS.prefix()));
    match key_or_prefix.filter(|key_or_prefix| key_or_prefix.as_bytes() == key) {
        Some(key_or_prefix) => Ok(key_or_prefix),
        None => as_safe_text(key)
            .map_err(|flaw| unrepresentable_name_refusal(key, flaw, "Choose a prefix that leaves this key out")),
    }
}

fn configured_key_range(config: &Value) -> Result<KeyRange, Diagnostic> {
    let detail = "Set either `key`, which can't be empty, or `prefix`.";
    KeyRange::new(config.known(KEYS.key()), config.known(KEYS.prefix()), None)
        .map_err(|_| Diagnostic::error("Invalid `key` or `prefix`", detail).at(KEYS.key()))
}

impl DataSource for KeysDataSource {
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
        let is_known = [KEYS.key(), KEYS.prefix()].iter().all(|field| !config.get(*field).is_unknown());
        match configured_key_range(config) {
            Err(error) if is_known => error.into(),
            _ => Diagnostics::new(),
        }
    }

    async fn read(&self, _context: &Context, config: Value) -> DataSourceResponse {
        let mut diagnostics = Diagnostics::new();
        topology_of_cluster_argument(&config, KEYS.cluster(), &mut diagnostics);
        diagnostics.extend(self.connections.is_offline().then(|| offline::server_needed("etcd_keys")));
        if diagnostics.has_errors() {
            return DataSourceResponse { state: config, diagnostics };
        }
        let result = match configured_key_range(&config) {
            Ok(range) => {
                self.read_key_range(&config, &range).await.map_err(|error| data_source_error("The keys", &error))
            }
            Err(error) => Err(error),
        };
        let (state, diagnostics) = result.unwrap_or_else(|error| (config, error.into()));
        DataSourceResponse { state, diagnostics }
    }
}
