//! Finds a plan that moves common names between client certificates, as the removal of an entry from a `count` list
//! does. Each renamed resource would revoke the certificate of a client that is meant to stay.

use parking_lot::Mutex;

/// The name that a certificate's resource loses in a plan, and the one that it gains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameChange {
    pub lost: Option<String>,
    pub gained: Option<String>,
}

impl NameChange {
    /// The name that passes between this rename and the other resource. A delete beside a create passes none, since
    /// machines share names.
    fn name_exchanged_with<'a>(&'a self, other: &Self) -> Option<&'a String> {
        let (lost, gained) = self.lost.as_ref().zip(self.gained.as_ref())?;
        let is_taken_over = other.lost.as_ref() == Some(gained);
        is_taken_over.then_some(gained).or((other.gained.as_ref() == Some(lost)).then_some(lost))
    }
}

/// The changes of names in one plan, among the certificates of one CA.
#[derive(Default)]
pub struct PlannedCertificateNames(Mutex<Vec<NameChange>>);

impl PlannedCertificateNames {
    /// Records a change, and returns a name that it exchanges with an earlier one. Terraform plans in any order.
    pub fn record(&self, change: NameChange) -> Option<String> {
        let mut changes = self.0.lock();
        let exchanged =
            changes.iter().find_map(|other| change.name_exchanged_with(other).or(other.name_exchanged_with(&change)));
        let exchanged = exchanged.cloned();
        changes.push(change);
        exchanged
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a resource, as `old>new`. The verdict has to be the same in the reverse order.
    fn is_refused(plan: &str) -> bool {
        let change = |word: &str| {
            let (lost, gained) = word.split_once('>').unwrap();
            let name = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
            NameChange { lost: name(lost), gained: name(gained) }
        };
        let (forward, backward) = (PlannedCertificateNames::default(), PlannedCertificateNames::default());
        let is_refused = plan.split(' ').any(|word| forward.record(change(word)).is_some());
        assert_eq!(plan.rsplit(' ').any(|word| backward.record(change(word)).is_some()), is_refused);
        is_refused
    }

    #[test]
    fn a_shift_or_a_swap_is_refused() {
        for plan in ["b>c c>", "a>x >a", "a>b b>a", "a>b b>c c>"] {
            assert!(is_refused(plan), "{plan}");
        }
    }

    #[test]
    fn renames_and_shared_names_pass() {
        for plan in ["a>b", "a>b a>b", "a> >a", "a>b >b", "a>b a>", "a>b c>d e> >f"] {
            assert!(!is_refused(plan), "{plan}");
        }
    }
}
