//! The plan's checks of new or changed values in `config` that etcd accepts, but that block a later step or have no
//! effect.

pub(crate) mod warnings;

use crate::config::schema::member::MEMBER;
use crate::etcd::config::harmful_values::{BlockedStep, MISTAKES, Mistake, harm_of_option};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::Value;

/// All members usually have the same `config`, so only the first one of a run warns.
pub(super) fn check_option_values(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
    config: &Value,
) -> Diagnostics {
    let cluster = planned.known(MEMBER.cluster().name()).unwrap_or_default();
    let token = MEMBER.cluster().token();
    // A mistake that the cluster already runs with must not keep a lost member from being replaced.
    let joins_existing_cluster = prior.is_null() && is_existing_cluster(connections, planned);
    let is_recovering = !config.get(MEMBER.cluster().recovery()).is_null() && prior.get(token) != planned.get(token);
    let severity = if is_recovering || joins_existing_cluster { Severity::Warning } else { Severity::Error };
    let mistakes = find_new_mistakes(prior, planned)
        .into_iter()
        .map(|(mistake, values)| warnings::option_mistaken(mistake, values, severity));
    let is_reported = |diagnostic: &Diagnostic| {
        diagnostic.severity == Severity::Error
            || connections.session_without_token(cluster).once_per_run.mark_reported_if_first_in_run(&diagnostic.detail)
    };
    find_blocked_locks(prior, planned).into_iter().chain(mistakes).filter(is_reported).collect()
}

/// A new cluster learns its `default_data_dir` in its create, which also finds that it is not bootstrapped.
fn is_existing_cluster(connections: &Connections, member: &Value) -> bool {
    let is_bootstrapped = |token| connections.cluster_session(token).cluster_observations.is_bootstrapped();
    member.known(MEMBER.cluster().default_data_dir()).is_some()
        && member.known(MEMBER.cluster().token()).and_then(is_bootstrapped) != Some(false)
}

fn find_blocked_locks(prior: &Value, planned: &Value) -> Vec<Diagnostic> {
    let (before, options) = (prior.get(MEMBER.config()), planned.get(MEMBER.config()));
    let changed = options.as_map().into_iter().flatten().filter(|(key, value)| before.entry(key) != *value);
    let findings = changed.filter_map(|(key, value)| {
        let value = value.as_str()?;
        let harm = harm_of_option(key, value)?;
        match harm.blocked_step {
            BlockedStep::Lock => Some(warnings::option_blocks_revert(key, value, harm)),
            BlockedStep::LockWithLongNames => Some(warnings::option_blocks_step(key, value, harm)),
            BlockedStep::Join => None,
        }
    });
    findings.collect()
}

