# Managed by Terraform (terraform-provider-etcd) for etcd 3.6. Changes made here are overwritten.
name: "b1"
data-dir: "/var/lib/etcd/default"
listen-peer-urls: "http://0.0.0.0:2380"
listen-client-urls: "http://127.0.0.1:2379,http://10.0.0.11:2379"
initial-advertise-peer-urls: "http://b1.main.etcd.internal:2380"
advertise-client-urls: "http://b1.main.etcd.internal:2379"
initial-cluster: "a1=http://203.0.113.11:2380,b1=http://10.0.0.11:2380,c1=http://203.0.113.30:2380"
initial-cluster-state: "existing"
initial-cluster-token: "adopted-e5ca59e49fa75f39"
heartbeat-interval: 100
election-timeout: 1000
feature-gates: "CompactHashCheck=true,InitialCorruptCheck=true"
snapshot-count: 20000
