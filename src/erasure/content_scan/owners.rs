//! Builds the SQL expressions that name the data subjects whose erasure would reach a row. Performs no I/O.

use super::reader::ContentReader;
use crate::embedded_keys::EmbeddedKey;
use crate::reach::Reach;
use crate::schema::{Table, TypeClass};
use domicile_api::rights_targets::TableErasure;

/// Beyond these limits, a row's owner counts as unknown.
const MAX_DEPTH: usize = 5;
const MAX_PATHS: usize = 32;

pub enum Expression<'a> {
    Column(&'a String),
    Computed(String),
}

/// One way by which an erasure reaches the rows of a table.
pub struct OwnerPath<'a> {
    /// The columns that it clears. If empty, it deletes the rows.
    pub cleared: &'a [String],
    /// The owner's identifiers, sorted by name. Empty if no expression can name the owner.
    pub identifiers: Vec<(&'a String, Expression<'a>)>,
}

impl OwnerPath<'_> {
    pub fn erases(&self, column: &String) -> bool {
        self.cleared.is_empty() || self.cleared.contains(column)
    }
}

pub struct PathBuilder<'a, 'r> {
    pub reach: &'a Reach<'a>,
    pub sql: &'r dyn ContentReader,
}

impl<'a> PathBuilder<'a, '_> {
    pub fn render(&self, expression: &Expression<'_>, depth: usize) -> String {
        match expression {
            Expression::Column(name) => format!("t{depth}.{}", self.sql.quote_name(name)),
            Expression::Computed(sql) => sql.clone(),
        }
    }

    /// Returns the condition for a rule's `only`.
    pub fn filter_sql(&self, rule: &TableErasure, depth: usize) -> String {
        let conditions = rule.only.iter().map(|(column, value)| {
            format!(
                "t{depth}.{} = {}",
                self.sql.quote_name(column),
                self.sql.quote_literal(value)
            )
        });
        Vec::from_iter(conditions).join(" AND ")
    }

    /// Returns the paths to the rows of `table`, whose alias ends in `depth`.
    pub fn paths(&self, table: &Table, depth: usize) -> Vec<OwnerPath<'a>> {
        let (graph, mut paths) = (&self.reach.graph, Vec::new());
        let unknown = |cleared| {
            vec![OwnerPath {
                cleared,
                identifiers: Vec::new(),
            }]
        };
        if depth > MAX_DEPTH {
            return unknown(&[]);
        }
        for (_, rule) in graph
            .rules_of(table.oid)
            .filter(|(index, _)| depth == 0 || !graph.clears_reference(*index))
        {
            for mut path in self
                .rule_paths(table, rule, depth)
                .unwrap_or_else(|| unknown(&[]))
            {
                for (_, expression) in path
                    .identifiers
                    .iter_mut()
                    .filter(|_| !rule.only.is_empty())
                {
                    *expression = Expression::Computed(format!(
                        "CASE WHEN {} THEN {} END",
                        self.filter_sql(rule, depth),
                        self.render(expression, depth)
                    ));
                }
                paths.push(OwnerPath {
                    cleared: &rule.clear_columns,
                    ..path
                });
            }
        }
        for key in self
            .reach
            .cascades
            .iter()
            .filter(|key| key.child == table.oid && key.parent != table.oid)
        {
            paths.extend(
                self.join(key.columns.iter().zip(key.referenced), key.parent, depth)
                    .unwrap_or_else(|| unknown(&[])),
            );
        }
        if paths.len() > MAX_PATHS {
            unknown(&[])
        } else {
            paths
        }
    }

    fn rule_paths(
        &self,
        table: &Table,
        rule: &'a TableErasure,
        depth: usize,
    ) -> Option<Vec<OwnerPath<'a>>> {
        let graph = &self.reach.graph;
        let field = EmbeddedKey::of(rule).and_then(|key| {
            let column = table.column(rule.columns.keys().chain(rule.follow.keys()).next()?)?;
            let document = self.render(&Expression::Column(&column.name), depth);
            if self.reach.schema.is_mysql {
                Some(key.mysql_sql(&document))
            } else {
                key.postgresql_sql(&document, &column.type_name)
            }
        });
        let Some((column, parent)) = rule.follow.first_key_value() else {
            let mut identifiers = Vec::from_iter(rule.columns.iter().map(|(column, name)| {
                (
                    name,
                    field
                        .clone()
                        .map_or(Expression::Column(column), Expression::Computed),
                )
            }));
            identifiers.sort_by_key(|(name, _)| *name);
            return rule.referenced_by.is_empty().then(|| {
                vec![OwnerPath {
                    cleared: &[],
                    identifiers,
                }]
            });
        };
        let parent = graph.table_by_name(parent)?;
        if let Some(field) = field {
            return self.join_field(
                &field,
                parent,
                graph.parent_key(rule, parent)?.first()?,
                depth,
            );
        }
        match graph
            .outgoing(table.oid)
            .iter()
            .find(|key| key.parent == parent && graph.covers_key(rule, key))
        {
            Some(key) => self.join(key.columns.iter().zip(key.referenced), parent, depth),
            None => self.join(
                std::iter::once(column)
                    .zip(
                        graph
                            .parent_key(rule, parent)
                            .filter(|key| key.len() == 1)?,
                    )
                    .chain(rule.key_scope.iter().zip(&rule.key_scope)),
                parent,
                depth,
            ),
        }
    }

    /// Like [`Self::join`], for an embedded key. Returns `None` if no index would lead to the owner.
    fn join_field(
        &self,
        field: &str,
        parent: u32,
        key: &String,
        depth: usize,
    ) -> Option<Vec<OwnerPath<'a>>> {
        let (parent, inner, is_mysql) = (
            self.reach.tables.get(&parent)?,
            depth + 1,
            self.reach.schema.is_mysql,
        );

        // A subquery drops the expression's explicit collation, which would rule out the parent's index.
        let source = format!(
            "{} AS t{inner} WHERE {} = (SELECT {field})",
            self.sql.table_sql(parent),
            self.render(&Expression::Column(key), inner)
        );
        let mut paths = self.paths(parent, inner);
        for (_, expression) in paths.iter_mut().flat_map(|path| &mut path.identifiers) {
            *expression = Expression::Computed(match &*expression {
                Expression::Column(name) if *name == key => field.to_owned(),
                other if !is_mysql && parent.column(key)?.class() == TypeClass::Text => format!(
                    "(SELECT {} FROM {source} LIMIT 1)",
                    self.render(other, inner)
                ),
                _ => return None,
            });
        }
        Some(paths)
    }

    fn join(
        &self,
        pairs: impl Iterator<Item = (&'a String, &'a String)>,
        parent: u32,
        depth: usize,
    ) -> Option<Vec<OwnerPath<'a>>> {
        let (parent, inner) = (self.reach.tables.get(&parent)?, depth + 1);
        let pairs = Vec::from_iter(pairs);
        let conditions = pairs.iter().map(|(own, other)| {
            format!(
                "t{inner}.{} = t{depth}.{}",
                self.sql.quote_name(other),
                self.sql.quote_name(own)
            )
        });
        let source = format!(
            "{} AS t{inner} WHERE {}",
            self.sql.table_sql(parent),
            Vec::from_iter(conditions).join(" AND ")
        );
        let mut paths = self.paths(parent, inner);
        for path in &mut paths {
            path.cleared = &[];
            for (_, expression) in &mut path.identifiers {
                *expression = match pairs.iter().find(
                    |(_, other)| matches!(expression, Expression::Column(name) if name == other),
                ) {
                    Some((own, _)) => Expression::Column(own),
                    None => Expression::Computed(format!(
                        "(SELECT {} FROM {source} LIMIT 1)",
                        self.render(expression, inner)
                    )),
                };
            }
        }
        Some(paths).filter(|paths| !paths.is_empty())
    }
}
