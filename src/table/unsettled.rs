//! Detects ambiguities in the data rows, and offers the settings that would resolve them.

use std::collections::BTreeSet;

use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::columns::Meaning;
use crate::dates::{self, Written};
use crate::grid::{Cell, Form, Row, letters};
use crate::rows::Reading;
use crate::settings::{DateOrder, Doubt};
use crate::suggestions::{
    column_choices, date_columns, identifier_columns, kind_columns, list_candidates,
};
use crate::values::perhaps_shortened;
use crate::words::Writing;

impl Reading<'_> {
    /// Infers the order of day and month. Reports an ambiguity if the order is unclear or no date
    /// received is available.
    pub(crate) fn look_at_dates(&mut self, rows: &[&Row], doubts: &mut Vec<Doubt>) {
        let Some(column) = self.column(&Meaning::Received) else {
            if self.settings.received.is_none() && self.settled {
                let what = "no column is recognized as the date received, from which the deadlines run. Specify the date on which the \
                 requests were received. If you submitted some of these rows before, use the same date as in that import, or those \
                 requests will be duplicated";
                let candidates = date_columns(rows, self.columns, self.today);
                let what = format!("{what}{}", list_candidates(&candidates));
                // No date is suggested: today's date would move the deadlines past the legal ones.
                let mut doubt = Doubt::new(what, "received", ["YYYY-MM-DD"]);
                doubt
                    .settled_by
                    .splice(..0, column_choices(&candidates, "received"));
                doubts.push(doubt);
            }
            return;
        };
        if self.dates.is_some() {
            return;
        }
        let cells: Vec<&Cell> = rows.iter().filter_map(|row| row.cell(column)).collect();
        let written: Vec<Written> = self.days.values().copied().collect();
        let numbers = |w: &Written| matches!(w, Written::Numbers { dots: false, .. });
        let some_are_days = cells.iter().any(|cell| cell.form == Form::Day);
        let place = letters(column);
        let what = if some_are_days && written.iter().any(numbers) {
            format!(
                "column {place} mixes date cells with dates stored as text, so the spreadsheet application may have swapped day and \
                 month in the date cells. Check all of these dates against the original requests. In the dates stored as text, does the \
                 day or the month come \
                 first?"
            )
        } else {
            self.dates = dates::order(&written, self.today);
            let unclear = rows.iter().find(|row| {
                let written = row.cell(column).and_then(|cell| self.days.get(&cell.text));
                written.is_some_and(numbers)
            });
            let (None, Some(row)) = (self.dates, unclear) else {
                return;
            };
            format!(
                "the dates in column {place} are ambiguous, for example in row {}. Does the day or the month come first?",
                row.number
            )
        };
        let orders = [DateOrder::DayFirst, DateOrder::MonthFirst].map(DateOrder::word);
        doubts.push(Doubt::new(what, "dates", orders));
    }

    /// Reports an ambiguity if there is no request type column, or none of its values is
    /// recognized.
    pub(crate) fn look_at_kinds(&self, rows: &[&Row], doubts: &mut Vec<Doubt>) {
        if self.settings.kind.is_some() {
            return;
        }
        let kinds =
            [PrivacyRequestKind::Deletion, PrivacyRequestKind::Access, PrivacyRequestKind::Correction, PrivacyRequestKind::OptOut].map(|k| k.to_string());
        // One type for all rows is not offered if a column may hold the types: it could turn access requests into deletions.
        let question = |what: &str| match kind_columns(rows, self.columns).as_slice() {
            [] => Doubt::new(what, "kind", kinds.clone()),
            candidates => Doubt {
                what: format!("{what}{}", list_candidates(candidates)),
                settled_by: column_choices(candidates, "kind"),
            },
        };
        let Some(column) = self.column(&Meaning::Kind) else {
            if self.settled {
                doubts.push(question("no column is recognized as the request type"));
            }
            return;
        };
        if !self.kinds.is_empty() && self.kinds.values().all(Vec::is_empty) {
            let what = format!(
                "no value in column {} is recognized as a request type",
                letters(column)
            );
            doubts.push(question(&what));
        }
    }

    /// Reports identifiers that may have lost leading zeros or been decoded incorrectly, and
    /// required identifiers that have no column.
    pub(crate) fn look_at_identifiers(
        &self,
        rows: &[&Row],
        guessed: Option<&str>,
        doubts: &mut Vec<Doubt>,
    ) {
        let mut letters_guessed = BTreeSet::new();
        for column in self.columns {
            let Meaning::Identifier(identifier) = &column.meaning else {
                continue;
            };
            let cells = || rows.iter().filter_map(|row| row.cell(column.at));
            let strange = cells()
                .flat_map(|cell| cell.text.chars())
                .filter(|c| !c.is_ascii() && c.is_alphabetic());
            letters_guessed.extend(strange);
            let is_number = Writing::of(identifier) == Writing::Other;
            let decided = self
                .settings
                .digits
                .iter()
                .any(|(name, _)| name == identifier);
            let texts = cells().map(|cell| cell.text.trim());
            if is_number
                && !decided
                && let Some(width) = perhaps_shortened(texts)
            {
                let what = format!(
                    "most numbers in column {} have {width} digits, but some have fewer. Did the spreadsheet application remove leading \
                     zeros?",
                    column.title()
                );
                let choices = [format!("{identifier}={width}"), format!("{identifier}=any")];
                doubts.push(Doubt::new(what, "digits", choices));
            }
        }
        if let Some(encoding) = guessed.filter(|_| !letters_guessed.is_empty()) {
            let some: String = letters_guessed.into_iter().take(20).collect();
            let what = format!(
                "the file does not declare its encoding. When it is read as {encoding}, the identifiers contain these letters: {some}. \
                 Are they correct?"
            );
            doubts.push(Doubt::new(what, "encoding", [encoding]));
        }
        let missing = self.facts.needs.iter().find_map(|(target, needs)| {
            let has = |name: &str| self.column(&Meaning::Identifier(name.to_owned())).is_some();
            Some((target, needs.missing(has)?.first))
        });
        let anybody = self
            .columns
            .iter()
            .any(|c| matches!(c.meaning, Meaning::Identifier(_)));
        let searches = |row: &&Row| {
            self.row_kinds(row)
                .is_ok_and(|kinds| kinds.iter().any(|kind| !kind.is_manual()))
        };
        let searched = rows.iter().any(searches);
        if let Some((target, name)) = missing.filter(|_| anybody && self.settled && searched) {
            let candidates = identifier_columns(rows, self.columns, &name);
            let what = format!(
                "no column is recognized as {name}, which is required to find data subjects in target {target}"
            );
            doubts.push(Doubt {
                what: what + &list_candidates(&candidates),
                settled_by: column_choices(&candidates, &name),
            });
        }
    }
}
