//! Proposes the rules of a draft, from the most certain to the least: the data subject's own rows,
//! other rows that refer to them, the rows that they refer to, and tables without any link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::anonymization::anonymize;
use super::ownership::Ownership;
use super::subject::{SubjectTable, capitalize};
use super::{Draft, DraftError, Entry, MAX_RULES, account_lookup};
use crate::coverage::personal_data_indicator;
use crate::schema::links::{Link, LinkSource, Links};
use crate::schema::vocabulary::{FINANCIAL_TABLES, is_role};
use crate::schema::{Column, Schema, Table, is_valid_name};
use domicile_api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;
use domicile_api::table_name;

/// The CRD's limit on `withhold`.
const MAX_WITHHELD: usize = 256;

struct Planner<'a> {
    schema: &'a Schema,
    subject: &'a SubjectTable<'a>,
    links: &'a Links<'a>,
    ownership: Ownership<'a>,
    entries: Vec<(&'a Table, Entry)>,
    /// The links of the active rules.
    active: Vec<&'a Link<'a>>,
    /// The tables that are likely to hold the data subject's own rows, each with whether a rule is
    /// proposed for those rows.
    owned: BTreeMap<u32, bool>,
}

pub fn plan(schema: &Schema, subject: &SubjectTable<'_>) -> Result<Draft, DraftError> {
    let links = Links::new(schema, subject.table);
    let mut planner = Planner {
        schema,
        subject,
        links: &links,
        ownership: Ownership::new(schema, &links, subject.table),
        entries: Vec::new(),
        active: Vec::new(),
        owned: [(subject.table.oid, true)].into(),
    };
    planner.add_own_rows();
    planner.add_subject()?;
    planner.add_uncleared_columns();
    planner.add_children();
    planner.add_parents();
    planner.add_unlinked_tables();
    Ok(planner.finish())
}

fn empty_rule(table: &Table) -> TableErasure {
    TableErasure {
        table: table.name.clone(),
        ..TableErasure::default()
    }
}

fn follow_rule(link: &Link<'_>) -> TableErasure {
    TableErasure {
        follow: link.join_to(link.parent),
        ..empty_rule(link.child)
    }
}

fn describe(link: &Link<'_>) -> String {
    let verb = match link.source {
        LinkSource::ForeignKey(_) => "refers to",
        LinkSource::DescendantKey => "refers to a partition or child table of",
        LinkSource::Name => "is named like a reference to",
        LinkSource::Polymorphic(_) => "holds the IDs of several entity types, possibly of",
    };
    format!("{} {verb} {}.", link.column.name, link.parent.name)
}

impl<'a> Planner<'a> {
    fn add_rule(&mut self, table: &'a Table, reason: String, rule: TableErasure) {
        self.entries.push((
            table,
            Entry {
                table: table.name.clone(),
                reason,
                rule: Some(rule),
                active: true,
            },
        ));
    }

    fn add_decision(&mut self, table: &'a Table, reason: String, rule: Option<TableErasure>) {
        let rule = rule.filter(|rule| {
            rule.columns
                .keys()
                .chain(rule.only.keys())
                .chain([&rule.table])
                .all(|name| is_valid_name(name))
        });
        self.entries.push((
            table,
            Entry {
                table: table.name.clone(),
                reason,
                rule,
                active: false,
            },
        ));
    }

    fn has_active_rule(&self, table: &Table) -> bool {
        table.oid == self.subject.table.oid
            || self.active.iter().any(|link| link.child.oid == table.oid)
    }

