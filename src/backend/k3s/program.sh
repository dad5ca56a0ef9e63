# known_k3s PROGRAM: sets version and sum. Given: cluster. Needs etcd/program.sh.
# k3s begins its version with the name of its file, such as k3s-arm64.
version_said() { head -c 4000 | sed -n -e 's/^.* version v\([0-9]\)/k3s version v\1/' -e 's/^k3s version \([0-9A-Za-z.+-]*\).*/\1/p' | head -n 1; }
known_k3s() { known_program "$1" "/run/terraform-provider-etcd.program-k3s-$cluster"; }
