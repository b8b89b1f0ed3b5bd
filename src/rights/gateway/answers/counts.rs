//! Numbers: what the API and `kubectl domicile requests` are told of all requests together.
//!
//! Read by other versions, too: whatever came later may be absent.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Acceptance, HeldUp};
use crate::gateway::validate::word;
use domicile_ledger::model::Weight;
use domicile_ledger::{Counts, EndedCount, KindCount, RequestCount, RuleFinding, StepCount};

/// What isn't ended, counted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Counts)]
pub struct Tally {
    /// When, by the ledger's clock.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// How many requests aren't ended.
    pub open: u64,
    /// The earliest legal deadline of one of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub nearest_deadline: Option<Timestamp>,
    /// By state.
    pub requests: Vec<StateTally>,
    /// Those of them that aren't deletions, by kind and state.
    #[serde(default)]
    pub others: Vec<KindTally>,
    /// Those that ended within a day, by how.
    #[serde(default)]
    pub ended: Vec<EndedTally>,
    /// By target.
    pub targets: Vec<TargetTally>,
    /// How many are done at every target, and wait in review since the workflow's rules leave something out.
    #[serde(default)]
    pub held: u64,
    /// What is wrong with the rules of targets, as the targets themselves show it.
    #[serde(default)]
    pub findings: Vec<RuleTally>,
}

impl Tally {
    /// How many requests wait for a person to carry them out: corrections and opt-outs.
    #[must_use]
    pub fn by_hand(&self) -> u64 {
        let of = self.others.iter();
        let of = of.filter(|o| o.state == "in-review" && o.kind != "access");
        of.map(|o| o.count).sum()
    }

    /// How many wait for a person to look, since nobody was found.
    #[must_use]
    pub fn nobody_found(&self) -> u64 {
        self.in_state("in-review")
            .saturating_sub(self.by_hand() + self.held)
    }

    /// How many requests are in a state that isn't an end.
    #[must_use]
    pub fn in_state(&self, state: &str) -> u64 {
        let of = self.requests.iter().filter(|r| r.state == state);
        of.map(|r| r.count).sum()
    }
}

/// Requests of a kind and a state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = KindCounts)]
pub struct KindTally {
    /// access, correction or opt-out.
    #[schema(example = "access")]
    pub kind: String,
    /// The state.
    #[schema(example = "ready")]
    pub state: String,
    /// How many.
    pub count: u64,
    /// How many are past their deadline.
    pub overdue: u64,
}

/// Requests of a state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = StateCounts)]
pub struct StateTally {
    /// Which.
    pub state: String,
    /// How many.
    pub count: u64,
    /// How many are past their deadline.
    pub overdue: u64,
    /// How many have less than a day left; those overdue included.
    pub within_day: u64,
    /// Less than seven days.
    pub within_week: u64,
    /// Less than thirty days.
    pub within_month: u64,
}

/// Requests that ended in one way.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = EndedCounts)]
pub struct EndedTally {
    /// closed, nobody-found, withdrawn, unreadable or expired.
    #[schema(example = "closed")]
    pub state: String,
    /// How many.
    pub count: u64,
}

/// Something that is wrong with a target's rules.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Finding)]
pub struct RuleTally {
    /// The target.
    pub target: String,
    /// The region whose worker found it.
    pub region: String,
    /// fails (requests can't end there), leaves-out (something of a person may stay) or advice.
    #[schema(example = "leaves-out")]
    pub weight: String,
    /// The name by which spec.acceptedOmissions of the workflow has it, if it is left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "audit.orders_history")]
    pub about: Option<String>,
    /// What is wrong, where, and what to do.
    pub detail: String,
    /// Why somebody has accepted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub accepted: Option<Acceptance>,
}

impl RuleTally {
    /// Whether requests fail or wait for it.
    #[must_use]
    pub fn is_serious(&self) -> bool {
        self.weight != "advice" && (self.accepted.is_none() || self.is_pending_review())
    }

