use super::super::planned_attributes;
use super::*;

fn cluster_with_recovery(survivor: &str, lost: &[&str], phrase: &str, servers: &[&str]) -> Value {
    let servers = servers.iter().map(|name| ((*name).to_owned(), Value::from(*name))).collect();
    let lost = lost.iter().map(|name| Value::from(*name)).collect();
    Value::object([
        ("name", "main".into()),
        ("token", "t".into()),
        ("founding", PHASE_BOOTSTRAPPED.into()),
        ("servers", Value::Map(servers)),
        (
            "recovery",
            Value::object([
                ("survivor", survivor.into()),
                ("lost", Value::List(lost)),
                ("accept_data_loss", phrase.into()),
            ]),
        ),
    ])
}

const DATA_LOSS_ACKNOWLEDGEMENT: &str = "Recover main from a, and lose the writes that only b, c had";

#[test]
fn a_reworded_acknowledgement_repeats_no_recovery() {
    let released =
        cluster_with_recovery("a", &["b", "c"], "main goes on from a, and what only b, c had is lost", &["a"]);
    let plain = cluster_with_recovery("a", &["c", "b"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]);
    assert!(validate(&released).is_some() && validate(&plain).is_none());
    assert!(pending_recovery(&released, &plain).is_none());
    assert!(pending_recovery(&plain, &cluster_with_recovery("a", &["d"], "", &["a"])).is_some());
}

#[test]
fn a_recovery_needs_the_right_acknowledgement() {
    let wrong = |survivor, lost: &[&str], phrase, servers: &[&str]| {
        validate(&cluster_with_recovery(survivor, lost, phrase, servers)).map(|diagnostic| diagnostic.path)
    };
    assert_eq!(wrong("a", &["c", "b"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "d"]), None);
    let at = |name| Some(Some(recovery_attribute_path().attribute(name)));
    assert_eq!(wrong("a", &["b", "c"], "yes", &["a"]), at("accept_data_loss"));
    assert_eq!(wrong("a", &["b"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]), at("accept_data_loss"));
    assert_eq!(wrong("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "b"]), at("lost"));
    assert_eq!(wrong("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["d"]), at("survivor"));
}

#[test]
fn a_null_among_the_lost_servers_is_refused() {
    let mut config = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]);
    config.set(CLUSTER.recovery().lost(), vec![Value::Null]);
    assert!(validate(&config).is_some());
}

#[test]
fn the_same_recovery_has_the_same_token_and_happens_once() {
    let mut prior = cluster_with_recovery("a", &[], "", &["a", "b", "c"]);
    prior.set("recovery", Value::Null);
    let planned = || {
        let mut planned = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "d"]);
        let (recovery, diagnostics) = plan_recovery(&prior, &mut planned, &Value::object([("token", Value::Null)]));
        assert!(!diagnostics.has_errors() && recovery.is_some(), "{diagnostics:?}");
        planned
    };
    let first = planned();
    assert_eq!(first, planned());
    assert_ne!(first.get("token"), prior.get("token"));
    assert_eq!(first.get("founders"), &Value::List(vec!["a".into()]));
    assert_eq!(pending_recovery(&prior, &first).unwrap().new_token.as_str(), first.get("token").as_str().unwrap());
    assert!(pending_recovery(&first, &first).is_none(), "it has been made");
    let mut removed = first.clone();
    removed.set("recovery", Value::Null);
    assert!(pending_recovery(&first, &removed).is_none());
}

#[test]
fn a_configured_token_has_to_change_for_a_recovery() {
    let mut prior = cluster_with_recovery("a", &[], "", &["a", "b", "c"]);
    prior.set("recovery", Value::Null);
    for (token, complaints) in [("t", 1), ("u", 0)] {
        let mut planned = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]);
        planned.set("token", token);
        let config = planned.clone();
        let refounding = planned_attributes::check_cluster_identity_unchanged(&prior, &planned, false);
        let (_, diagnostics) = plan_recovery(&prior, &mut planned, &config);
        assert!(diagnostics.iter().any(|one| one.code == Some("recovery-leaves-quorum")));
        assert_eq!(refounding.iter().chain(diagnostics.iter()).count(), complaints + 1, "{token}");
    }
}

#[test]
fn a_rollback_runs_only_while_the_state_has_the_acknowledged_token() {
    let mut planned = cluster_with_recovery("a", &[], "", &["a"]);
    let consent = "Roll back main to the snapshot, and lose all later writes of the cluster with the token t";
    let recovery = Value::object([("snapshot_file", "a.db".into()), ("accept_data_loss", consent.into())]);
    planned.set("recovery", recovery);
    let prior = planned.clone();
    assert_eq!(validate(&planned), None);
    let (recovery, _) = plan_recovery(&prior, &mut planned, &Value::Null);
    assert!(recovery.is_some_and(|recovery| recovery.is_rollback() && recovery.new_token.as_str() != "t"));
    let mut imported = planned.clone();
    imported.set("recovery", Value::Null);
    assert!(pending_recovery(&planned, &planned).is_none() && pending_recovery(&imported, &planned).is_none());
    planned.set(CLUSTER.recovery().survivor(), "a");
    assert_eq!(validate(&planned).unwrap().code, Some("recovery-needs-one-source"));
}

#[test]
fn a_removed_server_has_to_be_listed_as_lost() {
    let mut prior = cluster_with_recovery("a", &[], "", &["a", "b", "c", "e"]);
    prior.set("recovery", Value::Null);
    let mut planned = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "d"]);
    let (_, diagnostics) = plan_recovery(&prior, &mut planned, &Value::Null);
    let refusal = diagnostics.iter().find(|one| one.detail.contains("\"e\" is removed from"));
    assert_eq!(refusal.unwrap().code, Some("recovery-leaving-server-unnamed"));
}
