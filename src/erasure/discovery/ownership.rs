//! Decides whether the rows that a link selects belong to the data subject alone, and whether they
//! can be deleted without an effect on any other row. These checks make a drafted rule active.

use std::collections::BTreeSet;

use crate::rule_graph::reachable;
use crate::schema::links::{Link, LinkSource, Links};
use crate::schema::vocabulary::{
    FINANCIAL_TABLES, ORIGIN_ROLES, OWNER_ROLES, PEOPLE_TABLES, SHARED_TABLES,
};
use crate::schema::{Column, Schema, Table};

/// The longest chain of active `follow` rules. Also ends the search in a cycle of foreign keys.
const MAX_DEPTH: usize = 8;

pub struct Ownership<'a> {
    links: &'a Links<'a>,
    subject: &'a Table,
    /// The tables whose rows are people, including the table of data subjects.
    people: BTreeSet<u32>,
    /// The tables from which a chain of links leads to people.
    related: BTreeSet<u32>,
}

impl<'a> Ownership<'a> {
    pub fn new(schema: &Schema, links: &'a Links<'a>, subject: &'a Table) -> Self {
        let people = schema.tables.iter().filter(|table| table.holds_people());
        let people: BTreeSet<u32> = people.map(|table| table.oid).chain([subject.oid]).collect();
        let children = |table| links.incoming(table).iter().map(|link| link.child.oid);
        let related = people
            .iter()
            .flat_map(|table| reachable(*table, children))
            .collect();
        Self {
            links,
            subject,
            people,
            related,
        }
    }

    /// Returns whether the column is named after its parent or extends it one-to-one, as opposed to
    /// naming a role.
    pub fn names_parent(link: &Link<'_>) -> bool {
        let role = link.role();
        role == link.parent.noun()
            || role == link.parent.name_words().concat()
            || (role.is_empty() && link.column.unique)
            || link
                .parent
                .id_column()
                .is_some_and(|id| id.name == link.column.name)
    }

    fn names_owner(link: &Link<'_>) -> bool {
        Self::names_parent(link) || OWNER_ROLES.contains(link.role().as_str())
    }

    /// Returns whether the rows appear to be other people, or to be used by several people.
    fn is_shared(&self, link: &Link<'_>) -> bool {
        let (child, words) = (link.child, link.child.name_words());
        // The rows of `user_groups` are memberships, not groups.
        let is_group =
            SHARED_TABLES.contains(child.noun().as_str()) && !words.contains(&link.parent.noun());
        let is_same_person = link.column.unique && link.parent.oid == self.subject.oid;
        child.oid == self.subject.oid
            || child.oid == link.parent.oid
            || is_group
            || (self.people.contains(&child.oid) && !is_same_person)
    }

    /// Returns whether the rows are more likely the data subject's than someone else's.
    pub fn is_likely_owned(&self, link: &Link<'_>) -> bool {
        let is_owner = |link: &Link<'_>| {
            Self::names_owner(link) || ORIGIN_ROLES.contains(link.role().as_str())
        };
        let mut others = self.links.outgoing(link.child.oid).iter();
        let is_owned = match link.parent.oid == self.subject.oid {
            true => is_owner(link) || matches!(link.source, LinkSource::Polymorphic(_)),
            false => {
                (link.is_mandatory() || !link.is_declared())
                    && !others.any(|other| other.parent.oid == self.subject.oid && is_owner(other))
            }
        };
        is_owned && !self.is_shared(link)
    }

    /// Returns why a rule along `link` needs a decision, given that the parent rows are the data
    /// subject's.
    pub fn find_ambiguity(&self, link: &Link<'_>) -> Option<String> {
        let is_direct = link.parent.oid == self.subject.oid;
        if let LinkSource::Polymorphic(discriminator) = link.source {
            return Some(format!(
                "Check which value of {} stands for data subjects, if any.",
                discriminator.name
            ));
        }
        let reason = if self.is_shared(link) {
            "The rows may describe other people, or be shared with them."
        } else if is_direct && !Self::names_owner(link) {
            "The column names a role, so the rows may belong to others."
        } else if !link.is_declared() {
            "No foreign key confirms it."
        } else if link
            .child
            .descendant_key_columns
            .contains(&link.column.name)
        {
            "The foreign key may not apply to every partition or child table."
        } else if !link.is_joinable() {
            "Workers cannot join on this foreign key."
        } else if !link.is_mandatory() {
            "The reference is optional, so the rows may belong to others."
        } else if let Some(column) = self.find_other_party(link) {
            return Some(format!(
                "The rows may also belong to someone else, through {}.",
                column.name
            ));
        } else if FINANCIAL_TABLES.contains(link.child.noun().as_str()) {
            "The law may require you to keep these records."
        } else {
            return None;
        };
        Some(reason.into())
    }

    /// Returns a column by which a second person can have a part in the rows.
    fn find_other_party<'l>(&'l self, link: &Link<'l>) -> Option<&'l Column> {
        let is_direct = link.parent.oid == self.subject.oid;
        let leads_to_other = |other: &&Link<'_>| {
            if is_direct {
                // A comment belongs to its author, regardless of its topic and its editor.
                let is_incidental = other.role().ends_with("by")
                    && Self::names_parent(link)
                    && !other.is_mandatory();
                let is_topic = matches!(other.source, LinkSource::Polymorphic(_));
                return self.people.contains(&other.parent.oid) && !is_incidental && !is_topic;
            }
            let mut of_subject = self.links.outgoing(self.subject.oid).iter();
            let is_tenant = !self.people.contains(&other.parent.oid)
                && SHARED_TABLES.contains(other.parent.noun().as_str())
                && of_subject.any(|l| {
                    l.parent.oid == other.parent.oid && l.column.name == other.column.name
                });
            self.related.contains(&other.parent.oid) && !is_tenant
        };
        let mut others = self
            .links
            .outgoing(link.child.oid)
            .iter()
            .filter(|other| !other.is_same(link));
        let describes_subject = is_direct && Self::names_parent(link);
        // A guest who comments on the data subject's post has no row of their own.
        let names_person = |column: &&Column| {
            let (words, is_key) = column.referent();
            let is_person_id =
                is_key && !column.unique && PEOPLE_TABLES.contains(words.concat().as_str());
            !link.columns.contains(column)
                && (is_person_id || (!describes_subject && column.is_personal()))
        };
        let linked = others.find(leads_to_other).map(|other| other.column);
        linked.or_else(|| link.child.columns.iter().find(names_person))
    }

    /// Appends `link` and the links of all rows that must be deleted with its rows to `deletions`.
    /// Returns the reason if that could affect other rows, in which case `deletions` is incomplete.
    pub fn collect_deletions(
        &self,
        link: &'a Link<'a>,
        depth: usize,
        deletions: &mut Vec<&'a Link<'a>>,
    ) -> Option<String> {
        if link.child.has_delete_trigger {
            return Some(format!(
                "A deletion fires a trigger or rewrite rule on {}, which may change other rows.",
                link.child.name
            ));
        }
        deletions.push(link);
        self.links
            .incoming(link.child.oid)
            .iter()
            .find_map(
                |detail| match depth == MAX_DEPTH || self.find_ambiguity(detail).is_some() {
                    true => Some(format!(
                        "A deletion would also affect {}, through {}.",
                        detail.child.name, detail.column.name
                    )),
                    false => self.collect_deletions(detail, depth + 1, deletions),
                },
            )
    }
}
