# etcd receives the leader's database into member/snap/tmp*. Answers `arrived` with the size of such a file that was written in the last minute. Given: cluster.
locate_data "$cluster"
tell arrived "$(find "$data/member/snap" -maxdepth 1 -type f -name 'tmp*' -mmin -1 -exec stat -c %s {} + 2>/dev/null | sort -n | tail -n 1)"
