//! Access control (RBAC) in etcd, without I/O: key ranges, roles, users, and the API calls that lead from the observed
//! state to the desired one.
//!
//! Grants come before revocations, so a user never loses an access that is only expressed in a different way.

pub mod key_ownership;
mod range;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use range::{KeyRange, RangeError};

/// The name of the user, and of the role, that may do everything. etcd does not enable authentication without both.
pub const ROOT: &str = "root";

/// The operations that a role may do on keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessLevel {
    Read,
    Write,
    ReadWrite,
}

impl AccessLevel {
    /// The access level as it is spelled in a configuration.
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

/// A role's access level for each key range. etcd stores only one level for a range.
pub type Permissions = BTreeMap<KeyRange, AccessLevel>;

/// One call of etcd's authentication API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthApiRequest {
    /// Adds a role that allows nothing yet.
    AddRole(String),
    /// Deletes a role, which also revokes it from its users.
    DeleteRole(String),
    /// Grants the named role a permission on a key range.
    GrantPermission(String, KeyRange, AccessLevel),
    RevokePermission(String, KeyRange),
    /// Adds a user without roles. The caller supplies the password, if the user has one.
    AddUser {
        user: String,
        has_password: bool,
    },
    DeleteUser(String),
    /// Changes the named user's password. The caller supplies the new one.
    ChangePassword(String),
    /// Grants a role to a user. The fields are the user and the role.
    GrantRole(String, String),
    /// Revokes a role from a user. The fields are the user and the role.
    RevokeRole(String, String),
    EnableAuth,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(prefix = "access-")]
pub enum AccessRefusal {
    /// The user or role already exists, and this configuration did not create it. The fields are the kind and the name.
    #[error(
        "the {0} {1:?} already exists, and was created by other means. Import the existing {0} to manage it, or choose a different name. If this run \
         both replaces and changes the {0}, apply the change first, and replace the {0} in a second apply"
    )]
    #[strum(serialize = "already-exists")]
    UserOrRoleAlreadyExists(&'static str, String),
    /// The change would remove the root user or role, so no user could administer the cluster. The text says what RBAC
    /// needs.
    #[error(
        "authentication (RBAC) is enabled, and {0}. After this change no user could administer the cluster. Disable authentication first, or keep this \
         resource as it is. If an etcd_auth is removed in the same run, the etcd_auth must depend on this resource (depends_on)"
    )]
    #[strum(serialize = "lockout")]
    WouldLockOutRoot(&'static str),
    /// The role `root` is given permissions, but etcd allows that role everything in any case.
    #[error(
        "the role \"root\" allows everything, whatever its permissions are. Remove its permissions, or give the role a different name"
    )]
    #[strum(serialize = "root-role-permissions")]
    PermissionsOnRootRole,
    /// The cluster has members of etcd 3.4 and 3.5. A 3.5 member hashes a password before the others get it, and 3.4
    /// members then store an empty one.
    #[error(
        "the cluster has members of etcd 3.4 and of 3.5, and the 3.4 members would store an empty password. The password was not set. Finish the \
         upgrade, and apply again. With `depends_on = [etcd_member.<name>]` one apply does both"
    )]
    #[strum(serialize = "mixed-versions")]
    PasswordWithEtcd34And35Members,
    /// Another writer has created the key, or has just changed it. `advice` is a whole sentence.
    #[error("the key {key:?} exists, and this resource did not write it. Its value was not changed. {advice}")]
    #[strum(serialize = "key-exists")]
    KeyWrittenByOtherWriter { key: String, advice: String },
    #[error(
        "two etcd_key blocks of this configuration have the key {0:?}. They would overwrite each other, and removing one would delete the key. The key \
         was not changed. Remove one of the blocks, or give it a different key"
    )]
    #[strum(serialize = "key-declared-twice")]
    DuplicateKey(String),
    #[error("other writers kept changing the key, so this resource did not change it. Apply again")]
    #[strum(serialize = "key-contended")]
    KeyChangedConcurrently,
    #[error(
        "{0} has more than 10,000 keys or 2 MiB, which is too large for Terraform's state. Choose a longer prefix, or read the keys with etcdctl"
    )]
    #[strum(serialize = "keys-too-large")]
    KeysTooLargeForState(String),
    #[error(
        "the key and its value have {0} bytes. A refresh reads at most 2 MiB (2097152 bytes), whatever `max-request-bytes` allows, so the \
         provider does not manage a larger key. Split the value, or manage the key with etcdctl"
    )]
    #[strum(serialize = "value-too-large")]
    ValueTooLargeToRefresh(usize),
    #[error(
        "etcd refused the request, in which the key and its value have {0} bytes. Nothing was written. etcd's limit for a request is \
         `max-request-bytes`, by default 1.5 MiB (1572864 bytes). Split the value, or set `\"max-request-bytes\" = \"2200000\"` in the `config` of \
         every etcd_member, and apply again"
    )]
    #[strum(serialize = "request-too-large")]
    RequestTooLarge(usize),
    /// A key, user or role has a name that can't be passed to Terraform. `name` is escaped, and `reason` continues the
    /// sentence that begins with the name.
    #[error(
        "the name \"{name}\" {reason}. That is the name of a key, user or role in etcd, and the provider can't pass the name to Terraform unchanged. {advice}"
    )]
    #[strum(serialize = "key-not-text")]
    NameInvalidForTerraform {
        name: String,
        reason: String,
        advice: &'static str,
    },
}

