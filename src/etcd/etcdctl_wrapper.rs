//! `etcdctl-<cluster>`: etcd's client with the endpoint and the certificates of the member on this server, for root.

use super::layout::Layout;
use crate::host::Fragment;

/// The shell functions `has_command CLUSTER`, `link_command CLUSTER` and `forget_command CLUSTER`.
pub const WRAPPER_LINK_FUNCTIONS: Fragment = Fragment::functions(include_str!("command.sh"), &[]);

/// The file that the command links to. `root:<group>`, 0700.
#[must_use]
pub fn wrapper_path(layout: &Layout) -> String {
    format!("{}/etcdctl", layout.etc_dir())
}

/// Its text. `etcd` is the member's program, beside which the client is. Neither that nor the endpoint has a character that a shell reads, but for
/// the brackets of an IPv6 address. etcdctl exits if a flag is also set in the environment.
#[must_use]
pub fn render_wrapper(layout: &Layout, etcd: &str, endpoint: &str) -> String {
    let (folder, pki) = (etcd.rsplit_once('/').map_or("", |(folder, _)| folder), layout.pki_dir());
    let tls = match endpoint.starts_with("https:") {
        true => format!(" --cacert={pki}/client-ca.crt --cert={pki}/operator.crt --key={pki}/operator.key"),
        false => String::new(),
    };
    format!(
        "#!/bin/sh\n# Managed by Terraform.\nunset ETCDCTL_API ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_ENDPOINTS ETCDCTL_KEY\n\
         case \" $* \" in *' --endpoints'*) ;; *) set -- '--endpoints={endpoint}' \"$@\" ;; esac\n\
         exec {folder}/etcdctl{tls} \"$@\"\n"
    )
}
