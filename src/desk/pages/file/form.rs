//! Parses and validates the new-request form, and converts it to a gateway request. Performs no
//! I/O.
//!
//! Each error names its field, so that the page can show it there. Submitted values are shown only
//! in the form itself.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_workflow::Regime;
use domicile_ledger::RequestView;
use domicile_ledger::model::PrivacyRequestKind;
use domicile_ledger::workflow_file::Workflow;
use domicile_rights::gateway::problem::{Fault, ProblemKind};
use domicile_rules::deadlines::receipt_date;
use domicile_table::dates::Received;
use domicile_table::grid::Cell;
use domicile_table::requests::Request;
use domicile_table::settings::Digits;
use domicile_table::values::values;
use domicile_table::words::Writing;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use serde_json::Value;

use crate::pages::act::{of_word, word};

pub(super) const WHO: &str = "who.";

/// The raw values of the form.
#[derive(Default)]
pub(super) struct Form {
    /// Stays the same when the form is submitted again.
    pub(super) key: String,
    pub(super) kind: String,
    pub(super) law: String,
    pub(super) received: String,
    pub(super) channel: String,
    pub(super) message: String,
    /// Values by identifier name. Multiple values are separated by line breaks.
    pub(super) who: BTreeMap<String, String>,
    /// The user has confirmed that a required identifier is not known yet.
    pub(super) incomplete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wrong {
    pub(super) field: String,
    pub(super) why: String,
}

impl Wrong {
    fn new(field: impl Into<String>, why: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            why: why.into(),
        }
    }

    /// Maps a gateway validation error to its form field.
    pub(super) fn of(fault: &Fault) -> Self {
        let mut parts = fault.pointer.split('/').skip(1);
        let field = match (parts.next(), parts.next()) {
            (Some("identifiers"), Some(name)) => format!("{WHO}{name}"),
            (Some("identifiers"), None) => "who".to_owned(),
            (Some("regimes"), _) => "law".to_owned(),
            (Some("receivedAt"), _) => "received".to_owned(),
            (Some(other), _) => other.to_owned(),
            (None, _) => "kind".to_owned(),
        };
        if fault.kind == ProblemKind::MissingIdentifier {
            let remedy = "or confirm that it is not known yet";
            return Self::new(field, format!("{}, {remedy}", fault.detail));
        }
        Self::new(field, fault.detail.clone())
    }
}

impl Form {
    /// Returns an empty form.
    pub(super) fn new(key: String) -> Self {
        Self {
            key,
            channel: "operator".to_owned(),
            ..Self::default()
        }
    }

    /// Copies the type, channel, law and date of receipt from `original`, because deadlines run
    /// from the original date. Copies no personal data.
    pub(super) fn ask_again(&mut self, first: &RequestView) {
        self.kind = word(&first.kind);
        self.channel = word(&first.channel);
        self.received = receipt_date(&first.regimes, first.kind, first.received_at).to_string();
        if let [law] = first.regimes.as_slice() {
            self.law.clone_from(law);
        }
    }

    /// Parses a URL-encoded form body.
    pub(super) fn read(sent: &[u8]) -> Self {
        let mut form = Self::default();
        for (name, value) in form_urlencoded::parse(sent) {
            let value = value.into_owned();
            match &*name {
                "key" => form.key = value,
                "kind" => form.kind = value,
                "law" => form.law = value,
                "received" => form.received = value,
                "channel" => form.channel = value,
                "message" => form.message = value,
                "incomplete" => form.incomplete = true,
                other => {
                    if let Some(identifier) = other.strip_prefix(WHO) {
                        form.who.insert(identifier.to_owned(), value);
                    }
                }
            }
        }
        form
    }

    /// Validates the form and returns the request as JSON in the gateway's format. `needs_approval`
    /// decides whether another user must approve it.
    pub(super) fn request(
        &self,
        workflow: &Workflow,
        now: Timestamp,
        takes_another: impl Fn(PrivacyRequestKind, &[Regime]) -> bool,
    ) -> Result<Value, Vec<Wrong>> {
        let mut wrong = Vec::new();
        let kind = of_word::<PrivacyRequestKind>(&self.kind);
        if kind.is_none() {
            wrong.push(Wrong::new("kind", "select a request type"));
        }
        let known = |law: &Regime| workflow.regimes.contains(law);
        let laws = match &*self.law {
            "" => Vec::new(),
            law => of_word(law).filter(known).into_iter().collect(),
        };
        if laws.is_empty() && !self.law.is_empty() {
            wrong.push(Wrong::new(
                "law",
                "select one of the laws that this workflow supports",
            ));
        }
        let received = self.received(now).unwrap_or_else(|why| {
            wrong.push(Wrong::new("received", why));
            Received::At(now)
        });
        let identifiers = self.identifiers(workflow, &mut wrong);
        let Some(kind) = kind.filter(|_| wrong.is_empty()) else {
            return Err(wrong);
        };
        let request = Request {
            kind,
            laws,
            identifiers: identifiers.into(),
            received,
            message: (!self.message.trim().is_empty()).then(|| self.message.clone()),
        };
        let mut body = request.body(&self.channel, &workflow.regimes, now);
        if takes_another(kind, &request.laws) {
            body["needsApproval"] = true.into();
        }
        Ok(body)
    }

