//! Reports copies of the listed tables' data that an erasure does not reach: materialized views,
//! related and look-alike tables, other databases and servers, large objects, statement statistics
//! and retained WAL.

use std::collections::{BTreeMap, BTreeSet};

use super::others::mixed;
use super::report::{Reach, Said, listing};
use super::seen::{Namesake, TablesSeen};
use crate::kinds::{kind_column, plain};
use crate::legacy_text;
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::model::Severity;

/// A table with fewer columns may have the same columns as another by coincidence.
const COLUMNS_OF_A_TWIN: i64 = 3;
/// Extensions that store statements together with their values.
const HISTORIES: [&str; 3] = ["pg_qualstats", "pg_stat_monitor", "powa"];

/// Adds the findings about data copies to `report`.
pub fn check(seen: &TablesSeen, rules: &[TableErasure], reach: &Reach<'_>, said: &mut Said) {
    for view in seen.views.iter().filter(|v| !reach.has(v.oid)) {
        let name = &view.name;
        said.leave_out(
            "materialized views",
            name,
            format!(
                "materialized view {name} retains data from {} until it is refreshed: add a rule for the view, as for a table, so that \
                 each erasure stays open until the view is refreshed",
                view.base
            ),
            legacy_text::materialized_view(name, &view.base),
        );
    }
    for view in seen.listed.iter().filter(|l| l.kind == "m") {
        said.say(
            Severity::Advice,
            "materialized views that have a rule",
            format!(
                "if a data subject appears in materialized view {}, their erasure is not completed until the view is refreshed: refresh \
                 it frequently",
                view.name
            ),
        );
    }
    parts(seen, said);
    copies(seen, rules, reach, said);
    elsewhere(seen, reach, said);
    server(seen, said);
}

/// Reports unlisted parent tables, foreign partitions, and tables that rewrite rules refer to.
fn parts(seen: &TablesSeen, said: &mut Said) {
    for part in &seen.parents {
        let (child, parent) = (&part.child, &part.parent);
        let why = if part.partition {
            "is a partition of {parent}, whose other partitions"
        } else {
            "inherits from {parent}, whose other rows"
        };
        let why = why.replace("{parent}", parent);
        said.leave_out(
            "parents of tables",
            parent,
            format!(
                "{child} {why} may hold data about the same data subjects: add a rule for {parent}"
            ),
            legacy_text::parent_table(child, parent, part.partition),
        );
    }
    for part in seen.listed.iter().filter(|l| l.kind == "f" && !l.root) {
        said.leave_out(
            "foreign tables",
            &part.name,
            format!(
                "{} is a foreign table that is a partition or child of a table in the rules, and Domicile does not check the remote \
                 server for copies of its data: add that server as a separate target",
                part.name
            ),
            legacy_text::foreign_table(&part.name),
        );
    }
    for rule in &seen.rules {
        for other in &rule.others {
            said.leave_out(
                "tables that rules fill",
                other,
                format!(
                    "rewrite rule {} on {} references {other}, which may hold personal data and is not covered by the erasure rules: \
                     add an erasure rule for {other} if the rewrite rule writes to it",
                    rule.name, rule.table_name
                ),
                legacy_text::rewrite_rule(&rule.name, &rule.table_name, other),
            );
        }
    }
}

/// Reports unlisted tables that have the same columns as a listed one, or a column that is named
/// like an identifier.
fn copies(seen: &TablesSeen, rules: &[TableErasure], reach: &Reach<'_>, said: &mut Said) {
    for twin in seen.alike.twins.iter().filter(|t| !reach.has(t.oid)) {
        let (name, of) = (&twin.name, &twin.of);
        if twin.columns >= COLUMNS_OF_A_TWIN || name.starts_with(of.as_str()) {
            said.leave_out(
                "tables with the columns of listed ones",
                name,
                format!(
                    "{name} has exactly the same columns as {of}, so it may be a copy or a detached partition: add a rule for it, or \
                     drop it"
                ),
                legacy_text::look_alike_table(name, of),
            );
        }
    }
    let mixed: BTreeSet<String> = mixed(seen, rules).iter().map(|m| plain(m.column)).collect();
    for namesake in seen.alike.namesakes.iter().filter(|n| !reach.has(n.oid)) {
        let name = &namesake.name;
        let Some((column, kind)) = telling_column(namesake, &mixed) else {
            continue;
        };
        let how = kind.map_or_else(String::new, |kind| {
            format!(". Include only: {{{kind}: …}} in the rule, because the column also holds the IDs of other entity types")
        });
        said.leave_out(
            "tables with a column that may identify people",
            name,
            format!(
                "{name} is not covered by the rules, and its column {column} is named like an identifier: add a rule for the table if it \
                 holds personal data{how}"
            ),
            legacy_text::identifier_column(name, column, kind),
        );
    }
    if seen.alike.hasty {
        said.say(
            Severity::Advice,
            "searches",
            "the search for copies of the tables in the rules timed out, because the database has too many tables: check for copies \
             manually"
                .into(),
        );
    }
}

