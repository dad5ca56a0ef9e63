# Managed by Terraform.
advertise-address: "10.0.0.12"
agent-token-file: "/etc/rancher/k3s/etcd-k3s.agent-token.1c6121e2"
node-external-ip: "203.0.113.12"
node-ip: "10.0.0.12"
node-name: "a2"
tls-san:
- "10.0.0.12"
- "203.0.113.12"
token-file: "/etc/rancher/k3s/etcd-k3s.token"
