//! What the API says: the forms of its answers.
//!
//! Owns their names, which are stable; the ledger's types may change behind them. Never: an identifier, or a hash of one.

mod counts;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use super::problem::Document;
use super::validate::{NewRequest, word};
pub use counts::{EndedTally, KindTally, RuleTally, StateTally, Tally, TargetTally};
use domicile_ledger::model::{self, Evidence, Filing, Outcome, State};
use domicile_ledger::{self, Listed, RequestView, StepState, StepView};
use domicile_rules::deadlines::Clocks;

/// A request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Request)]
pub struct Request {
    /// Its id.
    pub id: Uuid,
    /// What is asked for.
    #[schema(example = "deletion")]
    pub kind: String,
    /// awaiting-approval; open; in-review (no target had anything of the person, and somebody is to look: close it, or retry. Or a
    /// correction or an opt-out: carry it out, and close it. Or it has `heldUp`: the workflow's rules leave something out); ready (the archive can be fetched). Ended: closed (the person was erased, or
    /// has the copy, or a person has carried it out), nobody-found (no target had anything of them), withdrawn, unreadable (its keys
    /// were lost: the person must ask again), expired (nobody has fetched the archive).
    #[schema(example = "open")]
    pub state: String,
    /// Under which laws.
    pub regimes: Vec<String>,
    /// How it came.
    #[schema(example = "api")]
    pub channel: String,
    /// When the clocks began.
    #[schema(value_type = String, format = DateTime)]
    pub received_at: Timestamp,
    /// Until when its receipt must be confirmed to the person. Absent: no law asks for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub acknowledge_by: Option<Timestamp>,
    /// The legal deadline, before any extension.
    #[schema(value_type = String, format = DateTime)]
    pub answer_by: Timestamp,
    /// The legal deadline after the extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub extended_to: Option<Timestamp>,
    /// Why it was extended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub extension_reason: Option<String>,
    /// Until when its archive can be fetched. Only if it is ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub fetch_by: Option<Timestamp>,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub closed_at: Option<Timestamp>,
    /// Who ended it, if that was a person's word.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub decision: Option<Decision>,
    /// It is done at every target, and doesn't end since the workflow's rules leave something out: what, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// One per target. Absent in the answer to a new filing, when nothing has happened yet, and where a person carries it out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub steps: Vec<Step>,
}

/// A person's word by which a request ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Decision)]
pub struct Decision {
    /// Whose: a user of the API server, or the name of a client certificate.
    pub by: String,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// What came of a correction or an opt-out: done, refused or nobody-found. Of any other request: refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "done")]
    pub outcome: Option<String>,
    /// Why it was refused: not-verifiable, not-the-person, exempt or other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "not-verifiable")]
    pub reason: Option<String>,
    /// Which section of a law permits that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "Civ. Code 1798.105(d)(8)")]
    pub section: Option<String>,
}

/// What is done at one target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Step)]
pub struct Step {
    /// The target.
    #[schema(example = "accounts")]
    pub target: String,
    /// Regions whose workers may touch it.
    pub regions: Vec<String>,
    /// parked (waits for approval), ready, leased (a worker is at it), waiting (it failed and is tried again),
    /// settling (erased and seen absent; looked at once more) or done.
    #[schema(example = "done")]
    pub state: String,
    /// How often it was begun.
    pub attempts: u32,
    /// How often it failed.
    pub failures: u32,
    /// Why it failed last, in one word.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub last_failure: Option<String>,
    /// The same in a sentence: what is wrong, where, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub detail: Option<String>,
    /// When it is tried again, or looked at once more. Absent: as soon as a worker is free, or never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub next_try: Option<Timestamp>,
    /// What holds it up now, with all others at its target: the target itself fails, or is gone from the workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// The workflow doesn't have its target any more, so nobody works on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub retired: bool,
    /// How it ended: absent (no byte is left in any copy that the connector knows of), bounded (no query finds it; the bytes
    /// have left by `until`), excepted (the law keeps it, by `section`), retired (the workflow has no such target any more,
    /// and a person ended the step) or exported (copied for the person; nothing was erased).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "absent")]
    pub outcome: Option<String>,
    /// By when bytes have left, if bounded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub until: Option<Timestamp>,
    /// Which section of which law, if excepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub section: Option<String>,
    /// Whether the target had anything of the person. Absent: it isn't known (yet).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub found: Option<bool>,
    /// What was seen: numbers, times, names of objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>, required = false)]
    pub evidence: Option<serde_json::Map<String, Value>>,
    /// Exported columns and fields whose names suggest a secret, such as a password hash. Review them before you deliver the
    /// archive, and add them to the target's `withhold`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub possible_secrets: Vec<String>,
    /// What the target's rules leave out: neither outcome nor evidence speaks of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub omissions: Vec<Omission>,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub finished_at: Option<Timestamp>,
}

