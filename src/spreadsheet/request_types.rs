//! Recognizes the type of a privacy request (deletion, access, correction, opt-out) from the text
//! in a cell of an imported spreadsheet, in many languages.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use domicile_rules::deadlines::rules::PrivacyRequestKind;
use unicode_normalization::UnicodeNormalization as _;

use crate::ParsedSpreadsheet;
use crate::column_names::normalize;
use crate::columns::ColumnRole;

/// Limits on the length and number of the unrecognized labels that the user is asked to map.
const MAX_UNKNOWN_LABEL_BYTES: usize = 60;
pub(crate) const MAX_UNKNOWN_LABELS: usize = 12;
/// Text with more words is a sentence, not a label. "Right to erasure (right to be forgotten)" has
/// seven.
const MAX_LABEL_WORDS: usize = 8;
/// The maximum number of words per item in a cell that lists several request types.
const MAX_LISTED_WORDS: usize = 4;

/// The stems that identify each request type. A stem matches at the start of a word and may extend
/// over the following words.
///
/// A stem must not also match unrelated text that is common in this column, such as "forgot",
/// "cancellation" or "wissen" (German for "to know").
const STEMS: [(PrivacyRequestKind, &str); 4] = [
    (
        PrivacyRequestKind::Deletion,
        "rtbf delet eras forgetme tobeforgotten losch datenlosch kontolosch entfern vergessenwerden effac droitaloubli supprimer \
         suppressiondesdonnees supres suprim borra elimin cancellazion cancellare oblio verwijder wistgegevens gegevenswissen \
         vergetelheid vergetenteworden exclusao excluir apag esquecim usun skasow slett radera slette poista 削除 删除 刪除 삭제 удал",
    ),
    (
        PrivacyRequestKind::Access,
        "access auskunft selbstauskunft datenauskunft acces accesso inzage dostep innsyn indsigt registerutdrag copyof copyofdata \
         datenkopie kopie righttoknow requesttoknow dsar portabilit portabilid \
         datenubertragbar 開示 访问 查阅 열람 доступ",
    ),
    (
        PrivacyRequestKind::Correction,
        "correct rectif berichtig datenberichtig korrektur korrig rettif corregir correg corrig rettelse sprostow rattelse 訂正 更正 \
         정정 исправ",
    ),
    (
        PrivacyRequestKind::OptOut,
        "optout unsubscribe donotsell dontsell dontshare donotshare nosell widerspr werbewiderspr oppos object bezwaar \
         sprzeciw optar 利用停止 退出",
    ),
];
/// Labels that name a type only as the whole text: "SAR" also begins "Sarah", and "know" occurs in
/// any sentence.
const EXACT_LABELS: [(PrivacyRequestKind, &str); 3] = [
    (PrivacyRequestKind::OptOut, "stopmarketing"),
    (
        PrivacyRequestKind::Access,
        "sar sarrequest know inforequest informationrequest requestforinformation",
    ),
    (
        PrivacyRequestKind::Correction,
        "updatedata dataupdate updatemydata",
    ),
];
/// Negation words. They prevent a match for every request type except opt-out ("Do not sell").
const NEGATIONS: &str = "not no don dont never nicht kein keine keinen nie ne pas non jamais nunca niet geen nao nie ej inte ikke ei не";

/// Stems that limit a deletion to part of the data, as in "Delete from newsletter". The user must
/// map such a label, because a deletion erases everything.
const PARTIAL_SCOPES: &str = "marketing newsletter nieuwsbrief boletin mailing list verteiler diffusion subscri abonn advertis werb \
     publici reclame promo prospection cookie duplicat dublette doublon only partial teilweise except";

/// [`STEMS`] in normalized form, computed once because every row is compared with them.
static NORMALIZED_STEMS: LazyLock<Vec<(PrivacyRequestKind, Vec<String>)>> = LazyLock::new(|| {
    let entries = STEMS.iter();
    entries
        .map(|(kind, stems)| {
            (
                *kind,
                stems.split_ascii_whitespace().map(normalize).collect(),
            )
        })
        .collect()
});

/// Splits text into normalized words.
pub(crate) fn normalized_words(text: &str) -> Vec<String> {
    // Compose first, because some applications store a letter and its accent as separate code
    // points.
    let text: String = text.nfkc().collect();
    let words = text.split(|c: char| !c.is_alphanumeric()).map(normalize);
    words.filter(|word| !word.is_empty()).collect()
}

/// Returns whether a stem is in a script that does not separate words with spaces.
fn is_unspaced(stem: &str) -> bool {
    stem.chars().all(|c| c >= '\u{1100}')
}

