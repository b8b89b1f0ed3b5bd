//! Reads the purposes of an opt-out from its request type cell.
//!
//! A cell is interpreted only if every word is known, because any other word may name or exclude a
//! purpose.

use std::collections::BTreeSet;

use domicile_api::rights_targets::OptOutPurpose::{
    self, Marketing, Processing, Profiling, Sensitive,
};
use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::column_names::normalize;
use crate::request_types::{is_label, normalized_words, parse_request_type};
use crate::settings::{Ambiguity, ImportSettings};

/// Sale and advertising imply each other. Earlier releases submitted both for such a row, and a
/// repeated import must produce the same request.
const PURPOSE_WORDS: [(&[OptOutPurpose], &str); 5] = [
    (
        &OptOutPurpose::DEFAULT,
        "sale sales sell selling share sharing advertising ads donotsell dontsell nosell donotshare dontshare donotsellorshare \
         verkauf vente venta",
    ),
    (&[Profiling], "profiling profilage profilazione profilering"),
    (&[Sensitive], "sensitive"),
    (
        &[Marketing],
        "marketing newsletter newsletters unsubscribe werbung direktwerbung direktmarketing werbewiderspruch prospection",
    ),
    (
        &[Processing],
        "processing verarbeitung traitement tratamiento trattamento verwerking",
    ),
];
/// An objection has no default purpose: it can concern marketing, profiling or all processing.
const OBJECTION_WORDS: &str =
    "object objection widerspruch opposition oposicion opposizione bezwaar sprzeciw";
const FILLER_WORDS: &str = "opt out optout request right to of from for and or the my personal data information info \
     direct targeted ccpa cpra gegen die a au al la tegen";
/// These may only open a phrase, as in "Do not sell". Elsewhere, a negation excludes a purpose.
const PROHIBITIONS: [&str; 5] = ["stop ", "do not ", "don t ", "dont ", "no "];

/// A cell does not determine the purposes of its opt-out.
#[derive(Debug)]
pub(crate) struct UnclearPurposes {
    named: BTreeSet<OptOutPurpose>,
}

impl UnclearPurposes {
    /// Returns the question for the user, unless `text` is free text, which may hold personal data.
    pub(crate) fn to_ambiguity(&self, text: &str) -> Option<Ambiguity> {
        if !is_label(text) || text.contains('@') {
            return None;
        }
        // Each choice includes what the cell names, so that answering drops no purpose.
        let choices = PURPOSE_WORDS.iter().filter_map(|(added, _)| {
            let named = self.named.iter().filter(|purpose| **purpose != Processing);
            let purposes = named.chain(*added).copied().collect();
            is_valid_combination(&purposes).then(|| format!("{text}={}", join_purposes(&purposes)))
        });
        let message = format!(
            "which uses of the data must stop for the request type \"{text}\"? An objection to all processing needs a row of its own"
        );
        Some(Ambiguity::new(
            message,
            "purposes",
            BTreeSet::from_iter(choices),
        ))
    }
}

/// Formats purposes in the syntax of the `purposes` setting.
pub fn join_purposes<'p>(purposes: impl IntoIterator<Item = &'p OptOutPurpose>) -> String {
    Vec::from_iter(purposes.into_iter().map(|purpose| purpose.as_str())).join(",")
}

/// The gateway accepts `processing` only by itself.
pub(crate) fn is_valid_combination(purposes: &BTreeSet<OptOutPurpose>) -> bool {
    purposes.len() == 1 || !purposes.contains(&Processing)
}

/// Returns the sorted purposes of an opt-out whose request type cell holds `text`.
pub(crate) fn parse_purposes(
    text: &str,
    settings: &ImportSettings,
) -> Result<Vec<OptOutPurpose>, UnclearPurposes> {
    let find_setting = |label: Option<String>| {
        let mut entries = settings.purposes.iter();
        let entry = entries.rfind(|entry| entry.label.as_deref().map(normalize) == label);
        entry.map(|entry| entry.purposes.clone())
    };
    if let Some(purposes) = find_setting(Some(normalize(text))) {
        return Ok(purposes);
    }
    let items = text.split([';', '|', '+', '\n', ',', '&']).filter(|item| {
        let is_other_request = settings.kind.is_none()
            && parse_request_type(item, &settings.kind_labels)
                .is_some_and(|kind| kind != PrivacyRequestKind::OptOut);
        !is_other_request && !normalize(item).is_empty()
    });
    let items = Vec::from_iter(items.map(parse_item));
    let named: BTreeSet<_> = items.iter().flat_map(|(named, _)| named).copied().collect();
    let is_clear = items.iter().all(|(_, is_clear)| *is_clear);
    if named.is_empty() {
        let default = is_clear.then(|| OptOutPurpose::DEFAULT.to_vec());
        return find_setting(None)
            .or(default)
            .ok_or(UnclearPurposes { named });
    }
    // "Opt-out; Marketing" may be one opt-out or two.
    let all_name_purposes = items.iter().all(|(named, _)| !named.is_empty());
    if is_clear && all_name_purposes && is_valid_combination(&named) {
        Ok(Vec::from_iter(named))
    } else {
        Err(UnclearPurposes { named })
    }
}

/// Returns the purposes that one item of a list names, and whether it can have no others.
fn parse_item(item: &str) -> (Vec<OptOutPurpose>, bool) {
    let phrase = normalized_words(item).join(" ");
    let rest = PROHIBITIONS.iter().find_map(|p| phrase.strip_prefix(p));
    let (mut named, mut needs_purpose, mut all_known) = (Vec::new(), rest.is_some(), true);
    for word in rest.unwrap_or(&phrase).split(' ') {
        let is_in = |words: &str| words.split(' ').any(|known| known == word);
        match PURPOSE_WORDS.iter().find(|(_, words)| is_in(words)) {
            Some((purposes, _)) => named.extend_from_slice(purposes),
            None if is_in(OBJECTION_WORDS) => needs_purpose = true,
            None => all_known &= is_in(FILLER_WORDS),
        }
    }
    let lacks_purpose = needs_purpose && named.is_empty();
    (named, all_known && !lacks_purpose)
}
