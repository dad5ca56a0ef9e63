//! The client certificate that a server lends to the provider.

use futures::FutureExt as _;

use crate::ambient::clock;
use crate::etcd::certificates::parse;
use crate::host::{ScriptOutput, Secret};

/// A client certificate and its key, borrowed from a server. Normally it is `operator.crt`, whose user may do
/// everything. If that has expired or is missing, it is the member's own, which works only without etcd's
/// authentication.
#[derive(Clone, Debug)]
pub struct BorrowedClientCertificate {
    pub certificate: String,
    pub key: Secret,
}

impl BorrowedClientCertificate {
    /// Parses what a script with `lend.sh` reports, and chooses the certificate to use. `None` if the server has none.
    pub fn from_output(output: &ScriptOutput) -> Option<Self> {
        let borrowed = |owner: &str| {
            let decoded = |part: &str| {
                output
                    .multiline_value(&format!("lent-{owner}-{part}"))
                    .map(str::to_owned)
            };
            Some(Self {
                certificate: decoded("certificate")?,
                key: Secret::new(decoded("key")?),
            })
        };
        let root = borrowed("operator");
        let member = borrowed("server");
        let now = clock::now();
        let has_expired =
            |borrowed: &Self| parse(&borrowed.certificate).is_ok_and(|certificate| certificate.not_after <= now);
        match (root, member) {
            (Some(root), Some(member)) if has_expired(&root) => Some(member),
            (root, member) => root.or(member),
        }
    }
}
