//! The token that a k3s server may start with.
//!
//! k3s encrypts its CAs with the token, and does not start with another one. `k3s token rotate` encrypts them again,
//! and stores the new token on that one server (<https://docs.k3s.io/cli/token>).

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};

/// A hash of a k3s token, for comparing tokens without revealing them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenFingerprint([u8; 32]);

impl TokenFingerprint {
    /// Hashes a token's secret. The short form and the full form `K10<hash>::server:<secret>` give the same
    /// fingerprint.
    pub fn from_token(token: &str) -> Self {
        let token = token.trim();
        let credentials_in_full_form = token
            .strip_prefix("K10")
            .and_then(|rest| rest.split_once("::"))
            .and_then(|(_ca_hash, credentials)| credentials.split_once(':'));
        Self(Sha256::digest(credentials_in_full_form.map_or(token, |(_, secret)| secret)).into())
    }
}

#[derive(Clone, Debug, Default)]
pub struct TokensOnServer {
    /// The version of k3s on the server; `None` if k3s does not run.
    pub running_k3s_version: Option<String>,
    /// The token that the provider configured on the server.
    pub configured_token: Option<TokenFingerprint>,
    /// The token that the provider had configured on the server before the current one.
    pub previous_configured_token: Option<TokenFingerprint>,
    pub token_stored_by_k3s: Option<TokenFingerprint>,
    /// Whether k3s stored its token after the provider configured one.
    pub k3s_stored_token_is_newer: bool,
    /// Whether the server has the key file for `secrets-encryption`, which k3s also keeps in its datastore.
    pub has_secrets_encryption_key_file: bool,
}

/// Why the configuration's token is not the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum TokenMismatch {
    /// The token was rotated on the named server, so the cluster has a newer one.
    #[error(
        "The token was rotated on server {0}, and k3s would not start with the previous token. This step changed nothing. Write the new token into `token` or \
         `token_wo`, and apply. The new token is in /var/lib/rancher/k3s/server/token on that server. If the rotation failed, write the previous token \
         into that file"
    )]
    #[strum(serialize = "k3s-token-rotated")]
    RotatedOnServer(String),
    /// An earlier apply has replaced this token on the named server.
    #[error(
        "An earlier apply replaced this token on server {0}. This step changed nothing. Put the new token back into the configuration. If the rotation had \
         failed, delete /etc/etcd-k3s/*/former-token on all servers"
    )]
    #[strum(serialize = "k3s-token-replaced")]
    ReplacedByEarlierApply(String),
    /// No reachable server has stored this token.
    #[error(
        "No server that was reached has this token, and k3s would not start with it. This step changed nothing. If you rotated the token on a server \
         that was not reached, bring that server back. Otherwise put the cluster's token back into the configuration, or run `k3s token rotate` on one server first. If this cluster is empty, and is only there for a restore, run \
         `terraform destroy`, and apply again"
    )]
    #[strum(serialize = "k3s-token-not-rotated")]
    UnknownToCluster,
}

/// Whether these servers may get this token: k3s has stored it on one of them, or no token on any.
fn is_acceptable(token: &str, peers: &BTreeMap<String, TokensOnServer>) -> bool {
    peers.values().all(|peer| peer.token_stored_by_k3s.is_none()) || is_stored_on_any_server(token, peers)
}

fn is_stored_on_any_server(token: &str, peers: &BTreeMap<String, TokensOnServer>) -> bool {
    peers.values().any(|peer| peer.token_stored_by_k3s == Some(TokenFingerprint::from_token(token)))
}

/// Whether a cluster of `server_count` servers may replace the token in its state. A server that is not among `reached`
/// may have stored the old token, of which the state may have the last copy.
pub fn may_replace_token_in_state(
    token: &str,
    reached: &BTreeMap<String, TokensOnServer>,
    server_count: usize,
) -> bool {
    if reached.len() == server_count { is_acceptable(token, reached) } else { is_stored_on_any_server(token, reached) }
}

