//! Part of the PostgreSQL coverage scan (a periodic check of a database for personal data that the
//! configured erasure rules miss). Reports triggers that would fail under the database role of the
//! worker that erases, skip deletions, or copy personal data to tables that no rule covers.

use std::collections::HashSet;

use super::report::{CoveredTables, ReportBuilder};
use super::snapshot::{CatalogSnapshot, Trigger};
use crate::function_source::{
    FunctionDefinition, TableAccess, TableOperation, scan_source, table_accesses,
    writes_to_unknown_table,
};
use crate::postgresql::finding_kinds as kinds;
use crate::postgresql::statements::quote_ident;
use domicile_requests::model::{Finding, Severity};

/// The trigger function of the `lo` extension, which removes the large object that a column refers
/// to.
const LO_MANAGE_FUNCTION: &str = "lo_manage";

/// Adds the findings about triggers to `report`.
pub fn check(snapshot: &CatalogSnapshot, covered: &CoveredTables<'_>, report: &mut ReportBuilder) {
    let trigger_key = |t: &Trigger| (t.name.clone(), t.function);
    let parent_triggers = snapshot
        .triggers
        .iter()
        .filter(|t| !covered.is_partition(t.table));
    let parent_triggers: HashSet<(String, u32)> = parent_triggers.map(trigger_key).collect();
    // Partitions inherit their parent's triggers, which are reported only once.
    let is_inherited =
        |t: &&Trigger| covered.is_partition(t.table) && parent_triggers.contains(&trigger_key(t));
    for trigger in snapshot.triggers.iter().filter(|t| !is_inherited(t)) {
        let fires = (trigger.fires_on_delete() && covered.deletes_from(trigger.table))
            || (trigger.fires_on_update()
                && covered.clearing_rules(trigger.table).next().is_some());
        let Some(function) = snapshot
            .functions
            .iter()
            .find(|f| f.oid == trigger.function)
        else {
            continue;
        };
        for access in table_accesses(
            trigger.function,
            &snapshot.functions,
            &snapshot.referenced_tables,
            &snapshot.search_path,
        ) {
            if fires {
                check_access(trigger, &access, report);
            }
            check_destination(trigger, &access, covered, report);
        }
        let (name, table) = (&trigger.name, &trigger.table_name);
        if fires && function.name == LO_MANAGE_FUNCTION && !function.definer {
            report.add_message(
                Severity::Blocking,
                kinds::FAILING_TRIGGERS,
                format!(
                    "trigger {name} on {table} removes large objects, which only their owner can do: run {}",
                    security_definer_sql(function)
                ),
            );
        }
        let references = scan_source(&function.source);
        if trigger.is_before()
            && trigger.is_row_level()
            && trigger.fires_on_delete()
            && fires
            && references.returns_null
        {
            report.add_omission(
                "triggers that keep rows",
                &format!("rows kept by trigger {name} of {table}"),
                format!(
                    "trigger {name} on {table} may prevent rows from being deleted, because its function can return NULL: change the \
                     function to return OLD for the worker's role"
                ),
            );
        }
        if references.has_dynamic_table
            || writes_to_unknown_table(trigger.function, &snapshot.functions)
        {
            let detail = format!(
                "trigger {name} on {table} writes to tables whose names are built dynamically, so the coverage scan cannot identify \
                 them: add rules for those that hold personal data"
            );
            let finding = Finding::new(Severity::Omission, detail)
                .with_object(format!("tables filled by trigger {name} of {table}"));
            report.add("triggers that write to other tables", finding);
        }
    }
}

fn qualified_name(function: &FunctionDefinition) -> String {
    format!(
        "{}.{}",
        quote_ident(&function.schema),
        quote_ident(&function.name)
    )
}

/// Returns the statement that makes a function run with its owner's privileges.
fn security_definer_sql(function: &FunctionDefinition) -> String {
    format!(
        "ALTER FUNCTION {} SECURITY DEFINER",
        qualified_name(function)
    )
}

/// Reports a missing privilege or search path entry, which would fail every erasure that fires the
/// trigger.
fn check_access(trigger: &Trigger, access: &TableAccess<'_>, report: &mut ReportBuilder) {
    let (name, table) = (&trigger.name, &trigger.table_name);
    let (verb, accessed_table) = (access.operation.verb(), &access.table.full_name);
    if !access.in_search_path && access.operation != TableOperation::Select {
        report.add_message(
            Severity::Blocking,
            kinds::FAILING_TRIGGERS,
            format!(
                "trigger {name} on {table} {verb} {accessed_table}, which is not in the search_path of the worker's role: run ALTER FUNCTION {} \
                 SET search_path = {}",
                qualified_name(access.function),
                quote_ident(&access.table.schema)
            ),
        );
    }
    if access.as_worker && !access.operation.is_allowed(access.table) {
        report.add_message(
            Severity::Blocking,
            kinds::FAILING_TRIGGERS,
            format!(
                "trigger {name} on {table} {verb} {accessed_table}, but the worker's role lacks the privilege to do so: run {}",
                security_definer_sql(access.function)
            ),
        );
    }
}

/// Reports a table that the trigger writes to and that no rule covers.
fn check_destination(
    trigger: &Trigger,
    access: &TableAccess<'_>,
    covered: &CoveredTables<'_>,
    report: &mut ReportBuilder,
) {
    let writes = matches!(
        access.operation,
        TableOperation::Insert | TableOperation::Update
    );
    let accessed_table = &access.table.full_name;
    if writes && !covered.contains(access.table.oid) {
        report.add_omission(
            "tables that triggers fill",
            accessed_table,
            format!(
                "trigger {} on {} writes to {accessed_table}, which may hold personal data and is not covered by the rules: add a rule for it, \
                 or change the trigger to omit personal data",
                trigger.name, trigger.table_name
            ),
        );
    }
}
