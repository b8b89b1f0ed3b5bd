//! Everything that a draft is based on, and what it shows about single links and columns. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::sample::Sample;
use super::subject::SubjectTable;
use crate::schema::links::{Link, LinkSource, Links};
use crate::schema::vocabulary::SHARED_TABLES;
use crate::schema::{Column, Schema, Table, TypeClass, is_valid_name};
use domicile_api::rights_targets::TableErasure;

pub struct Evidence<'a> {
    pub schema: &'a Schema,
    pub subject: SubjectTable<'a>,
    pub links: Links<'a>,
    pub sample: Sample,
}

pub fn empty_rule(table: &Table) -> TableErasure {
    TableErasure {
        table: table.name.clone(),
        ..TableErasure::default()
    }
}

impl Evidence<'_> {
    /// Returns whether the rows appear to be other people, or to be used by several people.
    pub fn is_shared(&self, link: &Link<'_>) -> bool {
        let (child, subject) = (link.child, self.subject.table);
        // The rows of `user_groups` are memberships, not groups.
        let is_group = SHARED_TABLES.contains(child.noun().as_str())
            && !link.extends_parent()
            && !(link.column.in_unique_index && self.links.incoming(child.oid).is_empty());
        let is_same_person = link.parent.oid == subject.oid
            && (link.column.unique || link.column.is_personal() && link.names_parent());
        [subject.oid, link.parent.oid].contains(&child.oid)
            || is_group
            || child.holds_people() && !is_same_person
    }

    pub fn is_address(&self, table: &Table, column: &Column) -> bool {
        let profile = self.sample.profile(table, column);
        column.class() == TypeClass::Text
            && is_valid_name(&column.name)
            && (profile.holds_addresses()
                || column.is_email() && profile.is_category() != Some(true))
    }

    /// Returns whether a column can say something about a person, unlike a status, a time or a surrogate key.
    pub fn is_informative(&self, table: &Table, column: &Column) -> bool {
        let profile = self.sample.profile(table, column);
        let is_key = column.referent().1 || table.id_column() == Some(column);
        let is_plain = column.class() == TypeClass::Time
            || is_key && profile.is_opaque()
            || profile
                .is_category()
                .unwrap_or_else(|| column.is_metadata());
        !column.generated
            && (column.can_carry_content() && (column.is_content() || !is_plain)
                || table.oid == self.subject.table.oid
                    && table.is_alternate_number(column)
                    && !self.subject.key.contains_key(&column.name))
    }

    /// Returns whether a column is in a link to a table other than those in `accounts`, whose keys can be names.
    pub fn is_surrogate_reference(
        &self,
        table: &Table,
        column: &Column,
        accounts: &BTreeSet<u32>,
    ) -> bool {
        self.links.outgoing(table.oid).iter().any(|link| {
            link.columns.contains(&column)
                && link.is_confirmed()
                && !accounts.contains(&link.parent.oid)
        }) && !column.is_content()
    }

    /// Returns the rule that selects the children of a link, if one can.
    pub fn select_children(&self, link: &Link<'_>) -> Option<TableErasure> {
        // In another partition, the column may refer to something else.
        if link
            .child
            .descendant_key_columns
            .contains(&link.column.name)
        {
            return None;
        }
        let mut rule = empty_rule(link.child);
        rule.only.extend(
            link.filter
                .iter()
                .map(|(column, value)| (column.name.clone(), value.clone())),
        );
        if link.is_joinable() {
            rule.follow = link.join_to(link.parent);
            let is_implied =
                link.source != LinkSource::Values && link.key == link.parent.id_column();
            rule.parent_key = link.key.filter(|_| !is_implied).map(|key| key.name.clone());
            rule.key_scope.clone_from(&link.scope);
            rule.key_pattern.clone_from(&link.pattern);
        } else {
            rule.columns = self.match_identifiers(link)?;
        }
        let is_valid = rule
            .columns
            .keys()
            .chain(rule.only.keys())
            .chain([&rule.table])
            .all(|name| is_valid_name(name));
        is_valid.then_some(rule)
    }

    /// Returns the `where` for a column that holds the data subject's ID but cannot be joined, for example because it
    /// stores the ID as text. The table needs all other columns of the key too.
    fn match_identifiers(&self, link: &Link<'_>) -> Option<BTreeMap<String, String>> {
        let profile = self.sample.profile(link.child, link.column);
        if link.parent.oid != self.subject.table.oid
            || link.is_declared()
            || !link.column.is_matchable()
            || profile.count > 0 && !profile.is_opaque()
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
        columns
            .collect::<Option<BTreeMap<_, _>>>()
            .filter(|columns| columns.contains_key(&link.column.name))
    }
}
