//! The attribute `s3` of `snapshots`: a bucket that the server copies its snapshots to.

use std::time::Duration;

use crate::config::model::cluster::ClusterModel;
use crate::config::schema::durations::SNAPSHOT_AGE;
use crate::config::schema::member::{BucketModel, FOLDER, REGION};
use crate::etcd::scheduled::bucket::{Bucket, FUNCTIONS};
use crate::etcd::snapshot::name;
use crate::host::{Fragment, Host, Output, RunError, Script, Secret};

/// How long the server may take to write the first object.
const TRIAL: Duration = Duration::from_secs(180);
const TRY_BUCKET: Fragment = Fragment::steps(include_str!("try_bucket.sh"), &[name::SCRIPT]);

impl BucketModel {
    /// The bucket as this server writes to it.
    pub fn of_server(&self, server: &str) -> Bucket {
        Bucket {
            endpoint: self.endpoint.clone(),
            region: self.region.clone().unwrap_or_else(|| REGION.into()),
            name: self.bucket.clone(),
            folder: format!("{}/{server}", self.folder.as_deref().unwrap_or(FOLDER)),
            access_key: self.access_key.clone(),
            keep: self.keep,
            recipients: self.age_recipients.clone().unwrap_or_default(),
            max_age: self.max_age.as_deref().and_then(|text| SNAPSHOT_AGE.parse(text).ok()),
            own_authority: self.ca_certificate.is_some(),
        }
    }

    /// Has the server write a small object, and look for snapshots of an earlier cluster. The script says what it tells.
    ///
    /// # Errors
    /// If the server could not be asked.
    pub async fn try_out(&self, host: &Host, cluster: &ClusterModel, server: &str) -> Result<Output, RunError> {
        let bucket = self.of_server(server);
        let settings = bucket.settings().into_iter();
        let script = Script::new("writing to the bucket for snapshots").allow(TRIAL);
        let script = settings
            .fold(script, |script, (name, value)| script.set(name, value))
            .set("s3_secret_key", self.secret_key.as_ref().map_or("", Secret::expose))
            .set(
                "authority",
                crate::input::tidy(self.ca_certificate.as_deref().unwrap_or_default()),
            )
            .set("cluster", &cluster.name)
            .set("founded_empty", cluster.founded_empty_at.as_deref().unwrap_or_default())
            .set("server", server)
            .include(name::SCRIPT)
            .line(FUNCTIONS)
            .include(TRY_BUCKET);
        host.run_checked(&script).await
    }
}
