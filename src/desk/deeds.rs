//! Describes audit log events for display.
//!
//! Events that this release does not recognize are still shown.

use domicile_ledger::acts::AuditEvent;
use jiff::Timestamp;
use serde_json::Value;

use crate::dates::moment;
use crate::pages::short;
use crate::words;

/// Returns the name under which the audit log records a signed-in user.
#[must_use]
pub fn recorded(user: &str) -> String {
    format!("{USER}{user}")
}

const USER: &str = "user/";

/// Stands for the user in entries that earlier releases wrote without one.
pub const UNKNOWN_USER: &str = "An unknown user";

/// Strips the prefixes that distinguish users from certificates (`user/`) and desk users from other
/// users (`desk:`).
#[must_use]
pub fn name(by: &str) -> &str {
    let by = by.strip_prefix(USER).unwrap_or(by);
    by.strip_prefix("desk:").unwrap_or(by)
}

/// Returns whether `user` submitted the request and therefore cannot approve it. Ignores
/// submissions that allow self-approval.
#[must_use]
pub fn filed_by(user: &str, deeds: &[AuditEvent]) -> bool {
    let own = recorded(user);
    let is_it = |deed: &AuditEvent| deed.action == "file" && deed.by.as_ref() == Some(&own);
    let self_approval = |deed: &AuditEvent| deed.details["selfApproval"] == true;
    deeds.iter().any(|deed| is_it(deed) && !self_approval(deed))
}

/// Returns the actor's display name, or `You` if the actor is `viewer`.
#[must_use]
pub fn who(deed: &AuditEvent, reader: &str) -> String {
    match &deed.by {
        Some(by) if *by == recorded(reader) => "You".to_owned(),
        Some(by) => name(by).to_owned(),
        None => UNKNOWN_USER.to_owned(),
    }
}

/// Describes the action as a phrase that follows the actor's name.
#[must_use]
pub fn what(deed: &AuditEvent) -> String {
    let detail = |name: &str| deed.details.get(name).and_then(Value::as_str);
    let text = match &*deed.action {
        "file" => "submitted the request",
        "approve" => "approved the request",
        "refuse" => "denied the request",
        "withdraw" => "recorded that the requester withdrew the request",
        "extend" => "extended the response deadline",
        "retry" => "retried the request",
        "close" if detail("outcome") == Some("refused") => "denied the request",
        "close" => "closed the request",
        "supersede" => "marked the request as replaced",
        "permit" => "reset the lookup limit of another user",
        "fetch" => "downloaded the export",
        "look" if deed.details.get("found").is_some() => "searched for a data subject",
        "look" => "viewed the identifiers of the data subject",
        "retire" => "closed the pending work for a removed system",
        "letter" => match detail("letter") {
            Some("receipt") => "sent the acknowledgment",
            Some("extension") => "sent the extension notice",
            Some("refusal") => "sent the denial notice",
            _ => "sent the final response",
        },
        other => {
            return format!("performed an action that this release does not recognize: {other}");
        }
    };
    text.to_owned()
}

/// Returns the details of an audit entry as labels and values. Details that this release does not know keep their stored value.
#[must_use]
pub fn details(deed: &AuditEvent) -> Vec<(String, String)> {
    match &deed.details {
        Value::Null => Vec::new(),
        Value::Object(fields) => fields
            .iter()
            .filter_map(|(key, value)| describe_detail(&deed.action, key, value))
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
        ("letter", "letter", "receipt" | "extension" | "refusal" | "answer")
        | ("close", "outcome", "refused") => return None,
        ("close", "outcome", "done") => ("Outcome", "Fulfilled".to_owned()),
        ("close", "outcome", "nobody-found") => ("Outcome", "No match".to_owned()),
        ("file", "selfApproval", "true") => ("Two-person approval", "Not required".to_owned()),
        ("refuse", "reason", code) => ("Reason", words::capitalize(reason(code))),
        ("refuse", "section", section) => ("Legal provision", section.to_owned()),
        ("extend", "reason", code) => ("Reason", words::extension_reason(code)),
        ("extend", "to", at) => (
            "New deadline",
            at.parse().map_or_else(|_| at.to_owned(), moment),
        ),
        ("permit", "user", user) => ("User", name(user).to_owned()),
        ("look", "found", _) => ("Requests found", references(value)),
        ("retire", "target", target) => ("System", target.to_owned()),
        ("retire", "reason", code) => ("Reason", words::label(code)),
        ("retire", "requests", count) => ("Requests affected", count.to_owned()),
        (_, _, other) => return Some((words::label(key), other.to_owned())),
    };
    Some((label.to_owned(), text))
}

/// Lists the short references of a JSON array of request IDs.
fn references(ids: &Value) -> String {
    let ids = ids.as_array().into_iter().flatten();
    let references: Vec<String> = ids
        .filter_map(|id| id.as_str()?.parse().ok())
        .map(short)
        .collect();
    if references.is_empty() {
        "None".to_owned()
    } else {
        references.join(", ")
    }
}

#[must_use]
pub fn reason(word: &str) -> &str {
    match word {
        "not-verifiable" => "identity could not be verified",
        "not-the-person" => "requester is not the data subject",
        "exempt" => "legal exemption",
        _ => "other reason",
    }
}

/// Formats `at` relative to `now` if it is less than an hour ago, and as a timestamp otherwise.
#[must_use]
pub fn ago(at: Timestamp, now: Timestamp) -> String {
    match now.duration_since(at).as_mins() {
        ..1 => "just now".to_owned(),
        1 => "1 minute ago".to_owned(),
        minutes @ 2..60 => format!("{minutes} minutes ago"),
        _ => format!("on {}", moment(at)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn colleagues_are_told_who_did_what_and_when() {
        let now: Timestamp = "2026-12-24T09:14:00Z".parse().unwrap();
        let deed = json!({
            "act": "refuse", "at": "2026-12-24T09:12:00Z", "by": "user/desk:ben@example.com",
            "details": {"reason": "exempt", "section": "Civ. Code 1798.105(d)(8)"},
        });
        let deed: AuditEvent = serde_json::from_value(deed).unwrap();
        assert_eq!(who(&deed, "desk:ada@example.com"), "ben@example.com");
        assert_eq!(who(&deed, "desk:ben@example.com"), "You");
        assert_eq!(what(&deed), "denied the request");
        assert_eq!(ago(deed.at, now), "2 minutes ago");
        assert_eq!(ago(now, deed.at), "just now", "clock skew");
        let newer = AuditEvent {
            action: "hold".to_owned(),
            ..deed
        };
        assert!(what(&newer).ends_with("hold"));
    }

    #[test]
    fn details_are_labeled_and_unknown_ones_are_kept() {
        let id = "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11";
        for (act, stored, expected) in [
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
            let entry = json!({"act": act, "at": "2026-12-24T09:12:00Z", "details": stored});
            let mut lines: Vec<String> = details(&serde_json::from_value(entry).unwrap())
                .iter()
                .map(|(label, value)| format!("{label}: {value}"))
                .collect();
            lines.sort();
            assert_eq!(lines, expected, "{act}");
        }
    }
}
