//! Exports a data subject's MongoDB documents, holding at most one cursor batch in memory.

use mongodb::bson::{Document, doc};
use mongodb::options::ReadConcern;

use super::fault::failure;
use super::json::record;
use super::queries::Query;
use super::reading::exactly;
use super::server::{Server, asked};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::plain::CHUNK_SIZE;
use domicile_ledger::failure::{TargetError, FailureReason};

impl Server {
    /// Exports a data subject's documents, and returns the number exported by each rule. `queries`
    /// has one entry per rule.
    pub async fn export(
        &self,
        rules: &[CollectionErasure],
        queries: &[Query],
        to: &mut dyn ExportWriter,
        limits: &ConnectorLimits,
    ) -> Result<Vec<u64>, TargetError> {
        let mut counts: Vec<u64> = Vec::with_capacity(rules.len());
        for (number, (rule, query)) in rules.iter().zip(queries).enumerate() {
            // Skip documents that an earlier rule exported from the same collection, unless that
            // rule exported only array elements.
            let earlier = rules.iter().zip(queries).take(number);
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
                self.hand_on(rule, query, doc! {"$and": filter}, exported, to, limits)
                    .await?,
            );
        }
        Ok(counts)
    }

    async fn hand_on(
        &self,
        rule: &CollectionErasure,
        query: &Query,
        filter: Document,
        exported: u64,
        to: &mut dyn ExportWriter,
        limits: &ConnectorLimits,
    ) -> Result<u64, TargetError> {
        let doing = format!("read collection {}", rule.collection);
        let collection = self.database.collection::<Document>(&rule.collection);
        let found = collection
            .find(filter)
            .collation(exactly())
            .read_concern(ReadConcern::majority())
            .into_future();
        let mut found = asked(limits.response, found, &doing).await?;
        let mut count = 0;
        while asked(limits.response, found.advance(), &doing).await? {
            let document = found.deserialize_current();
            let mut document = document.map_err(|e| failure(&e, &doing))?;
            if let Some(elements) = query.elements() {
                // The rest of the document belongs to other data subjects, or is shared.
                let theirs = elements.only_theirs(document);
                document = theirs.ok_or_else(|| unseen(rule))?;
            }
            let (record, files) = record(&rule.collection, exported + count + 1, document);
            for file in files {
                let field: Vec<&str> = file.field.iter().map(String::as_str).collect();
                to.start_value_file(&rule.collection, &field, &file.name).await?;
                for piece in file.bytes.chunks(CHUNK_SIZE) {
                    to.write_bytes(piece).await?;
                }
            }
            to.write_record(&rule.collection, &record).await?;
            count += 1;
        }
        Ok(count)
    }
}

/// Returns the error for a document that the server matched, but in which the connector finds no
/// matching element.
fn unseen(rule: &CollectionErasure) -> TargetError {
    let list = rule.take_out.as_deref().unwrap_or_default();
    let words = format!(
        "failed to export a document of collection {}: the data subject's elements in the array {list} cannot be distinguished from \
         those of other data subjects; export the document manually",
        rule.collection
    );
    TargetError::new(FailureReason::Refused, words)
}
