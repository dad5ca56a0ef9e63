//! The attributes of `etcd_auth`, `etcd_user`, `etcd_role` and `etcd_key`.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::cluster::{ClusterModel, inputs_of_clients};
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

attributes! {
    /// `etcd_auth`. Users and roles have these attributes too.
    pub struct Auth as AUTH {
        /// The cluster: `etcd_cluster.<name>`. Private keys are left out, and are in no state here.
        cluster: ClusterModel [required, nested(inputs_of_clients())],
        /// The cluster's name.
        id: String [computed, use_state],
    }

    /// `etcd_user`.
    pub struct User as USER {
        cluster: ClusterModel [like(AUTH.cluster().attribute())],
        /// Its name. A client with a certificate of this common name is this user.
        name: String [required, requires_replace],
        /// The names of its roles. `root` allows everything.
        roles: BTreeSet<String>,
        /// A password, for clients that have no certificate of this name. Never stored. Without it, only such a certificate identifies the user.
        /// Needs `password_wo_version`.
        password_wo: String [sensitive, write_only, check(password)],
        /// Raise it to set another password.
        password_wo_version: i64,
        /// Cluster and name: `<cluster>/<name>`.
        id: String [computed, use_state],
    }

    /// `etcd_role`.
    pub struct Role as ROLE {
        cluster: ClusterModel [like(AUTH.cluster().attribute())],
        /// Its name.
        name: String [required, requires_replace],
        /// Its permissions. Everything else is forbidden.
        permissions: BTreeSet<Permission>,
        /// Cluster and name: `<cluster>/<name>`.
        id: String [computed, use_state],
    }

    /// `etcd_key`.
    pub struct Key as KEY {
        cluster: ClusterModel [like(AUTH.cluster().attribute())],
        /// The key. Keys that begin with `terraform-provider-etcd/` belong to the provider.
        key: String [required, requires_replace, check(key)],
        /// The key's value, which plans and the state show. Set this, `value_base64`, `value_wo` or `value_base64_wo`. A refresh gives null
        /// and `value_base64` if etcd has bytes that can't be a string.
        value: String,
        /// The key's value in base64, for any bytes. Null while `value` has the value. Sensitive, since a refresh may put a secret of
        /// `value` here.
        value_base64: String [or_computed, sensitive, check(base64)],
        /// The key's value, if that is a secret. Never stored. Needs `value_wo_version`.
        value_wo: String [sensitive, write_only],
        /// The key's value in base64, if that is a secret. Never stored. Needs `value_wo_version`.
        value_base64_wo: String [sensitive, write_only, check(base64)],
        /// Raise this number to write `value_wo` or `value_base64_wo` again.
        value_wo_version: i64,
        /// The revision of the key's last change.
        revision: i64 [computed],
        /// Cluster and key: `<cluster>/<key>`.
        id: String [computed, use_state],
    }

    /// An element of `permissions`.
    pub struct Permission as PERMISSION {
        /// `read`, `write` or `readwrite`. Deleting is writing, and watching is reading.
        access: String [required],
        /// One key; with `range_end` the first one of a range.
        key: String,
        /// All keys that begin so; `""` for all keys.
        prefix: String,
        /// The first key that is no longer in the range from `key` on.
        range_end: String,
    }
}

fn key(value: &Value) -> Option<Diagnostic> {
    let is_unfit = value
        .as_str()
        .is_some_and(|key| key.is_empty() || key.starts_with("terraform-provider-etcd/"));
    let detail = "A key can't be empty, and the provider keeps its lock and its notes under \"terraform-provider-etcd/\". Choose another key.";
    is_unfit.then(|| Diagnostic::error("This key can't be managed", detail))
}

/// The bytes of a value in base64. Programs and heredocs break it into lines.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let text: String = text.trim_start_matches('\u{feff}').split_whitespace().collect();
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn base64(value: &Value) -> Option<Diagnostic> {
    let detail = "The value is not valid base64. Make it with `base64encode` or `filebase64`.";
    decode_base64(value.as_str()?)
        .is_none()
        .then(|| Diagnostic::error("Invalid base64", detail))
}

/// The name of a user or role, or the key of an `etcd_key`.
pub fn name_of(block: &Value) -> &Value {
    match block.get(KEY.key()) {
        Value::Null => block.get(USER.name()),
        key => key,
    }
}

fn password(value: &Value) -> Option<Diagnostic> {
    (value.as_str() == Some("")).then(|| Diagnostic::error("An empty password", "Leave it out for a user without one."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_code_finds_these_attributes_in_each_block() {
        assert_eq!(ROLE.name(), USER.name());
        assert_eq!([USER.id(), ROLE.id()], [AUTH.id(); 2]);
        assert_eq!([USER.cluster(), ROLE.cluster()], [AUTH.cluster(); 2]);
    }
}
