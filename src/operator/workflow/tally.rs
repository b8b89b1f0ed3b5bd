//! What a ledger says of its requests, as far as the workflow's controller needs it.
//!
//! Owns the types, and for how long an answer counts. Pure.
//! Never: anything of a person. Counts, names of targets, and words about them.

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::civil::Date;

use domicile_ledger::model::{Acceptance, Finding, Weight};
use domicile_ledger::{Counts, HeldUp, StepCount};

/// After so many failures in a row what was read before counts no more: a failover takes about a second.
pub const FORGIVEN: u32 = 3;

/// What a ledger said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Requests that are not ended.
    pub open: i64,
    /// Those past their legal deadline.
    pub overdue: i64,
    /// The earliest legal deadline, in whole seconds.
    pub nearest_deadline: Option<Timestamp>,
    /// Days whose keys open requests were sealed with.
    pub epochs: BTreeSet<Date>,
    /// Nothing was ever filed: no request, open or ended, and nobody remembered as erased.
    pub empty: bool,
    /// When, by the ledger's clock.
    pub at: Timestamp,
    /// Whether a person is to look at some of them, since nobody was found.
    pub in_review: bool,
    /// Targets from which nobody can be erased, as workers find.
    pub failing: Vec<Failing>,
    /// Targets from which some can't be erased.
    pub refusing: Vec<Failing>,
    /// Targets that the workflow doesn't have any more, while requests wait for them.
    pub retired: BTreeSet<String>,
    /// What workers found in the rules of targets.
    pub findings: BTreeSet<(String, Finding)>,
    /// The regions whose workers found that the rules leave something out, if requests are held for that. None: none is.
    pub held: Option<BTreeSet<String>>,
}

/// A target that fails, while requests wait for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failing {
    /// The target.
    pub target: String,
    /// One word.
    pub reason: String,
    /// What is wrong, where, and what to do.
    pub detail: String,
}

impl From<&Counts> for Tally {
    fn from(counts: &Counts) -> Self {
        let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        let nearest = counts.nearest_deadline();
        let failing = |target: &str, why: &HeldUp| Failing {
            target: target.to_owned(),
            reason: why.reason.clone(),
            detail: why.detail.clone(),
        };
        // Of one that the workflow has no more nothing else needs to be known.
        let (retired, current): (Vec<&StepCount>, Vec<_>) =
            counts.steps.iter().partition(|s| s.retired);
        let said = |why: fn(&StepCount) -> Option<&HeldUp>| {
            let all = current.iter();
            let all = all.filter_map(|s| Some(failing(&s.target, why(s)?)));
            let mut all: Vec<Failing> = all.collect();
            // Steps of a target that moved are counted apart.
            all.dedup();
            all
        };
        let left_out = counts.findings.iter();
        let left_out = left_out.filter(|f| f.finding.weight == Weight::LeavesOut);
        Self {
            held: (counts.held > 0).then(|| left_out.map(|f| f.region.clone()).collect()),
            open: number(counts.open()),
            overdue: number(counts.requests.iter().map(|r| r.overdue).sum()),
            nearest_deadline: nearest.and_then(|t| Timestamp::from_second(t.as_second()).ok()),
            epochs: counts.epochs.iter().copied().collect(),
            empty: counts.empty,
            at: counts.at,
            in_review: counts.nobody_found() > 0,
            failing: said(|s| s.held_up.as_ref()),
            refusing: said(|s| s.last_failure.as_ref().filter(|_| s.held_up.is_none())),
            retired: retired.iter().map(|s| s.target.clone()).collect(),
            // Workers of several regions find the same.
            findings: counts
                .findings
                .iter()
                .map(|f| {
                    let reason = f.accepted.as_ref().map(|accepted| accepted.reason.as_str());
                    let finding = Finding {
                        // From here on the flag means that the ledger does defer it.
                        deferrable: reason == Some(Acceptance::PENDING_REVIEW),
                        ..f.finding.clone()
                    };
                    (f.target.clone(), finding)
                })
                .collect(),
        }
    }
}

/// What is known of a ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TallyReading {
    /// It was not read yet.
    #[default]
    Never,
    /// It said so within the last half minute.
    Known(Tally),
    /// It can't be read.
    Failed {
        /// Why.
        why: &'static str,
        /// What it said before.
        last: Option<Tally>,
    },
}

impl TallyReading {
    /// The latest that it said.
    #[must_use]
    pub fn tally(&self) -> Option<&Tally> {
        match self {
            Self::Never => None,
            Self::Known(tally) => Some(tally),
            Self::Failed { last, .. } => last.as_ref(),
        }
    }

    /// The reading after an attempt, of which there were `failures` in vain by now, this one included.
    #[must_use]
    pub fn after(self, attempt: Result<Tally, &'static str>, failures: u32) -> Self {
        match (attempt, self) {
            (Ok(tally), _) => Self::Known(tally),
            (Err(_), Self::Known(tally)) if failures < FORGIVEN => Self::Known(tally),
            (Err(why), before) => Self::Failed {
                why,
                last: before.tally().cloned(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn counts_come_to_what_is_wrong_with_which_target() {
        let step = |target: &str, more: serde_json::Value| {
            let mut step = json!({
                "target": target, "regions": ["us-west"], "parked": 0, "ready": 1, "leased": 0, "waiting": 0, "settling": 0,
                "done": 0, "failing": 1, "raised": 0, "overdue": 0,
            });
            step.as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            step
        };
        let why = json!({ "reason": "refused", "detail": "why" });
        let finding = |region: &str| json!({ "target": "a", "region": region, "weight": "leaves-out", "detail": "view v" });
        let mut counts: Counts = serde_json::from_value(json!({
            "at": "2027-01-01T00:00:00Z", "epochs": [], "empty": false,
            "requests": [{ "state": "in-review", "count": 1, "overdue": 0, "within_day": 0, "within_week": 0, "within_month": 1 }],
            "steps": [
                step("a", json!({ "last_failure": why })),
                step("b", json!({ "last_failure": why, "held_up": why })),
                step("old", json!({ "last_failure": why, "retired": true })),
            ],
            "findings": [finding("us-west"), finding("us-east")],
        }))
        .unwrap();
        let tally = Tally::from(&counts);
        let names = |all: &[Failing]| all.iter().map(|f| f.target.clone()).collect::<Vec<_>>();
        assert!(tally.in_review && tally.open == 1);
        assert_eq!(names(&tally.refusing), ["a"]);
        assert_eq!(names(&tally.failing), ["b"]);
        assert_eq!(tally.retired, ["old".to_owned()].into());
        assert_eq!(tally.findings.len(), 1, "two regions find the same");
        assert_eq!(tally.held, None);
        counts.held = 1;
        let both = ["us-east", "us-west"].map(str::to_owned);
        assert_eq!(Tally::from(&counts).held, Some(both.into()));
    }
}