/// Something that the rules of a target leave out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Omission)]
pub struct Omission {
    /// What: the name by which spec.acceptedOmissions of the workflow has it.
    #[schema(example = "audit.orders_history")]
    pub about: String,
    /// What to do. Only while nobody has accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub detail: Option<String>,
    /// Why somebody has accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub accepted: Option<Acceptance>,
}

/// Why the rules may leave something out, as the workflow says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Acceptance)]
pub struct Acceptance {
    /// NobodyInIt (it holds nothing of these people), ErasedOtherwise or KeptKnowingly.
    #[schema(example = "NobodyInIt")]
    pub reason: String,
    /// The same in the words of whoever accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub because: Option<String>,
}

impl From<model::Omission> for Omission {
    fn from(o: model::Omission) -> Self {
        Self {
            about: o.about,
            detail: o.detail,
            accepted: o.accepted.map(Acceptance::from),
        }
    }
}

impl From<model::Acceptance> for Acceptance {
    fn from(a: model::Acceptance) -> Self {
        Self {
            reason: a.reason,
            because: a.because,
        }
    }
}

/// Why nothing can be done at a target, or a request doesn't end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HeldUp)]
pub struct HeldUp {
    /// One word: unreachable, credentials, missing, refused, … Of a whole request: rules-leave-out.
    #[schema(example = "credentials")]
    pub reason: String,
    /// What is wrong, where, and what to do.
    pub detail: String,
}

impl HeldUp {
    /// A target that the workflow doesn't have any more.
    fn retired(target: &str) -> Self {
        Self {
            reason: "retired".to_owned(),
            detail: format!(
                "the workflow has no target {target} any more, so nobody works on this: put the target back, or end what waits \
                 for it by POST /v1/targets/{target}/retire"
            ),
        }
    }
}

/// What keeps a request from ending, or from being closed by a person, though it is done at every target: what the rules leave out and
/// nobody has accepted.
#[must_use]
pub fn left_out(view: &RequestView) -> Option<HeldUp> {
    let open = view.steps.iter().flat_map(|step| {
        let open = step.omissions.iter().filter(|o| o.accepted.is_none());
        open.map(|o| format!("{} at target {}", o.about, step.target))
    });
    let open: Vec<String> = open.collect();
    let detail = match (open.is_empty(), view.held) {
        (true, false) => return None,
        (true, true) => "the rules were completed, or somebody has accepted what they leave out: it goes on within a minute".to_owned(),
        (false, _) => format!(
            "the workflow's rules leave out {}: add that to the rules, or say in spec.acceptedOmissions why it may be left out. Requests \
             then go on by themselves",
            open.join(", ")
        ),
    };
    let reason = "rules-leave-out".to_owned();
    Some(HeldUp { reason, detail })
}

impl From<domicile_ledger::HeldUp> for HeldUp {
    fn from(h: domicile_ledger::HeldUp) -> Self {
        Self {
            reason: h.reason,
            detail: h.detail,
        }
    }
}

impl Request {
    /// Of a filing that has just become durable.
    #[must_use]
    pub fn filed(filing: &Filing, clocks: &Clocks) -> Self {
        Self {
            id: filing.id,
            kind: word(filing.kind),
            state: word(if filing.needs_approval {
                State::AwaitingApproval
            } else if filing.kind.is_by_hand() {
                State::InReview
            } else {
                State::Open
            }),
            regimes: filing.regimes.iter().map(word).collect(),
            channel: word(filing.channel),
            received_at: filing.received_at,
            acknowledge_by: clocks.acknowledge_by,
            answer_by: clocks.answer_by,
            extended_to: None,
            extension_reason: None,
            fetch_by: None,
            closed_at: None,
            decision: None,
            held_up: None,
            steps: Vec::new(),
        }
    }
}

