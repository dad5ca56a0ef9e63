resource "etcd_client_certificate" "apiserver" {
  cluster     = etcd_cluster.main
  common_name = "kube-apiserver"

  # An API server needs this certificate, so it starts after the members.
  depends_on = [etcd_member.this]
}

locals {
  # An API server connects to the members of its own network by private address, and to all other members by public address.
  endpoints = etcd_cluster.main.endpoints.by_network

  ca_file   = "/etc/kubernetes/pki/etcd/ca.crt"
  cert_file = "/etc/kubernetes/pki/apiserver-etcd-client.crt"
  key_file  = "/etc/kubernetes/pki/apiserver-etcd-client.key"
}

output "files" {
  description = "The files that each API server needs, by path."
  sensitive   = true
  value = {
    (local.ca_file)   = etcd_client_certificate.apiserver.ca_pem
    (local.cert_file) = etcd_client_certificate.apiserver.certificate_pem
    (local.key_file)  = etcd_client_certificate.apiserver.private_key_pem
  }
}

output "apiserver_flags" {
  description = "The flags of kube-apiserver, by the network that it runs in."
  value = { for network, urls in local.endpoints :
    network => "--etcd-servers=${join(",", urls)} --etcd-cafile=${local.ca_file} --etcd-certfile=${local.cert_file} --etcd-keyfile=${local.key_file}"
  }
}

output "kubeadm_configuration" {
  description = "The configuration for `kubeadm init --config`, by the network of the control plane."
  value = { for network, urls in local.endpoints : network => yamlencode({
    apiVersion = "kubeadm.k8s.io/v1beta4"
    kind       = "ClusterConfiguration"
    etcd       = { external = { endpoints = urls, caFile = local.ca_file, certFile = local.cert_file, keyFile = local.key_file } }
  }) }
}
