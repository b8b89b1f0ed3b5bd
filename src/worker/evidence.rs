//! Merges the evidence of a step across all of the worker's attempts.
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

use domicile_requests::evidence::{Evidence, Fact, FactKind};

/// Returns the placeholder evidence for an erasure whose response was lost. The ledger writes the
/// same when a lease expires.
#[must_use]
pub fn lost_response_evidence() -> Evidence {
    Evidence::from([Fact::ResponseLost(true)])
}

/// Merges `new_erasures`, oldest first, into the evidence from earlier attempts.
#[must_use]
pub fn merge_erasures(
    prior: &Evidence,
    new_erasures: impl IntoIterator<Item = Evidence>,
) -> Evidence {
    let mut erasures = prior.erasures().unwrap_or_default();
    let mut found = if erasures.is_empty() {
        Some(false)
    } else {
        prior.found()
    };
    let mut retained = prior.retained().unwrap_or_default();
    for mut erased in new_erasures {
        // Keep earlier entries: once an erasure has cleared their link to the data subject, a
        // repetition no longer finds the retained rows.
        if let Some(entries) = erased.retained() {
            erased.remove(FactKind::Retained);
            retained.retain(|old| entries.iter().all(|new| new.table != old.table));
            retained.extend(entries);
        }
        found = match (found, erased.found()) {
            (Some(true), _) | (_, Some(true)) => Some(true),
            (Some(false), Some(false)) => Some(false),
            _ => None,
        };
        // Keep only the first erasure under each set of rules, which shows what those have changed, and the
        // latest one. Otherwise, the evidence for a cache that is refilled for days would grow without limit.
        // The first counts after a lost response stay too.
        if let [.., previous, latest] = erasures.as_slice()
            && (!latest.has(FactKind::RuleDigests)
                || latest.rule_digests() == previous.rule_digests()
                    && (latest.has(FactKind::ResponseLost)
                        || !previous.has(FactKind::ResponseLost)))
        {
            erasures.pop();
        }
        erasures.push(erased);
    }
    let found = found.filter(|_| !erasures.is_empty());
    let mut merged = Evidence::from([Fact::Erasures(erasures)]);
    merged.extend(found.map(Fact::Found));
    merged.extend(prior.late_rules().map(Fact::LateRules));
    merged.extend((!retained.is_empty()).then_some(Fact::Retained(retained)));
    merged
}

/// Merges the latest erasure, if any, and the latest probe into the evidence from earlier attempts.
#[must_use]
pub fn merge_evidence(prior: &Evidence, erased: Option<Evidence>, probed: Evidence) -> Evidence {
    let mut merged = merge_erasures(prior, erased);
    merged.record(Fact::Probe(probed));
    merged
}

/// Returns the evidence of the most recent erasure, which a step's delayed second probe needs.
#[must_use]
pub fn last_erasure(prior: &Evidence) -> Evidence {
    let mut erasures = prior.erasures().unwrap_or_default();
    erasures.pop().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn evidence_with_found(found: Option<bool>) -> Evidence {
        found.map(Fact::Found).into_iter().collect()
    }

    #[test]
    fn retained_rows_survive_repeated_erasure() {
        let retained = json!([{"table": "invoice", "rows": 2, "basis": "tax", "newerField": 1}]);
        let erased: Evidence = serde_json::from_value(json!({"retained": retained})).unwrap();
        let prior = merge_erasures(&Evidence::default(), [erased.clone(), erased]);
        let merged = merge_erasures(&prior, [evidence_with_found(Some(false))]);
        assert_eq!(merged["retained"], retained);
    }

    #[test]
    fn first_erasure_under_each_set_of_rules_is_kept() {
        let erasures = ["a", "a", "b", "b", "c", "c", "c"];
        let erasures = erasures.map(|rules| Evidence::from([Fact::RuleDigests(rules.into())]));
        let merged = merge_erasures(&Evidence::default(), erasures);
        let kept = merged.erasures().unwrap().into_iter();
        assert_eq!(
            kept.filter_map(|e| e.rule_digests()).collect::<String>(),
            "abcc"
        );
    }

    #[test]
    fn prior_evidence_without_found_counts_as_unknown() {
        for prior in [json!([{"rows": {"a": 0}}]), json!([{"unanswered": true}])] {
            let prior: Evidence = serde_json::from_value(json!({"erased": prior})).unwrap();
            assert_eq!(
                merge_erasures(&prior, [evidence_with_found(Some(false))]).found(),
                None
            );
            assert_eq!(
                merge_erasures(&prior, [evidence_with_found(Some(true))]).found(),
                Some(true)
            );
        }
        assert_eq!(merge_erasures(&Evidence::default(), []).found(), None);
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
                merged = merge_erasures(&merged, claim.iter().map(|found| match found {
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
            let proof = merge_evidence(&merged, None, Evidence::default());
            prop_assert_eq!(proof.found(), expected);
            prop_assert_eq!(proof.contains_key("found"), expected.is_some());
        }
    }
}
