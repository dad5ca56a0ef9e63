//! Upgrades the attribute `drift` of schema version 0, whose values are sentences or begin with a code. No other code reads the sentences. PURE.

use serde_json::Value as Json;

use crate::backend::etcd::member::difference::{Difference, Kind};
use crate::config::schema::member::MEMBER;

/// Puts a code before each sentence.
pub(crate) fn upgrade(mut state: Json) -> Json {
    let drift = state.get_mut(MEMBER.drift().as_str()).and_then(Json::as_object_mut);
    for (part, value) in drift.into_iter().flatten() {
        *value = coded(part, value.as_str().unwrap_or_default()).into();
    }
    state
}

fn coded(part: &str, text: &str) -> String {
    // "differs" was a sentence for certificates too. They never have it as a code.
    if Kind::read(text).is_some_and(|kind| kind != Kind::Differs || !is_certificate(part)) {
        return text.to_owned();
    }
    match kind_from_sentence(part, text) {
        Some(kind) => Difference::with(kind, text).to_string(),
        // The entry stays. So the plan has an update, and that update fails if the server can't be reached.
        None => format!("unknown: {text}"),
    }
}

fn is_certificate(part: &str) -> bool {
    part.contains("/pki/")
}

/// These texts are in the states of users, and never change.
fn kind_from_sentence(part: &str, text: &str) -> Option<Kind> {
    Some(match (part, text) {
        (_, "runs the member; it was not taken over yet") => Kind::NotAdopted,
        (_, "ran the member; it is being taken over") => Kind::AdoptionBegun,
        (_, "holds no data of a member") => Kind::NoData,
        (_, "can be changed by another user than root") => Kind::ProgramWritable,
        (_, "is another program than the last apply left there" | "is no etcd") => Kind::ProgramDiffers,
        (_, text) if text.starts_with("is etcd ") => Kind::ProgramDiffers,
        ("member list", _) => Kind::Removed,
        ("member ID", _) => Kind::Copied,
        ("peer URL", _) => Kind::OtherPeerUrl,
        ("object", _) => Kind::OtherObject,
        ("server", _) => Kind::Unreached,
        ("process", _) => Kind::ProcessDiffers,
        ("start at boot", _) | ("snapshot timer", "does not start at boot") => Kind::NotEnabled,
        ("snapshot timer", _) => Kind::Stopped,
        (part, _) if part.ends_with("/revoked.crl") => Kind::RevocationList,
        (part, "is missing") if is_certificate(part) => Kind::CertificateMissing,
        (part, "differs") if is_certificate(part) => Kind::CertificateDiffers,
        (part, _) if is_certificate(part) => Kind::CertificateDue,
        (part, "is missing") if part.ends_with("/etcd") => Kind::ProgramMissing,
        (_, "is missing") => Kind::Missing,
        (_, "is there, and is not wanted") => Kind::ShouldNotExist,
        // Only an adoption names a service without its folder. So the delete stays refused, whatever the sentence is.
        (part, _) if part.ends_with(".service") && !part.contains('/') => Kind::NotAdopted,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The fixture has each sentence that versions before the codes wrote.
    #[test]
    fn each_sentence_gets_its_code() {
        let states: Json = serde_json::from_str(include_str!("fixtures/sentences.json")).expect("a fixture");
        let mut seen = Vec::new();
        for (code, drift) in states.as_object().expect("kinds") {
            let kind = Kind::read(code).expect("a code");
            let state = upgrade(json!({ "drift": drift }));
            for (part, sentence) in drift.as_object().expect("a map") {
                let value = state["drift"][part].as_str().expect("a value");
                assert_eq!(Kind::read(value), Some(kind), "{part}: {value}");
                assert!(value.ends_with(sentence.as_str().expect("a sentence")), "{value}");
                seen.push(kind);
            }
            assert_eq!(upgrade(state.clone()), state, "version 0 has codes too");
        }
        // These kinds have had a code from the start.
        let later = [Kind::NotMounted, Kind::TokenMissing];
        for kind in Kind::ALL.into_iter().filter(|kind| !later.contains(kind)) {
            assert!(seen.contains(&kind), "{kind:?} has no sentence in the fixture");
        }
    }

    #[test]
    fn an_unknown_sentence_stays_drift() {
        let value = coded("/etc/systemd/system/etcd-main.service", "is odd");
        assert_eq!(value, "unknown: is odd");
        assert_eq!(Kind::read(&value), None);
        assert_eq!(coded("etcd.service", "is odd"), "not-adopted: is odd");
    }

    #[test]
    fn a_state_without_drift_stays() {
        for state in [Json::Null, json!({}), json!({ "drift": null }), json!({ "drift": {} })] {
            assert_eq!(upgrade(state.clone()), state);
        }
    }
}
