//! Part of the OpenSearch connector's configuration check. Finds data that an erasure rule (an
//! index and the fields to match) misses, and data of other data subjects that it would erase.
//!
//! Looks for documents that several data subjects share, values that are not indexed, and documents
//! in cold storage or a failure store. All queries are cheap, and findings (the reported problems)
//! contain only the names of indices and fields, never values.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};

use super::checks::summarize_names;
use super::client::OpenSearchClient;
use super::indices::{ResolvedIndices, field_prefix};
use super::queries::only_filter_query;
use crate::collateral_loss::CollateralLoss;
use crate::shared_documents::{
    erases_whole_array, find_shared_array, polymorphic_id_finding, shared_array_finding,
};
use domicile_api::rights_targets::IndexErasure;
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::TargetError;

/// Number of documents sampled from each end of the indices.
const SAMPLE_SIZE: u32 = 200;

impl OpenSearchClient {
    /// Reports an `only` filter that matches no document, and shared arrays in sampled documents
    /// that the rule would erase whole.
    pub async fn check_sampled_documents(
        &self,
        rule: &IndexErasure,
        indices: &ResolvedIndices,
    ) -> Result<Vec<Finding>, TargetError> {
        let index = &rule.index;
        let mut findings = BTreeSet::new();
        if let Some(only_filter) = only_filter_query(rule, &indices.fields)? {
            let total = json!({"match_all": {}});
            let queries = [&only_filter, &total];
            let counts = self
                .count(index, &queries, None, indices.segment_replication)
                .await?;
            if matches!(counts[..], [0, total] if total > 0) {
                let fields: Vec<&str> = rule.only.keys().map(String::as_str).collect();
                let fields = fields.join(", ");
                findings.insert(unmatched_filter_finding(index, &fields));
            }
        }
        let fields = rule
            .fields
            .keys()
            .filter_map(|name| indices.fields.get(name));
        let sources: BTreeSet<&str> = fields
            .flat_map(|field| &field.source_paths)
            .map(String::as_str)
            .collect();
        if sources.is_empty() {
            return Ok(findings.into_iter().collect());
        }
        for order in ["asc", "desc"] {
            let sort = json!([{"_doc": order}]);
            let body = json!({"size": SAMPLE_SIZE, "_source": sources, "sort": sort, "track_total_hits": false});
            let response = self.search(index, &body).await?;
            let documents = response.pointer("/hits/hits").and_then(Value::as_array);
            let documents = documents.into_iter().flatten();
            for document in documents.filter_map(|document| document.get("_source")) {
                let shared_arrays = sources.iter().filter_map(|field| {
                    let array = find_shared_array(document, field)?;
                    erases_whole_array(rule.take_out.as_deref(), field, &array).then_some(array)
                });
                findings.extend(
                    shared_arrays.map(|array| {
                        shared_array_finding(index, &array, CollateralLoss::Documents)
                    }),
                );
            }
        }
        Ok(findings.into_iter().collect())
    }

    /// Reports fields that hold the IDs of several entity types, unless the rule restricts the
    /// type.
    pub async fn check_polymorphic_ids(
        &self,
        rule: &IndexErasure,
    ) -> Result<Vec<Finding>, TargetError> {
        let mut findings = Vec::new();
        for field in rule.fields.keys() {
            let mut prefixes = vec![field_prefix(field)];
            if !field.contains('.') {
                // The field's first word, and common prefixes of type discriminator fields.
                let stem = field.split(|c: char| !c.is_lowercase()).next();
                prefixes = vec![stem.unwrap_or_default(), "content", "table", "model"];
            }
            let mappings = self.mappings(&rule.index, &prefixes).await?;
            let indices = mappings.as_object().into_iter().flatten();
            let siblings: BTreeSet<&str> = indices
                .filter_map(|(_, index)| sibling_fields(index.get("mappings")?, field))
                .flatten()
                .collect();
            let matched_fields = rule.fields.keys().chain(rule.only.keys());
            findings.extend(polymorphic_id_finding(
                &rule.index,
                field,
                matched_fields,
                siblings,
            ));
        }
        Ok(findings)
    }

