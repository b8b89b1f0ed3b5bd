//! Builds the CSV rows of the request register: the list of one year's privacy requests and their
//! outcomes that the desk provides to auditors.
//!
//! The columns are those that California's 11 CCR 7101 requires and the UK regulator (ICO)
//! recommends. They contain no personal data of data subjects.

use domicile_ledger::compliance_metrics::RegisterEntry;
use domicile_requests::outcome::Disposition;
use jiff::Timestamp;

use crate::dates::DeadlineContext;
use crate::{audit_events, ui_text};

#[must_use]
pub fn deadline_context(request: &RegisterEntry) -> DeadlineContext<'_> {
    DeadlineContext {
        kind: request.kind,
        regimes: &request.regimes,
        received_at: request.received_at,
        extended: request.extension_reason.is_some(),
    }
}

/// Returns the cells for one request, in the order of `ui_text::REGISTER_COLUMNS`.
#[must_use]
pub fn register_row(request: &RegisterEntry) -> [String; ui_text::REGISTER_COLUMNS.len()] {
    let laws = request.regimes.iter().map(|id| ui_text::law_title(id));
    let laws: Vec<String> = laws.collect();
    let extension = request.extension_reason.as_ref();
    let context = deadline_context(request);
    let received_at = (!context.is_received_by_day()).then_some(request.received_at);
    [
        request.id.to_string(),
        context.receipt_date().to_string(),
        ui_text::channel_label(request.channel).to_owned(),
        match request.appeal_of {
            Some(original) => format!("appeal of {original}"),
            None => request.kind.to_string(),
        },
        laws.join("; "),
        context
            .local_date(request.deadline, request.deadline)
            .to_string(),
        extension.map(|r| r.replace('-', " ")).unwrap_or_default(),
        request.closed_at.map(format_csv_time).unwrap_or_default(),
        ui_text::disposition_label(request.disposition).to_owned(),
        denial_reason(request).to_owned(),
        request.grounds.join("; "),
        request.days.map(|d| d.to_string()).unwrap_or_default(),
        if request.late { "late" } else { "" }.to_owned(),
        request.systems.join("; "),
        request
            .responded_at
            .map(format_csv_time)
            .unwrap_or_default(),
        received_at.map(format_csv_time).unwrap_or_default(),
        format_csv_time(request.deadline),
    ]
}

/// Returns an empty string unless the request was denied.
fn denial_reason(request: &RegisterEntry) -> &str {
    match request.disposition {
        Disposition::Refused => {
            audit_events::denial_reason_label(request.reason.as_deref().unwrap_or_default())
        }
        _ => "",
    }
}

/// Uses a format that all spreadsheet applications recognize.
fn format_csv_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M").to_string()
}
