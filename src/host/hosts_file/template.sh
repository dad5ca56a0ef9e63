# edit_templates BEGIN_MARK END_MARK BLOCK: with manage_etc_hosts, cloud-init writes /etc/hosts from a template at each boot. Puts the block there too,
# or takes it out. The guard restores the block anyway, so a failure is no error. Needs edit_hosts and host/privilege.sh.
edit_templates() {
  if [ ! -d /etc/cloud/templates ]; then return 0; fi
  systems=
  if grep -qsiE "^manage_etc_hosts: *[\"']?(true|template)" /etc/cloud/cloud.cfg /etc/cloud/cloud.cfg.d/*.cfg; then
    systems=$(sed -n 's/^ID\(_LIKE\)*=//p' /etc/os-release | sed 's/rhel/redhat/; s/fedora/redhat/')
  fi
  for template in /etc/cloud/templates/hosts.*.tmpl; do
    system=${template#*hosts.}
    case $systems in
      *"${system%.tmpl}"*) ;;
      *) grep -qsF "$template" /etc/hosts || grep -qsxF "$1" "$template" || continue ;;
    esac
    if [ -f "$template" ] && [ -z "$(others_write "$template")" ]; then edit_hosts "$template" "$@" >/dev/null || true; fi
  done
}
