//! Exports a data subject's MongoDB documents for an access request, holding at most one cursor
//! batch in memory. The documents are selected by the same rules (a collection and the fields to
//! match) as in an erasure.

use mongodb::bson::{Document, doc};
use mongodb::options::ReadConcern;

use super::client::{MongoClient, with_timeout};
use super::count::simple_collation;
use super::error::{Action, map_driver_error};
use super::json::to_export_record;
use super::queries::SubjectQuery;
use super::shared_arrays::guard_disclosure;
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::export_values::CHUNK_SIZE;
use domicile_erasure::guards::ErasureGuards;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The state of one data subject's export.
pub struct DocumentExporter<'e> {
    pub client: &'e MongoClient,
    pub guards: ErasureGuards<'e>,
    pub writer: &'e mut dyn ExportWriter,
    pub limits: &'e ConnectorLimits,
}

impl DocumentExporter<'_> {
    /// Exports a data subject's documents, and returns the number exported by each rule. `queries`
    /// has one entry per rule.
    pub async fn export(
        &mut self,
        rules: &[CollectionErasure],
        queries: &[SubjectQuery],
    ) -> Result<Vec<u64>, TargetError> {
        let mut counts: Vec<u64> = Vec::with_capacity(rules.len());
        for (rule_index, (rule, query)) in rules.iter().zip(queries).enumerate() {
            // Skip documents that an earlier rule exported from the same collection, unless that
            // rule exported only array elements.
            let earlier = rules.iter().zip(queries).take(rule_index);
            let earlier = earlier.filter(|(other, _)| {
                other.collection == rule.collection && other.take_out.is_none()
            });
            let earlier: Vec<Document> = earlier.map(|(_, query)| query.filter()).collect();
            let mut filter = vec![query.filter()];
            if !earlier.is_empty() {
                filter.push(doc! {"$nor": earlier});
            }
            let exported = counts.iter().sum();
            counts.push(
                self.export_rule(rule, query, doc! {"$and": filter}, exported)
                    .await?,
            );
        }
        Ok(counts)
    }

    /// Exports the documents that match `filter`, and returns their number. `exported` is the
    /// number of documents that earlier rules exported, from which file names continue.
    async fn export_rule(
        &mut self,
        rule: &CollectionErasure,
        query: &SubjectQuery,
        filter: Document,
        exported: u64,
    ) -> Result<u64, TargetError> {
        let (client, limits) = (self.client, self.limits);
        let action = Action::new(
            &client.login,
            format!("read collection {}", rule.collection),
        );
        let collection = client.database.collection::<Document>(&rule.collection);
        let cursor = collection
            .find(filter)
            .collation(simple_collation())
            .read_concern(ReadConcern::majority())
            .into_future();
        let mut cursor = with_timeout(limits.response, cursor, &action).await?;
        let mut count = 0;
        while with_timeout(limits.response, cursor.advance(), &action).await? {
            let document = cursor.deserialize_current();
            let mut document = document.map_err(|e| map_driver_error(&e, &action))?;
            if let Some(selector) = query.element_selector() {
                // The rest of the document belongs to other data subjects, or is shared.
                let projected = selector.project(document);
                document = projected.ok_or_else(|| unmatched_elements_error(rule))?;
            }
            guard_disclosure(rule, query, &document, self.guards)?;
            let (record, files) =
                to_export_record(&rule.collection, exported + count + 1, document);
            for file in files {
                let field: Vec<&str> = file.field.iter().map(String::as_str).collect();
                self.writer
                    .start_value_file(&rule.collection, &field, &file.name)
                    .await?;
                for chunk in file.bytes.chunks(CHUNK_SIZE) {
                    self.writer.write_bytes(chunk).await?;
                }
            }
            self.writer.write_record(&rule.collection, &record).await?;
            count += 1;
        }
        Ok(count)
    }
}

/// Returns the error for a document that the server matched, but in which the connector finds no
/// matching element.
fn unmatched_elements_error(rule: &CollectionErasure) -> TargetError {
    let array_path = rule.take_out.as_deref().unwrap_or_default();
    let message = format!(
        "failed to export a document of collection {}: the data subject's elements in the array {array_path} cannot be distinguished from \
         those of other data subjects; export the document manually",
        rule.collection
    );
    TargetError::new(FailureReason::Refused, message)
}
