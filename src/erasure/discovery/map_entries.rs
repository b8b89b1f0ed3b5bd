//! Proposes a data map entry for each gap that the rules leave. It proposes `None` only with evidence, and `Possible`
//! otherwise, which every outcome then states. Performs no I/O.

use std::collections::BTreeMap;

use super::ownership::{Ownership, Route};
use super::{Evidence, Proposal, Topic};
use crate::data_map::declarations::Declarations;
use crate::data_map::gaps::{Gap, GapKind, list_gaps};
use crate::reach::Reach;
use crate::rule_graph::{matches_column, reachable};
use crate::schema::{Column, Table, TypeClass, is_valid_name};
use domicile_api::rights_targets::{DataMapEntry, SubjectData};

const MAX_NOTE_CHARS: usize = 100;

pub struct EntryPlanner<'a> {
    pub evidence: &'a Evidence<'a>,
    pub ownership: &'a Ownership<'a>,
    /// The reach of the existing and the proposed rules.
    pub reach: &'a Reach<'a>,
    pub declarations: &'a Declarations<'a>,
    pub accepted: &'a [String],
}

pub fn to_proposal(
    topic: Topic,
    table: &Table,
    columns: Vec<String>,
    note: &str,
) -> Proposal<DataMapEntry> {
    let is_possible = matches!(
        topic,
        Topic::Owners
            | Topic::Mentions
            | Topic::OtherRoles
            | Topic::KeptContent
            | Topic::RelatedTables
            | Topic::UnlinkedTables
    );
    let subject_data = if is_possible {
        SubjectData::Possible
    } else {
        SubjectData::None
    };
    Proposal {
        topic,
        note: format!("{note:.MAX_NOTE_CHARS$}"),
        item: DataMapEntry {
            table: table.name.clone(),
            columns,
            subject_data,
            because: None,
        },
    }
}

