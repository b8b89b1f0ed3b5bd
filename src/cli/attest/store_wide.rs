//! Adds the verdict on all Kubernetes clusters of a multi-cluster store to the output of `attest`
//! and `verify`. The output for a single-cluster store, which has no summary, stays as it is.

use serde_json::{Value, json};

use super::describe_verdict;
use crate::text_table::format_table;
use domicile_rules::residency::attestation::store_wide::StoreSummary;

/// Puts the summary first, so that readers do not mistake one cluster's verdict for the store's.
pub(super) fn add_to_text(summary: Option<&StoreSummary>, local: String) -> String {
    let Some(summary) = summary else {
        return local;
    };
    let mut rows = vec![["CLUSTER", "VERDICT", "ENTRY", "OBSERVED", "KEY"].map(str::to_owned)];
    let mut reasons = String::new();
    for cluster in &summary.clusters {
        let cells = [
            Some(cluster.cluster.clone()),
            Some(cluster.verdict.to_string()),
            cluster.entry.map(|entry| entry.to_string()),
            cluster.observed_at.map(|time| format!("{time:.0}")),
            cluster.key.clone(),
        ];
        rows.push(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
        if let Some(reason) = &cluster.reason {
            reasons += &format!("  {}: {reason}\n", cluster.cluster);
        }
    }
    format!(
        "All clusters, as of {:.0}\n  verdict  {}\n\n{}{reasons}\nCluster {} only\n{local}",
        summary.as_of,
        describe_verdict(summary.store_verdict),
        format_table(&rows),
        summary.cluster,
    )
}

pub(super) fn add_to_json(summary: Option<&StoreSummary>, mut local: Value) -> Value {
    if let (Value::Object(fields), Value::Object(added)) = (&mut local, json!(summary)) {
        fields.extend(added);
    }
    local
}
