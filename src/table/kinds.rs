//! Recognizes request types (deletion, access, correction, opt-out) from cell text in many
//! languages.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use domicile_rules::deadlines::rules::PrivacyRequestKind;
use unicode_normalization::UnicodeNormalization as _;

use crate::Understood;
use crate::columns::Meaning;
use crate::words::plain;

/// Limits on the length and number of the unrecognized labels that the user is asked to map.
const WORD_MAX: usize = 60;
const WORDS_MAX: usize = 12;
/// Text with more words is a sentence, not a label. "Right to erasure (right to be forgotten)" has
/// seven.
const LABEL: usize = 8;
/// The maximum number of words in each request type of a list.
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
        "optout donotsell dontsell dontshare donotshare nosell widerspr werbewiderspr oppos object bezwaar sprzeciw optar 利用停止 退出",
    ),
];
/// Labels that name a type only as the whole text: "SAR" also begins "Sarah", and "know" occurs in any sentence.
const EXACT_LABELS: [(PrivacyRequestKind, &str); 2] = [
    (
        PrivacyRequestKind::Access,
        "sar sarrequest know inforequest informationrequest requestforinformation",
    ),
    (PrivacyRequestKind::Correction, "updatedata dataupdate updatemydata"),
];
/// Negation words. They prevent a match for every request type except opt-out ("Do not sell").
const NOT: &str = "not no don dont never nicht kein keine keinen nie ne pas non jamais nunca niet geen nao nie ej inte ikke ei не";

/// [`STEMS`] in normalized form, computed once because every row is compared with them.
static PLAIN: LazyLock<Vec<(PrivacyRequestKind, Vec<String>)>> = LazyLock::new(|| {
    let all = STEMS.iter();
    all.map(|(kind, stems)| (*kind, stems.split_ascii_whitespace().map(plain).collect()))
        .collect()
});

