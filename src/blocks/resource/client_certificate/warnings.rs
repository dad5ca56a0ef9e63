//! The messages of `etcd_client_certificate`. `docs/guides/codes.md` lists their codes.

use crate::config::schema::certificate::CERTIFICATE;
use crate::plugin::diagnostics::Diagnostic;

const EFFECT_AND_WAYS_OUT: &str = "The members then close the connections of all clients, so the running requests of other clients fail once.\n\n\
    If you only renamed the block, add a `moved` block. If the \
    client needs its certificate for longer, put the number into `tls.unrevoked` of the cluster, and apply that first, on its own.";

/// `serials` is empty if the plan does not show which certificate is replaced.
pub(crate) fn certificate_will_be_revoked(client: &str, serials: Vec<String>, is_name_unknown: bool) -> Diagnostic {
    let numbers = match serials.as_slice() {
        [] => "The plan shows its `common_name`, and its numbers in `certificates_issued`".to_owned(),
        serials => format!("Serial numbers: {}", serials.join(", ")),
    };
    let condition = if is_name_unknown { " if its common_name changes" } else { "" };
    let summary = format!("The apply revokes the certificate of {client}{condition}");
    let retry = match is_name_unknown {
        true => {
            "\n\nIf the name changes, this apply stops with \"inconsistent final plan\", and revokes nothing. Apply again then."
        }
        false => "",
    };
    Diagnostic::warning("certificate-will-be-revoked", summary, format!("{numbers}. {EFFECT_AND_WAYS_OUT}{retry}"))
}

pub(crate) fn certificate_name_moves(name: &str) -> Diagnostic {
    let detail = format!(
        "This plan moves the common name {name:?} from one etcd_client_certificate to another, as when a list for `count` shifts. That \
         would revoke the certificate of a client that stays. This step changed nothing.\n\nUse `for_each` in place of `count`, with a \
         `moved` block for each certificate that stays, such as:\n\n  moved {{\n    from = etcd_client_certificate.<name>[<index>]\n    \
         to   = etcd_client_certificate.<name>[{name:?}]\n  }}\n\nIn an emergency, undo the edit, and put the numbers in the departing \
         client's `certificates_issued` into `tls.revoked` of the cluster. If the name is meant to move, take two applies."
    );
    let error = Diagnostic::error(format!("The client {name:?} would lose its certificate"), detail);
    error.at(CERTIFICATE.common_name()).with_default_code(Some("certificate-name-moves"))
}
