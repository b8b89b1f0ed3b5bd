//! What is to become of a table's rows, in numbers, and why some can't be filed.
//!
//! Owns that rows with the same fault are said together. Never: has anything that stands in a row.

use std::collections::BTreeMap;

use crate::Understood;
use crate::columns::Column;
use crate::dates::Received;
use crate::requests::Request;
use crate::rows::Fate;

/// Rows that can't be filed for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused<'u> {
    /// Where it is.
    pub column: Option<&'u Column>,
    /// What is wrong.
    pub why: &'u str,
    /// Their numbers.
    pub rows: Vec<u32>,
}

/// A table in numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary<'u> {
    /// How many ask for what.
    pub kinds: BTreeMap<String, usize>,
    /// How many say what an earlier row says.
    pub same: usize,
    /// How many are no requests.
    pub passed: usize,
    /// The others.
    pub refused: Vec<Refused<'u>>,
    /// The first and the last day on which they came in.
    pub days: Option<(String, String)>,
}

impl Summary<'_> {
    /// How many are to be filed.
    #[must_use]
    pub fn to_file(&self) -> usize {
        self.kinds.values().sum()
    }

    /// How many can't be.
    #[must_use]
    pub fn not_filed(&self) -> usize {
        self.refused.iter().map(|refused| refused.rows.len()).sum()
    }
}

impl Understood {
    /// The number of non-empty rows below the header.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.rows
            .chunk_by(|(one, _), (other, _)| one == other)
            .count()
    }

    /// What is to be filed, with the numbers of the rows.
    #[must_use]
    pub fn requests(&self) -> Vec<(u32, &Request)> {
        let rows = self.rows.iter();
        let requests = rows.filter_map(|(row, fate)| match fate {
            Fate::File(request) => Some((*row, request)),
            _ => None,
        });
        requests.collect()
    }

    /// The table in numbers.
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
