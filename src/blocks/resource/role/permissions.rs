//! Converts between a role's attribute `permissions` and etcd's permissions.

use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::schema::access::{PERMISSION, ROLE};
use crate::core::access::{AccessLevel, KeyRange, Permissions, RangeError};
use crate::etcd::api::MAX_AUTH_RESPONSE_BYTES;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

/// Parses the known entries of the attribute `permissions`.
pub(super) fn parse(permissions: &Value, diagnostics: &mut Diagnostics) -> Permissions {
    let mut access_by_range = Permissions::new();
    for entry in permissions.as_list().unwrap_or_default() {
        if !entry.is_wholly_known() {
            continue;
        }
        let mut reject = |detail: String| {
            diagnostics.push(Diagnostic::error("Invalid permission", detail).at(ROLE.permissions()));
        };
        let text = entry.known(PERMISSION.access()).unwrap_or_default();
        let Some(access) = AccessLevel::parse(text) else {
            reject(format!("The access is {text:?}. It has to be \"read\", \"write\" or \"readwrite\"."));
            continue;
        };
        match parse_key_range(entry) {
            Err(error) => reject(format!("In {}, {error}.", describe_range(entry))),
            Ok(range) => {
                if access_by_range.insert(range, access).is_some_and(|other_access| other_access != access) {
                    let detail = "Another permission gives the same keys a different access. etcd stores one access for each range. Keep only one of \
                        the two permissions. For both kinds of access, write \"readwrite\".";
                    reject(format!("{} is listed twice. {detail}", describe_range(entry)));
                }
            }
        }
    }
    access_by_range
}

/// Refuses permissions that etcd would store, but whose answer is too large to read. An update grants before it revokes,
/// and may end in between.
pub(super) fn refuse_unreadable_size(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let [mut all, planned] = [prior, planned].map(|permissions| parse(permissions, &mut Diagnostics::new()));
    let planned_bytes = answer_bytes(&planned);
    let grants_range = planned.keys().any(|range| !all.contains_key(range));
    all.extend(planned);
    let limit = MAX_AUTH_RESPONSE_BYTES;
    let detail = if planned_bytes > limit {
        format!(
            "etcd would send {planned_bytes} bytes for this role, and the limit is {limit}. Use prefixes in place of single keys, or give the \
             users several roles."
        )
    } else if grants_range && answer_bytes(&all) > limit {
        format!(
            "The old and the new permissions together are over the limit of {limit} bytes. Remove permissions in one apply, and add the new \
             ones in the next."
        )
    } else {
        return None;
    };
    Some(Diagnostic::error("The role has too many permissions", detail).at(ROLE.permissions()))
}

/// The size of etcd's answer with these permissions, if its header has the largest numbers.
fn answer_bytes(permissions: &Permissions) -> usize {
    const FRAME_AND_HEADER_BYTES: usize = 51;
    let field = |length: usize| if length == 0 { 0 } else { 1 + prost::length_delimiter_len(length) + length };
    let sizes = permissions.iter().map(|(range, access)| {
        let access_bytes = if *access == AccessLevel::Read { 0 } else { 2 };
        field(access_bytes + field(range.key().len()) + field(range.end().len()))
    });
    FRAME_AND_HEADER_BYTES + sizes.sum::<usize>()
}

fn parse_key_range(entry: &Value) -> Result<KeyRange, RangeError> {
    let text = |field: Field<String>| entry.known(field);
    KeyRange::new(text(PERMISSION.key()), text(PERMISSION.prefix()), text(PERMISSION.range_end()))
}

fn describe_range(entry: &Value) -> String {
    let arguments = [PERMISSION.key(), PERMISSION.prefix(), PERMISSION.range_end()]
        .into_iter()
        .filter_map(|field| Some(format!("{field} = {:?}", entry.known(field)?)));
    let arguments: Vec<String> = arguments.collect();
    format!("{{ {} }}", arguments.join(", "))
}

