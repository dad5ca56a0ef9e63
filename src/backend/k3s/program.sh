# known_k3s PROGRAM: sets version and sum. Given: cluster. Needs etcd/program.sh.
version_said() { head -c 4000 | sed -n 's/^k3s version \([0-9A-Za-z.+-]*\).*/\1/p' | head -n 1; }
known_k3s() { known_program "$1" "/run/terraform-provider-etcd.program-k3s-$cluster"; }
