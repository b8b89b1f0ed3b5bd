//! Words the final response to a closed request from the outcomes of its steps.

use std::collections::BTreeSet;

use domicile_requests::actions::Letter;
use domicile_requests::model::{FinalOutcome, PrivacyRequestKind, RequestState};
use domicile_requests::view::RequestView;
use jiff::Timestamp;
use jiff::civil::Date;

use crate::caveats::{collect_caveats, is_retired};
use crate::retained_data::{may_have_deleted, retention_grounds};
use crate::{
    LetterDraft, PlaceholderValue, REASON_PLACEHOLDER, build_placeholders, default_text,
    format_long_date, local_date, opt_outs, remedies,
};

/// Returns `None` if the request's state calls for no response.
pub(crate) fn draft(view: &RequestView, now: Timestamp) -> Option<LetterDraft> {
    let view = &conceal_match(view.clone());
    let (caveats, omissions) = match view.state {
        RequestState::Expired => (BTreeSet::new(), Vec::new()),
        _ => (collect_caveats(view), view.export_omissions()),
    };
    let has_gap = caveats.iter().any(|caveat| caveat.is_gap());
    let (template, result) = describe_result(view, has_gap)?;
    let kept = retention_grounds(view);
    let retained = kept
        .as_ref()
        .filter(|_| view.kind == PrivacyRequestKind::Deletion);
    let unverified = (!caveats.is_empty())
        .then(|| Vec::from_iter(caveats.iter().map(|c| c.sentence())).join(" "));
    let omitted = (!omissions.is_empty())
        .then(|| Vec::from_iter(omissions.iter().map(|o| format!("- {o}"))).join("\n"));

    let mut paragraphs = vec![result];
    paragraphs.extend(retained.map(|grounds| {
        let offer = remedies::opt_out_offer(view);
        format!("We retain certain records, which may include your data, on the following grounds: {grounds}.{offer}")
    }));
    paragraphs.extend(unverified.clone());
    paragraphs.extend(
        omitted
            .iter()
            .map(|list| format!("Our response does not include the following:\n{list}")),
    );
    let is_adverse = has_gap
        || retained.is_some()
        || omitted.is_some()
        || template.is_none()
        || view.state == RequestState::NobodyFound;
    if is_adverse {
        paragraphs.push(remedies::describe_remedies(view));
    } else if view.is_appeal() || view.kind == PrivacyRequestKind::Access {
        // Article 15(1)(f) GDPR requires every response to an access request to mention the right to
        // complain. Colorado and Minnesota require the same of every response to an appeal.
        paragraphs.push(remedies::complaint_sentence(&view.regimes));
    }
    let complaint_pages = remedies::complaint_pages(view).filter(|_| is_adverse);
    Some(LetterDraft {
        letter: Letter::Answer,
        title: "Final response",
        text: default_text(view, &paragraphs.join("\n\n")),
        template_names: Vec::from_iter(template.map(|name| format!("answer-{name}"))),
        placeholders: build_placeholders(
            view,
            now,
            [
                (
                    "complaint-pages",
                    complaint_pages.map(PlaceholderValue::Text),
                ),
                (
                    "copies-until",
                    residue_expiry(view).map(PlaceholderValue::Date),
                ),
                ("kept", kept.map(PlaceholderValue::Text)),
                ("omitted", omitted.map(PlaceholderValue::Text)),
                ("unverified", unverified.map(PlaceholderValue::Text)),
            ],
        ),
    })
}

/// Removes the results of an emailed opt-out. Its requester is not verified, so the response must
/// not reveal who is a customer. Any step can depend on that.
fn conceal_match(mut view: RequestView) -> RequestView {
    if view.kind == PrivacyRequestKind::OptOut && !view.notices.is_empty() {
        // Only the purpose `processing` skips a shared address, and staff verify those requests.
        let skips_shared = !view.resolution().shared_identifiers.is_empty();
        view.steps
            .retain(|step| skips_shared && step.is_resolution());
        if view.state == RequestState::NobodyFound {
            view.state = RequestState::Closed;
        }
    }
    view
}

/// Returns the suffix of the custom template that fits the result, if one does, and the paragraph
/// that states the result.
fn describe_result(view: &RequestView, has_gap: bool) -> Option<(Option<&'static str>, String)> {
    use PrivacyRequestKind::{Access, Correction, Deletion, OptOut};
    use RequestState::{Closed, Expired, NobodyFound};

    let limit = if has_gap {
        ", except as stated below"
    } else {
        ""
    };
    let steps = || view.steps.iter().filter(|step| !step.is_resolution());
    let (template, text) = match (view.state, view.kind) {
        (NobodyFound, _) => (
            "nobody-found",
            "We searched our systems and found no personal data that matches the information you provided. If we may know you by \
             another email address, phone number or account number, please send it to us and we will search again."
                .to_owned(),
        ),
        (Expired, _) => (
            "expired",
            "We prepared a copy of your personal data, but its delivery was not confirmed before it expired, and we have deleted that \
             copy. If you still want a copy, please submit a new request."
                .to_owned(),
        ),
        // The request closed because all of its targets were removed.
        (Closed, Deletion | Access) if steps().next().is_some() && steps().all(is_retired) => {
            return Some((None, format!("We could not search our systems because {REASON_PLACEHOLDER}.")));
        }
        (Closed, Deletion) if steps().any(|step| step.exception_reason().is_some()) && !steps().any(may_have_deleted) => {
            return Some((None, "We have not deleted your personal data.".to_owned()));
        }
        (Closed, Deletion) => {
            let data = match retention_grounds(view) {
                Some(_) => "any personal data that we do not need to retain",
                None => "your personal data",
            };
            let residue = residue_expiry(view).map(format_long_date).map(|day| {
                format!(" It will be removed from our backups and other residual copies by {day}.")
            });
            ("deletion", format!("We have deleted {data}{limit}.{}", residue.unwrap_or_default()))
        }
        // A download by the company's own application also closes the request.
        (Closed, Access) => (
            "access",
            "We have prepared a copy of your personal data, which we deliver separately. If you do not receive it, please reply to this \
             message."
                .to_owned(),
        ),
        // Staff decide the corrected values, which can differ from the requested ones.
        (Closed, Correction) => ("correction", format!("We have corrected your personal data{limit}.")),
        (Closed, OptOut) => (
            "opt-out",
            format!(
                "We have stopped {}. This applies to any data that matches the information you provided. If we rely on staff or other \
                 parties for part of your request, we have instructed them, but have not verified the result.",
                opt_outs::describe_uses(&view.purposes, "and")
            ),
        ),
        _ => return None,
    };
    Some((Some(template), text))
}

/// Returns the day on which the last residual copy of the data, such as a backup, expires.
fn residue_expiry(view: &RequestView) -> Option<Date> {
    let expiries = view.steps.iter().filter_map(|step| match step.outcome {
        Some(FinalOutcome::Bounded { until }) => Some(until),
        _ => None,
    });
    expiries.max().map(|until| local_date(view, until))
}
