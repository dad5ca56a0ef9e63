//! Access control (RBAC) in etcd, without I/O: key ranges, roles, users, and the API calls that lead from the observed
//! state to the desired one.
//!
//! Grants come before revocations, so a user never loses an access that is only expressed in a different way.

pub mod certificate_names;
pub mod key_ownership;
pub mod prefix;
mod range;
mod refusal;
pub mod regrouping;
#[cfg(test)]
mod tests;
pub mod user;

use std::collections::{BTreeMap, BTreeSet};

pub use range::{KeyRange, RangeError};
pub use refusal::{AccessRefusal, sample};

/// The prefix of the provider's own keys in etcd.
pub const RESERVED_PREFIX: &str = "terraform-provider-etcd/";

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
        [Self::Read, Self::Write, Self::ReadWrite].into_iter().find(|access| access.as_str() == text)
    }
}

/// A role's access level for each key range. etcd stores only one level for a range.
pub type Permissions = BTreeMap<KeyRange, AccessLevel>;

/// Whether a single permission of these roles allows what each of `before` did. If not, a client may have a watch that
/// it could no longer begin.
#[must_use]
pub fn keeps_access(before: &Permissions, roles: &[Permissions]) -> bool {
    before.iter().all(|(range, access)| {
        let covers = |(new_range, new_access): (&KeyRange, &AccessLevel)| {
            [access, &AccessLevel::ReadWrite].contains(&new_access) && new_range.covers(range)
        };
        roles.iter().any(|role| role.get(range) == Some(access) || role.iter().any(covers))
    })
}

/// One call of etcd's authentication API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthApiRequest {
    /// Adds a role that allows nothing yet.
    AddRole(String),
    /// Deletes a role, which also revokes it from its users.
    DeleteRole(String),
    /// Grants the named role a permission on a key range.
    GrantPermission {
        role: String,
        range: KeyRange,
        access: AccessLevel,
    },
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
    GrantRole {
        user: String,
        role: String,
    },
    /// Revokes a role from a user. The fields are the user and the role.
    RevokeRole {
        user: String,
        role: String,
    },
    EnableAuth,
}

/// The owner of a key, prefix, user or role, according to its ownership record in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// There is no record.
    Unclaimed,
    ThisResource,
    /// An object that is being deleted or replaced, or a create that did not finish.
    Predecessor,
    /// The record came with the snapshot that the cluster was restored from. It may name this resource, which then
    /// writes the record again.
    Snapshot {
        /// Whether an `etcd_key` is known to have made its key's last change, and not an application.
        terraform_wrote_value: bool,
    },
    OtherBlockInThisConfig,
    /// An object of another state, or of a state that was lost.
    OtherTerraformObject,
}

/// The calls that give a role the desired permissions. A role of another resource is never changed, and one that was
/// created by hand only gains permissions.
pub fn calls_to_reconcile_role(
    name: &str,
    desired: &Permissions,
    observed: Option<&Permissions>,
    owner: Owner,
) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    if name == ROOT && !desired.is_empty() {
        return Err(AccessRefusal::PermissionsOnRootRole);
    }
    let grant = |range: &KeyRange, access: &AccessLevel| AuthApiRequest::GrantPermission {
        role: name.to_owned(),
        range: range.clone(),
        access: *access,
    };
    let Some(observed) = observed else {
        let add = AuthApiRequest::AddRole(name.to_owned());
        return Ok([add].into_iter().chain(desired.iter().map(|(range, access)| grant(range, access))).collect());
    };

    let may_take = match owner {
        Owner::ThisResource | Owner::Predecessor | Owner::Snapshot { .. } => true,
        Owner::Unclaimed => observed.iter().all(|(range, access)| desired.get(range) == Some(access)),
        Owner::OtherBlockInThisConfig | Owner::OtherTerraformObject => observed == desired,
    };
    if !may_take {
        return Err(AccessRefusal::AlreadyExists {
            kind: "role",
            name: name.to_owned(),
            difference: "has different permissions",
        });
    }

    let missing = desired.iter().filter(|(range, access)| observed.get(range) != Some(access));
    let grants = missing.map(|(range, access)| grant(range, access));
    let unwanted = observed.keys().filter(|range| !desired.contains_key(range));
    let revocations = unwanted.map(|range| AuthApiRequest::RevokePermission(name.to_owned(), range.clone()));
    Ok(grants.chain(revocations).collect())
}

/// The calls that remove a role.
///
/// # Errors
/// [`AccessRefusal::WouldLockOutRoot`].
pub fn calls_to_delete_role(
    name: &str,
    exists: bool,
    is_auth_enabled: bool,
) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    if name == ROOT && is_auth_enabled {
        return Err(AccessRefusal::WouldLockOutRoot("RBAC needs the role \"root\""));
    }
    if !exists {
        return Ok(Vec::new());
    }
    Ok(vec![AuthApiRequest::DeleteRole(name.to_owned())])
}

/// The calls that remove a user.
///
/// # Errors
/// [`AccessRefusal::WouldLockOutRoot`].
pub fn calls_to_delete_user(
    name: &str,
    exists: bool,
    is_auth_enabled: bool,
) -> Result<Vec<AuthApiRequest>, AccessRefusal> {
    if name == ROOT && is_auth_enabled {
        return Err(AccessRefusal::WouldLockOutRoot("RBAC needs the user \"root\""));
    }
    if !exists {
        return Ok(Vec::new());
    }
    Ok(vec![AuthApiRequest::DeleteUser(name.to_owned())])
}

/// The calls that enable authentication, and first create the root user and role that etcd requires. An existing root
/// keeps its password. A new root can get a password later only if it is created with one.
#[must_use]
pub fn calls_to_enable_auth(
    has_root_role: bool,
    root_user_roles: Option<&BTreeSet<String>>,
    has_password: bool,
) -> Vec<AuthApiRequest> {
    let mut calls = Vec::new();
    if !has_root_role {
        calls.push(AuthApiRequest::AddRole(ROOT.to_owned()));
    }
    if root_user_roles.is_none() {
        calls.push(AuthApiRequest::AddUser { user: ROOT.to_owned(), has_password });
    }
    if root_user_roles.is_none_or(|roles| !roles.contains(ROOT)) {
        calls.push(AuthApiRequest::GrantRole { user: ROOT.to_owned(), role: ROOT.to_owned() });
    }
    calls.push(AuthApiRequest::EnableAuth);
    calls
}
