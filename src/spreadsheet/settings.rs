//! Defines the inputs of a spreadsheet import of privacy requests: the user's settings, and the
//! configuration of the workflow (the `RightsWorkflow` resource that receives the requests). Also
//! defines ambiguities: questions that the user answers by choosing a setting.
//!
//! Command-line options and web forms share the setting syntax that is parsed here.

use std::collections::BTreeSet;

use domicile_api::rights_targets::{IdentifierRequirements, OptOutPurpose};
use domicile_api::rights_workflow::Regime;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_rules::deadlines::rules::PrivacyRequestKind;
use jiff::Timestamp;
use jiff::civil::Date;

use crate::grid::parse_column_letters;
use crate::purposes::is_valid_combination;

/// The order of day and month in numeric dates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// 31/12/2026.
    DayFirst,
    /// 12/31/2026.
    MonthFirst,
}

impl DateOrder {
    /// Returns the value of the `dates` setting for this order.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DayFirst => "day-first",
            Self::MonthFirst => "month-first",
        }
    }
}

/// Whether to submit rows that are hidden, struck through or otherwise set apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowAction {
    Submit,
    Skip,
}

/// The expected length of a numeric identifier, from which a spreadsheet application may have
/// removed leading zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigitCount {
    /// Values of any length are used as they are.
    Any,
    /// Shorter values are padded with leading zeros to this length. Longer values are rejected.
    Exactly(usize),
}

/// What a label in the request type column means, according to the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelSetting {
    pub label: String,
    /// `None` skips the rows with this label.
    pub kind: Option<PrivacyRequestKind>,
}

/// A value of the `kind` setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KindSetting {
    AllRows(PrivacyRequestKind),
    Label(LabelSetting),
}

/// The purposes that the user has chosen for some opt-outs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurposeSetting {
    /// A label in the request type column. `None` selects the opt-outs that name no purpose.
    pub label: Option<String>,
    /// Sorted, and never empty.
    pub purposes: Vec<OptOutPurpose>,
}

/// A setting is unknown, or its value is invalid. The message describes the expected values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error("expected the number of the header row, such as 3")]
    HeaderRow,
    #[error("expected a date such as 2026-12-31")]
    ReceivedDate,
    #[error(
        "expected deletion, access, correction or opt-out, or VALUE=TYPE, such as Suppression=deletion, or VALUE=skip"
    )]
    RequestType,
    #[error(
        "expected processing or a comma-separated list of sale, advertising, profiling, sensitive and marketing, or VALUE=PURPOSES, such as Objection=marketing"
    )]
    Purposes,
    #[error("expected COLUMN=FIELD, such as \"E-Mail=email\"")]
    ColumnMapping,
    #[error(
        "expected IDENTIFIER=DIGITS with 1 to 40 digits, such as customerId=8, or IDENTIFIER=any"
    )]
    DigitCount,
    #[error("expected day-first or month-first")]
    DateOrder,
    #[error("expected submit or skip")]
    RowAction,
    #[error(
        "expected GROUP=submit or GROUP=skip, where GROUP is struck, below:ROW or COLUMN:STATUS, such as D:Rejected"
    )]
    RowGroup,
    #[error("unknown setting \"{0}\"")]
    UnknownSetting(String),
}

/// The user's settings for an import. They override automatic detection and resolve ambiguities.
#[derive(Clone, Debug, Default)]
pub struct ImportSettings {
    /// The name of the sheet to read from a workbook.
    pub sheet: Option<String>,
    /// The encoding label of a text file, such as `windows-1252`.
    pub encoding: Option<String>,
    /// The field separator of a text file.
    pub separator: Option<char>,
    /// The number of the header row, or 0 if there is no header.
    pub header: Option<u32>,
    /// Maps columns, by name or letters, to roles: an identifier name, `kind`, `law`, `received`,
    /// `message`, `status`, or empty to ignore the column.
    pub columns: Vec<(String, String)>,
    /// The request type of every row. See [`Self::overriding_kind`].
    pub kind: Option<PrivacyRequestKind>,
    pub kind_labels: Vec<LabelSetting>,
    pub purposes: Vec<PurposeSetting>,
    /// The laws of every row, regardless of the row's content.
    pub laws: Vec<String>,
    pub date_order: Option<DateOrder>,
    /// The date received for rows that have none.
    pub received: Option<Date>,
    pub hidden_rows: Option<RowAction>,
    /// The action for each group of rows, by the keys that [`exclusions`](crate::exclusions)
    /// defines.
    pub row_groups: Vec<(String, RowAction)>,
    /// The expected length of numeric identifiers, by identifier name.
    pub digits: Vec<(String, DigitCount)>,
}

