//! The password for a `url` from which servers download a binary. It is write-only, since plans and states show `url`.

use crate::config::declare::attributes;
use crate::config::field::Field;
use crate::etcd::urls::{self, Login};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

attributes! {
    /// The download attributes that a member's `binary` and a k3s server's `install` have in common.
    pub struct DownloadUrlModel as DOWNLOAD {
        url: String,
        // Terraform shows no write-only value. If it were sensitive too, the plan of a state without it would update each
        // member.
        /// The password for a `url` with a user name, such as `https://user@mirror.example/file`. Never stored.
        url_password_wo: String [write_only],
    }
}

const URL_PASSWORD_FIELD: Field<String> = DOWNLOAD.url_password_wo();

/// Refuses a `url` that contains a password, and a `url_password_wo` whose `url` has no user name. `source` has both
/// attributes.
pub fn validate_url_and_password(source: &Value, path: &Path) -> Diagnostics {
    let Some(url) = source.known(DOWNLOAD.url()) else {
        return Diagnostics::new();
    };
    let password = source.get(URL_PASSWORD_FIELD);
    let detail = match urls::login(url) {
        Err(error) => format!("`url` is not a valid URL: {error}."),
        Ok(Login::UserAndPassword) => {
            format!(
                "Plans and states show `url`, so it must not contain a password. Write the password in {URL_PASSWORD_FIELD}."
            )
        }
        Ok(Login::Anonymous) if !password.is_null() => {
            format!("{URL_PASSWORD_FIELD} is set, but `url` has no user name. Write https://<user>@…")
        }
        _ => return Diagnostics::new(),
    };
    Diagnostic::error("Invalid url", detail).at(path.join(DOWNLOAD.url())).into()
}

/// Inserts the `url_password_wo` of `source`, percent-encoded, into the URL that the server downloads from.
pub fn insert_password_into_url(url: &mut Option<String>, source: &Value) {
    if let Some(url) = url
        && let Some(password) = source.known(URL_PASSWORD_FIELD)
        && let Some(with_password) = urls::with_password(url, password)
    {
        *url = with_password;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_in_the_download_url_but_in_no_plan() {
        let source = |url: &str, password: Value| Value::object([("url", url.into()), ("url_password_wo", password)]);
        let fetched = |url: &str| {
            let mut address = Some(url.to_owned());
            insert_password_into_url(&mut address, &source(url, "p@ss/1:ü".into()));
            address.unwrap_or_default()
        };
        assert_eq!(fetched("https://ci@m.example/a@b"), "https://ci:p%40ss%2F1%3A%C3%BC@m.example/a@b");
        assert_eq!(fetched("https://m.example/a@b"), "https://m.example/a@b");
        assert!(fetched("https://me@corp@m.example/a").starts_with("https://me%40corp:p%40ss"));
        let refused = |url: &str, password: Value| {
            validate_url_and_password(&source(url, password), &Path::from_attribute("binary")).has_errors()
        };
        assert!(refused("https://ci:secret@m.example/a", Value::Null));
        assert!(refused("https://m.example/a", "secret".into()));
        assert!(!refused("https://ci@m.example/a", "secret".into()));
        assert!(!refused("https://m.example/a:b@c", Value::Null));
    }
}
