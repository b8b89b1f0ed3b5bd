//! Suggests columns, based on their content, for a role that no column name matches.
//!
//! Users tend to accept a suggestion without checking it. Every plausible column is therefore
//! offered, but never one that refers to a third party.

use jiff::ToSpan as _;
use jiff::civil::Date;

use crate::columns::{Column, Meaning};
use crate::dates::{self, Received, Written};
use crate::grid::{Cell, Row, letters};
use crate::kinds::parse_kinds;
use crate::settings::{Choice, DateOrder};
use crate::words::{is_email, plain};

/// The number of rows that are inspected.
const SAMPLE_ROWS: usize = 200;
/// Parts of column names that refer to a party other than the data subject.
const THIRD_PARTIES: &str = "agent assignee assigned owner handler handled analyst approver reviewer representative lawyer attorney \
     parent guardian createdby submittedby bearbeiter vertreter bevollmachtigt";
/// Parts of column names that refer to the request's own number, or to a remark.
const OTHER_TEXTS: &str =
    "ticket case request reference result reason note comment remark vorgang notiz bemerkung";
/// Parts of column names that refer to a date other than the date of receipt.
const OTHER_DATES: &str =
    "due deadline closed complet resolved updated modified birth dob frist erledigt geburt";

/// Returns the unused columns that may hold an identifier.
pub(crate) fn identifier_columns<'c>(
    rows: &[&Row],
    columns: &'c [Column],
    identifier: &str,
) -> Vec<&'c Column> {
    let mut found = if is_email(identifier) {
        matching(rows, columns, "", |cell| cell.text.contains('@'))
    } else {
        matching(rows, columns, OTHER_TEXTS, |cell| {
            // A plain number is more likely a customer number than a date serial.
            let is_number = cell.text.trim().bytes().all(|b| b.is_ascii_digit());
            !cell.text.contains('@')
                && (is_number || dates::read(&cell.text) == Written::None)
                && parse_kinds(&cell.text, &[]).is_empty()
        })
    };
    found.retain(|column| !is_named(column, THIRD_PARTIES) && !numbers_rows(rows, column));
    found
}

/// Returns the unused columns that may hold the date of receipt.
pub(crate) fn date_columns<'c>(
    rows: &[&Row],
    columns: &'c [Column],
    today: Date,
) -> Vec<&'c Column> {
    let recent = today.saturating_sub(2.years())..=today.saturating_add(1.day());
    matching(rows, columns, OTHER_DATES, |cell| {
        match dates::read(&cell.text) {
            Written::Clear(Received::On(day)) => recent.contains(&day),
            Written::Clear(Received::At(_)) => true,
            Written::Numbers {
                first,
                second,
                year,
                ..
            } => [DateOrder::DayFirst, DateOrder::MonthFirst]
                .into_iter()
                .filter_map(|order| dates::day(first, second, year, order))
                .any(|day| recent.contains(&day)),
            Written::None => false,
        }
    })
}

/// Returns the unused columns that may hold the request type.
pub(crate) fn kind_columns<'c>(rows: &[&Row], columns: &'c [Column]) -> Vec<&'c Column> {
    matching(rows, columns, "", |cell| {
        !cell.text.contains('@') && !parse_kinds(&cell.text, &[]).is_empty()
    })
}

/// Returns one choice per column that assigns `role` to it.
pub(crate) fn column_choices(columns: &[&Column], meaning: &str) -> Vec<Choice> {
    let choices = columns.iter().map(|column| Choice {
        setting: "column",
        value: format!("{}={meaning}", letters(column.at)),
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
fn matching<'c>(
    rows: &[&Row],
    columns: &'c [Column],
    excluded_names: &str,
    fits: impl Fn(&Cell) -> bool,
) -> Vec<&'c Column> {
    let mostly_fits = |column: &&Column| {
        let cells = rows
            .iter()
            .take(SAMPLE_ROWS)
            .filter_map(|row| row.cell(column.at));
        let (fitting, others): (Vec<_>, Vec<_>) = cells.partition(|cell| fits(cell));
        !fitting.is_empty() && fitting.len() >= others.len()
    };
    let unused = columns.iter().filter(|c| c.meaning == Meaning::Unused);
    unused
        .filter(|c| !is_named(c, excluded_names))
        .filter(mostly_fits)
        .collect()
}

fn is_named(column: &Column, parts: &str) -> bool {
    let name = plain(column.name.as_deref().unwrap_or_default());
    parts
        .split_ascii_whitespace()
        .any(|part| name.contains(part))
}

/// Returns whether a column counts 1, 2, 3. Used as customer numbers, these values would select
/// unrelated customers.
fn numbers_rows(rows: &[&Row], column: &Column) -> bool {
    let cells = rows
        .iter()
        .take(SAMPLE_ROWS)
        .filter_map(|row| row.cell(column.at));
    cells
        .zip(1_usize..)
        .all(|(cell, n)| cell.text.trim().parse() == Ok(n))
}
