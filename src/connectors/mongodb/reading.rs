//! Counts data subjects' documents on the primary and on secondaries.
//!
//! Reads on the primary use the read concern `majority`, so that a failover cannot roll back what
//! they saw. One aggregation covers a whole batch, and documents are attributed to data subjects by
//! the values of the rule's fields.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use mongodb::bson::{self, Document, doc};
use mongodb::options::{Collation, ReadConcern, SelectionCriteria};

use super::queries::{Query, any_of, by_fields, undone};
use super::server::{Server, Standing, asked};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::TargetError;

/// Selects the member to read from, and how fresh its data must be.
#[derive(Clone, Default)]
pub struct Reading {
    /// The address of the secondary to read from, or `None` for the primary.
    pub secondary: Option<String>,
    /// The member must have applied the oplog up to this timestamp.
    pub after: Option<bson::Timestamp>,
    /// The timeout for each response.
    pub limit: Duration,
}

/// Returns the collation for binary string comparison. A collection's default collation may treat
/// the identifiers of different data subjects as equal.
pub fn exactly() -> Collation {
    Collation::builder().locale("simple").build()
}

impl Server {
    /// Counts each data subject's documents that the rule has yet to erase.
    pub async fn count(
        &self,
        rule: &CollectionErasure,
        queries: &[&Query],
        how: &Reading,
    ) -> Result<Vec<u64>, TargetError> {
        let mut counts = vec![0; queries.len()];
        if queries.is_empty() {
            return Ok(counts);
        }
        let mut unknown = !queries.iter().all(|query| query.is_told_by_fields());
        if !unknown {
            let matched = doc! {"$match": undone(rule, any_of(queries))};
            let pipeline = vec![matched, by_fields(rule)];
            self.aggregate(rule, pipeline, how, |row| {
                let found = row.get_array("_id").map_or(&[][..], Vec::as_slice);
                let mut known = false;
                for (count, query) in counts.iter_mut().zip(queries) {
                    if query.has(found) {
                        *count += number(row);
                        known = true;
                    }
                }
                unknown |= !known;
            })
            .await?;
        }
        if unknown {
            // The fields do not identify the data subject, or the server matched a value that
            // cannot be compared here.
            for (count, query) in counts.iter_mut().zip(queries) {
                let matched = doc! {"$match": undone(rule, query.filter())};
                let pipeline = vec![matched, doc! {"$count": "count"}];
                *count = 0;
                self.aggregate(rule, pipeline, how, |row| *count = number(row))
                    .await?;
            }
        }
        Ok(counts)
    }

    async fn aggregate(
        &self,
        rule: &CollectionErasure,
        pipeline: Vec<Document>,
        how: &Reading,
        mut each: impl FnMut(&Document) + Send,
    ) -> Result<(), TargetError> {
        let doing = format!("read collection {}", rule.collection);
        let session = self.database.client().start_session().into_future();
        let mut session = asked(how.limit, session, &doing).await?;
        if let Some(after) = how.after {
            session.advance_operation_time(after);
        }
        let collection = self.database.collection::<Document>(&rule.collection);
        let mut question = collection
            .aggregate(pipeline)
            .collation(exactly())
            .max_time(how.limit * 4 / 5)
            .read_concern(ReadConcern::majority());
        if let Some(secondary) = &how.secondary {
            question = question
                .selection_criteria(only(secondary.clone()))
                .read_concern(ReadConcern::local());
        }
        let mut rows = asked(
            how.limit,
            question.session(&mut session).into_future(),
            &doing,
        )
        .await?;
        loop {
            let row = async { rows.next(&mut session).await.transpose() };
            match asked(how.limit, row, &doing).await? {
                Some(row) => each(&row),
                None => return Ok(()),
            }
        }
    }

    /// Counts the secondaries on which none of the data subjects has documents left.
    pub async fn followers(
        &self,
        rules: &[CollectionErasure],
        people: &[Vec<&Query>],
        standing: &Standing,
        limits: &ConnectorLimits,
    ) -> usize {
        let mut asked = Vec::with_capacity(standing.secondaries.len());
        for secondary in &standing.secondaries {
            let how = Reading {
                secondary: Some(secondary.clone()),
                after: standing.written,
                limit: limits.replication,
            };
            let shows = self.shows_none(rules, people, how);
            asked.push(tokio::time::timeout(limits.replication, shows).boxed());
        }
        let shown = join_all(asked).await;
        shown
            .iter()
            .filter(|shown| matches!(shown, Ok(true)))
            .count()
    }

    async fn shows_none(
        &self,
        rules: &[CollectionErasure],
        people: &[Vec<&Query>],
        how: Reading,
    ) -> bool {
        for (rule, queries) in rules.iter().zip(people) {
            let counts = self.count(rule, queries, &how).await;
            if !counts.is_ok_and(|counts| counts.iter().all(|count| *count == 0)) {
                return false;
            }
        }
        true
    }
}

/// Selects the replica set member with this address.
fn only(address: String) -> SelectionCriteria {
    SelectionCriteria::Predicate(std::sync::Arc::new(move |server| {
        server.address().to_string().eq_ignore_ascii_case(&address)
    }))
}

/// Reads the `count` field of an aggregation result.
fn number(row: &Document) -> u64 {
    let count = row.get("count");
    let count = count.and_then(|n| n.as_i64().or_else(|| n.as_i32().map(i64::from)));
    // A row exists only if at least one document matched, so an unreadable count is taken as 1.
    count.and_then(|n| u64::try_from(n).ok()).unwrap_or(1)
}
