//! Words the final response to a closed request from its outcome.

use std::collections::BTreeSet;

use domicile_api::rights_targets::OptOutPurpose;
use domicile_requests::actions::Letter;
use domicile_requests::model::{PrivacyRequestKind, RequestState};
use domicile_requests::outcome::{Conclusion, Disposition, Limitation, Outcome, Residue};
use domicile_requests::view::RequestView;
use jiff::Timestamp;
use jiff::civil::Date;

use crate::caveats::{UNBOUNDED_RESIDUE, describe_limitations, describe_retention};
use crate::{
    LetterDraft, PlaceholderValue, REASON_PLACEHOLDER, build_placeholders, default_text,
    format_long_date, local_date, opt_outs, remedies,
};

/// Returns `None` if the request's state calls for no response.
pub(crate) fn draft(
    view: &RequestView,
    mut outcome: Outcome,
    now: Timestamp,
) -> Option<LetterDraft> {
    if view.kind == PrivacyRequestKind::OptOut && !view.notices.is_empty() {
        conceal_match(&mut outcome, &view.purposes);
    }
    if matches!(
        outcome.conclusion,
        Conclusion::NoMatch | Conclusion::NotAttributable
    ) {
        // These responses already ask for other identifiers.
        outcome.limitations.remove(&Limitation::MissingIdentifier);
    }
    if outcome.conclusion == Conclusion::NotAttributable {
        // The only account with the address may be the requester's own.
        outcome.limitations.remove(&Limitation::SharedIdentifier);
    }
    let copies_until = outcome.residue.until().map(|until| local_date(view, until));
    let (template, result) = describe_result(view, &outcome, copies_until)?;
    let mut draft = draft_with_caveats(view, &outcome, result, now);
    draft
        .template_names
        .extend(template.map(|name| format!("answer-{name}")));
    draft
        .placeholders
        .insert("copies-until", copies_until.map(PlaceholderValue::Date));
    Some(draft)
}

/// Drafts the letter that links to an export. It is the response in the legal sense, so it has the
/// caveats and remedies of the closed request. Returns `None` if no export is ready.
pub(crate) fn draft_release(
    view: &RequestView,
    portal_url: &str,
    now: Timestamp,
) -> Option<LetterDraft> {
    // The export expires in the course of the following day.
    let last_day = local_date(view, view.fetch_by?).yesterday().ok()?;
    let link = format!("{portal_url}/exports/{}", view.id);
    let result = format!(
        "Your copy is ready. You can download it until {} at:\n\n{link}\n\nTo protect your data, that page sends a code to this address.",
        format_long_date(last_day)
    );
    let mut closed = view.clone();
    closed.state = RequestState::Closed;
    let mut draft = draft_with_caveats(view, &closed.outcome(), result, now);
    draft.letter = Letter::Release;
    draft.template_names.push("release".to_owned());
    draft
        .placeholders
        .retain(|name, _| !["copies-remain", "kept"].contains(name));
    draft.placeholders.extend([
        ("available-until", Some(PlaceholderValue::Date(last_day))),
        ("link", Some(PlaceholderValue::Text(link))),
    ]);
    Some(draft)
}

/// Follows the paragraph `result` with what the outcome lacks, and with the data subject's remedies.
fn draft_with_caveats(
    view: &RequestView,
    outcome: &Outcome,
    result: String,
    now: Timestamp,
) -> LetterDraft {
    let kept = join(
        BTreeSet::from_iter(outcome.retained.iter().map(describe_retention)),
        "; ",
    );
    let unverified = describe_limitations(&outcome.limitations);
    let omitted = join(outcome.omitted.iter().map(|o| format!("- {o}")), "\n");
    let residue =
        matches!(outcome.residue, Residue::Unbounded(_)).then(|| UNBOUNDED_RESIDUE.to_owned());

    let mut paragraphs = vec![result];
    paragraphs.extend(residue.clone());
    paragraphs.extend(kept.iter().map(|grounds| {
        let offer = remedies::opt_out_offer(view);
        format!("We retain certain records, which may include your data, on the following grounds: {grounds}.{offer}")
    }));
    paragraphs.extend(unverified.clone());
    paragraphs.extend(
        omitted
            .iter()
            .map(|list| format!("Our response does not include the following:\n{list}")),
    );
    let is_adverse = !matches!(
        outcome.disposition(),
        Disposition::Complied | Disposition::Lapsed
    );
    if is_adverse {
        paragraphs.push(remedies::describe_remedies(view));
    } else if view.is_appeal() || view.kind == PrivacyRequestKind::Access {
        // Article 15(1)(f) GDPR requires every response to an access request to mention the right to
        // complain. Colorado and Minnesota require the same of every response to an appeal.
        paragraphs.push(remedies::complaint_sentence(&view.regimes));
    }
    let complaint_pages = remedies::complaint_pages(view).filter(|_| is_adverse);
    LetterDraft {
        letter: Letter::Answer,
        text: default_text(view, &paragraphs.join("\n\n")),
        template_names: Vec::new(),
        placeholders: build_placeholders(
            view,
            now,
            [
                (
                    "complaint-pages",
                    complaint_pages.map(PlaceholderValue::Text),
                ),
                ("copies-remain", residue.map(PlaceholderValue::Text)),
                ("kept", kept.map(PlaceholderValue::Text)),
                ("omitted", omitted.map(PlaceholderValue::Text)),
                ("unverified", unverified.map(PlaceholderValue::Text)),
            ],
        ),
    }
}

