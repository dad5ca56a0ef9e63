//! The description of a lab: sites, hosts, and how they are reached. Pure data, kept as JSON beside a lab that is up.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::Lab;

/// A private network behind a NAT router.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Site {
    /// A short name, in capitals by custom.
    pub name: String,
    /// The router's private address: the hosts' gateway.
    pub gateway: Ipv4Addr,
    /// The prefix length of the private range.
    pub prefix_length: u8,
    /// The router's own public address.
    pub public: Ipv4Addr,
}

impl Site {
    /// A site `name` whose router has the private address `gateway` in a range of `prefix_length` bits and the address
    /// `public`.
    pub fn new(name: &str, gateway: impl Into<Ipv4Addr>, prefix_length: u8, public: impl Into<Ipv4Addr>) -> Self {
        Self { name: name.into(), gateway: gateway.into(), prefix_length, public: public.into() }
    }
}

/// How a host is reached from outside its site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublicAccess {
    None,
    /// The host has its own public address, which the router translates one to one.
    OneToOne(Ipv4Addr),
    /// The host has a public address on a second interface, which has the default route. The site drops packets with
    /// another source on both interfaces.
    OnInterface(Ipv4Addr),
    /// The router forwards ports of its own public address to the host: pairs of public and private port.
    Forwarded(Vec<(u16, u16)>),
}

/// The program that runs as process 1 of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Init {
    Systemd,
    /// System V's init, which starts OpenRC.
    OpenRc,
    /// sshd and nothing else: a host without a service manager.
    SshOnly,
}

/// The Linux release of a host, with its programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum System {
    /// Debian 12.
    #[default]
    Debian12,
    /// Debian 11, with systemd 247 and OpenSSH 8.4.
    Debian11,
    /// Debian 12 with firewalld and iptables-persistent.
    Firewalls,
    /// Debian 13 with what Ubuntu's servers have: ufw, systemd-resolved and fail2ban.
    LikeUbuntu,
    /// Debian 13.
    Debian13,
    /// Debian 13 with its core utilities in Rust, version 0.0.30.
    Debian13Uutils,
    /// Debian's next release as it is today, with sudo and the core utilities in Rust, as Ubuntu has them from 25.10
    /// on.
    DebianNext,
    /// Debian 12 with cloud-init, which writes `/etc/hosts` at each boot.
    CloudInit,
    /// Debian 12 with OpenRC in place of systemd.
    OpenRc,
    /// Debian 12 in a virtual machine, with its own kernel and disk.
    Vm,
    /// A Debian 12 virtual machine with SELinux enforcing.
    VmWithSelinux,
}

impl System {
    pub(crate) fn is_vm(self) -> bool {
        matches!(self, Self::Vm | Self::VmWithSelinux)
    }
}

/// The file system of a host's own disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSystem {
    /// ext4 flushes a file that is renamed over another one, which hides some missing syncs.
    Ext4,
    Xfs,
}

/// How a site treats packets from inside to one of its own public addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hairpin {
    /// Hairpin packets arrive, with the router's address as their source.
    #[default]
    Router,
    /// Hairpin packets arrive, with the sender's public address as their source, as in many clouds.
    Public,
    /// Hairpin packets are dropped, as by many routers of homes and offices.
    Dropped,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostSpec {
    /// The host's name in the lab, which is also its hostname.
    pub name: String,
    pub site: String,
    pub private: Ipv4Addr,
    /// How the host is reached from outside its site.
    pub public: PublicAccess,
    pub init: Init,
    /// The source address of the host's outgoing connections, if it differs from the address that the host is reached
    /// at.
    pub egress: Option<Ipv4Addr>,
    #[serde(default)]
    pub system: System,
    /// The file system of the host's own disk, on which a power cut loses what was not synced. With `None`, a power cut
    /// loses nothing.
    #[serde(default)]
    pub disk: Option<FileSystem>,
}

impl HostSpec {
    /// A host with systemd that can't be reached from outside its site.
    pub fn new(name: &str, site: &str, private: impl Into<Ipv4Addr>) -> Self {
        Self {
            name: name.into(),
            site: site.into(),
            private: private.into(),
            public: PublicAccess::None,
            init: Init::Systemd,
            egress: None,
            system: System::default(),
            disk: None,
        }
    }

    /// Gives the host its own public address, which the router translates one to one.
    pub fn one_to_one(mut self, public: impl Into<Ipv4Addr>) -> Self {
        self.public = PublicAccess::OneToOne(public.into());
        self
    }

    /// Forwards `(public, private)` ports of the router's address to the host.
    pub fn forwarded(mut self, ports: &[(u16, u16)]) -> Self {
        self.public = PublicAccess::Forwarded(ports.to_vec());
        self
    }

    /// Makes the host run only sshd, without systemd.
    pub fn ssh_only(mut self) -> Self {
        self.init = Init::SshOnly;
        self
    }
}

