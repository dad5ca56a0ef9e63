//! Upgrades the attribute `drift` of schema version 0, whose values are sentences or begin with a code. No other code
//! reads the sentences.

use serde_json::Value as Json;

use crate::backend::etcd::member::drift_entry::{DriftEntry, DriftKind};
use crate::config::schema::member::MEMBER;

/// Upgrades a state of schema version 0: puts the code of its kind before each sentence in `drift`.
pub(crate) fn upgrade_v0_state(mut state: Json) -> Json {
    let drift = state.get_mut(MEMBER.drift().attribute_name()).and_then(Json::as_object_mut);
    for (part, value) in drift.into_iter().flatten() {
        *value = prefix_with_drift_code(part, value.as_str().unwrap_or_default()).into();
    }
    state
}

fn prefix_with_drift_code(part: &str, text: &str) -> String {
    // "differs" was a sentence for certificates too. They never have it as a code.
    if DriftKind::from_drift_value(text)
        .is_some_and(|kind| kind != DriftKind::FileDiffers || !is_certificate_path(part))
    {
        return text.to_owned();
    }
    match drift_kind_from_v0_sentence(part, text) {
        Some(kind) => DriftEntry::with_detail(kind, text).to_string(),
        // The entry stays. So the plan has an update, and that update fails if the server can't be reached.
        None => format!("unknown: {text}"),
    }
}

fn is_certificate_path(part: &str) -> bool {
    part.contains("/pki/")
}

/// The kind of drift that a sentence of schema version 0 describes, or `None` for an unknown sentence. The sentences
/// are in users' states, so they must never change.
fn drift_kind_from_v0_sentence(part: &str, text: &str) -> Option<DriftKind> {
    Some(match (part, text) {
        (_, "runs the member; it was not taken over yet") => DriftKind::NotYetAdopted,
        (_, "ran the member; it is being taken over") => DriftKind::AdoptionUnfinished,
        (_, "holds no data of a member") => DriftKind::NoMemberData,
        (_, "can be changed by another user than root") => DriftKind::BinaryWritableByNonRoot,
        (_, "is another program than the last apply left there" | "is no etcd") => DriftKind::BinaryDiffers,
        (_, text) if text.starts_with("is etcd ") => DriftKind::BinaryDiffers,
        ("member list", _) => DriftKind::RemovedFromMemberList,
        ("member ID", _) => DriftKind::DataOfAnotherMember,
        ("peer URL", _) => DriftKind::ListedPeerUrlDiffers,
        ("object", _) => DriftKind::OwnedByOtherResource,
        ("server", _) => DriftKind::ServerUnreachable,
        ("process", _) => DriftKind::RunningProcessDiffers,
        ("start at boot", _) | ("snapshot timer", "does not start at boot") => DriftKind::UnitNotEnabled,
        ("snapshot timer", _) => DriftKind::UnitStopped,
        (part, _) if part.ends_with("/revoked.crl") => DriftKind::RevocationListDiffers,
        (part, "is missing") if is_certificate_path(part) => DriftKind::CertificateMissing,
        (part, "differs") if is_certificate_path(part) => DriftKind::CaCertificateDiffers,
        (part, _) if is_certificate_path(part) => DriftKind::CertificateNeedsRenewal,
        (part, "is missing") if part.ends_with("/etcd") => DriftKind::BinaryMissing,
        (_, "is missing") => DriftKind::FileMissing,
        (_, "is there, and is not wanted") => DriftKind::FileShouldNotExist,
        // Only an adoption names a service without its directory. So the delete stays refused, whatever the sentence
        // is.
        (part, _) if part.ends_with(".service") && !part.contains('/') => DriftKind::NotYetAdopted,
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
        let mut observed = Vec::new();
        for (code, drift) in states.as_object().expect("kinds") {
            let kind = DriftKind::from_drift_value(code).expect("a code");
            let state = upgrade_v0_state(json!({ "drift": drift }));
            for (part, sentence) in drift.as_object().expect("a map") {
                let value = state["drift"][part].as_str().expect("a value");
                assert_eq!(DriftKind::from_drift_value(value), Some(kind), "{part}: {value}");
                assert!(value.ends_with(sentence.as_str().expect("a sentence")), "{value}");
                observed.push(kind);
            }
            assert_eq!(upgrade_v0_state(state.clone()), state, "version 0 has codes too");
        }
        // These kinds have had a code from the start.
        let later = [
            DriftKind::WrongPermissions,
            DriftKind::DataDiskNotMounted,
            DriftKind::DataWithoutClusterToken,
            DriftKind::Unsettled,
        ];
        for kind in DriftKind::ALL.into_iter().filter(|kind| !later.contains(kind)) {
            assert!(observed.contains(&kind), "{kind:?} has no sentence in the fixture");
        }
    }

    #[test]
    fn an_unknown_sentence_stays_drift() {
        let value = prefix_with_drift_code("/etc/systemd/system/etcd-main.service", "is odd");
        assert_eq!(value, "unknown: is odd");
        assert_eq!(DriftKind::from_drift_value(&value), None);
        assert_eq!(prefix_with_drift_code("etcd.service", "is odd"), "not-adopted: is odd");
    }

    #[test]
    fn a_state_without_drift_is_unchanged() {
        for state in [Json::Null, json!({}), json!({ "drift": null }), json!({ "drift": {} })] {
            assert_eq!(upgrade_v0_state(state.clone()), state);
        }
    }
}
