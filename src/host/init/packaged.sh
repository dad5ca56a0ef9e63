# has_package_of_etcd: whether a package of the system has etcd. A removed package of Debian's counts, since its purge still deletes /var/lib/etcd.
has_package_of_etcd() {
  [ -e /usr/lib/systemd/system/etcd.service ] || [ -e /lib/systemd/system/etcd.service ] || [ -e /var/lib/dpkg/info/etcd-server.postrm ]
}
