//! Turns a queued letter into a plain-text email without attachments.
//!
//! The validated recipient address is the only part of an email that the requester supplies.

use domicile_ledger::actions::Letter;
use domicile_ledger::model::{PrivacyRequestKind, RequestState};
use domicile_ledger::notices::NoticeFailure;
use domicile_ledger::outbox::ClaimedNotice;
use domicile_letters::{CustomTemplates, PlaceholderValue, REASON_PLACEHOLDER, available_drafts};
use lettre::Message;
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, SinglePart};

/// The placeholders without whose values a letter would claim more than was done.
const REQUIRED_PLACEHOLDERS: [&str; 3] = ["kept", "omitted", "unverified"];

pub struct Composer<'a> {
    pub from: Mailbox,
    pub language: &'a str,
    pub templates: CustomTemplates,
}

impl Composer<'_> {
    pub fn compose(&self, notice: &ClaimedNotice) -> Result<Message, NoticeFailure> {
        let address = notice.recipient.clone()?.as_str().parse();
        let address = address.map_err(|_| NoticeFailure::NoAddress)?;
        let id = notice.request.id;
        let (letter, domain) = (notice.letter.notice_name(), self.from.email.domain());
        // Suppresses out-of-office replies (RFC 3834).
        let auto_submitted = HeaderName::new_from_ascii_str("Auto-Submitted");
        Message::builder()
            .from(self.from.clone())
            .to(Mailbox::new(None, address))
            .subject(format!("{} ({id})", self.templates.subject()))
            .message_id(Some(format!("<{id}.{letter}@{domain}>")))
            .date(notice.claimed_at.into())
            .raw_header(HeaderValue::new(
                auto_submitted,
                "auto-generated".to_owned(),
            ))
            .singlepart(SinglePart::plain(self.render_text(notice)?))
            .map_err(|_| NoticeFailure::NoAddress)
    }

    fn render_text(&self, notice: &ClaimedNotice) -> Result<String, NoticeFailure> {
        let mut request = notice.request.clone();
        if notice.letter == Letter::Extension && notice.claimed_at > request.answer_by {
            return Err(NoticeFailure::TooLate);
        }
        // Opt-outs are not verified, so their response must not reveal who is a customer.
        if (request.kind, request.state) == (PrivacyRequestKind::OptOut, RequestState::NobodyFound)
        {
            request.state = RequestState::Closed;
        }
        let draft = available_drafts(&request, notice.claimed_at)
            .into_iter()
            .find(|draft| draft.letter.notice_name() == notice.letter.notice_name())
            .ok_or(NoticeFailure::Incomplete)?;
        let custom =
            self.templates
                .render(self.language, &draft.template_names, &draft.placeholders);
        let omits = |name: &&str| match (&custom, draft.placeholders.get(name)) {
            (Some(text), Some(Some(PlaceholderValue::Text(value)))) => !text.contains(value.trim()),
            _ => false,
        };
        let is_misleading = REQUIRED_PLACEHOLDERS.iter().any(omits);
        let text =
            custom.unwrap_or_else(|| format!("{}\n{}", draft.text, self.templates.signature()));
        if is_misleading || text.is_empty() || text.contains(REASON_PLACEHOLDER) {
            return Err(NoticeFailure::Incomplete);
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use domicile_ledger::notices::Recipient;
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
        std::fs::write(dir.path().join("answer-deletion.de"), template).unwrap();
        let composer = Composer {
            from: "privacy@example.com".parse().unwrap(),
            language: "de",
            templates: CustomTemplates::load(dir.path()),
        };
        composer.render_text(&ClaimedNotice {
            letter,
            request: serde_json::from_value(request).unwrap(),
            claimed_at: "2027-01-02T10:00:00Z".parse().unwrap(),
            recipient: Ok(Recipient::parse("ada@example.org").unwrap()),
        })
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
        let text = |state| {
            render(
                Letter::Answer,
                "",
                &json!({"kind": "opt-out", "state": state}),
            )
        };
        assert_eq!(text("closed").unwrap(), text("nobody-found").unwrap());
    }

    #[test]
    fn extension_is_not_announced_after_the_deadline() {
        let request = json!({"state": "open", "extended_to": "2027-03-01T21:59:59Z"});
        assert_eq!(
            render(Letter::Extension, "", &request),
            Err(NoticeFailure::TooLate)
        );
    }
}
