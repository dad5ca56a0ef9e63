//! The attribute `s3` of `snapshots`: a bucket that the server copies its snapshots to.

use std::time::Duration;

use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::config::model::cluster::ClusterModel;
use crate::config::schema::durations::SNAPSHOT_MAX_AGE_RANGE;
use crate::config::schema::member::{DEFAULT_BUCKET_DIRECTORY, DEFAULT_S3_REGION, SnapshotBucketModel};
use crate::etcd::layout::Layout;
use crate::etcd::scheduled_snapshots::bucket::{Bucket, S3_FUNCTIONS, copy_service_name, secret_key_file};
use crate::etcd::scheduled_snapshots::sandbox;
use crate::host::shell_quoting::quote;
use crate::host::{
    Host, RUN_IN_SERVICE_SANDBOX_FUNCTION, RunError, Script, ScriptOutput, Secret, ShellFragment,
    VALUE_REPORTING_SHELL_FUNCTIONS,
};

/// How long the server may take to write the test object to the bucket.
const TEST_WRITE_TIMEOUT: Duration = Duration::from_secs(180);
const TEST_WRITE_SCRIPT: &str = include_str!("try_bucket.sh");
const RUN_AS_UPLOAD_SERVICE_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("as_copier.sh"), &[RUN_IN_SERVICE_SANDBOX_FUNCTION]);

impl SnapshotBucketModel {
    /// Returns the bucket settings with which this server copies its snapshots, including its own key prefix.
    pub fn settings_for_server(&self, server: &str) -> Bucket {
        Bucket {
            endpoint: self.endpoint.clone(),
            region: self.region.clone().unwrap_or_else(|| DEFAULT_S3_REGION.into()),
            name: self.bucket.clone(),
            directory: format!("{}/{server}", self.folder.as_deref().unwrap_or(DEFAULT_BUCKET_DIRECTORY)),
            access_key: self.access_key.clone(),
            keep: self.keep,
            age_recipients: self.age_recipients.clone().unwrap_or_default(),
            compresses: self.compress == Some(true),
            max_age: self.max_age.as_deref().and_then(|text| SNAPSHOT_MAX_AGE_RANGE.parse(text).ok()),
            has_custom_ca: self.ca_certificate.is_some(),
        }
    }

    /// The configured key, unless the server has one that stays. An unrelated apply may come with an outdated key.
    pub(crate) fn secret_key_to_write(&self, layout: &Layout, observed: &ObservedMemberServer) -> Option<&Secret> {
        let is_missing = !observed.file_checksums.contains_key(&secret_key_file(layout));
        self.secret_key.as_ref().filter(|_| self.replaces_secret_key || is_missing)
    }

    /// Has the server write a small object to the bucket, and look for snapshots of another cluster. Without a
    /// `new_secret_key`, it uses its own. `try_bucket.sh` documents the reported values.
    ///
    /// # Errors
    ///
    /// If the script can't run.
    pub async fn write_test_object(
        &self,
        host: &Host,
        cluster: &ClusterModel,
        layout: &Layout,
        server: &str,
        new_secret_key: Option<&Secret>,
    ) -> Result<ScriptOutput, RunError> {
        let bucket = self.settings_for_server(server);
        let test_variables = [
            ("s3_secret_key", new_secret_key.map_or("", Secret::expose).to_owned()),
            ("secret_file", secret_key_file(layout)),
            ("series", cluster.snapshot_series.clone().unwrap_or_default()),
            ("authority", crate::input::normalize_whitespace(self.ca_certificate.as_deref().unwrap_or_default())),
            ("cluster", cluster.name.clone()),
            ("founded_empty", cluster.founded_empty_at.clone().unwrap_or_default()),
            ("server", server.to_owned()),
        ];
        let variables = bucket.shell_variables().into_iter().chain(test_variables);
        let variables: Vec<String> = variables.map(|(name, value)| format!("{name}={}\n", quote(&value))).collect();
        let test_script = format!(
            "set -eu; export LC_ALL=C\n{}{VALUE_REPORTING_SHELL_FUNCTIONS}{S3_FUNCTIONS}{TEST_WRITE_SCRIPT}",
            variables.concat()
        );
        let script = Script::new("writing to the bucket for snapshots")
            .extend_timeout_unless_fixed(TEST_WRITE_TIMEOUT)
            .set("trial", test_script)
            .set("copier", copy_service_name(layout.cluster()))
            .set("sandbox", sandbox(&[], None).to_string())
            .include(RUN_AS_UPLOAD_SERVICE_SCRIPT);
        host.run_checked(&script).await
    }
}
