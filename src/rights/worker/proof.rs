//! Merges the evidence of a step across all of its attempts.
//!
//! The evidence holds the results of the erasures, the result of the last probe, and whether the
//! target had any data on the subject (`found`). If any erasure's result is missing, `found` is
//! never false:
//!
//! | `found` so far | The next erasure reports | New `found` |
//! |---|---|---|
//! | true | anything | true |
//! | false or unknown | data found | true |
//! | false | no data found | false |
//! | false | no response, or no `found` value | unknown |
//! | unknown | anything except data found | unknown |

use serde_json::{Map, Value};

use domicile_ledger::model::Evidence;

/// Holds the evidence of the first and the last erasure.
const ERASED: &str = "erased";
/// Holds the evidence of the last probe.
const PROBED: &str = "probed";
/// Marks an erasure whose response was lost. The ledger writes the same marker when a lease
/// expires.
const UNANSWERED: &str = "unanswered";

/// Returns the placeholder evidence for an erasure whose response was lost.
#[must_use]
pub fn unanswered() -> Evidence {
    Evidence(Map::from_iter([(UNANSWERED.to_owned(), true.into())]))
}

/// Merges `new_erasures`, oldest first, into the evidence from earlier attempts.
#[must_use]
pub fn erasures(before: Evidence, then: impl IntoIterator<Item = Evidence>) -> Evidence {
    let said = before.found();
    let Evidence(mut all) = before;
    let mut erasures = match all.remove(ERASED) {
        Some(Value::Array(erasures)) => erasures,
        _ => Vec::new(),
    };
    let mut found = if erasures.is_empty() {
        Some(false)
    } else {
        said
    };
    for erased in then {
        found = match (found, erased.found()) {
            (Some(true), _) | (_, Some(true)) => Some(true),
            (Some(false), Some(false)) => Some(false),
            _ => None,
        };
        // Keep only the first erasure, which shows the original data, and the latest one.
        // Otherwise, the evidence for a cache that is refilled for days would grow without limit.
        erasures.truncate(1);
        erasures.push(Value::Object(erased.0));
    }
    let found = found.filter(|_| !erasures.is_empty());
    let mut kept = Map::from_iter([(ERASED.to_owned(), Value::Array(erasures))]);
    if let Some(found) = found {
        kept.insert(Evidence::FOUND.to_owned(), found.into());
    }
    Evidence(kept)
}

/// Merges the latest erasure, if any, and the latest probe into the evidence from earlier attempts.
#[must_use]
pub fn gathered(before: Evidence, erased: Option<Evidence>, probed: Evidence) -> Evidence {
    let Evidence(mut all) = erasures(before, erased);
    all.insert(PROBED.to_owned(), Value::Object(probed.0));
    Evidence(all)
}

/// Returns the evidence of the most recent erasure, which the probe of a settling step needs.
#[must_use]
pub fn last_erasure(before: &Evidence) -> Evidence {
    let last = before
        .0
        .get(ERASED)
        .and_then(Value::as_array)
        .and_then(|erasures| erasures.last())
        .and_then(Value::as_object);
    Evidence(last.cloned().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn said(found: Option<bool>) -> Evidence {
        let found = found.map(|found| (Evidence::FOUND.to_owned(), found.into()));
        Evidence(Map::from_iter(found))
    }

    #[test]
    fn what_an_earlier_release_or_the_ledger_left_says_nothing_of_whether_there_was_anything() {
        for left in [json!([{"rows": {"a": 0}}]), json!([{"unanswered": true}])] {
            let left = Evidence(Map::from_iter([(ERASED.to_owned(), left)]));
            assert_eq!(erasures(left.clone(), [said(Some(false))]).found(), None);
            assert_eq!(erasures(left, [said(Some(true))]).found(), Some(true));
        }
        assert_eq!(erasures(Evidence::default(), []).found(), None);
    }

    proptest! {
        /// However the erasures are spread over attempts, `true` takes precedence over unknown, and
        /// unknown over `false`.
        #[test]
        fn nothing_was_found_only_if_every_erasure_says_so(
            claims in prop::collection::vec(prop::collection::vec(any::<Option<bool>>(), 0..4), 1..6)
        ) {
            let mut kept = Evidence::default();
            for claim in &claims {
                kept = erasures(kept, claim.iter().map(|found| match found {
                    Some(_) => said(*found),
                    None => unanswered(),
                }));
            }
            let all: Vec<Option<bool>> = claims.concat();
            let expected = if all.contains(&Some(true)) {
                Some(true)
            } else if all.is_empty() || all.contains(&None) {
                None
            } else {
                Some(false)
            };
            prop_assert_eq!(kept.found(), expected);
            let proof = gathered(kept, None, Evidence::default());
            prop_assert_eq!(proof.found(), expected);
            prop_assert_eq!(proof.0.contains_key(Evidence::FOUND), expected.is_some());
        }
    }
}
