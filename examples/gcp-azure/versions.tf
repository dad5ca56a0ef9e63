terraform {
  required_version = ">= 1.11"
  required_providers {
    etcd = {
      source  = "crossnet/etcd"
      version = "~> 0.1"
    }
    google = {
      source  = "hashicorp/google"
      version = "~> 7.33"
    }
    azurerm = {
      source  = "hashicorp/azurerm"
      version = "~> 4.74"
    }
    tls = {
      source  = "hashicorp/tls"
      version = "~> 4.0"
    }
  }
}