/// Parses a single request type. Returns `None` if the text matches no type or several types, or is
/// a sentence.
///
/// `overrides` holds the user's mappings from labels to types, which take precedence.
#[must_use]
pub fn parse_request_type(
    text: &str,
    overrides: &[(String, PrivacyRequestKind)],
) -> Option<PrivacyRequestKind> {
    let normalized = normalize(text);
    if let Some((_, kind)) = overrides
        .iter()
        .find(|(word, _)| normalize(word) == normalized)
    {
        return Some(*kind);
    }
    let is_label = |labels: &str| labels.split(' ').any(|label| label == normalized);
    if let Some((kind, _)) = EXACT_LABELS.iter().find(|(_, labels)| is_label(labels)) {
        return Some(*kind);
    }
    let words = normalized_words(text);
    if words.len() > MAX_LABEL_WORDS {
        return None;
    }
    let suffixes: Vec<String> = (0..words.len())
        .map(|n| words.get(n..).unwrap_or_default().concat())
        .collect();
    let matches_stem = |stem: &String| {
        suffixes.iter().any(|end| end.starts_with(stem))
            || is_unspaced(stem) && normalized.contains(stem)
    };
    let mut matching = NORMALIZED_STEMS
        .iter()
        .filter(|(_, stems)| stems.iter().any(matches_stem));
    let (Some((kind, _)), None) = (matching.next(), matching.next()) else {
        return None;
    };
    // "SAR/Deletion" names two types, although "SAR" is no stem.
    let is_access = |word: &String| matches!(word.as_str(), "sar" | "know");
    if *kind != PrivacyRequestKind::Access && words.iter().any(is_access) {
        return None;
    }
    let limits_scope = |word: &String| PARTIAL_SCOPES.split(' ').any(|stem| word.starts_with(stem));
    if *kind == PrivacyRequestKind::Deletion && words.iter().any(limits_scope) {
        return None;
    }
    let permits_negation =
        *kind == PrivacyRequestKind::OptOut && !normalized.contains("unsubscribe");
    (!is_negated(&words) || permits_negation).then_some(*kind)
}

fn is_negated(words: &[String]) -> bool {
    words
        .iter()
        .any(|word| NEGATIONS.split(' ').any(|negation| negation == word))
}

/// Parses a cell that may list several request types, such as `Access; Deletion`. Returns none if
/// the cell is not recognized.
#[must_use]
pub fn parse_request_types(
    text: &str,
    overrides: &[(String, PrivacyRequestKind)],
) -> Vec<PrivacyRequestKind> {
    // In "Do not sell, share or delete", the negation extends past the comma.
    let commas_separate = !is_negated(&normalized_words(text));
    let is_separator = |c: char| ";|+\n".contains(c) || commas_separate && ",&".contains(c);
    let parts: Vec<&str> = text
        .split(is_separator)
        .filter(|p| !normalize(p).is_empty())
        .collect();
    let is_overridden = overrides
        .iter()
        .any(|(word, _)| normalize(word) == normalize(text));
    if parts.len() > 1 && !is_overridden {
        let listed: Vec<Option<PrivacyRequestKind>> = parts
            .iter()
            .map(|part| parse_request_type(part, overrides))
            .collect();
        let kinds: BTreeSet<PrivacyRequestKind> = listed.iter().flatten().copied().collect();
        // Only short labels form a list. Clauses of a sentence do not.
        if !listed.contains(&None)
            && parts
                .iter()
                .all(|part| normalized_words(part).len() <= MAX_LISTED_WORDS)
        {
            return kinds.into_iter().collect();
        }
        if kinds.len() > 1 {
            return Vec::new();
        }
    }
    parse_request_type(text, overrides).into_iter().collect()
}

/// Returns each distinct recognized label in the request type column, with the types that it maps
/// to.
///
/// The user reviews this mapping so that a misinterpreted label cannot cause an erasure.
#[must_use]
pub fn recognized_labels(
    spreadsheet: &ParsedSpreadsheet,
    overrides: &[(String, PrivacyRequestKind)],
) -> Vec<(String, Vec<PrivacyRequestKind>)> {
    let mut labels: Vec<(String, String, Vec<PrivacyRequestKind>)> = Vec::new();
    for text in request_type_cells(spreadsheet) {
        let normalized = normalize(text);
        if labels
            .iter()
            .all(|(_, existing, _)| *existing != normalized)
        {
            let kinds = parse_request_types(text, overrides);
            labels.extend((!kinds.is_empty()).then(|| (text.to_owned(), normalized, kinds)));
        }
    }
    labels
        .into_iter()
        .map(|(text, _, kind)| (text, kind))
        .collect()
}

