//! Determines which identifiers of a data subject, such as an email address, a privacy request must
//! carry so that a target can be searched. A target is a system that holds personal data. Its
//! erasure rules select the subject's data by these identifiers.
//!
//! A table or collection can have several rules, such as one for `email` and one for `customerId`.
//! Rules that differ only in `where` and `compare` are *alternatives*. A request needs all
//! identifiers of at least one of them.
//!
//! Rules that differ in any other field are not alternatives, because they select other rows or
//! erase them differently. A request needs the identifiers for each such rule.

use std::collections::{BTreeMap, BTreeSet};

use super::system::sorted_unique;
use super::{
    CollectionErasure, IndexErasure, OptOutPurpose, OptOutRule, Resolution, RetainRule, System,
    TableErasure,
};
use crate::rights_desk::RequestKind;
use crate::table_name::split_or;

/// The identifiers that a target requires. The default requires none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentifierRequirements {
    groups: Vec<RuleGroup>,
}

/// Rules that are alternatives to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RuleGroup {
    /// The table, collection, index, topic or template. Empty for targets that have none.
    collection: String,
    /// The identifiers of each rule.
    alternatives: BTreeSet<BTreeSet<String>>,
}

/// Identifiers that a request lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingIdentifiers {
    /// Name of one missing identifier, for attributing the error to a form field or column.
    pub first: String,
    /// The missing identifiers as text for messages, such as `customerId and email` or
    /// `customerId or email`.
    pub description: String,
}

impl IdentifierRequirements {
    /// Creates requirements that include every identifier in `names`.
    #[must_use]
    pub fn all_of(names: impl IntoIterator<Item = String>) -> Self {
        let group = RuleGroup {
            collection: String::new(),
            alternatives: [names.into_iter().collect()].into(),
        };
        Self {
            groups: vec![group],
        }
    }

    /// Groups rules with equal keys as alternatives. Each item is a rule's grouping key, collection
    /// and `where` map.
    fn from_keyed_rules<'r, Key: PartialEq>(
        rules: impl Iterator<Item = (Key, &'r String, &'r BTreeMap<String, String>)>,
    ) -> Self {
        let mut groups: Vec<(Key, RuleGroup)> = Vec::new();
        for (key, collection, conditions) in rules {
            let names = conditions.values().cloned().collect();
            if let Some((_, group)) = groups.iter_mut().find(|(group_key, _)| *group_key == key) {
                group.alternatives.insert(names);
                continue;
            }
            let group = RuleGroup {
                collection: collection.clone(),
                alternatives: [names].into(),
            };
            groups.push((key, group));
        }
        Self {
            groups: groups.into_iter().map(|(_, group)| group).collect(),
        }
    }

    fn from_table_rules(rules: &[TableErasure], default_schema: &str) -> Self {
        Self::from_keyed_rules(rules.iter().map(|rule| {
            let normalized = TableErasure {
                table: String::new(),
                columns: BTreeMap::new(),
                compare: Vec::new(),
                clear_columns: sorted_unique(rule.clear_columns.clone()),
                ..rule.clone()
            };
            let key = (split_or(default_schema, &rule.table), normalized);
            (key, &rule.table, &rule.columns)
        }))
    }

    /// Returns the requirements at submission, where the identifiers that `resolution` searches by
    /// can replace those that it yields.
    #[must_use]
    pub fn with_resolution(mut self, resolution: Option<&Resolution>) -> Self {
        let Some(Resolution {
            columns, yields, ..
        }) = resolution
        else {
            return self;
        };
        for group in &mut self.groups {
            for names in group.alternatives.clone() {
                let kept = names.iter().filter(|name| !yields.contains_key(*name));
                let replaced: BTreeSet<String> = kept.chain(columns.values()).cloned().collect();
                if replaced.is_superset(&names) {
                    continue;
                }
                if replaced.is_subset(&names) {
                    group.alternatives.remove(&names);
                }
                group.alternatives.insert(replaced);
            }
        }
        self
    }

    /// Returns the identifiers that a request lacks, or `None` if it can be served. `has` returns
    /// whether the request carries an identifier.
    #[must_use]
    pub fn missing(&self, has: impl Fn(&str) -> bool) -> Option<MissingIdentifiers> {
        let unmet = self.groups.iter().filter_map(|group| {
            let lacking = group.alternatives.iter().map(|names| {
                let names = names.iter().map(String::as_str);
                names.filter(|name| !has(name)).collect::<Vec<&str>>()
            });
            let lacking: BTreeSet<Vec<&str>> = lacking.collect();
            (!lacking.contains(&Vec::new())).then_some(lacking)
        });
        let (mandatory, choices): (Vec<_>, Vec<_>) = unmet.partition(|lacking| lacking.len() == 1);
        // Identifiers without an alternative are reported first, because they may satisfy the other groups as well.
        let mandatory: BTreeSet<&str> = mandatory.into_iter().flatten().flatten().collect();
        let options = if mandatory.is_empty() {
            choices.into_iter().next()?
        } else {
            [Vec::from_iter(mandatory)].into()
        };
        let descriptions: Vec<String> = options.iter().map(|names| names.join(" and ")).collect();
        Some(MissingIdentifiers {
            first: (*options.first()?.first()?).to_owned(),
            description: descriptions.join(" or "),
        })
    }

    /// Returns whether an identifier is mandatory, meaning that no other identifier can replace it.
    #[must_use]
    pub fn requires(&self, name: &str) -> bool {
        self.missing(|other| other != name).is_some()
    }

    /// Returns the identifiers that the rules use and the request lacks, by table, collection,
    /// index, topic or template. The target is not searched by these identifiers.
    #[must_use]
    pub fn unsearched(&self, has: impl Fn(&str) -> bool) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut unsearched: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for group in &self.groups {
            for name in group.alternatives.iter().flatten().filter(|n| !has(n)) {
                let names = unsearched.entry(&group.collection).or_default();
                names.insert(name);
            }
        }
        unsearched
    }
}

