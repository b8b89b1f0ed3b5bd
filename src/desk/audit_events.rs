//! Turns audit log events (who did what to a privacy request) into English text for the desk.
//!
//! Events that this release does not recognize are still shown.

pub use domicile_ledger::assignment::display_name;
use domicile_requests::actions::AuditEvent;
use jiff::Timestamp;
use serde_json::Value;

use crate::dates::format_timestamp;
use crate::ui_text::{self, short_reference};

/// Returns the name under which the audit log records a signed-in user.
#[must_use]
pub fn actor_id(user: &str) -> String {
    format!("{USER_PREFIX}{user}")
}

const USER_PREFIX: &str = "user/";

/// Stands for the user in entries that earlier releases wrote without one.
pub const UNKNOWN_USER: &str = "An unknown user";

/// Returns the event in which `user` submitted the request. The audit log stores a submission as the
/// action `file`.
#[must_use]
pub fn find_submission<'h>(user: &str, history: &'h [AuditEvent]) -> Option<&'h AuditEvent> {
    let actor = actor_id(user);
    let mut events = history.iter();
    events.find(|event| event.action == "file" && event.by.as_ref() == Some(&actor))
}

/// Returns whether `user` submitted the request, and the submission allows no self-approval.
#[must_use]
pub fn needs_second_approver(user: &str, history: &[AuditEvent]) -> bool {
    find_submission(user, history).is_some_and(|event| event.details["selfApproval"] != true)
}

/// Returns the actor's display name, or `You` if the actor is `viewer`.
#[must_use]
pub fn describe_actor(event: &AuditEvent, viewer: &str) -> String {
    match &event.by {
        Some(actor) if *actor == actor_id(viewer) => "You".to_owned(),
        Some(actor) => display_name(actor).to_owned(),
        None => UNKNOWN_USER.to_owned(),
    }
}

/// Describes the action as a phrase that follows the actor's name, such as "approved the request".
/// The matched strings are the action names that the audit log stores.
#[must_use]
pub fn describe_action(event: &AuditEvent) -> String {
    let detail = |name: &str| event.details.get(name).and_then(Value::as_str);
    let text = match &*event.action {
        "file" => "submitted the request",
        "repeat" if event.details.get("approved").is_some() => {
            "received the request again from a verified requester, which approved it"
        }
        "repeat" => "received the request again",
        "approve" => "approved the request",
        "appeal" => "recorded an appeal",
        "refuse" => "denied the request",
        "withdraw" => "recorded that the requester withdrew the request",
        "extend" => "extended the response deadline",
        "announce-extension" => "queued the extension notice",
        "bounce" => "reported that an email bounced",
        "email-failed" => "failed to email a letter",
        "retry" => "retried the request",
        "close" if detail("outcome") == Some("refused") => "denied the request",
        "close" => "closed the request",
        "supersede" => "marked the request as replaced",
        "assign" if detail("assignee").is_some() => "assigned the request",
        "assign" => "removed the assignee",
        "select-accounts" => "selected the accounts of the data subject",
        "opt-in" => "recorded that the data subject opted back in",
        "scan" => "started a content scan",
        "scan-rows" => "viewed the rows of a scan finding",
        "scan-dismiss" => "dismissed a scan finding",
        "finish-with-omissions" => "finished the request with its omissions stated",
        "opt-in-refused" => "tried to record an opt-in, and learned of an opt-out",
        "place-hold" => "placed a legal hold",
        "review-hold" => "reviewed and kept a legal hold",
        "extend-hold" => {
            "extended a legal hold to a changed system, or to the account of its address"
        }
        "decide-retention" => "decided on the data that was retained for a legal hold",
        "release-hold" => "released a legal hold",
        "except" => "recorded an exception",
        "confirm-targets" => "confirmed the deletion in new or renamed systems",
        "note" => "added a note",
        "correct" => "entered the corrected values",
        "attest" => "completed a manual task",
        "permit" => "reset the lookup limit of another user",
        "verify-mailbox" => "verified that the requester controls the mailbox",
        "review" => "reviewed the export",
        "exclude" => "changed what the export leaves out",
        "release" => "released the export",
        "revoke-release" => "revoked the release of the export",
        "download" => "started to download the export",
        "fetch" | "finish-download" => "downloaded the export",
        "look" if event.details.get("found").is_some() => "searched for a data subject",
        "look" if event.details.get("notes").is_some() => "viewed the notes of a denied request",
        "look" if detail("hold").is_some() => "viewed the data subject of a legal hold",
        "look" => "viewed the identifiers of the data subject",
        "retire" => "closed the pending work for a removed system",
        "letter" => match detail("letter") {
            Some("receipt") => "sent the acknowledgment",
            Some("extension") => "sent the extension notice",
            Some("release") => "sent the download link",
            Some("refusal") => "sent the denial notice",
            _ => "sent the final response",
        },
        other => {
            return format!("performed an action that this release does not recognize: {other}");
        }
    };
    text.to_owned()
}

