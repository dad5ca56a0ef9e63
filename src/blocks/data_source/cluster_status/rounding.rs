//! Rounds measurements for the state. A number that differs at every read would change the state, and every output that
//! uses it.

use crate::core::membership::health::{FsyncStats, mean_fsync_ms_if_slow};

/// The values to which round trips between 1 and 10 ms are rounded, about 25% apart. Longer round trips use them times
/// a power of ten. Each has an exact binary form: Terraform compares the number that it got with the one that it reads
/// from its state.
const ROUND_TRIP_ROUNDING_STEPS_MS: [f64; 10] = [1.0, 1.25, 1.5, 2.0, 2.5, 3.0, 4.0, 5.0, 6.0, 8.0];
/// The values to which fsync durations are rounded, in ms. 10 is healthy, and 100 or more is a problem.
const FSYNC_ROUNDING_STEPS_MS: [f64; 5] = [10.0, 32.0, 100.0, 320.0, 1000.0];
/// A round trip within this many ms of the preflight's measurement counts as unchanged.
const JITTER_TOLERANCE_MS: f64 = 2.0;
/// Clock offsets are rounded to a multiple of this many ms. etcd itself warns from 1 s on.
const CLOCK_OFFSET_ROUNDING_STEP_MS: i64 = 500;

/// How much a busy server may add to the time of a handshake, in ms. The process that reads the clock has to wait for
/// a processor, which may take several time slices.
const HANDSHAKE_DELAY_UNDER_LOAD_MS: f64 = 25.0;

/// Chooses between a handshake of just now and the kernel's minimum. The minimum is steadier, but never rises, so the
/// handshake counts if it is clearly slower.
pub(super) fn steadier_round_trip_ms(handshake_ms: Option<f64>, minimum_ms: Option<f64>) -> Option<f64> {
    let Some((handshake, minimum)) = handshake_ms.zip(minimum_ms) else { return handshake_ms.or(minimum_ms) };
    let still_holds = (handshake - minimum).abs() <= (minimum / 4.0).max(HANDSHAKE_DELAY_UNDER_LOAD_MS);
    Some(if still_holds { minimum } else { handshake })
}

/// Rounds a round trip. If it is close to the preflight's value, that value is rounded instead, so that a round trip at
/// the edge of a step does not flip between two steps.
pub(super) fn round_trip_ms_without_jitter(ms: f64, preflight_ms: Option<f64>) -> f64 {
    let still_holds = |preflight_ms: &f64| (ms - preflight_ms).abs() <= (preflight_ms / 2.0).max(JITTER_TOLERANCE_MS);
    round_latency_to_nearest_step(preflight_ms.filter(still_holds).unwrap_or(ms))
}

/// Rounds a round trip in ms to the nearest step. The result is at least 1 ms.
fn round_latency_to_nearest_step(ms: f64) -> f64 {
    if !ms.is_finite() || ms <= 1.0 {
        return 1.0;
    }
    let decade = 10_f64.powf(ms.log10().floor());
    let steps = ROUND_TRIP_ROUNDING_STEPS_MS.iter().map(|step| step * decade).chain([10.0 * decade]);
    nearest_step(ms, steps).unwrap_or(ms)
}

fn nearest_step(ms: f64, steps: impl Iterator<Item = f64>) -> Option<f64> {
    let distance = |step: &f64| (step / ms).ln().abs();
    steps.min_by(|left, right| distance(left).total_cmp(&distance(right)))
}

/// A member's fsync duration in ms, rounded to a step: the current duration if it is slow enough to be a problem, else
/// the mean since the member started.
pub(super) fn rounded_fsync_ms(current_stats: Option<FsyncStats>, since_start: Option<(u64, f64, u64)>) -> Option<f64> {
    let mean = since_start.map(|(_, mean, _)| mean);
    let ms = mean_fsync_ms_if_slow(current_stats).or(mean)?;
    nearest_step(ms.max(FSYNC_ROUNDING_STEPS_MS[0]), FSYNC_ROUNDING_STEPS_MS.into_iter())
}

