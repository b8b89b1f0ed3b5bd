//! How large the volume should become so that the data never fills it.
//!
//! Owns the decision, by how much is held and how quickly that grew. Pure. Never counts a log that is held back: a slot that nobody
//! reads, or a bucket that doesn't answer, is to be mended, and no disk is large enough for it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);
/// What a load of data is judged by, and how long it must last at least.
const LATELY: (Duration, Duration) = (Duration::from_secs(5 * 60), Duration::from_secs(30));
/// What ordinary growth is judged by.
const TODAY: (Duration, Duration) = (HOUR, Duration::from_secs(20 * 60));

/// A volume and what is on it, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// What fits on the volume.
    pub size: u64,
    /// Free space, plus the size of temporary files.
    pub free: u64,
    /// PostgreSQL's log, which is part of what isn't free.
    pub log: u64,
}

impl Held {
    /// What is held for good: a log has room in a quarter of the volume.
    fn lasting(self) -> u64 {
        let held_back = self.log.saturating_sub(self.size / 4);
        self.size
            .saturating_sub(self.free)
            .saturating_sub(held_back)
    }
}

/// What was seen within the last hour, and what was concluded.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    seen: VecDeque<(Instant, u64)>,
    /// What was asked for, and how large the volume was then: it stands until the volume has another size, or room enough.
    asked: Option<(u64, u64)>,
}

impl Growth {
    /// Takes a look into account. Returns how many bytes the volume should have, if that is more than it has: since four fifths are
    /// used, since a load will fill it within ten minutes, or since more than half is used and it will be full within a day.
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
        // Nothing is known of it yet.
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
            // Clouds change a volume a few times a day only.
            let ahead = lately.over(HOUR).max(today.over(HOUR * 6));
            round_up((held.size + held.size / 4).max(lasting + ahead + held.size / 5))
        });
        self.asked = wanted.map(|wanted| (held.size, wanted));
        wanted
    }

    /// How quickly the volume was filled within the time that `window` names.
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

/// So many bytes within a time.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    bytes: u64,
    within: Duration,
}

impl Pace {
    /// How many bytes that makes over another time.
    fn over(self, time: Duration) -> u64 {
        let bytes = u128::from(self.bytes) * time.as_millis() / self.within.as_millis().max(1);
        u64::try_from(bytes).unwrap_or(u64::MAX / 4)
    }
}

/// To whole GiB, or MiB where the volume has less than a few.
fn round_up(bytes: u64) -> u64 {
    let unit = if bytes > 4 * GIB { GIB } else { MIB };
    bytes.div_ceil(unit).saturating_mul(unit)
}

/// A size as Kubernetes writes it.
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

    /// A volume that is looked at every ten seconds while `pace` bytes come in a minute. It grows to what is wanted after `delay`.
    /// Returns how full it was at most, in hundredths, and how often it grew.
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
        // It stands until the volume has grown, or somebody has made room.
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
