//! Collects the references between tables: the foreign keys, and the references that only a
//! column's name suggests, because many applications declare no foreign keys.

use std::collections::{BTreeMap, HashMap};

use super::MAX_KEY_COLUMNS;
use super::vocabulary::{OWNER_ROLES, is_role};
use super::{Column, Schema, Table, TypeClass, is_valid_name};
use crate::polymorphic_columns::{GENERIC_ENTITIES, discriminator_column};
use crate::rule_graph::OnDelete;
use domicile_api::schema_pattern::SchemaPattern;

/// The evidence for a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LinkSource<'a> {
    ForeignKey(OnDelete),
    /// A foreign key to a partition or an inheritance child of the parent.
    DescendantKey,
    Name,
    /// Sampled values of the column are keys of the parent.
    Values,
    /// An ID column for several entity types, with the column that holds the type.
    Polymorphic(&'a Column),
}

/// A reference from the rows of `child` to those of `parent`.
#[derive(Clone)]
pub struct Link<'a> {
    pub child: &'a Table,
    pub parent: &'a Table,
    pub columns: Vec<&'a Column>,
    /// The one of `columns` that names the relation: `manager_id` in `(tenant_id, manager_id)`.
    pub column: &'a Column,
    pub source: LinkSource<'a>,
    /// The parent's unique column, unless a foreign key names it.
    pub key: Option<&'a Column>,
    /// The columns of both tables within which `key` is unique.
    pub scope: Vec<String>,
    /// The text around `key` in `column`.
    pub pattern: Option<String>,
    /// The type that a polymorphic column has for this parent.
    pub filter: Option<(&'a Column, String)>,
    /// The number of sampled values, and of those that the parent has.
    pub tested: usize,
    pub matched: usize,
}

impl<'a> Link<'a> {
    pub fn new(
        child: &'a Table,
        column: &'a Column,
        parent: &'a Table,
        source: LinkSource<'a>,
    ) -> Self {
        let unique = || {
            parent
                .columns
                .iter()
                .filter(|c| c.unique && c.class() == column.class() && !c.is_secret())
        };
        let key = unique()
            .find(|c| c.name == column.name)
            .or(parent.id_column())
            .or_else(|| unique().next().filter(|_| parent.primary_key.is_empty()));
        Self {
            child,
            parent,
            columns: vec![column],
            column,
            source,
            key,
            scope: Vec::new(),
            pattern: None,
            filter: None,
            tested: 0,
            matched: 0,
        }
    }

    pub fn is_confirmed(&self) -> bool {
        self.is_declared() || self.pattern.is_some() || self.matched * 2 > self.tested
    }

    /// Returns whether the column is named after its parent or extends it one-to-one, as opposed to naming a role.
    pub fn names_parent(&self) -> bool {
        let (role, words) = (self.role(), self.parent.name_words());
        role == words.concat()
            || words.contains(&role)
            || self.parent.noun().ends_with(&role) && self.child.name_words().first() == Some(&role)
            || self.parent.column_prefix() == Some(&role)
            || role.is_empty() && self.column.unique
            || self
                .key
                .or(self.parent.id_column())
                .is_some_and(|key| key.name == self.column.name)
    }

    pub fn names_owner(&self) -> bool {
        self.names_parent() || OWNER_ROLES.contains(self.role().as_str())
    }

    /// Returns whether the child table is named after its parent, as `order_lines` is.
    pub fn extends_parent(&self) -> bool {
        let noun = self.parent.noun();
        self.child
            .name_words()
            .iter()
            .any(|word| word.starts_with(&noun))
    }

    pub fn is_declared(&self) -> bool {
        matches!(
            self.source,
            LinkSource::ForeignKey(_) | LinkSource::DescendantKey
        )
    }

    pub fn is_same(&self, other: &Self) -> bool {
        (self.child.oid, self.parent.oid) == (other.child.oid, other.parent.oid)
            && self.columns == other.columns
            && self.filter == other.filter
            && self.pattern == other.pattern
    }

    /// Returns whether a child row cannot outlive its parent.
    pub fn is_mandatory(&self) -> bool {
        match self.source {
            LinkSource::ForeignKey(OnDelete::Cascade) => true,
            LinkSource::ForeignKey(OnDelete::Unlink) => false,
            _ => self.column.not_null,
        }
    }

