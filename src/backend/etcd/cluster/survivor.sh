# Variables and functions for the scripts that work on the survivor. Given: cluster, token. Needs restore_data.sh, made_for.sh, host/privilege.sh and etcd/program.sh.
etc=/etc/etcd/$cluster
unit=etcd-$cluster.service
read_data_dir "$etc"
data=$configured
user=$(unit_user "$unit")
# Whether the data of the cluster that is to be was not made yet. Cut off between the two renames it is all there is, in another place.
to_make() {
  [ "$(made_for "$data/member")" != "$token" ] && { [ -e "$data/member" ] || [ "$(made_for "$data/restoring/member")" != "$token" ]; }
}
