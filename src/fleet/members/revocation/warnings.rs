//! The messages of a delete that revokes. `docs/guides/codes.md` lists their codes.

use std::collections::{BTreeMap, BTreeSet};

use crate::etcd::certificates::Serial;
use crate::plugin::diagnostics::{Diagnostic, Severity};

/// `owner` is whose certificates they are. Each reason begins with its servers. `lines_for_tls`: set if a server did
/// not get the numbers.
pub(crate) fn revocation_pending(owner: &str, reasons: Vec<String>, lines_for_tls: Option<String>) -> Diagnostic {
    let if_lost = lines_for_tls.map(|lines| {
        format!("\n\nOnly the other servers know the numbers. If those fail before that apply, add this to `tls` of the cluster:{lines}")
    });
    let detail = format!(
        "They are revoked, but still work on these servers:\n\n{}{}",
        reasons.join("\n"),
        if_lost.unwrap_or_default().trim_end()
    );
    let summary = format!("The certificates of {owner} are not refused everywhere yet");
    Diagnostic::warning("revocation-pending", summary, detail)
}

pub(crate) fn clients_stay_connected(reasons_by_server: &BTreeMap<String, String>) -> Diagnostic {
    let lines = Vec::from_iter(reasons_by_server.iter().map(|(server, reason)| format!("- {server}: {reason}")));
    let detail = format!(
        "etcd refuses new requests of those who lost access in this apply. But their open watches go on at these servers:\n\n{}",
        lines.join("\n")
    );
    Diagnostic::warning("clients-stay-connected", "Clients that lost access may still receive changes", detail)
}

pub(crate) fn certificate_stays_unrevoked(owner: &str, serials: BTreeSet<Serial>) -> Diagnostic {
    let serials = Vec::from_iter(serials.iter().map(Serial::to_string)).join(", ");
    let detail = format!(
        "`tls.unrevoked` of the cluster lists {serials}. The members accept such a certificate until you remove its number from that \
         list, and apply."
    );
    let summary = format!("A certificate of {owner} works until it leaves tls.unrevoked");
    Diagnostic::warning("certificate-stays-unrevoked", summary, detail)
}

pub(crate) fn not_revoked(owner: &str, reasons: Vec<String>, lines_for_tls: &str, severity: Severity) -> Diagnostic {
    let detail = format!(
        "No server took the revocation. Add the numbers to `tls` of the cluster, and run `terraform apply`:{lines_for_tls}{}",
        reasons.join("\n")
    );
    let summary = format!("The certificates of {owner} still work");
    if severity == Severity::Warning {
        return Diagnostic::warning("not-revoked", summary, detail);
    }
    let retry = "The resource stays in the state, so the next apply tries again. If those servers are gone for good, run it with \
                 `ETCD_ALLOW_UNREACHABLE=true`.";
    Diagnostic::refusal("not-revoked", summary, format!("{detail}\n\n{retry}"))
}
