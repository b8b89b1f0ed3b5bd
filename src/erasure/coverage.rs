//! Uses the foreign keys of a PostgreSQL or MySQL database to find personal data that the erasure
//! rules miss. Erasure rules are the configured entries that select a data subject's rows in a
//! table. Each gap in them is reported as an *omission*, which the user must cover with a rule or
//! explicitly accept.
//!
//! Reports rows that are linked to a data subject but that an erasure leaves behind: rows that
//! refer to an anonymized row, parent rows that appear to hold personal data, and rows whose owner
//! the rules leave ambiguous. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::cascade_export;
use crate::cascading_deletes::{follow_warnings, shared_cascades};
use crate::polymorphic_columns::normalize_name;
use crate::rule_graph::{
    ForeignKey, OnDelete, RuleGraph, TableRule, columns_to_clear, matches_column,
};
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name;
use domicile_requests::model::{Finding, Severity};

/// Substrings of column names that indicate personal data.
const PERSONAL_COLUMN_SUBSTRINGS: [&str; 18] = [
    "addressline",
    "birth",
    "cardnumber",
    "email",
    "familyname",
    "firstname",
    "fullname",
    "givenname",
    "iban",
    "lastname",
    "mobile",
    "passport",
    "phone",
    "postalcode",
    "postcode",
    "street",
    "surname",
    "zipcode",
];
/// Column names that indicate personal data only as a whole.
const PERSONAL_COLUMN_NAMES: [&str; 5] = ["address", "address1", "dob", "ssn", "zip"];
/// Suffixes of table names that indicate personal data.
const PERSONAL_TABLE_SUFFIXES: [&str; 7] = [
    "address",
    "addresses",
    "contact",
    "contacts",
    "people",
    "person",
    "persons",
];

/// Column names by table ID.
pub type ColumnsByTable = BTreeMap<u32, Vec<String>>;

/// Returns the tables that the data subject's rows refer to, except those that a rule erases from.
/// [`findings`] needs the columns of these tables.
#[must_use]
pub fn unlisted_parents(graph: &RuleGraph<'_>) -> BTreeSet<u32> {
    let erased = erased_tables(graph);
    let keys = erased.iter().flat_map(|table| graph.outgoing(*table));
    keys.map(|key| key.parent)
        .filter(|parent| !erased.contains(parent))
        .collect()
}

/// Returns the tables in which an erasure deletes or anonymizes the data subject's own rows.
pub(crate) fn erased_tables(graph: &RuleGraph<'_>) -> BTreeSet<u32> {
    let listed = graph.rules.iter().map(|listed| listed.table);
    let cascading = graph.cascades().into_iter().map(|key| key.child);
    listed
        .filter(|table| graph.has_own_rows(*table))
        .chain(cascading)
        .collect()
}

/// Returns the omissions, at most one for each table or foreign key, followed by advice on
/// cascades. `columns` holds the columns of the tables that `unlisted_parents` returns.
#[must_use]
pub fn findings(graph: &RuleGraph<'_>, columns: &ColumnsByTable) -> Vec<Finding> {
    let erased = erased_tables(graph);
    let children = erased.iter().flat_map(|table| graph.incoming(*table));
    let parents = erased.iter().flat_map(|table| graph.outgoing(*table));
    let children = children.filter_map(|key| {
        Some(Finding {
            blocks_erasure: erasure_unlinks(graph, key),
            ..uncovered_child(graph, key)?
        })
    });
    // A parent row is found only through the data subject's row, which the erasure deletes or
    // anonymizes.
    let parents = parents.filter_map(|key| {
        Some(Finding {
            blocks_erasure: true,
            ..uncovered_parent(graph, key, &erased, columns)?
        })
    });
    let references =
        (0..graph.rules.len()).filter_map(|index| ambiguous_reference(graph, index, &erased));
    let mut findings = Vec::new();
    // Of two omissions about one key, the first keeps its text.
    merge_omissions(&mut findings, shared_cascades(graph, &erased));
    merge_omissions(&mut findings, children.chain(parents).chain(references));
    let advice = cascade_advice(graph).into_iter();
    findings.extend(advice.map(|detail| Finding::new(Severity::Advice, detail)));
    findings
}

/// Adds omissions to `findings`. One about an object that is already reported only makes the earlier one
/// block what it does.
pub fn merge_omissions(findings: &mut Vec<Finding>, omissions: impl IntoIterator<Item = Finding>) {
    let named = findings
        .iter()
        .enumerate()
        .filter(|(_, f)| f.severity == Severity::Omission);
    let mut positions = BTreeMap::from_iter(named.map(|(index, f)| (f.name().to_owned(), index)));
    for omission in omissions {
        let position = *positions
            .entry(omission.name().to_owned())
            .or_insert(findings.len());
        match findings.get_mut(position) {
            Some(earlier) => earlier.absorb(&omission),
            None => findings.push(omission),
        }
    }
}

