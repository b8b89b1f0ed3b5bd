//! Assigns a role to each column of an imported spreadsheet of privacy requests. The role is what
//! the column holds, such as a data subject's identifier, the request type or the date received.
//!
//! The user's settings take precedence over the column's name. If several columns fit one role, the
//! result includes an ambiguity (a question that the user must answer).

use crate::SpreadsheetError;
use crate::column_names::{
    ColumnTopic, column_topic, is_email_identifier, is_same_identifier, normalize,
};
use crate::columns::{Column, ColumnRole};
use crate::grid::{Grid, Row, column_letters, parse_column_letters};
use crate::settings::{Ambiguity, ImportSettings, WorkflowContext};
use crate::suggestions::{column_choices, identifier_columns, list_candidates};

/// Longer text is not considered a column name.
const MAX_NAME_BYTES: usize = 80;

/// Returns whether `text` is a recognized column name, or one that the settings map to a role.
#[must_use]
pub fn is_known_column_name(
    text: &str,
    settings: &ImportSettings,
    workflow: &WorkflowContext,
) -> bool {
    text.len() <= MAX_NAME_BYTES
        // "Rejected" and "Verified" are also values, and must not make a data row the header.
        && (column_topic(text).is_some_and(|topic| topic != ColumnTopic::Status)
            || workflow.identifiers.iter().any(|i| is_same_identifier(text, i))
            || settings
                .columns
                .iter()
                .any(|(name, _)| !normalize(name).is_empty() && normalize(name) == normalize(text)))
}

/// Assigns a role to each column, and returns the columns with any ambiguous assignments. `header`
/// is the one-based number of the header row.
///
/// Fails if a setting names an unknown column or role.
pub fn assign_roles(
    grid: &Grid,
    header: Option<u32>,
    settings: &ImportSettings,
    workflow: &WorkflowContext,
) -> Result<(Vec<Column>, Vec<Ambiguity>), SpreadsheetError> {
    let header_row = grid.rows.iter().find(|row| Some(row.number) == header);
    let name = |index: usize| {
        Some(
            header_row?
                .cell(index)?
                .text
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" "),
        )
    };
    let mut columns: Vec<Column> = (0..grid.width())
        .map(|index| Column {
            index,
            name: name(index),
            role: ColumnRole::Unused,
        })
        .collect();
    let mut assigned_by_setting = vec![false; columns.len()];
    for (selector, role) in &settings.columns {
        let index = resolve_column(&columns, selector)?;
        let role = parse_role(role, workflow)?;
        if let (Some(column), Some(assigned_by_setting)) =
            (columns.get_mut(index), assigned_by_setting.get_mut(index))
        {
            (column.role, *assigned_by_setting) = (role, true);
        }
    }
    let mut ambiguities = Vec::new();
    let is_unassigned = |column: &Column| {
        !assigned_by_setting
            .get(column.index)
            .copied()
            .unwrap_or_default()
    };
    let unassigned: Vec<Column> = columns
        .iter()
        .filter(|c| is_unassigned(c) && c.name.is_some())
        .cloned()
        .collect();
    let mut assigned_indexes = Vec::new();
    let has_data = |index: &usize| {
        let mut data_rows = grid.rows.iter().filter(|row| Some(row.number) > header);
        data_rows.any(|row| row.cell(*index).is_some())
    };
    for (role, mut indexes) in role_candidates(&unassigned, &columns, settings, workflow) {
        // Prefer a column with data to an empty column that matches the same role.
        if indexes.iter().any(has_data) {
            indexes.retain(has_data);
        }
        match indexes.as_slice() {
            [] => {}
            [only_index] if !assigned_indexes.contains(only_index) => {
                assigned_indexes.push(*only_index);
                if let Some(column) = columns.get_mut(*only_index) {
                    column.role = role;
                }
            }
            conflicting => ambiguities.push(ambiguous_role(&columns, conflicting, &role)),
        }
    }
    // A tracker may have several status columns.
    for column in columns
        .iter_mut()
        .filter(|c| is_unassigned(c) && c.role == ColumnRole::Unused)
    {
        let name = column.name.as_deref().unwrap_or_default();
        if column_topic(name) == Some(ColumnTopic::Status) {
            column.role = ColumnRole::Status;
        }
    }
    let is_identifier = |column: &Column| matches!(column.role, ColumnRole::Identifier(_));
    if ambiguities.is_empty() && !columns.iter().any(is_identifier) {
        let rows = grid.rows.iter().filter(|row| Some(row.number) > header);
        ambiguities.push(missing_identifier(
            &rows.collect::<Vec<_>>(),
            &columns,
            workflow,
        ));
    }
    Ok((columns, ambiguities))
}

