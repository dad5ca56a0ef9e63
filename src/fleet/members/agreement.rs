//! The leader and the member list that most voters give. The survey and the status both decide by it. PURE.

use std::collections::BTreeMap;

use crate::etcd::api::{Member, Status};

/// Whether this member's answer counts. A learner can't confirm a list, and nor can a member without a leader.
pub fn has_voice(status: &Status) -> bool {
    status.has_leader() && !status.is_learner
}

/// The answer of a voter through which a quorum has confirmed a read.
#[derive(Debug)]
pub struct VoterResponse {
    pub leader: u64,
    pub members: Vec<Member>,
    /// It has another member's data, and so no voice.
    pub copy: bool,
}

impl VoterResponse {
    /// Whether both have the same leader and list. The list has no order.
    fn agrees(&self, other: &Self) -> bool {
        let sorted = |answer: &Self| {
            let mut members = answer.members.clone();
            for one in &mut members {
                one.peer_urls.sort_unstable();
                one.client_urls.sort_unstable();
            }
            members.sort_unstable_by_key(|one| one.id);
            members
        };
        self.leader == other.leader && sorted(self) == sorted(other)
    }
}

/// The first voter with whom more than half of those that were `asked` agree. Copies don't count, on either side.
pub fn agreed(answers: &BTreeMap<usize, VoterResponse>, asked: usize) -> Option<usize> {
    let own = || answers.iter().filter(|(_, answer)| !answer.copy);
    let counted = asked.saturating_sub(answers.len() - own().count());
    let agree = |answer: &VoterResponse| own().filter(|(_, other)| answer.agrees(other)).count();
    own().find(|(_, answer)| agree(answer) * 2 > counted).map(|(at, _)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter_response(leader: u64, ids: &[u64]) -> VoterResponse {
        let member = |id: &u64| Member {
            id: *id,
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: false,
        };
        VoterResponse {
            leader,
            members: ids.iter().map(member).collect(),
            copy: false,
        }
    }

    #[test]
    fn one_member_does_not_speak_for_the_others() {
        let (honest, alone) = (|| voter_response(2, &[1, 2, 3]), || voter_response(2, &[2]));
        let said =
            |all: Vec<VoterResponse>| -> BTreeMap<usize, VoterResponse> { all.into_iter().enumerate().collect() };
        assert_eq!(agreed(&said(vec![honest()]), 3), None, "one of three");
        assert_eq!(agreed(&said(vec![honest(), honest()]), 3), Some(0));
        for lie in [alone(), voter_response(2, &[1, 2, 9]), voter_response(1, &[1, 2, 3])] {
            assert_eq!(agreed(&said(vec![lie, honest(), honest()]), 3), Some(1));
        }
        let mut elsewhere = honest();
        elsewhere.members[0].peer_urls = vec!["https://x:2380".to_owned()];
        assert_eq!(agreed(&said(vec![elsewhere, honest(), honest()]), 3), Some(1));
        assert_eq!(agreed(&said(vec![alone()]), 1), Some(0), "a cluster of one");
        let mut unstarted = honest();
        unstarted.members[2].client_urls = vec!["https://x:2379".to_owned()];
        assert_eq!(agreed(&said(vec![unstarted, honest(), honest()]), 3), Some(1));
        assert_eq!(agreed(&said(vec![honest(), alone()]), 2), None, "no two agree");
        assert_eq!(agreed(&BTreeMap::new(), 0), None);
    }

    #[test]
    fn a_copy_has_no_voice() {
        let own = || voter_response(2, &[1, 2, 3]);
        let copy = || VoterResponse { copy: true, ..own() };
        assert_eq!(agreed(&BTreeMap::from([(0, copy()), (1, own())]), 2), Some(1));
        assert_eq!(agreed(&BTreeMap::from([(0, copy()), (1, own())]), 3), None);
        assert_eq!(agreed(&BTreeMap::from([(0, copy())]), 1), None);
    }
}
