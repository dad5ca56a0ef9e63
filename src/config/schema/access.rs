//! The attributes of `etcd_auth`, `etcd_user`, `etcd_role`, `etcd_key` and `etcd_key_prefix`.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::cluster::{CA, CLUSTER, ClusterModel, TLS, cluster_argument_for_api_access};
use super::server::SERVER;
use crate::config::declare::{attributes, object};
use crate::core::access::{RESERVED_PREFIX, prefix};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

attributes! {
    /// The attributes of `etcd_auth`. Users and roles have these attributes too.
    pub struct AuthModel as AUTH {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested(cluster_argument_for_api_access()), narrowed_by(keep_what_reaches_cluster)],
        /// The cluster's name.
        id: String [computed, use_state_for_unknown],
    }

    /// The attributes of `etcd_user`.
    pub struct UserModel as USER {
        cluster: ClusterModel [with_schema_of(AUTH.cluster().attribute())],
        /// The name of the user. A client whose certificate has this common name logs in as this user.
        name: String [required, requires_replace, check(check_name)],
        /// The names of the user's roles. The role `root` allows everything. Default: none.
        roles: BTreeSet<String> [check(check_role_names)],
        /// The user's password, which is never stored. Requires `password_wo_version`. Default: no password, so the
        /// user can log in only with a certificate whose common name is the user's name.
        password_wo: String [sensitive, write_only, check(check_password_not_empty)],
        /// The version of `password_wo`. Increment it to set a new password.
        password_wo_version: i64,
        /// The ID of the user: `<cluster>/<name>`.
        id: String [computed, use_state_for_unknown],
    }

    /// The attributes of `etcd_role`.
    pub struct RoleModel as ROLE {
        cluster: ClusterModel [with_schema_of(AUTH.cluster().attribute())],
        /// The name of the role.
        name: String [required, requires_replace, check(check_name)],
        /// The permissions of the role. All other access is denied. Default: none.
        permissions: BTreeSet<PermissionModel>,
        /// The ID of the role: `<cluster>/<name>`.
        id: String [computed, use_state_for_unknown],
    }

    /// The attributes of `etcd_key`.
    pub struct KeyModel as KEY {
        cluster: ClusterModel [with_schema_of(AUTH.cluster().attribute())],
        /// The name of the key.
        key: String [required, requires_replace, check(check_key_name)],
        /// The key's value, which plans and the state show. Set one of `value`, `value_base64`, `value_wo` and
        /// `value_base64_wo`.
        value: String,
        /// The key's value in base64, for binary data. Null while `value` is set.
        value_base64: String [optional_computed, sensitive, check(check_base64)],
        /// The key's value, for secrets. Never stored. Requires `value_wo_version`.
        value_wo: String [sensitive, write_only],
        /// The key's value in base64, for secrets. Never stored. Requires `value_wo_version`.
        value_base64_wo: String [sensitive, write_only, check(check_base64)],
        /// Increment this number to write `value_wo` or `value_base64_wo` again.
        value_wo_version: i64,
        /// The revision of the key's last change.
        revision: i64 [computed],
        /// The ID of the key: `<cluster>/<key>`.
        id: String [computed, use_state_for_unknown],
    }

    /// The attributes of `etcd_key_prefix`.
    pub struct KeyPrefixModel as KEY_PREFIX {
        cluster: ClusterModel [with_schema_of(AUTH.cluster().attribute())],
        /// The beginning of each key's name, such as `/config/app/`. The provider adds no separator.
        prefix: String [required, check(check_prefix)],
        /// The values, by the part of the key that follows the prefix. Plans and the state show them.
        values: BTreeMap<String, String>,
        /// Further values in base64, for arbitrary bytes.
        values_base64: BTreeMap<String, String>,
        /// Whether an apply deletes the keys under the prefix that this resource doesn't declare. The plan lists them
        /// in `other_keys` first. Default: false.
        delete_other_keys: bool,
        /// The names of the other keys that the next apply deletes. Null without `delete_other_keys`.
        other_keys: Vec<String> [computed, verbatim],
        /// The ID of the prefix: `<cluster>/<prefix>`.
        id: String [computed, use_state_for_unknown],
    }

    /// An element of a role's `permissions`: the access to a key, a prefix or a range.
    pub struct PermissionModel as PERMISSION {
        /// The access to grant: `read`, `write` or `readwrite`. Deleting counts as writing, and watching as reading.
        access: String [required],
        /// The single key that the permission covers or, with `range_end`, the first key of a range.
        key: String,
        /// The prefix of the keys that the permission covers. `""` covers all keys.
        prefix: String,
        /// The exclusive end of the range that begins at `key`.
        range_end: String,
    }
}

