# is_installed_k3s PATH: whether it is the place of a program that the provider installs. Its folder is named after the program's checksum.
is_installed_k3s() { printf '%s\n' "$1" | grep -qxE '(/usr/local/lib/|/opt/terraform-)etcd-k3s/[0-9a-f]{16}/k3s'; }