/// Returns omissions for the uncovered foreign keys that make the database reject a deletion. Only
/// MySQL needs this function, because the PostgreSQL coverage scan reports these keys itself.
#[must_use]
pub fn restricting_key_findings(graph: &RuleGraph<'_>) -> Vec<Finding> {
    let deleting = graph.rules.iter().filter(|listed| {
        listed.rule.clear_columns.is_empty() && listed.rule.referenced_by.is_empty()
    });
    let cascading = graph.cascades().into_iter().map(|key| key.child);
    let deleted: BTreeSet<u32> = deleting.map(|l| l.table).chain(cascading).collect();
    let keys = deleted.iter().flat_map(|table| graph.incoming(*table));
    let keys = keys.filter(|key| {
        key.constraint.on_delete == OnDelete::Restrict
            && !graph.has_own_rows(key.child)
            && !graph.is_covered(key)
    });
    let findings = keys.map(|key| {
        let (child, parent) = (graph.table_name(key.child), graph.table_name(key.parent));
        let columns = key.columns.join(", ");
        let detail = format!(
            "an erasure from {parent} fails while rows of {child} refer to the data subject's row by {columns}: {}",
            follow_remedy(graph, key)
        );
        omission(omission_name(graph, key), detail)
    });
    findings.collect()
}

fn omission(object: String, detail: String) -> Finding {
    Finding::new(Severity::Omission, detail).with_object(object)
}

/// Formats the columns of a key as a `follow` or `referencedBy` map that names `table`.
pub(crate) fn format_key_map(key: &ForeignKey<'_>, table: &str) -> String {
    let entries = key
        .columns
        .iter()
        .map(|column| format!("{column}: {table}"));
    format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
}

pub(crate) fn follow_remedy(graph: &RuleGraph<'_>, key: &ForeignKey<'_>) -> String {
    format!(
        "add a rule for {} with follow: {}. If the rows belong to other data subjects, also set clearColumns: [{}]",
        graph.table_name(key.child),
        format_key_map(key, graph.table_name(key.parent)),
        columns_to_clear(key.columns, key.referenced)
    )
}

/// Returns the name under which users accept the omission of a foreign key: the table's name, or
/// `table.column` if a rule lists the table.
fn omission_name(graph: &RuleGraph<'_>, key: &ForeignKey<'_>) -> String {
    let child = graph.table_name(key.child);
    match graph.rules_of(key.child).next() {
        Some(_) => format!("{child}.{}", key.columns.join(",")),
        None => child.to_owned(),
    }
}

/// Returns whether the rows that refer to a data subject's row by `key` can no longer be found
/// after the erasure: the database clears the key, or a rule clears a column by which it found the
/// row.
fn erasure_unlinks(graph: &RuleGraph<'_>, key: &ForeignKey<'_>) -> bool {
    let mut rules = graph.own_rules_of(key.parent).peekable();
    let unlinks_on_delete = matches!(
        key.constraint.on_delete,
        OnDelete::Unlink | OnDelete::Unenforced
    );
    if rules.peek().is_none() {
        return unlinks_on_delete;
    }
    rules.any(|(_, rule)| {
        (rule.clear_columns.is_empty() && unlinks_on_delete)
            || rule.clear_columns.iter().any(|c| matches_column(rule, c))
    })
}

/// Returns an omission if the rules do not account for the rows that refer by `key` to a data
/// subject's row.
pub(crate) fn uncovered_child(graph: &RuleGraph<'_>, key: &ForeignKey<'_>) -> Option<Finding> {
    let (child, parent) = (graph.table_name(key.child), graph.table_name(key.parent));
    let columns = key.columns.join(", ");
    if graph.is_shared_parent(key.parent) {
        let detail = format!(
            "Domicile treats a row of {parent} as shared, and does not erase it, while any row of {child} refers to it by {columns}, \
             even a row of the same data subject. Add a rule for {child}, or accept this omission if the rows of {child} belong to other \
             data subjects"
        );
        return (!graph.has_own_rows(key.child))
            .then(|| omission(omission_name(graph, key), detail));
    }
    let mut rules = graph.own_rules_of(key.parent);
    let anonymized = rules.any(|(_, rule)| !rule.clear_columns.is_empty());
    // Otherwise the database deletes the rows too, or rejects the erasure.
    let is_unenforced = !anonymized && key.constraint.on_delete == OnDelete::Unenforced;
    let rows_remain = anonymized || is_unenforced || key.constraint.on_delete == OnDelete::Unlink;
    // If both tables hold the subject's own rows, such as an order and its address, each table's
    // rules decide what is erased.
    let has_own_rules = graph.has_own_rows(key.child) && !graph.identifies_subjects(key.parent);
    if !rows_remain || has_own_rules || graph.is_covered(key) {
        return None;
    }
    let outcome = match (anonymized, is_unenforced) {
        (true, _) => "anonymized",
        (_, true) => "deleted, because the foreign key is not enforced",
        _ => "deleted",
    };
    let detail = format!(
        "rows of {child} refer to {parent} by {columns}, and are not erased when the data subject's row in {parent} is {outcome}: {}",
        follow_remedy(graph, key)
    );
    Some(omission(omission_name(graph, key), detail))
}

