use proptest::prelude::*;

use super::user::{DesiredUser, Login, ObservedUser, Password, PasswordStep, UserPlan, decide};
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
    assert_eq!((prefix_range("").key(), prefix_range("").end()), (&b"\0"[..], &b"\0"[..]));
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
    assert_eq!(reports(Some("a"), None, Some("c")), Ok([Some("a".into()), None, Some("c".into())]));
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
    let calls = |observed, owner| calls_to_reconcile_role("app", &desired, Some(observed), owner);
    let empty = Permissions::new();
    assert!(calls(&theirs, Owner::Unclaimed).is_err());
    assert!(calls(&empty, Owner::OtherTerraformObject).is_err());
    assert_eq!(calls(&desired, Owner::OtherTerraformObject), Ok(Vec::new()));
    assert_eq!(
        calls(&theirs, Owner::ThisResource),
        Ok(vec![
            AuthApiRequest::GrantPermission {
                role: "app".into(),
                range: prefix_range("/app/"),
                access: AccessLevel::Read
            },
            AuthApiRequest::RevokePermission("app".into(), prefix_range("/")),
        ])
    );
    let create = |roles: &[&str], login, owner| {
        let observed = ObservedUser { roles: name_set(roles), password: Some(Password::Version(2)), login };
        let plan = UserPlan::Create { owner, is_cluster_restored: false };
        decide(&user("app"), Some(&observed), plan, true).ok()
    };
    for owner in [Owner::Unclaimed, Owner::OtherTerraformObject, Owner::OtherBlockInThisConfig] {
        assert_eq!(create(&["app"], Login::Works, owner), Some(PasswordStep::Keep));
        assert_eq!(create(&["other"], Login::Works, owner), None);
        assert_eq!(create(&["app"], Login::Fails, owner), None);
        assert_eq!(create(&["app"], Login::Untested, owner), None);
    }
    assert_eq!(create(&[], Login::Works, Owner::OtherTerraformObject), None);
    assert_eq!(create(&[], Login::Untested, Owner::Predecessor), Some(PasswordStep::Set));
    let snapshot = Owner::Snapshot { terraform_wrote_value: false };
    assert_eq!(create(&["old"], Login::Fails, snapshot), Some(PasswordStep::KeepAndWarn));
}

fn user(name: &str) -> DesiredUser {
    DesiredUser { name: name.into(), roles: name_set(&["app"]), password: Password::Version(2) }
}

#[test]
fn old_data_gets_the_password_only_if_it_has_another_version() {
    let plan = UserPlan::Update { changes_password: false, is_data_replaced: true };
    assert_eq!(decide(&user("app"), None, plan, true), Ok(PasswordStep::SetAndWarn));
    for (password, login, step) in [
        (Some(Password::Version(2)), Login::Fails, PasswordStep::Keep),
        (Some(Password::Version(1)), Login::Fails, PasswordStep::SetAndWarn),
        (Some(Password::Absent), Login::Untested, PasswordStep::SetAndWarn),
        (None, Login::Works, PasswordStep::Record),
        (None, Login::Fails, PasswordStep::KeepAndWarn),
        (None, Login::Untested, PasswordStep::KeepAndWarn),
    ] {
        let observed = ObservedUser { roles: name_set(&["old"]), password, login };
        assert_eq!(decide(&user("app"), Some(&observed), plan, true), Ok(step));
    }
}

