# Alerts for etcd clusters whose members are in different networks. `job` is the name that agent.yml gives to the members.
# etcd:member and etcd:pair come from Terraform (prometheus.tf).
groups:
  - name: etcd
    rules:
      # 0 also if the member's agent sends nothing.
      - record: etcd:member_up
        expr: etcd:member * on (cluster, instance) group_left () max by (cluster, instance) (last_over_time(up{job="etcd"}[2m])) or etcd:member * 0

      - record: etcd:member_healthy
        expr: etcd:member_up * on (cluster, instance) group_left () max by (cluster, instance) (etcd_server_has_leader{job="etcd"}) or etcd:member * 0

      # How many more members may fail. Below 0 the cluster has no quorum.
      - record: etcd:quorum_margin
        expr: |
          sum by (cluster) (etcd:member_healthy)
          - floor(count by (cluster) (etcd:member) / 2) - 1

      # How many more members may fail after the loss of a whole network.
      - record: etcd:quorum_margin_without_network
        expr: |
          etcd:quorum_margin - on (cluster) group_right ()
          sum by (cluster, network) (etcd:member_healthy)

      # etcd has no value for a peer that it never reached, and keeps a value for a peer that was removed.
      - record: etcd:pair_connected
        expr: |
          max by (cluster, instance, peer) (etcd_network_active_peers{job="etcd"} * on (cluster, instance, Remote) group_left (peer) etcd:pair or etcd:pair * 0)
          and on (cluster, instance) etcd:member_up == 1

      - record: etcd:pair_round_trip_seconds
        expr: |
          max by (cluster, instance, peer) (
            etcd:pair * on (cluster, instance, To) group_left () (
              sum by (cluster, instance, To) (rate(etcd_network_peer_round_trip_time_seconds_sum{job="etcd"}[10m]))
              / sum by (cluster, instance, To) (rate(etcd_network_peer_round_trip_time_seconds_count{job="etcd"}[10m]))
            )
          )

      - record: etcd:snapshot_age_seconds
        expr: time() - etcd_snapshot_timestamp_seconds{job="etcd-node"} and etcd_snapshot_scheduled{job="etcd-node"}

      - alert: EtcdMemberDown
        expr: etcd:member_up == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "etcd on {{ $labels.instance }} does not answer"
          description: "Check the machine, and run `terraform plan`. The plan's warnings say what is wrong with the cluster."

      # As many members as a quorum needs, and none more. The next failure stops all writes.
      - alert: EtcdToleratesNoFailure
        expr: etcd:quorum_margin == 0 and count by (cluster) (etcd:member) > 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The etcd cluster {{ $labels.cluster }} loses quorum if one more member fails"
          description: "Bring back the members that don't respond. If a server is gone for good, replace it."

      - alert: EtcdNoLeader
        expr: etcd_server_has_leader{job="etcd"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "etcd on {{ $labels.instance }} knows no leader"
          description: "This member can't accept writes. If this alert fires for all members, the cluster has lost quorum. Otherwise a route may be broken: terraform plan says where to move the leader."

      # etcd's answers to writes while the alarm NOSPACE or CORRUPT is raised, or while it is overloaded.
      - alert: EtcdRefusesWrites
        expr: |
          sum by (cluster, grpc_code) (rate(grpc_server_handled_total{
            job="etcd", grpc_method=~"Put|Txn|DeleteRange|LeaseGrant", grpc_code=~"ResourceExhausted|DataLoss"
          }[2m])) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The etcd cluster {{ $labels.cluster }} refuses writes ({{ $labels.grpc_code }})"
          description: "Run `etcdctl-<cluster> alarm list` on a server, or `terraform plan`, which says what to do."

      # The member may well know a leader, and serve reads.
      - alert: EtcdWritesStuck
        expr: rate(etcd_server_proposals_failed_total{job="etcd"}[2m]) > 0 and changes(etcd_server_proposals_applied_total{job="etcd"}[2m]) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Writes on {{ $labels.instance }} fail, and none is applied"
          description: "See 'Reads pass, but writes time out' in the guide 'Troubleshooting'."

      # One direction of a pair. The cluster may look healthy for as long as all other connections hold.
      - alert: EtcdPeerLost
        expr: etcd:pair_connected == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "etcd on {{ $labels.instance }} has no connection to {{ $labels.peer }}"
          description: "`etcd_cluster_status` shows both directions of each pair, and the address that is dialled."

      # Elections come from round trips near the election timeout, from lost packets, and from slow disks.
      - alert: EtcdManyElections
        expr: max by (cluster) (increase(etcd_server_leader_changes_seen_total{job="etcd"}[1h])) > 4
        labels:
          severity: warning
        annotations:
          summary: "The etcd cluster {{ $labels.cluster }} changes its leader again and again"
          description: "Compare the round trips with `election_timeout` of `etcd_cluster`."

      # etcd's probes measure about twice the round trip of the network.
      - alert: EtcdFarPeer
        expr: etcd:pair_round_trip_seconds > 0.6
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "etcd's probe from {{ $labels.instance }} to {{ $labels.peer }} takes {{ $value | humanizeDuration }}"
          description: "Writes are delayed by this round trip if the leader needs this member for its quorum."

      - alert: EtcdSlowDisk
        expr: histogram_quantile(0.9, sum by (cluster, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd"}[10m]))) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Synchronous writes on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          description: "etcd needs disk writes of 10 ms or less. From 100 ms on, the leader may lose the leadership."

      - alert: EtcdDatabaseNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job="etcd"} / etcd_server_quota_backend_bytes{job="etcd"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The database of etcd on {{ $labels.instance }} has used {{ $value | humanizePercentage }} of its quota"
          description: "At the quota the cluster refuses writes. Compact and defragment: see the guide 'Repair a full or corrupt database'."

      # Any disk of a member's server, since `data_dir` may be anywhere.
      - alert: EtcdDiskFills
        expr: |
          node_filesystem_avail_bytes{job="etcd-node", mountpoint!~"/(boot|dev|run|snap|sys)(/.*)?"} / node_filesystem_size_bytes < 0.15
          and node_filesystem_readonly == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} of its space left"
          description: "etcd exits when the disk of its data is full. Free space there, for example by deleting data that was moved aside."

      - alert: EtcdNoQuorum
        expr: etcd:quorum_margin < 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Too few members of the etcd cluster {{ $labels.cluster }} are known to be healthy"
          description: "Bring the members back. If most are gone for good, see the guide 'Disaster recovery'."

      # Does not fire for a network that the cluster needs even if all members are healthy.
      - alert: EtcdNeedsNetwork
        expr: |
          etcd:quorum_margin_without_network < 0 and on (cluster) etcd:quorum_margin >= 0
          and 2 * count by (cluster, network) (etcd:member) < on (cluster) group_left () count by (cluster) (etcd:member)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The etcd cluster {{ $labels.cluster }} no longer tolerates the loss of the network {{ $labels.network }}"
          description: "Bring the members of the other networks back."

      - alert: EtcdCertificateExpires
        expr: min by (etcd_cluster, instance) (etcd_certificate_expiry_timestamp_seconds{job="etcd-node"}) - time() < 30 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A certificate of etcd on {{ $labels.instance }} expires within 30 days"
          description: "Run `terraform apply`. If the CA expires too, the plan says how to rotate the CA."

      # For any schedule. A run counts from its start, so allow for the time that a snapshot and its upload take.
      - alert: EtcdSnapshotsMissed
        expr: etcd_snapshot_attempts{job="etcd-node"} >= 2 and etcd_snapshot_scheduled
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has missed {{ $value }} snapshots in a row ({{ $labels.place }})"
          description: "`etcd_cluster_status` has the reason."

      # Also fires if no run begins at all. Raise the age if you take snapshots less often than daily.
      - alert: EtcdSnapshotOld
        expr: etcd:snapshot_age_seconds > 25 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The newest snapshot of {{ $labels.instance }} ({{ $labels.place }}) is {{ $value | humanizeDuration }} old"
          description: "`etcd_cluster_status` has the reason."

      - alert: EtcdNoSnapshot
        expr: etcd_snapshot_scheduled{job="etcd-node"} unless etcd_snapshot_timestamp_seconds{job="etcd-node"}
        for: 25h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has stored no snapshot yet ({{ $labels.place }})"
          description: "`etcd_cluster_status` has the reason."

      - alert: EtcdNotWatched
        expr: |
          last_over_time(up{job="etcd"}[2m]) == 1
          unless on (cluster, instance) (etcd:member and on (cluster, instance) node_textfile_mtime_seconds{file=~".*[.]member[.]prom"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Some alerts for etcd on {{ $labels.instance }} can't fire"
          description: "Write etcd-members.rules.json again, and check that the node exporter reads /var/lib/etcd-metrics."
