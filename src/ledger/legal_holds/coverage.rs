//! Decides which targets and spellings a new legal hold covers. A hold applies to each request that
//! has any of its identifiers. In doubt it matches, because only an erasure is irreversible.

use std::collections::BTreeSet;

use super::HoldPlacement;
use crate::casework::CaseworkError;
use crate::encryption::Keyring;
use crate::json::encode_bytea;
use domicile_requests::identifier_variants::{fold, normalize, phone_variants};
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::Target;

/// Checks that the hold has an identifier for each rule of its targets, and returns the names of the
/// other targets.
pub(super) fn check_targets<'a>(
    hold: &HoldPlacement,
    targets: &'a [Target],
) -> Result<Vec<&'a str>, CaseworkError> {
    let is_covered = |target: &&Target| {
        hold.targets
            .as_ref()
            .is_none_or(|names| names.contains(&target.name))
    };
    let (covered, excluded): (Vec<_>, Vec<_>) = targets.iter().partition(is_covered);
    if hold
        .targets
        .as_ref()
        .is_some_and(|names| names.is_empty() || names.len() != covered.len())
    {
        let names = Vec::from_iter(targets.iter().map(|target| target.name.as_str())).join(", ");
        return Err(CaseworkError::invalid(
            "targets",
            format!("select one or more of {names}"),
        ));
    }
    let is_unprotected = |names: &Vec<String>| {
        !names.is_empty() && !names.iter().any(|name| hold.identifiers.has(name))
    };
    for target in covered.into_iter().filter(|_| !hold.incomplete) {
        if let Some(names) = target.system.needs().into_iter().find(is_unprotected) {
            let remedy = format!(
                "target {} erases by {}; add that identifier, or mark the hold as incomplete if the data subject has none",
                target.name,
                names.join(" or ")
            );
            return Err(CaseworkError::invalid("identifiers", remedy));
        }
    }
    Ok(excluded
        .into_iter()
        .map(|target| target.name.as_str())
        .collect())
}

/// Returns the identifiers that staff have stated the data subject not to have. They were asked only about
/// those of the covered targets, so a rule that moves to any other must not pass the hold.
pub(super) fn list_waived_names(
    hold: &HoldPlacement,
    targets: &[Target],
    excluded: &[&str],
) -> BTreeSet<String> {
    let covered = targets
        .iter()
        .filter(|target| hold.incomplete && !excluded.contains(&target.name.as_str()));
    covered
        .flat_map(|target| target.system.required())
        .collect()
}

pub(super) fn list_names(identifiers: &Identifiers) -> BTreeSet<&str> {
    identifiers.iter().map(|(name, _)| name).collect()
}

/// Returns `legal_hold.key_parts`, for the keys of which the hold has every part.
pub(super) fn hash_key_parts(
    keyring: &Keyring,
    spellings: &Identifiers,
) -> Option<Vec<Vec<Vec<String>>>> {
    let scheme = keyring.scheme();
    let is_complete = |set: &&Vec<String>| set.iter().all(|name| spellings.has(name));
    let hash_part = |name: &String| {
        let (hashes, _) = keyring.hash_spellings(&spellings.only(|n| n == name));
        Vec::from_iter(hashes.iter().map(encode_bytea))
    };
    let sets = scheme.unique_sets.iter().filter(is_complete);
    let keys = Vec::from_iter(sets.map(|set| Vec::from_iter(set.iter().map(hash_part))));
    keys.iter().any(|parts| parts.len() > 1).then_some(keys)
}

/// Returns the values whose hashes a request for the same data subject can have.
pub(super) fn list_spellings(identifiers: &Identifiers, targets: &[Target]) -> Identifiers {
    let mut spellings = BTreeSet::new();
    for (name, value) in identifiers.iter() {
        let countries = country_codes(name, targets).into_iter();
        let numbers = countries.flat_map(|country| phone_variants(value, Some(country)));
        for variant in numbers.chain([value.to_owned()]) {
            // Gateways of the earliest releases hashed the value as written.
            let forms = fold(&variant)
                .into_iter()
                .chain([normalize(&variant), variant]);
            spellings.extend(forms.map(|form| (name, form)));
        }
    }
    spellings
        .iter()
        .map(|(name, form)| (*name, form.as_str()))
        .collect()
}

/// Returns the country codes with which erasure rules compare an identifier as a phone number.
fn country_codes<'a>(name: &str, targets: &'a [Target]) -> BTreeSet<&'a str> {
    let rules = targets.iter().flat_map(Target::table_rules);
    rules
        .flat_map(|rule| {
            rule.compare
                .iter()
                .filter(|c| rule.columns.get(&c.column).is_some_and(|n| n == name))
        })
        .filter_map(|comparison| comparison.country_code.as_deref())
        .collect()
}