/// The calls that give a role the desired permissions. `ours`: the role is known to belong to this configuration. After
/// an interrupted apply, a new role may already exist with some of its permissions.
///
/// # Errors
///
/// [`AccessRefusal`].
pub fn calls_to_reconcile_role(
    name: &str,
    desired: &Permissions,
    observed: Option<&Permissions>,
    ours: bool,
) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    if name == ROOT && !desired.is_empty() {
        return Err(AccessRefusal::PermissionsOnRootRole);
    }
    let grant = |range: &KeyRange, access: &AccessLevel| {
        AuthApiRequest::GrantPermission(name.to_owned(), range.clone(), *access)
    };
    let Some(observed) = observed else {
        let add = AuthApiRequest::AddRole(name.to_owned());
        return Ok([add]
            .into_iter()
            .chain(desired.iter().map(|(range, access)| grant(range, access)))
            .collect());
    };
    let begun = || {
        observed
            .iter()
            .all(|(range, access)| desired.get(range) == Some(access))
    };
    if !ours && !begun() {
        return Err(AccessRefusal::UserOrRoleAlreadyExists("role", name.to_owned()));
    }
    let missing = desired
        .iter()
        .filter(|(range, access)| observed.get(range) != Some(access));
    let given = missing.map(|(range, access)| grant(range, access));
    let unwanted = observed.keys().filter(|range| !desired.contains_key(range));
    let taken = unwanted.map(|range| AuthApiRequest::RevokePermission(name.to_owned(), range.clone()));
    Ok(given.chain(taken).collect())
}

/// The calls that remove a role.
///
/// # Errors
/// [`AccessRefusal::WouldLockOutRoot`].
pub fn calls_to_delete_role(name: &str, observed: bool, enabled: bool) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    if name == ROOT && enabled {
        return Err(AccessRefusal::WouldLockOutRoot("RBAC needs the role \"root\""));
    }
    Ok(observed
        .then(|| AuthApiRequest::DeleteRole(name.to_owned()))
        .into_iter()
        .collect())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredUser {
    pub name: String,
    pub roles: BTreeSet<String>,
    pub has_password: bool,
    /// Whether the desired password differs from the one that was applied last.
    pub password_changed: bool,
    /// Whether etcd may have a different password for the user, or none, because the cluster's data was restored from
    /// another time.
    pub password_may_differ_after_restore: bool,
}