/// The description of a lab, which is also its builder: its sites, hosts and network options.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LabSpec {
    pub(crate) prefix: String,
    pub(crate) sites: Vec<Site>,
    pub(crate) hosts: Vec<HostSpec>,
    pub(crate) hairpin: Hairpin,
    #[serde(default)]
    pub(crate) dual_stack: bool,
}

/// The addresses that a host has beside its IPv4 ones. There is no NAT between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ipv6Addresses {
    /// The host's private address, which is unique only within its site: every site uses fd00::/64.
    pub private: Ipv6Addr,
    /// The host's public address, which is reachable from every site.
    pub public: Ipv6Addr,
}

impl LabSpec {
    /// Creates a specification without sites or hosts. `prefix` distinguishes labs that are up at the same time, and
    /// may have lowercase letters, digits and dashes.
    pub fn new(prefix: &str) -> Self {
        Self {
            prefix: prefix.into(),
            sites: Vec::new(),
            hosts: Vec::new(),
            hairpin: Hairpin::default(),
            dual_stack: false,
        }
    }

    /// The lab that most tests use, and the quickstart too. Sites A and B both use 10.0.0.0/24, and `a1` and `b1` even
    /// have the same private address; site C has one public address, of which three ports lead to `c1`.
    pub fn standard(prefix: &str) -> Self {
        Self::new(prefix)
            .with_site(Site::new("A", [10, 0, 0, 1], 24, [203, 0, 113, 10]))
            .with_site(Site::new("B", [10, 0, 0, 1], 24, [203, 0, 113, 20]))
            .with_site(Site::new("C", [192, 168, 7, 1], 24, [203, 0, 113, 30]))
            .with_host(HostSpec::new("a1", "A", [10, 0, 0, 11]).one_to_one([203, 0, 113, 11]))
            .with_host(HostSpec::new("a2", "A", [10, 0, 0, 12]).one_to_one([203, 0, 113, 12]))
            .with_host(HostSpec::new("b1", "B", [10, 0, 0, 11]).one_to_one([203, 0, 113, 21]))
            .with_host(HostSpec::new("b2", "B", [10, 0, 0, 12]).one_to_one([203, 0, 113, 22]))
            .with_host(HostSpec::new("c1", "C", [192, 168, 7, 31]).forwarded(&[
                (22, 22),
                (2379, 2379),
                (2380, 2380),
                (6443, 6443),
            ]))
    }

    pub fn with_site(mut self, site: Site) -> Self {
        self.sites.push(site);
        self
    }

    pub fn with_host(mut self, host: HostSpec) -> Self {
        self.hosts.push(host);
        self
    }

    /// Keeps only these hosts (the sites stay): a smaller lab is up sooner.
    pub fn only_hosts(mut self, names: &[&str]) -> Self {
        self.hosts.retain(|host| names.contains(&host.name.as_str()));
        self
    }

    pub fn with_system(mut self, name: &str, system: System) -> Self {
        for host in self.hosts.iter_mut().filter(|host| host.name == name) {
            host.system = system;
            if system == System::OpenRc {
                host.init = Init::OpenRc;
            }
        }
        self
    }

    pub fn with_system_on_all(self, system: System) -> Self {
        let hosts = self.hosts.clone();
        hosts.iter().fold(self, |lab, host| lab.with_system(&host.name, system))
    }

    /// Moves the public addresses of these hosts from their routers to an interface `eth1`, as at Hetzner and
    /// DigitalOcean.
    pub fn with_public_interfaces(mut self, names: &[&str]) -> Self {
        for host in self.hosts.iter_mut().filter(|host| names.contains(&host.name.as_str())) {
            if let PublicAccess::OneToOne(address) = host.public {
                host.public = PublicAccess::OnInterface(address);
            }
        }
        self
    }

    /// Gives the host a disk of its own. A power cut then loses what was not synced.
    pub fn with_disk(mut self, name: &str, file_system: FileSystem) -> Self {
        for host in self.hosts.iter_mut().filter(|host| host.name == name) {
            host.disk = Some(file_system);
        }
        self
    }

    /// Gives every host a disk of its own.
    pub fn with_disk_on_all(self, file_system: FileSystem) -> Self {
        let hosts = self.hosts.clone();
        hosts.iter().fold(self, |lab, host| lab.with_disk(&host.name, file_system))
    }

    /// Gives IPv6 addresses to everything, beside those of IPv4.
    pub fn dual_stack(mut self) -> Self {
        self.dual_stack = true;
        self
    }

    /// The site's range of public addresses, a /64: 2001:db8:N::, N being the site's place among the sites.
    pub(crate) fn ipv6_range(&self, site: &Site) -> Option<Ipv6Addr> {
        let place = self.sites.iter().position(|other| other.name == site.name)?;
        let number = u16::try_from(place + 1).ok()?;
        self.dual_stack.then(|| Ipv6Addr::new(0x2001, 0xdb8, number, 0, 0, 0, 0, 0))
    }

