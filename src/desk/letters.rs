//! Drafts the letters to a data subject: acknowledgment, extension notice, denial notice and final
//! response.
//!
//! This module has the default texts, which users copy and send themselves, and decides which
//! letters apply. `custom_templates` loads a team's own texts. A letter never contains a name, and
//! never claims more than the evidence shows.

mod own;
mod remedies;

use std::collections::BTreeSet;

use domicile_ledger::RequestView;
use domicile_ledger::acts::{AuditEvent, Letter};
use domicile_ledger::extension::extended_deadline;
use domicile_ledger::model::{PrivacyRequestKind, FinalOutcome, RequestState};
use jiff::Timestamp;
use jiff::civil::Date;

use crate::dates::Claim;
pub use own::{ENGLISH, Fact, Facts, Own};

/// Marks where the user must write a reason that the ledger does not record.
pub const REASON_PLACEHOLDER: &str = "[state the reason]";

/// A letter that can be sent now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    pub letter: Letter,
    pub title: &'static str,
    /// The default text, up to the signature.
    pub text: String,
    /// The names of the custom templates that can replace `text`, most specific first.
    pub names: Vec<String>,
    /// The values that a custom template can use.
    pub facts: Facts,
}

/// Returns the letters that can be sent in the request's current state.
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
            title: "Denial notice",
            text: text(view, &refusal(view, why, section)),
            names: vec![format!("refusal-{why}"), "refusal".to_owned()],
            facts: facts(view, now, [("section", section.map(said))]),
        }];
    }
    if is_filed_anew(view) {
        // The replacement request gets the final response.
        return Vec::new();
    }
    if view.state.is_terminal() {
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
    // Several laws forbid identity verification for opt-outs.
    let follow_up = match view.kind {
        PrivacyRequestKind::OptOut => "We will contact you if we need more information.",
        _ => "We will contact you if we need to verify your identity or need more information.",
    };
    let receipt = format!(
        "We have received your request and will respond by {}. {follow_up}",
        written(by)
    );
    let receipt = draft(Letter::Receipt, "Acknowledgment", "receipt", by, &receipt);
    let to = match view.extended_to {
        Some(to) => Some(to),
        None => extended_deadline(view, now, now).ok(),
    };
    let later = to.map(|to| {
        // After an extension, another law with a different time zone may govern the deadline.
        let to = claim(view, true).day_of(to, to);
        let reason = match view.extension_reason.as_deref() {
            Some("complexity") => "your request is complex",
            Some("number-of-requests") => "we are handling a large number of requests",
            Some(_) => REASON_PLACEHOLDER,
            // The notice is normally sent before the extension and its reason are recorded.
            None => "of its complexity or the number of requests that we are handling",
        };
        let body = format!(
            "We need more time to complete your request because {reason}. We will respond by {}.",
            written(to)
        );
        draft(
            Letter::Extension,
            "Extension notice",
            "extension",
            to,
            &body,
        )
    });
    std::iter::once(receipt).chain(later).collect()
}