    /// Reports documents in which one of the rule's fields is not indexed because the index had
    /// reached its field limit.
    pub async fn check_ignored_fields(
        &self,
        rule: &IndexErasure,
        indices: &ResolvedIndices,
    ) -> Result<Option<Finding>, TargetError> {
        if !indices.ignores_excess_fields {
            return Ok(None);
        }
        let index = &rule.index;
        // For an ignored object, `_ignored` holds only the object's name, so search for every
        // parent path too.
        let names = indices.fields.keys().flat_map(|name| {
            let ends = name.match_indices('.').map(|(end, _)| end);
            ends.chain([name.len()]).filter_map(|end| name.get(..end))
        });
        let ignored = json!({"terms": {"_ignored": names.collect::<BTreeSet<_>>()}});
        let queries = [&ignored];
        let counts = self
            .count(index, &queries, None, indices.segment_replication)
            .await?;
        let count: u64 = counts.into_iter().sum();
        let fields: Vec<&str> = rule.fields.keys().map(String::as_str).collect();
        let fields = fields.join(", ");
        Ok((count > 0).then(|| ignored_values_finding(index, &fields, count)))
    }

    /// Reports documents in cold storage or a failure store, which searches do not cover. Most
    /// servers have neither and return an error, which is ignored.
    pub async fn check_unsearched_storage(&self, index: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        let pattern = json!({"filters": {"index_pattern": index}});
        let cold_path = ["_cold", "indices", "_search"];
        if let Some(listing) = self
            .try_request(Method::POST, &cold_path, Some(&pattern))
            .await
        {
            findings.extend(cold_storage_finding(&listing, index));
        }
        let streams_path = ["_data_stream", index];
        if let Some(listing) = self.try_request(Method::GET, &streams_path, None).await {
            findings.extend(failure_store_finding(&listing, index));
        }
        findings
    }
}

/// Returns the properties of the object that contains `field`. Returns `None` if that object is not
/// mapped or `field` is a multi-field.
fn sibling_fields<'m>(
    object: &'m Value,
    field: &str,
) -> Option<impl Iterator<Item = &'m str> + use<'m>> {
    let mut object = object;
    let (parent_path, _) = field.rsplit_once('.').unwrap_or_default();
    for name in parent_path.split('.').filter(|name| !name.is_empty()) {
        object = object.get("properties")?.get(name)?;
    }
    let fields = object.get("properties")?.as_object()?;
    Some(fields.keys().map(String::as_str))
}

/// Reports that no document matches the rule's `only` filter.
fn unmatched_filter_finding(index: &str, fields: &str) -> Finding {
    let message = format!(
        "no document in index {index} matches the rule's \"only\" filter on {fields}, so the rule never matches. Check the filter's \
         values"
    );
    Finding::new(Severity::Omission, message).with_object(format!("{index}.{fields}"))
}

/// Reports documents whose values in the rule's fields are not indexed.
fn ignored_values_finding(index: &str, fields: &str, count: u64) -> Finding {
    let message = format!(
        "{count} documents in index {index} have unindexed values in {fields}, so the rule cannot match them. The values were \
         malformed, or the index had reached its field limit (ignore_dynamic_beyond_limit). Add the field to the mapping and reindex \
         these documents"
    );
    Finding::new(Severity::Omission, message).with_object(format!("{index}._ignored"))
}

/// Reports indices that Amazon OpenSearch Service has moved to cold storage.
fn cold_storage_finding(listing: &Value, index: &str) -> Option<Finding> {
    let indices = listing.get("indices")?.as_array()?.iter();
    let names = indices.filter_map(|entry| entry.get("index")?.as_str());
    let names: Vec<&str> = names.collect();
    let message = format!(
        "index {} is in cold storage, so Domicile cannot search or erase its documents, and they reappear when the index is reattached. \
         Attach the index while requests are processed, or delete it before the requests are due",
        summarize_names(&names)
    );
    let finding = Finding::new(Severity::Omission, message).with_object(format!("{index}::cold"));
    (!names.is_empty()).then_some(finding)
}