impl<Store> System<Store> {
    /// Returns the identifiers that a request of this kind must carry for this target. An opt-out
    /// needs only those of the rules for its `purposes`.
    #[must_use]
    pub fn requirements_for(
        &self,
        kind: RequestKind,
        purposes: &[OptOutPurpose],
    ) -> IdentifierRequirements {
        let opt_out = self.opt_out_rules();
        if !self.handles(kind) {
            IdentifierRequirements::default()
        } else if kind == RequestKind::OptOut && !opt_out.is_empty() {
            let applies = |rule: &&OptOutRule| rule.purposes.iter().any(|p| purposes.contains(p));
            let rules = opt_out.iter().filter(applies);
            self.table_requirements(&Vec::from_iter(rules.map(OptOutRule::to_table_rule)))
        } else {
            self.requirements()
        }
    }

    /// Returns the identifiers that some rules for this SQL database need.
    #[must_use]
    pub fn table_requirements(&self, rules: &[TableErasure]) -> IdentifierRequirements {
        IdentifierRequirements::from_table_rules(rules, self.default_schema())
    }

    /// Returns the identifiers that an erasure or an export needs at this target.
    #[must_use]
    pub fn requirements(&self) -> IdentifierRequirements {
        match self {
            Self::PostgreSql { erase, retain, .. } | Self::MySql { erase, retain, .. } => {
                let retained = Vec::from_iter(retain.iter().map(RetainRule::to_table_rule));
                let mut groups = self.table_requirements(erase).groups;
                groups.extend(self.table_requirements(&retained).groups);
                IdentifierRequirements { groups }
            }
            Self::MongoDb { erase } => {
                IdentifierRequirements::from_keyed_rules(erase.iter().map(|rule| {
                    let key = CollectionErasure {
                        fields: BTreeMap::new(),
                        clear_fields: sorted_unique(rule.clear_fields.clone()),
                        ..rule.clone()
                    };
                    (key, &rule.collection, &rule.fields)
                }))
            }
            Self::OpenSearch { erase } => {
                IdentifierRequirements::from_keyed_rules(erase.iter().map(|rule| {
                    let key = IndexErasure {
                        fields: BTreeMap::new(),
                        ..rule.clone()
                    };
                    (key, &rule.index, &rule.fields)
                }))
            }
            Self::Redis { keys, .. } => self.template_requirements(keys.iter()),
            Self::Nats { subjects, .. } => self.template_requirements(subjects.iter()),
            Self::Kafka(cluster) => {
                let keyed = cluster.topics.iter().filter(|topic| topic.key.is_some());
                self.template_requirements(keyed.map(|topic| &topic.name))
            }
            Self::S3(store) => {
                self.template_requirements(store.prefixes.iter().chain(&store.objects))
            }
            Self::Webhook(_) | Self::Manual(_) => IdentifierRequirements::all_of(self.required()),
        }
    }

