//! Recognizes the type of a privacy request (deletion, access, correction, opt-out) from the text
//! in a cell of an imported spreadsheet, in many languages.
//!
//! A label counts only as a whole. Any further word can limit or reverse it, as in "Delete credit
//! card" and "Cancel deletion", so the user is asked about every other label.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::LazyLock;

use domicile_rules::deadlines::rules::PrivacyRequestKind;
use unicode_normalization::UnicodeNormalization as _;

use crate::ParsedSpreadsheet;
use crate::column_names::normalize;
use crate::columns::ColumnRole;
use crate::grid::is_invisible;
use crate::opt_out_phrases::OptOutPhrase;
use crate::settings::{Ambiguity, LabelSetting};

/// Limits on the length and number of the labels that the user is asked about at once.
const MAX_UNKNOWN_LABEL_BYTES: usize = 60;
pub(crate) const MAX_UNKNOWN_LABELS: usize = 12;

/// The labels of each request type, separated by commas. [`OptOutPhrase`] reads most opt-outs.
///
/// A label must have no other meaning in any language. "Suppression" is a deletion in French, but
/// an opt-out in English.
const LABELS: [(PrivacyRequestKind, &str); 4] = [
    (
        PrivacyRequestKind::Deletion,
        "deletion, delete, erasure, erase, deletion request, delete request, erasure request, request to delete, request for deletion, \
         request for erasure, right to delete, right to deletion, right to erasure, data deletion, data erasure, data deletion request, \
         delete data, delete my data, delete all data, erase my data, delete personal data, delete personal information, \
         delete my personal data, delete my personal information, account deletion, delete account, delete my account, RTBF, forget me, \
         right to be forgotten, right to erasure (right to be forgotten), \
         Löschung, löschen, Datenlöschung, Kontolöschung, Löschantrag, Löschanfrage, Recht auf Löschung, Recht auf Vergessenwerden, \
         effacement, droit à l'effacement, droit à l'oubli, suppression des données, \
         supresión, derecho de supresión, derecho al olvido, eliminación, borrado, \
         cancellazione dei dati, diritto alla cancellazione, diritto all'oblio, verwijdering, gegevenswissing, recht op vergetelheid, \
         eliminação, apagamento, exclusão de dados, usunięcie danych, sletning, sletting, radering, tietojen poistaminen, \
         削除, 個人情報の削除, 删除, 刪除, 삭제, удаление",
    ),
    (
        PrivacyRequestKind::Access,
        "access, access request, data access, data access request, right of access, right to access, subject access request, \
         data subject access request, SAR, SAR request, DSAR, know, right to know, request to know, info request, information request, \
         request for information, copy of data, copy of my data, portability, data portability, \
         Auskunft, Selbstauskunft, Datenauskunft, Auskunftsersuchen, Recht auf Auskunft, Datenkopie, Datenübertragbarkeit, \
         accès, droit d'accès, portabilité, acceso, derecho de acceso, portabilidad, accesso, acesso, portabilidade, inzage, dostęp, \
         innsyn, indsigt, registerutdrag, 開示, 访问, 查阅, 열람, доступ",
    ),
    (
        PrivacyRequestKind::Correction,
        "correction, correct, correction request, data correction, request to correct, right to correct, rectification, rectify, \
         right to rectification, update data, data update, update my data, \
         Berichtigung, Datenberichtigung, Korrektur, Recht auf Berichtigung, droit de rectification, rectificación, corrección, \
         rettifica, rectificatie, correctie, retificação, correção, rettelse, rättelse, sprostowanie, 訂正, 更正, 정정, исправление",
    ),
    (PrivacyRequestKind::OptOut, "利用停止, 退出"),
];

static KINDS_BY_LABEL: LazyLock<HashMap<String, PrivacyRequestKind>> = LazyLock::new(|| {
    let entries = LABELS
        .iter()
        .flat_map(|(kind, labels)| labels.split(',').map(|label| (label_key(label), *kind)));
    entries.collect()
});

/// Returns the form in which labels are compared: without case, accents, spaces and the punctuation
/// that joins words. Symbols remain, because "Delete?" and "Delete ✗" do not mean "Delete".
pub(crate) fn label_key(text: &str) -> String {
    let is_symbol = |c: &char| {
        !(c.is_alphanumeric()
            || c.is_whitespace()
            || is_invisible(*c)
            || "-_.,'’\"“”()".contains(*c))
    };
    let mut key = normalize(text);
    key.extend(text.nfkc().filter(is_symbol));
    key
}

/// Returns the user's answer for a label, which is empty if its rows are skipped.
fn find_answer(text: &str, answers: &[LabelSetting]) -> Option<Vec<PrivacyRequestKind>> {
    let key = label_key(text);
    let answer = answers.iter().rfind(|a| label_key(&a.label) == key)?;
    Some(answer.kind.into_iter().collect())
}

fn parse_label(text: &str, answers: &[LabelSetting]) -> Option<PrivacyRequestKind> {
    if let Some(kinds) = find_answer(text, answers) {
        return kinds.first().copied();
    }
    let known = KINDS_BY_LABEL.get(&label_key(text)).copied();
    known.or_else(|| {
        OptOutPhrase::parse(text)
            .is_request
            .then_some(PrivacyRequestKind::OptOut)
    })
}

