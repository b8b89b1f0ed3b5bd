//! Exports a data subject's documents from OpenSearch.
//!
//! Documents are read with a scroll search, which sees a consistent snapshot and reports the total.
//! A result that falls short of the total is an error. A document that matches several rules is
//! exported once.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use serde_json::Value;

use super::OpenSearch;
use super::answers::{Document, Portion};
use super::elements::only_theirs;
use super::fault::odd;
use super::queries::Query;
use super::server::Server;
use domicile_api::rights_targets::IndexErasure;
use domicile_buckets::http::MAX_RESPONSE_BYTES;
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::plain::parse_json_lossless;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Evidence;

/// Page sizes to try in order, as (documents, maximum bytes). If a page is too large, documents are
/// read one at a time.
const PORTIONS: [(usize, usize); 2] = [(100, 2 << 20), (1, MAX_RESPONSE_BYTES)];

struct Handing<'a> {
    server: &'a Server,
    /// The documents exported so far, stored as hashes because there may be many.
    handed: HashSet<u64>,
    hashes: RandomState,
    to: &'a mut dyn ExportWriter,
}

impl OpenSearch {
    /// Exports the documents that each rule matches.
    pub(super) async fn export_all(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let server = self.server(&self.prober)?;
        let all_indices = self.all_indices(&server).await?;
        let (people, failures) = self.people(&all_indices, &[subject]);
        if let Some(failure) = failures.into_iter().flatten().next() {
            return Err(failure);
        }
        let mut handing = Handing {
            server: &server,
            handed: HashSet::new(),
            hashes: RandomState::new(),
            to,
        };
        let mut found = Vec::with_capacity(self.rules.len());
        let queries = people.iter().flat_map(|person| &person.queries);
        for ((rule, indices), query) in self.rules.iter().zip(&all_indices).zip(queries) {
            server.refresh(&rule.index).await?;
            let count = handing.all(rule, query, indices.by_segments);
            found.push(count.await?);
        }
        Ok(self.evidence(&found))
    }
}

impl Handing<'_> {
    /// Exports the documents that a query matches. Returns how many of them had not been exported
    /// before.
    async fn all(
        &mut self,
        rule: &IndexErasure,
        query: &Query,
        primary: bool,
    ) -> Result<u64, TargetError> {
        let (before, index) = (self.handed.len(), &rule.index);
        for (count, bytes) in PORTIONS {
            let filter = &query.filter;
            let first = self.server.read(index, filter, (count, bytes), primary);
            let Some(mut portion) = first.await? else {
                continue;
            };
            let through = self.go_through(rule, query, &mut portion, bytes).await;
            self.server.close(&portion.search).await;
            if through? {
                return Ok(u64::try_from(self.handed.len() - before).unwrap_or(u64::MAX));
            }
        }
        let words = format!(
            "failed to export from index {index}: a document exceeds {} MiB; export it manually",
            MAX_RESPONSE_BYTES >> 20
        );
        Err(TargetError::new(FailureReason::Refused, words))
    }

    /// Exports this page and all following pages. Returns `false` if a page exceeded `max_bytes`.
    async fn go_through(
        &mut self,
        rule: &IndexErasure,
        query: &Query,
        portion: &mut Portion,
        bytes: usize,
    ) -> Result<bool, TargetError> {
        let (all, mut seen, index) = (portion.all, 0, &rule.index);
        while !portion.documents.is_empty() {
            for document in std::mem::take(&mut portion.documents) {
                seen += 1;
                self.hand_on(rule, query, document).await?;
            }
            let next = self.server.read_on(index, &portion.search, bytes);
            let Some(next) = next.await? else {
                return Ok(false);
            };
            *portion = next;
        }
        if seen != all {
            return Err(odd(
                index,
                "the number of documents returned differs from the reported total",
            ));
        }
        Ok(true)
    }

    async fn hand_on(
        &mut self,
        rule: &IndexErasure,
        query: &Query,
        document: Document,
    ) -> Result<(), TargetError> {
        let Document {
            index,
            id,
            routing,
            source,
        } = document;
        // With custom routing, each shard can hold a document with the same ID.
        let whole = (&index, &id, &routing);
        let list = rule.take_out.as_ref();
        let part = self.hashes.hash_one((whole, list));
        let handed = list.is_some()
            && self
                .handed
                .contains(&self.hashes.hash_one((whole, None::<&String>)));
        if handed || !self.handed.insert(part) {
            return Ok(());
        }
        let source = source.and_then(|source| parse_json_lossless(source.get()));
        let source = match (source, list) {
            (Some(source), Some(list)) => {
                // The rest of the document is shared or belongs to other data subjects.
                let theirs = only_theirs(&source, list, &query.element);
                Some(theirs.ok_or_else(|| unseen(&index, list))?)
            }
            (source, _) => source,
        };
        let Some(Value::Object(mut record)) = source else {
            let words = format!(
                "failed to export from index {index}: _source is disabled; export the documents manually"
            );
            return Err(TargetError::new(FailureReason::Refused, words));
        };
        record.insert("_id".into(), id.into());
        self.to.write_record(&index, &record.into()).await
    }
}

/// Reports that the search matched a document in whose `_source` the data subject's element cannot
/// be found.
fn unseen(index: &str, list: &str) -> TargetError {
    let words = format!(
        "failed to export a document of index {index}: the search matched it, but the array {list} in _source does not contain the \
         identifier exactly as submitted. Export the document manually"
    );
    TargetError::new(FailureReason::Refused, words)
}