/// Returns the column that may identify data subjects, with its discriminator if it has one.
/// Columns in `polymorphic` count only if the table has a discriminator for them.
fn telling_column<'n>(
    namesake: &'n Namesake,
    mixed: &BTreeSet<String>,
) -> Option<(&'n str, Option<&'n str>)> {
    let kind = |column: &str| kind_column(column, namesake.columns.iter().map(String::as_str));
    let alike = || namesake.alike.iter().map(String::as_str);
    let own = alike().find(|column| !mixed.contains(&plain(column)));
    let column = own.or_else(|| alike().find(|column| kind(column).is_some()))?;
    Some((column, kind(column)))
}

/// Reports other databases, publications, subscriptions and large objects.
fn elsewhere(seen: &TablesSeen, reach: &Reach<'_>, said: &mut Said) {
    for database in &seen.databases {
        let name = &database.name;
        said.leave_out(
            "databases",
            &format!("database {name}"),
            format!(
                "the store also has database {name}, which these rules do not cover: add it as a separate target with urlFrom, and then \
                 accept this omission for the current target"
            ),
            legacy_text::database(name),
        );
    }
    let mut publications: BTreeMap<&str, (bool, Vec<&str>)> = BTreeMap::new();
    for published in &seen.published {
        let of = publications.entry(&published.publication).or_default();
        of.0 = published.deletes;
        of.1.push(&published.table_name);
    }
    for (publication, (deletes, tables)) in publications {
        let keeps = if deletes {
            "keep a copy and possibly a change history"
        } else {
            "keep a copy and do not receive deletions"
        };
        said.leave_out(
            "publications",
            &format!("publication {publication}"),
            format!(
                "publication {publication} replicates {} to subscribers, which {keeps}: add the subscribers as targets",
                listing(&tables)
            ),
            legacy_text::publication(publication, &listing(&tables), deletes),
        );
    }
    for subscribed in &seen.subscribed {
        said.leave_out(
            "subscriptions",
            &format!("subscription {} of {}", subscribed.subscription, subscribed.table_name),
            format!(
                "{} is replicated by subscription {} from another database, which keeps its own copy of the rows: add that database as \
                 a target",
                subscribed.table_name, subscribed.subscription
            ),
            legacy_text::subscription(&subscribed.subscription, &subscribed.table_name),
        );
    }
    let columns = seen.columns.iter().filter(|c| c.large_object);
    for column in columns.filter(|c| !reach.is_part(c.table)) {
        let removed = |t: &&super::seen::Trigger| {
            let mut arguments = t.arguments.split("\\000");
            t.table == column.table && arguments.any(|a| a == column.name)
        };
        if seen.triggers.iter().find(removed).is_none() {
            said.leave_out(
                "columns with large objects",
                &format!("{}.{}", column.table_name, column.name),
                format!(
                    "{}.{} may reference large objects, which remain when the row is deleted: remove them with a trigger (lo_manage \
                     from the lo extension)",
                    column.table_name, column.name
                ),
                legacy_text::large_objects(&column.table_name, &column.name),
            );
        }
    }
}

/// Reports server state that retains erased data: statement statistics, inactive replication slots
/// and old prepared transactions.
fn server(seen: &TablesSeen, said: &mut Said) {
    let has = |name: &str| seen.extensions.iter().any(|e| e.name == name);
    for name in HISTORIES.into_iter().filter(|name| has(name)) {
        said.leave_out(
            "extensions",
            &format!("extension {name}"),
            format!("extension {name} stores statements with their values, which may include personal data: reset its statistics \
                     regularly"),
            legacy_text::extension(name),
        );
    }
    if has("pg_stat_statements") {
        said.say(
            Severity::Advice,
            "extensions",
            "extension pg_stat_statements may store the values in some statements, which may include personal data: run SELECT \
             pg_stat_statements_reset() regularly"
                .into(),
        );
    }
    for slot in &seen.slots {
        said.leave_out(
            "replication slots",
            &format!("replication slot {}", slot.name),
            format!(
                "replication slot {} is inactive, so the server retains WAL that contains erased rows: resume the slot's consumer, or \
                 drop the slot",
                slot.name
            ),
            legacy_text::replication_slot(&slot.name),
        );
    }
    if seen.prepared > 0 {
        said.leave_out(
            "prepared transactions",
            "prepared transactions",
            format!(
                "VACUUM cannot remove erased rows while prepared transactions remain open ({} older than one hour): find them in \
                 pg_prepared_xacts, and commit them or roll them back",
                seen.prepared
            ),
            legacy_text::prepared_transactions(seen.prepared),
        );
    }
}