/// Each mistake whose options change, with their values.
fn find_new_mistakes<'a>(prior: &Value, planned: &'a Value) -> Vec<(&'static Mistake, Vec<&'a str>)> {
    let (before, options) = (prior.get(MEMBER.config()), planned.get(MEMBER.config()));
    let with_values = |mistake: &'static Mistake| {
        let values = mistake.options.iter().map(|option| options.entry(option));
        let values = values.map(|value| (!value.is_unknown()).then(|| value.as_str().unwrap_or_default()));
        let values: Vec<&str> = values.collect::<Option<_>>()?;
        let changes = mistake.options.iter().any(|option| before.entry(option) != options.entry(option));
        (changes && (mistake.is_made_by)(&values)).then_some((mistake, values))
    };
    MISTAKES.iter().filter_map(with_values).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::config::{COMPACTION_MODE_OPTION, COMPACTION_RETENTION_OPTION, FEATURE_GATES_OPTION};

    const MISTAKEN: &[&str] = &["option-mistaken"];

    fn member(options: &[(&str, Value)]) -> Value {
        let config = options.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
        Value::object([("config", Value::Map(config)), ("cluster", Value::object([("token", "t".into())]))])
    }

    fn refusals(prior: &Value, planned: &Value) -> Vec<&'static str> {
        let findings = check_option_values(&Connections::default(), prior, planned, planned);
        findings.iter().filter(|one| one.severity == Severity::Error).filter_map(|one| one.code).collect()
    }

    #[test]
    fn only_a_new_or_changed_value_is_refused() {
        for (key, value, expected) in [
            ("max-txn-ops", "0", &["option-blocks-revert"][..]),
            ("max-txn-ops", "1", &[]),
            ("max-request-bytes", "128", &["option-blocks-revert"]),
            ("max-request-bytes", "129", &[]),
            ("max-learners", "0", MISTAKEN),
            ("max-learners", "2", &[]),
            (FEATURE_GATES_OPTION, "A=true, LeaseCheckpoint", MISTAKEN),
            (FEATURE_GATES_OPTION, "A=true, LeaseCheckpoint=false,", &[]),
        ] {
            let planned = member(&[(key, value.into())]);
            assert_eq!(refusals(&Value::Null, &planned), expected, "{key}");
            assert_eq!(refusals(&member(&[(key, "5000".into())]), &planned), expected, "{key}");
            assert!(refusals(&planned, &planned).is_empty(), "{key}");
            assert!(refusals(&planned, &member(&[])).is_empty(), "{key}");
        }
    }

    #[test]
    fn the_http_pages_need_a_listener_that_a_tunnel_reaches() {
        for (urls, expected) in [
            ("unix://pages:1", MISTAKEN),
            ("https://127.0.0.1:0", MISTAKEN),
            ("unix://pages:1, http://localhost:2382", &[]),
            ("https://[::]:2382", &[]),
        ] {
            let planned = member(&[("listen-client-http-urls", urls.into())]);
            assert_eq!(refusals(&member(&[]), &planned), expected, "{urls}");
            assert!(refusals(&planned, &member(&[])).is_empty(), "{urls}");
        }
    }

    #[test]
    fn a_request_size_that_may_block_the_lock_gets_a_warning() {
        for (value, expected) in [("129", &["option-blocks-step"][..]), ("1024", &[])] {
            let planned = member(&[("max-request-bytes", value.into())]);
            assert_eq!(
                Vec::from_iter(find_blocked_locks(&Value::Null, &planned).iter().filter_map(|one| one.code)),
                expected
            );
        }
    }

    #[test]
    fn the_mode_revision_needs_a_plain_number() {
        for (mode, retention, expected) in [
            ("revision".into(), "1h".into(), MISTAKEN),
            ("revision".into(), Value::Null, MISTAKEN),
            ("revision".into(), "1000".into(), &[]),
            ("revision".into(), Value::Unknown, &[]),
            ("periodic".into(), Value::Null, &[]),
            (Value::Null, "1h".into(), &[]),
            (Value::Unknown, Value::Null, &[]),
        ] {
            let planned = member(&[(COMPACTION_MODE_OPTION, mode), (COMPACTION_RETENTION_OPTION, retention)]);
            assert_eq!(refusals(&member(&[]), &planned), expected, "{planned:?}");
            assert!(refusals(&planned, &planned).is_empty());
        }
    }

    #[test]
    fn a_new_member_of_an_existing_cluster_only_gets_a_warning() {
        let mut planned = member(&[("max-learners", "0".into())]);
        planned.set(MEMBER.cluster().default_data_dir(), Value::Unknown);
        assert_eq!(refusals(&Value::Null, &planned), MISTAKEN);
        planned.set(MEMBER.cluster().default_data_dir(), "/var/lib/etcd-members/main");
        let findings = check_option_values(&Connections::default(), &Value::Null, &planned, &planned);
        assert!(!findings.is_empty() && !findings.has_errors(), "{findings:?}");
        assert_eq!(refusals(&member(&[]), &planned), MISTAKEN);
    }

    #[test]
    fn no_mistake_blocks_a_recovery_but_a_leftover_one_excuses_none() {
        let mut planned = member(&[("max-learners", "0".into())]);
        planned.set(MEMBER.cluster().recovery(), Value::object([("survivor", "a1".into())]));
        assert_eq!(refusals(&member(&[]), &planned), MISTAKEN);
        planned.set(MEMBER.cluster().token(), "new");
        assert!(refusals(&member(&[]), &planned).is_empty() && refusals(&Value::Null, &planned).is_empty());
    }
}
