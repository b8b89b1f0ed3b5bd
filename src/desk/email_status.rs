//! Describes the emails of a request that are queued or have failed. The audit log shows the others.

use domicile_requests::actions::Letter;
use domicile_requests::notices::{NoticeState, NoticeView};
use domicile_requests::view::RequestView;

/// Returns one paragraph for each email that is queued or has failed.
pub fn describe_unsent(view: &RequestView) -> Vec<String> {
    view.notices
        .iter()
        .filter_map(|notice| describe(notice, view))
        .collect()
}

/// Returns the name and title of each email that the relay has accepted, and that can therefore bounce.
pub fn list_accepted(view: &RequestView) -> Vec<(String, &'static str)> {
    let accepted = view
        .notices
        .iter()
        .filter(|notice| notice.state == NoticeState::Accepted);
    accepted
        .map(|notice| {
            let letter = match &*notice.letter {
                "receipt" => Letter::Receipt,
                "extension" => Letter::Extension,
                "release" => Letter::Release,
                _ => Letter::Answer,
            };
            (notice.letter.clone(), letter.title())
        })
        .collect()
}

/// Returns whether a worker is expected to send the request's latest letter, so that staff need not.
pub fn is_queued(view: &RequestView) -> bool {
    view.notices
        .last()
        .is_some_and(|n| n.state == NoticeState::Queued)
}

fn describe(notice: &NoticeView, view: &RequestView) -> Option<String> {
    let letter = match &*notice.letter {
        "receipt" => "acknowledgment",
        "extension" if view.extended_to.is_some() => "extension notice",
        "extension" => "extension notice, without which the deadline is not extended,",
        "release" => "download link",
        _ => "final response",
    };
    let (status, remedy) = match notice.state {
        NoticeState::Accepted | NoticeState::Canceled => return None,
        NoticeState::Queued => ("is queued", "Domicile sends it automatically."),
        NoticeState::Delayed if notice.letter == "release" => (
            "has been queued for more than four hours",
            "Ask the workflow administrator to check the email settings, or download the export and deliver it yourself.",
        ),
        NoticeState::Failed if notice.letter == "release" => (
            "has not been delivered",
            "Release the export again once the cause is fixed, or download the export and deliver it yourself.",
        ),
        NoticeState::Delayed => (
            "has been queued for more than four hours",
            "Ask the workflow administrator to check the email settings, or send the letter yourself and mark it as sent.",
        ),
        NoticeState::Failed if notice.accepted_at.is_some() => (
            "was not delivered",
            "The bounce message names the recipient. Send the letter by other means, then mark it as sent.",
        ),
        NoticeState::Failed => (
            "was not sent",
            "Send the letter yourself, then mark it as sent.",
        ),
    };
    let cause = match (notice.failure, notice.reply_code) {
        (Some(failure), Some(code)) => format!(": {failure} (code {code})"),
        (Some(failure), None) => format!(": {failure}"),
        (None, _) => String::new(),
    };
    Some(format!("The {letter} {status}{cause}. {remedy}"))
}