/// Returns whether text is short enough to be a label rather than a sentence.
pub(crate) fn is_label(text: &str) -> bool {
    text.len() <= MAX_UNKNOWN_LABEL_BYTES && !text.contains(['\n', '\r'])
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

/// Returns the distinct unrecognized labels in the request type column, so that the user can map
/// them to types.
#[must_use]
pub fn unrecognized_labels(
    spreadsheet: &ParsedSpreadsheet,
    overrides: &[(String, PrivacyRequestKind)],
) -> Vec<String> {
    let mut columns = spreadsheet.columns.iter();
    let column = columns.find(|c| c.role == ColumnRole::RequestType);
    let header = column.and_then(|c| c.name.as_deref());
    let header = header.map(normalize).unwrap_or_default();
    let mut labels: Vec<(String, String)> = Vec::new();
    for text in request_type_cells(spreadsheet) {
        let normalized = normalize(text);
        let is_known = normalized.is_empty()
            || normalized == header
            || labels.iter().any(|(_, existing)| *existing == normalized)
            || !parse_request_types(text, overrides).is_empty();
        if is_label(text) && !is_known {
            labels.push((text.to_owned(), normalized));
        }
        if labels.len() == MAX_UNKNOWN_LABELS {
            break;
        }
    }
    labels.into_iter().map(|(text, _)| text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_types_in_many_languages_without_guessing() {
        for (text, expected) in [
            ("Deletion", Some(PrivacyRequestKind::Deletion)),
            ("Löschung gem. Art. 17", Some(PrivacyRequestKind::Deletion)),
            ("droit à l'effacement", Some(PrivacyRequestKind::Deletion)),
            ("DSAR", Some(PrivacyRequestKind::Access)),
            ("Auskunft", Some(PrivacyRequestKind::Access)),
            ("Rectification", Some(PrivacyRequestKind::Correction)),
            ("Do not sell", Some(PrivacyRequestKind::OptOut)),
            ("ｄｅｌｅｔｉｏｎ", Some(PrivacyRequestKind::Deletion)),
            ("access and deletion", None),
            ("Access / Unsubscribe", None),
            ("Do not unsubscribe", None),
            // "Suppression" means opt-out in English, but deletion in French.
            ("suppression", None),
            ("", None),
            (
                "Right to erasure (\u{201c}right to be forgotten\u{201d})",
                Some(PrivacyRequestKind::Deletion),
            ),
            ("Lo\u{308}schung", Some(PrivacyRequestKind::Deletion)),
            ("個人情報の削除", Some(PrivacyRequestKind::Deletion)),
            (
                "Recht auf Vergessenwerden",
                Some(PrivacyRequestKind::Deletion),
            ),
            // A wrong guess here would erase a data subject who did not request it.
            ("Customer asks what data we hold about him", None),
            ("Customer asks", None),
            ("Delete from marketing", None),
            ("Erase marketing data", None),
            ("Delete from mailing list", None),
            ("Aus dem Newsletter entfernen", None),
            ("Delete duplicate account", None),
            ("User asks to update the address", None),
            ("Möchte wissen, was Sie gespeichert haben", None),
            ("Passwort vergessen", None),
            ("Do not delete my account", None),
            ("Bitte nicht löschen", None),
            ("Cancellation of the subscription", None),
            ("She wants to know whether we ever delete anything", None),
        ] {
            assert_eq!(parse_request_type(text, &[]), expected, "{text}");
        }
        let overrides = [("Suppression".to_owned(), PrivacyRequestKind::Deletion)];
        assert_eq!(
            parse_request_type(" suppression", &overrides),
            Some(PrivacyRequestKind::Deletion)
        );
    }

    #[test]
    fn recognizes_common_labels_and_label_lists() {
        use PrivacyRequestKind::{Access, Correction, Deletion, OptOut};
        let cases: [(&str, &[PrivacyRequestKind]); 19] = [
            ("SAR", &[Access]),
            ("Info Request", &[Access]),
            ("Know", &[Access]),
            ("Portability", &[Access]),
            ("Data Portability", &[Access]),
            ("RTBF", &[Deletion]),
            ("Update Data", &[Correction]),
            ("Access; Deletion", &[Deletion, Access]),
            ("Know, Delete", &[Deletion, Access]),
            ("Do Not Sell; Delete", &[Deletion, OptOut]),
            ("Deletion, Art. 17", &[Deletion]),
            ("Sarah", &[]),
            ("Let me know", &[]),
            ("Access/Deletion", &[]),
            ("SAR/Deletion", &[]),
            ("Know or Delete", &[]),
            ("Access, not deletion", &[]),
            ("Do not sell, share or delete", &[]),
            ("Know; Delete; Other", &[]),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_request_types(text, &[]), expected, "{text}");
        }
    }
}