/// Reduces a cluster to what reaches it and reveals a restore. A state has one copy for each key, user and role.
fn keep_what_reaches_cluster(cluster: &mut Value) {
    if cluster.get(CLUSTER.tls()).as_map().is_some() {
        let tls = match cluster.get(CLUSTER.tls().enabled()) {
            Value::Null | Value::Bool(true) => Value::Null,
            enabled => object!(TLS { enabled: enabled.clone() }),
        };
        cluster.set(CLUSTER.tls(), tls);
    }
    let cas = CLUSTER.certificate_authorities();
    if cluster.get(cas.client()).as_map().is_some() {
        let trusted = match cluster.get(cas.client().trusted()) {
            Value::Null => cluster.get(cas.client().certificate()).clone(),
            trusted => trusted.clone(),
        };
        cluster.set(cas.client(), object!(CA { certificate: trusted }));
    }
    // A cluster's model has both CAs, but no client uses this one.
    cluster.set(cas.peer(), object!(CA { certificate: "" }));
    if let Some(mut servers) = cluster.known(CLUSTER.servers()).cloned() {
        for server in servers.values_mut() {
            server.set(SERVER.egress_addresses(), Value::Null);
            server.set(SERVER.instance_id(), Value::Null);
            server.set(SERVER.machine_revision(), Value::Null);
        }
        cluster.set(CLUSTER.servers(), servers);
    }
}

fn check_prefix(value: &Value) -> Option<Diagnostic> {
    let prefix = value.as_str()?;
    let detail = format!(
        "The prefix {prefix:?} includes keys under {RESERVED_PREFIX:?}, where the provider keeps its lock and its ownership records. Choose a \
         different prefix, such as \"/config/\"."
    );
    prefix::overlap(prefix, RESERVED_PREFIX).then(|| Diagnostic::error("This prefix can't be managed", detail))
}

/// etcd takes any name for a user or a role, except for the empty one.
fn check_name(value: &Value) -> Option<Diagnostic> {
    let detail = "etcd has no user or role without a name. Give it a name, or leave the resource out with `count`.";
    value.as_str()?.is_empty().then(|| Diagnostic::error("The name is empty", detail))
}

fn check_role_names(value: &Value) -> Option<Diagnostic> {
    let detail = "etcd has no role without a name. Remove the empty element, for example with `compact(…)`.";
    value.as_list()?.contains(&"".into()).then(|| Diagnostic::error("The name of a role is empty", detail))
}

fn check_key_name(value: &Value) -> Option<Diagnostic> {
    let is_invalid = value.as_str().is_some_and(|key| key.is_empty() || key.starts_with(RESERVED_PREFIX));
    let detail = "A key can't be empty, and can't begin with \"terraform-provider-etcd/\", where the provider keeps its lock and its ownership \
        records. Choose a different key.";
    is_invalid.then(|| Diagnostic::error("This key can't be managed", detail))
}

/// Decodes base64, ignoring padding and the line breaks that tools and heredocs insert. `None` if the text is not valid
/// base64.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let text: String = text.trim_start_matches('\u{feff}').split_whitespace().collect();
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Refuses text that is not base64.
pub fn check_base64(value: &Value) -> Option<Diagnostic> {
    let detail = "The value is not valid base64. Make it with `base64encode` or `filebase64`.";
    decode_base64(value.as_str()?).is_none().then(|| Diagnostic::error("Invalid base64", detail))
}

/// The name of a user or role, the key of an `etcd_key`, or the prefix of an `etcd_key_prefix`.
pub fn entity_name(block: &Value) -> &Value {
    let names = [KEY.key(), KEY_PREFIX.prefix(), USER.name()].map(|name| block.get(name));
    names.into_iter().find(|name| !name.is_null()).unwrap_or(&Value::Null)
}

fn check_password_not_empty(value: &Value) -> Option<Diagnostic> {
    (value.as_str() == Some(""))
        .then(|| Diagnostic::error("The password is empty", "For a user without a password, leave `password_wo` out."))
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
