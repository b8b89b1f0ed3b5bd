//! Converts the fields of the spreadsheet import form in the desk to settings for the spreadsheet
//! parser, such as the date order or the meaning of a column. Performs no I/O.
//!
//! The form has these fields:
//!
//! - `keep.SETTING`: an answer that the user gave on an earlier page
//! - `law`: the privacy law that applies to all rows
//! - `column.N`: what a column holds
//! - `say.SETTING.N`: the answer to a question on this page

use domicile_spreadsheet::columns::{Column, ColumnRole};
use domicile_spreadsheet::exclusions::describe_row_group;
use domicile_spreadsheet::settings::{
    ImportSettings, RowAction, SettingError, parse_purpose_setting, parse_row_action,
};
use domicile_spreadsheet::{ParsedSpreadsheet, grid::column_letters};
use sha2::{Digest as _, Sha256};

use crate::dates::format_iso_date;
use crate::ui_text::{IdentifierLabels, purposes_label};

/// The user's choices, as pairs of setting and value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ImportChoices(Vec<(String, String)>);

impl ImportChoices {
    /// Collects the choices from the form's fields, which are pairs of name and value. New answers
    /// override earlier choices.
    pub(super) fn from_fields(fields: &[(String, String)]) -> Self {
        let mut choices = Self::default();
        for (prefix, setting) in [
            ("keep.", None),
            ("law", Some("regime")),
            ("column.", Some("column")),
            ("say.", None),
        ] {
            for (name, value) in fields.iter().filter(|(_, value)| !value.trim().is_empty()) {
                let Some(rest) = name.strip_prefix(prefix) else {
                    continue;
                };
                let field_setting = rest.split('.').next().unwrap_or_default();
                choices.insert(setting.unwrap_or(field_setting), value);
            }
        }
        choices
    }

    /// Adds a choice, and removes the earlier choice that it overrides. A value of the form
    /// `KEY=VALUE` overrides only the same setting with the same key. For example, `B=email`
    /// overrides `B=phone`, but not `C=phone`.
    fn insert(&mut self, setting: &str, value: &str) {
        let identity = |setting: &str, value: &str| {
            let key = value.rsplit_once('=').map_or("", |(key, _)| key);
            format!("{setting} {key}")
        };
        let new_identity = identity(setting, value);
        self.0.retain(|(s, v)| identity(s, v) != new_identity);
        self.0.push((setting.to_owned(), value.to_owned()));
    }

    /// Returns the parser settings. Fails on an unknown setting or an invalid value.
    pub(super) fn to_settings(&self) -> Result<ImportSettings, SettingError> {
        let mut settings = ImportSettings::default();
        for (setting, value) in &self.0 {
            settings.apply(setting, value)?;
        }
        Ok(settings)
    }

    /// Returns the meaning that the user selected for a column.
    pub(super) fn column_mapping(&self, index: usize) -> Option<&str> {
        let mut mappings = self.values("column");
        let column_key = column_letters(index);
        let found =
            mappings.find_map(|value| value.rsplit_once('=').filter(|(key, _)| *key == column_key));
        found.map(|(_, meaning)| meaning)
    }

    pub(super) fn values(&self, setting: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter().filter(move |(s, _)| s == setting);
        pairs.map(|(_, value)| value.as_str())
    }

    /// Returns the choices other than the column mapping and the law, which the next page repeats
    /// as `keep.` fields.
    pub(super) fn answers(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.0.iter();
        let pairs = pairs.filter(|(setting, _)| setting != "column" && setting != "regime");
        pairs.map(|(setting, value)| (setting.as_str(), value.as_str()))
    }

    /// Returns an order-independent digest. It shows whether the user changed a choice between
    /// preview and submission.
    pub(super) fn digest(&self, channel: &str) -> String {
        let mut pairs = self.0.clone();
        pairs.sort();
        let digest = Sha256::digest(format!("{channel} {pairs:?}"));
        hex::encode(&digest[..16])
    }
}

