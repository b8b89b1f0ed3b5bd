//! Merges the evidence (the JSON record of what was erased, and how that was verified) of a step
//! across all of the worker's attempts. A step is the work for one privacy request at one target (a
//! system that holds personal data). A probe is the read-back that verifies an erasure.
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

use domicile_requests::model::Evidence;

/// Holds the evidence of the first and the last erasure.
const ERASED_KEY: &str = "erased";
/// Holds the evidence of the last probe.
const PROBED_KEY: &str = "probed";
/// Marks an erasure whose response was lost. The ledger writes the same marker when a lease
/// expires.
const UNANSWERED_KEY: &str = "unanswered";

/// Returns the placeholder evidence for an erasure whose response was lost.
#[must_use]
pub fn lost_response_evidence() -> Evidence {
    Evidence(Map::from_iter([(UNANSWERED_KEY.to_owned(), true.into())]))
}

/// Merges `new_erasures`, oldest first, into the evidence from earlier attempts.
#[must_use]
pub fn merge_erasures(
    prior: Evidence,
    new_erasures: impl IntoIterator<Item = Evidence>,
) -> Evidence {
    let prior_found = prior.found();
    let Evidence(mut fields) = prior;
    let mut erasures = match fields.remove(ERASED_KEY) {
        Some(Value::Array(erasures)) => erasures,
        _ => Vec::new(),
    };
    let mut found = if erasures.is_empty() {
        Some(false)
    } else {
        prior_found
    };
    let mut retained = match fields.remove(Evidence::RETAINED) {
        Some(Value::Array(entries)) => entries,
        _ => Vec::new(),
    };
    for mut erased in new_erasures {
        // Keep earlier entries: once an erasure has cleared their link to the data subject, a
        // repetition no longer finds the retained rows.
        if let Some(Value::Array(entries)) = erased.0.remove(Evidence::RETAINED) {
            retained.retain(|old| entries.iter().all(|new| new["table"] != old["table"]));
            retained.extend(entries);
        }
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
    let mut merged = Map::from_iter([(ERASED_KEY.to_owned(), Value::Array(erasures))]);
    if let Some(found) = found {
        merged.insert(Evidence::FOUND.to_owned(), found.into());
    }
    if !retained.is_empty() {
        merged.insert(Evidence::RETAINED.to_owned(), retained.into());
    }
    Evidence(merged)
}

/// Merges the latest erasure, if any, and the latest probe into the evidence from earlier attempts.
#[must_use]
pub fn merge_evidence(prior: Evidence, erased: Option<Evidence>, probed: Evidence) -> Evidence {
    let Evidence(mut fields) = merge_erasures(prior, erased);
    fields.insert(PROBED_KEY.to_owned(), Value::Object(probed.0));
    Evidence(fields)
}

/// Returns the evidence of the most recent erasure, which a step's delayed second probe needs.
#[must_use]
pub fn last_erasure(prior: &Evidence) -> Evidence {
    let last = prior
        .0
        .get(ERASED_KEY)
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

    fn evidence_with_found(found: Option<bool>) -> Evidence {
        let found = found.map(|found| (Evidence::FOUND.to_owned(), found.into()));
        Evidence(Map::from_iter(found))
    }

    #[test]
    fn retained_rows_survive_repeated_erasure() {
        let retained = json!([{"table": "invoice", "rows": 2, "basis": "tax"}]);
        let erased = Evidence(Map::from_iter([(
            Evidence::RETAINED.to_owned(),
            retained.clone(),
        )]));
        let prior = merge_erasures(Evidence::default(), [erased.clone(), erased]);
        let merged = merge_erasures(prior, [evidence_with_found(Some(false))]);
        assert_eq!(merged.0[Evidence::RETAINED], retained);
    }

    #[test]
    fn prior_evidence_without_found_counts_as_unknown() {
        for prior in [json!([{"rows": {"a": 0}}]), json!([{"unanswered": true}])] {
            let prior = Evidence(Map::from_iter([(ERASED_KEY.to_owned(), prior)]));
            assert_eq!(
                merge_erasures(prior.clone(), [evidence_with_found(Some(false))]).found(),
                None
            );
            assert_eq!(
                merge_erasures(prior, [evidence_with_found(Some(true))]).found(),
                Some(true)
            );
        }
        assert_eq!(merge_erasures(Evidence::default(), []).found(), None);
    }

    proptest! {
        /// However the erasures are spread over attempts, `true` takes precedence over unknown, and
        /// unknown over `false`.
        #[test]
        fn found_is_false_only_if_every_erasure_found_nothing(
            claims in prop::collection::vec(prop::collection::vec(any::<Option<bool>>(), 0..4), 1..6)
        ) {
            let mut merged = Evidence::default();
            for claim in &claims {
                merged = merge_erasures(merged, claim.iter().map(|found| match found {
                    Some(_) => evidence_with_found(*found),
                    None => lost_response_evidence(),
                }));
            }
            let reported: Vec<Option<bool>> = claims.concat();
            let expected = if reported.contains(&Some(true)) {
                Some(true)
            } else if reported.is_empty() || reported.contains(&None) {
                None
            } else {
                Some(false)
            };
            prop_assert_eq!(merged.found(), expected);
            let proof = merge_evidence(merged, None, Evidence::default());
            prop_assert_eq!(proof.found(), expected);
            prop_assert_eq!(proof.0.contains_key(Evidence::FOUND), expected.is_some());
        }
    }
}