/// Splits text into normalized words.
fn words(text: &str) -> Vec<String> {
    // Compose first, because some applications store a letter and its accent as separate code
    // points.
    let text: String = text.nfkc().collect();
    let words = text.split(|c: char| !c.is_alphanumeric()).map(plain);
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
pub fn kind(text: &str, own: &[(String, PrivacyRequestKind)]) -> Option<PrivacyRequestKind> {
    let whole = plain(text);
    if let Some((_, kind)) = own.iter().find(|(word, _)| plain(word) == whole) {
        return Some(*kind);
    }
    let is_label = |labels: &str| labels.split(' ').any(|label| label == whole);
    if let Some((kind, _)) = EXACT_LABELS.iter().find(|(_, labels)| is_label(labels)) {
        return Some(*kind);
    }
    let words = words(text);
    if words.len() > LABEL {
        return None;
    }
    let ends: Vec<String> = (0..words.len())
        .map(|n| words.get(n..).unwrap_or_default().concat())
        .collect();
    let says = |stem: &String| {
        ends.iter().any(|end| end.starts_with(stem)) || is_unspaced(stem) && whole.contains(stem)
    };
    let mut found = PLAIN.iter().filter(|(_, stems)| stems.iter().any(says));
    let (Some((kind, _)), None) = (found.next(), found.next()) else {
        return None;
    };
    // "SAR/Deletion" names two types, although "SAR" is no stem.
    let is_access = |word: &String| matches!(word.as_str(), "sar" | "know");
    if *kind != PrivacyRequestKind::Access && words.iter().any(is_access) {
        return None;
    }
    (!is_negated(&words) || *kind == PrivacyRequestKind::OptOut).then_some(*kind)
}

fn is_negated(words: &[String]) -> bool {
    words
        .iter()
        .any(|word| NOT.split(' ').any(|not| not == word))
}

/// Parses a cell that may list several request types, such as `Access; Deletion`. Returns none if
/// the cell is not recognized.
#[must_use]
pub fn parse_kinds(text: &str, own: &[(String, PrivacyRequestKind)]) -> Vec<PrivacyRequestKind> {
    // In "Do not sell, share or delete", the negation extends past the comma.
    let commas_separate = !is_negated(&words(text));
    let is_separator = |c: char| ";|+\n".contains(c) || commas_separate && ",&".contains(c);
    let parts: Vec<&str> = text
        .split(is_separator)
        .filter(|p| !plain(p).is_empty())
        .collect();
    let is_overridden = own.iter().any(|(word, _)| plain(word) == plain(text));
    if parts.len() > 1 && !is_overridden {
        let listed: Vec<Option<PrivacyRequestKind>> = parts.iter().map(|part| kind(part, own)).collect();
        let kinds: BTreeSet<PrivacyRequestKind> = listed.iter().flatten().copied().collect();
        // Only short labels form a list. Clauses of a sentence do not.
        if !listed.contains(&None)
            && parts
                .iter()
                .all(|part| words(part).len() <= MAX_LISTED_WORDS)
        {
            return kinds.into_iter().collect();
        }
        if kinds.len() > 1 {
            return Vec::new();
        }
    }
    kind(text, own).into_iter().collect()
}

/// Returns each distinct recognized label in the request type column, with the types that it maps
/// to.
///
/// The user reviews this mapping so that a misinterpreted label cannot cause an erasure.
#[must_use]
pub fn known(understood: &Understood, own: &[(String, PrivacyRequestKind)]) -> Vec<(String, Vec<PrivacyRequestKind>)> {
    let mut found: Vec<(String, String, Vec<PrivacyRequestKind>)> = Vec::new();
    for text in cells(understood) {
        let same = plain(text);
        if found.iter().all(|(_, known, _)| *known != same) {
            let kinds = parse_kinds(text, own);
            found.extend((!kinds.is_empty()).then(|| (text.to_owned(), same, kinds)));
        }
    }
    found
        .into_iter()
        .map(|(text, _, kind)| (text, kind))
        .collect()
}

/// Iterates over the non-blank values in the request type column.
fn cells(understood: &Understood) -> impl Iterator<Item = &str> {
    let mut columns = understood.columns.iter();
    let column = columns.find(|c| c.meaning == Meaning::Kind);
    let grid = understood.grid.rows.iter();
    let below = grid.filter(|row| Some(row.number) > understood.header);
    let cells = below.filter_map(move |row| row.cell(column?.at));
    cells.map(|cell| cell.text.trim())
}

/// Returns the distinct unrecognized labels in the request type column, so that the user can map
/// them to types.
#[must_use]
pub fn unknown(understood: &Understood, own: &[(String, PrivacyRequestKind)]) -> Vec<String> {
    let mut columns = understood.columns.iter();
    let column = columns.find(|c| c.meaning == Meaning::Kind);
    let header = column.and_then(|c| c.name.as_deref());
    let header = header.map(plain).unwrap_or_default();
    let mut found: Vec<(String, String)> = Vec::new();
    for text in cells(understood) {
        // Longer text is a sentence, not a label.
        let is_word = text.len() <= WORD_MAX && !text.contains(['\n', '\r']);
        let same = plain(text);
        let is_known = same.is_empty()
            || same == header
            || found.iter().any(|(_, known)| *known == same)
            || !parse_kinds(text, own).is_empty();
        if is_word && !is_known {
            found.push((text.to_owned(), same));
        }
        if found.len() == WORDS_MAX {
            break;
        }
    }
    found.into_iter().map(|(text, _)| text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_known_in_any_language_but_never_guessed() {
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
            // "Suppression" means opt-out in English, but deletion in French.
            ("suppression", None),
            ("", None),
            (
                "Right to erasure (\u{201c}right to be forgotten\u{201d})",
                Some(PrivacyRequestKind::Deletion),
            ),
            ("Lo\u{308}schung", Some(PrivacyRequestKind::Deletion)),
            ("個人情報の削除", Some(PrivacyRequestKind::Deletion)),
            ("Recht auf Vergessenwerden", Some(PrivacyRequestKind::Deletion)),
            // A wrong guess here would erase a data subject who did not request it.
            ("Customer asks what data we hold about him", None),
            ("Customer asks", None),
            ("User asks to update the address", None),
            ("Möchte wissen, was Sie gespeichert haben", None),
            ("Passwort vergessen", None),
            ("Do not delete my account", None),
            ("Bitte nicht löschen", None),
            ("Cancellation of the subscription", None),
            ("She wants to know whether we ever delete anything", None),
        ] {
            assert_eq!(kind(text, &[]), expected, "{text}");
        }
        let own = [("Suppression".to_owned(), PrivacyRequestKind::Deletion)];
        assert_eq!(kind(" suppression", &own), Some(PrivacyRequestKind::Deletion));
    }

    #[test]
    fn common_labels_and_lists_of_labels_are_recognized() {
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
            assert_eq!(parse_kinds(text, &[]), expected, "{text}");
        }
    }
}
