//! Parses and validates the form for a new privacy request, and converts it to the JSON body that
//! the API gateway accepts. Performs no I/O.
//!
//! Each error names its field, so that the page can show it there. Submitted values are shown only
//! in the form itself.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_workflow::Regime;
use domicile_gateway::problem::{Fault, ProblemKind};
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::view::RequestView;
use domicile_requests::workflow_file::Workflow;
use domicile_rules::deadlines::receipt_date;
use domicile_spreadsheet::column_names::IdentifierFormat;
use domicile_spreadsheet::dates::ReceiptTime;
use domicile_spreadsheet::grid::Cell;
use domicile_spreadsheet::identifiers::parse_identifier_values;
use domicile_spreadsheet::requests::ImportedRequest;
use domicile_spreadsheet::settings::DigitCount;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use serde_json::Value;
use uuid::Uuid;

use crate::pages::form_values::{from_wire_name, to_wire_name};

/// Starts the name of each field for an identifier of the data subject, as in `who.email`.
pub(super) const IDENTIFIER_FIELD_PREFIX: &str = "who.";

/// The raw values of the form.
#[derive(Default)]
pub(super) struct SubmissionForm {
    /// Stays the same when the form is submitted again.
    pub(super) idempotency_key: String,
    /// The request whose decision is appealed.
    pub(super) appeal_of: Option<Uuid>,
    pub(super) kind: String,
    /// Ignored unless the request is an opt-out.
    pub(super) purposes: Vec<String>,
    pub(super) law: String,
    pub(super) received: String,
    /// How the request reached the organization. `operator` means by mail, by phone or in person.
    pub(super) channel: String,
    /// The address to which the letters are emailed, or empty for the data subject's own.
    pub(super) contact: String,
    pub(super) message: String,
    /// Values by identifier name. Multiple values are separated by line breaks.
    pub(super) identifiers: BTreeMap<String, String>,
    /// The user has confirmed that a required identifier is not known yet.
    pub(super) incomplete: bool,
    /// The user states that the requester's identity is verified.
    pub(super) verified: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FieldError {
    pub(super) field: String,
    pub(super) message: String,
}

impl FieldError {
    fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
        }
    }

    /// Maps a gateway validation error to its form field.
    pub(super) fn from_fault(fault: &Fault) -> Self {
        let mut parts = fault.pointer.split('/').skip(1);
        let field = match (parts.next(), parts.next()) {
            (Some("identifiers"), Some(name)) => format!("{IDENTIFIER_FIELD_PREFIX}{name}"),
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

impl SubmissionForm {
    /// Returns an empty form.
    pub(super) fn new(idempotency_key: String) -> Self {
        Self {
            idempotency_key,
            channel: "operator".to_owned(),
            ..Self::default()
        }
    }

    /// Copies the type, channel, law and date of receipt from `original`, because deadlines run
    /// from the original date. Copies no personal data.
    pub(super) fn prefill_from(&mut self, original: &RequestView) {
        self.kind = to_wire_name(&original.kind);
        self.purposes = original.purposes.iter().map(to_wire_name).collect();
        // An appeal has its own date of receipt.
        if self.appeal_of.is_none() {
            self.channel = to_wire_name(&original.channel);
            self.received =
                receipt_date(&original.regimes, original.kind, original.received_at).to_string();
        }
        if let [law] = original.regimes.as_slice() {
            self.law.clone_from(law);
        }
    }

    /// Parses a URL-encoded form body.
    pub(super) fn parse(encoded: &[u8]) -> Self {
        let mut form = Self::default();
        for (name, value) in form_urlencoded::parse(encoded) {
            let value = value.into_owned();
            match &*name {
                "key" => form.idempotency_key = value,
                // A malformed ID must not turn an appeal into a request that needs no approval.
                "appeal" => form.appeal_of = Some(value.parse().unwrap_or_default()),
                "kind" => form.kind = value,
                "purposes" => form.purposes.push(value),
                "law" => form.law = value,
                "received" => form.received = value,
                "contact" => form.contact = value,
                "channel" => form.channel = value,
                "message" => form.message = value,
                "verified" => form.verified = true,
                "incomplete" => form.incomplete = true,
                other => {
                    if let Some(identifier) = other.strip_prefix(IDENTIFIER_FIELD_PREFIX) {
                        form.identifiers.insert(identifier.to_owned(), value);
                    }
                }
            }
        }
        form
    }

    /// Validates the form and returns the request as JSON in the gateway's format. `needs_approval`
    /// decides whether another user must approve it.
    pub(super) fn to_request(
        &self,
        workflow: &Workflow,
        now: Timestamp,
        needs_approval: impl Fn(PrivacyRequestKind, &[Regime]) -> bool,
    ) -> Result<Value, Vec<FieldError>> {
        let mut errors = Vec::new();
        let kind = from_wire_name::<PrivacyRequestKind>(&self.kind);
        if kind.is_none() {
            errors.push(FieldError::new("kind", "select a request type"));
        }
        let is_supported = |law: &Regime| workflow.regimes.contains(law);
        let laws = match &*self.law {
            "" => Vec::new(),
            law => from_wire_name(law)
                .filter(is_supported)
                .into_iter()
                .collect(),
        };
        if laws.is_empty() && !self.law.is_empty() {
            errors.push(FieldError::new(
                "law",
                "select one of the laws that this workflow supports",
            ));
        }
        let received = self.parse_received(now).unwrap_or_else(|error| {
            errors.push(error);
            ReceiptTime::Timestamp(now)
        });
        let identifiers = self.parse_identifiers(workflow, &mut errors);
        let Some(kind) = kind.filter(|_| errors.is_empty()) else {
            return Err(errors);
        };
        let request = ImportedRequest {
            kind,
            laws,
            identifiers: identifiers.into(),
            received,
            message: (!self.message.trim().is_empty()).then(|| self.message.clone()),
            purposes: Vec::new(),
        };
        let mut body = request.to_gateway_body(&self.channel, &workflow.regimes, now);
        if needs_approval(kind, &request.laws) {
            body["needsApproval"] = true.into();
        }
        if kind == PrivacyRequestKind::OptOut && !self.purposes.is_empty() {
            body["purposes"] = self.purposes.clone().into();
        }
        if !self.contact.trim().is_empty() {
            body["contact"] = self.contact.as_str().into();
        }
        Ok(body)
    }

    fn parse_received(&self, now: Timestamp) -> Result<ReceiptTime, FieldError> {
        let day = self.received.trim();
        if day.is_empty() {
            return Ok(ReceiptTime::Timestamp(now));
        }
        let day: Date = day
            .parse()
            .map_err(|_| FieldError::new("received", "enter a valid date, such as 2026-12-31"))?;
        // Allow for time zones in which it is already tomorrow.
        let latest = now.to_zoned(TimeZone::UTC).date().saturating_add(1.day());
        if day > latest {
            return Err(FieldError::new(
                "received",
                "the date received cannot be in the future",
            ));
        }
        Ok(ReceiptTime::Date(day))
    }

    fn parse_identifiers(
        &self,
        workflow: &Workflow,
        errors: &mut Vec<FieldError>,
    ) -> BTreeMap<String, BTreeSet<String>> {
        let errors_before = errors.len();
        let mut identifiers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for name in &workflow.identifiers {
            let text = self.identifiers.get(name).map_or("", String::as_str);
            let format = IdentifierFormat::from_name(name);
            for line in text.split(['\n', '\r']) {
                match parse_identifier_values(&Cell::from_text(line), format, Some(DigitCount::Any))
                {
                    Ok(parsed) if parsed.is_empty() => {}
                    Ok(parsed) => identifiers.entry(name.clone()).or_default().extend(parsed),
                    Err(error) => errors.push(FieldError::new(
                        format!("{IDENTIFIER_FIELD_PREFIX}{name}"),
                        error.to_string(),
                    )),
                }
            }
        }
        if identifiers.is_empty() && errors.len() == errors_before {
            errors.push(FieldError::new(
                "who",
                "enter at least one identifier for the data subject",
            ));
        }
        identifiers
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

    fn parse_request(encoded: &str) -> Result<Value, Vec<FieldError>> {
        let now = "2026-12-24T10:00:00Z".parse().unwrap();
        SubmissionForm::parse(encoded.as_bytes()).to_request(&workflow(), now, |kind, _| {
            kind == PrivacyRequestKind::Access
        })
    }

    #[test]
    fn converts_form_to_request() {
        let encoded = "key=k&kind=deletion&law=us-ca-ccpa&received=2026-12-03&channel=operator&message=+&who.customerId=+4711+\
            &who.email=Ada+%3Cada%40example.com%3E%0D%0Aada%40work.example";
        let expected = json!({
            "kind": "deletion", "regimes": ["us-ca-ccpa"], "channel": "operator", "receivedAt": "2026-12-04T07:59:59Z",
            "identifiers": {"customerId": ["4711"], "email": ["ada@example.com", "ada@work.example"]},
        });
        assert_eq!(parse_request(encoded), Ok(expected));
        let minimal = parse_request(
            "kind=correction&channel=agent&who.email=a%40b.example&message=It%27s+Ada",
        );
        let expected = json!({
            "kind": "correction", "channel": "agent", "receivedAt": "2026-12-24T10:00:00Z", "message": "It's Ada",
            "identifiers": {"email": ["a@b.example"]},
        });
        assert_eq!(minimal, Ok(expected));
    }

    #[test]
    fn marks_request_that_needs_two_person_approval() {
        let needs_approval = |kind: &str| {
            let request = parse_request(&format!("kind={kind}&channel=api&who.customerId=1"));
            request.unwrap().get("needsApproval").cloned()
        };
        assert_eq!(needs_approval("access"), Some(true.into()));
        assert_eq!(needs_approval("deletion"), None);
    }

    #[test]
    fn reports_each_error_at_its_field() {
        let fields = |encoded: &str| -> Vec<String> {
            let errors = parse_request(encoded).unwrap_err().into_iter();
            errors.map(|errors| errors.field).collect()
        };
        assert_eq!(fields(""), ["kind", "who"]);
        let encoded = "kind=x&law=br-lgpd&received=2027-12-01&who.email=ada&who.other=1";
        assert_eq!(fields(encoded), ["kind", "law", "received", "who.email"]);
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
            assert_eq!(
                FieldError::from_fault(&fault),
                FieldError::new(field, "why")
            );
        }
    }
}
