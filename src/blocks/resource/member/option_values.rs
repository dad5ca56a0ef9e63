//! The plan's checks of values in `config` that etcd accepts, but that block a later step or have no effect.

pub(crate) mod warnings;

use crate::config::schema::member::MEMBER;
use crate::etcd::config::harmful_values::{
    BlockedStep, gates_without_setting, harm_of_option, revisions_kept_for_duration,
};
use crate::etcd::config::{COMPACTION_MODE_OPTION, COMPACTION_RETENTION_OPTION, FEATURE_GATES_OPTION};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::Value;
use warnings::OptionFinding;

/// All members usually have the same `config`, so only the first one of a run warns.
pub(super) fn check_option_values(connections: &Connections, prior: &Value, planned: &Value) -> Diagnostics {
    let session = || connections.cluster_session(planned.known(MEMBER.cluster().name()).unwrap_or_default());
    let is_reported = |diagnostic: &Diagnostic| {
        diagnostic.severity == Severity::Error
            || session().once_per_run.mark_reported_if_first_in_run(&diagnostic.detail)
    };
    find_problems(prior, planned).into_iter().map(Diagnostic::from).filter(is_reported).collect()
}

fn find_problems<'a>(prior: &Value, planned: &'a Value) -> Vec<OptionFinding<'a>> {
    let (before, options) = (prior.get(MEMBER.config()), planned.get(MEMBER.config()));
    let changed = options.as_map().into_iter().flatten().filter(|(key, value)| before.entry(key) != *value);
    let harmful = changed.filter_map(|(key, value)| {
        let value = value.as_str()?;
        let harm = harm_of_option(key, value)?;
        Some(match harm.blocked_step == BlockedStep::Lock {
            true => OptionFinding::OptionBlocksRevert { key, value, harm },
            false => OptionFinding::OptionBlocksStep { key, value, harm },
        })
    });
    let gates = gates_without_setting(options.entry(FEATURE_GATES_OPTION).as_str().unwrap_or_default());
    let ignored_gates = (!gates.is_empty()).then_some(OptionFinding::FeatureGateIgnored { gates });
    harmful.chain(find_end_of_compaction(before, planned)).chain(ignored_gates).collect()
}

fn find_end_of_compaction<'a>(before: &Value, planned: &'a Value) -> Option<OptionFinding<'a>> {
    let options = planned.get(MEMBER.config());
    let keys = [COMPACTION_MODE_OPTION, COMPACTION_RETENTION_OPTION];
    let [mode, retention] = keys.map(|key| options.entry(key));
    let is_unchanged = keys.iter().all(|key| before.entry(key) == options.entry(key));
    if is_unchanged || options.is_unknown() || mode.is_unknown() || retention.is_unknown() {
        return None;
    }

    let has_default = !planned.get(MEMBER.cluster().founded_empty_at()).is_null();
    match (mode.as_str(), retention.as_str()) {
        (None, None) => None,
        (_, None | Some("")) => has_default.then_some(OptionFinding::CompactionWithoutRetention),
        (Some("revision"), Some(retention)) => revisions_kept_for_duration(retention)
            .map(|revisions| OptionFinding::CompactionRevisionsWithUnit { retention, revisions }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(options: &[(&str, Value)]) -> Value {
        let config = options.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
        Value::object([
            ("config", Value::Map(config)),
            ("cluster", Value::object([("founded_empty_at", "then".into())])),
        ])
    }

    fn codes(prior: &Value, planned: &Value) -> Vec<&'static str> {
        find_problems(prior, planned).iter().map(<&str>::from).collect()
    }

    #[test]
    fn only_a_new_or_changed_value_is_refused() {
        for (key, value, expected) in [
            ("max-txn-ops", "0", &["option-blocks-revert"][..]),
            ("max-txn-ops", "1", &[]),
            ("max-request-bytes", "128", &["option-blocks-revert"]),
            ("max-request-bytes", "129", &["option-blocks-step"]),
            ("max-request-bytes", "1024", &[]),
            ("max-learners", "0", &["option-blocks-step"]),
        ] {
            let planned = member(&[(key, value.into())]);
            assert_eq!(codes(&Value::Null, &planned), expected, "{key}");
            assert_eq!(codes(&member(&[(key, "5000".into())]), &planned), expected, "{key}");
            assert!(codes(&planned, &planned).is_empty() && codes(&planned, &member(&[])).is_empty(), "{key}");
        }
    }

    #[test]
    fn options_that_end_compaction_by_mistake_get_a_warning() {
        let (without, unit) = (&["compaction-without-retention"][..], &["compaction-revisions-with-unit"][..]);
        for (mode, retention, expected) in [
            ("periodic".into(), Value::Null, without),
            (Value::Null, "".into(), without),
            ("revision".into(), "1h".into(), unit),
            ("revision".into(), "1000".into(), &[]),
            ("revision".into(), "0s".into(), &[]),
            ("periodic".into(), "0".into(), &[]),
            (Value::Null, "1h".into(), &[]),
            ("periodic".into(), Value::Unknown, &[]),
            (Value::Unknown, Value::Null, &[]),
        ] {
            let planned = member(&[(COMPACTION_MODE_OPTION, mode), (COMPACTION_RETENTION_OPTION, retention)]);
            assert_eq!(codes(&member(&[]), &planned), expected, "{planned:?}");
            assert!(codes(&planned, &planned).is_empty() && codes(&planned, &member(&[])).is_empty());
        }
        let mut restored = member(&[(COMPACTION_MODE_OPTION, "periodic".into())]);
        restored.set("cluster", Value::object([("founded_empty_at", Value::Null)]));
        assert!(codes(&Value::Null, &restored).is_empty(), "it has no default to lose");
    }

    #[test]
    fn a_feature_gate_without_a_setting_gets_a_warning() {
        let of = |gates: &str| codes(&Value::Null, &member(&[(FEATURE_GATES_OPTION, gates.into())]));
        assert_eq!(of("A=true, LeaseCheckpoint"), ["feature-gate-ignored"]);
        assert!(of("A=true, LeaseCheckpoint=false,").is_empty());
    }
}
