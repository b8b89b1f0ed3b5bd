//! Finds the rows of an imported spreadsheet of privacy requests that may not be meant for
//! submission, because of a status such as "Rejected", strikethrough or a heading above them.
//!
//! Deleting a person's data cannot be undone, so the user decides whether such rows are submitted
//! (`submit`) or skipped (`skip`). The rows form groups, and the `rows` setting holds the
//! decision for each group by its key:
//!
//! - `D:Rejected`: the rows with the value "Rejected" in column D
//! - `struck`: the struck-through rows
//! - `below:4`: the rows below the heading in row 4
//! - `D:*` and `below:*` (wildcards): all other values in column D, and all other headings. Outside
//!   a status column, `D:*` covers only the cells that `unread_cells` asks about.
//!
//! An undecided group becomes an ambiguity: a question that the user must answer.
//!
//! A *results file* is the CSV copy of a spreadsheet that an import writes, with the outcome of
//! each row. It can be imported again.

use std::collections::{BTreeMap, HashMap};

use crate::column_names::{IdentifierFormat, is_email_identifier, normalize};
use crate::columns::{Column, ColumnRole};
use crate::dates::{self, ParsedDate};
use crate::grid::{Cell, CellKind, Grid, Row, column_letters};
use crate::request_types::parse_request_types;
use crate::result_columns::RESULT_COLUMNS;
use crate::settings::{Ambiguity, ImportSettings, RowAction};

/// The number of groups that are listed at once. A further question covers the rest.
const MAX_QUESTIONS: usize = 12;
/// The maximum number of filled cells in a heading. A row with more is an incomplete request. The
/// limit does not apply to a row that contains one of `STOP_PHRASES`.
const MAX_HEADING_CELLS: usize = 3;
const STRUCK_KEY: &str = "struck";
const BELOW_SCOPE: &str = "below";
const EMPTY_LABEL: &str = "(empty)";
/// The label of the status `*`, whose key would otherwise be the wildcard.
const ASTERISK_LABEL: &str = "(asterisk)";
/// The reason for a row that is either a heading or an incomplete request. It is reported as an
/// error, so that no request is overlooked.
pub(crate) const POSSIBLE_HEADING_REASON: &str =
    "this row looks like a heading: if it is a request, fill in the missing cells";
const STRUCK_REASON: &str = "struck through";
pub(crate) const HIDDEN_REASON: &str = "hidden";
const HIDDEN_AND_STRUCK_REASON: &str = "hidden and struck through";

/// Phrases that make a row without request data a heading, even if its shape does not.
const STOP_PHRASES: [&str; 25] = [
    "do not delete",
    "don't delete",
    "do not erase",
    "do not process",
    "legal hold",
    "on hold",
    "rejected",
    "denied",
    "refused",
    "declined",
    "withdrawn",
    "withdrew",
    "cancelled",
    "canceled",
    "unverified",
    "not verified",
    "nicht löschen",
    "abgelehnt",
    "zurückgezogen",
    "storniert",
    "rejetée",
    "refusée",
    "annulée",
    "rechazada",
    "retirada",
];
/// Statuses that need no confirmation if every row has the same one.
const OPEN_STATUSES: [&str; 8] = [
    "open", "new", "received", "approved", "verified", "todo", "offen", "neu",
];

/// How certain it is that a row is a heading.
#[derive(Clone, Copy)]
enum HeadingConfidence {
    Certain,
    /// The row may be an incomplete request instead.
    Possible,
}

impl HeadingConfidence {
    /// Returns the reason that the results file gives for the row.
    fn reason(self) -> &'static str {
        match self {
            Self::Certain => "section heading",
            Self::Possible => POSSIBLE_HEADING_REASON,
        }
    }
}

/// Rows that are submitted or skipped together.
struct RowGroup {
    key: String,
    rows: Vec<u32>,
    /// The reason that the results file gives if the rows are skipped.
    reason: &'static str,
    needs_decision: bool,
}