/// Describes a choice for display. `sheet` is `None` if the file cannot be parsed yet.
pub(super) fn describe_choice(
    setting: &str,
    value: &str,
    sheet: Option<&ParsedSpreadsheet>,
    labels: &IdentifierLabels,
) -> String {
    let (key, selection) = value.rsplit_once('=').unwrap_or(("", value));
    let submits = matches!(parse_row_action(selection), Ok(RowAction::Submit));
    let find_column = |letters: &str| {
        let mut columns = sheet?.columns.iter();
        columns.find(|c| column_letters(c.index) == letters)
    };
    let describe_rows = || match key.strip_suffix(":*").and_then(find_column) {
        Some(column) if column.role != ColumnRole::Status => {
            format!("rows with such content in column {}", column.title())
        }
        _ => describe_row_group(key),
    };
    match (setting, value) {
        ("dates", "day-first") => "Day first, as in 31/12/2026".to_owned(),
        ("dates", _) => "Month first, as in 12/31/2026".to_owned(),
        ("hidden-rows", _) if submits => "Include hidden rows".to_owned(),
        ("hidden-rows", _) => "Skip hidden rows".to_owned(),
        ("rows", _) if submits => format!("Submit {}", describe_rows()),
        ("rows", _) => format!("Skip {}", describe_rows()),
        ("header", "0") => "No header row: the first row is a request".to_owned(),
        ("header", row) => format!("The column names are in row {row}"),
        ("received", day) => format!("Received on {}", format_iso_date(day.to_owned())),
        ("encoding", name) => format!("The text looks correct as {name}"),
        ("sheet", name) => format!("Use the sheet {name}"),
        ("kind", _) if key.is_empty() => {
            format!("Request type for all rows: {}", kind_label(selection))
        }
        ("kind", _) if selection == "skip" => format!("Skip the rows with \"{key}\""),
        ("kind", _) => format!("\"{key}\" means {}", kind_label(selection)),
        ("purposes", _) => match parse_purpose_setting(value) {
            Ok(setting) => format!("\"{key}\" stops: {}", purposes_label(&setting.purposes)),
            Err(_) => value.to_owned(),
        },
        ("digits", _) if selection == "any" => format!("No leading zeros are missing in {key}"),
        ("digits", _) => format!("{key} has {selection} digits: restore the leading zeros"),
        ("column", _) => {
            let title = find_column(key).map_or_else(|| key.to_owned(), Column::title);
            format!("Column {title}: {}", column_label(selection, labels))
        }
        _ => value.to_owned(),
    }
}

/// Returns the label for the meaning of a column.
pub(super) fn column_label(meaning: &str, labels: &IdentifierLabels) -> String {
    let label = match meaning {
        "" => "Ignore this column",
        "kind" => "Request type",
        "law" => "Applicable law",
        "received" => "Date received",
        "message" => "Message from the data subject",
        "status" => "Status (selects the rows to import)",
        identifier => return labels.label(identifier),
    };
    label.to_owned()
}

pub(super) fn kind_label(kind: &str) -> &str {
    match kind {
        "access" => "Access",
        "correction" => "Correction",
        "opt-out" => "Opt-out",
        "deletion" => "Deletion",
        "skip" => "Skip these rows",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use domicile_spreadsheet::settings::{DateOrder, DigitCount};

    use super::*;

    fn choices(fields: &[(&str, &str)]) -> ImportChoices {
        let fields = fields.iter();
        let fields = fields.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        ImportChoices::from_fields(&fields.collect::<Vec<_>>())
    }

    #[test]
    fn new_answer_overrides_earlier_choice() {
        let parsed = choices(&[
            ("say.column.0", "B=email"),
            ("say.dates.1", "month-first"),
            ("say.kind.2", ""),
            ("column.1", "B="),
            ("column.2", "C=kind"),
            ("keep.dates", "day-first"),
            ("keep.digits", "customerId=8"),
            ("keep.digits", "accountId=any"),
            ("channel", "operator"),
        ]);
        assert_eq!(
            (
                parsed.column_mapping(1),
                parsed.column_mapping(2),
                parsed.column_mapping(3)
            ),
            (Some("email"), Some("kind"), None)
        );
        let settings = parsed.to_settings().unwrap();
        assert_eq!(settings.date_order, Some(DateOrder::MonthFirst));
        assert_eq!(settings.digits.len(), 2);
        assert!(
            settings
                .digits
                .contains(&("customerId".to_owned(), DigitCount::Exactly(8)))
        );
        let answers: Vec<_> = parsed.answers().collect();
        assert_eq!(answers.len(), 3, "{answers:?}");
        assert!(choices(&[("keep.colour", "red")]).to_settings().is_err());
    }

    #[test]
    fn digest_ignores_field_order_and_prefix() {
        let answered = choices(&[("say.dates.0", "day-first"), ("column.0", "A=email")]);
        let repeated = choices(&[("column.0", "A=email"), ("keep.dates", "day-first")]);
        assert_eq!(answered.digest("operator"), repeated.digest("operator"));
        assert_ne!(answered.digest("operator"), answered.digest("agent"));
        assert_ne!(answered.digest("operator"), choices(&[]).digest("operator"));
    }
}
