//! `etcd_snapshots`: the snapshots in a bucket or folder. It needs no server and no state.

use std::sync::Arc;

use async_trait::async_trait;
use time::OffsetDateTime;

use crate::plugin::block::{Context, DataResponse, DataSource};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;
use crate::shared::servers::connections::Connections;
use crate::shared::snapshot::model::validate_path;
use crate::shared::snapshot::store::Listed;

/// The state holds each one.
const SHOWN: usize = 1000;

/// The block.
pub struct Snapshots {
    connections: Arc<Connections>,
}

impl Snapshots {
    /// The block, with the provider's stores.
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }
}

fn attributes() -> Vec<Attribute> {
    vec![
        Attribute::string("file")
            .computed()
            .describe("Its path, for `restore.snapshot_file`."),
        Attribute::string("taken_at")
            .computed()
            .describe("When it was taken, in RFC 3339."),
        Attribute::number("revision")
            .computed()
            .describe("The revision of the newest change in it."),
        Attribute::number("size")
            .computed()
            .describe("The size of the file in bytes."),
        Attribute::bool("encrypted")
            .computed()
            .describe("Whether a restore needs the provider's `age_identity`."),
    ]
}

fn value(listed: &Listed) -> Value {
    Value::object([
        ("file", listed.file.as_str().into()),
        ("taken_at", listed.name.time().into()),
        ("revision", listed.name.revision.into()),
        ("size", i64::try_from(listed.size).ok().into()),
        ("encrypted", listed.name.encrypted.into()),
    ])
}

#[async_trait]
impl DataSource for Snapshots {
    fn name(&self) -> &'static str {
        "etcd_snapshots"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Lists the snapshots of a cluster in a bucket, or in a folder on the machine that runs Terraform.",
            attributes: vec![
                Attribute::string("directory")
                    .required()
                    .describe("`s3://bucket/folder` with all folders below it, or one folder on this machine."),
                Attribute::string("cluster_name")
                    .required()
                    .describe("The name of the cluster that the snapshots were taken from."),
                Attribute::list_of("snapshots", attributes())
                    .computed()
                    .describe("Up to 1000 snapshots, the newest first."),
                Attribute::object("newest", attributes())
                    .computed()
                    .describe("The first of `snapshots`. Null if there is none."),
            ],
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        validate_path(config, "directory").into_iter().collect()
    }

    async fn read(&self, _context: &Context, config: Value) -> DataResponse {
        let [folder, cluster] = ["directory", "cluster_name"].map(|name| config.get(name).as_str().unwrap_or_default());
        let store = self.connections.stores().of(folder);
        let (mut state, mut diagnostics) = (config.clone(), Diagnostics::new());
        match store.list(folder, cluster, OffsetDateTime::now_utc()).await {
            Ok(listed) => {
                state.set("newest", listed.last().map(value));
                state.set(
                    "snapshots",
                    listed.iter().rev().take(SHOWN).map(value).collect::<Vec<_>>(),
                );
            }
            Err(error) => {
                let detail = format!("{folder} can't be read: {error}.");
                diagnostics.push(Diagnostic::error("The snapshots can't be listed", detail).at(Path::of("directory")));
            }
        }
        DataResponse { state, diagnostics }
    }
}
