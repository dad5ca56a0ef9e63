//! A bootstrapped cluster and its Terraform directory, with which most scenarios begin.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::outside::{eventually, hosts_block, member_list, one_cluster};
use crate::harness::terraform::Terraform;
use crate::harness::views::every_view_is_its_own;

/// The etcd that runs.
pub(crate) const VERSION: &str = CHOSEN;

/// A cluster that grows and shrinks.
pub(crate) struct Scene<'a> {
    pub lab: &'a Lab,
    pub terraform: Terraform<'a>,
    /// The ID that it was founded with.
    pub cluster: u64,
    /// Where members are.
    pub hosts: Vec<&'a str>,
}

impl<'a> Scene<'a> {
    /// Founds a cluster on these hosts.
    pub(crate) fn bootstrap(lab: &'a Lab, hosts: &[&'a str]) -> Result<Self> {
        Self::bootstrap_with_version(lab, hosts, VERSION)
    }

    /// Founds a cluster of this version of etcd on these hosts.
    pub(crate) fn bootstrap_with_version(lab: &'a Lab, hosts: &[&'a str], version: &str) -> Result<Self> {
        Self::bootstrap_with_config(lab, hosts, &Configuration::new(lab, hosts, version)?)
    }

    /// Founds the cluster of this configuration on these hosts.
    pub(crate) fn bootstrap_with_config(
        lab: &'a Lab,
        hosts: &[&'a str],
        configuration: &Configuration,
    ) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.configure(&configuration.render())?;
        terraform.apply()?;
        Ok(Self {
            cluster: one_cluster(lab, hosts)?,
            hosts: hosts.to_vec(),
            lab,
            terraform,
        })
    }

    /// Another working directory for a cluster that is there already.
    pub(crate) fn resume(lab: &'a Lab, hosts: &[&'a str], cluster: u64) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.configure(&Configuration::new(lab, hosts, VERSION)?.render())?;
        Ok(Self {
            lab,
            terraform,
            cluster,
            hosts: hosts.to_vec(),
        })
    }

    /// Checks that it is the cluster that was founded, with a voter on each host and nothing else, that every server's own files
    /// say so, and that a plan finds nothing to do.
    pub(crate) fn is_whole(&self) -> Result<()> {
        eventually("all are of one cluster", || {
            Ok(one_cluster(self.lab, &self.hosts)? == self.cluster)
        })?;
        let wanted: BTreeSet<&str> = self.hosts.iter().copied().collect();
        for host in &self.hosts {
            let members = member_list(self.lab, host)?;
            let voters = members.iter().filter(|member| !member.learner);
            let voters: BTreeSet<&str> = voters.map(|member| member.name.as_str()).collect();
            ensure!(
                voters == wanted && members.len() == wanted.len(),
                "{host} lists {members:?}, and there should be {wanted:?}"
            );
            let names = hosts_block(self.lab, host)?;
            ensure!(
                names.iter().map(String::as_str).collect::<BTreeSet<_>>() == wanted,
                "{host} has {names:?} in its hosts file, and there should be {wanted:?}"
            );
        }
        every_view_is_its_own(self.lab, &self.hosts)?;
        self.terraform.nothing_to_do()
    }
}
