//! Reads phrases such as "Opt out of sale and profiling", which are too many to list as labels.
//!
//! A phrase is interpreted only if every word is known, because any other word may name or exclude
//! a purpose.

use domicile_api::rights_targets::OptOutPurpose::{
    self, Marketing, Processing, Profiling, Sensitive,
};

use crate::column_names::normalized_words;

/// Sale and advertising imply each other. Earlier releases submitted both for such a row, and a
/// repeated import must produce the same request.
pub(crate) const PURPOSE_WORDS: [(&[OptOutPurpose], &str); 5] = [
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
/// The words that ask for an opt-out, besides objections.
const OPT_OUT_WORDS: &str = "optout unsubscribe werbewiderspruch donotsell dontsell nosell donotshare dontshare donotsellorshare";
const FILLER_WORDS: &str = "optout request right to of from for and or the my personal data information info \
     direct targeted ccpa cpra gegen die a au al la tegen";
/// These may only open a phrase, as in "Do not sell". Elsewhere, a negation excludes a purpose.
const PROHIBITIONS: [&str; 5] = ["stop ", "do not ", "don t ", "dont ", "no "];

/// One item of a request type cell, read as an opt-out.
pub(crate) struct OptOutPhrase {
    pub(crate) purposes: Vec<OptOutPurpose>,
    /// Whether the phrase can have no other purposes.
    pub(crate) is_clear: bool,
    /// Whether the phrase asks for an opt-out, which a purpose alone does not.
    pub(crate) is_request: bool,
    /// Whether the phrase opens with a negation.
    pub(crate) is_prohibition: bool,
}

impl OptOutPhrase {
    pub(crate) fn parse(item: &str) -> Self {
        let phrase = normalized_words(item)
            .join(" ")
            .replace("opt out", "optout");
        let rest = PROHIBITIONS.iter().find_map(|p| phrase.strip_prefix(p));
        let is_prohibition = rest.is_some();
        let mut purposes = Vec::new();
        let mut needs_purpose = is_prohibition;
        let mut all_known = true;
        let mut objects = false;
        for word in rest.unwrap_or(&phrase).split(' ') {
            let is_in = |words: &str| words.split(' ').any(|known| known == word);
            objects |= is_in(OBJECTION_WORDS) || is_in(OPT_OUT_WORDS);
            match PURPOSE_WORDS.iter().find(|(_, words)| is_in(words)) {
                Some((named, _)) => purposes.extend_from_slice(named),
                None if is_in(OBJECTION_WORDS) => needs_purpose = true,
                None => all_known &= is_in(FILLER_WORDS),
            }
        }
        // In "Do not unsubscribe", the two negations cancel each other.
        let is_request = if is_prohibition {
            !objects && !purposes.is_empty()
        } else {
            objects
        };
        Self {
            is_clear: all_known && !(needs_purpose && purposes.is_empty()),
            is_request: all_known && is_request,
            is_prohibition,
            purposes,
        }
    }
}
