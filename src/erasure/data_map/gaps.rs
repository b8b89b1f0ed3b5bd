//! Lists everything in a database that the rules leave for the data map to account for.

use super::declarations::Declarations;
use crate::coverage::{follow_remedy, format_key_map};
use crate::reach::Reach;
use crate::rule_graph::ForeignKey;
use crate::schema::links::{Link, LinkSource, Links};
use crate::schema::{Column, Table, TypeClass};

pub struct Gap<'a> {
    pub table: &'a Table,
    /// Empty for a whole table.
    pub columns: &'a [String],
    pub kind: GapKind<'a>,
    /// Whether an erasure removes the link by which a later rule would find the data.
    pub blocks_erasure: bool,
}

pub enum GapKind<'a> {
    /// No rule selects the table's rows, or only some of them.
    Table,
    /// The column remains in the data subject's anonymized rows.
    KeptColumn,
    /// No rule searches a column that is named like the data subject's address.
    UnsearchedAddress,
    /// In a table without a rule, the column is named like personal data or like a link to the data subject's rows. It
    /// needs an entry of its own, so that `None` for the table cannot hide a migration.
    SuspectColumn,
    /// No rule follows a foreign key into or out of the data subject's rows.
    ForeignKey(ForeignKey<'a>),
}

pub fn list_gaps<'a>(reach: &Reach<'a>) -> Vec<Gap<'a>> {
    let links = reach
        .subject_table()
        .map(|subject| Links::new(reach.schema, subject))
        .unwrap_or_default();
    let names = reach.identifier_names();
    let loses_user_names = loses_user_names(reach);
    let mut gaps = Vec::new();
    for table in &reach.schema.tables {
        let mut add = |columns, kind, blocks_erasure| {
            gaps.push(Gap {
                table,
                columns,
                kind,
                blocks_erasure,
            });
        };
        if !reach.is_covered(table.oid) {
            let guessed = Vec::from_iter(links.outgoing(table.oid).iter().filter(|link| {
                link.source == LinkSource::Name && reach.has_subject_rows(link.parent.oid)
            }));
            let is_lost = |link: &&Link<'_>| {
                !reach.keeps_key(
                    link.parent.oid,
                    link.key.map_or(&link.parent.primary_key, |key| {
                        std::slice::from_ref(&key.name)
                    }),
                )
            };
            let is_linked = links
                .outgoing(table.oid)
                .iter()
                .any(|link| link.is_joinable() && reach.has_subject_rows(link.parent.oid));
            let may_name_user =
                loses_user_names && !is_linked && table.columns.iter().any(may_hold_user_name);
            let is_unlinked = reach
                .graph
                .rules_of(table.oid)
                .any(|(index, _)| reach.graph.clears_reference(index));
            add(
                &[],
                GapKind::Table,
                is_unlinked || may_name_user || guessed.iter().any(is_lost),
            );
            for column in table.columns.iter().filter(|c| {
                !reach.is_searched(table, &c.name)
                    && !reach.graph.is_foreign_key_column(table.oid, &c.name)
            }) {
                let link = guessed.iter().find(|link| link.column == column);
                if link.is_some() || column.is_personal() {
                    add(
                        std::slice::from_ref(&column.name),
                        GapKind::SuspectColumn,
                        may_name_user && may_hold_user_name(column) || link.is_some_and(is_lost),
                    );
                }
            }
        }
        for key in reach.graph.outgoing(table.oid) {
            if (reach.has_subject_rows(key.child) || reach.has_subject_rows(key.parent))
                && !reach.follows(key)
            {
                add(
                    key.columns,
                    GapKind::ForeignKey(*key),
                    is_link_lost(reach, key),
                );
            }
        }
        for column in reach.unsearched_addresses(table, &names) {
            add(
                std::slice::from_ref(&column.name),
                GapKind::UnsearchedAddress,
                false,
            );
        }
        let is_number = |c: &Column| {
            reach.graph.identifies_subjects(table.oid)
                && table.is_alternate_number(c)
                && !reach.is_searched(table, &c.name)
        };
        for column in table
            .columns
            .iter()
            .filter(|c| (c.can_carry_content() || is_number(c)) && !reach.is_retained(table.oid))
        {
            let rules = reach.rules_keeping(table.oid, column);
            if !rules.is_empty() {
                let blocks = rules.iter().any(|rule| !reach.keeps_link(table.oid, rule));
                add(
                    std::slice::from_ref(&column.name),
                    GapKind::KeptColumn,
                    blocks,
                );
            }
        }
    }
    gaps
}

