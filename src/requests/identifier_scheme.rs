//! Describes how a workflow uses its identifiers: what they were called before, which spellings its
//! rules treat as equal, and which of them select one data subject. The ledger has only hashes of
//! names and values, so each of these decides what a hash can match. This module is pure.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_targets::{Comparison, ComparisonMode, OptOutRule, RetainRule};
use domicile_shared::target_error::{FailureReason, TargetError};
use uuid::Uuid;

use crate::identifier_variants::{
    canonical_address, code_variants, international_phone_number, is_email_address, normalize,
    phone_variants,
};
use crate::model::Identifiers;
use crate::workflow_file::{Resolution, System, Workflow};

/// Returns whether the name of a column or an identifier suggests a value that never changes.
#[must_use]
pub fn is_id_name(name: &str) -> bool {
    let name = name.trim_end_matches(['_', '-', ' ']);
    name.to_lowercase().ends_with("id")
}

/// Returns whether a value is a phone number in the format of E.164.
fn is_international_number(value: &str) -> bool {
    value.strip_prefix('+').is_some_and(|digits| {
        (8..=15).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// A UUID of another version can be derived from a number that two data subjects have.
fn is_random_uuid(value: &str) -> bool {
    Uuid::try_parse(value).is_ok_and(|uuid| matches!(uuid.get_version_num(), 4 | 7))
}

fn pairing_error(names: &[String]) -> TargetError {
    TargetError::new(
        FailureReason::Identifier,
        format!(
            "the values of {} can combine into the key of another person's account: submit a separate request for each account, \
             with one value for each part of its key",
            names.join(" and ")
        ),
    )
}

#[derive(Clone, Debug, Default)]
pub struct IdentifierScheme {
    /// The current name of each renamed identifier, by its former name.
    pub renames: BTreeMap<String, String>,
    /// The current and the former names.
    pub known_names: Vec<String>,
    /// The comparisons that ignore punctuation, by identifier.
    comparisons: BTreeMap<String, Comparison>,
    /// The IDs that the account lookup yields.
    account_ids: BTreeSet<String>,
    /// The identifiers that a rule compares character by character.
    exact_names: BTreeSet<String>,
    /// The sorted names of each set of identifiers by which a rule selects one data subject.
    pub unique_sets: BTreeSet<Vec<String>>,
    /// The sorted names of each set of identifiers that a rule uses together, also with a join.
    pub(crate) joint_sets: BTreeSet<Vec<String>>,
}

impl IdentifierScheme {
    #[must_use]
    pub fn new(workflow: &Workflow) -> Self {
        let mut scheme = Self {
            known_names: workflow.identifiers.clone(),
            ..Self::from_rules(
                workflow.resolve.as_ref(),
                workflow.targets.iter().map(|target| &target.system),
            )
        };
        for former in &workflow.former_identifiers {
            scheme.known_names.push(former.name.clone());
            let rename = former
                .renamed_to
                .clone()
                .map(|to| (former.name.clone(), to));
            scheme.renames.extend(rename);
        }
        scheme
    }

    /// Returns the scheme without the names of the identifiers.
    #[must_use]
    pub fn from_rules<'a>(
        resolution: Option<&Resolution>,
        systems: impl IntoIterator<Item = &'a System>,
    ) -> Self {
        let mut scheme = Self::default();
        if let Some(resolution) = resolution {
            scheme.add_rule(&resolution.columns, &resolution.compare, true);
            scheme.account_ids.extend(resolution.yields.keys().cloned());
        }
        for system in systems {
            match system {
                // These do not declare how they combine their identifiers.
                System::Webhook(_) | System::Manual(_) => {}
                System::PostgreSql {
                    erase,
                    opt_out,
                    retain,
                    ..
                }
                | System::MySql {
                    erase,
                    opt_out,
                    retain,
                    ..
                } => {
                    let others = opt_out.iter().map(OptOutRule::to_table_rule);
                    let others = others.chain(retain.iter().map(RetainRule::to_table_rule));
                    for rule in erase.iter().chain(&Vec::from_iter(others)) {
                        // In a rule with a join, `where` may name only the tenant.
                        let is_unique = rule.joined_tables().next().is_none();
                        scheme.add_rule(&rule.columns, &rule.compare, is_unique);
                    }
                }
                other => scheme.unique_sets.extend(other.needs()),
            }
        }
        scheme.unique_sets.retain(|set| !set.is_empty());
        scheme.joint_sets.extend(scheme.unique_sets.clone());
        scheme.joint_sets.retain(|set| set.len() > 1);
        scheme
    }

    fn add_rule(
        &mut self,
        columns: &BTreeMap<String, String>,
        compare: &[Comparison],
        is_unique: bool,
    ) {
        let names = Vec::from_iter(BTreeSet::from_iter(columns.values().cloned()));
        if is_unique {
            self.unique_sets.insert(names);
        } else {
            self.joint_sets.insert(names);
        }
        let exact = compare.iter().filter(|c| c.like == ComparisonMode::Exact);
        self.exact_names
            .extend(exact.filter_map(|c| columns.get(&c.column).cloned()));
        for comparison in compare {
            if let Some(name) = columns.get(&comparison.column)
                && matches!(
                    comparison.like,
                    ComparisonMode::Code | ComparisonMode::Telephone
                )
                && self
                    .comparisons
                    .get(name)
                    .is_none_or(|c| c.country_code.is_none())
            {
                self.comparisons.insert(name.clone(), comparison.clone());
            }
        }
    }

    /// Returns an identifier's current name, followed by its former ones.
    pub fn names<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let former = self.renames.iter().filter(move |(_, to)| *to == name);
        std::iter::once(name).chain(former.map(|(from, _)| from.as_str()))
    }

    /// Returns the names under which a value may have been hashed. An email address, an international phone
    /// number and a random UUID mean the same under every name that can hold them. Other equal values under
    /// two names are usually two data subjects.
    #[must_use]
    pub fn names_of_value<'a>(&'a self, name: &'a str, value: &str) -> BTreeSet<&'a str> {
        let mut names: BTreeSet<&str> = self.names(name).collect();
        let others = self.known_names.iter().map(String::as_str);
        // A lookup hashes each combination of the names of a composite key's parts.
        let is_single = |name: &str| {
            let mut composites = self.unique_sets.iter().filter(|set| set.len() > 1);
            !composites.any(|set| set.iter().any(|part| part == name))
        };
        if is_email_address(value) {
            names.extend(
                others.filter(|n| !self.account_ids.contains(*n) && !self.ignores_punctuation(n)),
            );
        } else if is_international_number(value) {
            names.extend(others.filter(|n| !self.account_ids.contains(*n)));
        } else if is_random_uuid(value) && is_single(name) {
            names.extend(others.filter(|n| is_single(n)));
        }
        names
    }

    /// Returns whether rules select data subjects by other identifiers, but never by this one. It may
    /// then belong to many of them, as a tenant ID does.
    #[must_use]
    pub fn is_auxiliary(&self, name: &str) -> bool {
        !self.unique_sets.is_empty() && !self.unique_sets.iter().flatten().any(|n| n == name)
    }

    /// Returns whether an identifier has values that could form another person's key with the values of
    /// a second one. An email address is the data subject's in any combination.
    fn has_several_values(&self, identifiers: &Identifiers, name: &str) -> bool {
        let values = identifiers.values(name);
        let others = values.iter().filter(|value| !is_email_address(value));
        let forms = others.map(|v| self.canonical(name, v).unwrap_or_else(|| normalize(v)));
        values.len() > 1 && forms.collect::<BTreeSet<_>>().len() > 1
    }

    /// Returns the identifiers with several values that a rule combines with an ID that the lookup has
    /// yet to add. That ID belongs with only one of the values.
    pub(crate) fn unpaired_names(&self, identifiers: &Identifiers) -> BTreeSet<&String> {
        let is_added = |name: &String| self.account_ids.contains(name) && !identifiers.has(name);
        let sets = self
            .joint_sets
            .iter()
            .filter(|set| set.iter().any(is_added));
        sets.flatten()
            .filter(|name| self.has_several_values(identifiers, name))
            .collect()
    }

    /// Fails if the values do not show which of them belong together. A rule searches for every
    /// combination, so (shop 1, customer 7) and (shop 2, customer 9) would also select (1, 9) and (2, 7).
    pub fn check_pairing(&self, identifiers: &Identifiers) -> Result<(), TargetError> {
        let is_ambiguous = |set: &&Vec<String>| {
            let several = set
                .iter()
                .filter(|name| self.has_several_values(identifiers, name));
            several.count() > 1
        };
        let ambiguous = self.joint_sets.iter().find(is_ambiguous);
        ambiguous.map_or(Ok(()), |set| Err(pairing_error(set)))
    }

    /// Like [`Self::check_pairing`], for a request to which a lookup will add an account's IDs.
    pub fn check_pairing_before_lookup(
        &self,
        identifiers: &Identifiers,
    ) -> Result<(), TargetError> {
        match self.unpaired_names(identifiers).pop_first() {
            Some(name) => Err(pairing_error(std::slice::from_ref(name))),
            None => self.check_pairing(identifiers),
        }
    }

    /// Returns whether a rule compares an identifier as a code or a phone number.
    #[must_use]
    pub fn ignores_punctuation(&self, name: &str) -> bool {
        self.comparisons.contains_key(name)
    }

    /// Returns the one form of all spellings that the rules match, if it differs from the
    /// [normalized](normalize) value.
    #[must_use]
    pub fn canonical(&self, name: &str, value: &str) -> Option<String> {
        let normalized = normalize(value);
        let canonical = match self.comparisons.get(name) {
            Some(comparison) if comparison.like == ComparisonMode::Telephone => {
                let country = comparison.country_code.as_deref();
                match international_phone_number(value, country) {
                    Some(number) => format!("+{number}"),
                    None => phone_variants(value, country).into_iter().next()?,
                }
            }
            Some(_) => normalize(code_variants(value).first()?),
            // Numbers and UUIDs are compared by value.
            None => match normalized.parse::<i64>() {
                Ok(number) if !normalized.starts_with('+') => number.to_string(),
                _ => Uuid::try_parse(&normalized).ok()?.to_string(),
            },
        };
        (canonical != normalized).then_some(canonical)
    }

    /// Returns what all requests have in common that select the same data. Only addresses are respelled,
    /// because other values can be case-sensitive, or be used as written by a target.
    #[must_use]
    pub fn canonical_identifiers(&self, identifiers: &Identifiers) -> Identifiers {
        let canonical = identifiers.iter().map(|(name, value)| {
            let address = canonical_address(value).filter(|_| !self.exact_names.contains(name));
            (name, address.unwrap_or_else(|| value.to_owned()))
        });
        canonical.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the normalized form of a value, followed by any canonical one.
    pub fn search_forms(&self, name: &str, value: &str) -> impl Iterator<Item = String> + use<> {
        std::iter::once(normalize(value)).chain(self.canonical(name, value))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn spellings_that_a_rule_matches_have_one_canonical_form() {
        let mut scheme = IdentifierScheme::default();
        let columns = from_value(json!({"p": "phone", "c": "card"})).unwrap();
        let compare = json!([{"column": "p", "like": "Telephone", "countryCode": "49"}, {"column": "c", "like": "Code"}]);
        scheme.add_rule(&columns, &from_value::<Vec<_>>(compare).unwrap(), true);
        let uuid = "0a1b2c3d-0000-4000-8000-00000000000f";
        for (name, spelling, canonical) in [
            ("phone", "0151 234-5678", Some("+491512345678")),
            ("phone", "+49 (0)151 2345678", Some("+491512345678")),
            ("phone", "+49 151 2345678", None),
            ("card", "AB-12 34", Some("ab1234")),
            ("id", "007", Some("7")),
            ("id", "0A1B2C3D00004000800000000000000F", Some(uuid)),
            ("id", "c-14", None),
        ] {
            assert_eq!(
                scheme.canonical(name, spelling).as_deref(),
                canonical,
                "{spelling}"
            );
        }
    }
}
