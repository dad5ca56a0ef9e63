//! What this run has seen on the cluster's servers.

use std::sync::Mutex;

use super::locked;
use crate::core::membership::replacing::Absent;

#[derive(Default)]
pub struct Sightings {
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    founded: Option<bool>,
    all_data_gone: bool,
    absent: Absent,
    /// The refresh has reached all servers, and none has a member's data.
    no_data: bool,
    no_quorum: bool,
}

impl Sightings {
    /// A cluster that is founded stays so.
    pub(super) fn clear(&self) {
        let mut facts = locked(&self.facts);
        *facts = Facts {
            founded: facts.founded.filter(|founded| *founded),
            ..Facts::default()
        };
    }

    /// Notes whether the cluster was seen to be founded.
    pub fn note_founded(&self, founded: bool) {
        locked(&self.facts).founded = Some(founded);
    }

    /// Whether the cluster was founded, as far as this run has seen its servers.
    pub fn is_founded(&self) -> Option<bool> {
        locked(&self.facts).founded
    }

    pub fn note_absent(&self, absent: Absent) {
        locked(&self.facts).absent = absent;
    }

    /// The servers that this run's refresh found without data, or did not reach.
    pub fn absent(&self) -> Absent {
        locked(&self.facts).absent.clone()
    }

    pub fn note_all_data_gone(&self, gone: bool) {
        locked(&self.facts).all_data_gone = gone;
    }

    /// Whether this run's refresh reached all servers of the founded cluster, and found no data.
    pub fn is_all_data_gone(&self) -> bool {
        locked(&self.facts).all_data_gone
    }

    pub fn note_no_quorum(&self) {
        locked(&self.facts).no_quorum = true;
    }

    /// Whether a member's refresh in this run found that the cluster has no quorum.
    pub fn has_no_quorum(&self) -> bool {
        locked(&self.facts).no_quorum
    }

    pub fn note_no_data(&self, no_data: bool) {
        locked(&self.facts).no_data = no_data;
    }

    /// Whether this run's refresh has seen that no server has data, whether the cluster was founded or not.
    pub fn has_no_data(&self) -> bool {
        locked(&self.facts).no_data
    }
}
