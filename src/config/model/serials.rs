//! The attributes that have serial numbers of certificates.

use std::collections::BTreeSet;

use crate::config::schema::cluster::TLS;
use crate::etcd::certificates::{ExpiringSerials, RevocationSettings, Serial, parse_revocation_entry};
use crate::plugin::value::Value;

/// The numbers in the entries of `tls.revoked` or `tls.unrevoked`. Validation refuses the unreadable ones.
pub fn serials_of_entries<'a>(entries: impl Iterator<Item = &'a str>) -> BTreeSet<Serial> {
    entries.flat_map(|entry| parse_revocation_entry(entry).unwrap_or_default()).collect()
}

/// The numbers in the known entries of such a list.
pub fn serials_of_list(list: &Value) -> BTreeSet<Serial> {
    serials_of_entries(list.as_list().unwrap_or_default().iter().filter_map(Value::as_str))
}

/// The known numbers in a cluster's `tls`.
pub fn revocation_settings(tls: &Value) -> RevocationSettings {
    RevocationSettings {
        revoked: serials_of_list(tls.get(TLS.revoked())),
        unrevoked: serials_of_list(tls.get(TLS.unrevoked())),
    }
}

/// Reads `certificates_issued` or `revoked_certificates`.
pub fn expiring_serials(attribute: &Value) -> ExpiringSerials {
    let entries = attribute.as_map().into_iter().flatten();
    ExpiringSerials::from_texts(entries.filter_map(|(serial, expiry)| Some((serial.as_str(), expiry.as_str()?))))
}

pub fn expiring_serials_value(serials: &ExpiringSerials) -> Value {
    Value::Map(serials.texts().map(|(serial, expiry)| (serial, expiry.into())).collect())
}

/// The value of `revoked_certificates`. Without any it is null, as in a state that lacks the attribute.
pub fn revoked_certificates_value(serials: &ExpiringSerials) -> Value {
    if serials.is_empty() { Value::Null } else { expiring_serials_value(serials) }
}

/// The lines for the cluster's `tls` that revoke these numbers, as a paragraph of a message.
pub fn hcl_to_revoke(serials: &BTreeSet<Serial>) -> Option<String> {
    let lines: String = serials.iter().map(|serial| format!("    \"{serial}\",\n")).collect();
    (!lines.is_empty()).then(|| format!("\n\n  revoked = [\n{lines}  ]\n\n"))
}
