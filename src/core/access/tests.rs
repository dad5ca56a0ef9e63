use proptest::prelude::*;

use super::*;

fn name_set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn prefix_range(text: &str) -> KeyRange {
    KeyRange::new(None, Some(text), None).unwrap()
}

#[test]
fn a_prefix_has_the_same_range_end_as_in_etcd() {
    assert_eq!(prefix_range("/app/").end(), b"/app0");
    assert_eq!(
        KeyRange::from_bytes(b"a\xff\xff", b"b").to_key_prefix_and_range_end(),
        [None, Some(&b"a\xff\xff"[..]), None]
    );
    assert_eq!(
        (prefix_range("").key(), prefix_range("").end()),
        (&b"\0"[..], &b"\0"[..])
    );
}

#[test]
fn a_range_converts_back_to_its_attributes() {
    let reports = |key, prefix, end| {
        KeyRange::new(key, prefix, end).map(|range| {
            range
                .to_key_prefix_and_range_end()
                .map(|part| part.map(|bytes| String::from_utf8_lossy(bytes).into_owned()))
        })
    };
    assert_eq!(reports(Some("a"), None, None), Ok([Some("a".into()), None, None]));
    assert_eq!(reports(None, Some(""), None), Ok([None, Some(String::new()), None]));
    assert_eq!(
        reports(Some("a"), None, Some("c")),
        Ok([Some("a".into()), None, Some("c".into())])
    );
    // Both spellings give the same range.
    assert_eq!(reports(Some("a"), None, Some("b")), Ok([None, Some("a".into()), None]));
    assert_eq!(reports(Some("b"), None, Some("a")), Err(RangeError::Empty("b".into())));
    assert_eq!(reports(Some("b"), Some("b"), None), Err(RangeError::NeedsKeyOrPrefix));
    assert_eq!(reports(None, None, None), Err(RangeError::NeedsKeyOrPrefix));
    assert_eq!(reports(None, Some("a"), Some("b")), Err(RangeError::RangeEndWithPrefix));
    assert_eq!(reports(Some(""), None, None), Err(RangeError::EmptyKey));
}

#[test]
fn users_and_roles_created_by_others_are_not_changed() {
    let desired = Permissions::from([(prefix_range("/app/"), AccessLevel::Read)]);
    let theirs = Permissions::from([(prefix_range("/"), AccessLevel::ReadWrite)]);
    let refused = AccessRefusal::UserOrRoleAlreadyExists("role", "app".into());
    assert_eq!(
        calls_to_reconcile_role("app", &desired, Some(&theirs), false),
        Err(refused)
    );
    assert_eq!(
        calls_to_reconcile_role("app", &desired, Some(&theirs), true),
        Ok(vec![
            AuthApiRequest::GrantPermission("app".into(), prefix_range("/app/"), AccessLevel::Read),
            AuthApiRequest::RevokePermission("app".into(), prefix_range("/")),
        ])
    );
    let desired = DesiredUser {
        name: "app".into(),
        roles: name_set(&["app"]),
        has_password: false,
        password_changed: false,
        password_may_differ_after_restore: false,
    };
    assert!(calls_to_reconcile_user(&desired, Some(&name_set(&["other"])), false, true).is_err());
    assert_eq!(
        calls_to_reconcile_user(&desired, Some(&name_set(&["app"])), false, true),
        Ok(Vec::new())
    );
}

#[test]
fn a_user_is_recreated_to_get_its_first_password() {
    let desired = DesiredUser {
        name: "app".into(),
        roles: name_set(&["app"]),
        has_password: true,
        password_changed: true,
        password_may_differ_after_restore: false,
    };
    let calls = calls_to_reconcile_user(&desired, Some(&name_set(&[])), false, true).unwrap();
    assert_eq!(calls[0], AuthApiRequest::DeleteUser("app".into()));
    let calls = calls_to_reconcile_user(&desired, Some(&name_set(&["app"])), true, true).unwrap();
    assert_eq!(calls, [AuthApiRequest::ChangePassword("app".into())]);
    // In data from another time, the user may have been created without a password.
    let desired = DesiredUser {
        password_changed: false,
        password_may_differ_after_restore: true,
        ..desired
    };
    let calls = calls_to_reconcile_user(&desired, Some(&name_set(&["old"])), true, true).unwrap();
    assert_eq!(calls[0], AuthApiRequest::DeleteUser("app".into()));
    let root = DesiredUser {
        name: ROOT.into(),
        roles: name_set(&[ROOT]),
        ..desired
    };
    let calls = calls_to_reconcile_user(&root, Some(&name_set(&[ROOT])), true, true).unwrap();
    assert_eq!(calls, [AuthApiRequest::ChangePassword(ROOT.into())]);
    let calls = calls_to_reconcile_user(&root, Some(&name_set(&[ROOT])), false, true).unwrap();
    assert_eq!(calls, [AuthApiRequest::ChangePassword(ROOT.into())]);
}

#[test]
fn root_is_not_locked_out() {
    assert!(calls_to_delete_user(ROOT, true, true).is_err() && calls_to_delete_role(ROOT, true, true).is_err());
    assert!(calls_to_delete_user(ROOT, true, false).is_ok() && calls_to_delete_user("app", true, true).is_ok());
    let root = DesiredUser {
        name: ROOT.into(),
        roles: name_set(&["app"]),
        has_password: false,
        password_changed: false,
        password_may_differ_after_restore: false,
    };
    assert!(calls_to_reconcile_user(&root, Some(&name_set(&[ROOT])), true, true).is_err());
    assert!(calls_to_reconcile_user(&root, Some(&name_set(&[ROOT])), true, false).is_ok());
}

