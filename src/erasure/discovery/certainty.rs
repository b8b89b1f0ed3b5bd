//! Decides whether keys prove that the rows which a link selects belong to the data subject alone. Only such a rule is
//! active without the user's decision.

use std::collections::BTreeSet;

use super::Evidence;
use crate::rule_graph::reachable;
use crate::schema::links::{Link, LinkSource, Links};
use crate::schema::vocabulary::{PEOPLE_TABLES, SHARED_TABLES};
use crate::schema::{Column, Table};

pub struct Certainty<'a> {
    links: &'a Links<'a>,
    subject: &'a Table,
    /// The tables whose rows are people, including the table of data subjects.
    people: BTreeSet<u32>,
    /// The tables from which a chain of links leads to people.
    related: BTreeSet<u32>,
}

impl<'a> Certainty<'a> {
    pub fn new(evidence: &'a Evidence<'a>) -> Self {
        let (schema, links, subject) = (evidence.schema, &evidence.links, evidence.subject.table);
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

    /// Assumes that the parent rows are the data subject's.
    pub fn is_certain(&self, link: &Link<'_>) -> bool {
        let is_group = SHARED_TABLES.contains(link.child.noun().as_str()) && !link.extends_parent();
        link.is_declared()
            && link.is_mandatory()
            && !is_group
            && (!self.people.contains(&link.parent.oid) || link.names_owner())
            && self.find_other_party(link).is_none()
    }

    /// Returns a column by which a second person can have a part in the rows.
    fn find_other_party<'l>(&'l self, link: &Link<'l>) -> Option<&'l Column> {
        let is_direct = link.parent.oid == self.subject.oid;
        let leads_to_other = |other: &&Link<'_>| {
            if is_direct {
                // A comment belongs to its author, regardless of its topic and its editor.
                let is_incidental =
                    other.role().ends_with("by") && link.names_parent() && !other.is_mandatory();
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
        let describes_subject = is_direct && link.names_parent();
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
}