    /// Whether an upgrade found it, and it holds no request although nobody has accepted it.
    #[must_use]
    pub fn is_pending_review(&self) -> bool {
        let reason = self
            .accepted
            .as_ref()
            .map(|accepted| accepted.reason.as_str());
        reason == Some(domicile_ledger::model::Acceptance::PENDING_REVIEW)
    }
}

/// Steps of a target, of requests that aren't ended.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = TargetCounts)]
pub struct TargetTally {
    /// The target.
    pub target: String,
    /// Regions whose workers may touch it.
    pub regions: Vec<String>,
    /// These are exports for access requests, and not erasures.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub exports: bool,
    /// Wait for approval.
    pub parked: u64,
    /// Wait for a worker.
    pub ready: u64,
    /// In a worker's hands.
    pub leased: u64,
    /// Failed, and will be tried again.
    pub waiting: u64,
    /// Erased, to be looked at once more.
    pub settling: u64,
    /// Done, while another target isn't.
    pub done: u64,
    /// Have failed, and aren't done; all that wait, if it is the target that fails.
    pub failing: u64,
    /// Have failed, and little of their time is left: for a person to look at.
    pub raised: u64,
    /// Past their deadline.
    pub overdue: u64,
    /// What holds all of them up, if that is the target: it fails, or the workflow doesn't have it any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// Why one of those failed that have failed by themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub last_failure: Option<HeldUp>,
    /// When one of those is tried again, as the most urgent requests show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub next_try: Option<Timestamp>,
    /// The workflow doesn't have it any more, and requests wait for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub retired: bool,
}

impl TargetTally {
    /// How many steps aren't done.
    #[must_use]
    pub fn undone(&self) -> u64 {
        self.parked + self.ready + self.leased + self.waiting + self.settling
    }
}

impl From<Counts> for Tally {
    fn from(c: Counts) -> Self {
        Self {
            at: c.at,
            open: c.open(),
            nearest_deadline: c.nearest_deadline(),
            requests: c.requests.into_iter().map(StateTally::from).collect(),
            others: c.others.into_iter().map(KindTally::from).collect(),
            ended: c.ended.into_iter().map(EndedTally::from).collect(),
            targets: c.steps.into_iter().map(TargetTally::from).collect(),
            held: c.held,
            findings: c.findings.into_iter().map(RuleTally::from).collect(),
        }
    }
}

impl From<RequestCount> for StateTally {
    fn from(r: RequestCount) -> Self {
        Self {
            state: word(r.state),
            count: r.count,
            overdue: r.overdue,
            within_day: r.within_day,
            within_week: r.within_week,
            within_month: r.within_month,
        }
    }
}

impl From<KindCount> for KindTally {
    fn from(k: KindCount) -> Self {
        Self {
            kind: word(k.kind),
            state: word(k.state),
            count: k.count,
            overdue: k.overdue,
        }
    }
}

impl From<EndedCount> for EndedTally {
    fn from(e: EndedCount) -> Self {
        Self {
            state: word(e.state),
            count: e.count,
        }
    }
}

impl From<RuleFinding> for RuleTally {
    fn from(f: RuleFinding) -> Self {
        Self {
            target: f.target,
            region: f.region,
            weight: word(f.finding.weight),
            about: (f.finding.weight == Weight::LeavesOut).then(|| f.finding.name().to_owned()),
            detail: f.finding.detail,
            accepted: f.accepted.map(Acceptance::from),
        }
    }
}

impl From<StepCount> for TargetTally {
    fn from(s: StepCount) -> Self {
        let held_up = if s.retired {
            Some(HeldUp::retired(&s.target))
        } else {
            s.held_up.map(HeldUp::from)
        };
        Self {
            target: s.target,
            regions: s.regions,
            exports: s.exports,
            parked: s.parked,
            ready: s.ready,
            leased: s.leased,
            waiting: s.waiting,
            settling: s.settling,
            done: s.done,
            failing: s.failing,
            raised: s.raised,
            overdue: s.overdue,
            held_up,
            last_failure: s.last_failure.map(HeldUp::from),
            next_try: None,
            retired: s.retired,
        }
    }
}