    /// Returns a group for each template, because two templates name different keys, so neither
    /// replaces the other. `labels` names them in the order of [`Self::needs`].
    fn template_requirements<'l>(
        &self,
        labels: impl Iterator<Item = &'l String>,
    ) -> IdentifierRequirements {
        let groups = labels.zip(self.needs()).map(|(label, names)| RuleGroup {
            collection: label.clone(),
            alternatives: [BTreeSet::from_iter(names)].into(),
        });
        IdentifierRequirements {
            groups: groups.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn describe_missing(kind: &str, rules: &Value, given: &[&str]) -> Option<String> {
        let system = json!({"type": kind, "erase": rules, "keys": rules});
        let system: System<()> = serde_json::from_value(system).unwrap();
        let missing = system.requirements().missing(|name| given.contains(&name));
        missing.map(|missing| missing.description)
    }

    #[test]
    fn one_alternative_is_enough() {
        for (kind, key) in [
            ("PostgreSQL", "table"),
            ("MySQL", "table"),
            ("MongoDB", "collection"),
            ("OpenSearch", "index"),
        ] {
            let rules = json!([
                {key: "customer", "where": {"id": "id", "site": "site"}},
                {key: "customer", "where": {"email": "email"}},
            ]);
            assert_eq!(describe_missing(kind, &rules, &["email"]), None);
            assert_eq!(describe_missing(kind, &rules, &["id", "site"]), None);
            assert_eq!(
                describe_missing(kind, &rules, &["id"]).unwrap(),
                "email or site"
            );
            assert_eq!(
                describe_missing(kind, &rules, &[]).unwrap(),
                "email or id and site"
            );
        }
        let spelled_differently = json!([
            {"table": "customer", "where": {"id": "id"}, "clearColumns": ["a", "b"]},
            {"table": "public.customer", "where": {"email": "email"}, "clearColumns": ["b", "a"],
             "compare": [{"column": "email", "like": "AnyCase"}]},
        ]);
        assert_eq!(
            describe_missing("PostgreSQL", &spelled_differently, &["id"]),
            None
        );
    }

    #[test]
    fn lookup_identifier_replaces_yielded_one() {
        let resolution = json!({"target": "a", "where": {"e": "email"}, "yields": {"id": "id"}});
        let resolution: Resolution = serde_json::from_value(resolution).unwrap();
        let missing = |names: &[&str], given: &str| {
            let requirements =
                IdentifierRequirements::all_of(names.iter().map(|name| (*name).to_owned()));
            let missing = requirements
                .with_resolution(Some(&resolution))
                .missing(|name| name == given);
            missing.map(|missing| missing.description)
        };
        assert_eq!(missing(&["id"], "email"), None);
        assert_eq!(missing(&["id"], "phone").unwrap(), "email or id");
        assert_eq!(missing(&["id", "email"], "phone").unwrap(), "email");
        assert_eq!(missing(&["phone"], "email").unwrap(), "phone");
    }

    #[test]
    fn rules_for_other_rows_are_not_alternatives() {
        for difference in [
            json!({"table": "orders"}),
            json!({"only": {"kind": "guest"}}),
            json!({"clearColumns": ["email"]}),
            json!({"follow": {"parent": "customer"}}),
        ] {
            let mut other = json!({"table": "customer", "where": {"email": "email"}});
            let fields = other.as_object_mut().unwrap();
            fields.extend(difference.as_object().unwrap().clone());
            let rules = json!([{"table": "customer", "where": {"id": "id"}}, other]);
            assert_eq!(
                describe_missing("PostgreSQL", &rules, &["id"]).unwrap(),
                "email"
            );
            assert_eq!(
                describe_missing("PostgreSQL", &rules, &[]).unwrap(),
                "email and id"
            );
        }
        let keys = json!(["session:{id}", "session:{email}"]);
        assert_eq!(describe_missing("Redis", &keys, &["email"]).unwrap(), "id");
    }
}
