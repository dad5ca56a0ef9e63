//! The API calls for users, roles, and whether authentication is enabled.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_client::{Permission, PermissionType, RoleRevokePermissionOptions, UserAddOptions};

use super::rejection_reason::RejectionReason;
use super::{ApiError, MemberApi, response_limits};
use crate::core::access::{AccessLevel, AuthApiRequest, KeyRange, Permissions};
use crate::host::Secret;

fn access_level_from_proto(kind: i32) -> AccessLevel {
    match PermissionType::try_from(kind) {
        Ok(PermissionType::Write) => AccessLevel::Write,
        Ok(PermissionType::Readwrite) => AccessLevel::ReadWrite,
        _ => AccessLevel::Read,
    }
}

/// `AuthStatusResponse` of etcd's API, which `etcd_client` lacks.
#[derive(Clone, PartialEq, prost::Message)]
struct AuthStatus {
    #[prost(bool, tag = "2")]
    enabled: bool,
}

impl MemberApi {
    /// Whether etcd's authentication (RBAC) is enabled.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn auth_enabled(&self, timeout: Duration) -> Result<bool, ApiError> {
        // AuthStatus goes through the log of all members, and one of 3.4 panics at an entry that it does not know.
        if !self.is_cluster_newer_than_3_4(timeout).await? {
            return self.probe_auth_with_empty_login(timeout).await;
        }
        let mut client = tonic::client::Grpc::new(response_limits::with_size_limits_and_auth_retries(
            self.channel.clone(),
            response_limits::MAX_RESPONSE_BYTES,
        ));
        let queried = async {
            let unready = |error: tower::BoxError| tonic::Status::unavailable(error.to_string());
            client.ready().await.map_err(unready)?;
            let path = http::uri::PathAndQuery::from_static("/etcdserverpb.Auth/AuthStatus");
            let codec = tonic_prost::ProstCodec::<(), AuthStatus>::default();
            Ok(client
                .unary(tonic::Request::new(()), path, codec)
                .await?
                .into_inner()
                .enabled)
        };
        self.call_with_timeout("auth status", timeout, queried).await
    }

    /// Returns whether authentication is enabled, by a login with an empty name, which works on etcd 3.4 too. The
    /// member logs that as a failed login.
    async fn probe_auth_with_empty_login(&self, timeout: Duration) -> Result<bool, ApiError> {
        let mut client = self.raw_client().auth_client();
        match self
            .call_with_timeout(
                "auth status",
                timeout,
                client.authenticate(String::new(), String::new()),
            )
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if error.is_rejected_for(RejectionReason::AuthenticationNotEnabled) => Ok(false),
            Err(error) if error.is_rejected_for(RejectionReason::AuthenticationFailed) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Disables etcd's authentication.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn auth_disable(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("auth disable", timeout, client.auth_disable())
            .await
            .map(drop)
    }

    /// A role's permissions, if the role exists.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn role_permissions(&self, name: &str, timeout: Duration) -> Result<Option<Permissions>, ApiError> {
        let mut client = self.raw_client();
        match self.call_with_timeout("role get", timeout, client.role_get(name)).await {
            Ok(response) => {
                let permissions = response.permissions();
                let one = |one: &Permission| {
                    (
                        KeyRange::from_bytes(one.key(), one.range_end()),
                        access_level_from_proto(one.get_type()),
                    )
                };
                Ok(Some(permissions.iter().map(one).collect()))
            }
            Err(error) if error.is_rejected_for(RejectionReason::NoSuchRole) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A user's roles. `None` if the user does not exist.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn user_roles(&self, name: &str, timeout: Duration) -> Result<Option<BTreeSet<String>>, ApiError> {
        let mut client = self.raw_client();
        match self.call_with_timeout("user get", timeout, client.user_get(name)).await {
            Ok(response) => Ok(Some(response.roles().iter().cloned().collect())),
            Err(error) if error.is_rejected_for(RejectionReason::NoSuchUser) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes one call that changes users or roles, or enables authentication. `password` is used by the calls that set
    /// a user's password.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn perform_auth_call(
        &self,
        call: &AuthApiRequest,
        password: Option<&Secret>,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        let password = password.map_or(String::new(), |secret| secret.expose().to_owned());
        match call {
            AuthApiRequest::AddRole(role) => {
                let queried = client.role_add(role.as_str());
                self.call_with_timeout("role add", timeout, queried).await.map(drop)
            }
            AuthApiRequest::DeleteRole(role) => {
                let queried = client.role_delete(role.as_str());
                self.call_with_timeout("role delete", timeout, queried).await.map(drop)
            }
            AuthApiRequest::GrantPermission(role, range, access) => {
                let kind = match access {
                    AccessLevel::Read => PermissionType::Read,
                    AccessLevel::Write => PermissionType::Write,
                    AccessLevel::ReadWrite => PermissionType::Readwrite,
                };
                let permission = Permission::new(kind, range.key()).with_range_end(range.end());
                let queried = client.role_grant_permission(role.as_str(), permission);
                self.call_with_timeout("role grant-permission", timeout, queried)
                    .await
                    .map(drop)
            }
            AuthApiRequest::RevokePermission(role, range) => {
                let options = RoleRevokePermissionOptions::new().with_range_end(range.end());
                let queried = client.role_revoke_permission(role.as_str(), range.key(), Some(options));
                self.call_with_timeout("role revoke-permission", timeout, queried)
                    .await
                    .map(drop)
            }
            AuthApiRequest::AddUser {
                user,
                has_password: false,
            } => {
                let options = UserAddOptions::new().with_no_pwd();
                let queried = client.user_add(user.as_str(), "", Some(options));
                self.call_with_timeout("user add", timeout, queried).await.map(drop)
            }
            AuthApiRequest::AddUser {
                user,
                has_password: true,
            } => {
                let queried = client.user_add(user.as_str(), password, None);
                self.call_with_timeout("user add", timeout, queried).await.map(drop)
            }
            AuthApiRequest::DeleteUser(user) => {
                let queried = client.user_delete(user.as_str());
                self.call_with_timeout("user delete", timeout, queried).await.map(drop)
            }
            AuthApiRequest::ChangePassword(user) => {
                let queried = client.user_change_password(user.as_str(), password);
                self.call_with_timeout("user passwd", timeout, queried).await.map(drop)
            }
            AuthApiRequest::GrantRole(user, role) => {
                let queried = client.user_grant_role(user.as_str(), role.as_str());
                self.call_with_timeout("user grant-role", timeout, queried)
                    .await
                    .map(drop)
            }
            AuthApiRequest::RevokeRole(user, role) => {
                let queried = client.user_revoke_role(user.as_str(), role.as_str());
                self.call_with_timeout("user revoke-role", timeout, queried)
                    .await
                    .map(drop)
            }
            AuthApiRequest::EnableAuth => self
                .call_with_timeout("auth enable", timeout, client.auth_enable())
                .await
                .map(drop),
        }
    }
}
