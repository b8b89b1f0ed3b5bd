//! Chooses for each table the column that leads to the owner of its rows. Performs no I/O.

mod guesses;

use std::collections::{BTreeMap, BTreeSet};

use super::open_questions::StatedOwners;
use super::{DraftError, Evidence};
use crate::schema::links::{Link, LinkSource};
use crate::schema::vocabulary::ACCOUNT_TABLES;
use crate::schema::{Column, Table, TableKind, is_valid_name};

/// How the data subject's rows in a table are found.
#[derive(Clone, Copy)]
pub enum Route<'a> {
    Subject,
    /// The workflow already has rules for the table.
    Existing,
    Child(&'a Link<'a>),
    Parent(&'a Link<'a>),
    /// The owners refer to the row, from their accounts or from a table such as `paper_authors`.
    Joint(&'a Link<'a>),
    Address(&'a Column),
    /// A JSON field holds a key of the data subject.
    Field {
        column: &'a Column,
        path: &'a String,
        key: &'a Column,
        matched: usize,
    },
}

pub struct Ownership<'a> {
    evidence: &'a Evidence<'a>,
    /// The tables whose rows the user has already covered or declared.
    decided: &'a BTreeSet<u32>,
    pub stated: StatedOwners<'a>,
    /// Each table comes after those that its routes start from.
    pub tables: Vec<&'a Table>,
    routes: BTreeMap<u32, Vec<Route<'a>>>,
    /// The table of data subjects, and those that stand for the same person, such as `profiles`.
    pub accounts: BTreeSet<u32>,
}

impl<'a> Ownership<'a> {
    pub fn new(
        evidence: &'a Evidence<'a>,
        erased: &BTreeSet<u32>,
        decided: &'a BTreeSet<u32>,
        stated: StatedOwners<'a>,
    ) -> Self {
        let subject = evidence.subject.table;
        let mut ownership = Self {
            evidence,
            stated,
            decided,
            tables: Vec::new(),
            routes: BTreeMap::new(),
            accounts: [subject.oid].into(),
        };
        for table in evidence
            .schema
            .tables
            .iter()
            .filter(|table| erased.contains(&table.oid))
        {
            ownership.add(table, vec![Route::Existing]);
        }
        ownership.add(subject, vec![Route::Subject]);
        for link in evidence.links.outgoing(subject.oid) {
            if ownership.is_open(link.parent) && ownership.is_supertype(link) {
                ownership.add(link.parent, vec![Route::Joint(link)]);
                ownership.accounts.insert(link.parent.oid);
            }
        }
        for link in evidence.links.incoming(subject.oid) {
            let is_account =
                link.child.holds_people() || ACCOUNT_TABLES.contains(link.child.noun().as_str());
            if is_account
                && link.column.unique
                && ownership.rank_owner(link).is_some()
                && (ownership.is_open(link.child) || erased.contains(&link.child.oid))
            {
                ownership.add(link.child, vec![Route::Child(link)]);
                ownership.accounts.insert(link.child.oid);
            }
        }
        ownership.add_all(|this, table| {
            this.find_owner(table)
                .map(|link| this.with_other_types(link))
        });
        ownership.add_all(Self::find_joint_owners);
        while ownership.add_stated()
            || (0..4).any(|max_rank| {
                ownership.add_all(|this, table| this.find_container(table, max_rank))
            })
            || ownership.add_all(Self::find_address)
            || ownership.add_all(Self::find_field)
        {}
        ownership.add_all(Self::find_referrers);
        ownership.add_all(Self::find_sole_users);
        while ownership.add_stated() {}
        ownership
    }

