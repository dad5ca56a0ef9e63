use super::AccessFault::*;
use super::FileRole::*;
use super::*;

const KEY: FileKind = FileKind::new(MemberKey, 0o640);
const DIRECTORY: FileKind = FileKind::new(Directory, 0o750);

fn running_with_group(gid: u32) -> ServiceIds {
    ServiceIds { uid: 7, gid: 8, process_uid: 7, process_gids: vec![gid] }
}

fn files() -> [ManagedFile; 3] {
    [DIRECTORY.at("/e/main"), DIRECTORY.at("/e/main/pki"), KEY.at("/e/main/pki/key")]
}

fn observed(uid: u32, directory_mode: u32, key_mode: u32) -> ObservedFiles {
    let modes = files().into_iter().zip([directory_mode, directory_mode, key_mode]);
    let by_path = modes.map(|(file, mode)| (file.path, Permissions { uid, gid: 8, mode }.into())).collect();
    ObservedFiles { by_path, ..ObservedFiles::default() }
}

fn repairs(ids: &ServiceIds, observed: &ObservedFiles) -> Vec<Permissions> {
    ids.judge(&files(), observed).iter().filter_map(|finding| finding.repair).collect()
}

#[test]
fn permissions_count_by_their_effect_and_can_be_repaired() {
    let ids = running_with_group(8);
    for (role, uid, gid, mode, faults) in [
        (MemberKey, 0, 8, 0o440, &[][..]),
        (MemberKey, 7, 0, 0o400, &[]),
        (Directory, 0, 8, 0o710, &[]),
        (RootFile, 0, 0, 0o600, &[]),
        (RootSecret, 0, 8, 0o640, &[]),
        (Report, 9, 9, 0o664, &[]),
        (MemberKey, 0, 8, 0o600, &[Unreadable]),
        (MemberKey, 0, 9, 0o640, &[Unreadable]),
        (MemberKey, 0, 8, 0o644, &[Exposed]),
        (MemberKey, 9, 8, 0o440, &[Exposed, Writable]),
        (RootSecret, 7, 8, 0o600, &[Writable]),
        (Configuration, 7, 8, 0o440, &[Writable]),
        (RootFile, 0, 8, 0o664, &[Writable]),
        (RootFile, 0, 0, 0o660, &[Writable]),
    ] {
        let permissions = Permissions { uid, gid, mode };
        assert_eq!(ids.faults(role, permissions.into()), faults, "{role:?} {permissions:?}");
        let ours = Permissions { uid: 0, gid: 8, mode: 0o750 };
        assert_eq!(ids.repair(FileKind::new(role, ours.mode), permissions), Some(ours));
    }
}

#[test]
fn a_secret_is_shared_through_a_group_or_an_acl() {
    for (role, gid, mode, has_acl, is_shared) in [
        (MemberKey, 8, 0o640, false, false),
        (MemberKey, 8, 0o640, true, true),
        (MemberKey, 9, 0o640, false, true),
        (RootSecret, 8, 0o640, false, true),
        (RootSecret, 0, 0o640, false, false),
        (RootSecret, 0, 0o640, true, true),
        (RootSecret, 8, 0o600, true, false),
        (Certificate, 9, 0o640, true, false),
    ] {
        let file = ObservedFile { has_acl, ..Permissions { uid: 0, gid, mode }.into() };
        assert_eq!(running_with_group(8).is_shared(role, file), is_shared, "{role:?} {file:?}");
    }
}

#[test]
fn a_read_is_tried_only_where_the_mode_forbids_it() {
    let (ids, files) = (running_with_group(8), files());
    assert!(ids.open_questions(&files, &observed(0, 0o750, 0o640)).is_none());
    let mut observed = observed(0, 0o750, 0o600);
    let questions = ids.open_questions(&files, &observed).unwrap();
    assert_eq!((questions.paths_to_read, questions.directories), (vec!["/e/main/pki/key"], [("/e", true)].into()));
    assert_eq!(repairs(&ids, &observed).len(), 1);
    observed.by_path.get_mut("/e/main/pki/key").unwrap().passed_trial_read = true;
    assert_eq!(repairs(&ids, &observed), []);
}

#[test]
fn a_directory_is_taken_back_only_below_roots() {
    let (ids, mut observed) = (running_with_group(8), observed(7, 0o700, 0o600));
    assert_eq!(repairs(&ids, &observed), [0o750, 0o750, 0o640].map(|mode| Permissions { uid: 0, gid: 8, mode }));
    observed.foreign_directories.insert("/e".into());
    assert_eq!(repairs(&ids, &observed), []);
}

#[test]
fn no_owner_changes_under_an_outdated_process() {
    let ids = running_with_group(9);
    let key = |gid, mode| Permissions { uid: 0, gid, mode };
    assert_eq!(ids.repair(KEY, key(9, 0o600)), Some(key(9, 0o640)));
    assert_eq!(ids.repair(KEY, key(8, 0o640)), None);
    assert_eq!(repairs(&ids, &observed(7, 0o700, 0o644)), [], "the directories stay another user's");
}
