//! Checks an OpenSearch target's configuration: its indices, field mappings and the user's
//! permissions.
//!
//! Permissions are tested with a query that matches nothing, so the checks never change a document.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::OpenSearch;
use super::elements::script;
use super::indices::Indices;
use super::server::Server;
use crate::legacy_text;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

/// Maximum number of index names in a finding.
const TOLD: usize = 3;

impl OpenSearch {
    /// Runs the checks for every rule.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let server = self.server(&self.prober)?;
        let mut findings = Vec::new();
        for rule in &self.rules {
            match look_at(&server, rule).await {
                Ok(found) => findings.extend(found),
                Err(failure) if matches!(failure.reason, FailureReason::Missing | FailureReason::Refused) => {
                    findings.push(Finding::new(Severity::Blocking, failure.detail));
                }
                Err(failure) => return Err(failure),
            }
        }
        if self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "deleted documents remain in snapshots, and in an index's segment files until those are merged. Set residueDays to \
                     the number of days that the documents remain. Without residueDays, Domicile assumes {DEFAULT_RESIDUE_DAYS} days. To remove \
                     the documents from the segments sooner, run POST INDEX/_forcemerge?only_expunge_deletes=true"
                ),
            ));
        }
        findings.dedup();
        Ok(findings)
    }
}

async fn look_at(server: &Server, rule: &IndexErasure) -> Result<Vec<Finding>, TargetError> {
    let indices = Indices::of(server, rule).await?;
    let (index, nobody) = (&rule.index, json!({"match_none": {}}));
    if indices.unsynced {
        server.flush(index).await?;
    }
    server.refresh(index).await?;
    let primary = indices.by_segments;
    server.count(index, &[&nobody], None, primary).await?;
    let tried = match &rule.take_out {
        None => server.delete(index, &nobody, 1, primary).await?,
        Some(list) => {
            let script = script(list, &[]);
            server.change(index, &nobody, &script, 1, primary).await?
        }
    };
    if let Some(failure) = tried.failure {
        return Err(failure);
    }
    let mut findings = of_indices(&indices, index);
    // Skip this check if the user may not read aliases.
    if let Ok(aliases) = server.aliases(index).await
        && is_part(&aliases, index)
    {
        findings.push(filtered_alias(index));
    }
    findings.extend(server.outside(index).await);
    findings.extend(server.unindexed(rule, &indices).await?);
    findings.extend(server.samples(rule, &indices).await?);
    findings.extend(server.any_kinds(rule).await?);
    Ok(findings)
}

/// Reports that the rule's alias hides documents of its indices.
fn filtered_alias(index: &str) -> Finding {
    let message = format!(
        "alias {index} has a filter or search_routing, so the rule does not erase the documents that the alias hides. Use the \
         underlying indices in the rule"
    );
    Finding::new(Severity::Omission, message)
        .with_object(index)
        .with_legacy_detail(legacy_text::filtered_alias(index))
}

/// Reports blocked indices and indices that lack one of the rule's fields.
fn of_indices(indices: &Indices, pattern: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !indices.blocked.is_empty() {
        let words = format!(
            "{}. Requests stay open for data subjects who have documents in the affected indices",
            indices.blocked_words()
        );
        findings.push(Finding::new(Severity::Blocking, words));
    }
    let mut without: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (field, index) in &indices.without {
        without.entry(field).or_default().push(index);
    }
    findings.extend(without.into_iter().map(|(field, indices)| {
        let words = format!(
            "index {} has no field {field}, so the rule never matches there. If the index holds personal data, add a separate rule for \
             it",
            some_of(&indices)
        );
        // Identify the finding by the pattern, because the indices behind it change.
        let about = format!("{pattern}.{field}");
        Finding::new(Severity::Omission, words)
            .with_object(about)
            .with_legacy_detail(legacy_text::unmapped_field(&indices, field))
    }));
    findings
}

/// Lists the first few names, followed by the number of omitted ones.
pub(super) fn some_of(names: &[&str]) -> String {
    let told = names.get(..TOLD).unwrap_or(names).join(", ");
    match names.len().saturating_sub(TOLD) {
        0 => told,
        others => format!("{told} (and {others} more)"),
    }
}

/// Returns whether `name` is an alias that hides documents through a filter or search routing.
fn is_part(aliases: &Value, name: &str) -> bool {
    let indices = aliases.as_object().into_iter().flatten();
    let mut aliases = indices.filter_map(|(_, of)| of.get("aliases")?.get(name));
    aliases.any(|alias| alias.get("filter").is_some() || alias.get("search_routing").is_some())
}

#[cfg(test)]
mod tests;