/// Returns the details of an audit entry as labels and values. Details that this release does not
/// know keep their stored value.
#[must_use]
pub fn describe_details(event: &AuditEvent) -> Vec<(String, String)> {
    match &event.details {
        Value::Null => Vec::new(),
        Value::Object(fields) => fields
            .iter()
            .filter_map(|(key, value)| describe_detail(&event.action, key, value))
            .collect(),
        other => vec![("Details".to_owned(), other.to_string())],
    }
}

/// Returns `None` for a detail that [`describe_action`] already states.
fn describe_detail(action: &str, key: &str, value: &Value) -> Option<(String, String)> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let (label, text) = match (action, key, text.as_str()) {
        ("letter", "letter", "receipt" | "extension" | "release" | "refusal" | "answer")
        | ("exclude", "queue", _)
        | ("exclude", _, "[]")
        | ("close", "outcome", "refused") => return None,
        ("close", "outcome", "done") => ("Outcome", "Fulfilled".to_owned()),
        ("close", "outcome", "nobody-found") => ("Outcome", "No match".to_owned()),
        ("file", "selfApproval", "true") => ("Two-person approval", "Not required".to_owned()),
        ("refuse", "reason", code) => ("Reason", ui_text::capitalize(denial_reason_label(code))),
        ("except" | "confirm-targets", "targets", targets) => ("Systems", targets.to_owned()),
        ("refuse" | "except", "section", section) => ("Legal provision", section.to_owned()),
        ("extend" | "announce-extension", "reason", code) => {
            ("Reason", ui_text::extension_reason_label(code))
        }
        ("extend" | "announce-extension", "to", at) => (
            "New deadline",
            at.parse().map_or_else(|_| at.to_owned(), format_timestamp),
        ),
        ("exclude", "excluded", _) => ("Items left out", value.as_array()?.len().to_string()),
        ("exclude", "restored", _) => ("Items restored", value.as_array()?.len().to_string()),
        ("attest", "target", target) => ("System", target.to_owned()),
        ("attest", "result", code) => ("Result", ui_text::humanize_name(code)),
        ("opt-in" | "opt-in-refused", "purposes", _) => (
            "Purposes",
            serde_json::from_value::<Vec<_>>(value.clone()).map_or_else(
                |_| text.clone(),
                |purposes| ui_text::purposes_label(&purposes),
            ),
        ),
        ("permit", "user", user) => ("User", display_name(user).to_owned()),
        ("look" | "opt-in-refused", "found", _) => ("Requests found", format_references(value)),
        ("retire", "target", target) => ("System", target.to_owned()),
        ("retire" | "except", "reason", code) => ("Reason", ui_text::humanize_name(code)),
        ("retire", "requests", count) => ("Requests affected", count.to_owned()),
        (_, _, other) => return Some((ui_text::humanize_name(key), other.to_owned())),
    };
    Some((label.to_owned(), text))
}

