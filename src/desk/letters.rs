//! Letters to people: their receipt, why it takes longer, why it is refused, what came of it.
//!
//! Owns the desk's own texts, which are to be copied, and when each is due; `own` has those of a team. Never: has a name in it; says more than
//! the proof does.

mod own;

use std::collections::BTreeSet;

use domicile_ledger::RequestView;
use domicile_ledger::acts::{Deed, Letter};
use domicile_ledger::extension::extendable_to;
use domicile_ledger::model::{Kind, Outcome, State};
use jiff::Timestamp;
use jiff::civil::Date;

use crate::dates::Claim;
pub use own::{ENGLISH, Fact, Facts, Own};

/// A letter that can be sent now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// Which.
    pub letter: Letter,
    /// What it is called.
    pub title: &'static str,
    /// To be copied.
    pub text: String,
    /// What a team's own is called, the closest first.
    pub names: Vec<String>,
    /// What that can say.
    pub facts: Facts,
}

/// All that can be sent now.
#[must_use]
pub fn drafts(view: &RequestView, now: Timestamp) -> Vec<Draft> {
    let refused = view
        .decision
        .as_ref()
        .filter(|d| d.outcome.as_deref() == Some("refused"));
    if let Some(decision) = refused {
        let why = decision.reason.as_deref().unwrap_or("other");
        let section = decision.section.as_deref();
        return vec![Draft {
            letter: Letter::Refusal,
            title: "It is refused",
            text: text(view, &refusal(why, section)),
            names: vec![format!("refusal-{why}"), "refusal".to_owned()],
            facts: facts(view, now, [("section", section.map(said))]),
        }];
    }
    if is_filed_anew(view) {
        // The other request has the answer.
        return Vec::new();
    }
    if view.state.has_ended() {
        return answer(view, now).into_iter().collect();
    }
    let draft = |letter, title, name: &str, by, body: &str| Draft {
        letter,
        title,
        text: text(view, body),
        names: vec![format!("{name}-{}", view.kind), name.to_owned()],
        facts: facts(view, now, [("answer-by", Some(Fact::Day(by)))]),
    };
    let by = day(view, view.deadline());
    let receipt = format!(
        "We have it, and answer by {}. If we need to know more before that, we write to you again.",
        written(by)
    );
    let receipt = draft(Letter::Receipt, "It has arrived", "receipt", by, &receipt);
    let to = match view.extended_to {
        Some(to) => Some(to),
        None => extendable_to(view, now, now).ok(),
    };
    let later = to.map(|to| {
        // Another law may be the one by which it is due then, whose days end elsewhere.
        let to = claim(view, true).day_of(to, to);
        let body = format!(
            "We need more time for it than we had thought, since [it is complex, or: we have many requests at present]. We answer by {}.",
            written(to)
        );
        draft(Letter::Extension, "It takes longer", "extension", to, &body)
    });
    std::iter::once(receipt).chain(later).collect()
}

/// The desk's own, whole.
fn text(view: &RequestView, body: &str) -> String {
    format!("{} {body}\n\nNumber: {}", opening(view), view.id)
}

fn said(text: &str) -> Fact {
    Fact::Text(text.to_owned())
}