    /// Adds the active rules, and leaves room for that of the data subject's row.
    fn add_own_rows(&mut self) {
        for link in self.links.incoming(self.subject.table.oid) {
            if self.active.len() + 1 == MAX_RULES || self.ownership.find_ambiguity(link).is_some() {
                continue;
            }
            let mut deletions = Vec::new();
            if let Some(blocker) = self.ownership.collect_deletions(link, 1, &mut deletions) {
                let is_personal = Ownership::names_parent(link)
                    && link.child.columns.iter().any(Column::is_personal);
                if is_personal
                    && let Some(rule) = anonymize(self.schema, link.child, follow_rule(link))
                {
                    self.add_rule(
                        link.child,
                        format!(
                            "The data subject's rows, anonymized: {} {blocker}",
                            describe(link)
                        ),
                        rule,
                    );
                    self.active.push(link);
                }
            } else if self.active.len() + deletions.len() < MAX_RULES {
                for link in deletions {
                    let kind = if link.column.not_null {
                        "mandatory"
                    } else {
                        "cascading"
                    };
                    let reason = format!(
                        "Belongs to {} through the {kind} foreign key {}.",
                        link.parent.name, link.column.name
                    );
                    self.add_rule(link.child, reason, follow_rule(link));
                    self.active.push(link);
                }
            }
        }
    }

    /// Adds the first rule. It deletes the data subject's row only if no reference to it remains.
    fn add_subject(&mut self) -> Result<(), DraftError> {
        let table = self.subject.table;
        if !is_valid_name(&table.name) {
            return Err(DraftError(format!(
                "the name of table {} has a character that rules do not allow. Rename the table",
                table.name
            )));
        }
        let deletion = TableErasure {
            columns: self.subject.key.clone(),
            ..empty_rule(table)
        };
        let remaining = self.links.incoming(table.oid).iter().filter(|link| {
            let rule = Some(follow_rule(link));
            self.entries.iter().all(|(_, entry)| entry.rule != rule)
        });
        let remaining = remaining.min_by_key(|link| !link.is_declared());
        let blocker = match remaining {
            _ if table.has_delete_trigger => {
                Some("a deletion fires a trigger or rewrite rule".to_owned())
            }
            Some(link) => Some(format!(
                "references to it remain, such as {}.{}",
                link.child.name, link.column.name
            )),
            None => None,
        };
        let (reason, rule) = match (blocker, anonymize(self.schema, table, deletion.clone())) {
            (Some(blocker), Some(rule)) => {
                let reason = format!(
                    "The data subject's row, anonymized because {blocker}. To delete it once you have resolved that, remove clearColumns \
                     and clearWith."
                );
                (reason, rule)
            }
            (Some(blocker), None)
                if table.has_delete_trigger || remaining.is_some_and(Link::is_declared) =>
            {
                return Err(DraftError(format!(
                    "a row of {} has no recognizable personal data to clear, and is not safe to delete because {blocker}. Set --subject \
                     to the table that holds the personal data, or write the first rule yourself and continue with --check",
                    table.name
                )));
            }
            _ => ("The data subject's row.".into(), deletion),
        };
        self.add_rule(table, reason, rule);
        self.entries.rotate_right(1);
        Ok(())
    }

    fn add_uncleared_columns(&mut self) {
        for (table, entry) in self.entries.clone() {
            let cleared = entry
                .rule
                .map(|rule| rule.clear_columns)
                .unwrap_or_default();
            let remains = |c: &Column| {
                !cleared.is_empty() && c.is_content() && !c.generated && !cleared.contains(&c.name)
            };
            if let Some(columns) = table.list_columns(remains) {
                let reason = format!(
                    "the anonymized rows keep {columns}, for which no safe replacement is known. Extend clearColumns and clearWith, or \
                     delete the rows."
                );
                self.add_decision(table, reason, None);
            }
        }
    }

    /// Adds a decision for each remaining reference to rows that are likely the data subject's.
    fn add_children(&mut self) {
        self.owned
            .extend(self.active.iter().map(|link| (link.child.oid, true)));
        let mut pending = VecDeque::from([self.subject.table]);
        pending.extend(self.active.iter().map(|link| link.child));
        while let Some(parent) = pending.pop_front() {
            for link in self.links.incoming(parent.oid) {
                let is_owned = self.ownership.is_likely_owned(link);
                let is_new = !self.owned.contains_key(&link.child.oid);
                // Below a guess, one path to each table is enough, except for the foreign keys by
                // which a deletion would reach other people's rows.
                let is_relevant = self.has_active_rule(parent)
                    || match link.is_declared() {
                        true => is_new || !is_owned,
                        false => is_new && is_owned && adds_content(link),
                    };
                if !is_relevant || self.active.iter().any(|other| other.is_same(link)) {
                    continue;
                }
                let rule = self.guess_rule(link, is_owned);
                if is_owned && is_new {
                    self.owned.insert(link.child.oid, rule.is_some());
                    pending.push_back(link.child);
                }
                self.add_decision(link.child, self.explain_guess(link, rule.as_ref()), rule);
            }
        }
    }

