//! Assigns a role to each column, based on the user's settings and the column's name.

use crate::NoTable;
use crate::grid::{Grid, Row, column_of, letters};
use crate::selection::find_stop_phrase;
use crate::settings::{Doubt, Facts, Settings};
use crate::suggestions::{column_choices, identifier_columns, list_candidates};
use crate::words::{Topic, is_email, plain, same_identifier, topic};

/// Longer text is not considered a column name.
const NAME_MAX: usize = 80;

/// The part of a request that a column holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// The data subject's identifier with this name.
    Identifier(String),
    /// The request type.
    Kind,
    /// The applicable privacy laws.
    Law,
    /// The date on which the request was received.
    Received,
    /// The data subject's own text, such as what is to be corrected.
    Message,
    /// A processing status, which selects the rows to submit.
    Status,
    /// The column is ignored.
    Unused,
}

/// A spreadsheet column and its role in the import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Zero-based position.
    pub at: usize,
    /// The text of the header cell, with whitespace collapsed.
    pub name: Option<String>,
    pub meaning: Meaning,
}

impl Column {
    /// Returns the column's letters and name for display, such as `B (Email)`.
    #[must_use]
    pub fn title(&self) -> String {
        match &self.name {
            Some(name) => format!("{} ({name})", letters(self.at)),
            None => letters(self.at),
        }
    }
}

/// Returns whether `text` is a recognized column name, or one that the settings map to a role.
#[must_use]
pub fn is_known(text: &str, settings: &Settings, facts: &Facts) -> bool {
    text.len() <= NAME_MAX
        // "Rejected" and "Verified" are also values, and must not make a data row the header.
        && (topic(text).is_some_and(|topic| topic != Topic::Status)
            || facts.identifiers.iter().any(|i| same_identifier(text, i))
            || settings
                .columns
                .iter()
                .any(|(name, _)| !plain(name).is_empty() && plain(name) == plain(text)))
}

/// Assigns a role to each column, and returns the columns with any ambiguous assignments.
///
/// Fails if a setting names an unknown column or role.
pub fn assign(
    grid: &Grid,
    header: Option<u32>,
    settings: &Settings,
    facts: &Facts,
) -> Result<(Vec<Column>, Vec<Doubt>), NoTable> {
    let names = grid.rows.iter().find(|row| Some(row.number) == header);
    let name = |at: usize| {
        Some(
            names?
                .cell(at)?
                .text
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" "),
        )
    };
    let mut columns: Vec<Column> = (0..grid.width())
        .map(|at| Column {
            at,
            name: name(at),
            meaning: Meaning::Unused,
        })
        .collect();
    let mut decided = vec![false; columns.len()];
    for (wanted, meaning) in &settings.columns {
        let at = named(&columns, wanted)?;
        let meaning = meaning_of(meaning, facts)?;
        if let (Some(column), Some(decided)) = (columns.get_mut(at), decided.get_mut(at)) {
            (column.meaning, *decided) = (meaning, true);
        }
    }
    let mut doubts = Vec::new();
    let is_free = |column: &Column| !decided.get(column.at).copied().unwrap_or_default();
    let free: Vec<Column> = columns
        .iter()
        .filter(|c| is_free(c) && c.name.is_some())
        .cloned()
        .collect();
    let mut taken = Vec::new();
    let is_filled = |at: &usize| {
        let mut below = grid.rows.iter().filter(|row| Some(row.number) > header);
        below.any(|row| row.cell(*at).is_some())
    };
    for (meaning, mut found) in candidates(&free, &columns, settings, facts) {
        // Prefer a column with data to an empty column that matches the same role.
        if found.iter().any(is_filled) {
            found.retain(is_filled);
        }
        match found.as_slice() {
            [] => {}
            [one] if !taken.contains(one) => {
                taken.push(*one);
                if let Some(column) = columns.get_mut(*one) {
                    column.meaning = meaning;
                }
            }
            several => doubts.push(unclear(&columns, several, &meaning)),
        }
    }
    // A tracker may have several status columns. Under a name such as "Date withdrawn", any value marks its row.
    for column in columns
        .iter_mut()
        .filter(|c| is_free(c) && c.meaning == Meaning::Unused)
    {
        let name = column.name.as_deref().unwrap_or_default();
        if topic(name) == Some(Topic::Status) || find_stop_phrase(name).is_some() {
            column.meaning = Meaning::Status;
        }
    }
    let is_identifier = |column: &Column| matches!(column.meaning, Meaning::Identifier(_));
    if doubts.is_empty() && !columns.iter().any(is_identifier) {
        let rows = grid.rows.iter().filter(|row| Some(row.number) > header);
        doubts.push(missing_identifier(
            &rows.collect::<Vec<_>>(),
            &columns,
            facts,
        ));
    }
    Ok((columns, doubts))
}