/// Returns the numbers of the rows to skip, each with its reason, and adds an ambiguity for each
/// undecided group.
///
/// `rows` are the rows below the header. `width` excludes the columns that a results file adds.
pub(crate) fn exclude_rows(
    grid: &Grid,
    rows: &[&Row],
    width: usize,
    columns: &[Column],
    settings: &ImportSettings,
    ambiguities: &mut Vec<Ambiguity>,
) -> HashMap<u32, &'static str> {
    let mut excluded = HashMap::new();
    let headings = find_headings(rows, width, columns);
    excluded.extend(headings.iter().map(|(row, kind)| (*row, kind.reason())));
    let data_rows = rows
        .iter()
        .filter(|row| !excluded.contains_key(&row.number));
    let data_rows: Vec<&Row> = data_rows.copied().collect();

    let mut groups = section_groups(&data_rows, &headings);
    groups.extend(struck_group(grid, &data_rows));
    groups.extend(
        columns
            .iter()
            .flat_map(|column| status_groups(&data_rows, width, column, settings)),
    );

    let mut undecided = Vec::new();
    for group in &groups {
        match configured_action(settings, &group.key) {
            Some(RowAction::Skip) => {
                excluded.extend(group.rows.iter().map(|row| (*row, group.reason)));
            }
            None if group.needs_decision => undecided.push(group),
            Some(RowAction::Submit) | None => {}
        }
    }
    // A group needs no decision if all of its rows are already skipped.
    undecided.retain(|group| group.rows.iter().any(|row| !excluded.contains_key(row)));
    ambiguities.extend(
        undecided
            .iter()
            .take(MAX_QUESTIONS)
            .map(|group| group.to_ambiguity()),
    );
    if let Some(key) = undecided
        .get(MAX_QUESTIONS)
        .and_then(|g| wildcard_key(&g.key))
    {
        let text = format!(
            "{}: submit them, or leave them out?",
            describe_row_group(&key)
        );
        ambiguities.push(group_ambiguity(text, &key));
    }
    if grid.conditional_strikethrough
        && configured_action(settings, STRUCK_KEY) != Some(RowAction::Submit)
    {
        let text = "this sheet uses conditional formatting to strike rows through, and Domicile cannot tell which rows are affected. \
            Delete those rows and the formatting rule, or confirm that struck-through rows are submitted too";
        ambiguities.push(Ambiguity::new(
            text,
            "rows",
            [format!("{STRUCK_KEY}=submit")],
        ));
    }
    ambiguities.extend(check_unmatched_keys(settings, &groups));
    excluded
}

/// Returns "hidden", "struck through" or both as the reason for skipping a row. The formatting is
/// read from the sheet, or from the reason column if the sheet is a results file.
///
/// This reason takes precedence over others, because a results file preserves statuses and headings
/// but not formatting.
pub(crate) fn formatting_reason(
    grid: &Grid,
    row: &Row,
    width: usize,
    settings: &ImportSettings,
) -> Option<&'static str> {
    let previous_reason = row.cell(width + RESULT_COLUMNS.len() - 1);
    let had_reason = |reason: &str| {
        previous_reason
            .is_some_and(|cell| cell.text == reason || cell.text == HIDDEN_AND_STRUCK_REASON)
    };
    let is_hidden = row.hidden && settings.hidden_rows != Some(RowAction::Submit);
    let is_struck = grid.struck_rows.contains(&row.number)
        && configured_action(settings, STRUCK_KEY) != Some(RowAction::Submit);
    match (
        is_hidden || had_reason(HIDDEN_REASON),
        is_struck || had_reason(STRUCK_REASON),
    ) {
        (true, true) => Some(HIDDEN_AND_STRUCK_REASON),
        (true, false) => Some(HIDDEN_REASON),
        (false, true) => Some(STRUCK_REASON),
        (false, false) => None,
    }
}

/// Describes the rows that a key of the `rows` setting selects.
#[must_use]
pub fn describe_row_group(key: &str) -> String {
    match key.split_once(':') {
        None => "rows with struck-through text".to_owned(),
        Some((BELOW_SCOPE, "*")) => "rows below any other heading".to_owned(),
        Some((BELOW_SCOPE, row)) => format!("rows below the heading in row {row}"),
        Some((column, "*")) => format!("rows with any other status in column {column}"),
        Some((column, EMPTY_LABEL)) => format!("rows with no status in column {column}"),
        Some((column, status)) => format!("rows marked \"{status}\" in column {column}"),
    }
}

impl RowGroup {
    fn to_ambiguity(&self) -> Ambiguity {
        let text = format!(
            "{} ({}, from row {}): submit them, or leave them out?",
            describe_row_group(&self.key),
            self.rows.len(),
            self.rows.first().copied().unwrap_or_default()
        );
        group_ambiguity(text, &self.key)
    }
}

pub(crate) fn group_ambiguity(text: String, key: &str) -> Ambiguity {
    Ambiguity::new(
        text,
        "rows",
        ["skip", "submit"].map(|action| format!("{key}={action}")),
    )
}

fn wildcard_key(key: &str) -> Option<String> {
    key.split_once(':').map(|(scope, _)| format!("{scope}:*"))
}

fn is_same_key(left: &str, right: &str) -> bool {
    left.to_lowercase() == right.to_lowercase()
}

/// Returns the user's decision for the group `key`, or else the one for its wildcard.
pub(crate) fn configured_action(settings: &ImportSettings, key: &str) -> Option<RowAction> {
    let find = |key: &str| {
        settings
            .row_groups
            .iter()
            .rfind(|(k, _)| is_same_key(k, key))
    };
    let (_, action) = find(key).or_else(|| find(&wildcard_key(key)?))?;
    Some(*action)
}