impl From<RequestView> for Request {
    fn from(v: RequestView) -> Self {
        let held_up = left_out(&v).filter(|_| v.state == State::InReview);
        Self {
            held_up,
            id: v.id,
            kind: word(v.kind),
            state: word(v.state),
            regimes: v.regimes,
            channel: word(v.channel),
            received_at: v.received_at,
            acknowledge_by: v.acknowledge_by,
            answer_by: v.answer_by,
            extended_to: v.extended_to,
            extension_reason: v.extension_reason,
            fetch_by: v.fetch_by,
            closed_at: v.closed_at,
            decision: v.decision.map(|d| Decision {
                by: d.by,
                at: d.at,
                outcome: d.outcome,
                reason: d.reason,
                section: d.section,
            }),
            steps: v.steps.into_iter().map(Step::from).collect(),
        }
    }
}

impl From<StepView> for Step {
    fn from(s: StepView) -> Self {
        let possible_secrets = s.possible_secrets().map(str::to_owned).collect();
        let state = match s.state {
            StepState::Parked => "parked",
            StepState::Ready => "ready",
            StepState::Leased => "leased",
            StepState::Waiting if s.settling => "settling",
            StepState::Waiting => "waiting",
            StepState::Done => "done",
        };
        let (outcome, until, section) = match s.outcome {
            None => (None, None, None),
            Some(Outcome::Absent) => (Some("absent"), None, None),
            Some(Outcome::Bounded { until }) => (Some("bounded"), Some(until), None),
            Some(Outcome::Excepted { section }) => (Some("excepted"), None, Some(section)),
            Some(Outcome::Retired) => (Some("retired"), None, None),
            Some(Outcome::Exported) => (Some("exported"), None, None),
        };
        // A worker's lease has an end, too, which says nothing of another try.
        let waits = s.state == StepState::Waiting && !s.retired;
        let held_up = if s.retired {
            Some(HeldUp::retired(&s.target))
        } else {
            s.held_up.map(HeldUp::from)
        };
        Self {
            target: s.target,
            regions: s.regions,
            state: state.to_owned(),
            attempts: s.attempts,
            failures: s.failures,
            last_failure: s.last_failure,
            detail: s.detail,
            next_try: s.due_at.filter(|_| waits),
            held_up,
            retired: s.retired,
            outcome: outcome.map(str::to_owned),
            until,
            section,
            found: s.evidence.as_ref().and_then(Evidence::found),
            possible_secrets,
            evidence: s.evidence.map(|e| e.0),
            omissions: s.omissions.into_iter().map(Omission::from).collect(),
            finished_at: s.finished_at,
        }
    }
}

/// Many requests to file.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Bulk)]
pub struct Bulk {
    /// 1 to 1,000 of them.
    #[schema(min_items = 1, max_items = 1000)]
    pub requests: Vec<BulkItem>,
}

/// One of them.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = BulkItem)]
pub struct BulkItem {
    /// The request.
    pub request: NewRequest,
    /// What the header `Idempotency-Key` is to a single filing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, max_length = 255)]
    pub idempotency_key: Option<String>,
}

/// Its fields.
pub const BULK_ITEM_FIELDS: &[&str] = &["request", "idempotencyKey"];

/// What became of a bulk.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = BulkResult)]
pub struct BulkResult {
    /// How many are new and durable.
    pub accepted: usize,
    /// How many were there already.
    pub repeated: usize,
    /// How many were refused.
    pub refused: usize,
    /// One per request, in the same order.
    pub results: Vec<ItemResult>,
}

/// What became of one of a bulk.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ItemResult)]
pub struct ItemResult {
    /// As for a single filing: 201 (new), 200 (it was there already), 409, 422.
    #[schema(example = 201)]
    pub status: u16,
    /// Its id; the earlier one's, if it was there already.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub id: Option<Uuid>,
    /// Until when it must be answered. Only if it is new.
    #[serde(rename = "answerBy", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub answer_by: Option<Timestamp>,
    /// Present, and true, if the request is new and awaits approval.
    #[serde(
        rename = "awaitingApproval",
        skip_serializing_if = "std::ops::Not::not"
    )]
    #[schema(required = false)]
    pub awaiting_approval: bool,
    /// Why it was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub problem: Option<Document>,
}