    /// The host's IPv6 addresses. They end as its private IPv4 address does, so hosts of two sites may have the same
    /// private one.
    pub(crate) fn ipv6(&self, host: &HostSpec) -> Option<Ipv6Addresses> {
        let range = self.ipv6_range(self.site_named(&host.site).ok()?)?;
        let number = u128::from(host.private.octets()[3]);
        let local = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0);
        Some(Ipv6Addresses {
            private: Ipv6Addr::from(u128::from(local) | number),
            public: Ipv6Addr::from(u128::from(range) | number),
        })
    }

    /// Chooses how a site's own public addresses behave inside it.
    pub fn hairpin(mut self, hairpin: Hairpin) -> Self {
        self.hairpin = hairpin;
        self
    }

    /// Starts the lab and waits until every host has booted.
    ///
    /// # Errors
    /// When this process isn't root, a program is missing, the lab is up already, or a host doesn't come up in 30
    /// seconds.
    pub fn start(self) -> Result<Lab> {
        self.validate()?;
        Lab::start(self)
    }

    /// The name of the host's site.
    ///
    /// # Errors
    /// When there is no such host.
    pub fn site_of(&self, host: &str) -> Result<String> {
        Ok(self.host_named(host)?.site.clone())
    }

    pub(crate) fn host_named(&self, name: &str) -> Result<&HostSpec> {
        match self.hosts.iter().find(|host| host.name == name) {
            Some(host) => Ok(host),
            None => bail!("the lab {} has no host {name}", self.prefix),
        }
    }

    pub(crate) fn site_named(&self, name: &str) -> Result<&Site> {
        match self.sites.iter().find(|site| site.name == name) {
            Some(site) => Ok(site),
            None => bail!("the lab {} has no site {name}", self.prefix),
        }
    }

    /// The public address by which `host` is reached, if any.
    pub(crate) fn public_address(&self, host: &HostSpec) -> Option<Ipv4Addr> {
        match host.public {
            PublicAccess::None => None,
            PublicAccess::OneToOne(address) | PublicAccess::OnInterface(address) => Some(address),
            PublicAccess::Forwarded(_) => self.sites.iter().find(|site| site.name == host.site).map(|site| site.public),
        }
    }

    /// Every public IPv4 address that packets of `site` may come from or go to.
    pub(crate) fn site_ipv4_addresses(&self, site: &Site) -> Vec<Ipv4Addr> {
        let mut all = vec![site.public];
        for host in self.hosts.iter().filter(|host| host.site == site.name) {
            if let PublicAccess::OneToOne(address) | PublicAccess::OnInterface(address) = host.public {
                all.push(address);
            }
            all.extend(host.egress);
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Every public IPv4 and IPv6 address that packets of `site` may come from or go to.
    pub(crate) fn site_addresses(&self, site: &Site) -> Vec<IpAddr> {
        let hosts = self.hosts.iter().filter(|host| host.site == site.name);
        let six = hosts.filter_map(|host| Some(IpAddr::V6(self.ipv6(host)?.public)));
        self.site_ipv4_addresses(site).into_iter().map(IpAddr::V4).chain(six).collect()
    }

    fn validate(&self) -> Result<()> {
        let plain = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        };
        ensure!(
            plain(&self.prefix) && self.prefix.len() <= 24,
            "prefix {:?}: up to 24 small letters, digits and dashes",
            self.prefix
        );
        for host in &self.hosts {
            // 15 bytes is the longest name of a network interface, and l- is before the host's name.
            ensure!(
                plain(&host.name) && host.name.len() <= 12,
                "host {:?}: up to 12 small letters, digits and dashes",
                host.name
            );
            self.site_named(&host.site)?;
            ensure!(
                self.hosts.iter().filter(|other| other.name == host.name).count() == 1,
                "two hosts named {}",
                host.name
            );
        }
        for site in &self.sites {
            ensure!(
                plain(&site.name.to_lowercase()) && site.name.len() <= 10,
                "site {:?}: up to 10 letters, digits and dashes",
                site.name
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standard_lab_is_valid_and_has_overlapping_private_ranges() {
        let lab = LabSpec::standard("t");
        lab.validate().unwrap();
        assert_eq!(lab.host_named("a1").unwrap().private, lab.host_named("b1").unwrap().private);
        let c1 = lab.host_named("c1").unwrap();
        assert_eq!(lab.public_address(c1), Some(Ipv4Addr::new(203, 0, 113, 30)));
    }

    #[test]
    fn a_bad_lab_is_refused_with_a_reason() {
        let twice = LabSpec::standard("t").with_host(HostSpec::new("a1", "A", [10, 0, 0, 13]));
        assert_eq!(twice.validate().unwrap_err().to_string(), "two hosts named a1");
        let nowhere = LabSpec::standard("t").with_host(HostSpec::new("d1", "D", [10, 0, 0, 13]));
        assert_eq!(nowhere.validate().unwrap_err().to_string(), "the lab t has no site D");
    }
}
