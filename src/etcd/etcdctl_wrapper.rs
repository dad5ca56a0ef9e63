//! The wrapper `etcdctl-<cluster>`, with which root runs etcdctl with the endpoint and the certificates of the member
//! on this server.

use super::layout::Layout;
use crate::host::ShellFragment;

/// The shell functions `has_command CLUSTER`, `link_command CLUSTER` and `forget_command CLUSTER`.
pub const WRAPPER_SYMLINK_SHELL_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("command.sh"), &[]);

/// The path of the wrapper script, which `etcdctl-<cluster>` links to. `root:<group>`, 0700.
#[must_use]
pub fn wrapper_path(layout: &Layout) -> String {
    format!("{}/etcdctl", layout.etc_dir())
}

/// The text of the wrapper script. `etcd` is the path of the member's binary, next to which etcdctl is. Neither that
/// nor `endpoint` has a character that is special to a shell, except the brackets of an IPv6 address. The script unsets
/// variables, since etcdctl exits if a flag is also set in the environment, and since no proxy resolves the members'
/// names.
#[must_use]
pub fn render_wrapper(layout: &Layout, etcd: &str, endpoint: &str) -> String {
    let dir = etcd.rsplit_once('/').map_or("", |(dir, _)| dir);
    let pki = layout.pki_dir();
    let tls_flags = match endpoint.starts_with("https:") {
        true => format!(" --cacert={pki}/client-ca.crt --cert={pki}/operator.crt --key={pki}/operator.key"),
        false => String::new(),
    };
    format!(
        "#!/bin/sh\n# Managed by Terraform.\nunset ETCDCTL_API ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_ENDPOINTS ETCDCTL_KEY\n\
         unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY\n\
         case \" $* \" in *' --endpoints'*) ;; *) set -- '--endpoints={endpoint}' \"$@\" ;; esac\n\
         exec {dir}/etcdctl{tls_flags} \"$@\"\n"
    )
}
