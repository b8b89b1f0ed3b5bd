//! Builds the import preview: the column mapping, questions about ambiguities, and the rows that
//! cannot be submitted.
//!
//! Only the samples contain identifiers. This module performs no I/O.

use domicile_api::rights_workflow::Regime;
use domicile_ledger::model::Channel;
use domicile_rules::deadlines::rules;
use domicile_table::Understood;
use domicile_table::columns::{Column, Meaning};
use domicile_table::grid::letters;
use domicile_table::kinds::{known, unknown};
use domicile_table::samples::Sample;
use domicile_table::settings::{self, Doubt, Settings};
use domicile_table::summary::Summary;

use super::choices::{Choices, asked, says, words};
use crate::dates::full_day;
use crate::pages::Choice;
use crate::pages::act::word;
use crate::words as say;

const COLUMNS: usize = 60;
const REASONS: usize = 20;
/// Common legacy encodings, by their WHATWG names. They are offered if the file does not declare
/// its encoding.
const ENCODINGS: [&str; 12] = [
    "windows-1252",
    "windows-1250",
    "windows-1251",
    "windows-1253",
    "windows-1254",
    "iso-8859-2",
    "macintosh",
    "shift_jis",
    "euc-jp",
    "gb18030",
    "big5",
    "euc-kr",
];

/// The form control with which the user answers a question.
pub(super) enum Control {
    Radio,
    Select,
    Day,
}

/// A question that resolves an ambiguity.
pub(super) struct Question {
    pub(super) what: String,
    /// The HTML field name.
    pub(super) field: String,
    pub(super) control: Control,
    pub(super) choices: Vec<Choice>,
}

/// A column, with the meanings that the user can select for it.
pub(super) struct Line {
    pub(super) title: String,
    pub(super) field: String,
    pub(super) choices: Vec<Choice>,
}

/// An answer from an earlier page.
pub(super) struct Kept {
    pub(super) field: String,
    pub(super) value: String,
    pub(super) label: String,
}

/// Rows that have the same error.
pub(super) struct Reason {
    pub(super) rows: String,
    pub(super) place: String,
    pub(super) why: String,
}

/// The preview of a successfully parsed spreadsheet.
pub(super) struct Shown {
    pub(super) read_as: String,
    pub(super) rows: usize,
    pub(super) header: Option<u32>,
    pub(super) columns: Vec<Line>,
    pub(super) more_columns: usize,
    /// Values that are not recognized as request types, with the types to choose from.
    pub(super) unknown: Vec<Question>,
    /// Recognized values, with the request types that they were mapped to.
    pub(super) known: Vec<Question>,
    pub(super) to_file: usize,
    pub(super) kinds: String,
    pub(super) days: Option<(String, String)>,
    pub(super) samples: Vec<Sample>,
    pub(super) same: usize,
    pub(super) passed: usize,
    pub(super) not_filed: usize,
    pub(super) reasons: Vec<Reason>,
    pub(super) more_reasons: bool,
}

impl Shown {
    pub(super) fn of(
        table: &Understood,
        choices: &Choices,
        settings: &Settings,
        identifiers: &[String],
        labels: &say::IdentifierLabels,
    ) -> Self {
        let summary = table.summary();
        let named = |column: &&Column| column.name.is_some() || column.meaning != Meaning::Unused;
        let columns = table.columns.iter().filter(named);
        let all = columns.clone().count();
        let kinds = summary.kinds.iter();
        let kinds = kinds.map(|(kind, n)| format!("{}: {n}", asked(kind)));
        let kinds: Vec<String> = kinds.collect();
        let (words, taken) = match settings.kind {
            None => (
                unknown(table, &settings.kinds),
                known(table, &settings.kinds),
            ),
            Some(_) => Default::default(),
        };
        let first = words.len();
        Self {
            read_as: table.read_as.join(", "),
            rows: table.row_count(),
            header: table.header,
            columns: columns
                .take(COLUMNS)
                .map(|column| line(column, choices, identifiers, labels))
                .collect(),
            more_columns: all.saturating_sub(COLUMNS),
            unknown: words
                .iter()
                .enumerate()
                .map(|(n, word)| about_word(n, word, "Not a request type (skip these rows)"))
                .collect(),
            known: taken
                .iter()
                .enumerate()
                .map(|(n, (word, kinds))| {
                    let labels = kinds.iter().map(|kind| asked(&kind.to_string()).to_owned());
                    about_word(first + n, word, &labels.collect::<Vec<_>>().join(" and "))
                })
                .collect(),
            to_file: summary.to_file(),
            kinds: kinds.join(", "),
            samples: table.samples(),
            same: summary.same,
            passed: summary.passed,
            not_filed: summary.not_filed(),
            reasons: reasons(&summary),
            more_reasons: summary.refused.len() > REASONS,
            days: summary
                .days
                .map(|(first, last)| (display_day(first), display_day(last))),
        }
    }
}

/// Converts an ISO 8601 date to the format that all pages use.
pub(super) fn display_day(day: String) -> String {
    day.parse().map_or(day, full_day)
}

