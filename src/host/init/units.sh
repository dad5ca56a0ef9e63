# The functions of host/init.rs that read unit files. They are the same for all init systems, and print nothing if the file is missing.
unit_setting() { sed -n "s/^$1=//p" "/etc/systemd/system/$2" 2>/dev/null | head -n 1; }
unit_user() { unit_setting User "$1"; }
unit_command() { unit_setting ExecStart "$1"; }
unit_program() { init_command=$(unit_command "$1"); case $init_command in *' '*) printf '%s\n' "${init_command##* }" ;; esac; }
unit_schedule() { unit_setting OnCalendar "$1"; }
unit_precedes() { unit_setting Before "$1"; }
