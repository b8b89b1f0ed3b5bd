//! Finds the content of an imported spreadsheet that the import does not interpret, such as notes,
//! and asks one question per column about it.
//!
//! Any such content can limit or reverse a request ("ID check failed"), in any words and under any
//! heading. Only the user can tell a note from a name, so no value or column name is exempt.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::column_names::{IdentifierFormat, normalize};
use crate::column_roles::is_mapped;
use crate::columns::{Column, ColumnRole};
use crate::dates::has_remark;
use crate::exclusions::{
    configured_action, decisions_for, group_ambiguity, holds_codes, is_code, status_label,
};
use crate::grid::{Cell, Row, column_letters};
use crate::identifiers::parse_identifier_values;
use crate::request_types::parse_request_types;
use crate::requests::ImportedRequest;
use crate::settings::{Ambiguity, ImportSettings, RowAction};
use crate::suggestions::column_choices;

/// The number of values that a question shows.
const MAX_VALUES: usize = 20;
/// The same for a column in which each row has a value of its own, such as a name.
const MAX_UNIQUE_VALUES: usize = 5;
const MAX_VALUE_CHARS: usize = 300;

/// Collects the unread cells of the rows that would be submitted.
pub(crate) struct UnreadCells<'t> {
    settings: &'t ImportSettings,
    columns: Vec<UnreadColumn<'t>>,
    row_count: usize,
    has_deletions: bool,
}

struct UnreadColumn<'t> {
    column: &'t Column,
    letters: String,
    /// Whether the column is unused, and the user has not said that it is to be ignored.
    is_unexplained: bool,
    holds_codes: bool,
    /// Whether any row has unread content here, including the rows that the user has decided.
    has_content: bool,
    /// The numbers of the undecided rows, by value.
    undecided: BTreeMap<&'t str, Vec<u32>>,
}

impl<'t> UnreadCells<'t> {
    /// `width` excludes the columns that a results file adds.
    pub(crate) fn new(
        rows: &[&Row],
        width: usize,
        columns: &'t [Column],
        settings: &'t ImportSettings,
    ) -> Self {
        let checked = columns.iter().take(width).filter_map(|column| {
            let is_unused = column.role == ColumnRole::Unused;
            let is_ignored = is_unused && is_mapped(column, columns, settings);
            // Ignoring a column must not override a decision to skip rows by it.
            let skips_rows =
                decisions_for(settings, column).any(|(_, action)| action == RowAction::Skip);
            (!is_ignored || skips_rows).then(|| UnreadColumn {
                column,
                letters: column_letters(column.index),
                is_unexplained: is_unused && !is_ignored,
                holds_codes: holds_codes(rows, column),
                has_content: false,
                undecided: BTreeMap::new(),
            })
        });
        Self {
            settings,
            columns: checked.collect(),
            row_count: 0,
            has_deletions: false,
        }
    }

    /// Returns `Skip` if the user skips `row` for its unread content. Otherwise, records the cells
    /// that still need a decision.
    pub(crate) fn check_row(&mut self, row: &'t Row, requests: &[ImportedRequest]) -> RowAction {
        let is_deletion = requests
            .iter()
            .any(|request| request.kind == PrivacyRequestKind::Deletion);
        let mut undecided = Vec::new();
        let mut action = RowAction::Submit;
        for column in &mut self.columns {
            let cell = row.cell(column.column.index);
            let Some(cell) = cell.filter(|cell| column.is_unread(cell, is_deletion)) else {
                continue;
            };
            column.has_content = true;
            let key = format!("{}:{}", column.letters, status_label(cell));
            match configured_action(self.settings, &key) {
                Some(RowAction::Skip) => action = RowAction::Skip,
                Some(RowAction::Submit) => {}
                None => undecided.push((column, cell.text.trim())),
            }
        }
        if action == RowAction::Submit {
            self.row_count += 1;
            self.has_deletions |= is_deletion;
            for (column, value) in undecided {
                column.undecided.entry(value).or_default().push(row.number);
            }
        }
        action
    }

    /// Returns at most one question for each column.
    pub(crate) fn questions(&self) -> impl Iterator<Item = Ambiguity> {
        self.columns.iter().filter_map(|column| {
            let selects_deletions = self.has_deletions && column.may_select_rows();
            if column.undecided.is_empty() {
                return (selects_deletions && !column.has_content).then(|| column.empty_question());
            }
            let question = if selects_deletions {
                column.selection_question()
            } else {
                column.content_question(self.row_count)
            };
            Some(Ambiguity {
                values: column.describe_values(self.row_count),
                ..question
            })
        })
    }
}