/// Whether the token that is configured on `server` differs from one that k3s has stored on any server.
pub fn configured_token_differs_from_stored(server: &str, peers: &BTreeMap<String, TokensOnServer>) -> bool {
    let configured = peers.get(server).and_then(|tokens| tokens.configured_token);
    configured.is_some()
        && peers.values().any(|peer| peer.token_stored_by_k3s.is_some() && peer.token_stored_by_k3s != configured)
}

/// Whether a server has to get the configuration's token.
///
/// # Errors
/// If k3s would not start with that token.
pub fn needs_token_update(
    token: Option<&str>,
    server: &str,
    peers: &BTreeMap<String, TokensOnServer>,
) -> Result<bool, TokenMismatch> {
    let desired = token.map(TokenFingerprint::from_token);
    let mut rotated = peers.iter().filter(|(_, peer)| {
        peer.k3s_stored_token_is_newer
            && peer.token_stored_by_k3s != peer.configured_token
            && peer.token_stored_by_k3s != desired
    });
    if let Some((name, _)) = rotated.next() {
        return Err(TokenMismatch::RotatedOnServer(name.clone()));
    }
    // A server that has not restarted yet still stores the previous token.
    if let Some((name, _)) =
        peers.iter().find(|(_, peer)| desired.is_some() && peer.previous_configured_token == desired)
    {
        return Err(TokenMismatch::ReplacedByEarlierApply(name.clone()));
    }
    match (token, peers.get(server).and_then(|tokens| tokens.configured_token)) {
        (Some(token), configured @ Some(_)) if configured != desired => {
            if is_acceptable(token, peers) {
                Ok(true)
            } else {
                Err(TokenMismatch::UnknownToCluster)
            }
        }
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_states(all: [(&str, &str, bool); 2]) -> BTreeMap<String, TokensOnServer> {
        let peer = |(given, stored, k3s_stored_token_is_newer)| TokensOnServer {
            running_k3s_version: None,
            previous_configured_token: None,
            configured_token: Some(TokenFingerprint::from_token(given)),
            token_stored_by_k3s: Some(TokenFingerprint::from_token(&format!("K10abc::server:{stored}\n"))),
            k3s_stored_token_is_newer,
            has_secrets_encryption_key_file: false,
        };
        ["a1", "b1"].map(String::from).into_iter().zip(all.map(peer)).collect()
    }

    #[test]
    fn any_token_is_accepted_while_no_server_has_stored_one() {
        let never_ran = BTreeMap::from([("a1".to_owned(), TokensOnServer::default())]);
        assert!(may_replace_token_in_state("new", &never_ran, 1));
        assert!(!may_replace_token_in_state("new", &never_ran, 2));
        assert!(!may_replace_token_in_state("new", &token_states([("old", "old", true); 2]), 2));
        assert!(may_replace_token_in_state("new", &token_states([("old", "new", true), ("old", "old", true)]), 3));
    }

    #[test]
    fn a_server_starts_only_with_the_clusters_token() {
        let steady = token_states([("old", "old", true); 2]);
        assert_eq!(needs_token_update(Some("old"), "b1", &steady), Ok(false));
        assert_eq!(needs_token_update(Some("new"), "b1", &steady), Err(TokenMismatch::UnknownToCluster));
        let rotated = token_states([("old", "new", true), ("old", "old", true)]);
        assert!(
            configured_token_differs_from_stored("b1", &rotated)
                && !configured_token_differs_from_stored("b1", &steady)
        );
        assert_eq!(
            needs_token_update(Some("old"), "b1", &rotated),
            Err(TokenMismatch::RotatedOnServer("a1".to_owned()))
        );
        assert_eq!(needs_token_update(Some("new"), "b1", &rotated), Ok(true));
        let interrupted = token_states([("old", "new", true), ("new", "old", false)]);
        assert_eq!(needs_token_update(Some("new"), "a1", &interrupted), Ok(true));
        let mut reverted = token_states([("new", "new", true), ("new", "old", false)]);
        reverted.get_mut("a1").unwrap().previous_configured_token = Some(TokenFingerprint::from_token("old"));
        assert_eq!(
            needs_token_update(Some("old"), "b1", &reverted),
            Err(TokenMismatch::ReplacedByEarlierApply("a1".to_owned()))
        );
    }
}
