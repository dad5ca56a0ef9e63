//! The refusals of keys, prefixes, users, roles and access control.

use super::regrouping::{KeyFate, Regrouping};

const MAX_NAMED_KEYS: usize = 5;

/// Names the first few keys, and counts the others.
#[must_use]
pub fn sample(keys: &[String]) -> String {
    let names: Vec<String> = keys.iter().take(MAX_NAMED_KEYS).map(|key| format!("{key:?}")).collect();
    match keys.len() - names.len() {
        0 => names.join(", "),
        omitted_count => format!("{} and {omitted_count} more", names.join(", ")),
    }
}

fn advice_to_forget(Regrouping { from, fate, .. }: &Regrouping) -> String {
    if *fate != KeyFate::DeletedWithBlock {
        return format!("Run `terraform state rm` with the address that {from} has in the state.");
    }
    format!(
        "Make Terraform forget {from} with this block. For one instance of `count` or `for_each`, run `terraform state rm` with its address \
         instead.\n\n  removed {{\n    from = {}.<old>\n    lifecycle {{\n      destroy = false\n    }}\n  }}",
        from.resource_type()
    )
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum AccessRefusal {
    /// A create would change a user or role that it does not own.
    #[error(
        "the {kind} {name:?} already exists, and {difference}. It belongs to a different resource or state, or was created by hand, so it \
         was not changed. Choose a different name. If nothing else manages the {kind}, import it (`terraform import`).{} If this run replaces \
         the {kind} with `create_before_destroy`, run `terraform apply` without a saved plan",
        if *kind == "user" { " With `password_wo`, the apply of an import resets the password, which locks out the clients that have the old one." } else { "" }
    )]
    #[strum(serialize = "access-already-exists")]
    AlreadyExists { kind: &'static str, name: String, difference: &'static str },
    /// Root was created without a password, and can't be created again while authentication is enabled.
    #[error(
        "etcd accepted the new password of the user root, but the password does not log in: etcd ignores passwords for a user that was created \
         without one. Root can be created again only while authentication is disabled, and meanwhile every client certificate has full access. \
         If you accept that, run these commands on one server:\n\n  \
         sudo etcdctl-{cluster} auth disable\n  \
         sudo etcdctl-{cluster} user delete root\n  \
         head -c 24 /dev/urandom | base64 | sudo etcdctl-{cluster} user add root --interactive=false\n  \
         sudo etcdctl-{cluster} user grant-role root root\n  \
         sudo etcdctl-{cluster} auth enable\n\n\
         Then run `terraform apply` again"
    )]
    #[strum(serialize = "access-password-ignored")]
    RootPasswordIgnored { cluster: String },
    /// `release` is the command that deletes the other prefix's ownership record.
    #[error(
        "the etcd_key_prefix {prefix:?} owns this key, or overlaps this prefix. This resource changed none of its keys. Choose a different key or \
         prefix. If this apply has changed or removed the other resource, apply again. To take the configured keys from it, import this resource \
         (`terraform import`), after `terraform state rm` if it is in the state. If no state has the other prefix anymore, you can delete its \
         ownership record on a server:\n\n  {release}\n\nIts keys then have no owner"
    )]
    #[strum(serialize = "access-prefix-overlaps")]
    PrefixOverlaps { prefix: String, release: String },
    #[error(
        "two etcd_key_prefix blocks of this configuration have the overlapping prefixes {0:?} and {1:?}. Merge the blocks, or choose prefixes of \
         which neither begins with the other"
    )]
    #[strum(serialize = "access-prefix-declared-twice")]
    DuplicatePrefix(String, String),
    #[error("{0}. Split the keys among several prefixes, or give a large value its own etcd_key")]
    #[strum(serialize = "access-prefix-too-large")]
    PrefixTooLarge(String),
    /// The change would remove the root user or role, so no user could administer the cluster. The text says what RBAC
    /// needs.
    #[error(
        "authentication (RBAC) is enabled, and {0}. After this change no user could administer the cluster. Disable authentication first, or keep this \
         resource as it is. If an etcd_auth is removed in the same run, the etcd_auth must depend on this resource (depends_on)"
    )]
    #[strum(serialize = "access-lockout")]
    WouldLockOutRoot(&'static str),
    #[error(
        "etcd can remove the password of \"root\" only by deleting that user, which it needs while authentication (RBAC) is enabled. Nothing was \
         changed. Give root an unknown password instead: set `password_wo` to the result of an ephemeral `random_password`, or to any \
         long random text that you then discard, and raise `password_wo_version`. The provider never needs root's password"
    )]
    #[strum(serialize = "access-lockout")]
    RootPasswordNotRemovable,
    /// The role `root` is given permissions, but etcd allows that role everything in any case.
    #[error(
        "the role \"root\" allows everything, whatever its permissions are. Remove its permissions, or give the role a different name"
    )]
    #[strum(serialize = "access-root-role-permissions")]
    PermissionsOnRootRole,
    /// The cluster has members of etcd 3.4 and 3.5. A 3.5 member hashes a password before the others get it, and 3.4
    /// members then store an empty one.
    #[error(
        "the cluster has members of etcd 3.4 and of 3.5, and the 3.4 members would store an empty password. The password was not set. Finish the \
         upgrade, and apply again. With `depends_on = [etcd_member.<name>]` one apply does both"
    )]
    #[strum(serialize = "access-mixed-versions")]
    PasswordWithEtcd34And35Members,
    /// Another writer has created the key, or has just changed it. `advice` is a whole sentence.
    #[error("the key {key:?} exists, and this resource did not write it. Its value was not changed. {advice}")]
    #[strum(serialize = "access-key-exists")]
    KeyWrittenByOtherWriter { key: String, advice: String },
    #[error(
        "two blocks of this configuration have the key {0:?}. They would overwrite each other, and removing one would delete the key. The key \
         was not changed. Keep the key in only one etcd_key or etcd_key_prefix"
    )]
    #[strum(serialize = "access-key-declared-twice")]
    DuplicateKey(String),
    #[error(
        "the plan deletes {} from {}, although {} declares the same. Clients would miss these keys during the apply, or after it. Nothing \
         was changed. To move the keys without deleting them:\n\n1. {}\n\n2. Import each block of the new configuration that has a key or the \
         prefix of a forgotten resource, with an `import` block or `terraform import`. If such a block is in the state, first make Terraform forget \
         it too, with `terraform state rm`.\n\n3. Run `terraform apply`.\n\nThese steps delete no key. If you also want to delete keys, do that in a separate apply first",
        sample(&.0.keys), .0.from, .0.to, advice_to_forget(.0)
    )]
    #[strum(serialize = "access-keys-regrouped")]
    KeysRegrouped(Regrouping),
    #[error(
        "{} has `delete_other_keys`, and would delete {}, because {} is not recorded as the owner yet. Nothing was changed. Import that \
         resource, unless you have done so. Then run `terraform apply` once with `delete_other_keys = false`, which records the owner",
        .0.from, sample(&.0.keys), .0.to
    )]
    #[strum(serialize = "access-key-not-recorded")]
    ConfiguredKeyListedAsOther(Regrouping),
    #[error(
        "the values of these keys are not text, so Terraform has no copy that it could write under the new prefix: {}. Nothing was changed. \
         On a server, `sudo etcdctl-{cluster} get -w json <key>` prints a value in base64. Move each of these names from `values` to \
         `values_base64`, with that value, and apply again",
        sample(keys)
    )]
    #[strum(serialize = "access-prefix-loses-values")]
    NewPrefixLosesValues { cluster: String, keys: Vec<String> },
    #[error("other writers kept changing the key, so this resource did not change it. Apply again")]
    #[strum(serialize = "access-key-contended")]
    KeyChangedConcurrently,
    #[error(
        "{0} has more than 10,000 keys or 2 MiB, which is too large for Terraform's state. Choose a longer prefix, or read the keys with etcdctl"
    )]
    #[strum(serialize = "access-keys-too-large")]
    KeysTooLargeForState(String),
    #[error(
        "the key and its value have {0} bytes. A refresh reads at most 2 MiB (2097152 bytes), whatever `max-request-bytes` allows, so the \
         provider does not manage a larger key. Split the value, or manage the key with etcdctl"
    )]
    #[strum(serialize = "access-value-too-large")]
    ValueTooLargeToRefresh(usize),
    #[error(
        "etcd refused the request, in which the key and its value have {0} bytes. Nothing was written. etcd's limit for a request is \
         `max-request-bytes`, by default 1.5 MiB (1572864 bytes). Split the value, or set `\"max-request-bytes\" = \"2200000\"` in the `config` of \
         every etcd_member, and apply again"
    )]
    #[strum(serialize = "access-request-too-large")]
    RequestTooLarge(usize),
    /// A key, user or role has a name that can't be passed to Terraform. `name` is escaped, and `reason` continues the
    /// sentence that begins with the name.
    #[error(
        "the name \"{name}\" {reason}. That is the name of a key, user or role in etcd, and the provider can't pass the name to Terraform unchanged. {advice}"
    )]
    #[strum(serialize = "access-key-not-text")]
    NameInvalidForTerraform { name: String, reason: String, advice: &'static str },
}
