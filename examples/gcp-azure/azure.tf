provider "azurerm" {
  features {}
}

resource "azurerm_resource_group" "etcd" {
  name     = "etcd"
  location = var.azure_location
}

resource "azurerm_virtual_network" "etcd" {
  name                = "etcd"
  resource_group_name = azurerm_resource_group.etcd.name
  location            = var.azure_location
  address_space       = ["10.0.0.0/16"]
}

resource "azurerm_subnet" "etcd" {
  name                 = "etcd"
  resource_group_name  = azurerm_resource_group.etcd.name
  virtual_network_name = azurerm_virtual_network.etcd.name
  address_prefixes     = ["10.0.0.0/24"]
}

resource "azurerm_public_ip" "etcd" {
  name                = "etcd"
  resource_group_name = azurerm_resource_group.etcd.name
  location            = var.azure_location
  allocation_method   = "Static"
}

resource "azurerm_network_interface" "etcd" {
  name                = "etcd"
  resource_group_name = azurerm_resource_group.etcd.name
  location            = var.azure_location

  ip_configuration {
    name                          = "etcd"
    subnet_id                     = azurerm_subnet.etcd.id
    private_ip_address_allocation = "Dynamic"
    public_ip_address_id          = azurerm_public_ip.etcd.id
  }
}

resource "azurerm_linux_virtual_machine" "etcd" {
  name                  = "etcd"
  resource_group_name   = azurerm_resource_group.etcd.name
  location              = var.azure_location
  size                  = var.azure_size
  network_interface_ids = [azurerm_network_interface.etcd.id]
  admin_username        = "ubuntu"
  custom_data           = base64encode(local.cloud_config["azure"])

  admin_ssh_key {
    username   = "ubuntu"
    public_key = var.public_key
  }

  os_disk {
    caching              = "None"
    storage_account_type = "Premium_LRS"
  }

  source_image_reference {
    publisher = "Canonical"
    offer     = "ubuntu-24_04-lts"
    sku       = "server"
    version   = "latest"
  }

  # A change of any of these arguments would replace the machine, regardless of etcd's quorum.
  lifecycle {
    ignore_changes = [admin_ssh_key, custom_data, source_image_reference]
  }
}

resource "azurerm_network_security_group" "etcd" {
  name                = "etcd"
  resource_group_name = azurerm_resource_group.etcd.name
  location            = var.azure_location

  dynamic "security_rule" {
    for_each = [for flow in local.flows : flow if flow.to == "azure"]
    content {
      name                       = "${security_rule.value.purpose}-from-${security_rule.value.from}"
      priority                   = 100 + security_rule.key
      direction                  = "Inbound"
      access                     = "Allow"
      protocol                   = title(security_rule.value.protocol)
      source_address_prefix      = security_rule.value.source_cidr
      source_port_range          = "*"
      destination_address_prefix = "*"
      destination_port_range     = security_rule.value.port
    }
  }
}

resource "azurerm_subnet_network_security_group_association" "etcd" {
  subnet_id                 = azurerm_subnet.etcd.id
  network_security_group_id = azurerm_network_security_group.etcd.id
}