    fn guess_rule(&self, link: &Link<'_>, is_owned: bool) -> Option<TableErasure> {
        let mut rule = match link.is_joinable() && self.owned.get(&link.parent.oid) == Some(&true) {
            true => follow_rule(link),
            false => TableErasure {
                columns: self.match_identifiers(link)?,
                ..empty_rule(link.child)
            },
        };
        if let LinkSource::Polymorphic(discriminator) = link.source {
            rule.only
                .insert(discriminator.name.clone(), capitalize(&link.parent.noun()));
        }
        if !is_owned && !link.column.not_null {
            rule.clear_columns.push(link.column.name.clone());
        } else if [link.parent.oid, self.subject.table.oid].contains(&link.child.oid) {
            return None;
        } else if FINANCIAL_TABLES.contains(link.child.noun().as_str()) {
            return anonymize(self.schema, link.child, rule.clone()).or(Some(rule));
        }
        Some(rule)
    }

    /// Returns the `where` for a column that holds the data subject's ID but cannot be joined, for
    /// example because it stores the ID as text. The table needs all other columns of the key too.
    fn match_identifiers(&self, link: &Link<'_>) -> Option<BTreeMap<String, String>> {
        if link.parent.oid != self.subject.table.oid
            || link.is_declared()
            || !link.column.is_matchable()
        {
            return None;
        }
        let id = format!("{}Id", link.parent.noun());
        let columns = self.subject.key.iter().map(|(name, identifier)| {
            let column = if *identifier == id {
                link.column
            } else {
                link.child.column(name)?
            };
            Some((column.name.clone(), identifier.clone()))
        });
        let columns: BTreeMap<String, String> = columns.collect::<Option<_>>()?;
        columns.contains_key(&link.column.name).then_some(columns)
    }

    fn explain_guess(&self, link: &'a Link<'a>, rule: Option<&TableErasure>) -> String {
        let mut sentences = vec![describe(link)];
        sentences.extend(self.ownership.find_ambiguity(link));
        if rule.is_some_and(|rule| rule.clear_columns.is_empty()) {
            sentences.extend(self.ownership.collect_deletions(link, 1, &mut Vec::new()));
        }
        if sentences.len() == 1 && self.has_active_rule(link.parent) {
            sentences.push(match link.parent.oid == self.subject.table.oid {
                true => {
                    format!("The target has no room for it within the limit of {MAX_RULES} rules.")
                }
                false => "The referenced rows are kept, so these may be needed too.".into(),
            });
        }
        if let Some(columns) = link
            .child
            .list_columns(Column::is_personal)
            .filter(|_| !self.has_active_rule(link.child))
        {
            sentences.push(format!("Personal data: {columns}."));
        }
        if rule.is_none() {
            sentences.push("No rule can follow this reference.".into());
        } else if !self.has_active_rule(link.parent) {
            sentences.push(format!("Needs the rule for {}.", link.parent.name));
        }
        sentences.join(" ")
    }

