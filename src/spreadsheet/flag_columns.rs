//! Finds the unused columns of an imported spreadsheet that may say which rows are not to be
//! deleted, such as a column of ticks or of "yes" and "no".
//!
//! Such a column can have any name, and "yes" can mean "delete" as well as "keep". It is therefore
//! recognized by the shape of its values, and the user decides what they mean.

use std::collections::BTreeSet;

use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::column_names::{normalize, normalized_words};
use crate::column_roles::is_mapped;
use crate::columns::{Column, ColumnRole};
use crate::grid::Row;
use crate::request_types::{MAX_UNKNOWN_LABELS, parse_request_types};
use crate::settings::{Ambiguity, ImportSettings};
use crate::suggestions::{column_choices, is_row_counter};

/// "Yes" and "no" in normalized form. In a short list, nothing else distinguishes them from names.
const BOOLEAN_WORDS: &str = "yes no true false ok on off checked unchecked ja nein wahr falsch oui non vrai faux si verdadero falso vero sim \
     nao nee nej nei tak nie ano ne kylla ei да нет はい いいえ 是 否";
/// The maximum number of different values under a heading that is a yes/no question.
const MAX_ANSWERS: usize = 3;

/// Returns an ambiguity for each unused column that may exempt some of `rows`, which are deletions
/// only because the settings make that the type of all rows. `width` excludes the columns that a
/// results file adds.
pub(crate) fn check_flag_columns(
    rows: &[&Row],
    width: usize,
    columns: &[Column],
    settings: &ImportSettings,
) -> Vec<Ambiguity> {
    if rows.is_empty() {
        return Vec::new();
    }
    let unused = columns
        .iter()
        .take(width)
        .filter(|c| c.role == ColumnRole::Unused && !is_mapped(c, columns, settings));
    unused
        .filter(|column| may_select_rows(rows, column))
        .map(|column| flag_question(rows, column))
        .collect()
}

/// The question quotes no values, because the column may hold personal data after all.
fn flag_question(rows: &[&Row], column: &Column) -> Ambiguity {
    let title = column.title();
    let ignore = column_choices(&[column], "");
    if rows.iter().all(|row| row.cell(column.index).is_none()) {
        return Ambiguity {
            message: format!(
                "column {title} is empty in the rows to delete. If it should mark them, fill it in. Otherwise, ignore it"
            ),
            choices: ignore,
        };
    }
    Ambiguity {
        message: format!(
            "column {title} may say that some rows are not to be deleted. Use it as a status to select the rows, or ignore it?"
        ),
        choices: [column_choices(&[column], "status"), ignore].concat(),
    }
}

fn may_select_rows(rows: &[&Row], column: &Column) -> bool {
    let cells = rows.iter().filter_map(|row| row.cell(column.index));
    let values: Vec<&str> = cells.map(|cell| cell.text.trim()).collect();
    if values.len() > 1 && is_row_counter(rows, column) {
        return false;
    }
    let flags = values.iter().filter(|value| is_flag(value)).count();
    if flags > 0 && flags * 2 >= values.len() {
        return true;
    }
    if !values.is_empty() && values.iter().all(|value| is_data(value)) {
        return false;
    }
    let distinct: BTreeSet<String> = values.iter().map(|value| value.to_lowercase()).collect();
    let name = column.name.as_deref().unwrap_or_default();
    let answers_question = name.contains(['?', '？']) && distinct.len() <= MAX_ANSWERS;
    let is_named_after_type = parse_request_types(&normalize(name), &[]).is_some();
    // As with "keep" and "remove", or one word and blanks. Without a repetition, they may be names.
    let groups = distinct.len() + usize::from(values.len() < rows.len());
    let has_words = distinct
        .iter()
        .any(|value| value.contains(char::is_alphabetic));
    let splits_rows = has_words && distinct.len() <= 2 && (2..rows.len()).contains(&groups);
    answers_question || is_named_after_type || splits_rows || holds_request_types(&distinct)
}

/// Returns whether `value` is a symbol, one letter, 0 or 1, or starts with "yes" or "no".
fn is_flag(value: &str) -> bool {
    let is_boolean = |word: &String| BOOLEAN_WORDS.split(' ').any(|known| known == word);
    match normalize(value.trim_end_matches(".0")).as_bytes() {
        [] | [b'0' | b'1' | b'a'..=b'z'] => true,
        _ => !value.contains('@') && normalized_words(value).first().is_some_and(is_boolean),
    }
}

/// Returns whether `value` looks like a date, a number or an address.
fn is_data(value: &str) -> bool {
    value.contains('@') || value.bytes().filter(u8::is_ascii_digit).count() > 1
}

/// Returns whether `values` include a request type, and do not all mean a deletion.
fn holds_request_types(values: &BTreeSet<String>) -> bool {
    let kinds = || values.iter().map(|value| parse_request_types(value, &[]));
    values.len() <= MAX_UNKNOWN_LABELS
        && kinds().any(|kinds| kinds.is_some())
        && !kinds().all(|kinds| kinds.is_some_and(|kinds| kinds == [PrivacyRequestKind::Deletion]))
}
