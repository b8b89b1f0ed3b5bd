//! Exports a data subject's OpenSearch documents for an access request. The documents are selected
//! by the same rules (an index and the fields to match) as in an erasure.
//!
//! A document that matches several rules is exported once.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use serde_json::{Value, json};

use super::OpenSearchConnector;
use super::array_elements::extract_subject_elements;
use super::client::OpenSearchClient;
use super::indices::ResolvedIndices;
use super::queries::SubjectQuery;
use super::responses::Document;
use super::scroll::Scroll;
use super::shared_arrays::SharedArrayGuard;
use crate::collateral_loss::CollateralLoss;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::export_values::parse_json_lossless;
use domicile_erasure::guards::ErasureGuards;
use domicile_requests::evidence::Evidence;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The state of one data subject's export.
struct DocumentExporter<'a> {
    client: &'a OpenSearchClient,
    /// The documents exported so far, stored as hashes because there may be many.
    exported: HashSet<u64>,
    hasher: RandomState,
    writer: &'a mut dyn ExportWriter,
}

impl OpenSearchConnector {
    /// Exports the documents that each rule matches.
    pub(super) async fn export_subject(
        &self,
        subject: Subject<'_>,
        guards: ErasureGuards<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let client = self.client(&self.probe_client)?;
        let all_indices = self.resolve_indices(&client).await?;
        let (batch, failures) = self.prepare_batch(&all_indices, &[subject]);
        if let Some(failure) = failures.into_iter().flatten().next() {
            return Err(failure);
        }
        let mut exporter = DocumentExporter {
            client: &client,
            exported: HashSet::new(),
            hasher: RandomState::new(),
            writer,
        };
        let mut counts = Vec::with_capacity(self.rules.len());
        let queries = batch.iter().flat_map(|member| &member.queries);
        for ((rule, indices), query) in self.rules.iter().zip(&all_indices).zip(queries) {
            client.refresh(&rule.index).await?;
            let guard = SharedArrayGuard {
                client: &client,
                rule,
                indices,
                guards,
                loss: CollateralLoss::Confidentiality,
            };
            guard.check(query).await?;
            let count = exporter.export_matches(rule, query, indices);
            counts.push(count.await?);
        }
        Ok(self.evidence(&counts))
    }
}

impl DocumentExporter<'_> {
    /// Exports the documents that a query matches. Returns how many of them had not been exported
    /// before.
    async fn export_matches(
        &mut self,
        rule: &IndexErasure,
        query: &SubjectQuery,
        indices: &ResolvedIndices,
    ) -> Result<u64, TargetError> {
        let (exported_before, index) = (self.exported.len(), &rule.index);
        let (mut filter, primary_only) = (query.filter.clone(), indices.segment_replication);
        if indices.indices_per_scroll.is_some() {
            // The server fails the search instead of omitting an index if there are too many.
            let all_indices = i32::MAX as usize;
            filter = self
                .client
                .restrict_to_matching_indices(index, &filter, all_indices, primary_only)
                .await?;
        }
        let mut scroll = Scroll::new(self.client, index, json!({"query": filter}), primary_only);
        let result = self.export_pages(rule, query, &mut scroll).await;
        scroll.close().await;
        result?;
        Ok(u64::try_from(self.exported.len() - exported_before).unwrap_or(u64::MAX))
    }

    async fn export_pages(
        &mut self,
        rule: &IndexErasure,
        query: &SubjectQuery,
        scroll: &mut Scroll<'_>,
    ) -> Result<(), TargetError> {
        while let Some(documents) = scroll.next_page().await? {
            for document in documents {
                self.export_document(rule, query, document).await?;
            }
        }
        Ok(())
    }

    /// Writes a document unless it was exported before. If the rule names a shared array
    /// (`takeOut`), writes only the data subject's elements of it.
    async fn export_document(
        &mut self,
        rule: &IndexErasure,
        query: &SubjectQuery,
        document: Document,
    ) -> Result<(), TargetError> {
        let Document {
            index,
            id,
            routing,
            source,
        } = document;
        // With custom routing, each shard can hold a document with the same ID.
        let document_key = (&index, &id, &routing);
        let array = rule.take_out.as_ref();
        let hash = self.hasher.hash_one((document_key, array));
        let exported_in_full = array.is_some()
            && self
                .exported
                .contains(&self.hasher.hash_one((document_key, None::<&String>)));
        if exported_in_full || !self.exported.insert(hash) {
            return Ok(());
        }
        let source = source.and_then(|source| parse_json_lossless(source.get()));
        let source = match (source, array) {
            (Some(source), Some(array)) => {
                // The rest of the document is shared or belongs to other data subjects.
                let elements = extract_subject_elements(&source, array, &query.element_conditions);
                Some(elements.ok_or_else(|| element_not_found(&index, array))?)
            }
            (source, _) => source,
        };
        let Some(Value::Object(mut record)) = source else {
            let message = format!(
                "failed to export from index {index}: _source is disabled; export the documents manually"
            );
            return Err(TargetError::new(FailureReason::Refused, message));
        };
        record.insert("_id".into(), id.into());
        self.writer.write_record(&index, &record.into()).await
    }
}

/// Reports that the search matched a document in whose `_source` the data subject's element cannot
/// be found.
fn element_not_found(index: &str, array: &str) -> TargetError {
    let message = format!(
        "failed to export a document of index {index}: the search matched it, but the array {array} in _source does not contain the \
         identifier exactly as submitted. Export the document manually"
    );
    TargetError::new(FailureReason::Refused, message)
}
