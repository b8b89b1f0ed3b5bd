//! Counts the MongoDB documents that an erasure rule (a collection and the fields to match) selects
//! for each data subject, on the primary and on secondaries. The connector counts before an erasure
//! to record what it erases, and afterwards to verify it.
//!
//! Reads on the primary use the read concern `majority`, so that a failover cannot roll back what
//! they saw. One aggregation covers a whole batch, and documents are attributed to data subjects by
//! the values of the rule's fields.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use mongodb::bson::{self, Document, doc};
use mongodb::options::{Collation, ReadConcern, SelectionCriteria};

use super::client::{MongoClient, Topology, with_timeout};
use super::error::Action;
use super::queries::{SubjectQuery, batch_filter, group_by_fields, restrict_to_unerased};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_shared::target_error::TargetError;

const ROWS_PER_RESPONSE: u32 = 10_000;

/// Selects the member to read from, and how fresh its data must be.
#[derive(Clone, Default)]
pub struct ReadOptions {
    /// The address of the secondary to read from, or `None` for the primary.
    pub secondary: Option<String>,
    /// The member must have applied the oplog up to this timestamp.
    pub after: Option<bson::Timestamp>,
    /// The timeout for each response.
    pub timeout: Duration,
    /// Replaces the [`simple_collation`].
    pub collation: Option<Collation>,
}

/// Returns the collation for binary string comparison. A collection's default collation may treat
/// the identifiers of different data subjects as equal.
pub fn simple_collation() -> Collation {
    Collation::builder().locale("simple").build()
}

impl MongoClient {
    /// Counts each data subject's documents that the rule has yet to erase.
    pub async fn count_documents(
        &self,
        rule: &CollectionErasure,
        queries: &[&SubjectQuery],
        options: &ReadOptions,
    ) -> Result<Vec<u64>, TargetError> {
        let mut counts = vec![0; queries.len()];
        if queries.is_empty() {
            return Ok(counts);
        }
        let mut needs_separate_counts = !queries
            .iter()
            .all(|query| query.is_attributable_by_fields());
        if !needs_separate_counts {
            let matched = doc! {"$match": restrict_to_unerased(rule, batch_filter(queries))};
            let pipeline = vec![matched, group_by_fields(rule)];
            self.aggregate(rule, pipeline, options, |row| {
                let field_values = row.get_array("_id").map_or(&[][..], Vec::as_slice);
                let mut attributed = false;
                for (count, query) in counts.iter_mut().zip(queries) {
                    if query.matches_fields(field_values) {
                        *count += row_count(row);
                        attributed = true;
                    }
                }
                needs_separate_counts |= !attributed;
            })
            .await?;
        }
        if needs_separate_counts {
            // The fields do not identify the data subject, or the server matched a value that
            // cannot be compared here.
            for (count, query) in counts.iter_mut().zip(queries) {
                let matched = doc! {"$match": restrict_to_unerased(rule, query.filter())};
                let pipeline = vec![matched, doc! {"$count": "count"}];
                *count = 0;
                self.aggregate(rule, pipeline, options, |row| *count = row_count(row))
                    .await?;
            }
        }
        Ok(counts)
    }

    /// Returns for each query whether the rule would erase one of its documents that match any of `others` too.
    pub async fn find_shared(
        &self,
        rule: &CollectionErasure,
        queries: &[&SubjectQuery],
        others: &[Document],
        options: &ReadOptions,
    ) -> Result<Vec<bool>, TargetError> {
        if others.is_empty() {
            return Ok(vec![false; queries.len()]);
        }
        let mut filters = vec![batch_filter(queries)];
        filters.extend(queries.iter().map(|query| query.filter()));
        let mut results = Vec::new();
        for filter in filters {
            let shared =
                doc! {"$and": [restrict_to_unerased(rule, filter), {"$or": others.to_vec()}]};
            let pipeline = vec![doc! {"$match": shared}, doc! {"$count": "count"}];
            let mut found = false;
            self.aggregate(rule, pipeline, options, |_| found = true)
                .await?;
            // The first filter covers the whole batch, which rarely shares a document.
            if !found && results.is_empty() {
                return Ok(vec![false; queries.len()]);
            }
            results.push(found);
        }
        Ok(results.split_off(1))
    }

    pub async fn aggregate(
        &self,
        rule: &CollectionErasure,
        pipeline: Vec<Document>,
        options: &ReadOptions,
        mut on_row: impl FnMut(&Document) + Send,
    ) -> Result<(), TargetError> {
        let action = Action::new(&self.login, format!("read collection {}", rule.collection));
        let session = self.database.client().start_session().into_future();
        let mut session = with_timeout(options.timeout, session, &action).await?;
        if let Some(after) = options.after {
            session.advance_operation_time(after);
        }
        let collection = self.database.collection::<Document>(&rule.collection);
        let mut aggregation = collection
            .aggregate(pipeline)
            .collation(options.collation.clone().unwrap_or_else(simple_collation))
            // The default of 101 rows would cost a second round trip.
            .batch_size(ROWS_PER_RESPONSE)
            .max_time(options.timeout * 4 / 5)
            .read_concern(ReadConcern::majority());
        if let Some(secondary) = &options.secondary {
            aggregation = aggregation
                .selection_criteria(select_member(secondary.clone()))
                .read_concern(ReadConcern::local());
        }
        let mut rows = with_timeout(
            options.timeout,
            aggregation.session(&mut session).into_future(),
            &action,
        )
        .await?;
        loop {
            let row = async { rows.next(&mut session).await.transpose() };
            match with_timeout(options.timeout, row, &action).await? {
                Some(row) => on_row(&row),
                None => return Ok(()),
            }
        }
    }

    /// Counts the secondaries on which none of the data subjects has documents left.
    pub async fn count_confirmed_secondaries(
        &self,
        rules: &[CollectionErasure],
        queries_by_rule: &[Vec<&SubjectQuery>],
        topology: &Topology,
        limits: &ConnectorLimits,
    ) -> usize {
        let mut checks = Vec::with_capacity(topology.secondaries.len());
        for secondary in &topology.secondaries {
            let options = ReadOptions {
                secondary: Some(secondary.clone()),
                after: topology.operation_time,
                timeout: limits.replication,
                collation: None,
            };
            let check = self.is_erased_on_member(rules, queries_by_rule, options);
            checks.push(tokio::time::timeout(limits.replication, check).boxed());
        }
        let results = join_all(checks).await;
        results
            .iter()
            .filter(|results| matches!(results, Ok(true)))
            .count()
    }

    async fn is_erased_on_member(
        &self,
        rules: &[CollectionErasure],
        queries_by_rule: &[Vec<&SubjectQuery>],
        options: ReadOptions,
    ) -> bool {
        for (rule, queries) in rules.iter().zip(queries_by_rule) {
            let counts = self.count_documents(rule, queries, &options).await;
            if !counts.is_ok_and(|counts| counts.iter().all(|count| *count == 0)) {
                return false;
            }
        }
        true
    }
}

/// Selects the replica set member with this address.
fn select_member(address: String) -> SelectionCriteria {
    SelectionCriteria::Predicate(std::sync::Arc::new(move |server| {
        server.address().to_string().eq_ignore_ascii_case(&address)
    }))
}

/// Reads the `count` field of an aggregation result.
fn row_count(row: &Document) -> u64 {
    let count = row.get("count");
    let count = count.and_then(|n| n.as_i64().or_else(|| n.as_i32().map(i64::from)));
    // A row exists only if at least one document matched, so an unreadable count is taken as 1.
    count.and_then(|n| u64::try_from(n).ok()).unwrap_or(1)
}