    /// Returns the role that the column names, such as `author` for `post_author_id` in `posts`.
    pub fn role(&self) -> String {
        match self.column.referent().0.as_slice() {
            [prefix, role]
                if self.child.column_prefix() == Some(prefix) || *prefix == self.child.noun() =>
            {
                role.clone()
            }
            words => words.concat(),
        }
    }

    /// Returns whether the CRD and the workers accept a join along this link.
    pub fn is_joinable(&self) -> bool {
        let has_key = match self.source {
            LinkSource::ForeignKey(_) => self.columns.len() <= MAX_KEY_COLUMNS,
            LinkSource::DescendantKey => false,
            _ => {
                self.column.is_matchable()
                    && self.key.is_some_and(|key| {
                        (key.class() == self.column.class() || self.pattern.is_some())
                            && is_valid_name(&key.name)
                    })
            }
        };
        let leaves_tenant = SchemaPattern::split(&self.parent.name).is_some()
            && self.child.schema != self.parent.schema;
        let names = self.columns.iter().map(|column| &column.name);
        has_key
            && !leaves_tenant
            && names
                .chain([&self.child.name, &self.parent.name])
                .all(|name| is_valid_name(name))
    }

    /// Returns whether a `referencedBy` rule can select the parent.
    pub fn is_reversible(&self) -> bool {
        self.is_joinable() && self.scope.is_empty() && self.pattern.is_none()
    }

    /// Returns the value of `follow` or `referencedBy` that joins `table`.
    pub fn join_to(&self, table: &Table) -> BTreeMap<String, String> {
        self.columns
            .iter()
            .map(|c| (c.name.clone(), table.name.clone()))
            .collect()
    }
}

/// All links, indexed by the OIDs of their tables.
#[derive(Default)]
pub struct Links<'a> {
    incoming: BTreeMap<u32, Vec<Link<'a>>>,
    outgoing: BTreeMap<u32, Vec<Link<'a>>>,
}

impl<'a> Links<'a> {
    pub fn new(schema: &'a Schema, subject: &'a Table) -> Self {
        let mut links = Self::default();
        links.add_foreign_keys(schema);
        let names = TableNames::new(schema, subject);
        for child in &schema.tables {
            for column in &child.columns {
                if !links.has_column(child, column)
                    && let Some((parent, source)) = names.guess_parent(child, column)
                {
                    links.add(Link::new(child, column, parent, source));
                }
            }
        }
        for incoming in links.incoming.values_mut() {
            incoming.sort_by_key(|link| (&link.child.name, &link.column.name));
        }
        links
    }

    fn add_foreign_keys(&mut self, schema: &'a Schema) {
        let tables = schema.tables_by_oid();
        for key in &schema.keys {
            let (Some((oid, referenced)), Some(&child)) = (&key.refers_to, tables.get(&key.table))
            else {
                continue;
            };
            let columns: Vec<&Column> = key
                .columns
                .iter()
                .filter_map(|name| child.column(name))
                .collect();
            let renamed = columns
                .iter()
                .rfind(|column| !referenced.contains(&column.name));
            let Some(&column) = renamed.or(columns.last()) else {
                continue;
            };
            let direct = tables
                .get(oid)
                .map(|table| (*table, LinkSource::ForeignKey(key.on_delete)));
            let ancestors = schema
                .tables
                .iter()
                .filter(|table| table.descendants.contains(oid));
            for (parent, source) in ancestors
                .map(|table| (table, LinkSource::DescendantKey))
                .chain(direct)
            {
                self.add(Link {
                    columns: columns.clone(),
                    key: None,
                    ..Link::new(child, column, parent, source)
                });
            }
        }
    }

    pub fn add(&mut self, link: Link<'a>) {
        let outgoing = self.outgoing.entry(link.child.oid).or_default();
        if !outgoing.iter().any(|other| other.is_same(&link)) {
            outgoing.push(link.clone());
            self.incoming.entry(link.parent.oid).or_default().push(link);
        }
    }

    pub fn has_column(&self, child: &Table, column: &Column) -> bool {
        self.outgoing(child.oid)
            .iter()
            .any(|link| link.columns.contains(&column))
    }

    pub fn incoming(&self, table: u32) -> &[Link<'a>] {
        self.incoming.get(&table).map_or(&[], Vec::as_slice)
    }

