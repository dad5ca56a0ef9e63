//! Gives a user its roles and its password, as `core::access::user` decides.

use super::{password_record, role_names, user_name};
use crate::blocks::keys_and_auth::create_or_update::cluster_data_was_replaced;
use crate::blocks::keys_and_auth::ownership_claims::EntityOwnershipClaim;
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{
    AccessError, MembersOn34, REFRESH_TIMEOUT, TargetCluster, is_auth_enabled, send_auth_calls,
};
use crate::config::schema::access::USER;
use crate::core::access::user::{self, DesiredUser, Login, ObservedUser, Password, PasswordStep, UserPlan};
use crate::core::access::{AccessRefusal, AuthApiRequest, Owner, ROOT};
use crate::etcd::api::MemberApi;
use crate::host::Secret;
use crate::plugin::block::ApplyRequest;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

/// Creates or updates the user, records its owner, and returns the warning about its password, if there is one.
pub(super) async fn write_user(
    cluster: &TargetCluster<'_>,
    api: &MemberApi,
    request: &ApplyRequest,
    claim: &mut EntityOwnershipClaim<'_>,
    owner: Owner,
) -> Result<Option<Diagnostic>, AccessError> {
    let plan = user_plan(request, owner);
    let password = request.config.known(USER.password_wo()).map(Secret::from);
    let password = password.as_ref();
    let (observed, is_auth_enabled) = tokio::try_join!(
        observe(api, &request.planned, password.filter(|_| plan.needs_login())),
        is_auth_enabled(api)
    )?;
    let desired = desired_user(request, plan, observed.as_ref());
    let step = user::decide(&desired, observed.as_ref(), plan, is_auth_enabled)?;
    let sets_password = matches!(step, PasswordStep::Set | PasswordStep::SetAndWarn);
    if sets_password && password.is_some() && cluster.members_on_3_4(api).await? == MembersOn34::Some {
        return Err(AccessRefusal::PasswordWithEtcd34And35Members.into());
    }

    match &observed {
        None => claim.mark_unfinished(api).await?,
        // A full database refuses keys but accepts passwords, so this fails while the old password still works.
        Some(observed) if sets_password => password_record::write(api, &request.planned, observed.password).await?,
        Some(_) => {}
    }
    let loses_access = match observed.as_ref().filter(|_| is_auth_enabled) {
        Some(observed) => sets_password || loses_role(cluster, api, &request.prior, observed, &desired).await?,
        None => false,
    };
    // The roles come first, so that a missing role fails before the old password has stopped working.
    let mut sent = send_auth_calls(api, desired.calls(observed.as_ref().map(|user| &user.roles)), password).await;
    if sent.is_ok() && sets_password && observed.is_some() {
        sent = change_password(api, &request.planned, &desired, password).await;
    }
    // The next apply does not know what a failed one has already taken away.
    if loses_access {
        cluster.close_client_connections().await;
    }
    sent?;
    let write_records = async {
        if sets_password || step == PasswordStep::Record {
            password_record::write(api, &request.planned, Some(desired.password)).await?;
        }
        claim.take_ownership(api).await
    };
    match write_records.await {
        Err(error) if sets_password && (observed.is_some() || password.is_some()) => {
            return Err(AccessError::after_password_change(error));
        }
        outcome => outcome?,
    }

    let user = &desired.name;
    Ok(match step {
        PasswordStep::SetAndWarn => Some(warnings::access_password_set_again(user)),
        PasswordStep::KeepAndWarn => Some(warnings::access_password_not_set(user)),
        PasswordStep::KeepRevived => Some(warnings::access_password_revived(user)),
        PasswordStep::Keep if owner == Owner::OtherTerraformObject => Some(warnings::access_user_taken(user)),
        PasswordStep::Keep | PasswordStep::Record | PasswordStep::Set => None,
    })
}

/// The state counts too, since etcd has already revoked a role that this apply has deleted.
async fn loses_role(
    cluster: &TargetCluster<'_>,
    api: &MemberApi,
    prior: &Value,
    observed: &ObservedUser,
    desired: &DesiredUser,
) -> Result<bool, AccessError> {
    let lost = &(&observed.roles | &role_names(prior)) - &desired.roles;
    Ok(!lost.is_empty() && !cluster.were_roles_only_renamed(api, &lost, &desired.roles).await?)
}

fn user_plan(ApplyRequest { prior, planned, .. }: &ApplyRequest, owner: Owner) -> UserPlan {
    if prior.is_null() {
        UserPlan::Create { owner, is_cluster_restored: !planned.get(USER.cluster().restored()).is_null() }
    } else {
        UserPlan::Update {
            changes_password: prior.get(USER.password_wo_version()) != planned.get(USER.password_wo_version()),
            is_data_replaced: cluster_data_was_replaced(prior, planned),
        }
    }
}

fn desired_user(request: &ApplyRequest, plan: UserPlan, observed: Option<&ObservedUser>) -> DesiredUser {
    let mut roles = role_names(&request.planned);
    if let (UserPlan::Update { is_data_replaced: false, .. }, Some(observed)) = (plan, observed) {
        // A role that was granted after the plan is not revoked, since the plan did not show it.
        let unplanned_roles = observed.roles.iter().filter(|role| !state_lists_role(&request.prior, role));
        roles.extend(unplanned_roles.cloned());
    }

    let password = match request.config.known(USER.password_wo()) {
        Some(_) => Password::Version(request.planned.known(USER.password_wo_version()).unwrap_or_default()),
        None => Password::Absent,
    };
    DesiredUser { name: user_name(&request.planned), roles, password }
}

/// Whether the user's `roles` in `state` include `role`. A role whose name is not safe text was withheld, and any null
/// in the list counts for it.
fn state_lists_role(state: &Value, role: &str) -> bool {
    match as_safe_text(role.as_bytes()) {
        _ if role_names(state).contains(role) => true,
        Ok(_) => false,
        Err(_) => state.known(USER.roles()).unwrap_or_default().contains(&Value::Null),
    }
}

async fn observe(
    api: &MemberApi,
    block: &Value,
    password_to_try: Option<&Secret>,
) -> Result<Option<ObservedUser>, AccessError> {
    let name = user_name(block);
    let (roles, password) =
        tokio::try_join!(api.user_roles(&name, REFRESH_TIMEOUT), password_record::read(api, block))?;
    let Some(roles) = roles else { return Ok(None) };
    let login = match password_to_try {
        Some(password) => api.try_login(&name, password, REFRESH_TIMEOUT).await?,
        None => Login::Untested,
    };
    Ok(Some(ObservedUser { roles, password, login }))
}

/// Sets or removes the password of an existing user. etcd silently ignores a password for a user that was created
/// without one, so the user is created again unless the new password logs in.
async fn change_password(
    api: &MemberApi,
    block: &Value,
    user: &DesiredUser,
    password: Option<&Secret>,
) -> Result<(), AccessError> {
    if let Some(secret) = password {
        send_auth_calls(api, vec![AuthApiRequest::ChangePassword(user.name.clone())], password).await?;
        let login = api.try_login(&user.name, secret, REFRESH_TIMEOUT).await;
        match login.map_err(AccessError::after_password_change)? {
            Login::Works => return Ok(()),
            Login::Fails if user.name == ROOT => {
                let cluster = block.known(USER.cluster().name()).unwrap_or_default().to_owned();
                return Err(AccessRefusal::RootPasswordIgnored { cluster }.into());
            }
            Login::Fails | Login::Untested => {}
        }
    }
    send_auth_calls(api, user.calls_to_recreate(), password).await
}
