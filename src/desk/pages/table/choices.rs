//! Converts the fields of the import form to parser settings. Performs no I/O.
//!
//! `keep.SETTING` repeats an answer from an earlier page, `column.N` maps a column, and
//! `say.SETTING.N` answers a question.

use domicile_table::selection::describe_rows;
use domicile_table::settings::Settings;
use domicile_table::{Understood, grid::letters};
use sha2::{Digest as _, Sha256};

use super::shown::display_day;
use crate::words::IdentifierLabels;

/// The user's choices, as pairs of setting and value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Choices(Vec<(String, String)>);

impl Choices {
    /// Collects the choices from the form. New answers override earlier choices.
    pub(super) fn of(fields: &[(String, String)]) -> Self {
        let mut choices = Self::default();
        for (begin, setting) in [
            ("keep.", None),
            ("law", Some("regime")),
            ("column.", Some("column")),
            ("say.", None),
        ] {
            for (name, value) in fields.iter().filter(|(_, value)| !value.trim().is_empty()) {
                let Some(rest) = name.strip_prefix(begin) else {
                    continue;
                };
                let named = rest.split('.').next().unwrap_or_default();
                choices.add(setting.unwrap_or(named), value);
            }
        }
        choices
    }

    /// Adds a choice, replacing any earlier one for the same setting and key. The key is the part
    /// of the value before the last `=`.
    fn add(&mut self, setting: &str, value: &str) {
        let about = |setting: &str, value: &str| {
            let of = value.rsplit_once('=').map_or("", |(of, _)| of);
            format!("{setting} {of}")
        };
        let same = about(setting, value);
        self.0.retain(|(s, v)| about(s, v) != same);
        self.0.push((setting.to_owned(), value.to_owned()));
    }

    /// Returns the parser settings. Fails on an unknown setting or an invalid value.
    pub(super) fn settings(&self) -> Result<Settings, String> {
        let mut settings = Settings::default();
        for (setting, value) in &self.0 {
            settings.choose(setting, value)?;
        }
        Ok(settings)
    }

    /// Returns the meaning that the user selected for a column.
    pub(super) fn column(&self, at: usize) -> Option<&str> {
        let mut all = self.of_setting("column");
        let wanted = letters(at);
        let found = all.find_map(|value| value.rsplit_once('=').filter(|(of, _)| *of == wanted));
        found.map(|(_, word)| word)
    }

    pub(super) fn of_setting(&self, setting: &str) -> impl Iterator<Item = &str> {
        let all = self.0.iter().filter(move |(s, _)| s == setting);
        all.map(|(_, value)| value.as_str())
    }

    /// Returns the choices other than the column mapping and the law, which the next page repeats
    /// as `keep.` fields.
    pub(super) fn kept(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.0.iter();
        let all = all.filter(|(setting, _)| setting != "column" && setting != "regime");
        all.map(|(setting, value)| (setting.as_str(), value.as_str()))
    }

    /// Returns an order-independent digest. It shows whether the user changed a choice between
    /// preview and submission.
    pub(super) fn digest(&self, channel: &str) -> String {
        let mut all = self.0.clone();
        all.sort();
        let digest = Sha256::digest(format!("{channel} {all:?}"));
        digest.iter().take(16).map(|b| format!("{b:02x}")).collect()
    }
}

/// Describes a choice for display. `sheet` is `None` if the file cannot be parsed yet.
pub(super) fn words(
    setting: &str,
    value: &str,
    table: Option<&Understood>,
    labels: &IdentifierLabels,
) -> String {
    let (of, what) = value.rsplit_once('=').unwrap_or(("", value));
    match (setting, value) {
        ("dates", "day-first") => "Day first, as in 31/12/2026".to_owned(),
        ("dates", _) => "Month first, as in 12/31/2026".to_owned(),
        ("hidden-rows", "file") => "Include hidden rows".to_owned(),
        ("hidden-rows", _) => "Skip hidden rows".to_owned(),
        ("rows", _) if what == "file" => format!("Submit {}", describe_rows(of)),
        ("rows", _) => format!("Skip {}", describe_rows(of)),
        ("header", "0") => "No header row: the first row is a request".to_owned(),
        ("header", row) => format!("The column names are in row {row}"),
        ("received", day) => format!("Received on {}", display_day(day.to_owned())),
        ("encoding", name) => format!("The text looks correct as {name}"),
        ("sheet", name) => format!("Use the sheet {name}"),
        ("kind", _) if of.is_empty() => format!("Request type for all rows: {}", asked(what)),
        ("kind", _) => format!("\"{of}\" means {}", asked(what)),
        ("digits", _) if what == "any" => format!("No leading zeros are missing in {of}"),
        ("digits", _) => format!("{of} has {what} digits: restore the leading zeros"),
        ("column", _) => {
            let columns = table.map(|table| table.columns.iter());
            let column = columns.and_then(|mut all| all.find(|c| letters(c.at) == of));
            let title = column.map_or_else(|| of.to_owned(), |column| column.title());
            format!("Column {title}: {}", says(what, labels))
        }
        _ => value.to_owned(),
    }
}

/// Returns the label for the meaning of a column.
pub(super) fn says(word: &str, labels: &IdentifierLabels) -> String {
    let label = match word {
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

pub(super) fn asked(kind: &str) -> &str {
    match kind {
        "access" => "Access",
        "correction" => "Correction",
        "opt-out" => "Opt-out",
        _ => "Deletion",
    }
}

#[cfg(test)]
mod tests {
    use domicile_table::settings::{DateOrder, Digits};

    use super::*;

    fn choices(fields: &[(&str, &str)]) -> Choices {
        let fields = fields.iter();
        let fields = fields.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Choices::of(&fields.collect::<Vec<_>>())
    }

    #[test]
    fn what_settles_a_doubt_counts_more_than_what_was_there() {
        let found = choices(&[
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
            (found.column(1), found.column(2), found.column(3)),
            (Some("email"), Some("kind"), None)
        );
        let settings = found.settings().unwrap();
        assert_eq!(settings.dates, Some(DateOrder::MonthFirst));
        assert_eq!(settings.digits.len(), 2);
        assert!(
            settings
                .digits
                .contains(&("customerId".to_owned(), Digits::Exactly(8)))
        );
        let kept: Vec<_> = found.kept().collect();
        assert_eq!(kept.len(), 3, "{kept:?}");
        assert!(choices(&[("keep.colour", "red")]).settings().is_err());
    }

    #[test]
    fn the_same_choices_are_known_again_wherever_they_stood() {
        let said = choices(&[("say.dates.0", "day-first"), ("column.0", "A=email")]);
        let kept = choices(&[("column.0", "A=email"), ("keep.dates", "day-first")]);
        assert_eq!(said.digest("operator"), kept.digest("operator"));
        assert_ne!(said.digest("operator"), said.digest("agent"));
        assert_ne!(said.digest("operator"), choices(&[]).digest("operator"));
    }
}
