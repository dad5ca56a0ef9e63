//! The exits of k3s that a user can't mend by its log alone.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum ExitCause {
    #[error(
        "The datastore holds the data of an earlier k3s cluster, which opens only with that cluster's token. The data was not changed.\n\n\
         To keep the data, set the earlier token as `token` or `token_wo`, and apply again. The token is in the earlier state. Unless \
         `on_destroy` was `delete_data`, this prints it on the server that was destroyed last:\n\n  \
         sudo find /var/lib/rancher/ -path '*/k3s.removed-*/token' -exec sed 's/.*:server://' {{}} +\n\n\
         An empty cluster needs an empty datastore: delete the keys under /bootstrap/ and /registry/ there, and apply again."
    )]
    #[strum(serialize = "k3s-datastore-used")]
    DatastoreHasOtherToken,
    #[error(
        "If this server's join was interrupted, k3s has none of the cluster's data yet, and can't start. The cluster removes such a member after five \
         minutes. Apply again then, and the server joins again."
    )]
    #[strum(serialize = "k3s-join-interrupted")]
    JoinInterrupted,
}

impl ExitCause {
    /// `code` is what `ready.sh` has read from k3s' last words.
    #[must_use]
    pub fn from_code(code: &str, has_embedded_etcd: bool) -> Option<Self> {
        match code {
            "other-token" if !has_embedded_etcd => Some(Self::DatastoreHasOtherToken),
            "no-bootstrap-data" if has_embedded_etcd => Some(Self::JoinInterrupted),
            _ => None,
        }
    }
}