    pub fn outgoing(&self, table: u32) -> &[Link<'a>] {
        self.outgoing.get(&table).map_or(&[], Vec::as_slice)
    }
}

impl<'a> FromIterator<Link<'a>> for Links<'a> {
    fn from_iter<I: IntoIterator<Item = Link<'a>>>(all: I) -> Self {
        let mut links = Self::default();
        all.into_iter().for_each(|link| links.add(link));
        links
    }
}

/// Looks up tables by the names that columns use for them.
struct TableNames<'a> {
    /// Keyed by schema too, so that a column never refers to another tenant's table.
    tables: HashMap<(&'a str, String), &'a Table>,
    subject: &'a Table,
    subject_noun: String,
}

impl<'a> TableNames<'a> {
    fn new(schema: &'a Schema, subject: &'a Table) -> Self {
        let subject_noun = subject.noun();
        let all = || schema.tables.iter();
        // An application may put one prefix, such as `wp_`, before all of its tables.
        let prefix = subject
            .name_words()
            .into_iter()
            .next()
            .filter(|word| *word != subject_noun);
        let unprefixed = all()
            .filter_map(|t| Some((t, t.name_words().strip_prefix(prefix.as_slice())?.concat())));
        let abbreviated =
            all().filter_map(|t| Some((t, t.id_column().and(t.column_prefix())?.to_owned())));
        let subjects = all()
            .filter(|t| t.bare_name == subject.bare_name)
            .map(|t| (t, subject_noun.clone()));
        // Later names replace earlier ones.
        let names = abbreviated
            .chain(unprefixed)
            .chain(subjects)
            .chain(all().map(|t| (t, t.name_words().concat())));
        let tables = names
            .map(|(t, name)| ((t.schema.as_str(), name), t))
            .collect();
        Self {
            tables,
            subject,
            subject_noun,
        }
    }

    fn guess_parent(
        &self,
        child: &'a Table,
        column: &Column,
    ) -> Option<(&'a Table, LinkSource<'a>)> {
        let (words, is_key) = column.referent();
        let is_id_array = is_key && column.type_name.starts_with('_');
        if !column.is_matchable() && !is_id_array {
            return None;
        }
        let find = |name: String| self.tables.get(&(child.schema.as_str(), name)).copied();
        // `task_id` in `build_task_steps` refers to `build_tasks`, even if there is a table `tasks`.
        let own = child.name_words();
        let container = (words.len() + 1..own.len())
            .filter_map(|end| own.get(..end))
            .find(|start| is_key && !words.is_empty() && start.ends_with(&words));
        let named = container
            .and_then(|start| find(start.concat()))
            .filter(|table| table.id_column().is_some())
            .or_else(|| (0..words.len()).find_map(|start| find(words.get(start..)?.concat())));
        let namesake =
            find(self.subject_noun.clone()).filter(|t| t.bare_name == self.subject.bare_name);
        let subject = namesake.unwrap_or(self.subject);
        let is_own_key = column.unique || child.primary_key.contains(&column.name);
        if is_own_key && (child.oid == subject.oid || named.is_some_and(|t| t.oid == child.oid)) {
            return None;
        }
        let is_person = is_role(&words) || words.last() == Some(&self.subject_noun);
        if is_key
            && !column.unique
            && (named.is_none() || is_person || GENERIC_ENTITIES.contains(&words.concat().as_str()))
        {
            let names = child.columns.iter().map(|c| c.name.as_str());
            if let Some(name) = discriminator_column(&column.name, names) {
                return Some((subject, LinkSource::Polymorphic(child.column(name)?)));
            }
        }
        // `max_per_user` and `sort_by` end like references.
        if !is_key
            && words
                .iter()
                .any(|word| ["is", "per", "sort", "order", "group"].contains(&word.as_str()))
        {
            return None;
        }
        let is_abbreviated =
            || column.class() == TypeClass::Number && child.column_prefix().is_some();
        let named = named.filter(|_| is_key || is_person || is_abbreviated());
        let repeats_key = !words.is_empty()
            && subject
                .id_column()
                .is_some_and(|id| is_key && id.name == column.name);
        let parent = named.or((is_person || repeats_key).then_some(subject))?;
        Some((parent, LinkSource::Name))
    }
}
