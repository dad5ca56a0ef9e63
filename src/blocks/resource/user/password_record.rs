//! The key in etcd that has the version of a user's password, so that a snapshot has both. It is separate from the
//! ownership record, whose format is an ID alone.

use super::user_name;
use crate::blocks::keys_and_auth::REFRESH_TIMEOUT;
use crate::config::schema::access::USER;
use crate::core::access::RESERVED_PREFIX;
use crate::core::access::user::Password;
use crate::etcd::api::{ApiError, MemberApi};
use crate::plugin::value::Value;

const NO_PASSWORD: &str = "none";

fn key(user: &Value) -> String {
    let cluster = user.known(USER.cluster().name()).unwrap_or_default();
    format!("{RESERVED_PREFIX}{cluster}/password-versions/{}", user_name(user))
}

pub(super) async fn read(api: &MemberApi, user: &Value) -> Result<Option<Password>, ApiError> {
    let value = api.get(&key(user), REFRESH_TIMEOUT).await?.unwrap_or_default();
    Ok(match &*String::from_utf8_lossy(&value) {
        NO_PASSWORD => Some(Password::Absent),
        version => version.parse().ok().map(Password::Version),
    })
}

pub(super) async fn write(api: &MemberApi, user: &Value, password: Option<Password>) -> Result<(), ApiError> {
    let value = match password {
        None => String::new(),
        Some(Password::Absent) => NO_PASSWORD.to_owned(),
        Some(Password::Version(version)) => version.to_string(),
    };
    api.put(&key(user), value.as_bytes(), REFRESH_TIMEOUT).await
}

pub(super) async fn delete(api: &MemberApi, user: &Value) -> Result<(), ApiError> {
    api.delete(&key(user), REFRESH_TIMEOUT).await
}