fn join(parts: impl IntoIterator<Item: Into<String>>, separator: &str) -> Option<String> {
    let parts: Vec<String> = parts.into_iter().map(Into::into).collect();
    (!parts.is_empty()).then(|| parts.join(separator))
}

/// Removes the results of an emailed opt-out. Its requester is not verified, so the response must
/// not reveal who is a customer. Any step can depend on that.
fn conceal_match(outcome: &mut Outcome, purposes: &[OptOutPurpose]) {
    // Only the purpose `processing` skips a shared address, and staff verify those requests.
    outcome
        .limitations
        .retain(|limitation| *limitation == Limitation::SharedIdentifier);
    let is_verified = purposes.contains(&OptOutPurpose::Processing);
    if outcome.conclusion == Conclusion::NoMatch
        || outcome.conclusion == Conclusion::NotAttributable && !is_verified
    {
        outcome.conclusion = Conclusion::Fulfilled;
    }
}

/// Returns the suffix of the custom template that fits the result, if one does, and the paragraph
/// that states the result.
fn describe_result(
    view: &RequestView,
    outcome: &Outcome,
    copies_until: Option<Date>,
) -> Option<(Option<&'static str>, String)> {
    use Conclusion::{
        AllRetained, Denied, Expired, Fulfilled, NoMatch, NotAttributable, NotSearched, Pending,
        Resubmitted, Unreadable, Withdrawn,
    };
    use PrivacyRequestKind::{Access, Correction, Deletion, OptOut};

    let limit = if outcome.has_gap() {
        ", except as stated below"
    } else {
        ""
    };
    let (template, text) = match (&outcome.conclusion, view.kind) {
        (NoMatch, _) => {
            let (template, result) = match view.already_erased_at {
                // The data subject has been told of that deletion, which this letter must not contradict.
                Some(at) => {
                    let day = format_long_date(local_date(view, at));
                    ("deletion", format!("We deleted your personal data on {day}, at your earlier request. We searched our systems again and found no new data"))
                }
                None => ("nobody-found", "We searched our systems and found no personal data".to_owned()),
            };
            let text = format!(
                "{result} that matches the information you provided. If we may know you by another email address, phone number or \
                 account number, please send it to us and we will search again."
            );
            (template, text)
        }
        (Expired, _) => (
            "expired",
            "We prepared a copy of your personal data, but its delivery was not confirmed before it expired, and we have deleted that \
             copy. If you still want a copy, please submit a new request."
                .to_owned(),
        ),
        (NotAttributable, _) => {
            let text = "We have not carried out your request, because we could not establish that any account belongs to you. If you \
                        have an account with us, please send us its number or other details that identify it.";
            return Some((None, text.to_owned()));
        }
        (NotSearched, _) => {
            return Some((None, format!("We could not search our systems because {REASON_PLACEHOLDER}.")));
        }
        (AllRetained, _) => return Some((None, "We have not deleted your personal data.".to_owned())),
        (Fulfilled, Deletion) => {
            let data = if outcome.retained.is_empty() { "your personal data" } else { "any personal data that we do not need to retain" };
            let residue = copies_until.map(format_long_date).map(|day| {
                format!(" It will be removed from our backups and other residual copies by {day}.")
            });
            ("deletion", format!("We have deleted {data}{limit}.{}", residue.unwrap_or_default()))
        }
        (Fulfilled, Access) if view.released_at().is_some() => (
            "released",
            "We made a copy of your personal data available for download. We have now closed your request and deleted that copy. If you \
             did not receive it, please reply to this message."
                .to_owned(),
        ),
        // A download by the company's own application also closes the request.
        (Fulfilled, Access) => (
            "access",
            "We have prepared a copy of your personal data, which we deliver separately. If you do not receive it, please reply to this \
             message."
                .to_owned(),
        ),
        // Staff decide the corrected values, which can differ from the requested ones.
        (Fulfilled, Correction) => ("correction", format!("We have corrected your personal data{limit}.")),
        (Fulfilled, OptOut) => (
            "opt-out",
            format!(
                "We have stopped {}. This applies to any data that matches the information you provided. If we rely on staff or other \
                 parties for part of your request, we have instructed them, but have not verified the result.",
                opt_outs::describe_uses(&view.purposes, "and")
            ),
        ),
        // The replacement of a resubmitted request gets the final response.
        (Pending | Denied { .. } | Withdrawn | Unreadable | Resubmitted, _) => return None,
    };
    Some((Some(template), text))
}
