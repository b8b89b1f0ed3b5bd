//! Checks the data rows of an imported spreadsheet of privacy requests for ambiguities: questions
//! that the user must answer before anything is submitted, such as whether the day or the month
//! comes first. Each ambiguity offers the import settings that would resolve it.

use std::collections::BTreeSet;

use crate::column_names::IdentifierFormat;
use crate::columns::ColumnRole;
use crate::dates::{self, ParsedDate};
use crate::grid::{Cell, CellKind, Row, column_letters};
use crate::identifiers::detect_lost_leading_zeros;
use crate::rows::RowParser;
use crate::settings::{Ambiguity, DateOrder};
use crate::suggestions::{
    column_choices, date_columns, identifier_columns, list_candidates, request_type_columns,
};

impl RowParser<'_> {
    /// Infers the order of day and month. Reports an ambiguity if the order is unclear or no date
    /// received is available.
    pub(crate) fn check_dates(&mut self, rows: &[&Row], ambiguities: &mut Vec<Ambiguity>) {
        let Some(column) = self.column_index(&ColumnRole::Received) else {
            if self.settings.received.is_none() && self.columns_resolved {
                let message = "no column is recognized as the date received, from which the deadlines run. Specify the date on which the \
                 requests were received. If you submitted some of these rows before, use the same date as in that import, or those \
                 requests will be duplicated";
                let candidates = date_columns(rows, self.columns, self.today);
                let message = format!("{message}{}", list_candidates(&candidates));
                // No date is suggested: today's date would move the deadlines past the legal ones.
                let mut ambiguity = Ambiguity::new(message, "received", ["YYYY-MM-DD"]);
                ambiguity
                    .choices
                    .splice(..0, column_choices(&candidates, "received"));
                ambiguities.push(ambiguity);
            }
            return;
        };
        if self.date_order.is_some() {
            return;
        }
        let cells: Vec<&Cell> = rows.iter().filter_map(|row| row.cell(column)).collect();
        let parsed: Vec<ParsedDate> = self.date_cache.values().copied().collect();
        let is_ambiguous = |w: &ParsedDate| {
            matches!(
                w,
                ParsedDate::Ambiguous {
                    dot_separated: false,
                    ..
                }
            )
        };
        let has_date_cells = cells.iter().any(|cell| cell.kind == CellKind::DateTime);
        let column_label = column_letters(column);
        let message = if has_date_cells && parsed.iter().any(is_ambiguous) {
            format!(
                "column {column_label} mixes date cells with dates stored as text, so the spreadsheet application may have swapped day and \
                 month in the date cells. Check all of these dates against the original requests. In the dates stored as text, does the \
                 day or the month come \
                 first?"
            )
        } else {
            self.date_order = dates::infer_order(&parsed, self.today);
            let ambiguous_row = rows.iter().find(|row| {
                let parsed = row
                    .cell(column)
                    .and_then(|cell| self.date_cache.get(&cell.text));
                parsed.is_some_and(is_ambiguous)
            });
            let (None, Some(row)) = (self.date_order, ambiguous_row) else {
                return;
            };
            format!(
                "the dates in column {column_label} are ambiguous, for example in row {}. Does the day or the month come first?",
                row.number
            )
        };
        let orders = [DateOrder::DayFirst, DateOrder::MonthFirst].map(DateOrder::as_str);
        ambiguities.push(Ambiguity::new(message, "dates", orders));
    }

    /// Reports an ambiguity if there is no request type column, or if another column fits better.
    pub(crate) fn check_request_types(&self, rows: &[&Row], ambiguities: &mut Vec<Ambiguity>) {
        if self.settings.kind.is_some() {
            return;
        }
        let column = self.column_index(&ColumnRole::RequestType);
        let message = match column {
            None if self.columns_resolved => {
                "no column is recognized as the request type".to_owned()
            }
            Some(column) if self.request_type_cache.values().all(Option::is_none) => format!(
                "no value in column {} is recognized as a request type",
                column_letters(column)
            ),
            _ => return,
        };
        // One type for all rows is not offered if a column may hold the types: it could turn other
        // requests into deletions.
        let candidates = request_type_columns(rows, self.columns);
        if !candidates.is_empty() {
            ambiguities.push(Ambiguity::with_choices(
                message + &list_candidates(&candidates),
                column_choices(&candidates, "kind"),
            ));
        } else if column.is_none() {
            let kinds = ["deletion", "access", "correction", "opt-out"];
            ambiguities.push(Ambiguity::new(message, "kind", kinds));
        }
    }

    /// Reports identifiers that may have lost leading zeros or been decoded incorrectly, and
    /// required identifiers that have no column.
    pub(crate) fn check_identifiers(
        &self,
        rows: &[&Row],
        guessed_encoding: Option<&str>,
        ambiguities: &mut Vec<Ambiguity>,
    ) {
        let mut non_ascii_letters = BTreeSet::new();
        for column in self.columns {
            let ColumnRole::Identifier(identifier) = &column.role else {
                continue;
            };
            let cells = || rows.iter().filter_map(|row| row.cell(column.index));
            let column_non_ascii = cells()
                .flat_map(|cell| cell.text.chars())
                .filter(|c| !c.is_ascii() && c.is_alphabetic());
            non_ascii_letters.extend(column_non_ascii);
            let is_number = IdentifierFormat::from_name(identifier) == IdentifierFormat::Other;
            let has_digit_setting = self
                .settings
                .digits
                .iter()
                .any(|(name, _)| name == identifier);
            let texts = cells().map(|cell| cell.text.trim());
            if is_number
                && !has_digit_setting
                && let Some(width) = detect_lost_leading_zeros(texts)
            {
                let message = format!(
                    "most numbers in column {} have {width} digits, but some have fewer. Did the spreadsheet application remove leading \
                     zeros?",
                    column.title()
                );
                let choices = [format!("{identifier}={width}"), format!("{identifier}=any")];
                ambiguities.push(Ambiguity::new(message, "digits", choices));
            }
        }
        if let Some(encoding) = guessed_encoding.filter(|_| !non_ascii_letters.is_empty()) {
            let examples: String = non_ascii_letters.into_iter().take(20).collect();
            let message = format!(
                "the file does not declare its encoding. When it is read as {encoding}, the identifiers contain these letters: {examples}. \
                 Are they correct?"
            );
            ambiguities.push(Ambiguity::new(message, "encoding", [encoding]));
        }
        let missing = self
            .workflow
            .requirements
            .iter()
            .find_map(|(target, requirements)| {
                let has_column = |name: &str| {
                    self.column_index(&ColumnRole::Identifier(name.to_owned()))
                        .is_some()
                };
                Some((target, requirements.missing(has_column)?.first))
            });
        let has_identifier_column = self
            .columns
            .iter()
            .any(|c| matches!(c.role, ColumnRole::Identifier(_)));
        let needs_lookup = |row: &&Row| {
            self.request_types(row)
                .is_ok_and(|kinds| kinds.iter().any(|kind| !kind.is_manual()))
        };
        let any_needs_lookup = rows.iter().any(needs_lookup);
        if let Some((target, name)) =
            missing.filter(|_| has_identifier_column && self.columns_resolved && any_needs_lookup)
        {
            let candidates = identifier_columns(rows, self.columns, &name);
            let message = format!(
                "no column is recognized as {name}, which is required to find data subjects in target {target}"
            );
            ambiguities.push(Ambiguity::with_choices(
                message + &list_candidates(&candidates),
                column_choices(&candidates, &name),
            ));
        }
    }
}
