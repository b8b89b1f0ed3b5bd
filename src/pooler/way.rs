//! Selects the primary to route connections to, from the status that each instance reports.
//!
//! Connections go only to an instance that reports that it accepts writes. Existing connections to
//! an unresponsive primary are kept until another instance serves, because the primary may only be
//! slow.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use domicile_api::pooling::PrimaryWord;

/// A primary whose status is older than this gets no new connections, because they would hang.
const SILENCE: Duration = Duration::from_millis(500);

/// The current routing decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Way {
    /// The current or last known primary. Connections to any other address are closed.
    pub to: Option<SocketAddr>,
    /// Whether new connections may go to the primary.
    pub open: bool,
    /// Whether the primary is about to switch over, so that no new transactions may start on it.
    pub leaves: bool,
}

/// The latest status of each instance.
#[derive(Clone, Debug, Default)]
pub struct Heard {
    /// By instance name: its address, and its status with the time of receipt. The status is `None`
    /// if the last poll failed.
    said: BTreeMap<String, (SocketAddr, Option<(PrimaryWord, Instant)>)>,
}

impl Heard {
    /// Records the result of a poll. `status` is `None` if the poll failed.
    pub fn note(&mut self, instance: &str, at: SocketAddr, word: Option<(PrimaryWord, Instant)>) {
        self.said.insert(instance.to_owned(), (at, word));
    }

    /// Forgets all instances except `instances`.
    pub fn keep(&mut self, instances: &[String]) {
        self.said.retain(|name, _| instances.contains(name));
    }

    /// Returns the new route, given the previous one.
    #[must_use]
    pub fn way(&self, before: Way, now: Instant) -> Way {
        let serving = self.said.values().filter_map(|(at, word)| {
            let (word, when) = word.as_ref()?;
            word.serves.then_some((word.term, *at, word.leaves, *when))
        });
        match serving.max_by_key(|(term, ..)| *term) {
            Some((_, at, leaves, when)) => Way {
                to: Some(at),
                open: !leaves && now.duration_since(when) < SILENCE,
                leaves,
            },
            None => Way {
                open: false,
                ..before
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 5432).into()
    }

    fn word(serves: bool, term: u64, leaves: bool) -> PrimaryWord {
        PrimaryWord {
            serves,
            term,
            leaves,
        }
    }

    #[test]
    fn connections_follow_the_latest_primary() {
        let (mut heard, now) = (Heard::default(), Instant::now());
        assert_eq!(heard.way(Way::default(), now), Way::default());
        heard.note("s-1", at(1), Some((word(true, 3, false), now)));
        heard.note("s-2", at(2), Some((word(false, 3, false), now)));
        let first = Way {
            to: Some(at(1)),
            open: true,
            leaves: false,
        };
        assert_eq!(heard.way(Way::default(), now), first);

        // The primary is unresponsive: existing connections stay, and new ones are held.
        let later = now + Duration::from_secs(1);
        assert_eq!(
            heard.way(first, later),
            Way {
                open: false,
                ..first
            }
        );
        // Another instance serves, while the old primary may still claim to serve too.
        heard.note("s-2", at(2), Some((word(true, 4, false), later)));
        let second = Way {
            to: Some(at(2)),
            ..first
        };
        assert_eq!(heard.way(first, later), second);

        heard.note("s-2", at(2), Some((word(true, 4, true), later)));
        assert_eq!(
            heard.way(second, later),
            Way {
                open: false,
                leaves: true,
                ..second
            }
        );
        // Both instances are down, so their connections close on their own.
        heard.note("s-1", at(1), None);
        heard.note("s-2", at(2), None);
        assert_eq!(
            heard.way(second, later),
            Way {
                open: false,
                ..second
            }
        );
        heard.keep(&["s-3".to_owned()]);
        assert!(heard.said.is_empty());
    }
}
