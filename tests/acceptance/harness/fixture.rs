//! A bootstrapped cluster and its Terraform directory, with which most scenarios begin.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, names_in_hosts_file};
use crate::harness::terraform::Terraform;
use crate::harness::views::assert_default_views;

/// The etcd that runs.
pub(crate) const ETCD_VERSION: &str = TESTED_ETCD_VERSION;

/// A cluster that grows and shrinks.
pub(crate) struct ClusterFixture<'a> {
    pub lab: &'a Lab,
    pub terraform: Terraform<'a>,
    /// The ID that it was founded with.
    pub cluster_id: u64,
    /// Where members are.
    pub member_hosts: Vec<&'a str>,
}

impl<'a> ClusterFixture<'a> {
    /// Founds a cluster on these hosts.
    pub(crate) fn bootstrap(lab: &'a Lab, hosts: &[&'a str]) -> Result<Self> {
        Self::bootstrap_with_version(lab, hosts, ETCD_VERSION)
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
        terraform.write_config_and_init(&configuration.render())?;
        terraform.apply()?;
        Ok(Self {
            cluster_id: assert_one_cluster(lab, hosts)?,
            member_hosts: hosts.to_vec(),
            lab,
            terraform,
        })
    }

    /// Another working directory for a cluster that is there already.
    pub(crate) fn for_existing_cluster(lab: &'a Lab, hosts: &[&'a str], cluster_id: u64) -> Result<Self> {
        let terraform = Terraform::new(lab, "1.15")?;
        terraform.write_config_and_init(&Configuration::new(lab, hosts, ETCD_VERSION)?.render())?;
        Ok(Self {
            lab,
            terraform,
            cluster_id,
            member_hosts: hosts.to_vec(),
        })
    }

    /// Checks that it is the cluster that was founded, with a voter on each host and nothing else, that every server's own files
    /// say so, and that a plan finds nothing to do.
    pub(crate) fn assert_healthy(&self) -> Result<()> {
        eventually("all are of one cluster", || {
            Ok(assert_one_cluster(self.lab, &self.member_hosts)? == self.cluster_id)
        })?;
        let wanted: BTreeSet<&str> = self.member_hosts.iter().copied().collect();
        for host in &self.member_hosts {
            let members = member_list(self.lab, host)?;
            let voters = members.iter().filter(|member| !member.is_learner);
            let voters: BTreeSet<&str> = voters.map(|member| member.name.as_str()).collect();
            ensure!(
                voters == wanted && members.len() == wanted.len(),
                "{host} lists {members:?}, and there should be {wanted:?}"
            );
            let names = names_in_hosts_file(self.lab, host)?;
            ensure!(
                names.iter().map(String::as_str).collect::<BTreeSet<_>>() == wanted,
                "{host} has {names:?} in its hosts file, and there should be {wanted:?}"
            );
        }
        assert_default_views(self.lab, &self.member_hosts)?;
        self.terraform.assert_empty_plan()
    }
}