/// Reports data streams that keep rejected documents in a failure store.
fn failure_store_finding(listing: &Value, index: &str) -> Option<Finding> {
    let streams = listing.get("data_streams")?.as_array()?.iter();
    let with_failures = streams.filter(|stream| {
        let failure_indices = stream.pointer("/failure_store/indices");
        failure_indices
            .and_then(Value::as_array)
            .is_some_and(|failure_indices| !failure_indices.is_empty())
    });
    let names = with_failures.filter_map(|stream| stream.get("name")?.as_str());
    let names: Vec<&str> = names.collect();
    let message = format!(
        "data stream {} keeps rejected documents in its failure store, which the rule does not search. Set the failure store's \
         retention to at most residueDays, or disable it and delete its indices",
        summarize_names(&names)
    );
    let finding =
        Finding::new(Severity::Omission, message).with_object(format!("{index}::failures"));
    (!names.is_empty()).then_some(finding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_sibling_fields() {
        let about =
            json!({"properties": {"item_id": {"type": "long"}, "item_type": {"type": "keyword"}}});
        let mapping = json!({"properties": {"about": about, "id": {"type": "text", "fields": {}}}});
        let names = |field: &str| sibling_fields(&mapping, field).map(Iterator::collect::<Vec<_>>);
        assert_eq!(names("about.item_id"), Some(vec!["item_id", "item_type"]));
        assert_eq!(names("id"), Some(vec!["about", "id"]));
        assert_eq!(names("id.raw"), None);
    }

    #[test]
    fn reports_cold_storage_and_failure_stores() {
        let cold = json!({"total_results": 4, "indices": [
            {"index": "orders-1"}, {"index": "orders-2"}, {"index": "orders-3"}, {"index": "orders-4"}]});
        let finding = cold_storage_finding(&cold, "orders-*").unwrap();
        assert!(
            finding.detail.contains("orders-3 (and 1 more)"),
            "{finding:?}"
        );
        assert_eq!(finding.about.as_deref(), Some("orders-*::cold"));
        for empty in [json!({"total_results": 0, "indices": []}), json!({})] {
            assert_eq!(cold_storage_finding(&empty, "orders-*"), None);
        }
        let stream = |failure_indices: Value| json!({"data_streams": [{"name": "logs", "failure_store": {"enabled": true, "indices": failure_indices}}]});
        let finding =
            failure_store_finding(&stream(json!([{"index_name": ".fs-logs-1"}])), "logs").unwrap();
        assert_eq!(finding.about.as_deref(), Some("logs::failures"));
        assert_eq!(failure_store_finding(&stream(json!([])), "logs"), None);
        let no_failure_store = json!({"data_streams": [{"name": "logs", "indices": [{}]}]});
        assert_eq!(failure_store_finding(&no_failure_store, "logs"), None);
    }

    #[test]
    fn omission_names_are_stable() {
        let finding = unmatched_filter_finding("notes", "kind, type");
        assert_eq!(finding.name(), "notes.kind, type");
        let finding = ignored_values_finding("logs", "id", 7);
        assert_eq!(finding.name(), "logs._ignored");
        let cold =
            json!({"indices": [{"index": "a"}, {"index": "b"}, {"index": "c"}, {"index": "d"}]});
        let finding = cold_storage_finding(&cold, "*").unwrap();
        assert_eq!(finding.name(), "*::cold");
        let streams =
            json!({"data_streams": [{"name": "logs", "failure_store": {"indices": [{}]}}]});
        let finding = failure_store_finding(&streams, "logs").unwrap();
        assert_eq!(finding.name(), "logs::failures");
    }
}