/// Returns the user's decisions about `column`, each with its value or wildcard.
pub(crate) fn decisions_for<'s>(
    settings: &'s ImportSettings,
    column: &Column,
) -> impl Iterator<Item = (&'s str, RowAction)> + use<'s> {
    let letters = column_letters(column.index);
    settings.row_groups.iter().filter_map(move |(key, action)| {
        let (scope, label) = key.split_once(':')?;
        scope
            .eq_ignore_ascii_case(&letters)
            .then_some((label, *action))
    })
}

/// Reports a `skip` decision whose key matches no group, if the corresponding wildcard is set
/// to `submit`. The key may be a typo, and the wildcard would then submit the rows that the user
/// meant to skip.
fn check_unmatched_keys(settings: &ImportSettings, groups: &[RowGroup]) -> Option<Ambiguity> {
    let (key, _) = settings.row_groups.iter().find(|(key, action)| {
        *action == RowAction::Skip
            && wildcard_key(key).and_then(|key| configured_action(settings, &key))
                == Some(RowAction::Submit)
            && !groups.iter().any(|group| is_same_key(&group.key, key))
    })?;
    let text = format!(
        "you chose to leave out {}, but there are no such rows: correct or remove that choice",
        describe_row_group(key)
    );
    Some(Ambiguity::new(text, "rows", Vec::<String>::new()))
}

fn struck_group(grid: &Grid, rows: &[&Row]) -> Option<RowGroup> {
    let numbers = rows.iter().map(|row| row.number);
    let rows: Vec<u32> = numbers
        .filter(|row| grid.struck_rows.contains(row))
        .collect();
    (!rows.is_empty()).then(|| RowGroup {
        key: STRUCK_KEY.to_owned(),
        rows,
        reason: STRUCK_REASON,
        needs_decision: true,
    })
}

/// Returns the form that a cell's value has in the key of a group.
pub(crate) fn status_label(cell: &Cell) -> String {
    match cell.text.trim() {
        "*" => ASTERISK_LABEL.to_owned(),
        text => text.split_whitespace().collect::<Vec<_>>().join(" "),
    }
}

/// Groups rows by their value in a status column. In another column, a value has a group only if
/// the user has named it, or if it records the formatting that a results file has lost.
fn status_groups(
    rows: &[&Row],
    width: usize,
    column: &Column,
    settings: &ImportSettings,
) -> Vec<RowGroup> {
    let is_status = column.role == ColumnRole::Status;
    let mut named: Vec<&str> = decisions_for(settings, column)
        .map(|(label, _)| label)
        .collect();
    if column.index == width + RESULT_COLUMNS.len() - 1 {
        named.extend([HIDDEN_AND_STRUCK_REASON, STRUCK_REASON, HIDDEN_REASON]);
    }
    if !is_status && named.is_empty() {
        return Vec::new();
    }
    let label = |row: &Row| match row.cell(column.index) {
        None => is_status.then(|| EMPTY_LABEL.to_owned()),
        Some(cell) => Some(status_label(cell))
            .filter(|label| is_status || named.iter().any(|name| is_same_key(name, label))),
    };
    let mut groups = BTreeMap::<String, RowGroup>::new();
    for row in rows {
        let Some(label) = label(row) else {
            continue;
        };
        let group = groups
            .entry(label.to_lowercase())
            .or_insert_with(|| RowGroup {
                key: format!("{}:{label}", column_letters(column.index)),
                rows: Vec::new(),
                reason: "left out by status",
                needs_decision: true,
            });
        group.rows.push(row.number);
    }
    let is_uniform = groups.len() == 1;
    for (label, group) in &mut groups {
        let is_open =
            label == EMPTY_LABEL || OPEN_STATUSES.contains(&label.replace(' ', "").as_str());
        group.needs_decision = !(is_uniform && is_open);
    }
    let mut groups: Vec<RowGroup> = groups.into_values().collect();
    groups.sort_by_key(|group| group.rows.first().copied());
    groups
}

fn cell_stop_phrase(cell: &Cell) -> Option<&'static str> {
    if cell.kind == CellKind::Number || cell.kind == CellKind::DateTime {
        return None;
    }
    // An address such as `denied@example.com` is not a phrase.
    let words: Vec<&str> = cell
        .text
        .split_whitespace()
        .filter(|word| !word.contains('@'))
        .collect();
    let text = words.join(" ").to_lowercase().replace('\u{2019}', "'");
    STOP_PHRASES.into_iter().find(|phrase| {
        text.split_once(phrase).is_some_and(|(before, after)| {
            !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
        })
    })
}

