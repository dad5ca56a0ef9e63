//! A member whose data stayed on the root file system, because its disk was mounted only after the create.

pub(crate) mod warnings;

use crate::blocks::ownership::machine_replacement::planned_machines;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::member::MEMBER;
use crate::core::membership::servers::machine_replacement::is_in_replaced_majority;
use crate::etcd::layout::other_default_data_dir;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use warnings::DataDirs;

/// Warns of such a member, and refuses a plan that would lose its data together with that of a majority. The user
/// believes that the disks hold the data, and so sets `deletion_protection = false` for just that plan.
pub(super) fn check(prior: &Value, planned: &Value, config: &Value, private: &PrivateState) -> Option<Diagnostic> {
    if !private.has_flag(PrivateFlag::DataIsBesideUnusedDisk) || !config.get(MEMBER.data_dir()).is_null() {
        return None;
    }
    let server = prior.known(MEMBER.server())?;
    let on_root = prior.known(MEMBER.data_dir())?;
    let dirs = DataDirs { on_root, on_disk: other_default_data_dir(prior.known(MEMBER.cluster().name())?, on_root)? };

    // A recovery and a rollback change the token.
    let keeps_cluster = prior.get(MEMBER.cluster().token()) == planned.get(MEMBER.cluster().token());
    let machines = planned_machines(prior.get(MEMBER.cluster()), planned.get(MEMBER.cluster()));
    let finding = match keeps_cluster && is_in_replaced_majority(server, &machines) {
        true => warnings::member_data_not_on_disk(server, dirs),
        false => warnings::member_disk_unused(server, dirs),
    };
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: Option<&str> = Some("member-data-not-on-disk");
    const WARNED: Option<&str> = Some("member-disk-unused");

    /// The member a1, in a cluster whose servers in `replaced` have unknown IDs.
    fn member(token: &str, replaced: &[&str]) -> Value {
        let server = |name| {
            let id = if replaced.contains(&name) { Value::Unknown } else { "old".into() };
            (name, Value::object([("instance_id", id)]))
        };
        let servers = Value::object(["a1", "b1", "c1"].map(server));
        let cluster = Value::object([("name", "main".into()), ("token", token.into()), ("servers", servers)]);
        Value::object([
            ("server", "a1".into()),
            ("data_dir", "/var/lib/etcd-members/main".into()),
            ("cluster", cluster),
        ])
    }

    fn code(planned: &Value, data_dir: Value, has_unused_disk: bool) -> Option<&'static str> {
        let private = PrivateState::default().with_flag_set_to(has_unused_disk, PrivateFlag::DataIsBesideUnusedDisk);
        check(&member("t", &[]), planned, &Value::object([("data_dir", data_dir)]), &private)?.code
    }

    #[test]
    fn only_a_majority_with_the_members_own_machine_is_refused() {
        for (replaced, expected) in [
            (&[][..], WARNED),
            (&["a1"], WARNED),
            (&["b1", "c1"], WARNED),
            (&["a1", "b1"], REFUSED),
            (&["a1", "b1", "c1"], REFUSED),
        ] {
            assert_eq!(code(&member("t", replaced), Value::Null, true), expected, "{replaced:?}");
        }
    }

    #[test]
    fn a_recovery_an_explicit_directory_and_data_on_its_disk_are_spared() {
        let all = ["a1", "b1", "c1"];
        assert_eq!(code(&member("recovered", &all), Value::Null, true), WARNED);
        assert_eq!(code(&member("t", &all), "/var/lib/etcd-members/main".into(), true), None);
        assert_eq!(code(&member("t", &all), Value::Null, false), None);
    }
}
