//! Finds the links whose key is a part of a value, or is unique only together with other columns. Performs no I/O.

use std::collections::BTreeSet;

use super::column_profile::{KEY_SEPARATORS, MIN_VALUES};
use super::sample::Sample;
use crate::embedded_keys::{PLACEHOLDER, needs_key_without_slash};
use crate::polymorphic_columns::normalize_name;
use crate::schema::links::{Link, LinkSource};
use crate::schema::{Column, MAX_KEY_COLUMNS, Schema, Table, TypeClass, is_valid_name};

pub struct CompoundKeys<'a, 's> {
    subject: &'a Table,
    sample: &'s Sample,
    /// The tables that have a composite key, with the words of their names.
    parents: Vec<(&'a Table, Vec<String>)>,
}

impl<'a, 's> CompoundKeys<'a, 's> {
    pub fn new(schema: &'a Schema, subject: &'a Table, sample: &'s Sample) -> Self {
        let parents = schema
            .tables
            .iter()
            .filter(|table| !table.composite_keys.is_empty());
        Self {
            subject,
            sample,
            parents: parents.map(|table| (table, table.name_words())).collect(),
        }
    }

    /// Finds a key of the data subjects in values such as `name@host` or `User:12`.
    pub fn find_patterns(&self, child: &'a Table, column: &'a Column) -> Vec<Link<'a>> {
        let (subject, profile) = (self.subject, self.sample.profile(child, column));
        // At a mail provider, the same name can be another person's.
        if column.is_email()
            || profile.count_subject_keys() > 0
            || child.oid == subject.oid
            || child.schema != subject.schema
            || !matches!(column.type_name.as_str(), "text" | "varchar")
        {
            return Vec::new();
        }
        let links = profile.patterns().filter_map(|(pattern, hashes)| {
            let label = pattern
                .split_once(PLACEHOLDER)?
                .0
                .rsplit(KEY_SEPARATORS)
                .find(|part| !part.is_empty())
                .unwrap_or_default();
            let names_subject = [
                subject.name_words().concat(),
                normalize_name(&subject.bare_name),
            ]
            .contains(&normalize_name(label));
            subject
                .columns
                .iter()
                .filter(|key| {
                    key.unique
                        && !key.is_secret()
                        && (key.class() != TypeClass::Text || !needs_key_without_slash(&pattern))
                })
                .find_map(|key| {
                    let known = self.sample.profile(subject, key);
                    let values = BTreeSet::from_iter(known.hashes());
                    let matches =
                        Vec::from_iter(hashes.iter().filter(|hash| values.contains(hash)));
                    let is_proven = if known.is_numeric() {
                        names_subject && subject.id_column() == Some(key)
                    } else {
                        names_subject || matches.len() * 2 > profile.count
                    };
                    (is_proven && BTreeSet::from_iter(&matches).len() >= MIN_VALUES).then(|| Link {
                        key: Some(key),
                        pattern: Some(pattern.clone()),
                        tested: profile.count,
                        matched: matches.len(),
                        ..Link::new(child, column, subject, LinkSource::Values)
                    })
                })
        });
        links.collect()
    }

    /// Finds the parent of `(tenant_id, order_id)` or `(realm, username)`. Sampled values must still confirm it.
    pub fn find_scoped(&self, child: &'a Table, column: &'a Column) -> Option<Link<'a>> {
        let profile = self.sample.profile(child, column);
        if profile.count < MIN_VALUES || profile.holds_addresses() {
            return None;
        }
        let (words, is_key) = column.referent();
        let mut links = self.parents.iter().filter_map(|(parent, name)| {
            let is_subject = parent.oid == self.subject.oid;
            // Any number is in some sequence, so it needs the parent's whole name.
            let is_named = is_key
                && !words.is_empty()
                && (*name == words
                    || column.class() != TypeClass::Number && name.ends_with(&words));
            if !(is_named || is_subject && column.is_personal())
                || parent.oid == child.oid
                || parent.schema != child.schema
            {
                return None;
            }
            let key = parent
                .column(&column.name)
                .or(parent.column("id").filter(|_| is_named))
                .filter(|key| !key.unique)?;
            // `team_users.user_id` is a reference itself.
            if !is_subject && words.last() == Some(&self.subject.noun()) {
                return None;
            }
            let is_shared = |name: &String| {
                *name != column.name
                    && is_valid_name(name)
                    && child
                        .column(name)
                        .zip(parent.column(name))
                        .is_some_and(|(a, b)| a.is_matchable() && a.class() == b.class())
            };
            let scope = parent
                .composite_keys
                .iter()
                .filter(|names| names.len() <= MAX_KEY_COLUMNS && names.contains(&key.name))
                .map(|names| {
                    Vec::from_iter(names.iter().filter(|name| **name != key.name).cloned())
                })
                .find(|scope| scope.iter().all(is_shared))?;
            Some(Link {
                key: Some(key),
                scope,
                ..Link::new(child, column, parent, LinkSource::Values)
            })
        });
        links.next().filter(|_| links.next().is_none())
    }
}