fn facts<const N: usize>(
    view: &RequestView,
    now: Timestamp,
    more: [(&'static str, Option<Fact>); N],
) -> Facts {
    let always = [
        ("reference", Some(Fact::Text(view.id.to_string()))),
        ("received", Some(Fact::Day(received(view)))),
        ("today", Some(Fact::Day(day(view, now)))),
    ];
    always.into_iter().chain(more).collect()
}

/// When a letter was sent, if it was, and by whom.
#[must_use]
pub fn sent(deeds: &[Deed], letter: Letter) -> Option<&Deed> {
    let word = serde_json::to_value(letter).ok()?;
    deeds
        .iter()
        .find(|deed| deed.act == "letter" && deed.details.get("letter") == Some(&word))
}

/// When the person was told that it takes longer; now, if they weren't yet.
#[must_use]
pub fn told_of_extension(deeds: &[Deed], now: Timestamp) -> Timestamp {
    sent(deeds, Letter::Extension).map_or(now, |deed| deed.at)
}

fn opening(view: &RequestView) -> String {
    let asked = match view.kind {
        Kind::Deletion => "to delete your data",
        Kind::Access => "for a copy of your data",
        Kind::Correction => "to correct your data",
        Kind::OptOut => "not to sell or share your data",
    };
    format!("On {} you asked us {asked}.", written(received(view)))
}

fn refusal(reason: &str, section: Option<&str>) -> String {
    let why = match (reason, section) {
        ("not-verifiable", _) => "We couldn't make sure that it was you who asked, and your data must not be touched for anybody else.".to_owned(),
        ("not-the-person", _) => "What we were given doesn't belong to the person whose data it is about.".to_owned(),
        ("exempt", Some(section)) => format!("The law permits us not to do so: {section}."),
        _ => "We can't do so, since [why].".to_owned(),
    };
    format!(
        "{why} If you think that this is wrong, answer this letter, and somebody else here looks at it again. You can also complain to the \
         authority that protects data where you live."
    )
}

fn answer(view: &RequestView, now: Timestamp) -> Option<Draft> {
    let kind = view.kind.to_string();
    let (name, body) = match (view.state, view.kind) {
        (State::NobodyFound, _) => (
            "nobody-found",
            "We have looked in all our systems. There is nothing about you by what you told us. If you are known to us by another address or \
             number, tell us that one."
                .to_owned(),
        ),
        (State::Closed, Kind::Deletion) => (&*kind, deleted(view)),
        (State::Closed, Kind::Access) => (&*kind, "You have the copy.".to_owned()),
        (State::Closed, Kind::Correction) => (&*kind, "Your data is corrected.".to_owned()),
        (State::Closed, Kind::OptOut) => (
            &*kind,
            "We don't sell or share your data any more.".to_owned(),
        ),
        (State::Expired, _) => (
            "expired",
            "The copy was ready, nobody fetched it in time, and it is deleted. Ask us again if you still want one.".to_owned(),
        ),
        _ => return None,
    };
    let omitted = omitted(view);
    let body = match &omitted {
        Some(list) => format!("{body}\n\nOur response does not include the following:\n{list}"),
        None => body,
    };
    let until = last_copies(view).map(|until| Fact::Day(day(view, until)));
    Some(Draft {
        letter: Letter::Answer,
        title: "What came of it",
        text: text(view, &body),
        names: vec![format!("answer-{name}")],
        facts: facts(
            view,
            now,
            [
                ("copies-until", until),
                ("kept", kept(view).map(Fact::Text)),
                ("omitted", omitted.map(Fact::Text)),
            ],
        ),
    })
}

/// Lists the data that the response to an access request omits, one item per line.
fn omitted(view: &RequestView) -> Option<String> {
    let omissions = view.export_omissions();
    let lines: Vec<String> = omissions.iter().map(|o| format!("- {o}")).collect();
    (!lines.is_empty() && view.state != State::Expired).then(|| lines.join("\n"))
}

/// What is gone, what leaves the last copies later, and what a law keeps.
fn deleted(view: &RequestView) -> String {
    let mut text = "Your data is deleted.".to_owned();
    if let Some(until) = last_copies(view) {
        text.push_str(&format!(
            " It leaves our last copies by {}.",
            written(day(view, until))
        ));
    }
    if let Some(kept) = kept(view) {
        text.push_str(&format!(
            " Some of it we must keep, since the law asks for it: {kept}."
        ));
    }
    text
}

/// Until when something of theirs is in copies, such as backups.
fn last_copies(view: &RequestView) -> Option<Timestamp> {
    let outcomes = view.steps.iter().filter_map(|step| step.outcome.as_ref());
    let last = outcomes.filter_map(|outcome| match outcome {
        Outcome::Bounded { until } => Some(*until),
        _ => None,
    });
    last.max()
}

/// Whether the person was filed again, with something that this request lacked.
#[must_use]
pub fn is_filed_anew(view: &RequestView) -> bool {
    let mut steps = view.steps.iter();
    view.state.has_ended()
        && steps.any(|step| {
            let evidence = step.evidence.as_ref().map(|e| e.0.get("reason"));
            evidence.flatten() == Some(&"filed-anew".into())
        })
}

/// By which sections of laws, or for which reasons that somebody gave, something of theirs is kept.
fn kept(view: &RequestView) -> Option<String> {
    let outcomes = view.steps.iter().filter_map(|step| step.outcome.as_ref());
    let sections = outcomes.filter_map(|outcome| match outcome {
        Outcome::Excepted { section } => Some(section.as_str()),
        _ => None,
    });
    let omissions = view.steps.iter().flat_map(|step| &step.omissions);
    let accepted = omissions.filter_map(|omission| omission.accepted.as_ref());
    let knowingly = accepted.filter(|a| a.reason == "KeptKnowingly");
    let reasons = knowingly.map(|a| a.because.as_deref().unwrap_or("[why]"));
    let sections: BTreeSet<&str> = sections.chain(reasons).collect();
    (!sections.is_empty()).then(|| Vec::from_iter(sections).join("; "))
}

fn claim(view: &RequestView, extended: bool) -> Claim<'_> {
    Claim {
        kind: view.kind,
        regimes: &view.regimes,
        received: view.received_at,
        extended,
    }
}

/// A day as it is where the request's law holds.
fn day(view: &RequestView, at: Timestamp) -> Date {
    claim(view, view.extended_to.is_some()).day_of(at, view.deadline())
}

/// The day on which they asked.
fn received(view: &RequestView) -> Date {
    claim(view, view.extended_to.is_some()).received_on()
}

fn written(day: Date) -> String {
    day.strftime("%-d %B %Y").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn view(more: &Value) -> RequestView {
        let mut view = json!({
            "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "regimes": ["eu-gdpr"], "channel": "api",
            "state": "open", "received_at": "2026-12-01T10:00:00Z", "answer_by": "2026-12-31T22:59:59Z", "steps": [],
        });
        let more = more.as_object().unwrap().clone();
        view.as_object_mut().unwrap().extend(more);
        serde_json::from_value(view).unwrap()
    }

    fn texts(more: &Value) -> Vec<(Letter, String)> {
        let now = "2026-12-05T10:00:00Z".parse().unwrap();
        let drafts = drafts(&view(more), now).into_iter();
        let text = |draft: Draft| {
            // A team's own has all the places that it may name.
            let places = own::examples(draft.letter);
            assert!(draft.facts.keys().eq(places.keys()), "{draft:?}");
            (draft.letter, draft.text)
        };
        drafts.map(text).collect()
    }

    #[test]
    fn an_open_request_has_its_receipt_and_perhaps_an_extension() {
        let all = texts(&json!({}));
        assert_eq!(all[0].0, Letter::Receipt);
        assert!(all[0].1.starts_with(
            "On 1 December 2026 you asked us to delete your data. We have it, and answer by 31 December 2026."
        ));
        assert_eq!(all[1].0, Letter::Extension);
    }

    #[test]
    fn an_answer_says_what_is_kept_and_until_when() {
        let step = |outcome: Value| json!({"target": "a", "regions": ["here"], "state": "done", "attempts": 1, "failures": 0, "outcome": outcome});
        let steps = [
            json!({"outcome": "bounded", "until": "2027-01-05T00:00:00Z"}),
            json!({"outcome": "excepted", "section": "Art. 17(3)(b)"}),
        ];
        let all = texts(&json!({"state": "closed", "steps": steps.map(step)}));
        assert_eq!(all.len(), 1);
        let text = &all[0].1;
        assert!(
            text.contains("leaves our last copies by 5 January 2027"),
            "{text}"
        );
        assert!(text.contains("asks for it: Art. 17(3)(b)."), "{text}");
    }

    #[test]
    fn a_refusal_says_why() {
        let decision = json!({
            "by": "ben", "at": "2026-12-04T00:00:00Z", "outcome": "refused", "reason": "exempt", "section": "Art. 12(5)",
        });
        let all = texts(&json!({"state": "withdrawn", "decision": decision}));
        assert_eq!(all.len(), 1);
        assert!(
            all[0].1.contains("permits us not to do so: Art. 12(5)."),
            "{}",
            all[0].1
        );
        // Who took it back needs no answer.
        assert_eq!(texts(&json!({"state": "withdrawn"})), []);
    }

    fn done(more: &Value) -> Value {
        let mut step = json!({"target": "a", "regions": ["here"], "state": "done", "attempts": 1, "failures": 0});
        let more = more.as_object().unwrap().clone();
        step.as_object_mut().unwrap().extend(more);
        json!({"state": "closed", "steps": [step]})
    }

    #[test]
    fn an_answer_says_what_is_kept_knowingly() {
        let accepted = json!({"reason": "KeptKnowingly", "because": "tax law, ten years"});
        let all = texts(&done(
            &json!({"omissions": [{"about": "orders", "accepted": accepted}]}),
        ));
        assert!(all[0].1.contains("tax law, ten years"), "{}", all[0].1);
    }

    #[test]
    fn an_access_letter_lists_omitted_data() {
        let accepted = json!({"reason": "KeptKnowingly", "because": "tax law, ten years"});
        let mut request =
            done(&json!({"omissions": [{"about": "subscriber", "accepted": accepted}]}));
        request["kind"] = json!("access");
        for state in ["closed", "nobody-found"] {
            request["state"] = json!(state);
            let text = &texts(&request)[0].1;
            let expected = "does not include the following:\n- subscriber (a): not searched. Reason: tax law, ten years\n";
            assert!(text.contains(expected), "{text}");
        }
        request["steps"] = json!([]);
        assert!(!texts(&request)[0].1.contains("does not include"));
    }

    /// It would say that they are erased, while the other request is still at work.
    #[test]
    fn who_was_filed_again_gets_no_answer_from_the_first_request() {
        assert_eq!(texts(&done(&json!({}))).len(), 1);
        assert_eq!(
            texts(&done(&json!({"evidence": {"reason": "filed-anew"}}))),
            []
        );
    }

    /// A request that is filed by its day counts from the end of it, where it ends last.
    #[test]
    fn a_letter_names_the_day_that_was_written_down() {
        let all = texts(&json!({"received_at": "2026-12-02T03:59:59Z"}));
        assert!(all[0].1.starts_with("On 1 December 2026"), "{}", all[0].1);
    }
}