impl ImportSettings {
    /// Returns the request type that replaces the request type column. A deletion never does, because
    /// it would erase data subjects who asked for something else. It applies to rows without a type.
    #[must_use]
    pub fn overriding_kind(&self) -> Option<PrivacyRequestKind> {
        self.kind
            .filter(|kind| *kind != PrivacyRequestKind::Deletion)
    }

    pub fn add_kind(&mut self, setting: KindSetting) {
        match setting {
            KindSetting::AllRows(kind) => self.kind = Some(kind),
            KindSetting::Label(label) => self.kind_labels.push(label),
        }
    }

    /// Parses and applies one setting, such as a [`SettingChoice`] that resolves an ambiguity.
    pub fn apply(&mut self, setting: &str, value: &str) -> Result<(), SettingError> {
        match setting {
            "sheet" => self.sheet = Some(value.to_owned()),
            "encoding" => self.encoding = Some(value.to_owned()),
            "header" => {
                let row = value.trim().parse();
                self.header = Some(row.map_err(|_| SettingError::HeaderRow)?);
            }
            "column" => self.columns.push(parse_column_mapping(value)?),
            "kind" => self.add_kind(parse_kind_setting(value)?),
            "purposes" => self.purposes.push(parse_purpose_setting(value)?),
            "regime" => self.laws.push(value.to_owned()),
            "dates" => self.date_order = Some(parse_date_order(value)?),
            "received" => {
                let day = value.trim().parse();
                self.received = Some(day.map_err(|_| SettingError::ReceivedDate)?);
            }
            "hidden-rows" => self.hidden_rows = Some(parse_row_action(value)?),
            "rows" => self.row_groups.push(parse_row_decision(value)?),
            "digits" => self.digits.push(parse_digit_count(value)?),
            other => return Err(SettingError::UnknownSetting(other.to_owned())),
        }
        Ok(())
    }
}

/// Parses the `kind` setting: either a type for every row (`deletion`), or a label and its type
/// (`Suppression=deletion`, `Complaint=skip`).
pub fn parse_kind_setting(text: &str) -> Result<KindSetting, SettingError> {
    let (label, name) = split_label(text);
    let kinds = [
        PrivacyRequestKind::Deletion,
        PrivacyRequestKind::Access,
        PrivacyRequestKind::Correction,
        PrivacyRequestKind::OptOut,
    ];
    let kind = kinds.into_iter().find(|kind| kind.to_string() == name);
    match label {
        Some(label) if kind.is_some() || name == "skip" => {
            Ok(KindSetting::Label(LabelSetting { label, kind }))
        }
        _ => kind
            .map(KindSetting::AllRows)
            .ok_or(SettingError::RequestType),
    }
}

/// Parses the `purposes` setting, such as `sale,profiling` or `Objection=marketing`.
pub fn parse_purpose_setting(text: &str) -> Result<PurposeSetting, SettingError> {
    let (label, names) = split_label(text);
    let purposes: Option<BTreeSet<_>> = names
        .split(',')
        .map(|name| OptOutPurpose::parse(name.trim()))
        .collect();
    let purposes = purposes
        .filter(is_valid_combination)
        .ok_or(SettingError::Purposes)?;
    Ok(PurposeSetting {
        label,
        purposes: Vec::from_iter(purposes),
    })
}

fn split_label(text: &str) -> (Option<String>, &str) {
    match text.rsplit_once('=') {
        Some((label, value)) => (Some(label.to_owned()), value),
        None => (None, text),
    }
}

/// Parses a column and its role, such as `E-Mail=email`.
pub fn parse_column_mapping(text: &str) -> Result<(String, String), SettingError> {
    let (column, role) = text.rsplit_once('=').ok_or(SettingError::ColumnMapping)?;
    Ok((column.to_owned(), role.to_owned()))
}

/// Parses an identifier name and its length, such as `customerId=8` or `customerId=any`.
pub fn parse_digit_count(text: &str) -> Result<(String, DigitCount), SettingError> {
    let (name, digits) = parse_column_mapping(text)?;
    let digits = match digits.as_str() {
        "any" => DigitCount::Any,
        number => match number.parse() {
            Ok(number @ 1..=40) => DigitCount::Exactly(number),
            _ => return Err(SettingError::DigitCount),
        },
    };
    Ok((name, digits))
}