/// Groups rows by the headings above them. A certain heading's group extends to the next certain
/// heading, and a possible heading's group to the next heading of either kind. A row can therefore
/// be in two groups.
fn section_groups(rows: &[&Row], headings: &[(u32, HeadingConfidence)]) -> Vec<RowGroup> {
    let mut sections = BTreeMap::<u32, Vec<u32>>::new();
    let mut headings = headings.iter().peekable();
    let (mut certain, mut possible) = (None, None);
    for row in rows {
        while let Some(&(number, kind)) = headings.next_if(|heading| heading.0 < row.number) {
            match kind {
                HeadingConfidence::Certain => (certain, possible) = (Some(number), None),
                HeadingConfidence::Possible => possible = Some(number),
            }
        }
        for heading in [certain, possible].into_iter().flatten() {
            sections.entry(heading).or_default().push(row.number);
        }
    }
    let groups = sections.into_iter().map(|(heading, rows)| RowGroup {
        key: format!("{BELOW_SCOPE}:{heading}"),
        rows,
        reason: "left out by section",
        needs_decision: true,
    });
    groups.collect()
}

/// Returns the numbers of the rows that hold a caption instead of a request and have rows below
/// them.
fn find_headings(rows: &[&Row], width: usize, columns: &[Column]) -> Vec<(u32, HeadingConfidence)> {
    if !columns
        .iter()
        .any(|c| matches!(c.role, ColumnRole::Identifier(_)))
    {
        return Vec::new();
    }
    // Any text is a valid customer number. It is a caption only in a column whose other values look
    // different.
    let code_columns: Vec<bool> = columns.iter().map(|c| holds_codes(rows, c)).collect();
    let classify = |row: &Row, after_gap: bool| {
        let filled = || {
            columns
                .iter()
                .take(width)
                .filter_map(|c| Some((c, row.cell(c.index)?)))
        };
        // A valid date or request type is request data, so this only matters for rows that cannot
        // be submitted.
        let fills_date_or_kind = filled().any(|(column, _)| {
            matches!(column.role, ColumnRole::Received | ColumnRole::RequestType)
        });
        let is_request_data = |(column, cell): (&Column, &Cell)| match &column.role {
            ColumnRole::Identifier(name) if is_email_identifier(name) => cell.text.contains('@'),
            ColumnRole::Identifier(name) => {
                let is_set_apart = has_words(&cell.text)
                    || (after_gap || fills_date_or_kind) && !is_code(&cell.text);
                let expects_code = IdentifierFormat::from_name(name) == IdentifierFormat::Phone
                    || code_columns.get(column.index) == Some(&true);
                !(is_set_apart && expects_code || cell_stop_phrase(cell).is_some())
            }
            ColumnRole::Received => dates::parse_date(&cell.text) != ParsedDate::Invalid,
            ColumnRole::RequestType => {
                filled().count() > 1 && parse_request_types(&cell.text, &[]).is_some()
            }
            _ => false,
        };
        if filled().any(is_request_data) {
            return None;
        }
        if filled().any(|(_, cell)| cell_stop_phrase(cell).is_some()) {
            return Some(HeadingConfidence::Certain);
        }
        let (_, caption) =
            filled().find(|(_, cell)| normalize(&cell.text).contains(char::is_alphabetic))?;
        match filled().count() {
            1 => (width > 1 || after_gap || has_words(&caption.text))
                .then_some(HeadingConfidence::Certain),
            count => (count <= MAX_HEADING_CELLS).then_some(HeadingConfidence::Possible),
        }
    };
    let mut headings = Vec::new();
    let mut previous = None;
    for row in rows.iter().take(rows.len().saturating_sub(1)) {
        let after_gap = previous.is_some_and(|previous: u32| row.number > previous + 1);
        previous = Some(row.number);
        if let Some(kind) = classify(row, after_gap) {
            headings.push((row.number, kind));
        }
    }
    headings
}

/// Returns whether `text` looks like a customer number.
pub(crate) fn is_code(text: &str) -> bool {
    text.contains(|c: char| c.is_ascii_digit()) && !has_words(text)
}

/// Returns whether most of the first values in `column` look like customer numbers.
pub(crate) fn holds_codes(rows: &[&Row], column: &Column) -> bool {
    let cells = rows
        .iter()
        .take(200)
        .filter_map(|row| row.cell(column.index));
    let (codes, others): (Vec<_>, Vec<_>) = cells.partition(|cell| is_code(&cell.text));
    codes.len() > others.len()
}

/// Returns whether `text` has several words, at least one of which is too long to be part of a code
/// such as `DE 123 456`.
fn has_words(text: &str) -> bool {
    let is_word = |word: &str| word.chars().filter(|c| c.is_alphabetic()).count() > 3;
    text.trim().contains(char::is_whitespace) && text.split_whitespace().any(is_word)
}
