//! The messages of `etcd_client_certificate`. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

const WAYS_OUT: &str = "The client can open no new connection with it. If you only renamed the block, add a `moved` block. If the client \
    needs its certificate for longer, or again, put the number into `tls.unrevoked` of the cluster, and apply.";

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    /// `serials` is empty if the plan does not show which certificate is replaced.
    CertificateWillBeRevoked { client: &'a str, serials: Vec<String> },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        let Warning::CertificateWillBeRevoked { client, serials } = warning;
        let numbers = match serials.as_slice() {
            [] => "The plan shows its `common_name`, and its numbers in `certificates_issued`".to_owned(),
            serials => format!("Serial numbers: {}", serials.join(", ")),
        };
        Diagnostic::warning(
            code,
            format!("The apply revokes the certificate of {client}"),
            format!("{numbers}. {WAYS_OUT}"),
        )
    }
}
