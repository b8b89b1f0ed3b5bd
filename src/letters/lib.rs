//! Drafts the letters that answer a data subject's privacy request. They are the acknowledgment
//! (`Letter::Receipt`), extension notice (`Extension`), denial notice (`Refusal`) and final
//! response (`Answer`).
//!
//! This crate decides which letters apply and holds their default texts. Workers send a letter by
//! email, or users copy it from the desk (web console). A letter never contains a name, and never
//! claims more than the recorded evidence of the erasure or export shows.
//!
//! - `caveats`: the sentences about retained data, and skipped or unverified work
//! - [`code`]: the email with a code for the portal, which belongs to no request
//! - `custom_templates`: a privacy team's own texts
//! - [`dates`]: deadlines in the time zone of their law
//! - `final_response`: the result of a closed request
//! - `languages`: language tags
//! - `opt_outs`: the wording for the purposes of an opt-out
//! - `remedies`: the paragraphs on how to appeal and where to complain

mod caveats;
pub mod code;
mod custom_templates;
pub mod dates;
mod final_response;
mod languages;
mod opt_outs;
mod remedies;

use domicile_requests::actions::SentLetter;
use domicile_requests::actions::{AuditEvent, Letter};
use domicile_requests::deadline_extension::extended_deadline;
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::outcome::Conclusion;
use domicile_requests::view::RequestView;
use jiff::Timestamp;
use jiff::civil::Date;

use crate::dates::DeadlineContext;
pub use custom_templates::{CustomTemplates, DEFAULT_LANGUAGE, PlaceholderValue, Placeholders};
pub use languages::{is_language_tag, negotiate_language};

/// Marks where the user must write a reason that is not stored with the request.
const REASON_PLACEHOLDER: &str = "[state the reason]";
/// Stands for the explanation of a denial in the stored text of an email, which is not encrypted.
pub const EXPLANATION_MARKER: &str = "[see the notes on the denial]";
/// The template placeholders without whose values a letter would mislead, or lack what a law requires.
const REQUIRED_PLACEHOLDERS: [&str; 5] = [
    "complaint-pages",
    "kept",
    "omitted",
    "section",
    "unverified",
];

/// A letter that can be sent now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterDraft {
    pub letter: Letter,
    /// The default text, up to the signature.
    pub text: String,
    /// The names of the custom templates that can replace `text`, most specific first.
    pub template_names: Vec<String>,
    /// The values that a custom template can use.
    pub placeholders: Placeholders,
}

/// The final text of a letter.
pub struct RenderedLetter {
    pub text: String,
    pub language: String,
    /// Whether a custom template has replaced the default text.
    pub is_custom: bool,
    /// Whether a user must replace text in square brackets.
    pub has_blanks: bool,
    /// The required content that the custom template leaves out.
    pub missing_content: Vec<String>,
}

impl RenderedLetter {
    /// Returns whether the letter can be sent without a change.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.text.is_empty() && !self.has_blanks && self.missing_content.is_empty()
    }

    /// Puts [`EXPLANATION_MARKER`] where the reason belongs. Returns `None` if the text has no such place.
    #[must_use]
    pub fn mark_explanation(self) -> Option<Self> {
        self.text.contains(REASON_PLACEHOLDER).then(|| Self {
            text: self.text.replace(REASON_PLACEHOLDER, EXPLANATION_MARKER),
            has_blanks: self.text.contains(remedies::PAGE_PLACEHOLDER),
            ..self
        })
    }
}

impl From<RenderedLetter> for SentLetter {
    fn from(letter: RenderedLetter) -> Self {
        Self {
            language: letter.language,
            body: letter.text,
        }
    }
}

impl LetterDraft {
    #[must_use]
    pub fn render(&self, templates: &CustomTemplates, language: &str) -> RenderedLetter {
        let custom = templates.render(language, &self.template_names, &self.placeholders);
        let is_custom = custom.is_some();
        let text = custom.unwrap_or_else(|| format!("{}\n{}", self.text, templates.signature()));
        // A template that would promise a date for residual copies loses that line if there is none.
        let mut dated = self.placeholders.clone();
        dated.insert("copies-until", Some(PlaceholderValue::Date(Date::ZERO)));
        let promises_date = templates
            .render(language, &self.template_names, &dated)
            .is_some_and(|other| other != text);
        let required = REQUIRED_PLACEHOLDERS
            .iter()
            .chain(promises_date.then_some(&"copies-remain"))
            .filter_map(|name| match self.placeholders.get(name)? {
                Some(PlaceholderValue::Text(value)) if self.text.contains(value) => {
                    Some(value.trim())
                }
                _ => None,
            });
        RenderedLetter {
            is_custom,
            language: if is_custom {
                language
            } else {
                DEFAULT_LANGUAGE
            }
            .to_owned(),
            has_blanks: text.contains(REASON_PLACEHOLDER)
                || text.contains(remedies::PAGE_PLACEHOLDER),
            missing_content: required
                .filter(|value| !text.contains(value))
                .map(str::to_owned)
                .collect(),
            text,
        }
    }
}

