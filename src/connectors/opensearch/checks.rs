//! The configuration check of the OpenSearch connector: tests each erasure rule (an index and the
//! fields to match) against the indices, their mappings and the user's permissions.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.
//!
//! Permissions are tested with a write that matches nothing, so the checks never change a document.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::OpenSearchConnector;
use super::array_elements::removal_script;
use super::client::OpenSearchClient;
use super::indices::ResolvedIndices;
use super::responses::DocumentVersion;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::connector::rule_error_to_finding;
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::TargetError;

/// Maximum number of index names in a finding.
const MAX_LISTED_NAMES: usize = 3;

impl OpenSearchConnector {
    /// Runs the checks for every rule.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let client = self.client(&self.probe_client)?;
        let mut findings = Vec::new();
        for rule in &self.rules {
            match check_rule(&client, rule).await {
                Ok(rule_findings) => findings.extend(rule_findings),
                Err(failure) => findings.push(rule_error_to_finding(failure)?),
            }
        }
        if self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                "deleted documents remain in snapshots, and in an index's segment files until those are merged. Set residueDays to \
                     the number of days that the documents remain. Without residueDays, letters give no date. To remove \
                     the documents from the segments sooner, run POST INDEX/_forcemerge?only_expunge_deletes=true",
            ));
        }
        findings.dedup();
        Ok(findings)
    }
}

/// Tries the requests that an erasure by this rule needs, and looks for data that it would miss or
/// wrongly erase.
async fn check_rule(
    client: &OpenSearchClient,
    rule: &IndexErasure,
) -> Result<Vec<Finding>, TargetError> {
    let indices = ResolvedIndices::fetch(client, rule).await?;
    let (index, match_none) = (&rule.index, json!({"match_none": {}}));
    if indices.async_translog {
        client.flush(index).await?;
    }
    client.refresh(index).await?;
    let primary_only = indices.segment_replication;
    client
        .count(index, &[&match_none], None, primary_only)
        .await?;
    let dry_run = match &rule.take_out {
        None => {
            let mut names = indices.names.iter();
            let writable = names.find(|name| !indices.blocked.contains_key(*name));
            let nonexistent = writable.map(|name| DocumentVersion {
                index: name.clone(),
                id: format!("domicile-{:032x}", rand::random::<u128>()),
                routing: None,
                seq_no: 0,
                primary_term: 1,
            });
            client
                .delete_versions(index, nonexistent.as_slice())
                .await?
        }
        Some(array) => {
            let script = removal_script(array, &[]);
            client
                .update_by_query(index, &match_none, &script, 1, primary_only)
                .await?
        }
    };
    if let Some(failure) = dry_run.failure {
        return Err(failure);
    }
    let mut findings = index_findings(&indices, index);
    // Skip this check if the user may not read aliases.
    if let Ok(aliases) = client.aliases(index).await
        && is_filtered_alias(&aliases, index)
    {
        findings.push(filtered_alias_finding(index));
    }
    findings.extend(client.check_unsearched_storage(index).await);
    findings.extend(client.check_ignored_fields(rule, &indices).await?);
    findings.extend(client.check_sampled_documents(rule, &indices).await?);
    findings.extend(client.check_polymorphic_ids(rule).await?);
    Ok(findings)
}

/// Reports that the rule's alias hides documents of its indices.
fn filtered_alias_finding(index: &str) -> Finding {
    let message = format!(
        "alias {index} has a filter or search_routing, so the rule does not erase the documents that the alias hides. Use the \
         underlying indices in the rule"
    );
    Finding::new(Severity::Omission, message).with_object(index)
}

/// Reports blocked indices and indices that lack one of the rule's fields.
fn index_findings(indices: &ResolvedIndices, pattern: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !indices.blocked.is_empty() {
        let message = format!(
            "{}. Requests stay open for data subjects who have documents in the affected indices",
            indices.blocked_message()
        );
        findings.push(Finding::new(Severity::Blocking, message));
    }
    let mut indices_by_field: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (field, index) in &indices.missing_fields {
        indices_by_field.entry(field).or_default().push(index);
    }
    findings.extend(indices_by_field.into_iter().map(|(field, indices)| {
        let message = format!(
            "index {} has no field {field}, so the rule never matches there. If the index holds personal data, add a separate rule for \
             it",
            summarize_names(&indices)
        );
        // Identify the finding by the pattern, because the indices behind it change.
        let about = format!("{pattern}.{field}");
        Finding::new(Severity::Omission, message)
            .with_object(about)
    }));
    findings
}

/// Lists the first few names, followed by the number of omitted ones.
pub(super) fn summarize_names(names: &[&str]) -> String {
    let listed = names.get(..MAX_LISTED_NAMES).unwrap_or(names).join(", ");
    match names.len().saturating_sub(MAX_LISTED_NAMES) {
        0 => listed,
        omitted => format!("{listed} (and {omitted} more)"),
    }
}

/// Returns whether `name` is an alias that hides documents through a filter or search routing.
fn is_filtered_alias(aliases: &Value, name: &str) -> bool {
    let indices = aliases.as_object().into_iter().flatten();
    let mut aliases = indices.filter_map(|(_, entry)| entry.get("aliases")?.get(name));
    aliases.any(|alias| alias.get("filter").is_some() || alias.get("search_routing").is_some())
}

#[cfg(test)]
mod tests;
