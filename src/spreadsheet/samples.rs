//! Selects a few privacy requests from an imported spreadsheet for the preview that the user
//! confirms, with their values exactly as they will be submitted.

use std::collections::BTreeSet;

use domicile_rules::deadlines::rules;

use crate::ParsedSpreadsheet;
use crate::purposes::join_purposes;
use crate::requests::ImportedRequest;

const MAX_SAMPLES: usize = 5;
/// Longer messages are abbreviated in the preview.
const MAX_MESSAGE_PREVIEW_CHARS: usize = 60;

/// One request in the preview. It holds personal data and must not be logged.
pub struct RequestSample {
    /// The row number in the spreadsheet.
    pub row: u32,
    /// The request type, purposes, identifiers, date of receipt, laws and message, on one line.
    pub text: String,
}

impl ParsedSpreadsheet {
    /// Returns up to five requests in row order. Requests that differ from all earlier ones in type
    /// or in the length of an identifier are preferred, because they reveal a lost leading zero or
    /// prefix.
    #[must_use]
    pub fn samples(&self) -> Vec<RequestSample> {
        let mut shapes = BTreeSet::new();
        let (distinct, similar): (Vec<_>, Vec<_>) = self
            .requests()
            .into_iter()
            .partition(|(_, request)| shapes.insert((request.kind, value_lengths(request))));
        let mut chosen: Vec<_> = distinct
            .into_iter()
            .chain(similar)
            .take(MAX_SAMPLES)
            .collect();
        chosen.sort_by_key(|(row, _)| *row);
        let samples = chosen.into_iter().map(|(row, request)| RequestSample {
            row,
            text: describe_request(request),
        });
        samples.collect()
    }
}

/// Returns the length of each identifier value. All email addresses count as equally long.
fn value_lengths(request: &ImportedRequest) -> Vec<usize> {
    let values = request.identifiers.iter().flat_map(|(_, values)| values);
    values
        .map(|value| if value.contains('@') { 0 } else { value.len() })
        .collect()
}

fn describe_request(request: &ImportedRequest) -> String {
    let mut parts = vec![request.kind.to_string()];
    if !request.purposes.is_empty() {
        parts.push(format!("purposes {}", join_purposes(&request.purposes)));
    }
    for (name, values) in request.identifiers.iter() {
        parts.extend(values.iter().map(|value| format!("{name} \"{value}\"")));
    }
    parts.push(format!("received {}", request.received));
    parts.extend(request.laws.iter().map(|law| rules(*law).id.to_owned()));
    if let Some(message) = &request.message {
        let start: String = message.chars().take(MAX_MESSAGE_PREVIEW_CHARS).collect();
        let ellipsis = if start.len() < message.len() {
            "…"
        } else {
            ""
        };
        parts.push(format!("message \"{start}{ellipsis}\""));
    }
    parts.join(", ")
}
