//! Decides what a create or update does to a user.
//!
//! A configured password may be different in each run, as that of an ephemeral `random_password` is. So the password is
//! set only if the plan or a warning says so, and etcd has a record of the version that was set last.

use std::collections::BTreeSet;

use super::{AccessRefusal, AuthApiRequest, Owner, ROOT};

/// A user's password, as far as Terraform knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Password {
    Absent,
    Version(i64),
}

/// The result of a login with the configured password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    Works,
    Fails,
    /// etcd checks no password while authentication is disabled.
    Untested,
}

#[derive(Clone, Debug)]
pub struct DesiredUser {
    pub name: String,
    pub roles: BTreeSet<String>,
    pub password: Password,
}

#[derive(Clone, Debug)]
pub struct ObservedUser {
    pub roles: BTreeSet<String>,
    /// The record of the password. `None` if the user was created by hand, or by a provider that kept no record.
    pub password: Option<Password>,
    pub login: Login,
}

/// What the plan showed for a user.
#[derive(Clone, Copy, Debug)]
pub enum UserPlan {
    Create { owner: Owner, is_cluster_restored: bool },
    Update { changes_password: bool, is_data_replaced: bool },
}

impl UserPlan {
    /// Whether the decision depends on a login. etcd logs each one that fails, so none is tried without need.
    #[must_use]
    pub fn needs_login(self) -> bool {
        match self {
            Self::Create { owner, .. } => owner != Owner::Predecessor,
            Self::Update { changes_password, is_data_replaced } => is_data_replaced && !changes_password,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordStep {
    Keep,
    /// Keeps a password that may not be the configured one.
    KeepAndWarn,
    /// Keeps a password that came back with old data, although the configuration has none.
    KeepRevived,
    /// Records the version of a password that logs in.
    Record,
    /// Sets or removes the password.
    Set,
    /// Sets the password, although the plan did not show that.
    SetAndWarn,
}

/// Decides whether the user may be changed, and what happens to its password.
///
/// # Errors
///
/// If the user is another owner's, or root would be locked out.
pub fn decide(
    desired: &DesiredUser,
    observed: Option<&ObservedUser>,
    plan: UserPlan,
    is_auth_enabled: bool,
) -> Result<PasswordStep, AccessRefusal> {
    let is_needed_root = desired.name == ROOT && is_auth_enabled;
    if is_needed_root && !desired.roles.contains(ROOT) {
        return Err(AccessRefusal::WouldLockOutRoot("RBAC needs the user \"root\" to have the role \"root\""));
    }

    let has_password = desired.password != Password::Absent;
    let step = match plan {
        UserPlan::Create { owner, is_cluster_restored } => match observed {
            Some(observed) => take_over(desired, observed, owner, is_cluster_restored)?,
            None => PasswordStep::Set,
        },
        UserPlan::Update { changes_password: true, .. } => PasswordStep::Set,
        UserPlan::Update { is_data_replaced, .. } => match observed {
            None if has_password => PasswordStep::SetAndWarn,
            None => PasswordStep::Set,
            Some(observed) if is_data_replaced && observed.password != Some(desired.password) => {
                step_for_old_data(desired, observed)
            }
            Some(_) => PasswordStep::Keep,
        },
    };

    if is_needed_root && !has_password && step == PasswordStep::Set {
        return Err(AccessRefusal::RootPasswordNotRemovable);
    }
    Ok(step)
}

fn take_over(
    desired: &DesiredUser,
    observed: &ObservedUser,
    owner: Owner,
    is_cluster_restored: bool,
) -> Result<PasswordStep, AccessRefusal> {
    let refuse =
        |difference| Err(AccessRefusal::AlreadyExists { kind: "user", name: desired.name.clone(), difference });
    let has_password = desired.password != Password::Absent;
    let had_password = matches!(observed.password, Some(Password::Version(_)));
    match owner {
        Owner::ThisResource | Owner::Predecessor if has_password || had_password => Ok(PasswordStep::Set),
        Owner::ThisResource | Owner::Predecessor => Ok(PasswordStep::Keep),
        Owner::Snapshot { .. } => Ok(step_for_old_data(desired, observed)),
        _ if !observed.roles.is_subset(&desired.roles) => refuse("has different roles"),
        // The root that `etcd_auth` creates has no owner.
        Owner::Unclaimed if desired.name == ROOT && has_password => Ok(PasswordStep::Set),
        // A snapshot may be older than the records, or have them under another cluster's name.
        Owner::Unclaimed if is_cluster_restored => Ok(step_for_old_data(desired, observed)),
        _ if owner != Owner::Unclaimed && observed.roles != desired.roles => refuse("has different roles"),
        _ if !has_password && had_password => refuse("has a password"),
        _ if !has_password => Ok(PasswordStep::Keep),
        _ => match observed.login {
            Login::Works => Ok(PasswordStep::Keep),
            Login::Fails => refuse("the configured password does not log in"),
            Login::Untested => refuse("its password can't be tested while authentication is disabled"),
        },
    }
}

fn step_for_old_data(desired: &DesiredUser, observed: &ObservedUser) -> PasswordStep {
    match observed.password {
        Some(Password::Version(_)) if desired.password == Password::Absent => PasswordStep::KeepRevived,
        // An imported user may have a password that Terraform does not manage.
        _ if desired.password == Password::Absent => PasswordStep::Keep,
        _ if observed.login == Login::Works => PasswordStep::Record,
        Some(recorded) if recorded != desired.password => PasswordStep::SetAndWarn,
        _ => PasswordStep::KeepAndWarn,
    }
}

impl DesiredUser {
    /// The calls that give the user its roles, and first add the user if it has no `observed` roles.
    #[must_use]
    pub fn calls(&self, observed: Option<&BTreeSet<String>>) -> Vec<AuthApiRequest> {
        let add = observed.is_none().then(|| AuthApiRequest::AddUser {
            user: self.name.clone(),
            has_password: self.password != Password::Absent,
        });
        let observed = observed.cloned().unwrap_or_default();
        let grant = |role: &String| AuthApiRequest::GrantRole { user: self.name.clone(), role: role.clone() };
        let revoke = |role: &String| AuthApiRequest::RevokeRole { user: self.name.clone(), role: role.clone() };
        add.into_iter()
            .chain(self.roles.difference(&observed).map(grant))
            .chain(observed.difference(&self.roles).map(revoke))
            .collect()
    }

    /// The calls that create the user again. Only that adds a first password, or removes a password.
    #[must_use]
    pub fn calls_to_recreate(&self) -> Vec<AuthApiRequest> {
        [vec![AuthApiRequest::DeleteUser(self.name.clone())], self.calls(None)].concat()
    }
}
