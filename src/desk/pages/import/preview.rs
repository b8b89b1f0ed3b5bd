//! Builds the preview that the desk shows before it imports a spreadsheet of privacy requests: the
//! column mapping, questions about ambiguities, sample requests, and the rows that cannot be
//! submitted.
//!
//! Only the samples and the values of questions contain personal data. This module performs no I/O.

use domicile_api::rights_workflow::Regime;
use domicile_requests::model::Channel;
use domicile_rules::deadlines::rules;
use domicile_spreadsheet::ParsedSpreadsheet;
use domicile_spreadsheet::columns::{Column, ColumnRole};
use domicile_spreadsheet::grid::column_letters;
use domicile_spreadsheet::request_types::recognized_labels;
use domicile_spreadsheet::samples::RequestSample;
use domicile_spreadsheet::settings::{self, Ambiguity, ImportSettings};
use domicile_spreadsheet::summary::ImportSummary;

use super::choices::{ImportChoices, column_label, describe_choice, kind_label};
use crate::dates::format_iso_date;
use crate::pages::FormOption;
use crate::pages::form_values::to_wire_name;
use crate::ui_text;

const MAX_DISPLAYED_COLUMNS: usize = 60;
const MAX_DISPLAYED_ERRORS: usize = 20;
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
pub(super) enum InputControl {
    Radio,
    Select,
    Date,
}

/// A question that resolves an ambiguity.
pub(super) struct Question {
    pub(super) prompt: String,
    /// The cells that the question is about.
    pub(super) values: Vec<String>,
    /// The HTML field name.
    pub(super) field: String,
    pub(super) control: InputControl,
    pub(super) options: Vec<FormOption>,
}

/// A column, with the meanings that the user can select for it.
pub(super) struct ColumnMapping {
    pub(super) title: String,
    pub(super) field: String,
    pub(super) options: Vec<FormOption>,
}

/// An answer from an earlier page.
pub(super) struct PreviousAnswer {
    pub(super) field: String,
    pub(super) value: String,
    pub(super) label: String,
}

/// Rows that have the same error.
pub(super) struct RowErrorGroup {
    pub(super) rows: String,
    pub(super) column: String,
    pub(super) message: String,
}

/// The preview of a successfully parsed spreadsheet.
pub(super) struct SheetPreview {
    pub(super) format: String,
    pub(super) row_count: usize,
    pub(super) header_row: Option<u32>,
    pub(super) columns: Vec<ColumnMapping>,
    /// The number of columns beyond `MAX_DISPLAYED_COLUMNS`, which the preview omits.
    pub(super) hidden_column_count: usize,
    /// Recognized values, with the request types that they were mapped to.
    pub(super) known_kinds: Vec<Question>,
    pub(super) submittable_count: usize,
    pub(super) has_deletions: bool,
    pub(super) kind_counts: String,
    /// The number of opt-outs for each combination of purposes, formatted.
    pub(super) purpose_counts: Vec<String>,
    /// The earliest and latest date received, formatted.
    pub(super) date_range: Option<(String, String)>,
    pub(super) samples: Vec<RequestSample>,
    pub(super) duplicate_count: usize,
    pub(super) skipped_count: usize,
    pub(super) invalid_count: usize,
    pub(super) errors: Vec<RowErrorGroup>,
    pub(super) has_more_errors: bool,
}

