# is_installed_k3s PATH: whether it is the place of a program that the provider installs. Its folder is named after a checksum.
is_installed_k3s() { printf '%s\n' "$1" | grep -qxE '(/usr/local/lib/|/opt/terraform-)etcd-k3s/[0-9a-f]{16}/k3s'; }
# label_k3s PATH: k3s-selinux labels k3s only in /usr/bin, /usr/local/bin and /opt/bin. Without that policy the type is unknown, and chcon fails.
label_k3s() { if is_installed_k3s "$1"; then chcon -t container_runtime_exec_t "$1" 2>/dev/null || true; fi; }