impl EntryPlanner<'_> {
    pub fn propose(&self) -> Vec<Proposal<DataMapEntry>> {
        let mut gaps: BTreeMap<u32, Vec<Gap<'_>>> = BTreeMap::new();
        for gap in list_gaps(self.reach).into_iter().filter(|gap| {
            !gap.is_declared(self.declarations) && !self.accepted.contains(&gap.name(self.reach))
        }) {
            gaps.entry(gap.table.oid).or_default().push(gap);
        }
        let links = &self.evidence.links;
        let neighbors = |table| {
            links
                .incoming(table)
                .iter()
                .map(|link| link.child.oid)
                .chain(links.outgoing(table).iter().map(|link| link.parent.oid))
        };
        let related = reachable(self.evidence.subject.table.oid, neighbors);
        let mut proposals = Vec::new();
        for table in self
            .evidence
            .schema
            .tables
            .iter()
            .filter(|table| is_valid_name(&table.name))
        {
            let mut gaps = gaps.remove(&table.oid).unwrap_or_default();
            if gaps.iter().any(|gap| matches!(gap.kind, GapKind::Table)) {
                let proposal = self.propose_table(table, related.contains(&table.oid));
                gaps.retain(|gap| {
                    proposal.topic == Topic::CleanTables
                        || !matches!(gap.kind, GapKind::SuspectColumn)
                });
                proposals.push(proposal);
            } else if self.declarations.of_table(table).is_none() {
                gaps.retain(|gap| !matches!(gap.kind, GapKind::SuspectColumn));
            }
            let mut by_topic: BTreeMap<Topic, Vec<String>> = BTreeMap::new();
            for column in table.columns.iter().filter(|c| {
                is_valid_name(&c.name) && self.declarations.of_column(table, &c.name).is_none()
            }) {
                if let Some(topic) = self.classify_column(table, column, &gaps) {
                    by_topic.entry(topic).or_default().push(column.name.clone());
                }
            }
            proposals.extend(
                by_topic
                    .into_iter()
                    .map(|(topic, columns)| to_proposal(topic, table, columns, "")),
            );
        }
        proposals
    }

    /// Returns whether a rule erases the data subject's key or address from this column, in every row.
    fn is_handled(&self, table: &Table, column: &Column) -> bool {
        self.reach.is_searched(table, &column.name)
            && self
                .reach
                .rules_keeping(table.oid, column)
                .iter()
                .all(|rule| !matches_column(rule, &column.name))
    }

    fn has_content(&self, table: &Table, column: &Column) -> bool {
        self.evidence.is_informative(table, column)
            && !self
                .evidence
                .is_surrogate_reference(table, column, &self.ownership.accounts)
            && !self.is_handled(table, column)
    }

    fn propose_table(&self, table: &Table, is_related: bool) -> Proposal<DataMapEntry> {
        // The name of a product is a label, but that of a person or of something that people create is not.
        let has_labels = !table.holds_people()
            && !table.records_activity()
            && self.evidence.links.outgoing(table.oid).is_empty()
            && (!self.evidence.links.incoming(table.oid).is_empty()
                || table.columns.iter().all(|c| c.class() != TypeClass::Time));
        let is_unknown_key = |c: &Column| {
            !is_related
                && c.referent().1
                && table.id_column() != Some(c)
                && self.evidence.links.outgoing(table.oid).is_empty()
        };
        let has_content = |c: &Column| {
            self.has_content(table, c) && !(has_labels && c.is_label()) || is_unknown_key(c)
        };
        // Numbers can be personal data too, if their row is the data subject's.
        let is_own =
            !self.ownership.routes(table).is_empty() && !self.reach.has_subject_rows(table.oid);
        let is_own = is_own
            || self
                .evidence
                .links
                .outgoing(table.oid)
                .iter()
                .any(|link| self.reach.retained.has_own_rows(link.parent.oid));
        match table.list_columns(has_content).or(is_own.then(String::new)) {
            Some(columns) => to_proposal(
                if is_related {
                    Topic::RelatedTables
                } else {
                    Topic::UnlinkedTables
                },
                table,
                Vec::new(),
                &columns,
            ),
            None => to_proposal(Topic::CleanTables, table, Vec::new(), ""),
        }
    }

    fn classify_column(&self, table: &Table, column: &Column, gaps: &[Gap<'_>]) -> Option<Topic> {
        let sample = &self.evidence.sample;
        let subject = &self.evidence.subject;
        let owner = match self.ownership.routes(table) {
            [Route::Subject] => subject
                .key
                .keys()
                .find_map(|name| Some(sample.profile(table, table.column(name)?))),
            [Route::Child(link)] if link.parent.oid == subject.table.oid => {
                Some(sample.profile(table, link.column))
            }
            [Route::Field { column, path, .. }] => sample.profile(table, column).fields.get(*path),
            _ => None,
        };
        // For a table that the user has decided on, the content scan reports mentions.
        let is_new = self.declarations.of_table(table).is_none()
            && !matches!(self.ownership.routes(table), [Route::Existing])
            && !self.reach.is_retained(table.oid);
        if is_new
            && !column.generated
            && !self.is_handled(table, column)
            && sample.profile(table, column).mentions_others(owner)
        {
            return Some(Topic::Mentions);
        } else if self.reach.is_covered(table.oid)
            && self.ownership.is_contested(table)
            && self.has_content(table, column)
        {
            return Some(Topic::OtherRoles);
        }
        let topics = gaps
            .iter()
            .filter(|gap| gap.columns.contains(&column.name))
            .map(|gap| match gap.kind {
                GapKind::UnsearchedAddress => Topic::RelatedTables,
                GapKind::KeptColumn if self.has_content(table, column) => Topic::KeptContent,
                GapKind::KeptColumn => Topic::KeptColumns,
                // The rows say something about the account that they refer to, even if they are another's.
                GapKind::ForeignKey(key)
                    if self.ownership.accounts.contains(&key.parent)
                        && table.columns.iter().any(Column::is_content) =>
                {
                    Topic::RelatedTables
                }
                GapKind::SuspectColumn if self.declarations.of_table(table).is_some() => {
                    Topic::RelatedTables
                }
                GapKind::SuspectColumn => Topic::CleanTables,
                GapKind::Table | GapKind::ForeignKey(_) => Topic::Keys,
            });
        topics.min()
    }
}