/// Rounds a clock offset in ms toward 0, so that an offset of less than one step is shown as 0.
pub(super) fn round_clock_offset(ms: i64) -> i64 {
    ms / CLOCK_OFFSET_ROUNDING_STEP_MS * CLOCK_OFFSET_ROUNDING_STEP_MS
}

/// Rounds a measured clock offset, and shows it as 0 unless it is certainly a step. On a busy machine a measurement alone
/// can be off by that much.
pub(super) fn round_measured_clock_offset(ms: i64, uncertainty_ms: i64) -> i64 {
    let is_certain = ms.saturating_abs() >= uncertainty_ms.saturating_add(CLOCK_OFFSET_ROUNDING_STEP_MS);
    if is_certain { round_clock_offset(ms) } else { 0 }
}

/// Rounds the uncertainty of a clock offset, in ms, up to a whole step.
pub(super) fn round_up_clock_uncertainty(ms: i64) -> i64 {
    ms.saturating_add(CLOCK_OFFSET_ROUNDING_STEP_MS - 1) / CLOCK_OFFSET_ROUNDING_STEP_MS * CLOCK_OFFSET_ROUNDING_STEP_MS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn measurements_are_rounded_to_steps() {
        let shown = |ms| round_trip_ms_without_jitter(ms, None);
        assert_eq!([53.0, 54.0].map(shown), [50.0, 50.0]);
        assert_eq!([0.2, 0.9, 1.1, 97.0, 151.0].map(shown), [1.0, 1.0, 1.0, 100.0, 150.0]);
        assert_eq!([3.2, 32.0, f64::NAN].map(shown), [3.0, 30.0, 1.0]);
        assert_eq!([1, -99, 20_030, -20_030].map(round_clock_offset), [0, 0, 20_000, -20_000]);
        let measured = [(-520, 480), (-620, 30), (20_030, 480)];
        assert_eq!(measured.map(|(ms, error)| round_measured_clock_offset(ms, error)), [0, -500, 20_000]);
        assert_eq!([0, 37, 41, 500, 501].map(round_up_clock_uncertainty), [0, 500, 500, 500, 1000]);
    }

    #[test]
    fn a_handshake_counts_only_if_the_route_has_changed() {
        let chosen = [(400.0, 20.0), (20.0, 400.0), (6.0, 0.1), (110.0, 100.0), (34.0, 20.0), (50.0, 20.0)]
            .map(|(handshake, minimum)| steadier_round_trip_ms(Some(handshake), Some(minimum)));
        assert_eq!(chosen, [400.0, 20.0, 0.1, 100.0, 20.0, 50.0].map(Some));
        assert_eq!([steadier_round_trip_ms(None, Some(3.0)), steadier_round_trip_ms(Some(3.0), None)], [Some(3.0); 2]);
    }

    #[test]
    fn fsync_time_is_the_mean_unless_the_disk_is_slow() {
        let all = |mean_ms, slow_count| Some(FsyncStats { count: 10, mean_ms, slow_count });
        assert_eq!(rounded_fsync_ms(all(40.0, 1), Some((1000, 2.0, 1))), Some(10.0));
        assert_eq!(rounded_fsync_ms(all(400.0, 9), Some((1000, 2.0, 1))), Some(320.0));
        assert_eq!(rounded_fsync_ms(None, None), None);
    }

    proptest! {
        /// Jitter does not change the rounded value, even if the measurement is at the edge of a step.
        #[test]
        fn jitter_does_not_change_the_shown_round_trip(measured in 0.05f64..900.0, first in 0.6f64..1.45, second in 0.6f64..1.45) {
            let shown = |jitter: f64| round_trip_ms_without_jitter(measured * jitter, Some(measured)).to_bits();
            prop_assert_eq!(shown(first), shown(second));
        }
    }
}
