//! What the desk says, in English: of work, of requests, of what is in their way. Headings stand in the templates.
//!
//! Owns the sentences, and who can mend what. Never: a word of a program where there is one for people; a person's name or data.

use domicile_api::rights_workflow::Regime;
use domicile_ledger::StepState;
use domicile_ledger::desk::{ENOUGH, Entry, TargetTrouble, Work};
use domicile_ledger::figures::Answered;
use domicile_ledger::model::{Channel, Kind, State};
use domicile_rules::deadlines::rules;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};

/// What is asked for.
#[must_use]
pub fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Deletion => "deletion",
        Kind::Access => "copy of their data",
        Kind::Correction => "correction",
        Kind::OptOut => "opt-out",
    }
}

/// What a request's own page is called.
#[must_use]
pub fn heading(kind: Kind) -> &'static str {
    match kind {
        Kind::Deletion => "Somebody asks to be deleted",
        Kind::Access => "Somebody asks for a copy of their data",
        Kind::Correction => "Somebody asks for a correction",
        Kind::OptOut => "Somebody opts out",
    }
}

/// How a request came.
#[must_use]
pub fn channel(channel: Channel) -> &'static str {
    match channel {
        Channel::Api => "by a form or an app",
        Channel::Operator => "by letter, telephone or at the counter",
        Channel::Agent => "by an agent",
        Channel::Registry => "by a public list",
    }
}

/// Where a request stands.
#[must_use]
pub fn state(state: State) -> &'static str {
    match state {
        State::AwaitingApproval => "to be approved",
        State::Open => "being carried out",
        State::InReview => "in review",
        State::Ready => "copy ready",
        State::Closed => "done",
        State::NobodyFound => "nobody found",
        State::Withdrawn => "withdrawn",
        State::Unreadable => "unreadable",
        State::Expired => "copy not fetched",
    }
}

/// The same of one that may have been refused, which has no state of its own.
#[must_use]
pub fn state_of(ended: State, outcome: Option<&str>) -> &'static str {
    match outcome {
        Some("refused") => "refused",
        _ => state(ended),
    }
}

/// What it means that a request has ended so.
#[must_use]
pub fn ending(state: State, outcome: Option<&str>) -> &'static str {
    match (state, outcome) {
        (State::Closed | State::Withdrawn, Some("refused")) => "It was refused.",
        (State::Closed, _) => "It was carried out.",
        (State::NobodyFound, _) => "No system had anything of the person.",
        (State::Withdrawn, _) => "The person took it back.",
        (State::Unreadable, _) => {
            "Its key was lost, so nobody can know whom it was about: the person must ask again."
        }
        (State::Expired, _) => {
            "Nobody fetched the copy in time, and it was deleted: the person must ask again."
        }
        _ => "",
    }
}

/// What came of a request, as yearly reports say it.
#[must_use]
pub fn answered(answer: Answered) -> &'static str {
    match answer {
        Answered::Whole => "complied with in whole",
        Answered::Part => "complied with in part",
        Answered::Nothing => "nothing found",
        Answered::Refused => "refused",
        Answered::Withdrawn => "taken back",
        Answered::Lapsed => "ended without an answer",
        Answered::Again => "filed again",
        Answered::Open => "not answered yet",
    }
}

/// A law, by the place where it holds.
#[must_use]
pub fn law(id: &str) -> String {
    match Regime::deserialize(StrDeserializer::<Error>::new(id)) {
        Ok(regime) => rules(regime).title.to_owned(),
        Err(_) => id.to_owned(),
    }
}

/// What there is to do, in a word or two.
#[must_use]
pub fn work(work: Work) -> &'static str {
    match work {
        Work::Approve => "Approve",
        Work::NobodyFound => "Nobody found",
        Work::CarryOut => "Carry out",
        Work::HandOver => "Hand over",
        Work::FileAgain => "File again",
        Work::Acknowledge => "Acknowledge",
        Work::Respond => "Send the response",
    }
}

