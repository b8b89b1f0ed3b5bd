//! Decides which columns the content scan reads, and what an identifier in each of them means. Performs no
//! I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use super::owners::{Expression, OwnerPath, PathBuilder};
use super::reader::ContentReader;
use super::tokens::TokenKind;
use crate::data_map::declarations::Declarations;
use crate::reach::Reach;
use crate::schema::{Column, Table, TypeClass};
use domicile_api::rights_targets::{ComparisonMode, SubjectData};
use domicile_api::rights_workflow::{AcceptedBecause, AcceptedOmission};
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::workflow_file::Target;

/// The identifiers that can have each kind of token as their value.
pub type NamesByKind = BTreeMap<TokenKind, Vec<String>>;

/// Returns whether an identifier selects a data subject by itself, unlike a tenant ID or an ID within a tenant.
pub fn is_unique(scheme: &IdentifierScheme, name: &str) -> bool {
    scheme.unique_sets.iter().any(|set| set == &[name])
}

pub fn classify_identifiers(
    reach: &Reach<'_>,
    scheme: &IdentifierScheme,
    identifiers: &[String],
) -> NamesByKind {
    let mut names = NamesByKind::new();
    for name in identifiers {
        let mut uses = vec![(Column::text(name), None)];
        for rule in reach
            .graph
            .rules
            .iter()
            .map(|listed| listed.rule)
            .chain([reach.lookup])
        {
            let columns = rule
                .columns
                .iter()
                .filter(|(_, identifier)| *identifier == name);
            let columns = columns
                .filter_map(|(column, _)| reach.schema.find_table(&rule.table)?.column(column));
            uses.extend(columns.map(|column| {
                (
                    column.clone(),
                    rule.compare
                        .iter()
                        .find(|c| c.column == column.name)
                        .map(|c| c.like),
                )
            }));
        }
        let has_class = |class| uses.iter().any(|(column, _)| column.class() == class);
        let kinds: &[TokenKind] = match () {
            () if !is_unique(scheme, name) && !scheme.is_auxiliary(name) => &[],
            () if uses.iter().any(|(column, _)| column.is_email()) => &[TokenKind::Email],
            () if uses.iter().any(|(column, mode)| {
                column.is_phone() || *mode == Some(ComparisonMode::Telephone)
            }) =>
            {
                &[TokenKind::Phone]
            }
            () if scheme.is_auxiliary(name) || has_class(TypeClass::Number) => &[],
            () if has_class(TypeClass::Uuid) => &[TokenKind::Uuid],
            () => &[TokenKind::Email, TokenKind::Uuid],
        };
        for kind in kinds {
            names.entry(*kind).or_default().push(name.clone());
        }
    }
    names
}

/// Returns the columns of `contentScan.signedUpAt` by the OIDs of their tables, or why one is wrong.
pub fn find_sign_up_columns<'a>(
    reach: &Reach<'a>,
    target: &Target,
) -> Result<BTreeMap<u32, &'a Column>, String> {
    let mut times = BTreeMap::new();
    for (name, column) in target
        .system
        .content_scan()
        .into_iter()
        .flat_map(|settings| &settings.signed_up_at)
    {
        let tables = reach
            .schema
            .tables
            .iter()
            .filter(|t| reach.name(t) == *name)
            .chain(reach.schema.find_table(name));
        let found = Vec::from_iter(tables.filter_map(|t| {
            Some((
                t.oid,
                t.column(column).filter(|c| c.class() == TypeClass::Time)?,
            ))
        }));
        if found.is_empty() {
            return Err(format!(
                "there is no date or timestamp column {name}.{column}: correct contentScan.signedUpAt"
            ));
        }
        times.extend(found);
    }
    Ok(times)
}

/// A row has the values of `columns`, then those of the key, the retention flag and the owners.
pub struct TablePlan<'a> {
    pub columns: Vec<ColumnPlan<'a>>,
    pub key: Vec<(&'a str, usize)>,
    /// The position of a value that is set in the rows that a `retain` rule selects.
    pub retained: Option<usize>,
    pub owners: Vec<(OwnerPath<'a>, Range<usize>)>,
    pub expressions: Vec<String>,
    /// The number of `expressions` before those of the owners, which can be expensive.
    pub without_owners: usize,
}

pub struct ColumnPlan<'a> {
    pub column: &'a Column,
    pub kinds: Vec<TokenKind>,
    /// Whether the whole value is a phone number, in any format.
    pub is_phone: bool,
    /// The identifier that the rules compare the whole value with, and erase.
    pub identifier: Option<&'a String>,
    pub declared: SubjectData,
}

pub struct Planner<'a> {
    pub reach: &'a Reach<'a>,
    pub declarations: Declarations<'a>,
    pub accepted: Vec<&'a AcceptedOmission>,
    pub scheme: &'a IdentifierScheme,
    pub names: &'a NamesByKind,
}

