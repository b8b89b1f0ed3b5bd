//! The account lookup of a workflow without `spec.resolve`. The rules show which requests need one, and at
//! which target. Only the keys show which table has the accounts, so a worker completes the lookup.

use std::collections::BTreeSet;

use domicile_api::rights_targets::{System, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;
use serde::{Deserialize, Serialize};

use crate::identifier_scheme::is_id_name;
use crate::workflow_file::Target;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedLookup {
    /// The SQL target that most likely has the accounts.
    pub target: String,
    /// The identifiers that rules search by, and that can lead to several accounts, or to another one than
    /// the request's ID does.
    pub addresses: BTreeSet<String>,
}

impl DerivedLookup {
    /// Takes each target's name and rules. The result does not depend on their order, which can differ between
    /// the Kubernetes clusters that share a ledger.
    pub fn new<'a, Store: 'a>(
        targets: impl IntoIterator<Item = (&'a str, &'a System<Store>)>,
    ) -> Option<Self> {
        let mut addresses = BTreeSet::new();
        let mut ids = BTreeSet::new();
        let mut searched = Vec::new();
        for (name, system) in targets {
            addresses.extend(system.required());
            let (System::PostgreSql { erase, .. } | System::MySql { erase, .. }) = system else {
                continue;
            };
            let rules = erase.iter().filter(|rule| rule.is_plain_search());
            let rules: Vec<&TableErasure> = rules
                .filter(|rule| SchemaPattern::split(&rule.table).is_none())
                .collect();
            let conditions = rules.iter().flat_map(|rule| &rule.columns);
            ids.extend(
                conditions
                    .filter(|(c, _)| is_id_name(c))
                    .map(|(_, name)| name),
            );
            if !rules.is_empty() {
                searched.push((name, rules));
            }
        }
        addresses.retain(|name| !is_id_name(name) && !ids.contains(name));
        // Of two IDs for one table, such as a number and a UUID, each must confirm the other.
        for (_, rules) in &searched {
            for by_id in rules.iter().filter(|rule| has_id_column(rule)) {
                let others = rules.iter().filter(|other| other.table == by_id.table);
                let names = others.flat_map(|other| other.columns.values());
                let further = names.filter(|name| by_id.columns.values().all(|id| id != *name));
                addresses.extend(further.cloned());
            }
        }
        let rank = |(name, rules): &(&'a str, Vec<&TableErasure>)| {
            let by_id = || rules.iter().filter(|rule| has_id_column(rule));
            let by_address = || {
                let rules = rules.iter();
                rules.filter(|rule| rule.columns.values().any(|n| addresses.contains(n)))
            };
            let has_both = by_id().any(|a| by_address().any(|b| a.table == b.table));
            let lacks = [!has_both, by_id().count() == 0, by_address().count() == 0];
            (lacks, *name)
        };
        let (_, target) = searched.iter().map(rank).min()?;
        (!addresses.is_empty()).then(|| Self {
            target: target.to_owned(),
            addresses,
        })
    }

    #[must_use]
    pub fn for_targets(targets: &[Target]) -> Option<Self> {
        Self::new(targets.iter().map(|t| (t.name.as_str(), &t.system)))
    }
}

/// Returns whether a rule searches by its table's own ID: `id`, or `customer_id` in `customers`.
fn has_id_column(rule: &TableErasure) -> bool {
    let table = domicile_api::table_name::split(&rule.table)
        .1
        .to_lowercase();
    rule.columns.keys().any(|column| {
        let column = column.to_lowercase();
        let entity = column.strip_suffix("id").map(|e| e.trim_end_matches('_'));
        entity.is_some_and(|entity| entity.is_empty() || table.trim_end_matches('s') == entity)
    })
}

/// Names the primary key of an account table that no rule searches by an ID. Such a key identifies an account
/// among the candidates, and in a request whose address another account shares.
#[derive(Clone, Copy)]
pub struct AccountKey<'a> {
    /// In another target, a table of the same name has other people under the same keys.
    pub target: &'a str,
    pub table: &'a str,
}

impl AccountKey<'_> {
    /// Returns the identifier name for one column of the key. Staff see it, and no workflow can declare it.
    #[must_use]
    pub fn name(self, column: &str) -> String {
        format!("{}/{}.{column}", self.target, self.table)
    }

    /// The inverse of [`Self::name`].
    #[must_use]
    pub fn column(self, name: &str) -> Option<&str> {
        name.strip_prefix(&self.name(""))
    }

    #[must_use]
    pub fn is_name(name: &str) -> bool {
        name.split_once('/').is_some_and(|(t, _)| !t.contains(' '))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn derive(targets: &[(&str, Value)]) -> Value {
        let system = |rules: &Value| match rules[0].is_string() {
            true => json!({"type": "Redis", "keys": rules}),
            false => json!({"type": "MySQL", "erase": rules}),
        };
        let systems: Vec<System<()>> = targets
            .iter()
            .map(|(_, rules)| from_value(system(rules)).unwrap())
            .collect();
        let names = targets.iter().map(|(name, _)| *name);
        json!(DerivedLookup::new(names.zip(&systems)))
    }

    #[test]
    fn lookup_is_needed_only_if_rules_search_by_more_than_one_id() {
        let rule = |table, column: &str, name| json!({"table": table, "where": {column: name}});
        let by_id = rule("customer", "id", "number");
        let shop = ("shop", json!([by_id, rule("orders", "owner", "number")]));
        assert_eq!(derive(std::slice::from_ref(&shop)), Value::Null);
        assert_eq!(derive(&[("cache", json!(["cart:{email}"]))]), Value::Null);

        let by_email = json!({"target": "shop", "addresses": ["email"]});
        for other in [
            json!(["cart:{email}"]),
            json!([rule("mail", "to", "email")]),
        ] {
            assert_eq!(derive(&[("other", other), shop.clone()]), by_email);
        }
        let by_uuid = rule("customer", "uuid", "uuid");
        assert_eq!(
            derive(&[("shop", json!([by_id, by_uuid]))])["addresses"],
            json!(["uuid"])
        );
    }
}
