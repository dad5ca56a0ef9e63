# Some containers forbid the namespaces of systemd's sandbox. A service then ends with 226/NAMESPACE (systemd.exec(5), "Process Exit Codes").
# Only that status, in a container, leaves a setting out. So a local user can't weaken the sandbox by making a trial fail.
sandbox_trial() { systemd-run --quiet --collect --wait "$@" /bin/true >/dev/null 2>&1; }
# shellcheck disable=SC2086 # lists
sandbox_omits() {
  omitted='' init_kept=/run/terraform-provider-etcd.sandbox
  # A guest of OpenVZ may lack systemd's file. Its host has /proc/bc too.
  if [ ! -e /run/systemd/container ] && { [ ! -d /proc/vz ] || [ -d /proc/bc ]; }; then return 0; fi
  if [ -f "$init_kept" ] && read -r omitted <"$init_kept"; then return 0; fi
  init_all='-pExecPaths=/usr -pInaccessiblePaths=/root -pNoExecPaths=/etc -pPrivateDevices=yes -pPrivateTmp=yes -pProtectControlGroups=yes
    -pProtectHome=yes -pProtectHostname=yes -pProtectKernelLogs=yes -pProtectKernelModules=yes -pProtectKernelTunables=yes
    -pProtectProc=invisible -pProtectSystem=strict -pReadWritePaths=/var'
  # These settings filter system calls. For one architecture, as in the units, systemd compiles the filters in a third of the time.
  if ! sandbox_trial -pSystemCallArchitectures=native $init_all; then
    sandbox_trial || return 1
    for init_one in $init_all; do
      sandbox_trial $init_one || if [ $? = 226 ]; then init_one=${init_one#-p}; omitted="${omitted:+$omitted }${init_one%=*}"; fi
    done
  fi
  { echo "$omitted" >"$init_kept"; } 2>/dev/null || true
}
# Gives each service of the provider a drop-in without these settings. Removes the drop-ins that are not needed any more.
fit_sandbox() {
  sandbox_omits || return 0
  init_text='[Service]' init_changed=
  for init_one in $omitted; do
    case $init_one in *Paths) init_off= ;; ProtectProc) init_off=default ;; *) init_off=no ;; esac
    init_text="$init_text
$init_one=$init_off"
  done
  for init_one in /etc/systemd/system/etcd-*.service.d/terraform-sandbox.conf; do
    if [ ! -f "$init_one" ] || { [ -n "$omitted" ] && [ -f "${init_one%.d/*}" ]; }; then continue; fi
    remove_files "$init_one"
    rmdir "${init_one%/*}" 2>/dev/null || true
    init_changed=yes
  done
  for init_one in /etc/systemd/system/etcd-*.service; do
    if [ -z "$omitted" ] || ! grep -qs '^# Managed by Terraform' "$init_one"; then continue; fi
    if [ "$(cat "$init_one.d/terraform-sandbox.conf" 2>/dev/null)" = "$init_text" ]; then continue; fi
    (umask 022; mkdir -p "$init_one.d"; write_text "$init_one.d/terraform-sandbox.conf" "$init_text")
    init_changed=yes
  done
  if [ -n "$init_changed" ]; then systemctl daemon-reload; fi
}