impl SheetPreview {
    pub(super) fn new(
        sheet: &ParsedSpreadsheet,
        choices: &ImportChoices,
        settings: &ImportSettings,
        identifiers: &[String],
        labels: &ui_text::IdentifierLabels,
    ) -> Self {
        let summary = sheet.summary();
        // Only its drop-down list carries the user's choice for a column to the next page.
        let is_chosen = |column: &Column| choices.column_mapping(column.index).is_some();
        let has_question = |column: &Column| {
            let prefix = format!("{}:", column_letters(column.index));
            let mut offered = sheet.ambiguities.iter().flat_map(|a| &a.choices);
            offered.any(|choice| choice.value.starts_with(&prefix))
        };
        let relevant = sheet.columns.iter().filter(|column| {
            column.name.is_some()
                || column.role != ColumnRole::Unused
                || is_chosen(column)
                || has_question(column)
        });
        let (displayed, hidden): (Vec<_>, Vec<_>) = relevant
            .enumerate()
            .partition(|(n, column)| *n < MAX_DISPLAYED_COLUMNS || is_chosen(column));
        let kinds = summary.requests_by_type.iter();
        let kinds = kinds.map(|(kind, n)| format!("{}: {n}", kind_label(kind)));
        let kinds: Vec<String> = kinds.collect();
        let known_values = match settings.overriding_kind() {
            None => recognized_labels(sheet, &settings.kind_labels),
            Some(_) => Vec::new(),
        };
        Self {
            format: sheet.format_details.join(", "),
            row_count: sheet.row_count(),
            header_row: sheet.header,
            columns: displayed
                .into_iter()
                .map(|(_, column)| column_mapping(column, choices, identifiers, labels))
                .collect(),
            hidden_column_count: hidden.len(),
            known_kinds: known_values
                .iter()
                .enumerate()
                .map(|(n, (value, kinds))| {
                    let labels = kinds
                        .iter()
                        .map(|kind| kind_label(&kind.to_string()).to_owned());
                    kind_question(n, value, &labels.collect::<Vec<_>>().join(" and "))
                })
                .collect(),
            submittable_count: summary.request_count(),
            has_deletions: summary.requests_by_type.contains_key("deletion"),
            kind_counts: kinds.join(", "),
            purpose_counts: summary
                .opt_outs
                .iter()
                .map(|(purposes, n)| format!("{}: {n}", ui_text::purposes_label(purposes)))
                .collect(),
            samples: sheet.samples(),
            duplicate_count: summary.duplicates,
            skipped_count: summary.skipped,
            invalid_count: summary.invalid_count(),
            errors: row_errors(&summary),
            has_more_errors: summary.invalid.len() > MAX_DISPLAYED_ERRORS,
            date_range: summary
                .date_range
                .map(|(first, last)| (format_iso_date(first), format_iso_date(last))),
        }
    }
}

/// Builds the drop-down list in which the user selects what `column` holds.
fn column_mapping(
    column: &Column,
    choices: &ImportChoices,
    identifiers: &[String],
    labels: &ui_text::IdentifierLabels,
) -> ColumnMapping {
    let column_key = column_letters(column.index);
    let selected = choices.column_mapping(column.index);
    let detected = column.role.keyword();
    // Unless the user has selected a meaning, it is detected again on each parse.
    let mut options = match selected {
        None => vec![FormOption::new("", column_label(detected, labels), true)],
        Some(_) => vec![FormOption::new("", "Detect from the column name", false)],
    };
    let meanings = identifiers.iter().map(String::as_str);
    let meanings = meanings.chain(["kind", "received", "law", "message", "status", ""]);
    let meanings = meanings.filter(|meaning| selected.is_some() || *meaning != detected);
    options.extend(meanings.map(|meaning| {
        FormOption::new(
            format!("{column_key}={meaning}"),
            column_label(meaning, labels),
            selected == Some(meaning),
        )
    }));
    ColumnMapping {
        title: column.title(),
        field: format!("column.{}", column.index),
        options,
    }
}

/// Asks which request type a cell value means. `default_label` describes the current
/// interpretation.
fn kind_question(n: usize, value: &str, default_label: &str) -> Question {
    let kinds = ["deletion", "access", "correction", "opt-out", "skip"];
    let kinds =
        kinds.map(|kind| FormOption::new(format!("{value}={kind}"), kind_label(kind), false));
    let default_option = FormOption::new("", default_label, true);
    let kinds = kinds.into_iter().filter(|kind| kind.label != default_label);
    Question {
        prompt: value.to_owned(),
        values: Vec::new(),
        field: format!("say.kind.w{n}"),
        control: InputControl::Select,
        options: std::iter::once(default_option).chain(kinds).collect(),
    }
}