/// Why that is, and how it is done.
#[must_use]
pub fn remedy(work: Work, kind: Kind, targets: &[String]) -> String {
    match work {
        Work::Approve => {
            "Make sure that the person is who they say they are. Nothing is done before somebody approves it, and the date doesn't wait."
                .to_owned()
        }
        Work::NobodyFound => {
            "No system has anything of the person. See whether they are written otherwise, or have another number: then file them again. \
             If not, close it, and tell them."
                .to_owned()
        }
        Work::CarryOut if kind == Kind::OptOut => {
            "Stop selling and sharing the person's data, in every system that does. Then close it, and tell them.".to_owned()
        }
        Work::CarryOut => {
            "Correct what the person says is wrong, in every system that has it. Then close it, and tell them.".to_owned()
        }
        Work::HandOver => {
            "Fetch the copy, see that it names nobody else, and give it to the person. Then say so: it is deleted, and nobody has it but them."
                .to_owned()
        }
        Work::FileAgain => format!(
            "{} can't look for the person by what the request says of them. File them again with the number or address that is known there, \
             and let that request take the place of this one.",
            list(targets)
        ),
        Work::Acknowledge => {
            "Confirm to the data subject that you received the request, then record the letter as sent.".to_owned()
        }
        Work::Respond => {
            "Send the data subject the final response, then record the letter as sent. Recording it deletes the contact address.".to_owned()
        }
    }
}

/// What is said to who has filed a request that somebody else must approve.
pub const ANOTHER: &str =
    "You have filed it, so somebody else must approve it. The date doesn't wait.";

/// The same for a line of a list.
#[must_use]
pub fn brief(entry: &Entry) -> String {
    match entry.work {
        Some(Work::Approve) => "is it them?".to_owned(),
        Some(Work::NobodyFound) => "no system has them: look why".to_owned(),
        Some(Work::CarryOut) => "by hand, in your systems".to_owned(),
        Some(Work::HandOver) => "their copy is ready".to_owned(),
        Some(Work::FileAgain) => {
            format!("{} needs another number or address", list(&entry.targets))
        }
        Some(Work::Acknowledge) => "confirm receipt to the data subject".to_owned(),
        Some(Work::Respond) if entry.work_due < Some(entry.deadline) => {
            "before the contact address expires".to_owned()
        }
        Some(Work::Respond) => "the request is closed".to_owned(),
        None => String::new(),
    }
}

/// What is in the way of many requests, and who can mend it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// What is wrong.
    pub what: String,
    /// Who must act.
    pub who: &'static str,
}

/// Of a word by which a target or its steps fail.
#[must_use]
pub fn obstacle(target: Option<&str>, reason: &str) -> Obstacle {
    let is_at_target = target.is_some();
    let target = target.unwrap_or("a system");
    let (what, who) = match reason {
        "unreachable" => (format!("{target} doesn't answer"), TARGET),
        "credentials" => (
            format!("{target} doesn't accept the password or certificate that it is shown"),
            TARGET,
        ),
        "missing" => (
            format!("{target} doesn't have a table or column that the rules name"),
            WORKFLOW,
        ),
        "identifier" => (
            format!("{target} can't look for the person by what the request says of them"),
            "You can mend it: file the person again, as that system knows them.",
        ),
        "timeout" => (format!("{target} takes too long"), TARGET),
        "refused" => (format!("{target} refuses to do it"), TARGET),
        "locked" => (format!("others keep {target} busy"), TARGET),
        "still-there" => (
            format!("{target} has the data again after it was erased"),
            TARGET,
        ),
        "lease-expired" => (
            format!("whoever works at {target} breaks off again and again"),
            WORKFLOW,
        ),
        "no-worker" => (format!("nobody works at {target}"), WORKFLOW),
        "retired" => (
            format!("{target} isn't part of the workflow any more"),
            WORKFLOW,
        ),
        "rules-leave-out" if is_at_target => (
            format!("deletions in {target} wait, because the workflow's rules omit linked data"),
            WORKFLOW,
        ),
        "rules-leave-out" => (
            "everything is done, but the workflow's rules leave something out".to_owned(),
            WORKFLOW,
        ),
        "protocol" => (format!("{target} answers what it never should"), TARGET),
        _ => (format!("{target} fails"), TARGET),
    };
    Obstacle { what, who }
}

