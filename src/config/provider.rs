//! The attributes of the provider block.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::config::declare::attributes;
use crate::config::field::Field;
use crate::config::ssh_settings::{SshConfig, provider_ssh_attributes};
use crate::etcd::scheduled_snapshots::bucket::BucketSettingKind;
use crate::host::Secret;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::store::s3::Settings;
use crate::store::store_selection::Stores;

attributes! {
    /// The configuration of the provider block.
    pub struct ProviderModel as PROVIDER {
        /// The SSH settings that the provider uses to connect to the servers.
        ssh: SshConfig [nested(provider_ssh_attributes())],
        /// Whether a run continues when no server of a cluster can be reached, or when a server refuses the login. Set
        /// it for one run only: see
        /// [Servers That Can't Be Reached](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/index.md#servers-that-cant-be-reached).
        /// Environment: `ETCD_ALLOW_UNREACHABLE`. Default: false.
        allow_unreachable: bool,
        /// The codes of warnings that you accept. Plans hide these warnings, except when a plan changes the setting or
        /// layout that causes one. You can list `layout-critical-network`, `layout-even-voters`, `layout-few-relays`,
        /// `even-servers`, `network-names-similar`, `key-shared`, `snapshot-not-copied`, `old-copies-not-deleted`,
        /// `version-vulnerable`, `access-version-vulnerable`, `version-newer-than-known` and `without-tls`. An adoption
        /// that is refused with `adoption-opens-ports` or `certificate-names-dropped` continues once you list that
        /// code. The list doesn't hide any problems in `etcd_cluster_status`. Default: none.
        accepted_warnings: BTreeSet<String> [check(super::accepted_warnings::check)],
        /// The private keys of
        /// [your own CAs](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/tls.md#your-own-cas),
        /// by cluster name. They are never in the state. Put the CAs' certificates into `tls` of the `etcd_cluster`.
        certificate_authorities: BTreeMap<String, CaKeysModel>,
        /// How the provider reaches
        /// [snapshots in a bucket](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/backups.md#from-terraform),
        /// whose paths begin with `s3://`.
        s3: S3Model,
        /// The private age keys that decrypt a snapshot for a restore or a rollback, one per line. Environment:
        /// `ETCD_AGE_IDENTITY`.
        age_identity: String [sensitive],
    }

    /// The provider's attribute `s3`: how the machine that runs Terraform reaches the S3 store.
    pub struct S3Model as S3 {
        /// The URL of the S3 store, with `https://` and without a bucket. Environment: `AWS_ENDPOINT_URL_S3`. Default:
        /// Amazon S3.
        endpoint: String [check(|value| check_s3_setting(value, S3.endpoint(), BucketSettingKind::Endpoint))],
        /// The region of the S3 store. Environment: `AWS_REGION`. Default: `us-east-1`.
        region: String [check(|value| check_s3_setting(value, S3.region(), BucketSettingKind::Region))],
        /// The S3 access key ID. Environment: `AWS_ACCESS_KEY_ID`. Default: the web identity, container role or
        /// instance profile of the machine that runs Terraform.
        access_key: String [check(|value| check_s3_setting(value, S3.access_key(), BucketSettingKind::AccessKey))],
        /// The S3 secret access key. Environment: `AWS_SECRET_ACCESS_KEY`.
        secret_key: String [sensitive],
        /// The session token of temporary S3 credentials. Environment: `AWS_SESSION_TOKEN`.
        session_token: String [sensitive],
        /// The CA that signed the S3 store's certificate, in PEM. The CAs on Mozilla's list are trusted too.
        ca_certificate: String,
    }

    /// The private keys of one cluster's CAs, as given in the provider's `certificate_authorities`.
    #[derive(Clone, Default, Deserialize)]
    pub struct CaKeysModel {
        /// The private key of the peer CA, in PEM.
        pub peer_private_key: Option<String> [sensitive],
        /// The private key of the client CA, in PEM.
        pub client_private_key: Option<String> [sensitive],
    }
}

fn check_s3_setting(value: &Value, field: Field<String>, kind: BucketSettingKind) -> Option<Diagnostic> {
    let detail = format!("`{field}` can't be used: {}.", kind.check(value.as_str()?).err()?);
    Some(Diagnostic::error("Invalid S3 configuration", detail))
}

fn s3_settings(s3: &Value) -> Settings {
    let text = |field: Field<String>| s3.known(field).map(str::to_owned);
    // Credentials come from files, and none has white space.
    let credential =
        |field: Field<String>| text(field).map(|text| text.trim_start_matches('\u{feff}').trim().to_owned());
    Settings {
        endpoint: text(S3.endpoint()),
        region: text(S3.region()),
        access_key: credential(S3.access_key()),
        secret_key: credential(S3.secret_key()).map(Secret::from),
        session_token: credential(S3.session_token()).map(Secret::from),
        ca_certificate: text(S3.ca_certificate()),
    }
}

/// Builds the snapshot stores from the provider's configuration and the environment.
pub fn snapshot_stores(config: &Value, stop: CancellationToken) -> Stores {
    let s3 = config.get(PROVIDER.s3());
    let identity = config.get(PROVIDER.age_identity());
    let identity_from_env =
        || std::env::var("ETCD_AGE_IDENTITY").ok().filter(|text| !text.is_empty()).map(Secret::from);
    let settings = (s3.is_wholly_known() && !identity.is_unknown()).then(|| s3_settings(s3));
    Stores::new(settings, identity.as_str().map(Secret::from).or_else(identity_from_env), !identity.is_unknown(), stop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whitespace_around_an_s3_secret_key_is_ignored() {
        let settings = s3_settings(&Value::object([("secret_key", "\u{feff}key\r\n".into())]));
        assert_eq!(settings.secret_key.as_ref().map(Secret::expose), Some("key"));
    }
}
