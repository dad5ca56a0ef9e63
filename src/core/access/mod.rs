//! PURE. Access control in etcd: ranges of keys, roles, users, and the calls that lead from what there is to what is wanted.
//!
//! A call that gives comes before one that takes away: a user that keeps an access that is only written down in another way is never
//! without it.

pub mod key;
mod range;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use range::{KeyRange, RangeError};

/// The user, and the role, that may do everything. etcd does not switch access control on without them.
pub const ROOT: &str = "root";

/// The operations that a role may do on keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    /// As a configuration has it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::ReadWrite => "readwrite",
        }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Read, Self::Write, Self::ReadWrite]
            .into_iter()
            .find(|access| access.as_str() == text)
    }
}

/// A role's permissions. etcd has one access for each range.
pub type Permissions = BTreeMap<KeyRange, Access>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Adds a role that allows nothing yet.
    AddRole(String),
    /// Takes a role away, from its users too.
    DeleteRole(String),
    /// Allows this role something.
    Grant(String, KeyRange, Access),
    Revoke(String, KeyRange),
    /// Adds a user without roles; with a password, which the caller has, or without any.
    AddUser {
        user: String,
        /// Whether it has one.
        password: bool,
    },
    DeleteUser(String),
    /// Gives a user its new password, which the caller has.
    ChangePassword(String),
    GrantRole(String, String),
    RevokeRole(String, String),
    Enable,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(prefix = "access-")]
pub enum AccessRefusal {
    /// The user or role exists, and this configuration did not make it.
    #[error(
        "the {0} {1:?} already exists, and was created by other means. Import the existing {0} to manage it, or choose a different name. If this run \
         both replaces and changes the {0}, apply the change first, and replace the {0} in a second apply"
    )]
    #[strum(serialize = "already-exists")]
    AlreadyExists(&'static str, String),
    /// The last way in.
    #[error(
        "authentication (RBAC) is enabled, and {0}. After this change no user could administer the cluster. Disable authentication first, or keep this \
         resource as it is. If an etcd_auth is removed in the same run, the etcd_auth must depend on this resource (depends_on)"
    )]
    #[strum(serialize = "lockout")]
    LocksOut(&'static str),
    /// The name is etcd's own.
    #[error(
        "the role \"root\" allows everything, whatever its permissions are. Remove its permissions, or give the role a different name"
    )]
    #[strum(serialize = "root-role-permissions")]
    RootAllows,
    /// A member of 3.5 hashes a password before the others get it, and those of 3.4 store an empty one.
    #[error(
        "the cluster has members of etcd 3.4 and of 3.5, and the 3.4 members would store an empty password. The password was not set. Finish the \
         upgrade, and apply again. With `depends_on = [etcd_member.<name>]` one apply does both"
    )]
    #[strum(serialize = "mixed-versions")]
    MixedVersions,
    /// Another writer has made the key, or has just changed it. `advice` is a sentence.
    #[error("the key {key:?} exists, and this resource did not write it. Its value was not changed. {advice}")]
    #[strum(serialize = "key-exists")]
    KeyExists { key: String, advice: String },
    #[error(
        "two etcd_key blocks of this configuration have the key {0:?}. They would overwrite each other, and removing one would delete the key. The key \
         was not changed. Remove one of the blocks, or give it a different key"
    )]
    #[strum(serialize = "key-declared-twice")]
    KeyTwice(String),
    #[error("other writers kept changing the key, so this resource did not change it. Apply again")]
    #[strum(serialize = "key-contended")]
    KeyContended,
    #[error(
        "{0} has more than 10,000 keys or 2 MiB, which is too large for Terraform's state. Choose a longer prefix, or read the keys with etcdctl"
    )]
    #[strum(serialize = "keys-too-large")]
    KeysTooLarge(String),
    #[error(
        "the key and its value have {0} bytes. A refresh reads at most 2 MiB (2097152 bytes), whatever `max-request-bytes` allows, so the \
         provider does not manage a larger key. Split the value, or manage the key with etcdctl"
    )]
    #[strum(serialize = "value-too-large")]
    ValueTooLarge(usize),
    #[error(
        "etcd refused the request, in which the key and its value have {0} bytes. Nothing was written. etcd's limit for a request is \
         `max-request-bytes`, by default 1.5 MiB (1572864 bytes). Split the value, or set `\"max-request-bytes\" = \"2200000\"` in the `config` of \
         every etcd_member, and apply again"
    )]
    #[strum(serialize = "request-too-large")]
    RequestTooLarge(usize),
    /// `name` is escaped, and `flaw` goes on from it.
    #[error(
        "the name \"{name}\" {flaw}. That is the name of a key, user or role in etcd, and the provider can't pass the name to Terraform unchanged. {advice}"
    )]
    #[strum(serialize = "key-not-text")]
    NameNotText {
        name: String,
        flaw: String,
        advice: &'static str,
    },
}

