//! Reads the purposes of an opt-out from its request type cell.

use std::collections::BTreeSet;

use domicile_api::rights_targets::OptOutPurpose::{self, Processing};
use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::column_names::normalize;
use crate::opt_out_phrases::{OptOutPhrase, PURPOSE_WORDS};
use crate::request_types::{is_label, parse_request_types};
use crate::settings::{Ambiguity, ImportSettings};

/// A cell does not determine the purposes of its opt-out.
#[derive(Debug)]
pub(crate) struct UnclearPurposes {
    named: BTreeSet<OptOutPurpose>,
}

impl UnclearPurposes {
    /// Returns the question for the user, unless `text` is free text, which may hold personal data.
    pub(crate) fn to_ambiguity(&self, text: &str) -> Option<Ambiguity> {
        if !is_label(text) {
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
        let is_other_request = settings.overriding_kind().is_none()
            && parse_request_types(item, &settings.kind_labels)
                .is_some_and(|kinds| kinds != [PrivacyRequestKind::OptOut]);
        !is_other_request && !normalize(item).is_empty()
    });
    let items: Vec<OptOutPhrase> = items.map(OptOutPhrase::parse).collect();
    let named: BTreeSet<_> = items
        .iter()
        .flat_map(|item| &item.purposes)
        .copied()
        .collect();
    let is_clear = items.iter().all(|item| item.is_clear);
    if named.is_empty() {
        let default = is_clear.then(|| OptOutPurpose::DEFAULT.to_vec());
        return find_setting(None)
            .or(default)
            .ok_or(UnclearPurposes { named });
    }
    // "Opt-out; Marketing" may be one opt-out or two.
    let all_name_purposes = items.iter().all(|item| !item.purposes.is_empty());
    if is_clear && all_name_purposes && is_valid_combination(&named) {
        Ok(Vec::from_iter(named))
    } else {
        Err(UnclearPurposes { named })
    }
}