#[test]
fn root_is_not_locked_out() {
    assert!(calls_to_delete_user(ROOT, true, true).is_err() && calls_to_delete_role(ROOT, true, true).is_err());
    assert!(calls_to_delete_user(ROOT, true, false).is_ok() && calls_to_delete_user("app", true, true).is_ok());
    let observed = ObservedUser { roles: name_set(&[ROOT]), password: None, login: Login::Untested };
    let plan = UserPlan::Update { changes_password: true, is_data_replaced: false };
    let without_password = DesiredUser { roles: name_set(&[ROOT]), password: Password::Absent, ..user(ROOT) };
    for root in [user(ROOT), without_password] {
        assert!(decide(&root, Some(&observed), plan, true).is_err());
        assert!(decide(&root, Some(&observed), plan, false).is_ok());
    }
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
            AuthApiRequest::GrantPermission { role, range, access } => {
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
            AuthApiRequest::GrantRole { user, role } => assert!(self.users.get_mut(&user).unwrap().insert(role)),
            AuthApiRequest::RevokeRole { user, role } => {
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
    let access = prop_oneof![Just(AccessLevel::Read), Just(AccessLevel::Write), Just(AccessLevel::ReadWrite)];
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
        let owner = if before.is_some() { Owner::ThisResource } else { Owner::Predecessor };
        let unchanged: Permissions = before.iter().flatten().filter(|(range, access)| desired.get(range) == Some(access))
            .map(|(range, access)| (range.clone(), *access)).collect();
        for call in calls_to_reconcile_role("app", &desired, observed(&etcd).as_ref(), owner).unwrap().iter().take(cut) {
            etcd.apply_call(call);
            let now = observed(&etcd).unwrap();
            prop_assert!(unchanged.iter().all(|(range, access)| now.get(range) == Some(access)));
        }
        for call in calls_to_reconcile_role("app", &desired, observed(&etcd).as_ref(), owner).unwrap() {
            etcd.apply_call(&call);
        }
        prop_assert_eq!(observed(&etcd), Some(desired.clone()));
        prop_assert_eq!(calls_to_reconcile_role("app", &desired, Some(&desired), owner), Ok(Vec::new()));
    }

    #[test]
    fn a_user_converges_to_the_desired_roles(
        before in proptest::option::of(proptest::collection::btree_set("[a-d]", 0..4)),
        roles in proptest::collection::btree_set("[a-d]", 0..4), recreates: bool, cut in 0_usize..8, on: bool,
    ) {
        let mut etcd = FakeEtcd { auth_enabled: on, ..FakeEtcd::default() };
        if let Some(before) = &before {
            etcd.users.insert("app".into(), before.clone());
        }
        let desired = DesiredUser { roles, ..user("app") };
        let mut calls = desired.calls(before.as_ref());
        if recreates {
            calls.extend(desired.calls_to_recreate());
        }
        for call in calls.iter().take(cut) {
            etcd.apply_call(call);
        }
        for call in desired.calls(etcd.users.get("app")) {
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
        for call in calls_to_enable_auth(role, etcd.users.get(ROOT), true) {
            etcd.apply_call(&call);
        }
        prop_assert!(etcd.auth_enabled);
        prop_assert_eq!(calls_to_enable_auth(true, etcd.users.get(ROOT), true), [AuthApiRequest::EnableAuth]);
    }
}

#[test]
fn removing_roots_password_advises_a_way_that_keeps_authentication() {
    use super::user::{DesiredUser, Password, PasswordStep, UserPlan, decide};

    let root = |password| DesiredUser { name: "root".into(), roles: ["root".to_owned()].into(), password };
    let plan = UserPlan::Update { changes_password: true, is_data_replaced: false };
    let advice = decide(&root(Password::Absent), None, plan, true).unwrap_err().to_string();
    assert!(advice.contains("password_wo_version") && !advice.contains("Disable"), "{advice}");
    assert_eq!(decide(&root(Password::Version(2)), None, plan, true), Ok(PasswordStep::Set));
    assert_eq!(decide(&root(Password::Absent), None, plan, false), Ok(PasswordStep::Set));
}

#[test]
fn access_is_kept_only_by_a_permission_that_allows_as_much() {
    use AccessLevel::{Read, ReadWrite, Write};
    let prefix = |prefix, access| Permissions::from([(KeyRange::from_prefix(prefix), access)]);
    let key = |key: &str| Permissions::from([(KeyRange::from_bytes(key.as_bytes(), b""), Read)]);
    for wider in [prefix("/a/", Read), prefix("/a/", ReadWrite), prefix("/a", Read), prefix("", Read)] {
        assert!(keeps_access(&prefix("/a/", Read), &[key("/b"), wider.clone()]), "{wider:?}");
        assert!(keeps_access(&key("/a/x"), &[wider]));
    }
    for narrower in [prefix("/a/", Write), prefix("/a/x", Read), prefix("/b/", Read), key("/a/"), Permissions::new()] {
        assert!(!keeps_access(&prefix("/a/", Read), std::slice::from_ref(&narrower)), "{narrower:?}");
    }
    assert!(
        !keeps_access(&key("/a0"), &[prefix("/a/", Read)]) && !keeps_access(&prefix("", Read), &[prefix("/", Read)])
    );
}