/// The calls that give a role these permissions. `ours`: the role is known to belong to this configuration. A new role may exist with some of its
/// permissions, after an interrupted apply.
///
/// # Errors
/// [`AccessRefusal`].
pub fn role(
    name: &str,
    wanted: &Permissions,
    observed: Option<&Permissions>,
    ours: bool,
) -> Result<Vec<Call>, AccessRefusal> {
    if name == ROOT && !wanted.is_empty() {
        return Err(AccessRefusal::RootAllows);
    }
    let grant = |range: &KeyRange, access: &Access| Call::Grant(name.to_owned(), range.clone(), *access);
    let Some(observed) = observed else {
        let add = Call::AddRole(name.to_owned());
        return Ok([add]
            .into_iter()
            .chain(wanted.iter().map(|(range, access)| grant(range, access)))
            .collect());
    };
    let begun = || observed.iter().all(|(range, access)| wanted.get(range) == Some(access));
    if !ours && !begun() {
        return Err(AccessRefusal::AlreadyExists("role", name.to_owned()));
    }
    let missing = wanted
        .iter()
        .filter(|(range, access)| observed.get(range) != Some(access));
    let given = missing.map(|(range, access)| grant(range, access));
    let unwanted = observed.keys().filter(|range| !wanted.contains_key(range));
    let taken = unwanted.map(|range| Call::Revoke(name.to_owned(), range.clone()));
    Ok(given.chain(taken).collect())
}

/// The calls that remove a role.
///
/// # Errors
/// [`AccessRefusal::LocksOut`].
pub fn without_role(name: &str, observed: bool, enabled: bool) -> Result<Vec<Call>, AccessRefusal> {
    if name == ROOT && enabled {
        return Err(AccessRefusal::LocksOut("RBAC needs the role \"root\""));
    }
    Ok(observed
        .then(|| Call::DeleteRole(name.to_owned()))
        .into_iter()
        .collect())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub roles: BTreeSet<String>,
    /// Whether it has a password.
    pub password: bool,
    /// Whether that is another one than before.
    pub new_password: bool,
    /// Whether it may have any other password, or none: it came back with the data of another time.
    pub old_data: bool,
}

/// The calls that create or update this user. `ours` as in [`role`].
///
/// # Errors
/// [`AccessRefusal`].
pub fn user(
    wanted: &User,
    observed: Option<&BTreeSet<String>>,
    ours: bool,
    enabled: bool,
) -> Result<Vec<Call>, AccessRefusal> {
    let name = || wanted.name.clone();
    if wanted.name == ROOT && enabled && !wanted.roles.contains(ROOT) {
        return Err(AccessRefusal::LocksOut(
            "RBAC needs the user \"root\" to have the role \"root\"",
        ));
    }
    let add = Call::AddUser {
        user: name(),
        password: wanted.password,
    };
    let grants = |roles: &BTreeSet<String>| {
        let missing = wanted.roles.iter().filter(|role| !roles.contains(*role));
        missing
            .map(|role| Call::GrantRole(name(), role.clone()))
            .collect::<Vec<_>>()
    };
    let Some(observed) = observed else {
        return Ok([vec![add], grants(&BTreeSet::new())].concat());
    };
    if !ours && !observed.is_subset(&wanted.roles) {
        return Err(AccessRefusal::AlreadyExists("user", name()));
    }
    // etcd gives no password to a user that was made without one, and does not say so. Root can't be made again while it is needed.
    if (!ours || wanted.old_data) && wanted.password && !(wanted.name == ROOT && enabled) {
        return Ok([vec![Call::DeleteUser(name()), add], grants(&BTreeSet::new())].concat());
    }
    let password = ((wanted.new_password || wanted.old_data) && wanted.password).then(|| Call::ChangePassword(name()));
    let taken = observed.difference(&wanted.roles);
    let taken = taken.map(|role| Call::RevokeRole(name(), role.clone())).collect();
    Ok([password.into_iter().collect(), grants(observed), taken].concat())
}

/// Whether a create may take over a user that no resource has made. `etcd_auth` makes root.
///
/// # Errors
/// [`AccessRefusal::AlreadyExists`] if that would overwrite the user's password.
pub fn may_take_over(wanted: &User) -> Result<(), AccessRefusal> {
    match wanted.password && wanted.name != ROOT {
        true => Err(AccessRefusal::AlreadyExists("user", wanted.name.clone())),
        false => Ok(()),
    }
}

/// The calls that remove a user.
///
/// # Errors
/// [`AccessRefusal::LocksOut`].
pub fn without_user(name: &str, observed: bool, enabled: bool) -> Result<Vec<Call>, AccessRefusal> {
    if name == ROOT && enabled {
        return Err(AccessRefusal::LocksOut("RBAC needs the user \"root\""));
    }
    Ok(observed
        .then(|| Call::DeleteUser(name.to_owned()))
        .into_iter()
        .collect())
}

/// The calls that enable access control, with the root user that etcd requires. A root that is there keeps its password.
#[must_use]
pub fn enabled(enabled: bool, root_role: bool, root_user: Option<&BTreeSet<String>>) -> Vec<Call> {
    if enabled {
        return Vec::new();
    }
    let mut calls = Vec::new();
    if !root_role {
        calls.push(Call::AddRole(ROOT.to_owned()));
    }
    if root_user.is_none() {
        calls.push(Call::AddUser {
            user: ROOT.to_owned(),
            password: false,
        });
    }
    if root_user.is_none_or(|roles| !roles.contains(ROOT)) {
        calls.push(Call::GrantRole(ROOT.to_owned(), ROOT.to_owned()));
    }
    calls.push(Call::Enable);
    calls
}
