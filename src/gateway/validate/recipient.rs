//! Decides to which address Domicile emails the letters of a new request.

use domicile_requests::model::{Channel, Identifiers};
use domicile_requests::notices::Recipient;
use domicile_requests::workflow_file::Workflow;

use crate::problem::{Fault, ProblemKind};
use crate::strict_json::FieldReader;

/// Returns the field `contact`, or else the data subject's own address. `None` leaves the letters
/// to staff. `is_signal` is true for an opt-out preference signal, which a browser sent.
pub(super) fn parse_recipient(
    fields: &mut FieldReader,
    workflow: &Workflow,
    identifiers: Option<&Identifiers>,
    channel: Channel,
    is_signal: bool,
    faults: &mut Vec<Fault>,
) -> Option<Recipient> {
    let expects_response = channel != Channel::Registry && !is_signal;
    let Some(contact) = fields.take_string("contact", faults) else {
        // Letters are owed to an agent. Of several addresses, some may have changed hands.
        return match identifiers?.values(&workflow.mail.as_ref()?.email_identifier) {
            [address] if expects_response && channel != Channel::Agent => Recipient::parse(address),
            _ => None,
        };
    };
    let detail = match Recipient::parse(contact.trim()) {
        _ if workflow.mail.is_none() => {
            "the workflow sends no email: omit contact, or set spec.mail"
        }
        _ if !expects_response => {
            "requests from a registry and Global Privacy Control signals get no email: omit contact"
        }
        None => {
            "contact must be one ASCII email address of at most 254 characters without a name, such as person@example.com"
        }
        recipient => return recipient,
    };
    faults.push(Fault::new(
        ProblemKind::Invalid,
        fields.pointer("contact"),
        detail,
    ));
    None
}
