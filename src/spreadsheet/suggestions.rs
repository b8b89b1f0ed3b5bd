//! Suggests which columns of an imported spreadsheet may hold the data subject's identifier, the
//! date received or the request type, judging by their content. Used if no column name is
//! recognized.
//!
//! Users tend to accept a suggestion without checking it. Every plausible column is therefore
//! offered, but never one that refers to a third party.

use jiff::ToSpan as _;
use jiff::civil::Date;

use crate::column_names::{is_email_identifier, normalize};
use crate::columns::{Column, ColumnRole};
use crate::dates::{self, ParsedDate, ReceiptTime};
use crate::grid::{Cell, Row, column_letters};
use crate::request_types::parse_request_types;
use crate::settings::{DateOrder, SettingChoice};

/// The number of rows that are inspected.
const SAMPLE_ROWS: usize = 200;
/// Parts of column names that refer to a party other than the data subject.
const THIRD_PARTY_NAMES: &str = "agent assignee assigned owner handler handled analyst approver reviewer representative lawyer attorney \
     parent guardian createdby submittedby bearbeiter vertreter bevollmachtigt";
/// Parts of column names that refer to the request's own number, or to a remark.
const NON_IDENTIFIER_NAMES: &str =
    "ticket case request reference result reason note comment remark vorgang notiz bemerkung";
/// Parts of column names that refer to a date other than the date of receipt.
const OTHER_DATE_NAMES: &str =
    "due deadline closed complet resolved updated modified birth dob frist erledigt geburt";

/// Returns the unused columns that may hold an identifier.
pub(crate) fn identifier_columns<'c>(
    rows: &[&Row],
    columns: &'c [Column],
    identifier: &str,
) -> Vec<&'c Column> {
    let mut candidates = if is_email_identifier(identifier) {
        matching_columns(rows, columns, "", |cell| cell.text.contains('@'))
    } else {
        matching_columns(rows, columns, NON_IDENTIFIER_NAMES, |cell| {
            // A plain number is more likely a customer number than a date serial.
            let is_number = cell.text.trim().bytes().all(|b| b.is_ascii_digit());
            !cell.text.contains('@')
                && (is_number || dates::parse_date(&cell.text) == ParsedDate::Invalid)
                && parse_request_types(&cell.text, &[]).is_none()
        })
    };
    candidates.retain(|column| {
        !name_contains_any(column, THIRD_PARTY_NAMES) && !is_row_counter(rows, column)
    });
    candidates
}

/// Returns the unused columns that may hold the date of receipt.
pub(crate) fn date_columns<'c>(
    rows: &[&Row],
    columns: &'c [Column],
    today: Date,
) -> Vec<&'c Column> {
    let recent = today.saturating_sub(2.years())..=today.saturating_add(1.day());
    matching_columns(
        rows,
        columns,
        OTHER_DATE_NAMES,
        |cell| match dates::parse_date(&cell.text) {
            ParsedDate::Unambiguous(ReceiptTime::Date(day)) => recent.contains(&day),
            ParsedDate::Unambiguous(ReceiptTime::Timestamp(_)) => true,
            ParsedDate::Ambiguous {
                first,
                second,
                year,
                ..
            } => [DateOrder::DayFirst, DateOrder::MonthFirst]
                .into_iter()
                .filter_map(|order| dates::resolve_date(first, second, year, order))
                .any(|day| recent.contains(&day)),
            ParsedDate::Invalid => false,
        },
    )
}

/// Returns the unused columns that may hold the request type.
pub(crate) fn request_type_columns<'c>(rows: &[&Row], columns: &'c [Column]) -> Vec<&'c Column> {
    matching_columns(rows, columns, "", |cell| {
        !cell.text.contains('@') && parse_request_types(&cell.text, &[]).is_some()
    })
}

/// Returns one choice per column that assigns `role` to it.
pub(crate) fn column_choices(columns: &[&Column], role: &str) -> Vec<SettingChoice> {
    let choices = columns.iter().map(|column| SettingChoice {
        setting: "column",
        value: format!("{}={role}", column_letters(column.index)),
    });
    choices.collect()
}

/// Returns a sentence that lists the suggested columns, to append to an ambiguity's message. Empty
/// if there are none.
pub(crate) fn list_candidates(columns: &[&Column]) -> String {
    if columns.is_empty() {
        return String::new();
    }
    let titles: Vec<String> = columns.iter().map(|column| column.title()).collect();
    format!(
        ". Check whether one of these columns holds it: {}",
        titles.join(", ")
    )
}

/// Returns the unused columns in which at least half of the values fit, except those whose name
/// contains one of `excluded_names`.
fn matching_columns<'c>(
    rows: &[&Row],
    columns: &'c [Column],
    excluded_names: &str,
    fits: impl Fn(&Cell) -> bool,
) -> Vec<&'c Column> {
    let mostly_fits = |column: &&Column| {
        let cells = rows
            .iter()
            .take(SAMPLE_ROWS)
            .filter_map(|row| row.cell(column.index));
        let (fitting, others): (Vec<_>, Vec<_>) = cells.partition(|cell| fits(cell));
        !fitting.is_empty() && fitting.len() >= others.len()
    };
    let unused = columns.iter().filter(|c| c.role == ColumnRole::Unused);
    unused
        .filter(|c| !name_contains_any(c, excluded_names))
        .filter(mostly_fits)
        .collect()
}

fn name_contains_any(column: &Column, parts: &str) -> bool {
    let name = normalize(column.name.as_deref().unwrap_or_default());
    parts
        .split_ascii_whitespace()
        .any(|part| name.contains(part))
}

/// Returns whether a column counts 1, 2, 3. Used as customer numbers, these values would select
/// unrelated customers.
fn is_row_counter(rows: &[&Row], column: &Column) -> bool {
    let cells = rows
        .iter()
        .take(SAMPLE_ROWS)
        .filter_map(|row| row.cell(column.index));
    cells
        .zip(1_usize..)
        .all(|(cell, n)| cell.text.trim().parse() == Ok(n))
}