/// Parses a label, or a list of labels such as `Access; Deletion`. The user's `answers` take
/// precedence. Returns `None` if the cell is not recognized, and no types if the user skips it.
#[must_use]
pub fn parse_request_types(
    text: &str,
    answers: &[LabelSetting],
) -> Option<Vec<PrivacyRequestKind>> {
    if let Some(kinds) = find_answer(text, answers) {
        return Some(kinds);
    }
    let mut kinds = BTreeSet::new();
    for part in text.split([';', '|', '+', '\n']) {
        let mut is_negated = false;
        for item in part
            .split([',', '&'])
            .filter(|item| !item.trim().is_empty())
        {
            // In "Do not sell, delete", the negation may extend past the comma.
            match parse_label(item, answers).filter(|_| !is_negated) {
                Some(kind) => kinds.insert(kind),
                // As in "Opt out of sale, sharing and profiling".
                None if OptOutPhrase::parse(part).is_request => {
                    kinds.insert(PrivacyRequestKind::OptOut)
                }
                None => return None,
            };
            is_negated |= OptOutPhrase::parse(item).is_prohibition;
        }
    }
    (!kinds.is_empty()).then(|| kinds.into_iter().collect())
}

/// Returns whether text is a label rather than free text, which may hold personal data.
pub(crate) fn is_label(text: &str) -> bool {
    text.len() <= MAX_UNKNOWN_LABEL_BYTES && !text.contains(['\n', '\r', '@'])
}

/// Returns the question about a label that is not recognized, unless `text` is free text.
pub(crate) fn label_question(text: &str) -> Option<Ambiguity> {
    let choices = ["access", "correction", "opt-out", "deletion", "skip"];
    is_label(text).then(|| {
        let message = format!(
            "which request type does \"{text}\" mean? A deletion erases all of the data subject's data"
        );
        Ambiguity::new(message, "kind", choices.map(|choice| format!("{text}={choice}")))
    })
}

/// Returns each distinct recognized label in the request type column, with its types, for the user
/// to review.
#[must_use]
pub fn recognized_labels(
    spreadsheet: &ParsedSpreadsheet,
    answers: &[LabelSetting],
) -> Vec<(String, Vec<PrivacyRequestKind>)> {
    let mut keys = HashSet::new();
    request_type_cells(spreadsheet)
        .filter(|text| keys.insert(label_key(text)))
        .filter_map(|text| Some((text.to_owned(), parse_request_types(text, answers)?)))
        .filter(|(_, kinds)| !kinds.is_empty())
        .collect()
}

/// Iterates over the non-blank values in the request type column.
fn request_type_cells(spreadsheet: &ParsedSpreadsheet) -> impl Iterator<Item = &str> {
    let mut columns = spreadsheet.columns.iter();
    let column = columns.find(|c| c.role == ColumnRole::RequestType);
    let rows = spreadsheet.grid.rows.iter();
    let data_rows = rows.filter(|row| Some(row.number) > spreadsheet.header);
    let cells = data_rows.filter_map(move |row| row.cell(column?.index));
    cells.map(|cell| cell.text.trim())
}

#[cfg(test)]
mod tests {
    use PrivacyRequestKind::{Access, Correction, Deletion, OptOut};

    use super::*;

    #[test]
    fn recognizes_whole_labels_and_lists_of_them() {
        let cases: [(&str, &[PrivacyRequestKind]); 17] = [
            ("Deletion", &[Deletion]),
            ("ｄｅｌｅｔｉｏｎ", &[Deletion]),
            ("droit à l’effacement", &[Deletion]),
            ("Right to erasure (“right to be forgotten”)", &[Deletion]),
            ("Lo\u{308}schung", &[Deletion]),
            ("個人情報の削除", &[Deletion]),
            ("RTBF", &[Deletion]),
            ("SAR", &[Access]),
            ("Data Portability", &[Access]),
            ("Auskunft", &[Access]),
            ("Rectification", &[Correction]),
            ("Update Data", &[Correction]),
            ("Do not sell", &[OptOut]),
            ("Opt out of sale, sharing and profiling", &[OptOut]),
            ("Access; Deletion", &[Deletion, Access]),
            ("Know, Delete", &[Deletion, Access]),
            ("Do Not Sell; Delete", &[Deletion, OptOut]),
        ];
        for (text, expected) in cases {
            assert_eq!(
                parse_request_types(text, &[]).as_deref(),
                Some(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn does_not_guess() {
        for text in [
            "",
            "Cancel deletion",
            "Stop deletion",
            "Delete phone number",
            "Delete credit card",
            "Delete from marketing",
            "Deletion, postponed",
            "Delete?",
            "Delete ✗",
            "Delete; ✗",
            "Bitte nicht löschen",
            "削除しない",
            "suppression",
            "access and deletion",
            "Access/Deletion",
            "Access, not deletion",
            "Know; Delete; Other",
            "Do not sell, delete",
            "Do not sell, share or delete",
            "Do not unsubscribe",
            "No objection",
            "Cancel opt-out",
            "Marketing",
            "Sarah",
        ] {
            assert_eq!(parse_request_types(text, &[]), None, "{text}");
        }
    }

    #[test]
    fn no_label_is_recognized_with_another_word() {
        for (kind, labels) in LABELS {
            for label in labels.split(',') {
                assert_eq!(parse_request_types(label, &[]), Some(vec![kind]), "{label}");
                for text in [
                    format!("xyz {label}"),
                    format!("{label} xyz"),
                    format!("{label}xyz"),
                ] {
                    assert_eq!(parse_request_types(&text, &[]), None, "{text}");
                }
            }
        }
    }

    #[test]
    fn answer_applies_only_to_its_label() {
        let answers = ["Suppression", "✓"].map(|label| LabelSetting {
            label: label.to_owned(),
            kind: Some(Deletion),
        });
        for text in [" suppression", "✓"] {
            assert_eq!(parse_request_types(text, &answers), Some(vec![Deletion]));
        }
        for text in ["Suppression?", "✗", "-"] {
            assert_eq!(parse_request_types(text, &answers), None, "{text}");
        }
    }
}
