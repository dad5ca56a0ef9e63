# Managed by Terraform.
advertise-address: "10.0.0.11"
agent-token-file: "/etc/rancher/k3s/etcd-k3s.agent-token.1c6121e2"
node-external-ip: "203.0.113.11"
node-ip: "10.0.0.11"
node-name: "a1"
tls-san:
- "10.0.0.11"
- "203.0.113.11"
token-file: "/etc/rancher/k3s/etcd-k3s.token"