impl<'a> Planner<'a> {
    pub fn plan_table(&self, table: &'a Table, sql: &dyn ContentReader) -> TablePlan<'a> {
        let builder = PathBuilder {
            reach: self.reach,
            sql,
        };
        let paths = builder.paths(table, 0);
        let columns = Vec::from_iter(
            table
                .columns
                .iter()
                .filter_map(|column| self.plan_column(table, column, &paths)),
        );
        let mut expressions = Vec::from_iter(columns.iter().map(|plan| sql.text_sql(plan.column)));
        let mut select = |expression: String| {
            expressions
                .iter()
                .position(|other| *other == expression)
                .unwrap_or_else(|| {
                    expressions.push(expression);
                    expressions.len() - 1
                })
        };
        let key_columns = table
            .primary_key
            .iter()
            .filter_map(|name| table.column(name));
        let mut key = Vec::from_iter(
            key_columns.map(|column| (column.name.as_str(), select(sql.text_sql(column)))),
        );
        if key.is_empty() && !self.reach.schema.is_mysql {
            key.push(("ctid", select("t0.ctid".to_owned())));
        }
        let filtered = self
            .reach
            .retained
            .rules_of(table.oid)
            .filter(|(_, rule)| !rule.only.is_empty());
        let filters = Vec::from_iter(filtered.map(|(_, rule)| builder.filter_sql(rule, 0)));
        let retained = (!filters.is_empty())
            .then(|| select(format!("CASE WHEN {} THEN 1 END", filters.join(" OR "))));
        let without_owners = expressions.len();
        let owners = Vec::from_iter(paths.into_iter().map(|path| {
            let start = expressions.len();
            expressions.extend(
                path.identifiers
                    .iter()
                    .map(|(_, expression)| builder.render(expression, 0)),
            );
            (path, start..expressions.len())
        }));
        TablePlan {
            columns,
            key,
            retained,
            owners,
            expressions,
            without_owners,
        }
    }

    fn plan_column(
        &self,
        table: &Table,
        column: &'a Column,
        paths: &[OwnerPath<'a>],
    ) -> Option<ColumnPlan<'a>> {
        let name = &column.name;
        let is_erased = paths.iter().any(|path| path.erases(name));
        let declared = self.find_declaration(table, column);
        // A generated column repeats other columns, and changes with them.
        if column.generated
            || !is_erased
                && (declared == SubjectData::Retained || self.reach.is_retained(table.oid))
        {
            return None;
        }
        let identifier = paths.iter().find_map(|path| match path.identifiers[..] {
            [(identifier, Expression::Column(own))]
                if own == name && path.erases(name) && is_unique(self.scheme, identifier) =>
            {
                Some(identifier)
            }
            _ => None,
        });
        // An anonymized account keeps its ID, and so do the rows that refer to it.
        let is_key = self.reach.is_searched(table, name)
            || self.reach.graph.is_foreign_key_column(table.oid, name)
            || table.id_column() == Some(column);
        let is_text = column.holds_text();
        let kinds = Vec::from_iter(self.names.keys().copied().filter(|kind| match kind {
            TokenKind::Uuid => !is_key && (is_text || column.class() == TypeClass::Uuid),
            TokenKind::Email | TokenKind::Phone => is_text,
        }));
        let is_phone = column.is_phone() && self.names.contains_key(&TokenKind::Phone);
        (is_phone || identifier.is_some() || !kinds.is_empty()).then_some(ColumnPlan {
            column,
            kinds,
            is_phone,
            identifier,
            declared,
        })
    }

    /// Returns whether the data map or an accepted omission accounts for a table.
    pub fn is_declared(&self, table: &Table) -> bool {
        self.declarations.of_table(table).is_some()
            || self
                .accepted
                .iter()
                .any(|a| a.omission == self.reach.name(table))
    }

    /// An accepted omission counts like an entry of the data map.
    fn find_declaration(&self, table: &Table, column: &Column) -> SubjectData {
        let name = self.reach.name(table);
        let names = [format!("{name}.{}", column.name), name];
        let accepted = names
            .iter()
            .find_map(|name| self.accepted.iter().find(|a| a.omission == *name));
        match accepted.map(|a| a.reason) {
            Some(AcceptedBecause::KeptKnowingly) => SubjectData::Retained,
            Some(AcceptedBecause::ErasedOtherwise) => SubjectData::ErasedSeparately,
            _ => self
                .declarations
                .of_column(table, &column.name)
                .map_or(SubjectData::None, |entry| entry.subject_data),
        }
    }

    /// Returns the columns that hold the identifiers of the account or subscription in each row.
    pub fn identifier_columns(&self, table: &'a Table) -> Vec<ColumnPlan<'a>> {
        let rules = || {
            self.reach
                .graph
                .own_rules_of(table.oid)
                .map(|(_, rule)| rule)
        };
        let plans = table.columns.iter().filter_map(|column| {
            let identifier = rules()
                .find_map(|rule| rule.columns.get(&column.name))
                .filter(|name| is_unique(self.scheme, name));
            let is_own = identifier.is_some()
                || self.reach.lookup.columns.contains_key(&column.name)
                || table.is_own_contact(column);
            is_own.then(|| ColumnPlan {
                column,
                kinds: self.names.keys().copied().collect(),
                is_phone: column.is_phone() && self.names.contains_key(&TokenKind::Phone),
                identifier,
                declared: SubjectData::None,
            })
        });
        plans.collect()
    }
}
