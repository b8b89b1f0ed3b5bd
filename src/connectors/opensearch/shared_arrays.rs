//! Keeps an OpenSearch erasure from destroying, and an export from disclosing, a document in which
//! an array also holds other data subjects, such as the members of a household.
//!
//! The configuration check reads only a sample, and a mapping does not show which fields are
//! arrays. So the search that counts a data subject's documents also counts their values, and the
//! documents are read only if there are more values than documents.

use serde_json::{Map, Value, json};

use super::array_elements::{ElementCondition, has_value};
use super::client::OpenSearchClient;
use super::indices::ResolvedIndices;
use super::mappings::FieldMapping;
use super::queries::{SubjectQuery, any_of, subjects_per_query};
use super::responses::parse_counts;
use super::scroll::Scroll;
use crate::collateral_loss::CollateralLoss;
use crate::shared_documents::{erases_whole_array, find_shared_array, shared_array_finding};
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::export_values::parse_json_lossless;
use domicile_erasure::guards::ErasureGuards;
use domicile_shared::target_error::TargetError;

/// Checks the documents that one rule matches.
pub struct SharedArrayGuard<'a> {
    pub client: &'a OpenSearchClient,
    pub rule: &'a IndexErasure,
    pub indices: &'a ResolvedIndices,
    pub guards: ErasureGuards<'a>,
    pub loss: CollateralLoss,
}

impl SharedArrayGuard<'_> {
    /// Fails if the query matches a document that other data subjects share.
    pub async fn check(&self, query: &SubjectQuery) -> Result<(), TargetError> {
        if !self.fields().is_empty() {
            for count in self.count(&[query]).await? {
                count?;
            }
        }
        Ok(())
    }

    /// Returns for each query the number of its documents, or an error if others share one of them.
    pub async fn count(
        &self,
        queries: &[&SubjectQuery],
    ) -> Result<Vec<Result<u64, TargetError>>, TargetError> {
        if queries.is_empty() {
            return Ok(Vec::new());
        }
        let (index, fields) = (&self.rule.index, self.fields());
        let filters = Vec::from_iter(queries.iter().map(|query| &query.filter));
        let people = json!({"filters": {"filters": filters}, "aggs": value_counts(&fields)});
        let primary_only = self.indices.segment_replication;
        let response = self
            .client
            .aggregate(index, json!({"people": people}), None, primary_only)
            .await?;
        let counts = parse_counts(&response, queries.len(), index)?;
        let mut results = Vec::from_iter(counts.iter().copied().map(Ok));
        let mut suspects = Vec::new();
        for (position, (query, count)) in queries.iter().zip(counts).enumerate() {
            // Each matching document has at least one value in each field.
            let is_single_valued = |n| value_count(&response, position, n) == Some(count);
            if count > 0 && !(0..fields.len()).all(is_single_valued) {
                suspects.push((position, *query));
            }
        }
        let clauses = queries.iter().map(|query| query.address_clauses).max();
        for group in suspects.chunks(subjects_per_query(self.rule, clauses.unwrap_or(0))) {
            // Most arrays are harmless or accepted, which one search shows for the whole group.
            let union = any_of(&Vec::from_iter(group.iter().map(|(_, q)| &q.filter)));
            if group.len() > 1 && self.find_refusal(&union, &[]).await?.is_none() {
                continue;
            }
            for (position, query) in group {
                let refusal = self.find_refusal(&query.filter, &query.own_values).await?;
                if let (Some(refusal), Some(result)) = (refusal, results.get_mut(*position)) {
                    *result = Err(refusal);
                }
            }
        }
        Ok(results)
    }

    /// Returns the `where` fields in which the rule could meet a shared array.
    fn fields(&self) -> Vec<(&String, &FieldMapping)> {
        let take_out = self.rule.take_out.as_deref();
        let is_at_risk = |path: &String| erases_whole_array(take_out, path, path);
        let mut fields = Vec::from_iter(&self.indices.fields);
        fields.retain(|(name, field)| {
            self.rule.fields.contains_key(*name) && field.source_paths.iter().any(is_at_risk)
        });
        fields
    }

    /// Reads the documents that `filter` matches, until one has an array that is not accepted.
    async fn find_refusal(
        &self,
        filter: &Value,
        own_values: &[ElementCondition],
    ) -> Result<Option<TargetError>, TargetError> {
        let fields = self.fields();
        let paths = Vec::from_iter(fields.iter().flat_map(|(_, field)| &field.source_paths));
        let mut queries = vec![filter.clone()];
        if let Some(size) = self.indices.indices_per_scroll {
            let groups = self.indices.names.chunks(size);
            queries = groups
                .map(|names| json!({"bool": {"filter": [filter, {"terms": {"_index": names}}]}}))
                .collect();
        }
        for query in queries {
            let body = json!({"query": query, "_source": paths});
            let primary_only = self.indices.segment_replication;
            let mut scroll = Scroll::new(self.client, &self.rule.index, body, primary_only);
            let refusal = self.read_pages(&mut scroll, own_values).await;
            scroll.close().await;
            if let Some(refusal) = refusal? {
                return Ok(Some(refusal));
            }
        }
        Ok(None)
    }

    async fn read_pages(
        &self,
        scroll: &mut Scroll<'_>,
        own_values: &[ElementCondition],
    ) -> Result<Option<TargetError>, TargetError> {
        while let Some(documents) = scroll.next_page().await? {
            for document in documents {
                let source = document.source.and_then(|s| parse_json_lossless(s.get()));
                if let Err(refusal) = self.check_source(&source.unwrap_or_default(), own_values) {
                    return Ok(Some(refusal));
                }
            }
        }
        Ok(None)
    }

    fn check_source(
        &self,
        source: &Value,
        own_values: &[ElementCondition],
    ) -> Result<(), TargetError> {
        let take_out = self.rule.take_out.as_deref();
        for (_, field) in self.fields() {
            let paths = &field.source_paths;
            let is_visible = paths.iter().any(|path| has_value(source, path, &|_| true));
            for path in paths {
                let own = own_values.iter().find(|own| own.paths.contains(path));
                let is_foreign = |text: &str| own.is_none_or(|own| !own.accepts(text));
                let array = if !is_visible {
                    // `_source` excludes the field or `copy_to` fills it, so its owners are unknown.
                    Some(path.clone())
                } else if has_value(source, path, &is_foreign) {
                    find_shared_array(source, path)
                } else {
                    None
                };
                if let Some(array) = array.filter(|a| erases_whole_array(take_out, path, a)) {
                    let finding = shared_array_finding(&self.rule.index, &array, self.loss);
                    self.guards.check_accepted(&finding)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns an aggregation for each field whose values the server can count.
fn value_counts(fields: &[(&String, &FieldMapping)]) -> Map<String, Value> {
    let mut aggregations = Map::new();
    for (number, (name, field)) in fields.iter().enumerate() {
        let count = json!({"value_count": {"field": name}});
        let aggregation = match &field.nested_path {
            _ if !field.countable => continue,
            Some(path) => json!({"nested": {"path": path}, "aggs": {"values": count}}),
            None => count,
        };
        aggregations.insert(format!("field{number}"), aggregation);
    }
    aggregations
}

/// Returns the result of [`value_counts`] for one query and one field.
fn value_count(response: &Value, query: usize, field: usize) -> Option<u64> {
    let path = format!("/aggregations/people/buckets/{query}/field{field}");
    let count = response.pointer(&path)?;
    count.get("values").unwrap_or(count).get("value")?.as_u64()
}
