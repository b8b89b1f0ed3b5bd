//! Summarizes an imported spreadsheet of privacy requests before the user confirms it: counts the
//! requests to submit and the duplicate and skipped rows, and groups invalid rows by error.
//!
//! A summary never contains identifiers or other cell text from the rows.

use std::collections::BTreeMap;

use domicile_api::rights_targets::OptOutPurpose;
use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::ParsedSpreadsheet;
use crate::columns::Column;
use crate::dates::ReceiptTime;
use crate::requests::ImportedRequest;
use crate::rows::RowDisposition;

/// Rows that cannot be submitted for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidRows<'u> {
    /// The offending column, if the error concerns a single column.
    pub column: Option<&'u Column>,
    pub reason: &'u str,
    /// One-based row numbers.
    pub rows: Vec<u32>,
}

/// The counts that are shown before an import is confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportSummary<'u> {
    /// The number of requests to submit, by request type.
    pub requests_by_type: BTreeMap<String, usize>,
    /// The number of opt-outs to submit, by their purposes.
    pub opt_outs: BTreeMap<&'u [OptOutPurpose], usize>,
    /// The number of requests that repeat an earlier row.
    pub duplicates: usize,
    /// The number of rows that are headings or repeated headers, or that the user excluded.
    pub skipped: usize,
    pub invalid: Vec<InvalidRows<'u>>,
    /// The earliest and latest date received, as `YYYY-MM-DD`.
    pub date_range: Option<(String, String)>,
}

impl ImportSummary<'_> {
    /// Returns the number of requests to submit.
    #[must_use]
    pub fn request_count(&self) -> usize {
        self.requests_by_type.values().sum()
    }

    /// Returns the number of rows that cannot be submitted.
    #[must_use]
    pub fn invalid_count(&self) -> usize {
        self.invalid.iter().map(|group| group.rows.len()).sum()
    }
}

impl ParsedSpreadsheet {
    /// Returns the number of non-empty rows below the header.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.rows
            .chunk_by(|(left, _), (right, _)| left == right)
            .count()
    }

    /// Returns the requests in the order of submission, each with its row number.
    #[must_use]
    pub fn requests(&self) -> Vec<(u32, &ImportedRequest)> {
        let rows = self.submission_order().into_iter();
        let requests = rows.filter_map(|index| match self.rows.get(index)? {
            (row, RowDisposition::Submit(request)) => Some((*row, request)),
            _ => None,
        });
        requests.collect()
    }

    /// Returns the indices of the rows to submit. Access requests come first, because a deletion in an
    /// earlier batch could erase their data.
    #[must_use]
    pub fn submission_order(&self) -> Vec<usize> {
        let (mut first, mut others) = (Vec::new(), Vec::new());
        for (index, (_, disposition)) in self.rows.iter().enumerate() {
            match disposition {
                RowDisposition::Submit(request) if request.kind == PrivacyRequestKind::Access => {
                    first.push(index);
                }
                RowDisposition::Submit(_) => others.push(index),
                _ => {}
            }
        }
        [first, others].concat()
    }

    /// Counts the rows by disposition.
    #[must_use]
    pub fn summary(&self) -> ImportSummary<'_> {
        let mut summary = ImportSummary::default();
        let mut reasons: BTreeMap<(Option<usize>, &str), Vec<u32>> = BTreeMap::new();
        let (mut first, mut last) = (None, None);
        for (row, disposition) in &self.rows {
            match disposition {
                RowDisposition::Submit(request) => {
                    *summary
                        .requests_by_type
                        .entry(request.kind.to_string())
                        .or_default() += 1;
                    if !request.purposes.is_empty() {
                        *summary.opt_outs.entry(&request.purposes).or_default() += 1;
                    }
                    let day = Some(match request.received {
                        ReceiptTime::Date(day) => day.to_string(),
                        ReceiptTime::Timestamp(timestamp) => {
                            timestamp.strftime("%Y-%m-%d").to_string()
                        }
                    });
                    if first.is_none() || day < first {
                        first.clone_from(&day);
                    }
                    last = last.max(day);
                }
                RowDisposition::Duplicate(..) => summary.duplicates += 1,
                RowDisposition::Skipped(_) => summary.skipped += 1,
                RowDisposition::Invalid(column, reason) => {
                    reasons.entry((*column, reason)).or_default().push(*row);
                }
            }
        }
        summary.date_range = first.zip(last);
        let invalid = reasons
            .into_iter()
            .map(|((column, reason), rows)| InvalidRows {
                column: column.and_then(|index| self.columns.get(index)),
                reason,
                rows,
            });
        summary.invalid = invalid.collect();
        summary
    }
}
