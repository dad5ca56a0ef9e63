//! The attribute `s3` of `snapshots`: a bucket that the server copies its snapshots to.

use std::time::Duration;

use crate::etcd::scheduled::bucket::{Bucket, FUNCTIONS};
use crate::host::{Host, RunError, Script, Secret};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::field::Field;
use crate::plugin::path::Path;
use crate::plugin::value::Value;
use crate::shared::model::durations::SNAPSHOT_AGE;
use crate::shared::schema::member::{BUCKET, BucketModel, FOLDER, REGION};

/// How long the server may take to write the first object.
const TRIAL: Duration = Duration::from_secs(180);

/// Checks what the configuration alone tells. `s3` is at `at`.
pub(super) fn validate(s3: &Value, at: &Path, diagnostics: &mut Diagnostics) {
    let mut wrong = |name: Field<String>, text: String| {
        diagnostics.push(Diagnostic::error("Invalid bucket for snapshots", text).at(at.join(name)));
    };

    let secret = s3.get(BUCKET.secret_key_wo());
    if s3.get(BUCKET.access_key()).is_null() && secret.as_str().is_some() {
        wrong(
            BUCKET.access_key(),
            "A key needs its ID. For the instance profile, leave out `secret_key_wo` too.".into(),
        );
    }
    if (secret.is_null() && s3.known(BUCKET.access_key()).is_some())
        || secret
            .as_str()
            .is_some_and(|text| text.is_empty() || text.contains(char::is_control))
    {
        wrong(BUCKET.secret_key_wo(), "The servers need the key, on one line.".into());
    }
}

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

    /// Has the server write a small object. Says why it can't.
    ///
    /// # Errors
    /// If the server could not be asked.
    pub async fn try_out(&self, host: &Host, cluster: &str, server: &str) -> Result<Option<String>, RunError> {
        let bucket = self.of_server(server);
        let settings = bucket.settings().into_iter();
        let script = Script::new("writing to the bucket for snapshots").timeout(TRIAL);
        let script = settings
            .fold(script, |script, (name, value)| script.set(name, value))
            .set("s3_secret_key", self.secret_key.as_ref().map_or("", Secret::expose))
            .set("authority", self.ca_certificate.as_deref().unwrap_or_default())
            .set("cluster", cluster)
            .set("server", server)
            .line(FUNCTIONS)
            .line(include_str!("try_bucket.sh"));
        let output = host.run_checked(&script).await?;
        Ok(output.value("s3").map(str::to_owned))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_is_said_on_its_attribute() {
        let good = [
            ("endpoint", Value::from("https://s3.example.com")),
            ("bucket", "backups".into()),
            ("access_key", "id".into()),
            ("secret_key_wo", "key".into()),
        ];
        let said = |name: &'static str, value: Value| {
            let mut s3 = Value::object(good.clone());
            s3.set(name, value);
            let mut diagnostics = crate::plugin::schema::check(&BUCKET.attributes(), &s3);
            validate(&s3, &Path::of("s3"), &mut diagnostics);
            diagnostics.iter().map(|one| format!("{one:?}")).collect::<Vec<_>>()
        };
        assert!(said("keep", Value::Null).is_empty());
        assert!(said("secret_key_wo", Value::Unknown).is_empty());
        for (name, value) in [
            ("endpoint", Value::from("http://s3.example.com")),
            ("folder", "/etcd".into()),
            ("secret_key_wo", Value::Null),
            ("secret_key_wo", "a\nb".into()),
            ("access_key", Value::Null),
            ("max_age", "1m".into()),
            ("age_recipients", vec!["$(id)".into()].into()),
            ("keep", 0.into()),
            ("keep", 901.into()),
        ] {
            let said = said(name, value.clone());
            assert!(said.len() == 1 && said[0].contains(name), "{name} {value:?}: {said:?}");
        }
    }
}