/// Returns an omission if the row that a data subject's row refers to by `key` may hold personal
/// data, and no rule erases it. `erased` is the result of `erased_tables`.
fn uncovered_parent(
    graph: &RuleGraph<'_>,
    key: &ForeignKey<'_>,
    erased: &BTreeSet<u32>,
    columns: &ColumnsByTable,
) -> Option<Finding> {
    let (child, parent) = (graph.table_name(key.child), graph.table_name(key.parent));
    let reference = format!("{child} refers to {parent} by {}", key.columns.join(", "));
    let child_hint = if graph.has_own_rows(key.child) {
        String::new()
    } else {
        format!(". In that case, also add a rule for {child}")
    };
    let remedy = format!(
        "if the referenced rows belong to the data subject, add a rule for {parent} with referencedBy: {}{child_hint}",
        format_key_map(key, child)
    );
    if graph.is_shared_parent(key.parent) {
        let mut rules = graph.rules_of(key.parent);
        let covered =
            graph.is_covered(key) || rules.any(|(_, rule)| graph.is_referenced_by(rule, key));
        let detail = format!("{reference}, and no rule covers that foreign key: {remedy}");
        return (!covered).then(|| omission(omission_name(graph, key), detail));
    }
    if erased.contains(&key.parent) {
        return None;
    }
    let indication =
        personal_data_indicator(parent, columns.get(&key.parent).map_or(&[], Vec::as_slice))?;
    let detail = format!(
        "{reference}. No rule covers {parent}, although {indication} suggests personal data: {remedy}"
    );
    Some(omission(parent.to_owned(), detail))
}

/// Returns an omission if it is unclear whose rows a `where` rule finds.
///
/// This concerns rules that [count as clearing a reference](RuleGraph::clears_reference) in other
/// people's rows. The rows could instead be the data subject's own. There is no omission if another
/// rule, or a cascade, links the table's rows to their owner. A rule that finds guest orders by
/// email address is not such a link.
fn ambiguous_reference(
    graph: &RuleGraph<'_>,
    index: usize,
    erased: &BTreeSet<u32>,
) -> Option<Finding> {
    let &TableRule { rule, table } = graph.rules.get(index)?;
    if rule.columns.is_empty() || !graph.clears_reference(index) {
        return None;
    }
    let finds_owner = |(_, other): (usize, &TableErasure)| {
        let mut identifiers = rule
            .clear_columns
            .iter()
            .filter_map(|c| rule.columns.get(c));
        let mut keys = graph.outgoing(table).iter();
        identifiers.any(|name| other.columns.values().any(|other_name| other_name == name))
            || keys.any(|key| {
                key.parent != table
                    && graph.covers_key(other, key)
                    && graph.leads_to_subjects(key.parent)
            })
    };
    let only_cascades = erased.contains(&table) && !graph.has_own_rows(table);
    if only_cascades || graph.own_rules_of(table).any(finds_owner) {
        return None;
    }
    let (name, columns) = (graph.table_name(table), rule.clear_columns.join(","));
    let detail = format!(
        "a rule for {name} clears only {columns}, so Domicile assumes that the matched rows belong to other data subjects. Rules with \
         `follow` skip these rows, and exports omit their other columns. If they are the data subject's own rows, add a personal data \
         column of {name} to that rule's clearColumns. Otherwise, replace the rule's `where` with `follow`, or accept this omission"
    );
    Some(omission(format!("{name}.{columns}"), detail))
}

/// Describes why a table appears to hold personal data. Returns `None` if it does not.
pub(crate) fn personal_data_indicator(table: &str, columns: &[String]) -> Option<String> {
    let is_personal = |column: &&String| {
        let name = normalize_name(column);
        PERSONAL_COLUMN_NAMES.contains(&name.as_str())
            || (!name.ends_with("id")
                && PERSONAL_COLUMN_SUBSTRINGS
                    .iter()
                    .any(|part| name.contains(part)))
    };
    if let Some(column) = columns.iter().find(is_personal) {
        return Some(format!("its column {column}"));
    }
    let name = normalize_name(&table_name::split(table).1);
    let has_personal_name = PERSONAL_TABLE_SUFFIXES
        .iter()
        .any(|suffix| name.ends_with(suffix));
    has_personal_name.then(|| "its name".to_owned())
}

/// Returns advice on rows of other data subjects that a rule deletes, and on cascading tables
/// that an export cannot read.
fn cascade_advice(graph: &RuleGraph<'_>) -> Vec<String> {
    let mut advice = follow_warnings(graph);
    let unreadable = cascade_export::plan_cascade_export(graph)
        .unreadable
        .into_iter();
    advice.extend(unreadable.map(|table| {
        let remedy = graph.grantor.choose_remedy(
            "grant the worker SELECT on that table and on the tables that link it to the data subject",
        );
        format!("exports omit {table}, although an erasure deletes its rows through ON DELETE CASCADE: {remedy}")
    }));
    advice
}