/// Wraps `body` in the default greeting and closing.
fn text(view: &RequestView, body: &str) -> String {
    format!(
        "Hello,\n\n{}\n\n{body}\n\nYour reference number is {}. Please include it if you contact us about this request.\n\nSincerely,",
        opening(view),
        view.id
    )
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

/// Returns the audit event that marked `letter` as sent.
#[must_use]
pub fn sent(deeds: &[AuditEvent], letter: Letter) -> Option<&AuditEvent> {
    let word = serde_json::to_value(letter).ok()?;
    deeds
        .iter()
        .find(|deed| deed.action == "letter" && deed.details.get("letter") == Some(&word))
}

/// Returns when the extension notice was sent, or `now` if it has not been sent yet.
#[must_use]
pub fn told_of_extension(deeds: &[AuditEvent], now: Timestamp) -> Timestamp {
    sent(deeds, Letter::Extension).map_or(now, |deed| deed.at)
}

fn opening(view: &RequestView) -> String {
    let asked = match view.kind {
        PrivacyRequestKind::Deletion => "to delete your personal data",
        PrivacyRequestKind::Access => "for a copy of your personal data",
        PrivacyRequestKind::Correction => "to correct your personal data",
        PrivacyRequestKind::OptOut => "to stop selling or sharing your personal data",
    };
    format!("On {}, you asked us {asked}.", written(received(view)))
}

fn refusal(view: &RequestView, reason: &str, section: Option<&str>) -> String {
    let why = match (reason, section) {
        ("not-verifiable", _) => "we could not verify your identity. We require verification to protect your personal data".to_owned(),
        ("not-the-person", _) => "the information you provided does not match the person whom the data is about".to_owned(),
        ("exempt", Some(section)) => format!("a legal exemption applies: {section}"),
        _ => REASON_PLACEHOLDER.to_owned(),
    };
    format!(
        "We have denied your request because {why}.\n\n{}\n\n{}",
        remedies::APPEAL,
        remedies::complaint(&view.regimes)
    )
}

fn answer(view: &RequestView, now: Timestamp) -> Option<Draft> {
    let kind = view.kind.to_string();
    let (name, result) = match (view.state, view.kind) {
        (RequestState::NobodyFound, _) => (
            "nobody-found",
            "We searched our systems and found no personal data that matches the information you provided. If we may know you by \
             another email address, phone number or account number, please send it to us and we will search again."
                .to_owned(),
        ),
        (RequestState::Closed, PrivacyRequestKind::Deletion) => (&*kind, deleted(view)),
        (RequestState::Closed, PrivacyRequestKind::Access) => (
            &*kind,
            "We have provided you with a copy of your personal data.".to_owned(),
        ),
        (RequestState::Closed, PrivacyRequestKind::Correction) => (
            &*kind,
            "We have corrected your personal data as you requested.".to_owned(),
        ),
        (RequestState::Closed, PrivacyRequestKind::OptOut) => (
            &*kind,
            "We have stopped selling and sharing your personal data.".to_owned(),
        ),
        (RequestState::Expired, _) => (
            "expired",
            "We prepared a copy of your personal data, but it was not delivered before it expired, and we have deleted that copy. If \
             you still want a copy, please submit a new request."
                .to_owned(),
        ),
        _ => return None,
    };
    let omitted = omitted(view);
    let mut paragraphs = vec![result];
    if let Some(list) = &omitted {
        paragraphs.push(format!(
            "Our response does not include the following:\n{list}"
        ));
    }
    let is_partial = omitted.is_some() || (view.kind == PrivacyRequestKind::Deletion && kept(view).is_some());
    let is_appealable = is_partial || view.state == RequestState::NobodyFound;
    if is_appealable {
        paragraphs.push(remedies::APPEAL.to_owned());
    }
    // Article 15(1)(f) GDPR requires every response to an access request to mention the right to complain.
    if is_appealable || view.kind == PrivacyRequestKind::Access {
        paragraphs.push(remedies::complaint(&view.regimes));
    }
    let body = paragraphs.join("\n\n");
    let until = last_copies(view).map(|until| Fact::Day(day(view, until)));
    Some(Draft {
        letter: Letter::Answer,
        title: "Final response",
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
    (!lines.is_empty() && view.state != RequestState::Expired).then(|| lines.join("\n"))
}

/// Describes a completed deletion, including when residual copies expire and why data was retained.
fn deleted(view: &RequestView) -> String {
    let mut text = "We have deleted your personal data.".to_owned();
    if let Some(until) = last_copies(view) {
        text.push_str(&format!(
            " It will be removed from our backups and other residual copies by {}.",
            written(day(view, until))
        ));
    }
    if let Some(kept) = kept(view) {
        text.push_str(&format!(
            " We have retained some of your data on the following grounds: {kept}."
        ));
    }
    text
}

/// Returns when the last residual copy of the data, such as a backup, expires.
fn last_copies(view: &RequestView) -> Option<Timestamp> {
    let outcomes = view.steps.iter().filter_map(|step| step.outcome.as_ref());
    let last = outcomes.filter_map(|outcome| match outcome {
        FinalOutcome::Bounded { until } => Some(*until),
        _ => None,
    });
    last.max()
}

/// Returns whether the request was replaced by one with an identifier that it lacked.
#[must_use]
pub fn is_filed_anew(view: &RequestView) -> bool {
    let mut steps = view.steps.iter();
    view.state.is_terminal()
        && steps.any(|step| {
            let evidence = step.evidence.as_ref().map(|e| e.0.get("reason"));
            evidence.flatten() == Some(&"filed-anew".into())
        })
}

/// Lists the legal provisions and the accepted omissions under which data was retained.
fn kept(view: &RequestView) -> Option<String> {
    let outcomes = view.steps.iter().filter_map(|step| step.outcome.as_ref());
    let sections = outcomes.filter_map(|outcome| match outcome {
        FinalOutcome::Excepted { section } => Some(section.as_str()),
        _ => None,
    });
    let omissions = view.steps.iter().flat_map(|step| &step.omissions);
    let accepted = omissions.filter_map(|omission| omission.accepted.as_ref());
    let knowingly = accepted.filter(|a| a.reason == "KeptKnowingly");
    let reasons = knowingly.map(|a| a.because.as_deref().unwrap_or(REASON_PLACEHOLDER));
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

/// Returns the date of `at` in the time zone of the request's governing law.
fn day(view: &RequestView, at: Timestamp) -> Date {
    claim(view, view.extended_to.is_some()).day_of(at, view.deadline())
}

fn received(view: &RequestView) -> Date {
    claim(view, view.extended_to.is_some()).received_on()
}

fn written(day: Date) -> String {
    day.strftime("%B %-d, %Y").to_string()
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
            // Each draft supplies every placeholder that a custom template may use.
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
            "Hello,\n\nOn December 1, 2026, you asked us to delete your personal data.\n\nWe have received your request and \
             will respond by December 31, 2026."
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
            text.contains("from our backups and other residual copies by January 5, 2027"),
            "{text}"
        );
        assert!(text.contains("following grounds: Art. 17(3)(b)."), "{text}");
    }

    #[test]
    fn only_an_adverse_response_explains_how_to_appeal() {
        let text = |more: Value| texts(&more).remove(0).1;
        let no_match = text(json!({"state": "nobody-found", "regimes": ["us-va"]}));
        assert!(no_match.contains("To appeal, reply"), "{no_match}");
        assert!(no_match.contains("attorney general"), "{no_match}");
        let deleted = text(json!({"state": "closed"}));
        assert!(!deleted.contains("appeal") && !deleted.contains("complaint"));
        assert!(deleted.ends_with("\n\nSincerely,"), "{deleted}");
        let access = text(json!({"state": "closed", "kind": "access"}));
        assert!(!access.contains("appeal") && access.contains("lodge a complaint"));
    }

    #[test]
    fn an_extension_notice_gives_the_recorded_reason() {
        let notice = |more: Value| texts(&more).remove(1).1;
        assert!(!notice(json!({})).contains('['));
        let extended = |reason: &str| {
            notice(json!({"extended_to": "2027-03-01T21:59:59Z", "extension_reason": reason}))
        };
        assert!(extended("complexity").contains("because your request is complex."));
        assert!(extended("other").contains(REASON_PLACEHOLDER));
    }

    #[test]
    fn a_refusal_says_why() {
        let decision = json!({
            "by": "ben", "at": "2026-12-04T00:00:00Z", "outcome": "refused", "reason": "exempt", "section": "Art. 12(5)",
        });
        let all = texts(&json!({"state": "withdrawn", "decision": decision}));
        assert_eq!(all.len(), 1);
        assert!(
            all[0]
                .1
                .contains("a legal exemption applies: Art. 12(5).\n\nIf you disagree"),
            "{}",
            all[0].1
        );
        // A withdrawn request needs no response.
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

    /// The letter would confirm a deletion while the replacement request is still in progress.
    #[test]
    fn who_was_filed_again_gets_no_answer_from_the_first_request() {
        assert_eq!(texts(&done(&json!({}))).len(), 1);
        assert_eq!(
            texts(&done(&json!({"evidence": {"reason": "filed-anew"}}))),
            []
        );
    }

    /// A request that is submitted with only a date counts from the end of that day, in the time
    /// zone where it ends last.
    #[test]
    fn a_letter_names_the_day_that_was_written_down() {
        let all = texts(&json!({"received_at": "2026-12-02T03:59:59Z"}));
        assert!(all[0].1.contains("On December 1, 2026"), "{}", all[0].1);
    }
}