/// The attribute `permissions` for the `observed` permissions. An entry of `prior` that means the same
/// keeps its spelling.
pub(super) fn to_attribute_value(prior: &Value, observed: &Permissions) -> Value {
    let prior_entries = prior.as_list().unwrap_or_default();
    if observed.is_empty() && prior_entries.is_empty() {
        return prior.clone();
    }
    let mut unmatched = observed.clone();
    let mut entries = Vec::new();
    for entry in prior_entries {
        let access = entry.known(PERMISSION.access()).and_then(AccessLevel::parse);
        if let (Ok(range), Some(access)) = (parse_key_range(entry), access)
            && unmatched.get(&range) == Some(&access)
        {
            unmatched.remove(&range);
            entries.push(entry.clone());
        }
    }
    entries.extend(unmatched.iter().map(|(range, access)| {
        let parts = range.to_key_prefix_and_range_end().map(|part| part.map(as_safe_text).transpose());
        // If only one end of a range were withheld, the rest would describe a different range.
        let is_text = parts.iter().all(Result::is_ok);
        let [key, prefix, range_end] = parts.map(|part| part.ok().flatten().filter(|_| is_text));
        object!(PERMISSION { access: access.as_str(), key, prefix, range_end })
    }));
    Value::List(entries)
}

/// Whether the attribute `permissions` has an entry whose key range a refresh withheld, because it is not safe text.
pub(super) fn has_unrepresentable_key_range(permissions: &Value) -> bool {
    let has_no_range =
        |entry: &Value| entry.get(PERMISSION.key()).is_null() && entry.get(PERMISSION.prefix()).is_null();
    permissions.as_list().unwrap_or_default().iter().any(has_no_range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission(access: &str, name: &str, text: &str) -> Value {
        let mut one = Value::object([
            ("access", access.into()),
            ("key", Value::Null),
            ("prefix", Value::Null),
            ("range_end", Value::Null),
        ]);
        one.set(name, text);
        one
    }

    #[test]
    fn a_role_that_could_not_be_read_is_refused() {
        // Each permission takes 1008 bytes, so 260 fit.
        let keys = |numbers: std::ops::Range<usize>| {
            Value::List(numbers.map(|number| permission("write", "key", &format!("{number:01000}"))).collect())
        };
        let refusal = |prior, planned| refuse_unreadable_size(&keys(prior), &keys(planned)).map(|error| error.detail);
        assert_eq!(refusal(0..0, 0..260), None);
        assert!(refusal(0..0, 0..261).unwrap().contains("several roles"));
        assert!(refusal(0..200, 200..400).unwrap().contains("in the next"));
        assert_eq!(refusal(0..300, 0..200), None);
    }

    #[test]
    fn unchanged_permissions_keep_their_form() {
        let mut range = permission("read", "key", "a");
        range.set("range_end", "b");
        let before = Value::List(vec![range.clone(), permission("write", "key", "x")]);
        let observed = parse(&before, &mut Diagnostics::new());
        assert_eq!(to_attribute_value(&before, &observed), before);
        let after =
            parse(&Value::List(vec![range.clone(), permission("readwrite", "prefix", "/")]), &mut Diagnostics::new());
        let now = Value::List(vec![range, permission("readwrite", "prefix", "/")]);
        assert_eq!(to_attribute_value(&before, &after), now);
    }

    #[test]
    fn a_range_is_exact_or_withheld() {
        let found = |key: &[u8], end: &[u8]| {
            to_attribute_value(&Value::Null, &[(KeyRange::from_bytes(key, end), AccessLevel::Read)].into())
        };
        let exact = found("a\u{a0}\r\n".as_bytes(), b"");
        assert_eq!(exact, Value::List(vec![permission("read", "key", "a\u{a0}\r\n")]));
        assert!(!has_unrepresentable_key_range(&exact) && has_unrepresentable_key_range(&found(b"a", b"\xff")));
    }

    #[test]
    fn invalid_permissions_are_reported() {
        let reported = |permissions: Vec<Value>| {
            let mut diagnostics = Diagnostics::new();
            parse(&Value::List(permissions), &mut diagnostics);
            diagnostics.iter().map(|one| one.detail.clone()).collect::<String>()
        };
        assert!(reported(vec![permission("all", "key", "a")]).contains("\"all\""));
        let twice = reported(vec![permission("read", "key", "a"), permission("write", "key", "a")]);
        assert!(twice.contains("{ key = \"a\" } is listed twice"), "{twice}");
        let both = reported(vec![permission("read", "range_end", "a")]);
        assert!(both.contains("either `key` or `prefix`"), "{both}");
        assert_eq!(reported(vec![permission("read", "prefix", "")]), "");
    }
}
