//! Reports triggers that would fail under the worker's role, skip deletions, or copy personal data
//! to tables that no rule covers.

use std::collections::HashSet;

use super::report::{Reach, Said};
use super::seen::{TablesSeen, Trigger};
use super::source::{Doing, Function, Use, mentions, uses};
use crate::legacy_text;
use crate::postgresql::finding_kinds as kinds;
use crate::postgresql::statements::quote;
use domicile_ledger::model::Severity;

/// The trigger function of the `lo` extension, which removes the large object that a column refers
/// to.
const LARGE_OBJECTS: &str = "lo_manage";

/// Adds the findings about triggers to `report`.
pub fn check(seen: &TablesSeen, reach: &Reach<'_>, said: &mut Said) {
    let named = |t: &Trigger| (t.name.clone(), t.function);
    let own = seen.triggers.iter().filter(|t| !reach.is_part(t.table));
    let own: HashSet<(String, u32)> = own.map(named).collect();
    // Partitions inherit their parent's triggers, which are reported only once.
    let again = |t: &&Trigger| reach.is_part(t.table) && own.contains(&named(t));
    for trigger in seen.triggers.iter().filter(|t| !again(t)) {
        let fires = (trigger.on_delete() && reach.deletes(trigger.table))
            || (trigger.on_update() && reach.clearing(trigger.table).next().is_some());
        let Some(function) = seen.functions.iter().find(|f| f.oid == trigger.function) else {
            continue;
        };
        for used in uses(trigger.function, &seen.functions, &seen.tables, &seen.path) {
            if fires {
                needs(trigger, &used, said);
            }
            fills(trigger, &used, reach, said);
        }
        let (name, table) = (&trigger.name, &trigger.table_name);
        if fires && function.name == LARGE_OBJECTS && !function.definer {
            said.say(
                Severity::Blocking,
                kinds::TRIGGERS,
                format!(
                    "trigger {name} on {table} removes large objects, which only their owner can do: run {}",
                    definer(function)
                ),
            );
        }
        let text = mentions(&function.source);
        if trigger.before()
            && trigger.of_rows()
            && trigger.on_delete()
            && fires
            && text.returns_null
        {
            said.leave_out(
                "triggers that keep rows",
                &format!("rows kept by trigger {name} of {table}"),
                format!(
                    "trigger {name} on {table} may prevent rows from being deleted, because its function can return NULL: change the \
                     function to return OLD for the worker's role"
                ),
                legacy_text::trigger_skips_deletion(name, table),
            );
        }
        if text.hidden {
            said.leave_out(
                "triggers that write to other tables",
                &format!("tables filled by trigger {name} of {table}"),
                format!(
                    "trigger {name} on {table} writes to tables whose names are built dynamically, so the coverage scan cannot identify \
                     them: add rules for those that hold personal data"
                ),
                legacy_text::trigger_with_dynamic_sql(name, table),
            );
        }
    }
}

fn full_name(function: &Function) -> String {
    format!("{}.{}", quote(&function.schema), quote(&function.name))
}

/// Returns the statement that makes a function run with its owner's privileges.
fn definer(function: &Function) -> String {
    format!("ALTER FUNCTION {} SECURITY DEFINER", full_name(function))
}

/// Reports a missing privilege or search path entry, which would fail every erasure that fires the
/// trigger.
fn needs(trigger: &Trigger, used: &Use<'_>, said: &mut Said) {
    let (name, table) = (&trigger.name, &trigger.table_name);
    let (verb, other) = (used.doing.verb(), &used.table.full_name);
    if !used.in_path && used.doing != Doing::Select {
        said.say(
            Severity::Blocking,
            kinds::TRIGGERS,
            format!(
                "trigger {name} on {table} {verb} {other}, which is not in the search_path of the worker's role: run ALTER FUNCTION {} \
                 SET search_path = {}",
                full_name(used.function),
                quote(&used.table.schema)
            ),
        );
    }
    if used.as_worker && !used.doing.is_allowed(used.table) {
        said.say(
            Severity::Blocking,
            kinds::TRIGGERS,
            format!(
                "trigger {name} on {table} {verb} {other}, but the worker's role lacks the privilege to do so: run {}",
                definer(used.function)
            ),
        );
    }
}

/// Reports a table that the trigger writes to and that no rule covers.
fn fills(trigger: &Trigger, used: &Use<'_>, reach: &Reach<'_>, said: &mut Said) {
    let writes = matches!(used.doing, Doing::Insert | Doing::Update);
    let other = &used.table.full_name;
    if writes && !reach.has(used.table.oid) {
        said.leave_out(
            "tables that triggers fill",
            other,
            format!(
                "trigger {} on {} writes to {other}, which may hold personal data and is not covered by the rules: add a rule for it, \
                 or change the trigger to omit personal data",
                trigger.name, trigger.table_name
            ),
            legacy_text::trigger_destination(&trigger.name, &trigger.table_name, other),
        );
    }
}
