//! Describes each table or other location of a system, for the page and the CSV file alike.

use domicile_api::rights_targets::TopicErasure;
use domicile_ledger::data_map::TargetMap;
use domicile_requests::content_scan::{FindingKind, ScanStatus};
use domicile_requests::data_map::{MappedTable, RemainingData, TableEffect};
use domicile_requests::workflow_file::System;

pub(super) const COLUMNS: [&str; 6] = [
    "Location",
    "On erasure",
    "Found by",
    "Cleared",
    "What remains, and why",
    "Last scan",
];

/// Returns the label of an effect, and its class in the stylesheet.
pub(super) fn effect_label(effect: TableEffect) -> (&'static str, &'static str) {
    match effect {
        TableEffect::Deleted => ("Deleted", "success"),
        TableEffect::Anonymized => ("Anonymized", "info"),
        TableEffect::Unlinked => ("Reference removed", "neutral"),
        TableEffect::Retained => ("Retained", "warning"),
        TableEffect::ErasedSeparately => ("Erased separately", "warning"),
        TableEffect::NotErased => ("May remain", "danger"),
        TableEffect::NoSubjectData => ("No subject data", "neutral"),
        TableEffect::Unmapped => ("Not mapped", "danger"),
    }
}

/// Returns the locations that the rules of a system without tables name.
fn list_locations(system: &System) -> Vec<MappedTable> {
    let location = |name: &str, effect| MappedTable {
        name: name.to_owned(),
        effect,
        identifiers: system.required(),
        ..MappedTable::default()
    };
    let deleted = |name: &String| location(name, TableEffect::Deleted);
    let documents = |name: &str, cleared: Vec<String>| {
        let effect = if cleared.is_empty() {
            TableEffect::Deleted
        } else {
            TableEffect::Anonymized
        };
        MappedTable {
            cleared,
            ..location(name, effect)
        }
    };
    match system {
        System::PostgreSql { .. } | System::MySql { .. } => Vec::new(),
        System::MongoDb { erase } => erase
            .iter()
            .map(|r| {
                documents(
                    &r.collection,
                    r.clear_fields.iter().chain(&r.take_out).cloned().collect(),
                )
            })
            .collect(),
        System::OpenSearch { erase } => erase
            .iter()
            .map(|r| documents(&r.index, Vec::from_iter(r.take_out.clone())))
            .collect(),
        System::Redis { keys: names, .. }
        | System::Nats {
            subjects: names, ..
        } => names.iter().map(deleted).collect(),
        System::S3(store) => store
            .prefixes
            .iter()
            .chain(&store.objects)
            .map(deleted)
            .collect(),
        System::Kafka(cluster) => {
            Vec::from_iter(cluster.topics.iter().map(|topic| match topic.erased_by {
                TopicErasure::Tombstone => deleted(&topic.name),
                TopicErasure::Retention => location(&topic.name, TableEffect::ErasedSeparately),
            }))
        }
        System::Webhook(_) => vec![location(
            "Data that the service erases",
            TableEffect::Deleted,
        )],
        System::Manual(_) => vec![location(
            "Data that staff handle in a manual task",
            TableEffect::ErasedSeparately,
        )],
    }
}

/// Returns the system's locations with their omissions, those without data subjects' data last.
pub(super) fn list_tables(system: &System, map: &TargetMap) -> Vec<MappedTable> {
    let mut tables = [map.tables.clone(), list_locations(system)].concat();
    for omission in &map.omissions {
        let effect = match omission
            .accepted
            .as_ref()
            .map(|accepted| accepted.reason.as_str())
        {
            Some("NobodyInIt") => TableEffect::NoSubjectData,
            Some("KeptKnowingly") => TableEffect::Retained,
            Some("ErasedOtherwise") => TableEffect::ErasedSeparately,
            Some(_) => TableEffect::NotErased,
            None => TableEffect::Unmapped,
        };
        let (name, about) = (omission.about.rsplit_once('.'), &omission.about);
        let find = |name: &str| tables.iter().position(|table| table.name == name);
        let (index, columns) = match (
            find(about),
            name.and_then(|(table, column)| Some((find(table)?, column))),
        ) {
            (Some(index), _) => (index, Vec::new()),
            (None, Some((index, column))) => (index, vec![column.to_owned()]),
            (None, None) => {
                tables.push(MappedTable {
                    name: about.clone(),
                    ..MappedTable::default()
                });
                (tables.len() - 1, Vec::new())
            }
        };
        let Some(table) = tables.get_mut(index) else {
            continue;
        };
        if table.effect == TableEffect::Unmapped && columns.is_empty() {
            table.effect = effect;
        }
        let is_declared = table
            .remaining
            .iter()
            .any(|data| data.effect == effect && columns.iter().all(|c| data.columns.contains(c)));
        if !is_declared && effect != TableEffect::NoSubjectData {
            let because = omission
                .accepted
                .as_ref()
                .map_or(Some("requests wait for an administrator".to_owned()), |a| {
                    a.because.clone()
                });
            table.remaining.push(RemainingData {
                columns,
                effect,
                because,
            });
        }
    }
    tables.sort_by_key(|table| {
        (
            table.effect == TableEffect::NoSubjectData && table.remaining.is_empty(),
            table.effect,
        )
    });
    tables
}

/// Returns a cell for each of [`COLUMNS`].
pub(super) fn format_row(table: &MappedTable, scan: Option<&ScanStatus>) -> [String; 6] {
    let found_by = table.identifiers.iter().cloned().chain(
        table
            .sources
            .iter()
            .map(|source| format!("link to {source}")),
    );
    let remaining = table.remaining.iter().map(|data| {
        let what = if data.columns.is_empty() {
            "Rows".to_owned()
        } else {
            data.columns.join(", ")
        };
        let why = data.because.as_ref().map(|because| format!(" ({because})"));
        format!(
            "{what}: {}{}",
            effect_label(data.effect).0.to_lowercase(),
            why.unwrap_or_default()
        )
    });
    let is_here = |name: &str| domicile_api::table_name::may_overlap("public", name, &table.name);
    let findings = scan
        .iter()
        .flat_map(|scan| &scan.findings)
        .filter(|f| is_here(&f.table));
    let findings = findings.map(|finding| match finding.kind {
        FindingKind::ErasedSubjects => format!(
            "Erased data subjects in {} (rows: {}){}",
            finding.column,
            finding.rows,
            finding.dismissed_by.as_ref().map_or("", |_| ", dismissed")
        ),
        FindingKind::UncoveredIdentifiers => format!(
            "Identifiers without a rule in {} (rows: {})",
            finding.column, finding.rows
        ),
    });
    [
        table.name.clone(),
        effect_label(table.effect).0.to_owned(),
        Vec::from_iter(found_by).join(", "),
        table.cleared.join(", "),
        Vec::from_iter(remaining).join("; "),
        Vec::from_iter(findings).join("; "),
    ]
}