/// Lists the short references of a JSON array of request IDs.
fn format_references(ids: &Value) -> String {
    let ids = ids.as_array().into_iter().flatten();
    let references: Vec<String> = ids
        .filter_map(|id| id.as_str()?.parse().ok())
        .map(short_reference)
        .collect();
    if references.is_empty() {
        "None".to_owned()
    } else {
        references.join(", ")
    }
}

/// Returns the label for the stored reason code of a denied request.
#[must_use]
pub fn denial_reason_label(code: &str) -> &str {
    match code {
        "not-verifiable" => "identity could not be verified",
        "not-the-person" => "requester is not the data subject",
        "exempt" => "legal exemption",
        _ => "other reason",
    }
}

/// Returns the label for a denial reason and the legal provisions that support it.
#[must_use]
pub fn denial_label(reason: Option<&str>, grounds: &[String]) -> String {
    let label = denial_reason_label(reason.unwrap_or_default());
    match grounds {
        [] => format!("denied: {label}"),
        grounds => format!("denied: {label} under {}", grounds.join(", ")),
    }
}

/// Formats `at` relative to `now` if it is less than an hour ago, and as a timestamp otherwise.
#[must_use]
pub fn format_relative_time(at: Timestamp, now: Timestamp) -> String {
    match now.duration_since(at).as_mins() {
        ..1 => "just now".to_owned(),
        1 => "1 minute ago".to_owned(),
        minutes @ 2..60 => format!("{minutes} minutes ago"),
        _ => format!("on {}", format_timestamp(at)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn describes_actor_action_and_time() {
        let now: Timestamp = "2026-12-24T09:14:00Z".parse().unwrap();
        let event = json!({
            "act": "refuse", "at": "2026-12-24T09:12:00Z", "by": "user/desk:ben@example.com",
            "details": {"reason": "exempt", "section": "Civ. Code 1798.105(d)(8)"},
        });
        let event: AuditEvent = serde_json::from_value(event).unwrap();
        assert_eq!(
            describe_actor(&event, "desk:ada@example.com"),
            "ben@example.com"
        );
        assert_eq!(describe_actor(&event, "desk:ben@example.com"), "You");
        assert_eq!(describe_action(&event), "denied the request");
        assert_eq!(format_relative_time(event.at, now), "2 minutes ago");
        assert_eq!(
            format_relative_time(now, event.at),
            "just now",
            "clock skew"
        );
        let unknown_event = AuditEvent {
            action: "hold".to_owned(),
            ..event
        };
        assert!(describe_action(&unknown_event).ends_with("hold"));
    }

    #[test]
    fn details_are_labeled_and_unknown_ones_are_kept() {
        let id = "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11";
        for (action, stored, expected) in [
            ("approve", json!(null), vec![]),
            ("letter", json!({"letter": "receipt"}), vec![]),
            (
                "refuse",
                json!({"reason": "exempt", "section": "Art. 12(5)"}),
                vec!["Legal provision: Art. 12(5)", "Reason: Legal exemption"],
            ),
            (
                "extend",
                json!({"to": "2027-02-01T22:59:59Z"}),
                vec!["New deadline: 1 Feb 2027, 22:59 UTC"],
            ),
            ("look", json!({"found": []}), vec!["Requests found: None"]),
            (
                "look",
                json!({"found": [id]}),
                vec!["Requests found: 2f7f6a1f3c11"],
            ),
            ("hold", json!({"caseId": 7}), vec!["Case ID: 7"]),
            ("hold", json!([1]), vec!["Details: [1]"]),
        ] {
            let entry = json!({"act": action, "at": "2026-12-24T09:12:00Z", "details": stored});
            let mut lines: Vec<String> = describe_details(&serde_json::from_value(entry).unwrap())
                .iter()
                .map(|(label, value)| format!("{label}: {value}"))
                .collect();
            lines.sort();
            assert_eq!(lines, expected, "{action}");
        }
    }
}
