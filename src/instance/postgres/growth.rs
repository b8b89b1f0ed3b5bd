//! Decides when and by how much to expand the data volume, from its usage and growth rate.
//!
//! The logic performs no I/O. Excess retained WAL does not count as usage: an inactive slot or an
//! unreachable bucket must be fixed, because it would fill a volume of any size.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);
/// The window for detecting a bulk load, and the minimum time that its samples must span.
const LATELY: (Duration, Duration) = (Duration::from_secs(5 * 60), Duration::from_secs(30));
/// The window for measuring steady growth, and the minimum time that its samples must span.
const TODAY: (Duration, Duration) = (HOUR, Duration::from_secs(20 * 60));

/// The size and usage of a volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// The capacity of the volume.
    pub size: u64,
    /// Free space, plus the size of temporary files.
    pub free: u64,
    /// The size of the WAL, which is part of the used space.
    pub log: u64,
}

impl Held {
    /// Returns the used space, counting WAL only up to a quarter of the volume.
    fn lasting(self) -> u64 {
        let held_back = self.log.saturating_sub(self.size / 4);
        self.size
            .saturating_sub(self.free)
            .saturating_sub(held_back)
    }
}

/// The usage samples of the last hour, and the current expansion request.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    seen: VecDeque<(Instant, u64)>,
    /// The volume's size at the time of the request, and the requested size. The request remains
    /// until the volume is resized or has enough free space again.
    asked: Option<(u64, u64)>,
}

impl Growth {
    /// Records a usage sample and returns the desired volume size in bytes, if the volume should be
    /// expanded.
    ///
    /// Expansion is requested when the volume is more than 80% full, when a bulk load would fill it
    /// within ten minutes, or when it is more than half full and would fill within a day.
    pub fn look(&mut self, at: Instant, held: Held) -> Option<u64> {
        let lasting = held.lasting();
        let over = |seen: &(Instant, u64)| at.duration_since(seen.0) > HOUR;
        while self.seen.front().is_some_and(over) {
            self.seen.pop_front();
        }
        self.seen.push_back((at, lasting));
        let (lately, today) = (
            self.pace(at, lasting, LATELY),
            self.pace(at, lasting, TODAY),
        );
        let left = held.size.saturating_sub(lasting);
        // The size of the volume is not known yet.
        if held.size == 0 {
            return None;
        }
        let full_soon = lately.over(MINUTE * 10) >= left
            || (lasting > held.size / 2 && today.over(HOUR * 24) >= left);
        if let Some((size, asked)) = self.asked
            && size == held.size
            && (full_soon || lasting > held.size / 2)
        {
            return Some(asked);
        }
        let wanted = (full_soon || lasting > held.size / 5 * 4).then(|| {
            // Leave ample headroom, because cloud providers allow only a few resizes per day.
            let ahead = lately.over(HOUR).max(today.over(HOUR * 6));
            round_up((held.size + held.size / 4).max(lasting + ahead + held.size / 5))
        });
        self.asked = wanted.map(|wanted| (held.size, wanted));
        wanted
    }

    /// Returns the growth rate over the last `window`, or zero if the samples span less than
    /// `min_span`.
    fn pace(&self, at: Instant, now: u64, (within, least): (Duration, Duration)) -> Pace {
        let first = self
            .seen
            .iter()
            .find(|(seen, _)| at.duration_since(*seen) <= within);
        let Some((since, before)) = first.filter(|(seen, _)| at.duration_since(*seen) >= least)
        else {
            return Pace::default();
        };
        Pace {
            bytes: now.saturating_sub(*before),
            within: at.duration_since(*since),
        }
    }
}

/// Growth by `bytes` over `period`.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    bytes: u64,
    within: Duration,
}

impl Pace {
    /// Extrapolates the growth to `duration`, in bytes.
    fn over(self, time: Duration) -> u64 {
        let bytes = u128::from(self.bytes) * time.as_millis() / self.within.as_millis().max(1);
        u64::try_from(bytes).unwrap_or(u64::MAX / 4)
    }
}

/// Rounds up to whole GiB, or to whole MiB for sizes up to 4 GiB.
fn round_up(bytes: u64) -> u64 {
    let unit = if bytes > 4 * GIB { GIB } else { MIB };
    bytes.div_ceil(unit).saturating_mul(unit)
}

/// Formats a size as a Kubernetes quantity, such as `125Gi`.
#[must_use]
pub fn written(bytes: u64) -> String {
    if bytes.is_multiple_of(GIB) {
        format!("{}Gi", bytes / GIB)
    } else {
        format!("{}Mi", bytes.div_ceil(MIB))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a volume that gains `bytes_per_minute`, is sampled every ten seconds, and is
    /// expanded `delay` after each request. Returns the peak usage in percent and the number of
    /// expansions.
    fn fill(mut size: u64, pace: u64, hours: u64, delay: Duration) -> (u64, usize) {
        let (begin, mut growth) = (Instant::now(), Growth::default());
        let (mut used, mut fullest, mut grown) = (size / 10, 0, 0);
        let mut due: Option<(Instant, u64)> = None;
        for turn in 0..hours * 360 {
            let at = begin + Duration::from_secs(turn * 10);
            used += pace / 6;
            if let Some((_, wanted)) = due.filter(|(when, _)| at >= *when) {
                (size, due, grown) = (wanted, None, grown + 1);
            }
            fullest = fullest.max(used * 100 / size);
            let held = Held {
                size,
                free: size.saturating_sub(used),
                log: 0,
            };
            if let Some(wanted) = growth.look(at, held) {
                assert!(wanted > size);
                due = due.or(Some((at + delay, wanted)));
            }
        }
        (fullest, grown)
    }

    #[test]
    fn a_volume_that_is_filled_at_a_gibibyte_a_minute_is_never_full() {
        let (fullest, grown) = fill(20 * GIB, GIB, 12, MINUTE * 3);
        assert!(fullest < 90, "{fullest} %");
        assert!(grown < 16, "{grown} times");
    }

    #[test]
    fn ordinary_growth_is_met_by_a_few_steps() {
        // A tenth of the volume a day.
        let (fullest, grown) = fill(100 * GIB, 10 * GIB / 1440, 24 * 20, HOUR);
        assert!(fullest <= 82, "{fullest} %");
        assert!((1..=6).contains(&grown), "{grown} times");
    }

    #[test]
    fn nothing_is_wanted_for_a_log_that_is_held_back() {
        let (mut growth, at) = (Growth::default(), Instant::now());
        let held = |free, log| Held {
            size: 100 * GIB,
            free: free * GIB,
            log: log * GIB,
        };
        assert_eq!(growth.look(at, held(5, 80)), None);
        assert_eq!(growth.look(at, held(5, 10)), Some(125 * GIB));
        // The request remains until the volume is expanded or space is freed.
        assert_eq!(growth.look(at, held(40, 1)), Some(125 * GIB));
        assert_eq!(growth.look(at, held(60, 1)), None);
        let grown = Held {
            size: 124 * GIB,
            free: 100 * GIB,
            log: 0,
        };
        assert_eq!(growth.look(at, grown), None);
    }

    #[test]
    fn sizes_are_written_as_people_write_them() {
        assert_eq!([125 * GIB, 1536 * MIB].map(written), ["125Gi", "1536Mi"]);
        assert_eq!(
            [round_up(5 * GIB + 1), round_up(GIB + 1)],
            [6 * GIB, GIB + MIB]
        );
    }
}
