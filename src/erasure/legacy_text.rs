//! The texts that earlier releases gave to omissions (findings that a part of a database may hold
//! personal data that no erasure rule covers). They must not change, and are never displayed. Each
//! function returns the text for one kind of omission.
//!
//! Users accept an omission by listing it in `spec.acceptedOmissions` of their `RightsWorkflow`,
//! and can name it there by its whole text. Changing a single character here would void such an
//! acceptance and keep privacy requests open. New kinds of omissions need no entry. See
//! [`domicile_requests::model::Finding::legacy_detail`].

/// How many omissions of one kind earlier releases listed before they counted the rest.
pub const MAX_LISTED_PER_KIND: usize = 500;

/// Returns the summary for a kind that has `total` omissions.
pub fn overflow(kind: &str, total: usize) -> String {
    let more = total.saturating_sub(MAX_LISTED_PER_KIND);
    format!("{more} more {kind} like these")
}

pub fn polymorphic_column(table: &str, column: &str, kind: &str) -> String {
    format!(
        "the rule of {table} leaves out which kind of thing {column} has the number of, so that the rows of others with the same number \
         go, too, such as a product's: add only: {{{kind}: …}} with what {kind} is where it is a person"
    )
}

pub fn unlinked_rows(
    child: &str,
    parent: &str,
    key: &str,
    columns: &[String],
    parent_has_rule: bool,
) -> String {
    let tables = if parent_has_rule {
        child.to_owned()
    } else {
        format!("{parent} and {child}")
    };
    let remedy = match columns {
        [column] => format!(
            "list {tables}; if no column of {child} holds an identifier, with follow: {{{column}: {parent}}}; if its rows are other \
             people's, with that and clearColumns: [{column}], or they would be deleted"
        ),
        _ => format!("list {child}"),
    };
    format!(
        "rows of {child} stay when those of {parent} go, and lose what leads to the person (foreign key {key}): {remedy}"
    )
}

pub fn trigger_skips_deletion(trigger: &str, table: &str) -> String {
    format!(
        "trigger {trigger} of {table} may keep rows that are to be deleted, since its function returns NULL: have it return OLD for the \
         worker's role"
    )
}

pub fn trigger_with_dynamic_sql(trigger: &str, table: &str) -> String {
    format!(
        "trigger {trigger} of {table} writes to tables whose names its function puts together: list those that hold people's data"
    )
}

pub fn trigger_destination(trigger: &str, table: &str, other: &str) -> String {
    format!(
        "trigger {trigger} of {table} fills {other}, which may hold the same people: list it, or have the trigger leave them out"
    )
}

pub fn materialized_view(view: &str, base: &str) -> String {
    format!(
        "materialized view {view} keeps what it read of {base} until somebody refreshes it: list it like a table, so that no erasure \
         ends before"
    )
}

pub fn parent_table(child: &str, parent: &str, is_partition: bool) -> String {
    let relation = if is_partition {
        format!("is a partition of {parent}, of which others")
    } else {
        format!("inherits from {parent}, of which other rows")
    };
    format!("{child} {relation} may be the same people's: list {parent}")
}

pub fn foreign_table(table: &str) -> String {
    format!(
        "{table} is a part of a listed table and lies on another server: nothing is known of copies there; make that server a target of \
         its own"
    )
}

pub fn rewrite_rule(rule: &str, table: &str, other: &str) -> String {
    format!(
        "rule {rule} of {table} names {other}, which may hold the same people: list it, if the rule fills it"
    )
}

pub fn look_alike_table(table: &str, original: &str) -> String {
    format!(
        "{table} has just the columns of {original}, as a copy or a detached partition would: list it, or drop it"
    )
}

pub fn identifier_column(table: &str, column: &str, kind: Option<&str>) -> String {
    let filter = kind.map_or_else(String::new, |kind| {
        format!(
            ", with only: {{{kind}: …}}, since things that aren't people have numbers there, too"
        )
    });
    format!(
        "{table} isn't listed, and its column {column} is named like one by which people are found: list it, if it holds their data{filter}"
    )
}

pub fn database(name: &str) -> String {
    format!(
        "the store has a database {name}, where these rules don't reach: make it a target of its own, by urlFrom, and accept here that \
         people are erased otherwise"
    )
}

pub fn publication(name: &str, tables: &str, publishes_deletes: bool) -> String {
    let keeps = if publishes_deletes {
        "maybe a history"
    } else {
        "isn't told of deleted rows"
    };
    format!(
        "publication {name} sends {tables} elsewhere: whoever subscribes has a copy, and {keeps}: make those systems targets"
    )
}

pub fn subscription(name: &str, table: &str) -> String {
    format!(
        "{table} is filled by subscription {name} from another database, which keeps the rows: make that a target, too"
    )
}

pub fn large_objects(table: &str, column: &str) -> String {
    format!(
        "{table}.{column} may name large objects, which stay when its row goes: remove them by a trigger (extension lo)"
    )
}

pub fn extension(name: &str) -> String {
    format!("extension {name} keeps statements with the values in them: reset it from time to time")
}

pub fn replication_slot(name: &str) -> String {
    format!(
        "nobody reads replication slot {name}, so that the server keeps its log since, with erased rows in it: have it read, or drop it"
    )
}

pub fn prepared_transactions(count: i64) -> String {
    format!(
        "no vacuum removes erased rows while {count} prepared transactions are left open: see pg_prepared_xacts, and commit them or roll \
         them back"
    )
}