/// Returns whether an erasure removes a unique text of the account that a later rule could need as its `parentKey`.
fn loses_user_names(reach: &Reach<'_>) -> bool {
    reach.subject_table().is_some_and(|table| {
        let sole = table
            .columns
            .iter()
            .filter(|c| c.unique)
            .map(|c| std::slice::from_ref(&c.name));
        let is_name = |name: &String| {
            table
                .column(name)
                .is_some_and(|c| c.class() == TypeClass::Text && !c.is_email() && !c.is_secret())
        };
        sole.chain(table.composite_keys.iter().map(Vec::as_slice))
            .any(|key| key.iter().any(is_name) && !reach.keeps_key(table.oid, key))
    })
}

fn may_hold_user_name(column: &Column) -> bool {
    column.class() == TypeClass::Text
        && (column.names_owner()
            || !(column.is_label()
                || column.is_metadata()
                || column.is_free_text()
                || column.is_email()))
}

/// Returns whether an erasure removes the way along a foreign key, from either end.
fn is_link_lost(reach: &Reach<'_>, key: &ForeignKey<'_>) -> bool {
    let loses_parent = reach.deletes_from(key.child)
        || reach.graph.own_rules_of(key.child).any(|(_, rule)| {
            !reach.keeps_link(key.child, rule)
                || rule.clear_columns.iter().any(|c| key.columns.contains(c))
        });
    // An account is never a part of the row that refers to it.
    reach.unlinks(key)
        || !reach.keeps_key(key.parent, key.referenced)
        || loses_parent && !reach.graph.identifies_subjects(key.parent)
}

/// Returns the name of the omission for a table, or for some of its columns.
pub fn omission_name(table: &str, columns: &[String]) -> String {
    match columns {
        [] => table.to_owned(),
        _ => format!("{table}.{}", columns.join(",")),
    }
}

impl Gap<'_> {
    pub fn is_declared(&self, declarations: &Declarations<'_>) -> bool {
        match self.kind {
            GapKind::Table => declarations.of_table(self.table).is_some(),
            _ => self
                .columns
                .iter()
                .all(|column| declarations.of_column(self.table, column).is_some()),
        }
    }

    pub fn name(&self, reach: &Reach<'_>) -> String {
        omission_name(&reach.name(self.table), self.columns)
    }

    /// Describes the gap and the rule that would close it.
    pub fn describe(&self, reach: &Reach<'_>) -> String {
        let (name, table) = (self.name(reach), reach.name(self.table));
        match &self.kind {
            GapKind::Table if reach.has_subject_rows(self.table.oid) => {
                format!(
                    "the rules for {name} select only some rows, because they set `only`: add a rule for the other rows"
                )
            }
            GapKind::Table => {
                format!("no rule erases or retains rows of {name}: add a rule for the table")
            }
            GapKind::SuspectColumn => format!(
                "{table} is declared as None, but {name} is named like personal data or a link to it: add a rule for the table"
            ),
            GapKind::KeptColumn => format!(
                "{name} remains in the rows that an erasure anonymizes: add it to clearColumns"
            ),
            GapKind::UnsearchedAddress => format!(
                "no rule searches {name}, so a data subject's address remains in the rows of other data subjects: add a rule with `where` on that column"
            ),
            GapKind::ForeignKey(key) if reach.has_subject_rows(key.parent) => {
                format!(
                    "no rule follows the foreign key {name} to the data subject's rows: {}",
                    follow_remedy(&reach.graph, key)
                )
            }
            GapKind::ForeignKey(key) => format!(
                "the data subject's rows refer to {parent} by {name}: if the referenced rows are theirs, add a rule for {parent} with referencedBy: {}",
                format_key_map(key, &table),
                parent = key.constraint.parent_name
            ),
        }
    }
}