/// Returns each role that the settings do not assign, with the indexes of the `unassigned` columns
/// whose name fits it. `columns` holds all columns.
fn role_candidates(
    unassigned: &[Column],
    columns: &[Column],
    settings: &ImportSettings,
    workflow: &WorkflowContext,
) -> Vec<(ColumnRole, Vec<usize>)> {
    let is_assigned = |role: &ColumnRole| columns.iter().any(|c| c.role == *role);
    let indexes_where = |matches_name: &dyn Fn(&str) -> bool| -> Vec<usize> {
        let matching = unassigned
            .iter()
            .filter(|c| c.name.as_deref().is_some_and(matches_name));
        matching.map(|c| c.index).collect()
    };
    let mut candidates = Vec::new();
    for identifier in &workflow.identifiers {
        let exact_matches = indexes_where(&|name| normalize(name) == normalize(identifier));
        let synonym_matches = || indexes_where(&|name| is_same_identifier(name, identifier));
        // Next to "Consumer email", a column "Email" may hold the address of an agent.
        let indexes = if exact_matches.is_empty() || is_email_identifier(identifier) {
            synonym_matches()
        } else {
            exact_matches
        };
        candidates.push((ColumnRole::Identifier(identifier.clone()), indexes));
    }
    let indexes_for_topic = |expected_topic: ColumnTopic| {
        let is_identifier = |name: &str| {
            workflow
                .identifiers
                .iter()
                .any(|i| is_same_identifier(name, i))
        };
        indexes_where(&|name| column_topic(name) == Some(expected_topic) && !is_identifier(name))
    };
    if settings.overriding_kind().is_none() {
        candidates.push((
            ColumnRole::RequestType,
            indexes_for_topic(ColumnTopic::RequestType),
        ));
    }
    if settings.laws.is_empty() {
        candidates.push((ColumnRole::Law, indexes_for_topic(ColumnTopic::Law)));
    }
    let received = indexes_for_topic(ColumnTopic::Received);
    let received = if received.is_empty() {
        indexes_for_topic(ColumnTopic::Date)
    } else {
        received
    };
    candidates.push((ColumnRole::Received, received));
    candidates.push((ColumnRole::Message, indexes_for_topic(ColumnTopic::Message)));
    candidates.retain(|(role, _)| !is_assigned(role));
    candidates
}

fn ambiguous_role(columns: &[Column], indexes: &[usize], role: &ColumnRole) -> Ambiguity {
    let matching = columns.iter().filter(|c| indexes.contains(&c.index));
    let titles: Vec<String> = matching.map(Column::title).collect();
    let keyword = role.keyword();
    let message = match titles.as_slice() {
        [title] => {
            format!(
                "the meaning of column {title} is ambiguous. Should it be used as \"{keyword}\"?"
            )
        }
        all_titles => format!(
            "columns {} could each be used as \"{keyword}\". Which one should be used?",
            all_titles.join(", ")
        ),
    };
    let choices = indexes
        .iter()
        .map(|index| format!("{}={keyword}", column_letters(*index)));
    Ambiguity::new(message, "column", choices)
}

/// Builds the ambiguity that is reported when no column holds an identifier.
fn missing_identifier(rows: &[&Row], columns: &[Column], workflow: &WorkflowContext) -> Ambiguity {
    let (mut candidates, mut choices) = (Vec::new(), Vec::new());
    for identifier in &workflow.identifiers {
        let suggested = identifier_columns(rows, columns, identifier);
        choices.extend(column_choices(&suggested, identifier));
        candidates.extend(suggested);
    }
    candidates.sort_by_key(|column| column.index);
    candidates.dedup();
    let message = format!(
        "no column is recognized as the data subject's identifier ({}){}",
        workflow.identifiers.join(", "),
        list_candidates(&candidates)
    );
    Ambiguity::with_choices(message, choices)
}

/// Returns whether the settings assign a role to `column` or ignore it.
pub(crate) fn is_mapped(column: &Column, columns: &[Column], settings: &ImportSettings) -> bool {
    let mut mappings = settings.columns.iter();
    mappings.any(|(selector, _)| resolve_column(columns, selector) == Ok(column.index))
}

/// Returns the index of the column that `selector` refers to, by name or else by letters.
fn resolve_column(columns: &[Column], selector: &str) -> Result<usize, SpreadsheetError> {
    let has_name = |c: &&Column| {
        c.name
            .as_deref()
            .is_some_and(|n| !normalize(n).is_empty() && normalize(n) == normalize(selector))
    };
    let matching: Vec<&Column> = columns.iter().filter(has_name).collect();
    match matching.as_slice() {
        [column] => return Ok(column.index),
        [] => {}
        duplicates => {
            let column_labels: Vec<String> =
                duplicates.iter().map(|c| column_letters(c.index)).collect();
            return Err(SpreadsheetError::new(format!(
                "more than one column is named \"{selector}\": specify the column by its letter ({})",
                column_labels.join(" or ")
            )));
        }
    }
    let by_letters = parse_column_letters(selector.trim()).filter(|index| *index < columns.len());
    by_letters.ok_or_else(|| {
        let titles: Vec<String> = columns.iter().take(30).map(Column::title).collect();
        SpreadsheetError::new(format!(
            "column \"{selector}\" was not found; available columns: {}",
            titles.join(", ")
        ))
    })
}

fn parse_role(keyword: &str, workflow: &WorkflowContext) -> Result<ColumnRole, SpreadsheetError> {
    let keyword = keyword.trim();
    let mut identifiers = workflow.identifiers.iter();
    if let Some(identifier) = identifiers.find(|i| i.eq_ignore_ascii_case(keyword)) {
        return Ok(ColumnRole::Identifier(identifier.clone()));
    }
    match keyword {
        "" => Ok(ColumnRole::Unused),
        "kind" => Ok(ColumnRole::RequestType),
        "law" => Ok(ColumnRole::Law),
        "received" => Ok(ColumnRole::Received),
        "message" => Ok(ColumnRole::Message),
        "status" => Ok(ColumnRole::Status),
        other => Err(SpreadsheetError::new(format!(
            "cannot map a column to \"{other}\": use one of {}, kind, law, received, message or status, or an empty value to ignore the \
             column",
            workflow.identifiers.join(", ")
        ))),
    }
}