/// The calls that create or update a user. `ours`: the user is known to belong to this configuration.
///
/// # Errors
///
/// [`AccessRefusal`].
pub fn calls_to_reconcile_user(
    desired: &DesiredUser,
    observed: Option<&BTreeSet<String>>,
    ours: bool,
    enabled: bool,
) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    let name = || desired.name.clone();
    if desired.name == ROOT && enabled && !desired.roles.contains(ROOT) {
        return Err(AccessRefusal::WouldLockOutRoot(
            "RBAC needs the user \"root\" to have the role \"root\"",
        ));
    }
    let add = AuthApiRequest::AddUser {
        user: name(),
        has_password: desired.has_password,
    };
    let grants = |roles: &BTreeSet<String>| {
        let missing = desired.roles.iter().filter(|role| !roles.contains(*role));
        missing
            .map(|role| AuthApiRequest::GrantRole(name(), role.clone()))
            .collect::<Vec<_>>()
    };
    let Some(observed) = observed else {
        return Ok([vec![add], grants(&BTreeSet::new())].concat());
    };
    if !ours && !observed.is_subset(&desired.roles) {
        return Err(AccessRefusal::UserOrRoleAlreadyExists("user", name()));
    }
    // etcd silently gives no password to a user that was created without one. Root can't be recreated while RBAC needs
    // it.
    if (!ours || desired.password_may_differ_after_restore)
        && desired.has_password
        && !(desired.name == ROOT && enabled)
    {
        return Ok([vec![AuthApiRequest::DeleteUser(name()), add], grants(&BTreeSet::new())].concat());
    }
    let password = ((desired.password_changed || desired.password_may_differ_after_restore) && desired.has_password)
        .then(|| AuthApiRequest::ChangePassword(name()));
    let taken = observed.difference(&desired.roles);
    let taken = taken
        .map(|role| AuthApiRequest::RevokeRole(name(), role.clone()))
        .collect();
    Ok([password.into_iter().collect(), grants(observed), taken].concat())
}

/// Checks that a create may take over an existing user that no resource has created, such as the root that `etcd_auth`
/// creates.
///
/// # Errors
///
/// [`AccessRefusal::UserOrRoleAlreadyExists`] if that would overwrite the user's password.
pub fn check_takeover_keeps_password(desired: &DesiredUser) -> Result<(), AccessRefusal> {
    match desired.has_password && desired.name != ROOT {
        true => Err(AccessRefusal::UserOrRoleAlreadyExists("user", desired.name.clone())),
        false => Ok(()),
    }
}

/// The calls that remove a user.
///
/// # Errors
/// [`AccessRefusal::WouldLockOutRoot`].
pub fn calls_to_delete_user(name: &str, observed: bool, enabled: bool) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    if name == ROOT && enabled {
        return Err(AccessRefusal::WouldLockOutRoot("RBAC needs the user \"root\""));
    }
    Ok(observed
        .then(|| AuthApiRequest::DeleteUser(name.to_owned()))
        .into_iter()
        .collect())
}

/// The calls that enable authentication, and first create the root user and role that etcd requires. An existing root
/// keeps its password.
#[must_use]
pub fn calls_to_enable_auth(
    enabled: bool,
    root_role: bool,
    root_user: Option<&BTreeSet<String>>,
) -> Vec<AuthApiRequest> {
    if enabled {
        return Vec::new();
    }
    let mut calls = Vec::new();
    if !root_role {
        calls.push(AuthApiRequest::AddRole(ROOT.to_owned()));
    }
    if root_user.is_none() {
        calls.push(AuthApiRequest::AddUser {
            user: ROOT.to_owned(),
            has_password: false,
        });
    }
    if root_user.is_none_or(|roles| !roles.contains(ROOT)) {
        calls.push(AuthApiRequest::GrantRole(ROOT.to_owned(), ROOT.to_owned()));
    }
    calls.push(AuthApiRequest::EnableAuth);
    calls
}