/// Why and since when a deadline is extended.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Extension)]
pub struct Extension {
    /// When the person was told of the extension, with the reason.
    #[schema(value_type = String, format = DateTime)]
    pub notice_sent_at: Timestamp,
    /// complexity, number-of-requests or other.
    #[schema(example = "complexity")]
    pub reason: String,
}

/// Its fields.
pub const EXTENSION_FIELDS: &[&str] = &["noticeSentAt", "reason"];
/// What may be a reason. Words, not text: somebody would write the person's name into it.
pub const EXTENSION_REASONS: &[&str] = &["complexity", "number-of-requests", "other"];

/// What came of a request that only a person can carry out.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Conclusion)]
pub struct Conclusion {
    /// done; refused (a law permits that, and the person was told why); or nobody-found (you have nothing of the person).
    #[schema(example = "done")]
    pub outcome: String,
}

/// Its fields.
pub const CONCLUSION_FIELDS: &[&str] = &["outcome"];
/// What may be an outcome.
pub const CONCLUSIONS: &[&str] = &["done", "refused", "nobody-found"];

/// Why a request isn't carried out.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Refusal)]
pub struct Refusal {
    /// not-verifiable (nobody can make sure that the person is who they say they are), not-the-person, exempt (a law permits it) or other.
    #[schema(example = "not-verifiable")]
    pub reason: String,
    /// Which section of a law permits it; with `exempt` only.
    #[schema(
        required = false,
        example = "Civ. Code 1798.105(d)(8)",
        max_length = 40
    )]
    pub section: Option<String>,
}

/// Its fields.
pub const REFUSAL_FIELDS: &[&str] = &["reason", "section"];
/// What may be a reason.
pub const REFUSAL_REASONS: &[&str] = &["not-verifiable", "not-the-person", "exempt", "other"];

/// Why what waits for a target that the workflow doesn't have any more is ended.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Retirement)]
pub struct Retirement {
    /// switched-off (the system is gone, with all that it held), renamed (the workflow has it under another name) or
    /// erased-by-hand.
    #[schema(example = "switched-off")]
    pub reason: String,
}

/// Its fields.
pub const RETIREMENT_FIELDS: &[&str] = &["reason"];
/// What may be a reason.
pub const RETIREMENT_REASONS: &[&str] = &["switched-off", "renamed", "erased-by-hand"];

/// What became of it.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Retired)]
pub struct Retired {
    /// How many requests waited for the target, and don't any more.
    pub requests: u64,
    /// Whether these are all. If not, there was no time for the others: ask again.
    pub complete: bool,
}

/// A page of a list.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Page)]
pub struct Page {
    /// Requests, by deadline; those that have ended by their end.
    pub items: Vec<Entry>,
    /// What to give as `after` for the next page. Absent: this is the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub next: Option<String>,
}

/// A request in a list.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Entry)]
pub struct Entry {
    /// Its id.
    pub id: Uuid,
    /// What is asked for.
    pub kind: String,
    /// Where it stands.
    pub state: String,
    /// Under which laws.
    pub regimes: Vec<String>,
    /// How it came.
    pub channel: String,
    /// When the clocks began.
    #[schema(value_type = String, format = DateTime)]
    pub received_at: Timestamp,
    /// Until when its receipt must be confirmed to the person.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub acknowledge_by: Option<Timestamp>,
    /// The legal deadline as it stands.
    #[schema(value_type = String, format = DateTime)]
    pub deadline: Timestamp,
    /// Whether it was extended.
    pub extended: bool,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub closed_at: Option<Timestamp>,
    /// How many steps it has.
    pub steps: u32,
    /// How many are done.
    pub steps_done: u32,
    /// How many have failed and aren't done.
    pub steps_failing: u32,
}

impl From<Listed> for Entry {
    fn from(l: Listed) -> Self {
        Self {
            id: l.id,
            kind: word(l.kind),
            state: word(l.state),
            regimes: l.regimes,
            channel: word(l.channel),
            received_at: l.received_at,
            acknowledge_by: l.acknowledge_by,
            deadline: l.deadline,
            extended: l.extended,
            closed_at: l.closed_at,
            steps: l.steps,
            steps_done: l.steps_done,
            steps_failing: l.steps_failing,
        }
    }
}
