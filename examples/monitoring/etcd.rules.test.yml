# promtool test rules etcd.rules.test.yml
rule_files:
  - etcd.rules.yml
evaluation_interval: 1m

tests:
  # Nothing is wrong. One member was removed earlier.
  - interval: 1m
    input_series:
      - series: 'etcd:member{cluster="main", instance="a1", network="a"}'
        values: "1x120"
      - series: 'etcd:member{cluster="main", instance="b1", network="b"}'
        values: "1x120"
      - series: 'etcd:member{cluster="main", instance="c1", network="c"}'
        values: "1x120"
      - series: 'etcd:pair{cluster="main", instance="a1", peer="c1", Remote="c", To="c"}'
        values: "1x120"
      - series: 'etcd_server_has_leader{job="etcd", cluster="main", instance="b1"}'
        values: "1x120"
      - series: 'etcd_server_has_leader{job="etcd", cluster="main", instance="c1"}'
        values: "1x120"
      - series: 'etcd_network_active_peers{job="etcd", cluster="main", instance="a1", Remote="removed"}'
        values: "0x120"
      - series: 'up{job="etcd", cluster="main", instance="a1"}'
        values: "1x120"
      - series: 'up{job="etcd", cluster="main", instance="b1"}'
        values: "1x120"
      - series: 'up{job="etcd", cluster="main", instance="c1"}'
        values: "1x120"
      - series: 'etcd_server_has_leader{job="etcd", cluster="main", instance="a1"}'
        values: "1x120"
      - series: 'etcd_network_active_peers{job="etcd", cluster="main", instance="a1", Remote="c"}'
        values: "1x120"
      - series: 'etcd_server_leader_changes_seen_total{job="etcd", cluster="main", instance="a1"}'
        values: "1x120"
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", cluster="main", instance="a1"}'
        values: "100x120"
      - series: 'etcd_server_quota_backend_bytes{job="etcd", cluster="main", instance="a1"}'
        values: "2000x120"
    alert_rule_test:
      - { eval_time: 2h, alertname: EtcdMemberDown }
      - { eval_time: 2h, alertname: EtcdToleratesNoFailure }
      - { eval_time: 2h, alertname: EtcdNoLeader }
      - { eval_time: 2h, alertname: EtcdNoQuorum }
      - { eval_time: 2h, alertname: EtcdNeedsNetwork }
      - { eval_time: 2h, alertname: EtcdPeerLost }
      - { eval_time: 2h, alertname: EtcdManyElections }
      - { eval_time: 2h, alertname: EtcdDatabaseNearlyFull }

  # One of three is down, the others have lost it, and their database is nearly full. Its agent is lost with it.
  - interval: 1m
    input_series:
      - series: 'etcd:member{cluster="main", instance="a1", network="a"}'
        values: "1x120"
      - series: 'etcd:member{cluster="main", instance="b1", network="b"}'
        values: "1x120"
      - series: 'etcd:member{cluster="main", instance="c1", network="c"}'
        values: "1x120"
      - series: 'etcd:pair{cluster="main", instance="a1", peer="c1", Remote="c", To="c"}'
        values: "1x120"
      - series: 'etcd_server_has_leader{job="etcd", cluster="main", instance="a1"}'
        values: "1x120"
      - series: 'etcd_server_has_leader{job="etcd", cluster="main", instance="b1"}'
        values: "1x120"
      - series: 'up{job="etcd", cluster="main", instance="a1"}'
        values: "1x30"
      - series: 'up{job="etcd", cluster="main", instance="b1"}'
        values: "1x30"
      - series: 'up{job="etcd", cluster="main", instance="c1"}'
        values: "1x5"
      - series: 'etcd_network_active_peers{job="etcd", cluster="main", instance="a1", Remote="c"}'
        values: "1x5 0x25"
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", cluster="main", instance="a1"}'
        values: "1800x30"
      - series: 'etcd_server_quota_backend_bytes{job="etcd", cluster="main", instance="a1"}'
        values: "2000x30"
    alert_rule_test:
      - eval_time: 20m
        alertname: EtcdMemberDown
        exp_alerts:
          - exp_labels: { severity: warning, cluster: main, instance: c1, network: c }
            exp_annotations:
              summary: "etcd on c1 does not answer"
              description: "Check the machine, and run `terraform plan`. The plan's warnings say what is wrong with the cluster."
      - eval_time: 20m
        alertname: EtcdToleratesNoFailure
        exp_alerts:
          - exp_labels: { severity: critical, cluster: main }
            exp_annotations:
              summary: "The etcd cluster main loses quorum if one more member fails"
              description: "Bring back the members that don't respond. If a server is gone for good, replace it."
      - eval_time: 20m
        alertname: EtcdPeerLost
        exp_alerts:
          - exp_labels: { severity: warning, cluster: main, instance: a1, peer: c1 }
            exp_annotations:
              summary: "etcd on a1 has no connection to c1"
              description: "`etcd_cluster_status` shows both directions of each pair, and the address that is dialled."
      - eval_time: 20m
        alertname: EtcdDatabaseNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, job: etcd, cluster: main, instance: a1 }
            exp_annotations:
              summary: "The database of etcd on a1 has used 90% of its quota"
              description: "At the quota the cluster refuses writes. Compact and defragment: see the guide 'Repair a full or corrupt database'."

  # The quorum is gone.
  - interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="etcd", cluster="main", instance="a1"}'
        values: "1x5 0x25"
    alert_rule_test:
      - eval_time: 10m
        alertname: EtcdNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: etcd, cluster: main, instance: a1 }
            exp_annotations:
              summary: "etcd on a1 knows no leader"
              description: "This member can't accept writes. If this alert fires for all members, the cluster has lost quorum. Otherwise a route may be broken: terraform plan says where to move the leader."

  # A line and a disk that are too slow, and elections that come of it.
  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="etcd", cluster="main", instance="a1"}'
        values: "0+1x90"
      - series: 'etcd:pair{cluster="main", instance="a1", peer="c1", Remote="c", To="c"}'
        values: "1x120"
      - series: 'etcd_network_peer_round_trip_time_seconds_sum{job="etcd", cluster="main", instance="a1", To="c"}'
        values: "0+1x90"
      - series: 'etcd_network_peer_round_trip_time_seconds_count{job="etcd", cluster="main", instance="a1", To="c"}'
        values: "0+1x90"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", cluster="main", instance="a1", le="0.128"}'
        values: "0x90"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", cluster="main", instance="a1", le="0.256"}'
        values: "0+10x90"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", cluster="main", instance="a1", le="+Inf"}'
        values: "0+10x90"
    alert_rule_test:
      - eval_time: 80m
        alertname: EtcdManyElections
        exp_alerts:
          - exp_labels: { severity: warning, cluster: main }
            exp_annotations:
              summary: "The etcd cluster main changes its leader again and again"
              description: "Compare the round trips with `election_timeout` of `etcd_cluster`."
      - eval_time: 80m
        alertname: EtcdFarPeer
        exp_alerts:
          - exp_labels: { severity: warning, cluster: main, instance: a1, peer: c1 }
            exp_annotations:
              summary: "etcd's probe from a1 to c1 takes 1s"
              description: "Writes are delayed by this round trip if the leader needs this member for its quorum."
      - eval_time: 80m
        alertname: EtcdSlowDisk
        exp_alerts:
          - exp_labels: { severity: warning, cluster: main, instance: a1 }
            exp_annotations:
              summary: "Synchronous writes on a1 take 243.2ms"
              description: "etcd needs disk writes of 10 ms or less. From 100 ms on, the leader may lose the leadership."

  # The only snapshot is from the start, and the certificate expires 31 days after the start.
  - interval: 4m
    input_series:
      - series: 'etcd_certificate_expiry_timestamp_seconds{job="etcd-node", etcd_cluster="main", instance="a1"}'
        values: "2678400x400"
      - series: 'etcd_snapshot_scheduled{job="etcd-node", etcd_cluster="main", instance="a1", place="bucket"}'
        values: "1x400"
      - series: 'etcd_snapshot_timestamp_seconds{job="etcd-node", etcd_cluster="main", instance="a1", place="bucket"}'
        values: "0x400"
    promql_expr_test:
      - { eval_time: 23h, expr: ALERTS }
      - eval_time: 26h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdCertificateExpires"}', value: 1 }
          - { labels: '{alertname="EtcdSnapshotOld"}', value: 1 }

  # Hourly copies fail from the first hour on, and a disk fills. A small boot partition is always nearly full.
  - interval: 1m
    input_series:
      - series: 'etcd_snapshot_scheduled{job="etcd-node", etcd_cluster="main", instance="a1", place="bucket"}'
        values: "1x150"
      - series: 'etcd_snapshot_attempts{job="etcd-node", etcd_cluster="main", instance="a1", place="bucket"}'
        values: "0x59 1x59 2x30"
      - series: 'node_filesystem_avail_bytes{job="etcd-node", instance="a1", mountpoint="/var/lib/etcd"}'
        values: "135-1x135 0x15"
      - series: 'node_filesystem_size_bytes{job="etcd-node", instance="a1", mountpoint="/var/lib/etcd"}'
        values: "150x150"
      - series: 'node_filesystem_readonly{job="etcd-node", instance="a1", mountpoint="/var/lib/etcd"}'
        values: "0x150"
      - series: 'node_filesystem_avail_bytes{job="etcd-node", instance="a1", mountpoint="/boot"}'
        values: "1x150"
      - series: 'node_filesystem_size_bytes{job="etcd-node", instance="a1", mountpoint="/boot"}'
        values: "150x150"
      - series: 'node_filesystem_readonly{job="etcd-node", instance="a1", mountpoint="/boot"}'
        values: "0x150"
    promql_expr_test:
      - { eval_time: 110m, expr: 'ALERTS{alertname!="EtcdNoSnapshot"}' }
      - eval_time: 135m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdDiskFills"}', value: 1 }
          - { labels: '{alertname="EtcdSnapshotsMissed"}', value: 1 }
