//! Checks a SQL target's data map: each table, surviving column and foreign key is covered by a rule or
//! declared, or else it is an omission. Performs no I/O.
//!
//! - `gaps`: what the rules leave to declare
//! - `declarations`: what the map declares
//! - `summary`: the effect of an erasure on each table

pub mod declarations;
pub mod gaps;
pub mod summary;

use std::collections::BTreeSet;

use self::declarations::{Declarations, has_wildcard};
use self::gaps::{Gap, GapKind, list_gaps, omission_name};
use crate::coverage::{merge_omissions, restricting_key_findings};
use crate::reach::Reach;
use domicile_api::rights_targets::{DataMapEntry, SubjectData};
use domicile_requests::model::{Acceptance, Finding, Severity};

/// The name of the omission for tables that the database user cannot see.
pub const HIDDEN_TABLES: &str = "hidden tables";

/// Revises the `findings` of the connector's own scan, and adds those of the map.
pub fn apply(reach: &Reach<'_>, entries: &[DataMapEntry], findings: &mut Vec<Finding>) {
    let declarations = Declarations::new(reach.schema, entries);
    let (declared, undeclared): (Vec<_>, Vec<_>) = list_gaps(reach)
        .into_iter()
        .filter(|gap| {
            !matches!(gap.kind, GapKind::SuspectColumn)
                || declarations.of_table(gap.table).is_some()
        })
        .partition(|gap| gap.is_declared(&declarations));

    // The map answers the guesses about tables and keys, but not a finding that a rule erases too much.
    let keys = declared
        .iter()
        .filter(|gap| matches!(gap.kind, GapKind::Table | GapKind::ForeignKey(_)));
    let cascading = reach
        .cascades
        .iter()
        .filter_map(|key| reach.tables.get(&key.child));
    let answered = BTreeSet::from_iter(
        keys.map(|gap| gap.name(reach))
            .chain(cascading.map(|table| reach.name(table))),
    );
    let intended = intended_cascades(reach, &declarations);
    findings.retain(|f| {
        f.severity != Severity::Omission
            || !answered.contains(f.name()) && !intended.contains(f.name())
    });
    if reach.schema.is_mysql {
        // No declaration makes the database accept such a deletion.
        let restricting = restricting_key_findings(&reach.graph).into_iter();
        findings.extend(restricting.map(|f| Finding::new(Severity::Blocking, f.detail)));
    }
    findings.extend(reach.schema.missing_grant.iter().map(|grant| {
        let detail = format!(
            "the data map cannot account for tables that the database user cannot see: {grant}"
        );
        Finding {
            blocks_erasure: true,
            ..Finding::new(Severity::Omission, detail).with_object(HIDDEN_TABLES)
        }
    }));
    merge_omissions(
        findings,
        undeclared
            .iter()
            .map(|gap| to_omission(reach, gap, entries)),
    );

    let (kept, others): (Vec<_>, Vec<_>) = declared
        .iter()
        .partition(|gap| matches!(gap.kind, GapKind::KeptColumn));
    let [kept, others] =
        [kept, others].map(|gaps| BTreeSet::from_iter(gaps.iter().map(|gap| gap.name(reach))));
    let exported = &kept - &others;
    let mut stated = Vec::from_iter(
        entries
            .iter()
            .filter(|entry| entry.subject_data != SubjectData::None || has_wildcard(entry)),
    );
    stated.sort_by_key(|entry| entry.subject_data == SubjectData::None);
    merge_omissions(
        findings,
        stated
            .into_iter()
            .flat_map(|entry| to_statements(entry, &exported)),
    );
}

/// Returns the names of the cascading keys whose rows the map allows an erasure to delete. Only an entry
/// with the key's columns counts, so that one for the table cannot hide a new key.
fn intended_cascades(reach: &Reach<'_>, declarations: &Declarations<'_>) -> BTreeSet<String> {
    let names = reach.cascades.iter().filter_map(|key| {
        let table = reach.tables.get(&key.child)?;
        let is_declared = |column| {
            let entry = declarations.of_column(table, column);
            entry.is_some_and(|entry| entry.subject_data == SubjectData::None)
        };
        let is_intended = key.columns.iter().all(is_declared);
        is_intended.then(|| omission_name(&reach.name(table), key.columns))
    });
    names.collect()
}

fn to_omission(reach: &Reach<'_>, gap: &Gap<'_>, entries: &[DataMapEntry]) -> Finding {
    let columns = match gap.columns {
        [] => String::new(),
        columns => format!(" columns: [{}],", columns.join(", ")),
    };
    let remedy = match entries {
        [] => "The target has no data map yet: draft one with `kubectl domicile discover STORE --update FILE`, or with `--url-env \
               VARIABLE` instead of STORE"
            .to_owned(),
        _ => format!(
            "If it needs no rule, declare it in dataMap, as in {{table: {},{columns} subjectData: None}}",
            reach.name(gap.table)
        ),
    };
    let detail = format!("{}. {remedy}", gap.describe(reach));
    Finding {
        blocks_erasure: gap.blocks_erasure,
        ..Finding::new(Severity::Omission, detail).with_object(gap.name(reach))
    }
}

/// Returns an accepted omission for each place that an entry names, so that the evidence lists it.
fn to_statements(entry: &DataMapEntry, exported: &BTreeSet<String>) -> Vec<Finding> {
    let reason = match entry.subject_data {
        SubjectData::None => "NobodyInIt",
        SubjectData::Retained => "KeptKnowingly",
        SubjectData::ErasedSeparately => "ErasedOtherwise",
        SubjectData::Possible => Acceptance::POSSIBLE_DATA,
    };
    let places = entry
        .columns
        .chunks(1)
        .chain(entry.columns.is_empty().then_some(&[][..]));
    let statements = places.map(|columns| {
        let name = omission_name(&entry.table, columns);
        let detail = format!(
            "the data map declares {name} with subjectData: {:?}",
            entry.subject_data
        );
        Finding {
            declared: Some(Acceptance {
                reason: reason.to_owned(),
                because: entry.because.clone(),
                exported: exported.contains(&name),
            }),
            ..Finding::new(Severity::Omission, detail).with_object(name)
        }
    });
    statements.collect()
}
