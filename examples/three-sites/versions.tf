terraform {
  required_version = ">= 1.11"
  required_providers {
    etcd = {
      source  = "crossnet/etcd"
      version = "~> 0.1"
    }
    aws = {
      source  = "hashicorp/aws"
      version = "~> 5.100"
    }
    hcloud = {
      source  = "hetznercloud/hcloud"
      version = "~> 1.57"
    }
    tls = {
      source  = "hashicorp/tls"
      version = "~> 4.0"
    }
  }
}
