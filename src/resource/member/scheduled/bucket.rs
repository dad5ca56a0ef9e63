//! The attribute `s3` of `snapshots`: a bucket that the server copies its snapshots to.

use std::time::Duration;

use serde::Deserialize;

use crate::etcd::scheduled::bucket::{Bucket, FUNCTIONS, Part};
use crate::host::{Host, RunError, Script, Secret};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Type};
use crate::plugin::value::Value;
use crate::shared::model::durations::SNAPSHOT_AGE;
use crate::shared::snapshot::model::validate_age_and_recipients;

const REGION: &str = "us-east-1";
const FOLDER: &str = "etcd";
/// The script reads one answer of the store, and that lists up to 1000 objects.
const MOST: i64 = 900;
/// How long the server may take to write the first object.
const TRIAL: Duration = Duration::from_secs(180);

/// The attribute.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct BucketModel {
    /// Where the store answers.
    pub endpoint: String,
    /// The bucket's name.
    pub bucket: String,
    /// The store's region.
    #[serde(default)]
    pub region: Option<String>,
    /// The folder in the bucket.
    #[serde(default)]
    pub folder: Option<String>,
    /// The ID of the key.
    #[serde(default)]
    pub access_key: Option<String>,
    /// The public keys that copies are encrypted for.
    #[serde(default)]
    pub age_recipients: Option<Vec<String>>,
    /// How long snapshots stay there.
    #[serde(default)]
    pub max_age: Option<String>,
    /// How many snapshots of each server stay there.
    #[serde(default)]
    pub keep: Option<u32>,
    /// The authority of the store's certificate.
    #[serde(default)]
    pub ca_certificate: Option<String>,
    /// The key: while a change is made only, as neither plan nor state has it.
    #[serde(skip)]
    pub secret_key: Option<Secret>,
}

/// The attribute's schema.
pub(super) fn attribute() -> Attribute {
    let text = Attribute::string;
    Attribute::object("s3", vec![
        text("endpoint").required().describe(
            "Where the store answers: `https://`, a name or an address, and a port if it is not 443. Without the bucket's name.",
        ),
        text("bucket").required().describe("The bucket. It has to be there."),
        text("region").default(REGION).describe("The store's region. Default: `us-east-1`."),
        text("folder").default(FOLDER).describe(
            "The folder in the bucket. Each server writes to a folder of its own name in there. Default: `etcd`.",
        ),
        text("access_key").describe("The ID of the key. Default: the instance profile of a server on Amazon EC2."),
        text("secret_key_wo").sensitive().write_only().describe(
            "The key itself. Neither plan nor state has it. On the servers only root can read it.",
        ),
        Attribute::number("secret_key_wo_version").default(1).describe(
            "Raise it when `secret_key_wo` is another one: Terraform does not see that by itself. Default: 1.",
        ),
        Attribute::number("keep").describe(
            "How many snapshots of each server stay in the bucket, 1 to 900. The key has to be allowed to list and to delete then. Default: all.",
        ),
        text("max_age").describe(
            "Older snapshots of this server are deleted in the bucket after a new one is stored. A duration such as `30d`. Default: no limit.",
        ),
        Attribute::list("age_recipients", Type::String).describe(
            "Public keys of age (`age1…`). The server encrypts each copy for them, and needs the program `age`. Default: not encrypted.",
        ),
        text("ca_certificate").describe(
            "The authority that signed the store's certificate, in PEM. Default: the authorities that the server knows.",
        ),
    ])
    .describe("A bucket of an S3-compatible store that the server copies each snapshot to. Default: none.")
}

/// Checks what the configuration alone tells. `s3` is at `at`.
pub(super) fn validate(s3: &Value, at: &Path, diagnostics: &mut Diagnostics) {
    if s3.is_null() || s3.is_unknown() {
        return;
    }
    diagnostics.append(validate_age_and_recipients(s3, |name| at.clone().attribute(name)));
    let mut wrong = |name: &'static str, text: String| {
        diagnostics.push(Diagnostic::error("Invalid bucket for snapshots", text).at(at.clone().attribute(name)));
    };
    for (name, part) in [
        ("endpoint", Part::Endpoint),
        ("bucket", Part::Name),
        ("region", Part::Region),
        ("folder", Part::Folder),
        ("access_key", Part::AccessKey),
    ] {
        if let Some(text) = s3.get(name).as_str()
            && let Err(rule) = part.check(text)
        {
            wrong(name, format!("{text:?} can't be used: {rule}."));
        }
    }
    let secret = s3.get("secret_key_wo");
    if s3.get("access_key").is_null() && secret.as_str().is_some() {
        wrong(
            "access_key",
            "A key needs its ID. For the instance profile, leave out `secret_key_wo` too.".into(),
        );
    }
    if (secret.is_null() && s3.get("access_key").as_str().is_some())
        || secret
            .as_str()
            .is_some_and(|text| text.is_empty() || text.contains(char::is_control))
    {
        wrong("secret_key_wo", "The servers need the key, on one line.".into());
    }
    let keep = s3.get("keep");
    if !keep.is_null() && !keep.is_unknown() && !keep.as_i64().is_some_and(|keep| (1..=MOST).contains(&keep)) {
        wrong(
            "keep",
            format!("It has to be a whole number from 1 to {MOST}. For more, have the store delete old objects."),
        );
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
            let mut diagnostics = Diagnostics::new();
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