impl UnreadColumn<'_> {
    fn is_unread(&self, cell: &Cell, is_deletion: bool) -> bool {
        let text = cell.text.trim();
        match &self.column.role {
            ColumnRole::Unused => true,
            // A message is submitted, but an erasure does not wait until staff have read it.
            ColumnRole::Message => is_deletion,
            ColumnRole::Identifier(name) => match IdentifierFormat::from_name(name) {
                // The text around `<ada@example.com>` is dropped.
                IdentifierFormat::Email => {
                    text.contains('<') && (is_deletion || !text.ends_with('>'))
                }
                // "4711 (withdrawn)" matches nobody, but the row's other identifiers do.
                format => {
                    !is_code(text)
                        && (self.holds_codes || text.contains(|c: char| c.is_ascii_digit()))
                        && parse_identifier_values(cell, format, None)
                            .is_ok_and(|values| !values.is_empty())
                }
            },
            ColumnRole::Received => has_remark(text),
            ColumnRole::RequestType | ColumnRole::Law | ColumnRole::Status => false,
        }
    }

    /// Returns whether an empty cell may mean "do not delete", as under the heading "Delete?" or in
    /// a column of ticks.
    fn may_select_rows(&self) -> bool {
        let name = self.column.name.as_deref().unwrap_or_default();
        let is_tick = |value: &&str| value.chars().count() == 1;
        self.is_unexplained
            && (name.contains(['?', '？'])
                || parse_request_types(&normalize(name), &[]).is_some()
                || (!self.undecided.is_empty() && self.undecided.keys().all(is_tick)))
    }

    fn empty_question(&self) -> Ambiguity {
        let message = format!(
            "column {} is empty in the rows to delete. If it should mark them, fill it in. Otherwise, ignore it",
            self.column.title()
        );
        Ambiguity::with_choices(message, column_choices(&[self.column], ""))
    }

    fn selection_question(&self) -> Ambiguity {
        let message = format!(
            "column {} may say that some rows are not to be deleted. Use it as a status to select the rows, or ignore it?",
            self.column.title()
        );
        let choices = ["status", ""].map(|role| column_choices(&[self.column], role));
        Ambiguity::with_choices(message, choices.concat())
    }

    fn content_question(&self, row_count: usize) -> Ambiguity {
        let count: usize = self.undecided.values().map(Vec::len).sum();
        let first = self.undecided.values().flatten().min();
        let others = if count < row_count {
            " Neither answer leaves out the other rows."
        } else {
            ""
        };
        let message = format!(
            "column {} has content that Domicile does not interpret, and that may limit or cancel a request ({count} of {row_count} rows, \
             from row {}): submit these rows, or leave them out?{others} To decide for each value, map the column to status",
            self.column.title(),
            first.copied().unwrap_or_default()
        );
        group_ambiguity(message, &format!("{}:*", self.letters))
    }

    /// Lists the rarest values, and of those the longest, because a remark stands out in both ways.
    fn describe_values(&self, row_count: usize) -> Vec<String> {
        let mut values: Vec<_> = self.undecided.iter().collect();
        let limit = if values.len() == row_count && row_count > MAX_VALUES {
            MAX_UNIQUE_VALUES
        } else {
            MAX_VALUES
        };
        let omitted = values.len().saturating_sub(limit);
        values.sort_by_key(|(value, rows)| (rows.len(), Reverse(value.len())));
        values.truncate(limit);
        values.sort_by_key(|(_, rows)| rows.first().copied());
        let lines = values.into_iter().map(|(value, rows)| {
            let first = rows.first().copied().unwrap_or_default();
            let more = match rows.len() {
                0 | 1 => String::new(),
                count => format!(" and {} more", count - 1),
            };
            let start: String = value.chars().take(MAX_VALUE_CHARS).collect();
            let ellipsis = if start.len() < value.len() { "…" } else { "" };
            format!("row {first}{more}: \"{start}{ellipsis}\"")
        });
        let rest = (omitted > 0).then(|| format!("other values, see the file: {omitted}"));
        lines.chain(rest).collect()
    }
}
