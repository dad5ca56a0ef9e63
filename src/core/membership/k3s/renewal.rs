//! When k3s is restarted for its certificates. It renews them only at a start in their last 90 days (120 in later releases).

const DUE_SECONDS: i64 = 60 * 24 * 60 * 60;

/// Certificates that expire soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiring {
    /// The first expiry among them, as a Unix time.
    pub at: i64,
    /// Whether a restart has left them as they were. Another one would not help.
    pub restarted: bool,
}

/// `restarted_with` is the first expiry at the last start that was to renew them.
pub fn expiring(ends: impl Iterator<Item = i64>, restarted_with: Option<i64>, now: i64) -> Option<Expiring> {
    let at = ends.min().filter(|at| at.saturating_sub(now) < DUE_SECONDS)?;
    let restarted = restarted_with == Some(at);
    Some(Expiring { at, restarted })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_certificate_gets_one_restart_in_its_last_sixty_days() {
        let day = 24 * 60 * 60;
        let restarted =
            |days: i64, with| expiring([365 * day, days * day].into_iter(), with, 0).map(|one| one.restarted);
        assert_eq!(restarted(61, None), None);
        assert_eq!(restarted(59, None), Some(false));
        assert_eq!(restarted(59, Some(59 * day)), Some(true));
        assert_eq!(restarted(59, Some(-300 * day)), Some(false));
    }
}