    pub fn routes(&self, table: &Table) -> &[Route<'a>] {
        self.routes.get(&table.oid).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the data subject may have a part in rows of the table that the routes do not reach: its rows, or
    /// those that contain them, refer to a second account, or their route is one of several guesses.
    pub fn is_contested(&self, table: &Table) -> bool {
        let own = match self.routes(table) {
            [Route::Child(own), ..] => own,
            [Route::Subject | Route::Existing | Route::Parent(_), ..] | [] => return false,
            [Route::Address(_)] => return self.links_from(table).next().is_some(),
            _ => return !self.accounts.contains(&table.oid),
        };
        // The rows may as well be a part of another table that they refer to.
        let has_rival = !self.accounts.contains(&own.parent.oid)
            && !own.extends_parent()
            && self.links_from(table).any(|link| link.column != own.column);
        let is_second = |link: &Link<'_>| {
            self.accounts.contains(&link.parent.oid)
                && link.column != own.column
                && (link.source != LinkSource::Values || link.key == link.parent.id_column())
        };
        !self.accounts.contains(&table.oid)
            && (self.links_from(table).any(is_second)
                || has_rival
                || own.filter.is_some()
                || own.pattern.is_some() && own.matched < own.tested
                || !own.names_owner() && self.find_address(own.child).is_some()
                || self.is_contested(own.parent))
    }

    fn is_owned(&self, table: &Table) -> bool {
        self.routes.contains_key(&table.oid)
    }

    pub fn is_open(&self, table: &Table) -> bool {
        !self.is_owned(table)
            && !self.stated.contains_key(&table.oid)
            && !self.decided.contains(&table.oid)
            && table.kind == TableKind::Table
            && is_valid_name(&table.name)
    }

    fn add(&mut self, table: &'a Table, routes: Vec<Route<'a>>) {
        if !self.is_owned(table) {
            self.routes.insert(table.oid, routes);
            self.tables.push(table);
        }
    }

    pub fn can_follow(&self, link: &Link<'_>) -> bool {
        self.is_owned(link.parent) && self.evidence.select_children(link).is_some()
    }

    /// Adds a table whose stated column leads to owned rows, and returns whether there was one.
    fn add_stated(&mut self) -> bool {
        let evidence = self.evidence;
        let mut links = self.stated.iter().flat_map(|(table, column)| {
            evidence
                .links
                .outgoing(*table)
                .iter()
                .filter(move |link| Some(link.column) == *column)
        });
        let link = links.find(|link| !self.is_owned(link.child) && self.can_follow(link));
        link.map(|link| self.add(link.child, self.with_other_types(link)))
            .is_some()
    }

    /// Fails if an answer of the user has no effect.
    pub fn check_stated(&self) -> Result<(), DraftError> {
        for table in &self.evidence.schema.tables {
            let cause = match (self.stated.get(&table.oid), self.routes(table)) {
                (Some(_), [Route::Subject]) => "this is the table of data subjects",
                (Some(_), _) if self.decided.contains(&table.oid) => {
                    "the table already has a rule or a declaration. Remove that first"
                }
                (Some(Some(_)), []) => {
                    "the column has no known link to a data subject's rows. Add --sample, state the owner of the table that it refers to, or write the rule yourself"
                }
                _ => continue,
            };
            return Err(DraftError(format!("--owner {}: {cause}", table.name)));
        }
        Ok(())
    }

    /// Returns whether `find` had routes for any table.
    fn add_all(&mut self, find: impl Fn(&Self, &'a Table) -> Option<Vec<Route<'a>>>) -> bool {
        let (open, count) = (
            self.evidence
                .schema
                .tables
                .iter()
                .filter(|table| self.is_open(table)),
            self.tables.len(),
        );
        for (table, routes) in
            Vec::from_iter(open.filter_map(|table| Some((table, find(self, table)?))))
        {
            self.add(table, routes);
        }
        self.tables.len() > count
    }

    fn links_from(&self, table: &Table) -> impl Iterator<Item = &'a Link<'a>> + use<'a> {
        self.evidence.links.outgoing(table.oid).iter()
    }

    fn count_referrers(&self, table: &Table) -> usize {
        self.evidence.links.incoming(table.oid).len()
    }
}
