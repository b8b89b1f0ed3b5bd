//! What people did with a request, in words.
//!
//! Owns the sentences for entries of the record. Never: leaves one out that this version doesn't know.

use domicile_ledger::acts::Deed;
use jiff::Timestamp;

use crate::dates::moment;

/// By which name the record has somebody who is signed in.
#[must_use]
pub fn recorded(user: &str) -> String {
    format!("{USER}{user}")
}

const USER: &str = "user/";

/// Somebody as colleagues know them: without what tells a user from a certificate, and users of the desk from others.
#[must_use]
pub fn name(by: &str) -> &str {
    let by = by.strip_prefix(USER).unwrap_or(by);
    by.strip_prefix("desk:").unwrap_or(by)
}

/// Whether this user submitted the request and therefore cannot approve it.
#[must_use]
pub fn filed_by(user: &str, deeds: &[Deed]) -> bool {
    let own = recorded(user);
    let is_it = |deed: &Deed| deed.act == "file" && deed.by.as_ref() == Some(&own);
    let self_approval = |deed: &Deed| deed.details["selfApproval"] == true;
    deeds.iter().any(|deed| is_it(deed) && !self_approval(deed))
}

/// Who it was: `You`, for who reads it.
#[must_use]
pub fn who(deed: &Deed, reader: &str) -> String {
    match &deed.by {
        Some(by) if *by == recorded(reader) => "You".to_owned(),
        Some(by) => name(by).to_owned(),
        None => "Somebody".to_owned(),
    }
}

/// What they did.
#[must_use]
pub fn what(deed: &Deed) -> String {
    let detail = |name: &str| deed.details.get(name).and_then(|v| v.as_str());
    match &*deed.act {
        "file" => "filed it".to_owned(),
        "approve" => "approved it".to_owned(),
        "refuse" => {
            let why = detail("reason").map(reason).unwrap_or_default();
            let section = detail("section").map(|s| format!(" by {s}"));
            format!("refused it: {why}{}", section.unwrap_or_default())
        }
        "withdraw" => "noted that the person took it back".to_owned(),
        "extend" => "extended its date".to_owned(),
        "retry" => "had it tried again".to_owned(),
        "close" => match detail("outcome") {
            Some("refused") => "refused it".to_owned(),
            Some("nobody-found") => "closed it: nobody found".to_owned(),
            _ => "closed it".to_owned(),
        },
        "supersede" => "filed the person again".to_owned(),
        "permit" => "permitted a colleague to look at more people".to_owned(),
        "fetch" => "fetched the copy".to_owned(),
        "letter" => match detail("letter") {
            Some("receipt") => "confirmed the receipt to the person".to_owned(),
            Some("extension") => "told the person that it takes longer".to_owned(),
            Some("refusal") => "told the person that it is refused".to_owned(),
            _ => "told the person what came of it".to_owned(),
        },
        other => format!("did something that this desk doesn't know: {other}"),
    }
}

/// Why a request was refused.
#[must_use]
pub fn reason(word: &str) -> &str {
    match word {
        "not-verifiable" => "nobody can make sure that it is them",
        "not-the-person" => "it isn't them",
        "exempt" => "the law permits it",
        _ => "another reason",
    }
}

/// How long ago that was; or when, if it is longer.
#[must_use]
pub fn ago(at: Timestamp, now: Timestamp) -> String {
    match now.duration_since(at).as_mins() {
        ..1 => "just now".to_owned(),
        1 => "a minute ago".to_owned(),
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
        let deed: Deed = serde_json::from_value(deed).unwrap();
        assert_eq!(who(&deed, "desk:ada@example.com"), "ben@example.com");
        assert_eq!(who(&deed, "desk:ben@example.com"), "You");
        assert_eq!(
            what(&deed),
            "refused it: the law permits it by Civ. Code 1798.105(d)(8)"
        );
        assert_eq!(ago(deed.at, now), "2 minutes ago");
        assert_eq!(ago(now, deed.at), "just now", "clocks differ");
        let newer = Deed {
            act: "hold".to_owned(),
            ..deed
        };
        assert!(what(&newer).ends_with("hold"));
    }
}
