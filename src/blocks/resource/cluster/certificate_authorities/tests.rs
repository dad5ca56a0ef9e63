use super::*;

fn fake_ca(name: &str) -> Value {
    ca_value_without_next_ca(format!("{name} certificate").into(), format!("{name} key").into())
}

fn state_with_rotation(rotation: Value, trigger: &str) -> Value {
    Value::object([
        ("tls", Value::object([("ca_rotation", trigger.into())])),
        ("certificate_authorities", Value::object([("peer", fake_ca("p")), ("client", fake_ca("c"))])),
        ("rotation", rotation),
    ])
}

fn plan_with_rotation_trigger(prior: &Value, trigger: &str) -> Value {
    let mut planned = prior.clone();
    planned.set("tls", Value::object([("ca_rotation", trigger.into())]));
    plan_cas(prior, &mut planned, &RotationContext::default(), &mut Diagnostics::new());
    planned
}

#[test]
fn a_rotation_takes_exactly_three_steps() {
    let name = ClusterName::parse("main").unwrap();
    let before = state_with_rotation(Value::Null, "1");
    assert_eq!(plan_with_rotation_trigger(&before, "1"), before, "nothing without being asked");
    let mut first = plan_with_rotation_trigger(&before, "2");
    assert_eq!(first.get("rotation").as_str(), Some(ROTATION_PHASE_TRUSTING_BOTH_CAS));
    generate_unknown_cas(&mut first, &name).unwrap();
    let peer = ["certificate_authorities", "peer"];
    assert_eq!(first.at_path(&peer).get("certificate").as_str(), Some("p certificate"));
    let next = first.at_path(&peer).get("next_certificate").as_str().unwrap().to_owned();
    let trusted = first.at_path(&peer).get("trusted").as_str().unwrap().to_owned();
    assert!(trusted.starts_with("p certificate") && trusted.contains(next.trim()));
    assert_eq!(plan_with_rotation_trigger(&first, "2"), first, "not before every server trusts both");

    first.set("rotation", ROTATION_PHASE_BOTH_CAS_TRUSTED);
    assert_eq!(plan_with_rotation_trigger(&first, "2"), first, "step 2 waits for the user");
    let mut second = plan_with_rotation_trigger(&first, "3");
    assert_eq!(second.get("rotation").as_str(), Some(ROTATION_PHASE_REISSUING_CERTS));
    assert_eq!(second.at_path(&peer).get("certificate").as_str(), Some(next.as_str()));
    assert_eq!(second.at_path(&peer).get("trusted").as_str(), Some(trusted.as_str()), "no restart");
    assert!(second.at_path(&peer).get("private_key").as_str().unwrap().contains("PRIVATE KEY"));

    second.set("rotation", ROTATION_PHASE_CERTS_REISSUED);
    assert_eq!(plan_with_rotation_trigger(&second, "3"), second, "step 3 waits for the user");
    let third = plan_with_rotation_trigger(&second, "4");
    assert!(third.get("rotation").is_null());
    assert_eq!(third.at_path(&peer).get("trusted").as_str(), Some(next.as_str()));
    assert_eq!(plan_with_rotation_trigger(&third, "4"), third);
}

fn rotating_state(phase: &str, kind: &str) -> Value {
    let mut state = state_with_rotation(phase.into(), "2");
    let mut cas = state.get("certificate_authorities").clone();
    let mut ca = cas.get(kind).clone();
    let is_promoted = [ROTATION_PHASE_REISSUING_CERTS, ROTATION_PHASE_CERTS_REISSUED].contains(&phase);
    ca.set("trusted", "old\nnew\n");
    ca.set(if is_promoted { "certificate" } else { "next_certificate" }, "new");
    ca.set(if is_promoted { "private_key" } else { "next_private_key" }, "new key");
    cas.set(kind, ca);
    state.set("certificate_authorities", cas);
    state
}

/// The planned `rotation` and the codes, for a cluster whose `ca_rotation` was "1" and is "2".
fn plan_step(prior: &Value, request: Value) -> (Value, Vec<&'static str>) {
    let (mut planned, mut reported) = (prior.clone(), Diagnostics::new());
    planned.set("tls", Value::object([("ca_rotation", request)]));
    let context = RotationContext { earlier_requests: ["1".to_owned()].into() };
    plan_cas(prior, &mut planned, &context, &mut reported);
    (planned.get("rotation").clone(), reported.iter().filter_map(|one| one.code).collect())
}

