//! Reports a target that searches by an ID without the tenant that another target's rules need beside it.
//! Its worker may not reach that target's schema, so only the rules decide. Performs no I/O.

use std::collections::BTreeMap;

use crate::schema::Column;
use crate::table_name_matching::is_row_id;
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::Finding;
use domicile_requests::workflow_file::{System, Target};

/// Returns the identifier of a rule's own ID, and those that the rule needs beside it.
fn split_key(rule: &TableErasure) -> Option<(&String, Vec<&String>)> {
    let mut columns = rule.columns.iter();
    let (_, id) = columns.find(|(column, _)| is_row_id(column, &rule.table))?;
    // An address confirms an ID, and does not qualify it.
    let is_address = |column: Column| column.is_email() || column.is_phone();
    let others = rule.columns.iter();
    let others = others.filter(|(column, name)| *name != id && !is_address(Column::text(column)));
    Some((id, others.map(|(_, name)| name).collect()))
}

/// Returns the IDs that all of a target's rules for their own table qualify, each with its qualifiers.
fn qualified_ids(target: &Target) -> BTreeMap<&String, Vec<&String>> {
    let rules = target.table_rules().iter();
    let mut ids = BTreeMap::<&String, Vec<&String>>::new();
    for (id, qualifiers) in rules.filter_map(split_key) {
        let common = ids.entry(id).or_insert_with(|| qualifiers.clone());
        common.retain(|name| qualifiers.contains(name));
    }
    ids
}

pub(crate) fn check(target: &Target, all_targets: &[Target]) -> Vec<Finding> {
    let mut rules = target.system.needs();
    if let System::Webhook(_) = target.system {
        // A service receives all of its identifiers together.
        rules = vec![rules.concat()];
    }
    let mut findings = BTreeMap::new();
    for other in all_targets.iter().filter(|t| t.name != target.name) {
        for (id, qualifiers) in qualified_ids(other) {
            let is_ignored = |qualifier: &&String| {
                let mut rules = rules.iter();
                rules.any(|names| names.contains(id) && !names.contains(qualifier))
            };
            let Some(qualifier) = qualifiers.into_iter().find(is_ignored) else {
                continue;
            };
            let detail = format!(
                "a rule searches by {id} without {qualifier}, which target {} needs beside it, so it can select the data of every account \
                 with that value: add {qualifier} to the rule. If the value means only one person here, accept this omission",
                other.name
            );
            findings.insert(id, Finding::overreach(format!("partial key {id}"), detail));
        }
    }
    findings.into_values().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn other_targets_need_the_tenant_of_an_id() {
        let target = |name, system: &Value| -> Target {
            from_value(json!({"name": name, "regions": ["here"], "system": system})).unwrap()
        };
        let keys = |key| json!({"type": "Redis", "keys": [key]});
        let rule = |table, columns| json!({"type": "MySQL", "erase": [{"table": table, "where": columns}]});
        let tenants = rule("users", json!({"id": "userId", "org": "org"}));
        let confirmed = rule("users", json!({"id": "userId", "email": "email"}));
        for (accounts, system, is_blocked) in [
            (&tenants, keys("cart:{userId}"), true),
            (&tenants, rule("event", json!({"user_id": "userId"})), true),
            (&tenants, keys("cart:{org}:{userId}"), false),
            (&tenants, keys("reset:{email}"), false),
            (&confirmed, keys("cart:{userId}"), false),
        ] {
            let findings = check(&target("other", &system), &[target("shop", accounts)]);
            let names: Vec<&str> = findings.iter().map(Finding::name).collect();
            assert_eq!(names == ["partial key userId"], is_blocked, "{system}");
            assert_eq!(findings.iter().any(|f| f.blocks_erasure), is_blocked);
        }
    }
}