/// Returns the letters that can be sent in the request's current state.
#[must_use]
pub fn available_drafts(view: &RequestView, now: Timestamp) -> Vec<LetterDraft> {
    qualify_template_names(view, build_drafts(view, now))
}

/// Returns the letter that links to a ready export in the portal at `portal_url`.
#[must_use]
pub fn release_draft(view: &RequestView, portal_url: &str, now: Timestamp) -> Option<LetterDraft> {
    let draft = final_response::draft_release(view, portal_url, now)?;
    qualify_template_names(view, vec![draft]).pop()
}

fn qualify_template_names(view: &RequestView, mut drafts: Vec<LetterDraft>) -> Vec<LetterDraft> {
    for name in drafts
        .iter_mut()
        .flat_map(|draft| &mut draft.template_names)
    {
        opt_outs::qualify_template_name(name, &view.purposes);
        if view.is_appeal() {
            // The templates for requests would offer another appeal.
            name.insert_str(0, custom_templates::APPEAL_PREFIX);
        }
    }
    drafts
}

fn request_noun(view: &RequestView) -> &'static str {
    if view.is_appeal() {
        "appeal"
    } else {
        "request"
    }
}

fn build_drafts(view: &RequestView, now: Timestamp) -> Vec<LetterDraft> {
    let outcome = view.outcome();
    if let Conclusion::Denied {
        reason: reason_code,
        section,
    } = outcome.conclusion
    {
        let unverified = caveats::describe_limitations(&outcome.limitations);
        let mut paragraphs = vec![describe_denial(view, &reason_code, section.as_deref())];
        paragraphs.extend(unverified.clone());
        paragraphs.push(remedies::describe_remedies(view));
        return vec![LetterDraft {
            letter: Letter::Refusal,
            text: default_text(view, &paragraphs.join("\n\n")),
            template_names: vec![format!("refusal-{reason_code}"), "refusal".to_owned()],
            placeholders: build_placeholders(
                view,
                now,
                [
                    (
                        "complaint-pages",
                        remedies::complaint_pages(view).map(PlaceholderValue::Text),
                    ),
                    ("section", section.map(PlaceholderValue::Text)),
                    ("unverified", unverified.map(PlaceholderValue::Text)),
                ],
            ),
        }];
    }

    if view.state.is_terminal() {
        return final_response::draft(view, outcome, now)
            .into_iter()
            .collect();
    }
    let draft = |letter, name: &str, respond_by: Option<Date>, body: &str| LetterDraft {
        letter,
        text: default_text(view, body),
        template_names: vec![format!("{name}-{}", view.kind), name.to_owned()],
        placeholders: build_placeholders(
            view,
            now,
            [("answer-by", respond_by.map(PlaceholderValue::Date))],
        ),
    };
    // An overdue request must not be promised a date in the past.
    let respond_by = (now <= view.deadline()).then(|| local_date(view, view.deadline()));
    // Several laws forbid identity verification for opt-outs.
    let follow_up = match view.kind {
        PrivacyRequestKind::OptOut => "We will contact you if we need more information.",
        _ => "We will contact you if we need to verify your identity or need more information.",
    };
    let receipt = format!(
        "We have received your {} and will respond {}. {follow_up}",
        request_noun(view),
        respond_by.map_or("as soon as possible".to_owned(), |day| format!(
            "by {}",
            format_long_date(day)
        ))
    );
    let receipt = draft(Letter::Receipt, "receipt", respond_by, &receipt);
    let new_deadline = match view.extended_to {
        Some(new_deadline) => Some(new_deadline),
        None => extended_deadline(view, now, now).ok(),
    };
    let extension_notice = new_deadline.map(|new_deadline| {
        // After an extension, another law with a different time zone may govern the deadline.
        let new_deadline = deadline_context(view, true).local_date(new_deadline, new_deadline);
        let reason = match view.extension_reason.as_deref() {
            Some("complexity") => "your request is complex",
            Some("number-of-requests") => "we are handling a large number of requests",
            Some(_) => REASON_PLACEHOLDER,
            // The notice is normally sent before the extension and its reason are recorded.
            None => "of its complexity or the number of requests that we are handling",
        };
        let body = format!(
            "We need more time to complete your {} because {reason}. We will respond by {}.",
            request_noun(view),
            format_long_date(new_deadline)
        );
        draft(Letter::Extension, "extension", Some(new_deadline), &body)
    });
    std::iter::once(receipt).chain(extension_notice).collect()
}