    fn add_parents(&mut self) {
        for parent in &self.schema.tables {
            let names: Vec<String> = parent
                .columns
                .iter()
                .map(|column| column.name.clone())
                .collect();
            for link in self.links.incoming(parent.oid) {
                if self.owned.get(&link.child.oid) != Some(&true)
                    || self.owned.contains_key(&parent.oid)
                    || !link.is_declared()
                {
                    continue;
                }
                // The coverage scan reports the parents of active rules by its own, broader test.
                let scanned = || {
                    personal_data_indicator(&parent.name, &names)
                        .filter(|_| self.has_active_rule(link.child))
                };
                let Some(indication) = parent.list_columns(Column::is_personal).or_else(scanned)
                else {
                    continue;
                };
                let reason = format!(
                    "{}.{} refers to it, and it may hold personal data ({indication}). Erase the rows only if they describe the data \
                     subject. Workers keep a row that others still refer to.",
                    link.child.name, link.column.name
                );
                let rule = TableErasure {
                    referenced_by: link.join_to(link.child),
                    ..empty_rule(parent)
                };
                // The referencing row may be kept, and would then block a deletion.
                let rule = anonymize(self.schema, parent, rule.clone()).unwrap_or(rule);
                let leaves_tenant = SchemaPattern::split(&link.child.name).is_some()
                    && link.child.schema != parent.schema;
                self.add_decision(
                    parent,
                    reason,
                    (link.is_joinable() && !leaves_tenant).then_some(rule),
                );
            }
        }
    }

    fn add_unlinked_tables(&mut self) {
        let listed: BTreeSet<u32> = self.entries.iter().map(|(table, _)| table.oid).collect();
        let owned = self
            .schema
            .tables
            .iter()
            .filter(|table| self.owned.contains_key(&table.oid));
        let owned: BTreeMap<Vec<String>, &Table> =
            owned.map(|table| (table.name_words(), table)).collect();
        for table in self
            .schema
            .tables
            .iter()
            .filter(|table| !listed.contains(&table.oid))
        {
            let mut reason = if let Some(columns) = table.list_columns(Column::is_personal) {
                format!("may hold personal data in {columns}")
            } else if let Some(columns) = table.list_columns(Column::is_free_text) {
                format!("has free text or JSON in {columns}")
            } else if table.holds_people() || table.records_activity() {
                "is named like a record of people or their activity".into()
            } else if self.links.incoming(table.oid).is_empty()
                && let Some(original) = table
                    .name_words()
                    .split_last()
                    .and_then(|(_, stem)| owned.get(stem))
            {
                format!("is named like a copy or an extension of {}", original.name)
            } else {
                continue;
            };
            reason.push_str(", but has no link to the data subject's rows.");
            let rule = table
                .columns
                .iter()
                .find(|column| column.is_email())
                .map(|column| {
                    reason.push_str(" With this rule, every request needs an email address.");
                    TableErasure {
                        columns: [(column.name.clone(), "email".into())].into(),
                        compare: vec![Comparison {
                            column: column.name.clone(),
                            like: ComparisonMode::AnyCase,
                            country_code: None,
                        }],
                        ..empty_rule(table)
                    }
                });
            self.add_decision(table, reason, rule);
        }
    }

    fn finish(self) -> Draft {
        let (mut identifiers, mut withhold) = (Vec::new(), Vec::new());
        for (table, entry) in &self.entries {
            let Some(rule) = &entry.rule else { continue };
            identifiers.extend(rule.columns.values().cloned());
            // `withhold` has no schema patterns, but a name without a schema matches every schema.
            let name =
                SchemaPattern::split(&table.name).map_or(table.name.as_str(), |(_, name)| name);
            let secrets = table
                .columns
                .iter()
                .filter(|c| c.is_secret() && is_valid_name(&c.name));
            withhold
                .extend(secrets.map(|c| format!("{name}.{}", table_name::join("", "", &c.name))));
        }
        let lookup = account_lookup::propose(self.subject);
        identifiers.extend(lookup.as_ref().map(|_| "email".to_owned()));
        for names in [&mut identifiers, &mut withhold] {
            let mut seen = BTreeSet::new();
            names.retain(|name| seen.insert(name.clone()));
        }
        withhold.truncate(MAX_WITHHELD);
        Draft {
            identifiers,
            withhold,
            lookup,
            entries: self.entries.into_iter().map(|(_, entry)| entry).collect(),
        }
    }
}

/// Returns whether the child rows appear to add information about the owner of their parent.
fn adds_content(link: &Link<'_>) -> bool {
    is_role(&link.column.referent().0)
        || link
            .child
            .name_words()
            .starts_with(&link.parent.name_words())
        || link.child.columns.iter().any(Column::is_content)
}
