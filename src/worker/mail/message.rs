//! Turns a queued letter or code into a plain-text email without attachments.
//!
//! The validated recipient address is the only part of an email that the requester supplies.

use domicile_ledger::outbox::ClaimedNotice;
use domicile_ledger::verification::CodeEmail;
use domicile_letters::{
    CustomTemplates, EXPLANATION_MARKER, RenderedLetter, available_drafts, code, release_draft,
};
use domicile_requests::actions::{Letter, SentLetter};
use domicile_requests::notices::{NoticeFailure, Recipient, format_message_id};
use jiff::Timestamp;
use lettre::Message;
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, SinglePart};

pub struct Composer<'a> {
    pub from: Mailbox,
    pub language: &'a str,
    pub templates: CustomTemplates,
    pub portal_url: Option<String>,
}

impl Composer<'_> {
    pub fn compose(&self, notice: &ClaimedNotice) -> Result<(Message, SentLetter), NoticeFailure> {
        let recipient = notice.recipient.clone()?;
        let id = notice.request.id;
        let letter = self.render_text(notice)?;
        let body = match &notice.explanation {
            Some(text) => letter.body.replace(EXPLANATION_MARKER, text),
            None => letter.body.clone(),
        };
        let subject = format!("{} ({id})", self.templates.subject());
        let message_id = format_message_id(
            id,
            notice.letter,
            notice.claimed_at,
            self.from.email.domain(),
        );
        let message = self.build(&recipient, subject, message_id, notice.claimed_at, body)?;
        Ok((message, letter))
    }

    pub fn compose_code(&self, email: &CodeEmail) -> Result<Message, NoticeFailure> {
        let portal_url = self
            .portal_url
            .as_deref()
            .ok_or(NoticeFailure::Incomplete)?;
        let language = self.select_language(email.language.as_deref());
        let body = code::render(&self.templates, language, &email.code, portal_url);
        let message_id = format!(
            "<{:032x}.code@{}>",
            rand::random::<u128>(),
            self.from.email.domain()
        );
        self.build(
            &email.recipient,
            self.templates.subject().to_owned(),
            message_id,
            email.claimed_at,
            body,
        )
    }

    fn build(
        &self,
        to: &Recipient,
        subject: String,
        message_id: String,
        date: Timestamp,
        body: String,
    ) -> Result<Message, NoticeFailure> {
        let address = to.as_str().parse().map_err(|_| NoticeFailure::NoAddress)?;
        // Suppresses out-of-office replies (RFC 3834).
        let auto_submitted = HeaderName::new_from_ascii_str("Auto-Submitted");
        Message::builder()
            .from(self.from.clone())
            .to(Mailbox::new(None, address))
            .subject(subject)
            .message_id(Some(message_id))
            .date(date.into())
            .raw_header(HeaderValue::new(
                auto_submitted,
                "auto-generated".to_owned(),
            ))
            .singlepart(SinglePart::plain(body))
            .map_err(|_| NoticeFailure::NoAddress)
    }

    /// Returns the data subject's language if it has templates, and otherwise the workflow's.
    fn select_language<'a>(&'a self, chosen: Option<&'a str>) -> &'a str {
        chosen
            .filter(|language| self.templates.languages().contains(language))
            .unwrap_or(self.language)
    }

    fn render_text(&self, notice: &ClaimedNotice) -> Result<SentLetter, NoticeFailure> {
        let request = &notice.request;
        let deadline = match notice.letter {
            // Staff must explain the delay.
            Letter::Receipt => Some(request.deadline()),
            Letter::Extension => Some(request.answer_by),
            Letter::Release | Letter::Refusal | Letter::Answer => None,
        };
        if deadline.is_some_and(|deadline| notice.claimed_at > deadline) {
            return Err(NoticeFailure::TooLate);
        }
        let release = self
            .portal_url
            .as_ref()
            .and_then(|url| release_draft(request, url, notice.claimed_at));
        available_drafts(request, notice.claimed_at)
            .into_iter()
            .chain(release)
            .find(|draft| draft.letter.notice_name() == notice.letter.notice_name())
            .map(|draft| {
                draft.render(
                    &self.templates,
                    self.select_language(notice.language.as_deref()),
                )
            })
            .and_then(|letter| match notice.explanation {
                Some(_) => letter.mark_explanation(),
                None => Some(letter),
            })
            .filter(RenderedLetter::is_complete)
            .map(SentLetter::from)
            .ok_or(NoticeFailure::Incomplete)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render(letter: Letter, template: &str, overrides: &Value) -> Result<String, NoticeFailure> {
        let mut request = json!({
            "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "regimes": ["eu-gdpr"], "channel": "api",
            "state": "closed", "received_at": "2026-12-01T10:00:00Z", "answer_by": "2026-12-31T22:59:59Z", "steps": [],
        });
        request
            .as_object_mut()
            .unwrap()
            .extend(overrides.as_object().unwrap().clone());
        let dir = tempfile::tempdir().unwrap();
        for name in ["answer-deletion.de", "appeal-refusal.de"] {
            std::fs::write(dir.path().join(name), template).unwrap();
        }
        let composer = Composer {
            from: "privacy@example.com".parse().unwrap(),
            language: "de",
            templates: CustomTemplates::load(dir.path()),
            portal_url: None,
        };
        composer
            .render_text(&ClaimedNotice {
                letter,
                request: serde_json::from_value(request).unwrap(),
                claimed_at: "2027-01-02T10:00:00Z".parse().unwrap(),
                recipient: Ok(Recipient::parse("ada@example.org").unwrap()),
                explanation: None,
                language: None,
            })
            .map(|letter| letter.body)
    }

    #[test]
    fn explanation_is_emailed_but_not_stored() {
        let request = json!({
            "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "regimes": ["eu-gdpr"], "channel": "api",
            "state": "withdrawn", "received_at": "2026-12-01T10:00:00Z", "answer_by": "2026-12-31T22:59:59Z", "steps": [],
            "decision": {"by": "ada", "at": "2026-12-02T10:00:00Z", "outcome": "refused", "reason": "other"},
        });
        let dir = tempfile::tempdir().unwrap();
        let composer = Composer {
            from: "privacy@example.com".parse().unwrap(),
            language: "en",
            templates: CustomTemplates::load(dir.path()),
            portal_url: None,
        };
        let notice = ClaimedNotice {
            letter: Letter::Answer,
            request: serde_json::from_value(request).unwrap(),
            claimed_at: "2026-12-02T10:00:00Z".parse().unwrap(),
            recipient: Ok(Recipient::parse("ada@example.org").unwrap()),
            explanation: Some("it is your ninth".to_owned()),
            language: None,
        };
        let (message, stored) = composer.compose(&notice).unwrap();
        let email = String::from_utf8(message.formatted()).unwrap();
        assert!(email.replace("=\r\n", "").contains("ninth"), "{email}");
        assert!(!stored.body.contains("ninth"));
    }

    #[test]
    fn custom_template_with_a_date_for_copies_must_say_if_there_is_none() {
        let outcome = json!({"outcome": "bounded", "until": "2027-02-01T00:00:00Z"});
        let request = json!({"steps": [{"state": "done", "outcome": outcome, "evidence": {"probed": {"staysInVolumes": ["v"]}}}]});
        for (template, is_sent) in [
            ("Gelöscht.", true),
            ("Guten Tag\nGelöscht bis {copies-until}.", false),
            ("Gelöscht.\n{copies-until}\n{copies-remain}", true),
        ] {
            assert_eq!(
                render(Letter::Answer, template, &request).is_ok(),
                is_sent,
                "{template}"
            );
        }
    }

    #[test]
    fn custom_template_must_mention_retained_data() {
        let outcome = json!({"outcome": "excepted", "section": "Art. 17(3)(b)"});
        let request = json!({"steps": [{"target": "a", "regions": [], "state": "done", "attempts": 1, "failures": 0, "outcome": outcome}]});
        assert_eq!(
            render(Letter::Answer, "Gelöscht.", &json!({})).unwrap(),
            "Gelöscht."
        );
        assert_eq!(
            render(Letter::Answer, "Gelöscht.", &request),
            Err(NoticeFailure::Incomplete)
        );
        assert!(
            render(Letter::Answer, "Außer: {kept}", &request)
                .unwrap()
                .contains("Art. 17")
        );
    }

    #[test]
    fn opt_out_response_does_not_reveal_a_match() {
        let text = |state, steps: Value| {
            let notices = json!([{"letter": "answer", "state": "queued"}]);
            let request =
                json!({"kind": "opt-out", "state": state, "steps": steps, "notices": notices});
            render(Letter::Answer, "", &request).unwrap()
        };
        for steps in [
            steps("attested", &json!({"attestation": "notified"})),
            steps("attested", &json!({"attestation": "nothing-held"})),
            steps("retired", &json!({"reason": "unresolved"})),
        ] {
            assert_eq!(text("closed", steps), text("nobody-found", json!([])));
        }
    }

    fn steps(outcome: &str, evidence: &Value) -> Value {
        json!([{"target": "a", "regions": [], "state": "done", "attempts": 1, "failures": 0, "outcome": {"outcome": outcome}, "evidence": evidence}])
    }

    #[test]
    fn staff_respond_if_no_system_was_searched() {
        for kind in ["deletion", "access"] {
            let request =
                json!({"kind": kind, "steps": steps("retired", &json!({"reason": "renamed"}))});
            assert_eq!(
                render(Letter::Answer, "Gelöscht.", &request),
                Err(NoticeFailure::Incomplete)
            );
        }
    }

    #[test]
    fn denied_appeal_needs_the_complaint_page_of_each_state() {
        let decision = json!({"by": "ben", "at": "2026-12-04T00:00:00Z", "outcome": "refused", "reason": "not-verifiable"});
        let deny = |template, regimes: &[&str], decision: &Value| {
            let appeal = json!({"original": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c10"});
            let request = json!({"state": "nobody-found", "regimes": regimes, "decision": decision, "appeal": appeal});
            render(Letter::Answer, template, &request)
        };
        // Only the denial has a custom template.
        for decision in [&decision, &Value::Null] {
            let text = deny("{complaint-pages}", &["us-co", "us-ut", "us-va"], decision).unwrap();
            assert!(
                text.contains("- Colorado: https://") && text.contains("- Virginia: https://"),
                "{text}"
            );
            assert_eq!(
                deny("{complaint-pages}", &["us-va", "us-md"], decision),
                Err(NoticeFailure::Incomplete)
            );
        }
        assert_eq!(
            deny("Nein.", &["us-va"], &decision),
            Err(NoticeFailure::Incomplete)
        );
        assert_eq!(deny("Nein.", &["eu-gdpr"], &decision).unwrap(), "Nein.");
    }

    #[test]
    fn no_date_is_promised_after_the_deadline() {
        assert_eq!(
            render(Letter::Receipt, "", &json!({"state": "open"})),
            Err(NoticeFailure::TooLate)
        );
        let request = json!({"state": "open", "extended_to": "2027-03-01T21:59:59Z"});
        assert_eq!(
            render(Letter::Extension, "", &request),
            Err(NoticeFailure::TooLate)
        );
    }
}