/// A model of etcd that performs the calls.
#[derive(Default)]
struct FakeEtcd {
    roles: BTreeMap<String, Permissions>,
    users: BTreeMap<String, BTreeSet<String>>,
    auth_enabled: bool,
}

impl FakeEtcd {
    fn apply_call(&mut self, call: &AuthApiRequest) {
        match call.clone() {
            AuthApiRequest::AddRole(role) => assert!(self.roles.insert(role, Permissions::new()).is_none()),
            AuthApiRequest::DeleteRole(role) => assert!(self.roles.remove(&role).is_some()),
            AuthApiRequest::GrantPermission(role, range, access) => {
                self.roles.get_mut(&role).unwrap().insert(range, access);
            }
            AuthApiRequest::RevokePermission(role, range) => {
                assert!(self.roles.get_mut(&role).unwrap().remove(&range).is_some())
            }
            AuthApiRequest::AddUser { user, .. } => assert!(self.users.insert(user, BTreeSet::new()).is_none()),
            AuthApiRequest::DeleteUser(user) => {
                assert!(!(self.auth_enabled && user == ROOT));
                assert!(self.users.remove(&user).is_some());
            }
            AuthApiRequest::ChangePassword(user) => assert!(self.users.contains_key(&user)),
            AuthApiRequest::GrantRole(user, role) => assert!(self.users.get_mut(&user).unwrap().insert(role)),
            AuthApiRequest::RevokeRole(user, role) => {
                assert!(!(self.auth_enabled && user == ROOT && role == ROOT));
                assert!(self.users.get_mut(&user).unwrap().remove(&role));
            }
            AuthApiRequest::EnableAuth => {
                assert!(self.roles.contains_key(ROOT) && self.users[ROOT].contains(ROOT));
                self.auth_enabled = true;
            }
        }
    }
}

fn any_permissions() -> impl Strategy<Value = Permissions> {
    let range = prop_oneof![
        "[a-c]{0,2}".prop_map(|text| prefix_range(&text)),
        "[a-c]{1,2}".prop_map(|text| KeyRange::new(Some(&text), None, None).unwrap()),
    ];
    let access = prop_oneof![
        Just(AccessLevel::Read),
        Just(AccessLevel::Write),
        Just(AccessLevel::ReadWrite)
    ];
    proptest::collection::btree_map(range, access, 0..5)
}

proptest! {
    /// If a run is interrupted after any call, the next run reaches the same result, and a permission that stays is
    /// never missing.
    #[test]
    fn a_role_converges_to_the_desired_permissions(
        before in proptest::option::of(any_permissions()), desired in any_permissions(), cut in 0_usize..8,
    ) {
        let mut etcd = FakeEtcd::default();
        if let Some(before) = &before {
            etcd.roles.insert("app".into(), before.clone());
        }
        let observed = |etcd: &FakeEtcd| etcd.roles.get("app").cloned();
        let ours = before.is_some();
        let unchanged: Permissions = before.iter().flatten().filter(|(range, access)| desired.get(range) == Some(access))
            .map(|(range, access)| (range.clone(), *access)).collect();
        for call in calls_to_reconcile_role("app", &desired, observed(&etcd).as_ref(), ours).unwrap().iter().take(cut) {
            etcd.apply_call(call);
            let now = observed(&etcd).unwrap();
            prop_assert!(unchanged.iter().all(|(range, access)| now.get(range) == Some(access)));
        }
        for call in calls_to_reconcile_role("app", &desired, observed(&etcd).as_ref(), ours).unwrap() {
            etcd.apply_call(&call);
        }
        prop_assert_eq!(observed(&etcd), Some(desired.clone()));
        prop_assert_eq!(calls_to_reconcile_role("app", &desired, Some(&desired), true), Ok(Vec::new()));
    }

    #[test]
    fn a_user_converges_to_the_desired_roles(
        before in proptest::option::of(proptest::collection::btree_set("[a-d]", 0..4)),
        roles in proptest::collection::btree_set("[a-d]", 0..4), has_password: bool, cut in 0_usize..8, on: bool,
    ) {
        let mut etcd = FakeEtcd { auth_enabled: on, ..FakeEtcd::default() };
        if let Some(before) = &before {
            etcd.users.insert("app".into(), before.clone());
        }
        let desired = DesiredUser { name: "app".into(), roles, has_password, password_changed: has_password, password_may_differ_after_restore: false };
        let ours = before.is_some();
        for call in calls_to_reconcile_user(&desired, etcd.users.get("app"), ours, on).unwrap().iter().take(cut) {
            etcd.apply_call(call);
        }
        for call in calls_to_reconcile_user(&desired, etcd.users.get("app").cloned().as_ref(), ours, on).unwrap() {
            etcd.apply_call(&call);
        }
        prop_assert_eq!(etcd.users.get("app"), Some(&desired.roles));
    }

    #[test]
    fn auth_is_enabled_with_a_root_user_and_role(role: bool, there in proptest::option::of(proptest::collection::btree_set("(root|app)", 0..2))) {
        let mut etcd = FakeEtcd::default();
        if role {
            etcd.roles.insert(ROOT.into(), Permissions::new());
        }
        etcd.users.extend(there.map(|roles| (ROOT.to_owned(), roles)));
        for call in calls_to_enable_auth(false, role, etcd.users.get(ROOT)) {
            etcd.apply_call(&call);
        }
        prop_assert!(etcd.auth_enabled);
        prop_assert_eq!(calls_to_enable_auth(true, true, etcd.users.get(ROOT)), Vec::new());
    }
}
