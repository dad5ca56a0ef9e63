# The functions of host/init.rs for unit files. They are the same for all init systems. Those that read a file print nothing if it is missing.
unit_setting() { file_setting "$1" "/etc/systemd/system/$2" 2>/dev/null; }
unit_user() { unit_setting User "$1"; }
unit_command() { unit_setting ExecStart "$1"; }
unit_program() { init_command=$(unit_command "$1"); case $init_command in *' '*) printf '%s\n' "${init_command##* }" ;; esac; }
unit_schedule() { unit_setting OnCalendar "$1"; }
unit_precedes() { unit_setting Before "$1"; }
unit_path() { printf '%s\n' "/etc/systemd/system/$1"; }
has_unit() { [ -f "/etc/systemd/system/$1" ]; }
has_unit_or_mask() { [ -e "/etc/systemd/system/$1" ]; }
# A power cut may have emptied the file. An empty one holds nothing of another owner's.
unit_is_managed() { { has_unit "$1" && [ ! -s "/etc/systemd/system/$1" ]; } || grep -q 'Managed by Terraform' "/etc/systemd/system/$1"; }
tell_unit() { tell_file "$1" "/etc/systemd/system/$2"; }
# shellcheck disable=SC2231 # patterns
units_named() {
  for init_pattern in "$@"; do
    for init_unit in /etc/systemd/system/$init_pattern; do
      if [ -e "$init_unit" ] || [ -L "$init_unit" ]; then printf '%s\n' "${init_unit##*/}"; fi
    done
  done
}
services_mention() { grep -qs "$1" /etc/systemd/system/etcd-*.service; }
unit_remove() {
  for init_unit in "$@"; do shift; set -- "$@" "/etc/systemd/system/$init_unit"; done
  remove_files "$@"
}
mount_units() { sed -n 's/^Where *= *//p' /etc/systemd/system/*.mount /run/systemd/system/*.mount 2>/dev/null || true; }
runs_systemd() { [ -d /run/systemd/system ]; }
