# What a delete needs to know before it revokes. Changes nothing. Given: cluster.
etc=/etc/etcd/$cluster
# The sums come first, so that they can't vouch for contents that are older.
tell serials-sum "$(sum_if_there "$etc/revoked")"
tell list-sum "$(sum_if_there "$etc/pki/revoked.crl")"
tell settings-sum "$(sum_if_there "$etc/revocation-settings")"
tell_revocations "$etc"
tell_file settings "$etc/revocation-settings"
tell_pem client-ca "$etc/pki/client-ca.crt"
tell_file config "$etc/etcd.yaml"
# A mark for connections that stayed open says nothing about the list.
if [ -f "$etc/restart-pending" ] && ! grep -qx clients "$etc/restart-pending"; then tell restart-pending yes; fi
if grep -qs '^listen-client-http-urls:' "$etc/etcd.yaml"; then tell version-with-http-urls "$(version_of "$(unit_program "etcd-$cluster.service")")"; fi
