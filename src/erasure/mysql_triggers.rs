//! Finds the tables that the triggers of a MySQL database fill. PostgreSQL's coverage scan has its own search.
//! Performs no I/O.

use crate::reach::Reach;
use domicile_api::table_name::split_or;
use domicile_requests::model::{Finding, Severity};

/// Reports the MySQL triggers that may copy the data subject's rows to a table without a rule.
pub fn check_triggers(reach: &Reach<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for table in reach.erased.iter().filter_map(|oid| reach.tables.get(oid)) {
        for trigger in &table.triggers {
            let (name, source) = (&trigger.name, &table.name);
            let Some(destinations) = &trigger.destinations else {
                let detail = format!(
                    "trigger {name} on {source} may write to other tables, but it calls a procedure or the database user cannot read it: \
                     add rules for the tables that it fills, and accept this omission"
                );
                findings.push(omission(
                    format!("tables filled by trigger {name} of {source}"),
                    detail,
                ));
                continue;
            };
            for destination in destinations {
                // The tokenizer lowercases unquoted names.
                let (database, bare_name) = split_or("", destination);
                let mut tables = reach.schema.tables.iter();
                let object = match tables.find(|t| {
                    t.bare_name.eq_ignore_ascii_case(&bare_name)
                        && t.schema.eq_ignore_ascii_case(&database)
                }) {
                    Some(found) if !is_listed(reach, found.oid) => &found.name,
                    None if database != table.schema => destination,
                    _ => continue,
                };
                let detail = format!(
                    "trigger {name} on {source} writes to {object}, which may hold personal data and is not covered by the rules: add a \
                     rule for it, or change the trigger to omit personal data"
                );
                findings.push(omission(object.clone(), detail));
            }
        }
    }
    findings
}

fn omission(object: String, detail: String) -> Finding {
    Finding::new(Severity::Omission, detail).with_object(object)
}

fn is_listed(reach: &Reach<'_>, table: u32) -> bool {
    reach.has_subject_rows(table) || reach.graph.rules_of(table).next().is_some()
}
