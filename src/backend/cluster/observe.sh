# Observes the cluster's files and data on this server. Changes nothing. Given: cluster, ports.
tell date_first "$(date +%s.%N)"
etc=/etc/etcd/$cluster
locate_data "$cluster"
await_start "etcd-$cluster.service" "$etc" "$data"
tell_first_line token "$etc/token"
tell_permit "$etc"
if [ -f "$etc/founded" ] && [ -f "$etc/token" ] && [ "$(cat "$etc/founded")" = "$(cat "$etc/token")" ]; then tell founded yes; fi
if [ -f "$etc/founding.yaml" ]; then
  tell founding "$(config_value initial-cluster "$etc/founding.yaml")"
fi
held=
if has_log "$data"; then tell data "$data"; held=yes; fi
# A link that another user made may lead to any folder. Data that was set aside has such a name.
tell_aside() {
  head -n 20 | while IFS= read -r aside; do
    aside=$(readlink -f "$aside")
    case ${aside##*/} in *.removed-*|member.before-*) if [ -d "$aside" ]; then tell_each aside "$aside"; fi ;; esac
  done
}
find "/var/lib/etcd/" -maxdepth 1 -name "$cluster.removed-*" 2>/dev/null | sort | tell_aside
# The member's user makes these names, so none is resolved. With a line break in a folder's name, the first line could name a link.
find "$data/" -maxdepth 1 -type d -name 'member.before-*' ! -name '*[!A-Za-z0-9.-]*' 2>/dev/null | head -n 20 | tell_lines aside
main=$(service_value MainPID "etcd-$cluster.service" 2>/dev/null) || main=0
tell unit.MainPID "${main:-0}"
report_ports "$ports" "${main:-0}"
member_name=$(config_value name "$etc/etcd.yaml")
