//! Counts the rows of a spreadsheet by disposition, and groups invalid rows by error.
//!
//! A summary never contains identifiers or other cell text from the rows.

use std::collections::BTreeMap;

use crate::Understood;
use crate::columns::Column;
use crate::dates::Received;
use crate::requests::Request;
use crate::rows::Fate;

/// Rows that cannot be submitted for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused<'u> {
    /// The offending column, if the error concerns a single column.
    pub column: Option<&'u Column>,
    pub why: &'u str,
    /// One-based row numbers.
    pub rows: Vec<u32>,
}

/// The counts that are shown before an import is confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary<'u> {
    /// The number of requests to submit, by request type.
    pub kinds: BTreeMap<String, usize>,
    /// The number of requests that repeat an earlier row.
    pub same: usize,
    /// The number of rows that are headings or repeated headers, or that the user excluded.
    pub passed: usize,
    pub refused: Vec<Refused<'u>>,
    /// The earliest and latest date received, as `YYYY-MM-DD`.
    pub days: Option<(String, String)>,
}

impl Summary<'_> {
    /// Returns the number of requests to submit.
    #[must_use]
    pub fn to_file(&self) -> usize {
        self.kinds.values().sum()
    }

    /// Returns the number of rows that cannot be submitted.
    #[must_use]
    pub fn not_filed(&self) -> usize {
        self.refused.iter().map(|refused| refused.rows.len()).sum()
    }
}

impl Understood {
    /// Returns the number of non-empty rows below the header.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.rows
            .chunk_by(|(one, _), (other, _)| one == other)
            .count()
    }

    /// Returns the requests to submit, each with its row number.
    #[must_use]
    pub fn requests(&self) -> Vec<(u32, &Request)> {
        let rows = self.rows.iter();
        let requests = rows.filter_map(|(row, fate)| match fate {
            Fate::File(request) => Some((*row, request)),
            _ => None,
        });
        requests.collect()
    }

    /// Counts the rows by disposition.
    #[must_use]
    pub fn summary(&self) -> Summary<'_> {
        let mut summary = Summary::default();
        let mut reasons: BTreeMap<(Option<usize>, &str), Vec<u32>> = BTreeMap::new();
        let (mut first, mut last) = (None, None);
        for (row, fate) in &self.rows {
            match fate {
                Fate::File(request) => {
                    *summary.kinds.entry(request.kind.to_string()).or_default() += 1;
                    let day = Some(match request.received {
                        Received::On(day) => day.to_string(),
                        Received::At(moment) => moment.strftime("%Y-%m-%d").to_string(),
                    });
                    if first.is_none() || day < first {
                        first.clone_from(&day);
                    }
                    last = last.max(day);
                }
                Fate::SameAs(..) => summary.same += 1,
                Fate::Passed(_) => summary.passed += 1,
                Fate::Not(column, why) => reasons.entry((*column, why)).or_default().push(*row),
            }
        }
        summary.days = first.zip(last);
        let refused = reasons.into_iter().map(|((column, why), rows)| Refused {
            column: column.and_then(|at| self.columns.get(at)),
            why,
            rows,
        });
        summary.refused = refused.collect();
        summary
    }
}
