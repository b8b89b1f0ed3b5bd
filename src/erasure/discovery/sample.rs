//! Reads the first rows of each table, and tests candidate links against their parent tables.

use std::collections::BTreeMap;

use super::column_profile::{ColumnProfile, SubjectIndex};
use super::subject::SubjectTable;
use crate::content_scan::reader::{ContentReader, RowRange, RowVisitor};
use crate::schema::links::Link;
use crate::schema::{Column, Schema, Table, TableKind, TypeClass};
use domicile_shared::target_error::TargetError;

const PAGES: u64 = 32;
pub const MAX_ROWS: usize = 500;
/// PostgreSQL selects at most 1,664 expressions.
const MAX_TESTED_LINKS: usize = 256;

/// The profiles of the tables that could be read, by OID and column.
#[derive(Default)]
pub struct Sample(BTreeMap<u32, BTreeMap<String, ColumnProfile>>);

impl Sample {
    pub fn profile(&self, table: &Table, column: &Column) -> &ColumnProfile {
        static EMPTY: ColumnProfile = ColumnProfile::EMPTY;
        self.0
            .get(&table.oid)
            .and_then(|columns| columns.get(&column.name))
            .unwrap_or(&EMPTY)
    }

    /// Returns the number of tables that had rows to read.
    pub fn tables(&self) -> usize {
        self.0.len()
    }
}

pub struct Sampler<'a> {
    reader: Option<Box<dyn ContentReader>>,
    /// The tables under their real names, which a draft for several tenants replaces with a pattern.
    tables: BTreeMap<u32, &'a Table>,
}

impl<'a> Sampler<'a> {
    pub fn new(schema: &'a Schema, reader: Option<Box<dyn ContentReader>>) -> Self {
        Self {
            reader,
            tables: schema.tables_by_oid(),
        }
    }

    /// Skips a table that the user cannot read.
    async fn read(
        &mut self,
        table: &Table,
        expressions: &[String],
        visit: RowVisitor<'_>,
    ) -> Result<(), TargetError> {
        let table = self
            .tables
            .get(&table.oid)
            .filter(|t| t.kind != TableKind::Foreign && !expressions.is_empty());
        let (Some(reader), Some(table)) = (&mut self.reader, table) else {
            return Ok(());
        };
        let mut rows = 0;
        let mut visit_first = |row: &[&str]| {
            rows += 1;
            if rows <= MAX_ROWS {
                visit(row);
            }
        };
        match reader
            .read(
                RowRange {
                    table,
                    expressions,
                    cursor: &[],
                    pages: PAGES,
                },
                &mut visit_first,
            )
            .await
        {
            Err(error) if error.connection_broken => Err(error.failure),
            _ => Ok(()),
        }
    }

    pub async fn profile_tables(
        &mut self,
        schema: &Schema,
        subject: &SubjectTable<'_>,
    ) -> Result<Sample, TargetError> {
        let (mut sample, mut subjects) = (Sample::default(), SubjectIndex::default());
        // The table of data subjects is read twice, because it can mention them too.
        for table in std::iter::once(subject.table).chain(&schema.tables) {
            let columns = Vec::from_iter(
                table
                    .columns
                    .iter()
                    .filter(|c| c.holds_text() || c.is_matchable()),
            );
            let expressions = Vec::from_iter(
                self.reader
                    .iter()
                    .flat_map(|sql| columns.iter().map(|column| sql.text_sql(column))),
            );
            let mut profiles = vec![ColumnProfile::EMPTY; columns.len()];
            let mut visit = |row: &[&str]| {
                for (profile, value) in profiles.iter_mut().zip(row) {
                    profile.add(value, &subjects);
                }
            };
            self.read(table, &expressions, &mut visit).await?;
            for (column, profile) in columns
                .into_iter()
                .zip(profiles)
                .filter(|(_, profile)| profile.count > 0)
            {
                if table.oid == subject.table.oid
                    && (column.unique
                        || table.is_own_contact(column)
                        || column.is_profile() && profile.is_distinct())
                {
                    subjects.add(&profile);
                } else if table.oid == subject.table.oid {
                    subjects.add_documents(&profile);
                }
                sample
                    .0
                    .entry(table.oid)
                    .or_default()
                    .insert(column.name.clone(), profile);
            }
        }
        Ok(sample)
    }

    /// Counts the sampled values of each link that its parent has. The lookups use the parent's unique index.
    pub async fn test_links(
        &mut self,
        links: &mut [Link<'_>],
        sample: &Sample,
    ) -> Result<(), TargetError> {
        for links in links.chunk_by_mut(|a, b| a.child.oid == b.child.oid) {
            let mut tested = Vec::from_iter(
                links
                    .iter_mut()
                    .filter(|link| sample.profile(link.child, link.column).count > 0)
                    .filter_map(|link| Some((self.lookup_sql(link)?, link)))
                    .take(MAX_TESTED_LINKS),
            );
            let Some(child) = tested.first().map(|(_, link)| link.child) else {
                continue;
            };
            let expressions = Vec::from_iter(tested.iter().map(|(sql, _)| sql.clone()));
            let mut visit = |row: &[&str]| {
                for ((_, link), result) in tested.iter_mut().zip(row) {
                    link.tested += usize::from(!result.is_empty());
                    link.matched += usize::from(*result == "y");
                }
            };
            self.read(child, &expressions, &mut visit).await?;
        }
        Ok(())
    }

    fn lookup_sql(&self, link: &Link<'_>) -> Option<String> {
        let (sql, key) = (
            self.reader.as_ref()?,
            link.key.filter(|_| {
                link.is_joinable() && link.filter.is_none() && link.pattern.is_none()
            })?,
        );
        let (parent, column, key) = (
            sql.table_sql(self.tables.get(&link.parent.oid)?),
            sql.quote_name(&link.column.name),
            sql.quote_name(&key.name),
        );
        // Applications without foreign keys often write these in place of NULL.
        let is_set = match link.column.class() {
            TypeClass::Number => "> 0",
            TypeClass::Text => "<> ''",
            _ => "IS NOT NULL",
        };
        let scope = Vec::from_iter(
            link.scope
                .iter()
                .map(|name| format!(" AND t1.{0} = t0.{0}", sql.quote_name(name))),
        )
        .concat();
        Some(format!(
            "CASE WHEN t0.{column} {is_set} THEN COALESCE((SELECT 'y' FROM {parent} AS t1 WHERE t1.{key} = t0.{column}{scope} LIMIT 1), 'n') END"
        ))
    }
}