/// Returns the indexes of the candidate columns for each role that the settings do not assign.
fn candidates(
    free: &[Column],
    columns: &[Column],
    settings: &Settings,
    facts: &Facts,
) -> Vec<(Meaning, Vec<usize>)> {
    let is_decided = |meaning: &Meaning| columns.iter().any(|c| c.meaning == *meaning);
    let those = |fits: &dyn Fn(&str) -> bool| -> Vec<usize> {
        let fitting = free.iter().filter(|c| c.name.as_deref().is_some_and(fits));
        fitting.map(|c| c.at).collect()
    };
    let mut all = Vec::new();
    for identifier in &facts.identifiers {
        let exactly = those(&|name| plain(name) == plain(identifier));
        let alike = || those(&|name| same_identifier(name, identifier));
        // Next to "Consumer email", a column "Email" may hold the address of an agent.
        let found = if exactly.is_empty() || is_email(identifier) {
            alike()
        } else {
            exactly
        };
        all.push((Meaning::Identifier(identifier.clone()), found));
    }
    let about = |wanted: Topic| {
        let is_identifier = |name: &str| facts.identifiers.iter().any(|i| same_identifier(name, i));
        those(&|name| topic(name) == Some(wanted) && !is_identifier(name))
    };
    if settings.kind.is_none() {
        all.push((Meaning::Kind, about(Topic::Kind)));
    }
    if settings.laws.is_empty() {
        all.push((Meaning::Law, about(Topic::Law)));
    }
    let received = about(Topic::Received);
    let received = if received.is_empty() {
        about(Topic::Date)
    } else {
        received
    };
    all.push((Meaning::Received, received));
    all.push((Meaning::Message, about(Topic::Message)));
    all.retain(|(meaning, _)| !is_decided(meaning));
    all
}

impl Meaning {
    /// Returns the keyword by which the `column` setting assigns this role.
    #[must_use]
    pub fn keyword(&self) -> &str {
        match self {
            Self::Identifier(name) => name,
            Self::Kind => "kind",
            Self::Law => "law",
            Self::Received => "received",
            Self::Message => "message",
            Self::Status => "status",
            Self::Unused => "",
        }
    }
}

fn unclear(columns: &[Column], several: &[usize], meaning: &Meaning) -> Doubt {
    let those = columns.iter().filter(|c| several.contains(&c.at));
    let titles: Vec<String> = those.map(Column::title).collect();
    let word = meaning.keyword();
    let what = match titles.as_slice() {
        [one] => {
            format!("the meaning of column {one} is ambiguous. Should it be used as \"{word}\"?")
        }
        all => format!(
            "columns {} could each be used as \"{word}\". Which one should be used?",
            all.join(", ")
        ),
    };
    let choices = several.iter().map(|at| format!("{}={word}", letters(*at)));
    Doubt::new(what, "column", choices)
}

/// Builds the ambiguity that is reported when no column holds an identifier.
fn missing_identifier(rows: &[&Row], columns: &[Column], facts: &Facts) -> Doubt {
    let (mut candidates, mut settled_by) = (Vec::new(), Vec::new());
    for identifier in &facts.identifiers {
        let found = identifier_columns(rows, columns, identifier);
        settled_by.extend(column_choices(&found, identifier));
        candidates.extend(found);
    }
    candidates.sort_by_key(|column| column.at);
    candidates.dedup();
    let what = format!(
        "no column is recognized as the data subject's identifier ({}){}",
        facts.identifiers.join(", "),
        list_candidates(&candidates)
    );
    Doubt { what, settled_by }
}

/// Returns the index of the column that `selector` refers to, by name or else by letters.
fn named(columns: &[Column], wanted: &str) -> Result<usize, NoTable> {
    let is_it = |c: &&Column| {
        c.name
            .as_deref()
            .is_some_and(|n| !plain(n).is_empty() && plain(n) == plain(wanted))
    };
    let found: Vec<&Column> = columns.iter().filter(is_it).collect();
    match found.as_slice() {
        [one] => return Ok(one.at),
        [] => {}
        several => {
            let places: Vec<String> = several.iter().map(|c| letters(c.at)).collect();
            return Err(NoTable::new(format!(
                "more than one column is named \"{wanted}\": specify the column by its letter ({})",
                places.join(" or ")
            )));
        }
    }
    let by_letters = column_of(wanted.trim()).filter(|at| *at < columns.len());
    by_letters.ok_or_else(|| {
        let titles: Vec<String> = columns.iter().take(30).map(Column::title).collect();
        NoTable::new(format!(
            "column \"{wanted}\" was not found; available columns: {}",
            titles.join(", ")
        ))
    })
}

fn meaning_of(word: &str, facts: &Facts) -> Result<Meaning, NoTable> {
    let word = word.trim();
    let mut identifiers = facts.identifiers.iter();
    if let Some(identifier) = identifiers.find(|i| i.eq_ignore_ascii_case(word)) {
        return Ok(Meaning::Identifier(identifier.clone()));
    }
    match word {
        "" => Ok(Meaning::Unused),
        "kind" => Ok(Meaning::Kind),
        "law" => Ok(Meaning::Law),
        "received" => Ok(Meaning::Received),
        "message" => Ok(Meaning::Message),
        "status" => Ok(Meaning::Status),
        other => Err(NoTable::new(format!(
            "cannot map a column to \"{other}\": use one of {}, kind, law, received, message or status, or an empty value to ignore the \
             column",
            facts.identifiers.join(", ")
        ))),
    }
}