    fn received(&self, now: Timestamp) -> Result<Received, &'static str> {
        let day = self.received.trim();
        if day.is_empty() {
            return Ok(Received::At(now));
        }
        let day: Date = day
            .parse()
            .map_err(|_| "enter a valid date, such as 2026-12-31")?;
        // Allow for time zones in which it is already tomorrow.
        let latest = now.to_zoned(TimeZone::UTC).date().saturating_add(1.day());
        if day > latest {
            return Err("the date received cannot be in the future");
        }
        Ok(Received::On(day))
    }

    fn identifiers(
        &self,
        workflow: &Workflow,
        wrong: &mut Vec<Wrong>,
    ) -> BTreeMap<String, BTreeSet<String>> {
        let before = wrong.len();
        let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for name in &workflow.identifiers {
            let text = self.who.get(name).map_or("", String::as_str);
            let writing = Writing::of(name);
            for one in text.split(['\n', '\r']) {
                match values(&Cell::text(one), writing, Some(Digits::Any)) {
                    Ok(found) if found.is_empty() => {}
                    Ok(found) => all.entry(name.clone()).or_default().extend(found),
                    Err(why) => wrong.push(Wrong::new(format!("{WHO}{name}"), why)),
                }
            }
        }
        if all.is_empty() && wrong.len() == before {
            wrong.push(Wrong::new(
                "who",
                "enter at least one identifier for the data subject",
            ));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn workflow() -> Workflow {
        let workflow = json!({
            "name": "consumers", "namespace": "records", "regimes": ["us-ca-ccpa", "eu-gdpr"], "identifiers": ["customerId", "email"],
            "promptnessSeconds": 1, "closedRequestsMonths": 1, "ledger": {"hosts": ["a"], "port": 1, "name": "a"}, "targets": [],
        });
        serde_json::from_value(workflow).unwrap()
    }

    fn request(sent: &str) -> Result<Value, Vec<Wrong>> {
        let now = "2026-12-24T10:00:00Z".parse().unwrap();
        Form::read(sent.as_bytes()).request(&workflow(), now, |kind, _| kind == PrivacyRequestKind::Access)
    }

    #[test]
    fn what_is_filled_in_becomes_a_request() {
        let sent = "key=k&kind=deletion&law=us-ca-ccpa&received=2026-12-03&channel=operator&message=+&who.customerId=+4711+\
            &who.email=Ada+%3Cada%40example.com%3E%0D%0Aada%40work.example";
        let expected = json!({
            "kind": "deletion", "regimes": ["us-ca-ccpa"], "channel": "operator", "receivedAt": "2026-12-04T07:59:59Z",
            "identifiers": {"customerId": ["4711"], "email": ["ada@example.com", "ada@work.example"]},
        });
        assert_eq!(request(sent), Ok(expected));
        let short =
            request("kind=correction&channel=agent&who.email=a%40b.example&message=It%27s+Ada");
        let expected = json!({
            "kind": "correction", "channel": "agent", "receivedAt": "2026-12-24T10:00:00Z", "message": "It's Ada",
            "identifiers": {"email": ["a@b.example"]},
        });
        assert_eq!(short, Ok(expected));
    }

    #[test]
    fn what_takes_a_second_person_waits_for_them() {
        let needs_approval = |kind: &str| {
            let request = request(&format!("kind={kind}&channel=api&who.customerId=1"));
            request.unwrap().get("needsApproval").cloned()
        };
        assert_eq!(needs_approval("access"), Some(true.into()));
        assert_eq!(needs_approval("deletion"), None);
    }

    #[test]
    fn each_fault_is_said_at_its_field() {
        let fields = |sent: &str| -> Vec<String> {
            let wrong = request(sent).unwrap_err().into_iter();
            wrong.map(|wrong| wrong.field).collect()
        };
        assert_eq!(fields(""), ["kind", "who"]);
        let sent = "kind=x&law=br-lgpd&received=2027-12-01&who.email=ada&who.other=1";
        assert_eq!(fields(sent), ["kind", "law", "received", "who.email"]);
        assert_eq!(
            fields("kind=access&received=soon&who.customerId=1.23E%2B15"),
            ["received", "who.customerId"]
        );
        for list in ["c-53%2C+c-54", "4866%3B+4867"] {
            assert_eq!(
                fields(&format!("kind=access&who.customerId={list}")),
                ["who.customerId"]
            );
        }
        for (pointer, field) in [
            ("/identifiers/email/1", "who.email"),
            ("/identifiers", "who"),
            ("/receivedAt", "received"),
            ("/message", "message"),
            ("", "kind"),
        ] {
            let fault = Fault::new(ProblemKind::Invalid, pointer, "why");
            assert_eq!(Wrong::of(&fault), Wrong::new(field, "why"));
        }
    }
}
