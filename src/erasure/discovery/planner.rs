//! Turns the ownership of tables into rules. A rule deletes its rows if no reference to them would remain, and
//! anonymizes them otherwise. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::anonymization::{Clearing, to_rules};
use super::certainty::Certainty;
use super::evidence::empty_rule;
use super::ownership::{Ownership, Route};
use super::{DraftError, Evidence, Proposal, Topic};
use crate::polymorphic_columns::normalize_name;
use crate::rule_graph::OnDelete;
use crate::schema::links::{Link, LinkSource};
use crate::schema::vocabulary::FINANCIAL_TABLES;
use crate::schema::{Column, Table, TableKind, TypeClass};
use domicile_api::rights_targets::{Comparison, ComparisonMode, TableErasure};

struct Planner<'a> {
    evidence: &'a Evidence<'a>,
    ownership: &'a Ownership<'a>,
    accepts_all: bool,
    topics: BTreeMap<u32, Topic>,
    deleted: BTreeSet<u32>,
    /// Why the rows of each other table are kept.
    blockers: BTreeMap<u32, String>,
}

/// `deleted` lists the tables from which existing rules delete.
pub fn propose_rules<'a>(
    evidence: &'a Evidence<'a>,
    ownership: &'a Ownership<'a>,
    deleted: BTreeSet<u32>,
    accepts_all: bool,
    is_allowed: impl Fn(&TableErasure) -> bool,
) -> Result<Vec<Proposal<TableErasure>>, DraftError> {
    let mut planner = Planner {
        evidence,
        ownership,
        accepts_all,
        topics: BTreeMap::new(),
        deleted,
        blockers: BTreeMap::new(),
    };
    planner.assign_topics();
    planner.choose_deletions();
    let (mut proposals, mut listed) = (Vec::new(), BTreeSet::new());
    for table in &ownership.tables {
        let mut own = planner.own_rules(table);
        own.retain(|proposal| {
            is_allowed(&proposal.item)
                && proposal
                    .item
                    .joined_tables()
                    .all(|name| listed.contains(name))
        });
        if !own.is_empty() || matches!(ownership.routes(table), [Route::Existing]) {
            listed.insert(&table.name);
            proposals.extend(
                own.into_iter().chain(
                    planner
                        .reference_rules(table)
                        .into_iter()
                        .filter(|proposal| is_allowed(&proposal.item)),
                ),
            );
        } else if table.oid == evidence.subject.table.oid {
            return Err(DraftError(format!(
                "a row of {} has no personal data to clear, and is not safe to delete: {}. Set --subject to the table that holds the personal data, or write the first rule yourself and continue with --update",
                table.name,
                planner.blockers.get(&table.oid).map_or("", String::as_str)
            )));
        }
    }
    Ok(proposals)
}

fn describe(link: &Link<'_>) -> Option<String> {
    match link.tested {
        _ if link.is_declared() || link.filter.is_some() => None,
        0 => Some("by name".to_owned()),
        tested => Some(format!("{} of {tested} sampled values match", link.matched)),
    }
}