/// Wraps `body` in the default greeting and closing.
fn default_text(view: &RequestView, body: &str) -> String {
    format!(
        "Hello,\n\n{}\n\n{body}\n\nYour reference number is {}. Please include it if you contact us about this request.\n\nSincerely,",
        opening_sentence(view),
        view.id
    )
}

/// Returns the template placeholders that all letters have, plus the `specific` ones, which are
/// pairs of name and value.
fn build_placeholders<const N: usize>(
    view: &RequestView,
    now: Timestamp,
    specific: [(&'static str, Option<PlaceholderValue>); N],
) -> Placeholders {
    let common = [
        (
            "reference",
            Some(PlaceholderValue::Text(view.id.to_string())),
        ),
        ("received", Some(PlaceholderValue::Date(receipt_date(view)))),
        ("today", Some(PlaceholderValue::Date(local_date(view, now)))),
    ];
    common.into_iter().chain(specific).collect()
}

/// Returns the audit event that marked `letter` as sent, unless the letter has bounced since.
/// `history` starts with the newest event.
#[must_use]
pub fn find_sent_event(history: &[AuditEvent], letter: Letter) -> Option<&AuditEvent> {
    let letter_name = serde_json::to_value(letter).ok()?;
    history
        .iter()
        .take_while(|event| {
            event.action != "bounce" || event.details["letter"] != letter.notice_name()
        })
        .find(|event| event.action == "letter" && event.details["letter"] == letter_name)
}

fn opening_sentence(view: &RequestView) -> String {
    let purpose = match view.kind {
        PrivacyRequestKind::Deletion => "to delete your personal data",
        PrivacyRequestKind::Access => "for a copy of your personal data",
        PrivacyRequestKind::Correction => "to correct your personal data",
        PrivacyRequestKind::OptOut => {
            &format!("to stop {}", opt_outs::describe_uses(&view.purposes, "or"))
        }
    };
    let action = if view.is_appeal() {
        "appealed our decision on your request"
    } else {
        "asked us"
    };
    format!(
        "On {}, you {action} {purpose}.",
        format_long_date(receipt_date(view))
    )
}

/// Explains a denial. `reason` is the stored reason code, and `section` is the legal provision of
/// an exemption.
fn describe_denial(view: &RequestView, reason: &str, section: Option<&str>) -> String {
    let explanation = match (reason, section) {
        ("not-verifiable", _) => "we could not verify your identity. We require verification to protect your personal data".to_owned(),
        // The wording must not confirm to an impostor that there is data.
        ("not-the-person", _) => "the information you provided does not show that you are the person named in the request".to_owned(),
        ("exempt", Some(section)) => format!("a legal exemption applies: {section}"),
        _ => REASON_PLACEHOLDER.to_owned(),
    };
    format!(
        "We have denied your {} because {explanation}.{}",
        request_noun(view),
        remedies::opt_out_offer(view)
    )
}

fn deadline_context(view: &RequestView, extended: bool) -> DeadlineContext<'_> {
    DeadlineContext {
        kind: view.kind,
        regimes: &view.regimes,
        received_at: view.received_at,
        extended,
    }
}

/// Returns the date of `at` in the time zone of the request's governing law.
fn local_date(view: &RequestView, at: Timestamp) -> Date {
    deadline_context(view, view.extended_to.is_some()).local_date(at, view.deadline())
}

fn receipt_date(view: &RequestView) -> Date {
    deadline_context(view, view.extended_to.is_some()).receipt_date()
}

fn format_long_date(day: Date) -> String {
    day.strftime("%B %-d, %Y").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn request_view(overrides: &Value) -> RequestView {
        let mut view = json!({
            "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "regimes": ["eu-gdpr"], "channel": "api",
            "state": "open", "received_at": "2026-12-01T10:00:00Z", "answer_by": "2026-12-31T22:59:59Z", "steps": [],
        });
        let overrides = overrides.as_object().unwrap().clone();
        view.as_object_mut().unwrap().extend(overrides);
        serde_json::from_value(view).unwrap()
    }

    fn draft_texts(overrides: &Value) -> Vec<(Letter, String)> {
        let now = "2026-12-05T10:00:00Z".parse().unwrap();
        let drafts = available_drafts(&request_view(overrides), now).into_iter();
        let text = |draft: LetterDraft| {
            // Each draft supplies every placeholder that a custom template may use.
            let placeholders = custom_templates::example_placeholders(draft.letter);
            assert!(
                draft.placeholders.keys().eq(placeholders.keys()),
                "{draft:?}"
            );
            (draft.letter, draft.text)
        };
        drafts.map(text).collect()
    }

    #[test]
    fn open_request_has_acknowledgment_and_extension_notice() {
        let letters = draft_texts(&json!({}));
        assert_eq!(letters[0].0, Letter::Receipt);
        assert!(letters[0].1.starts_with(
            "Hello,\n\nOn December 1, 2026, you asked us to delete your personal data.\n\nWe have received your request and \
             will respond by December 31, 2026."
        ));
        assert_eq!(letters[1].0, Letter::Extension);
    }

    #[test]
    fn acknowledgment_of_overdue_request_promises_no_date() {
        let letters = draft_texts(&json!({"answer_by": "2026-12-03T22:59:59Z"}));
        assert!(
            letters[0].1.contains("will respond as soon as possible."),
            "{letters:?}"
        );
    }

    #[test]
    fn final_response_states_retained_data_and_residue_expiry() {
        let step = |outcome: Value| json!({"target": "a", "regions": ["here"], "state": "done", "attempts": 1, "failures": 0, "outcome": outcome});
        let steps = [
            json!({"outcome": "bounded", "until": "2027-01-05T00:00:00Z"}),
            json!({"outcome": "excepted", "section": "Art. 17(3)(b)"}),
        ];
        let letters = draft_texts(&json!({"state": "closed", "steps": steps.map(step)}));
        assert_eq!(letters.len(), 1);
        let text = &letters[0].1;
        assert!(
            text.contains("from our backups and other residual copies by January 5, 2027"),
            "{text}"
        );
        assert!(text.contains("following grounds: Art. 17(3)(b)."), "{text}");
    }

    #[test]
    fn only_adverse_response_explains_how_to_appeal() {
        let text = |overrides: Value| draft_texts(&overrides).remove(0).1;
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
    fn extension_notice_gives_recorded_reason() {
        let notice = |overrides: Value| draft_texts(&overrides).remove(1).1;
        assert!(!notice(json!({})).contains('['));
        let extended = |reason: &str| {
            notice(json!({"extended_to": "2027-03-01T21:59:59Z", "extension_reason": reason}))
        };
        assert!(extended("complexity").contains("because your request is complex."));
        assert!(extended("other").contains(REASON_PLACEHOLDER));
    }

    #[test]
    fn denial_notice_gives_reason() {
        let decision = json!({
            "by": "ben", "at": "2026-12-04T00:00:00Z", "outcome": "refused", "reason": "exempt", "section": "Art. 12(5)",
        });
        let letters = draft_texts(&json!({"state": "withdrawn", "decision": decision}));
        assert_eq!(letters.len(), 1);
        assert!(
            letters[0]
                .1
                .contains("a legal exemption applies: Art. 12(5).\n\nIf you disagree"),
            "{}",
            letters[0].1
        );
        // A withdrawn request needs no response.
        assert_eq!(draft_texts(&json!({"state": "withdrawn"})), []);
    }

    #[test]
    fn denial_notice_reports_an_erasure_that_a_failover_may_have_hidden() {
        let decision = json!({"outcome": "refused", "reason": "not-verifiable", "by": "ben", "at": "2026-12-04T00:00:00Z"});
        for (failure, expected) in [("failover", true), ("unreachable", false)] {
            let steps = json!([{"state": "ready", "last_failure": failure}]);
            let letters =
                draft_texts(&json!({"state": "withdrawn", "decision": decision, "steps": steps}));
            assert_eq!(letters[0].1.contains("that data was deleted"), expected);
        }
    }

    fn closed_request(overrides: &Value) -> Value {
        let mut step = json!({"target": "a", "regions": ["here"], "state": "done", "attempts": 1, "failures": 0});
        let overrides = overrides.as_object().unwrap().clone();
        step.as_object_mut().unwrap().extend(overrides);
        json!({"state": "closed", "steps": [step]})
    }

    #[test]
    fn final_response_states_intentionally_retained_data() {
        let accepted = json!({"reason": "KeptKnowingly", "because": "tax law, ten years"});
        let mut request =
            closed_request(&json!({"omissions": [{"about": "orders", "accepted": accepted}]}));
        for state in ["closed", "nobody-found"] {
            request["state"] = json!(state);
            let text = &draft_texts(&request)[0].1;
            assert!(
                text.contains("tax law, ten years") && !text.contains("deleted your"),
                "{text}"
            );
        }
    }

    #[test]
    fn final_response_states_that_a_shared_address_was_skipped() {
        let step = json!({"operation": "resolve", "evidence": {"sharedIdentifiers": ["email"]}});
        let mut request = closed_request(&step);
        for kind in ["deletion", "correction"] {
            for state in ["closed", "nobody-found"] {
                request["kind"] = json!(kind);
                request["state"] = json!(state);
                let text = &draft_texts(&request)[0].1;
                assert_eq!(text.matches("another account").count(), 1, "{text}");
                assert!(text.contains("To appeal"), "{text}");
            }
        }
    }

    #[test]
    fn deletion_response_states_what_was_not_verified() {
        let retired =
            |reason| json!({"outcome": {"outcome": "retired"}, "evidence": {"reason": reason}});
        let omission =
            |reason| json!({"omissions": [{"about": "logs", "accepted": {"reason": reason}}]});
        for (step, expected, is_partial) in [
            (retired("renamed"), "data.\n\nYour reference", false),
            (retired("erased-by-hand"), "have not verified", false),
            (retired("switched-off"), "those that were removed", true),
            (retired("unresolved"), "under other details", true),
            (
                json!({"evidence": {"probed": {"notSearchedBy": {"orders": ["id"]}}}}),
                "under other details",
                true,
            ),
            (
                json!({"evidence": {"attestation": "notified"}}),
                "have not confirmed",
                true,
            ),
            (
                omission("ErasedOtherwise"),
                "may not have happened yet",
                true,
            ),
            (omission("NobodyInIt"), "data.\n\nYour reference", false),
        ] {
            let mut request = closed_request(&step);
            let erased = closed_request(&json!({"target": "b", "outcome": {"outcome": "absent"}}));
            request["steps"] = json!([request["steps"][0], erased["steps"][0]]);
            let text = &draft_texts(&request)[0].1;
            assert!(text.contains(expected), "{text}");
            assert_eq!(
                text.contains("except as stated below"),
                is_partial,
                "{text}"
            );
            assert_eq!(text.contains("To appeal"), is_partial, "{text}");
        }
    }

    #[test]
    fn only_a_verified_opt_out_learns_that_no_account_was_selected() {
        let text = |purpose: &str, accounts: u32| {
            let lookup = json!({"operation": "resolve", "evidence": {"accounts": accounts, "selectedAccounts": 0}});
            let mut request = closed_request(&lookup);
            request["kind"] = json!("opt-out");
            request["purposes"] = json!([purpose]);
            request["notices"] = json!([{"letter": "answer", "state": "queued"}]);
            draft_texts(&request).remove(0).1
        };
        assert_eq!(text("sale", 2), text("sale", 0));
        assert!(text("processing", 2).contains("We have not carried out your request"));
    }

    #[test]
    fn access_response_lists_omitted_data() {
        let accepted = json!({"reason": "KeptKnowingly", "because": "tax law, ten years"});
        let mut request =
            closed_request(&json!({"omissions": [{"about": "subscriber", "accepted": accepted}]}));
        request["kind"] = json!("access");
        for state in ["closed", "nobody-found"] {
            request["state"] = json!(state);
            let text = &draft_texts(&request)[0].1;
            let expected = "does not include the following:\n- subscriber (a): not searched. Reason: tax law, ten years\n";
            assert!(text.contains(expected), "{text}");
        }
        request["steps"] = json!([]);
        assert!(!draft_texts(&request)[0].1.contains("does not include"));
    }

    /// The letter would confirm a deletion while the replacement request is still in progress.
    #[test]
    fn replaced_request_has_no_final_response() {
        assert_eq!(draft_texts(&closed_request(&json!({}))).len(), 1);
        assert_eq!(
            draft_texts(&closed_request(
                &json!({"outcome": {"outcome": "retired"}, "evidence": {"reason": "filed-anew"}})
            )),
            []
        );
    }

    /// A request that is submitted with only a date counts from the end of that day, in the time
    /// zone where it ends last.
    #[test]
    fn letter_uses_entered_date_of_receipt() {
        let letters = draft_texts(&json!({"received_at": "2026-12-02T03:59:59Z"}));
        assert!(
            letters[0].1.contains("On December 1, 2026"),
            "{}",
            letters[0].1
        );
    }
}
