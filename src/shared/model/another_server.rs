//! Refuses a member that would move to another server. Terraform would replace it, and with `count` it would replace several at once.

use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::shared::schema::member::MEMBER;

/// An error, if the plan has a member of this block at another server than before.
pub fn refuse(block: &str, prior: &Value, planned: &Value) -> Diagnostics {
    let (Some(before), Some(after)) = (prior.known(MEMBER.server()), planned.known(MEMBER.server())) else {
        return Diagnostics::new();
    };
    if before == after {
        return Diagnostics::new();
    }
    let detail = format!(
        "It runs on server {before}, and the configuration has {after} for it. That would replace it. If this happens to all members, it would \
         replace all at once, and set the cluster's data aside. Nothing was changed.\n\n\
         With `count`, the numbers change if a server is removed before others. Use `for_each` with the names of the servers as keys. Then write this \
         for each one that stays:\n\n  moved {{\n    from = {block}.<name>[<number>]\n    to   = {block}.<name>[\"<server>\"]\n  }}\n\n\
         To run it on another server, remove it in one apply, and add the new one in the next."
    );
    Diagnostic::error("A member can't move to another server", detail)
        .at(MEMBER.server())
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_stays_on_its_server() {
        let on = |server: Value| Value::object([("server", server)]);
        let refused = |before: Value, after: Value| refuse("etcd_member", &before, &after).has_errors();
        assert!(refused(on("a1".into()), on("a2".into())));
        assert!(!refused(on("a1".into()), on("a1".into())));
        assert!(!refused(Value::Null, on("a1".into())));
        assert!(!refused(on("a1".into()), on(Value::Unknown)));
    }
}
