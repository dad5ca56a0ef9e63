//! The attribute `rules`: a short digest of each server's nftables rules. The rules themselves grow with the square of the number of servers.

use data_encoding::HEXLOWER;
use serde_json::Value as Json;
use sha2::{Digest, Sha256};

/// How much of the digest a plan shows.
const CHARACTERS: usize = 16;

/// The digest of these rules, and nothing for none.
pub(super) fn digest(rules: &str) -> String {
    let mut digest = HEXLOWER.encode(&Sha256::digest(rules));
    digest.truncate(if rules.is_empty() { 0 } else { CHARACTERS });
    digest
}

/// State of schema version 0 has the rules themselves.
pub(super) fn upgrade(mut state: Json) -> Json {
    let rules = state.get_mut("rules").and_then(Json::as_object_mut);
    for of_server in rules.into_iter().flat_map(|rules| rules.values_mut()) {
        if let Some(text) = of_server.as_str() {
            *of_server = digest(text).into();
        }
    }
    state
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_of_an_older_state_become_digests() {
        let text = "table ip etcd_k3s_main {\n}\n";
        let state = upgrade(json!({ "name": "main", "rules": { "a1": text, "b1": "", "c1": null } }));
        let digest = digest(text);
        assert_eq!(digest.len(), CHARACTERS);
        assert_eq!(
            state,
            json!({ "name": "main", "rules": { "a1": digest, "b1": "", "c1": null } })
        );
    }
}
