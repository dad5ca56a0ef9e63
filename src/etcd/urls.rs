//! Takes URLs apart. Never write a peer URL from these parts: etcd hashes its exact bytes into IDs.

use std::net::IpAddr;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use url::{Host, Url};

/// The host and the port of a URL. An IPv6 address has no brackets.
pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url = Url::parse(url).ok()?;
    let host = match url.host()? {
        Host::Ipv6(address) => address.to_string(),
        host => host.to_string(),
    };
    Some((host, url.port_or_known_default()?))
}

/// Whether a URL has the scheme `https` or `http`. `None` for any other.
pub fn is_https(url: &str) -> Option<bool> {
    match Url::parse(url).ok()?.scheme() {
        "https" => Some(true),
        "http" => Some(false),
        _ => None,
    }
}

pub fn ip_address(url: &str) -> Option<IpAddr> {
    host_and_port(url)?.0.parse().ok()
}

/// The first TCP listener with a fixed port in a list such as `listen-client-http-urls`: its URL, and that port.
pub fn first_tcp_listener(urls: &str) -> Option<(&str, u16)> {
    let urls = urls.split(',').map(str::trim).filter(|url| is_https(url).is_some());
    urls.filter_map(|url| Some((url, host_and_port(url)?.1))).find(|(_, port)| *port != 0)
}

/// The host of a URL, unless that is an IP address.
pub fn dns_name(url: &str) -> Option<String> {
    Url::parse(url).ok()?.domain().map(str::to_owned)
}

/// What a URL has for a login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Login {
    Anonymous,
    User,
    UserAndPassword,
}

/// # Errors
/// If the URL has a scheme, and is malformed. The error quotes nothing of it.
pub fn login(url: &str) -> Result<Login, url::ParseError> {
    match Url::parse(url) {
        Ok(url) if url.password().is_some() => Ok(Login::UserAndPassword),
        Ok(url) if !url.username().is_empty() => Ok(Login::User),
        Ok(_) | Err(url::ParseError::RelativeUrlWithoutBase) => Ok(Login::Anonymous),
        Err(error) => Err(error),
    }
}

/// The URL with a password for its user. `None` if it has no user.
pub fn with_password(url: &str, password: &str) -> Option<String> {
    let mut url = Url::parse(url).ok().filter(|url| !url.username().is_empty())?;
    // `set_password` would leave a `%` as it is.
    url.set_password(Some(&utf8_percent_encode(password, NON_ALPHANUMERIC).to_string())).ok()?;
    Some(url.into())
}

/// A URL for a message, without a user, a password and a query.
pub fn shown_url(url: &str) -> String {
    Url::parse(url).map_or_else(
        |_| "the configured URL".to_owned(),
        |url| format!("{}{}", url.origin().ascii_serialization(), url.path()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_port_is_a_port() {
        for (url, host, port) in [
            ("https://a1.main.etcd.internal:443", "a1.main.etcd.internal", 443),
            ("http://10.0.0.1:80/", "10.0.0.1", 80),
            (" https://[2001:db8::1]:2380", "2001:db8::1", 2380),
        ] {
            assert_eq!(host_and_port(url), Some((host.to_owned(), port)));
            assert_eq!(dns_name(url).is_some(), ip_address(url).is_none(), "{url}");
        }
    }

    #[test]
    fn a_message_has_no_secret_of_a_url() {
        assert_eq!(shown_url("https://me:p@ss@mirror.test/k3s?token=x"), "https://mirror.test/k3s");
    }
}