#[test]
fn only_a_value_that_the_cluster_never_had_takes_a_step_that_concerns_clients() {
    let steady = state_with_rotation(Value::Null, "2");
    for old_request in [Value::Null, "1".into(), "2".into()] {
        assert_eq!(plan_step(&steady, old_request.clone()), (Value::Null, vec![]));
        for phase in [ROTATION_PHASE_BOTH_CAS_TRUSTED, ROTATION_PHASE_CERTS_REISSUED] {
            let waiting = rotating_state(phase, "client");
            assert_eq!(plan_step(&waiting, old_request.clone()), (phase.into(), vec!["ca-rotation-waits"]));
            assert!(plan_step(&waiting, Value::Unknown).0.is_unknown());
            let of_peers = plan_step(&rotating_state(phase, "peer"), old_request.clone());
            assert!(of_peers.0 != phase.into() && of_peers.1 == ["authorities-replaced"], "{of_peers:?}");
        }
    }
}

#[test]
fn a_new_value_during_an_unfinished_step_takes_no_step() {
    for phase in [ROTATION_PHASE_TRUSTING_BOTH_CAS, ROTATION_PHASE_REISSUING_CERTS] {
        for request in ["2", "3"] {
            let planned = plan_step(&rotating_state(phase, "client"), request.into());
            assert_eq!(planned, (phase.into(), vec!["authorities-replaced"]));
        }
    }
}

#[test]
fn a_rotation_to_a_ca_that_was_removed_from_tls_stays_at_step_1() {
    let plan = |prior: &Value, certificate: Value| {
        let (mut planned, mut reported) = (prior.clone(), Diagnostics::new());
        planned.set("tls", Value::object([("ca_rotation", "1".into()), ("client_ca_certificate", certificate)]));
        plan_cas(prior, &mut planned, &RotationContext::default(), &mut reported);
        (planned, reported.iter().any(|one| one.code == Some("ca-rotation-held")))
    };
    let (mut first, _) = plan(&state_with_rotation(Value::Null, "1"), "mine".into());
    for phase in [ROTATION_PHASE_TRUSTING_BOTH_CAS, ROTATION_PHASE_BOTH_CAS_TRUSTED] {
        first.set("rotation", phase);
        let (reverted, is_held) = plan(&first, Value::Null);
        assert!(is_held && reverted.get("rotation").as_str() == Some(phase));
        assert_eq!(reverted.get("certificate_authorities"), first.get("certificate_authorities"));
    }

    assert!(plan(&first, "c certificate".into()).1, "a revert to an earlier CA of the user's");
    let (reverted, _) = plan(&first, Value::Null);
    for certificate in ["mine".into(), Value::Unknown] {
        let mut reverted = reverted.clone();
        reverted.set("tls", Value::object([("ca_rotation", "0".into())]));
        let (second, is_held) = plan(&reverted, certificate);
        assert!(!is_held && second.get("rotation").as_str() == Some(ROTATION_PHASE_REISSUING_CERTS));
        assert!(!plan(&second, Value::Null).1, "step 2 can't be undone");
    }
}

#[test]
fn a_user_provided_ca_is_rotated_without_the_other_ca() {
    let before = state_with_rotation(Value::Null, "1");
    let mut planned = before.clone();
    planned.set("tls", Value::object([("ca_rotation", "1".into()), ("client_ca_certificate", "mine".into())]));
    plan_cas(&before, &mut planned, &RotationContext::default(), &mut Diagnostics::new());
    assert_eq!(planned.get("rotation").as_str(), Some(ROTATION_PHASE_TRUSTING_BOTH_CAS));
    let cas = planned.get("certificate_authorities");
    assert_eq!(cas.at_path(&["client", "next_certificate"]).as_str(), Some("mine"));
    assert_eq!(cas.at_path(&["client", "trusted"]).as_str(), Some("c certificate\nmine\n"));
    assert_eq!(cas.get("peer"), before.at_path(&["certificate_authorities", "peer"]));
}