fn row_errors(summary: &ImportSummary<'_>) -> Vec<RowErrorGroup> {
    let groups = summary.invalid.iter().take(MAX_DISPLAYED_ERRORS);
    groups
        .map(|group| {
            let first_rows: Vec<String> = group.rows.iter().take(5).map(u32::to_string).collect();
            let more = match group.rows.len().saturating_sub(5) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let noun = if group.rows.len() == 1 { "Row" } else { "Rows" };
            RowErrorGroup {
                rows: format!("{noun} {}{more}", first_rows.join(", ")),
                column: group
                    .column
                    .map(|c| format!("column {}", c.title()))
                    .unwrap_or_default(),
                message: group.reason.to_owned(),
            }
        })
        .collect()
}

/// Returns the questions that resolve the ambiguities.
pub(super) fn ambiguity_questions(
    ambiguities: &[Ambiguity],
    sheet: Option<&ParsedSpreadsheet>,
    labels: &ui_text::IdentifierLabels,
) -> Vec<Question> {
    // A form field holds one setting, so each alternative setting gets a question of its own.
    let alternatives = ambiguities.iter().flat_map(|ambiguity| {
        let mut settings = ambiguity
            .choices
            .chunk_by(|left, right| left.setting == right.setting);
        let first: &[settings::SettingChoice] = settings.next().unwrap_or_default();
        let others = settings.map(|options| ("Or, for all rows:", Vec::new(), options));
        std::iter::once((ambiguity.message.as_str(), ambiguity.values.clone(), first)).chain(others)
    });
    alternatives
        .enumerate()
        .map(|(n, (prompt, values, options))| {
            let setting = options.first().map_or("", |choice| choice.setting);
            let mut choices: Vec<FormOption> = options
                .iter()
                .map(|c| {
                    FormOption::new(
                        &c.value,
                        describe_choice(c.setting, &c.value, sheet, labels),
                        false,
                    )
                })
                .collect();
            let control = match setting {
                "received" => InputControl::Date,
                "encoding" => {
                    let guessed = choices.first().map(|c| c.value.to_ascii_lowercase());
                    let others = ENCODINGS
                        .iter()
                        .filter(|name| Some(**name) != guessed.as_deref());
                    choices.extend(others.map(|name| {
                        FormOption::new(*name, format!("Read the file as {name} instead"), false)
                    }));
                    choices.insert(0, FormOption::new("", "", true));
                    InputControl::Select
                }
                _ => InputControl::Radio,
            };
            Question {
                prompt: prompt.to_owned(),
                values,
                field: format!("say.{setting}.{n}"),
                control,
                options: choices,
            }
        })
        .collect()
}

/// Returns the answers that the user gave on earlier pages.
pub(super) fn previous_answers(
    choices: &ImportChoices,
    sheet: Option<&ParsedSpreadsheet>,
    labels: &ui_text::IdentifierLabels,
) -> Vec<PreviousAnswer> {
    let answers = choices.answers();
    answers
        .map(|(setting, value)| PreviousAnswer {
            field: format!("keep.{setting}"),
            value: value.to_owned(),
            label: describe_choice(setting, value, sheet, labels),
        })
        .collect()
}

/// Returns the options for how the requests reached the organization, such as by mail or web form.
pub(super) fn channel_options(selected: &str) -> Vec<FormOption> {
    let options = [
        Channel::Operator,
        Channel::Agent,
        Channel::Registry,
        Channel::Api,
    ];
    let options = options.map(|channel| {
        let value = to_wire_name(&channel);
        FormOption::new(&*value, ui_text::channel_label(channel), value == selected)
    });
    options.into()
}

/// Returns the laws that can be applied to all rows. Empty if the workflow has only one.
pub(super) fn law_options(regimes: &[Regime], selected: Option<&str>) -> Vec<FormOption> {
    if regimes.len() < 2 {
        return Vec::new();
    }
    let options = regimes.iter().map(|law| {
        let id = rules(*law).id;
        FormOption::new(id, rules(*law).title, selected == Some(id))
    });
    options.collect()
}
