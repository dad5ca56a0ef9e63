//! Refuses a member that would move to another server. Terraform would replace it, and with `count` it would replace
//! several at once.

use crate::config::refusals;
use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Returns an error if the plan moves a member to a different server. `resource_type` is the member's, for the
/// message.
pub fn refuse_move_to_other_server(resource_type: &str, prior: &Value, planned: &Value) -> Diagnostics {
    let (Some(old_server), Some(new_server)) = (prior.known(MEMBER.server()), planned.known(MEMBER.server())) else {
        return Diagnostics::new();
    };
    if old_server == new_server {
        return Diagnostics::new();
    }
    refusals::member_server_changed(resource_type, old_server, new_server).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_stays_on_its_server() {
        let on = |server: Value| Value::object([("server", server)]);
        let refused =
            |before: Value, after: Value| refuse_move_to_other_server("etcd_member", &before, &after).has_errors();
        assert!(refused(on("a1".into()), on("a2".into())));
        let reported = refuse_move_to_other_server("etcd_member", &on("a1".into()), &on("a2".into()));
        assert_eq!(reported.iter().next().unwrap().code, Some("member-server-changed"));
        assert!(!refused(on("a1".into()), on("a1".into())));
        assert!(!refused(Value::Null, on("a1".into())));
        assert!(!refused(on("a1".into()), on(Value::Unknown)));
    }
}