const TARGET: &str = "The administrator of that system must act.";
const WORKFLOW: &str = "The administrator of the workflow must act.";

/// What an administrator is to be told of a trouble. Nothing of a person is in it.
#[must_use]
pub fn message(trouble: &TargetTrouble, workflow: &str, due: Option<&str>) -> String {
    let what = obstacle(trouble.target.as_deref(), &trouble.reason).what;
    let first = due.map(|due| format!(", the first until {due}"));
    let detail = trouble.detail.as_deref().map(|d| format!(" {d}."));
    format!(
        "{} of the workflow {workflow} can't end{}: {what}.{} ({})",
        requests(trouble.waiting),
        first.unwrap_or_default(),
        detail.unwrap_or_default(),
        trouble.reason
    )
}

/// So many requests.
#[must_use]
pub fn requests(n: u32) -> String {
    match n {
        1 => "1 request".to_owned(),
        n => format!("{} requests", count(n)),
    }
}

/// A number that was counted up to [`ENOUGH`].
#[must_use]
pub fn count(n: u32) -> String {
    match n {
        ENOUGH.. => format!("{},{:03}+", ENOUGH / 1_000, ENOUGH % 1_000),
        n => n.to_string(),
    }
}

/// Where a step stands that hasn't ended.
#[must_use]
pub fn standing(state: StepState, settling: bool, failures: u32) -> &'static str {
    match state {
        StepState::Parked => "waits for approval",
        StepState::Waiting | StepState::Ready | StepState::Leased if settling => {
            "erased, and looked at once more"
        }
        StepState::Ready if failures == 0 => "not begun",
        StepState::Leased => "at work",
        StepState::Ready | StepState::Waiting => "is tried again",
        StepState::Done => "done",
    }
}

/// Names, as a sentence has them.
fn list(names: &[String]) -> String {
    match names {
        [] => "A system".to_owned(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::failure::Reason;

    #[test]
    fn every_word_by_which_a_step_fails_has_a_sentence() {
        let reasons = [
            Reason::Unreachable,
            Reason::Credentials,
            Reason::Missing,
            Reason::Identifier,
            Reason::Timeout,
            Reason::Refused,
            Reason::Locked,
            Reason::StillThere,
            Reason::Protocol,
        ];
        let said = reasons.map(Reason::as_str);
        let others = ["lease-expired", "no-worker", "retired", "rules-leave-out"];
        for reason in said.into_iter().chain(others) {
            let what = obstacle(Some("mail"), reason).what;
            assert_ne!(what, obstacle(Some("mail"), "a new word").what, "{reason}");
        }
    }

    #[test]
    fn an_administrator_is_told_what_and_how_many() {
        let trouble = TargetTrouble {
            target: Some("accounts".to_owned()),
            reason: "unreachable".to_owned(),
            detail: Some("accounts-1 refuses connections: start it".to_owned()),
            waiting: ENOUGH,
            nearest: None,
        };
        assert_eq!(
            message(&trouble, "records/consumers", Some("Thu 14 Jan")),
            "1,000+ requests of the workflow records/consumers can't end, the first until Thu 14 Jan: accounts doesn't answer. \
             accounts-1 refuses connections: start it. (unreachable)"
        );
        assert_eq!(requests(1), "1 request");
    }

    #[test]
    fn names_are_listed_as_people_do() {
        let names = ["a", "b", "c"].map(str::to_owned);
        assert_eq!(list(&names), "a, b and c");
        assert_eq!(list(&names[..1]), "a");
    }
}