fn select_by_address(table: &Table, column: &Column) -> TableErasure {
    TableErasure {
        columns: [(column.name.clone(), "email".into())].into(),
        compare: vec![Comparison {
            column: column.name.clone(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        }],
        ..empty_rule(table)
    }
}

impl<'a> Planner<'a> {
    fn assign_topics(&mut self) {
        let certainty = Certainty::new(self.evidence);
        for table in &self.ownership.tables {
            let topic = match self.ownership.routes(table).first() {
                None | Some(Route::Subject | Route::Existing) => Topic::Subject,
                Some(Route::Address(_)) => Topic::Addresses,
                Some(Route::Field { .. }) => Topic::JsonFields,
                Some(Route::Joint(_)) => Topic::JointRows,
                Some(Route::Parent(_)) => Topic::Parts,
                Some(Route::Child(link)) => match () {
                    () if FINANCIAL_TABLES.contains(table.noun().as_str()) => Topic::Financial,
                    () if link.filter.is_some() => Topic::Polymorphic,
                    () if self.ownership.stated.contains_key(&table.oid)
                        && !self.topic(link.parent).is_question() =>
                    {
                        Topic::OwnRows
                    }
                    () if !link.is_declared() => Topic::UndeclaredLink,
                    () if !certainty.is_certain(link) => Topic::UncertainOwner,
                    () if self.topic(link.parent).is_question() => Topic::DependentRows,
                    () => Topic::OwnRows,
                },
            };
            self.topics.insert(table.oid, topic);
        }
    }

    fn topic(&self, table: &Table) -> Topic {
        self.topics
            .get(&table.oid)
            .copied()
            .unwrap_or(Topic::References)
    }

    /// Starts with deleting everything, and keeps one table after another until no reference dangles.
    fn choose_deletions(&mut self) {
        let new = Vec::from_iter(
            self.ownership
                .tables
                .iter()
                .filter(|table| !matches!(self.ownership.routes(table), [Route::Existing])),
        );
        self.deleted.extend(new.iter().map(|table| table.oid));
        loop {
            let count = self.blockers.len();
            for table in new.iter().rev() {
                if self.deleted.contains(&table.oid)
                    && let Some(blocker) = self.find_blocker(table)
                {
                    self.deleted.remove(&table.oid);
                    self.blockers.insert(table.oid, blocker);
                }
            }
            if self.blockers.len() == count {
                return;
            }
        }
    }

    fn find_blocker(&self, table: &Table) -> Option<String> {
        let is_financial = |table| self.topic(table) == Topic::Financial;
        if is_financial(table)
            || self
                .ownership
                .routes(table)
                .iter()
                .any(|route| matches!(route, Route::Child(link) if is_financial(link.parent)))
        {
            return Some("a financial record".into());
        } else if self.topic(table) == Topic::JointRows {
            return Some("others may refer to it".into());
        } else if table.has_delete_trigger {
            return Some("a deletion fires a trigger".into());
        }
        let remaining = self
            .evidence
            .links
            .incoming(table.oid)
            .iter()
            .find(|link| {
                let is_cascade = link.source == LinkSource::ForeignKey(OnDelete::Cascade);
                // A deletion must not depend on a rule that the user may leave out.
                let is_assured = |topic: Topic| {
                    self.accepts_all
                        || !topic.is_question()
                        || self.topic(table).is_question()
                            && (topic == Topic::DependentRows || !is_cascade)
                };
                !self.find_remover(link).is_some_and(is_assured)
            })?;
        Some(format!(
            "{}.{} refers to it",
            remaining.child.name, remaining.column.name
        ))
    }

    /// Returns the topic of the rule that removes the references along a link, if its parent is deleted.
    fn find_remover(&self, link: &Link<'_>) -> Option<Topic> {
        if self.is_owner_link(link) {
            (self.deleted.contains(&link.child.oid)
                || self.unlink(link).is_some()
                    && (self.holds_name(link) || !self.evidence.anonymize(link.child).is_empty()))
            .then(|| self.topic(link.child))
        } else if matches!(self.ownership.routes(link.parent), [Route::Parent(_), ..]) {
            (link.is_declared() && self.deleted.contains(&link.child.oid))
                .then(|| self.topic(link.child))
        } else {
            (self.unlink(link).is_some() || self.is_edge(link)).then_some(Topic::References)
        }
    }

    fn is_owner_link(&self, link: &Link<'_>) -> bool {
        self.ownership
            .routes(link.child)
            .iter()
            .any(|route| matches!(route, Route::Child(own) if own.is_same(link)))
    }

    /// Returns whether the child rows only connect two other rows, neither of which is an account.
    fn is_edge(&self, link: &Link<'_>) -> bool {
        let (child, links) = (link.child, self.evidence.links.outgoing(link.child.oid));
        let is_key = |column: &Column| {
            child.id_column() == Some(column)
                || column.class() == TypeClass::Time
                || links.iter().any(|link| link.columns.contains(&column))
        };
        link.is_declared()
            && link.is_mandatory()
            && link.is_joinable()
            && self.deleted.contains(&child.oid)
            && child.columns.iter().all(is_key)
            && self.evidence.links.incoming(child.oid).is_empty()
            && links
                .iter()
                .all(|link| !self.ownership.accounts.contains(&link.parent.oid))
    }

    /// Returns how to remove a reference to an account from a row that stays.
    fn unlink<'l>(&self, link: &Link<'l>) -> Option<Clearing<'l>> {
        let accounts = &self.ownership.accounts;
        // MySQL could not order two tables that follow each other.
        let is_cycle =
            link.child.oid == self.evidence.subject.table.oid && link.parent.oid != link.child.oid;
        (accounts.contains(&link.parent.oid)
            && !is_cycle
            && link.is_joinable()
            && self.evidence.select_children(link).is_some()
            && link.child.kind == TableKind::Table)
            .then(|| self.evidence.clear(link.child, link.column))?
    }

    /// Returns whether a reference is itself personal data.
    fn holds_name(&self, link: &Link<'_>) -> bool {
        link.column.class() == TypeClass::Text
            && !self
                .evidence
                .sample
                .profile(link.child, link.column)
                .is_opaque()
    }

    fn own_rules(&self, table: &'a Table) -> Vec<Proposal<TableErasure>> {
        let (mut selections, mut cleared) = (Vec::new(), self.evidence.anonymize(table));
        let topic = self.topic(table);
        if cleared.is_empty()
            && self
                .evidence
                .links
                .incoming(table.oid)
                .iter()
                .any(|link| self.is_owner_link(link))
        {
            // Other rules can follow only a table that has a rule, and a rule must clear something.
            cleared.extend(
                table
                    .columns
                    .iter()
                    .filter(|c| c.class() == TypeClass::Time && topic != Topic::Financial)
                    .find_map(|c| self.evidence.clear(table, c)),
            );
        }
        for route in self.ownership.routes(table) {
            match *route {
                Route::Existing => {}
                Route::Field {
                    column,
                    path,
                    key,
                    matched,
                } => {
                    let follow = [(
                        column.name.clone(),
                        self.evidence.subject.table.name.clone(),
                    )]
                    .into();
                    let field = self.evidence.sample.profile(table, column).fields.get(path);
                    let mut rule = if field
                        .is_some_and(super::column_profile::ColumnProfile::holds_addresses)
                        && key.is_email()
                    {
                        select_by_address(table, column)
                    } else {
                        TableErasure {
                            follow,
                            parent_key: Some(key.name.clone()),
                            ..empty_rule(table)
                        }
                    };
                    rule.json_path = Some(path.clone());
                    selections.push((topic, rule, Some(format!("{matched} sampled values match"))));
                }
                Route::Subject => selections.push((
                    topic,
                    TableErasure {
                        columns: self.evidence.subject.key.clone(),
                        ..empty_rule(table)
                    },
                    None,
                )),
                Route::Address(column) => {
                    let profile = self.evidence.sample.profile(table, column);
                    let evidence = format!(
                        "{} of {} sampled addresses are in the sample of {}",
                        profile.count_subject_keys(),
                        profile.count,
                        self.evidence.subject.table.name
                    );
                    selections.push((
                        topic,
                        select_by_address(table, column),
                        Some(evidence).filter(|_| profile.count_subject_keys() > 0),
                    ));
                }
                Route::Parent(link) | Route::Joint(link) => selections.push((
                    topic,
                    TableErasure {
                        referenced_by: link.join_to(link.child),
                        ignore_other_references: topic == Topic::JointRows,
                        parent_key: link.key.map(|key| key.name.clone()),
                        ..empty_rule(table)
                    },
                    describe(link),
                )),
                Route::Child(link) => {
                    selections.extend(
                        self.evidence
                            .select_children(link)
                            .map(|rule| (topic, rule, describe(link))),
                    );
                    cleared.extend(self.unlink(link).filter(|clearing| {
                        (self.deleted.contains(&link.parent.oid) || self.holds_name(link))
                            && !cleared.is_empty()
                            && !cleared.contains(clearing)
                    }));
                    // The rows of guests have an address instead of an account.
                    let has_guests = !link.column.not_null
                        && self.ownership.accounts.contains(&link.parent.oid)
                        && !self.ownership.accounts.contains(&table.oid);
                    let addresses = table.columns.iter().filter(|c| {
                        has_guests
                            && self.evidence.is_address(table, c)
                            && ["email", "guestemail"].contains(&normalize_name(&c.name).as_str())
                    });
                    selections.extend(
                        addresses.map(|column| {
                            (Topic::Addresses, select_by_address(table, column), None)
                        }),
                    );
                }
            }
        }
        let blocker = self
            .blockers
            .get(&table.oid)
            .map(|blocker| format!("anonymized: {blocker}"));
        let proposals = selections
            .into_iter()
            .flat_map(|(topic, selection, evidence)| {
                let rules = if blocker.is_some() {
                    to_rules(&selection, &cleared)
                } else {
                    vec![selection]
                };
                let note = Vec::from_iter(evidence.into_iter().chain(blocker.clone())).join("; ");
                rules.into_iter().map(move |item| Proposal {
                    topic,
                    note: note.clone(),
                    item,
                })
            });
        proposals.collect()
    }

    /// Returns the rules that remove other rows' references to the data subject's rows in `parent`.
    fn reference_rules(&self, parent: &Table) -> Vec<Proposal<TableErasure>> {
        let links = self
            .evidence
            .links
            .incoming(parent.oid)
            .iter()
            .filter(|link| {
                !self.is_owner_link(link)
                    || self.holds_name(link) && self.own_rules(link.child).is_empty()
            });
        let proposals = links.filter_map(|link| {
            let selection = self.evidence.select_children(link)?;
            let item = match self.unlink(link) {
                Some(clearing) => to_rules(&selection, &[clearing]).pop()?,
                None => (self.deleted.contains(&parent.oid)
                    && self.is_edge(link)
                    && self.topic(parent) != Topic::Parts)
                    .then_some(selection)?,
            };
            Some(Proposal {
                topic: Topic::References,
                note: describe(link).unwrap_or_default(),
                item,
            })
        });
        proposals.collect()
    }
}
