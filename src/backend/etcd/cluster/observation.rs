//! The observed state of one server.

use std::collections::BTreeMap;

use crate::core::membership::founding::Holding;
use crate::core::membership::preflight::Server;
use crate::core::membership::whereabouts::Machine;
use crate::core::reconcile::establish::Observed;
use crate::fleet::members::etcd_client::Lent;
use crate::host::ClockOffset;

/// The cluster's files on one server, and the view in its hosts file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observation {
    /// For the decision on founding.
    pub holding: Holding,
    /// Data of a previous member of a cluster of this name, which was set aside.
    pub aside: Vec<String>,
    /// Whether a process of its member runs.
    pub runs: bool,
    /// Its clock against ours.
    pub clock: Option<ClockOffset>,
    /// The kind of machine if it listens for the preflight, or why it does not. `None` if it was not asked to.
    pub listening: Option<Result<String, String>>,
    /// The facts that the scripts of the preflight's checks found.
    pub checked: Server,
    pub machine: Machine,
    /// A certificate to talk to the members with, if it was asked for one.
    pub lent: Option<Lent>,
    /// The addresses that the names of the servers have on this one. Other entries of its block keep the name that they have there.
    pub addresses: BTreeMap<String, String>,
    /// Services by which members find each other, and which are stopped.
    pub stopped: Vec<String>,
    /// Whether its keys for links are to be replaced.
    pub keys_due: bool,
}

impl Observation {
    /// The facts that decisions need.
    pub(crate) fn observed(&self) -> Observed {
        Observed {
            holding: self.holding.clone(),
            runs: self.runs,
            machine: self.machine.clone(),
            aside: self.aside.clone(),
        }
    }
}