fn line(
    column: &Column,
    choices: &Choices,
    identifiers: &[String],
    labels: &say::IdentifierLabels,
) -> Line {
    let place = letters(column.at);
    let chosen = choices.column(column.at);
    let understood = column.meaning.keyword();
    // Unless the user has selected a meaning, it is detected again on each parse.
    let mut all = match chosen {
        None => vec![Choice::new("", says(understood, labels), true)],
        Some(_) => vec![Choice::new("", "Detect from the column name", false)],
    };
    let words = identifiers.iter().map(String::as_str);
    let words = words.chain(["kind", "received", "law", "message", "status", ""]);
    let words = words.filter(|word| chosen.is_some() || *word != understood);
    all.extend(words.map(|word| {
        Choice::new(
            format!("{place}={word}"),
            says(word, labels),
            chosen == Some(word),
        )
    }));
    Line {
        title: column.title(),
        field: format!("column.{}", column.at),
        choices: all,
    }
}

/// Asks which request type a cell value means. `default_label` describes the current
/// interpretation.
fn about_word(n: usize, word: &str, taken: &str) -> Question {
    let kinds = ["deletion", "access", "correction", "opt-out"];
    let kinds = kinds.map(|kind| Choice::new(format!("{word}={kind}"), asked(kind), false));
    let none = Choice::new("", taken, true);
    let kinds = kinds.into_iter().filter(|kind| kind.label != taken);
    Question {
        what: word.to_owned(),
        field: format!("say.kind.w{n}"),
        control: Control::Select,
        choices: std::iter::once(none).chain(kinds).collect(),
    }
}

fn reasons(summary: &Summary<'_>) -> Vec<Reason> {
    let some = summary.refused.iter().take(REASONS);
    some.map(|refused| {
        let first: Vec<String> = refused.rows.iter().take(5).map(u32::to_string).collect();
        let more = match refused.rows.len().saturating_sub(5) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let word = if refused.rows.len() == 1 {
            "Row"
        } else {
            "Rows"
        };
        Reason {
            rows: format!("{word} {}{more}", first.join(", ")),
            place: refused
                .column
                .map(|c| format!("column {}", c.title()))
                .unwrap_or_default(),
            why: refused.why.to_owned(),
        }
    })
    .collect()
}

/// Returns the questions that resolve the ambiguities.
pub(super) fn questions(
    doubts: &[Doubt],
    table: Option<&Understood>,
    labels: &say::IdentifierLabels,
) -> Vec<Question> {
    // A form field holds one setting, so each alternative setting gets a question of its own.
    let alternatives = doubts.iter().flat_map(|doubt| {
        let mut settings = doubt
            .settled_by
            .chunk_by(|one, other| one.setting == other.setting);
        let first: &[settings::Choice] = settings.next().unwrap_or_default();
        let others = settings.map(|options| ("Or, for all rows:", options));
        std::iter::once((doubt.what.as_str(), first)).chain(others)
    });
    alternatives
        .enumerate()
        .map(|(n, (what, options))| {
            let setting = options.first().map_or("", |choice| choice.setting);
            let mut choices: Vec<Choice> = options
                .iter()
                .map(|c| Choice::new(&c.value, words(c.setting, &c.value, table, labels), false))
                .collect();
            let control = match setting {
                "received" => Control::Day,
                "encoding" => {
                    let guessed = choices.first().map(|c| c.value.to_ascii_lowercase());
                    let others = ENCODINGS
                        .iter()
                        .filter(|name| Some(**name) != guessed.as_deref());
                    choices.extend(others.map(|name| {
                        Choice::new(*name, format!("Read the file as {name} instead"), false)
                    }));
                    choices.insert(0, Choice::new("", "", true));
                    Control::Select
                }
                _ => Control::Radio,
            };
            Question {
                what: what.to_owned(),
                field: format!("say.{setting}.{n}"),
                control,
                choices,
            }
        })
        .collect()
}

/// Returns the answers that the user gave on earlier pages.
pub(super) fn kept(
    choices: &Choices,
    table: Option<&Understood>,
    labels: &say::IdentifierLabels,
) -> Vec<Kept> {
    let all = choices.kept();
    all.map(|(setting, value)| Kept {
        field: format!("keep.{setting}"),
        value: value.to_owned(),
        label: words(setting, value, table, labels),
    })
    .collect()
}

pub(super) fn channels(chosen: &str) -> Vec<Choice> {
    let all = [
        Channel::Operator,
        Channel::Agent,
        Channel::Registry,
        Channel::Api,
    ];
    let all = all.map(|channel| {
        let value = word(&channel);
        Choice::new(&*value, say::channel(channel), value == chosen)
    });
    all.into()
}

/// Returns the laws that can be applied to all rows. Empty if the workflow has only one.
pub(super) fn laws(regimes: &[Regime], chosen: Option<&str>) -> Vec<Choice> {
    if regimes.len() < 2 {
        return Vec::new();
    }
    let all = regimes.iter().map(|law| {
        let id = rules(*law).id;
        Choice::new(id, rules(*law).title, chosen == Some(id))
    });
    all.collect()
}