/// Parses `day-first` or `month-first`.
pub fn parse_date_order(text: &str) -> Result<DateOrder, SettingError> {
    [DateOrder::DayFirst, DateOrder::MonthFirst]
        .into_iter()
        .find(|order| order.as_str() == text)
        .ok_or(SettingError::DateOrder)
}

/// Parses `submit` or `skip`.
pub fn parse_row_action(text: &str) -> Result<RowAction, SettingError> {
    match text {
        "submit" => Ok(RowAction::Submit),
        "skip" => Ok(RowAction::Skip),
        _ => Err(SettingError::RowAction),
    }
}

/// Parses the key and action for a group of rows, such as `D:Rejected=skip`.
pub fn parse_row_decision(text: &str) -> Result<(String, RowAction), SettingError> {
    let is_key = |key: &str| match key.split_once(':') {
        Some((scope, _)) => {
            scope == "below" || parse_column_letters(&scope.to_ascii_uppercase()).is_some()
        }
        None => key == "struck",
    };
    let (key, action) = text
        .rsplit_once('=')
        .filter(|(key, _)| is_key(key))
        .ok_or(SettingError::RowGroup)?;
    Ok((key.to_owned(), parse_row_action(action)?))
}

/// The workflow configuration and current time against which rows are validated.
#[derive(Clone, Debug)]
pub struct WorkflowContext {
    /// The names of the identifiers by which the workflow finds data subjects, such as `email`.
    pub identifiers: Vec<String>,
    /// Decides which spellings of an identifier are the same.
    pub scheme: IdentifierScheme,
    /// The laws under which requests may be submitted.
    pub regimes: Vec<Regime>,
    /// The name of each target (a system that holds personal data), with the identifiers that it
    /// requires to find a data subject.
    pub requirements: Vec<(String, IdentifierRequirements)>,
    /// The maximum age of a request's date received.
    pub max_age_days: i64,
    pub now: Timestamp,
}

/// A question that the user must answer before any request is submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ambiguity {
    /// Describes what is ambiguous, and where.
    pub message: String,
    /// Alternative settings that would resolve the ambiguity.
    pub choices: Vec<SettingChoice>,
    /// The cells that the user must see to answer, one per line. They may hold personal data, and
    /// must not be logged.
    pub values: Vec<String>,
}

/// A setting and value that would resolve an ambiguity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChoice {
    pub setting: &'static str,
    pub value: String,
}

impl Ambiguity {
    /// Creates an ambiguity that is resolved by giving `setting` one of `values`.
    #[must_use]
    pub fn new<V: Into<String>>(
        message: impl Into<String>,
        setting: &'static str,
        values: impl IntoIterator<Item = V>,
    ) -> Self {
        let choice = |value: V| SettingChoice {
            setting,
            value: value.into(),
        };
        Self::with_choices(message, values.into_iter().map(choice).collect())
    }

    pub(crate) fn with_choices(message: impl Into<String>, choices: Vec<SettingChoice>) -> Self {
        Self {
            message: message.into(),
            choices,
            values: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_valid_settings_and_rejects_invalid_ones() {
        let mut settings = ImportSettings::default();
        for (setting, value) in [
            ("kind", "Suppression=deletion"),
            ("kind", "access"),
            ("digits", "customerId=8"),
            ("column", "a=b=email"),
            ("dates", "month-first"),
            ("received", "2026-12-01"),
            ("hidden-rows", "skip"),
            ("header", "0"),
        ] {
            assert_eq!(settings.apply(setting, value), Ok(()), "{setting}");
        }
        assert_eq!(settings.kind, Some(PrivacyRequestKind::Access));
        assert_eq!(
            settings.kind_labels,
            [LabelSetting {
                label: "Suppression".to_owned(),
                kind: Some(PrivacyRequestKind::Deletion)
            }]
        );
        assert_eq!(
            settings.digits,
            [("customerId".to_owned(), DigitCount::Exactly(8))]
        );
        assert_eq!(settings.columns, [("a=b".to_owned(), "email".to_owned())]);
        assert_eq!(settings.date_order, Some(DateOrder::MonthFirst));
        assert_eq!(settings.hidden_rows, Some(RowAction::Skip));
        for (setting, value) in [
            ("kind", "erase"),
            ("kind", "skip"),
            ("purposes", "Objection="),
            ("purposes", "sale,processing"),
            ("digits", "customerId=0"),
            ("column", "email"),
            ("dates", "iso"),
            ("received", "soon"),
            ("header", "top"),
            ("rows", "Rejected=skip"),
            ("rows", "struck=maybe"),
            ("colour", "red"),
        ] {
            assert!(settings.apply(setting, value).is_err(), "{setting}");
        }
    }
}
