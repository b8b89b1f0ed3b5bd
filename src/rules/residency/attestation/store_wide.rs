//! Combines the attestations of a store (a PostgreSQL cluster) that spans several Kubernetes
//! clusters into one verdict.
//!
//! Each cluster's operator signs only its own observations, in its own chain. An export holds one
//! cluster's chain and the latest entry of every other cluster. Each entry names the other
//! clusters, so an export that omits one cannot be `Within`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use super::chain::{AttestationExport, ChainError, TrustAnchors, VerifiedAttestation};
use super::signing::SigningError;
use super::{AttestedKind, PublishedEntry, ResidencyVerdict, StatementBody};

/// Operators attest at least hourly, so this tolerates one missed entry.
const MAX_ENTRY_AGE_HOURS: i64 = 2;

/// The verdict on all clusters of a store. Its JSON is part of the kubectl plugin's output.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreSummary {
    /// The cluster whose chain the export holds.
    pub cluster: String,
    /// The worst verdict of any cluster.
    pub store_verdict: ResidencyVerdict,
    /// The time against which the age of the entries was measured.
    pub as_of: Timestamp,
    pub clusters: Vec<ClusterSummary>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSummary {
    pub cluster: String,
    pub verdict: ResidencyVerdict,
    /// The explanation of an `Outside` or `Unknown` verdict.
    pub reason: Option<String>,
    /// The sequence number. This and the following fields are `None` without a trusted entry.
    pub entry: Option<u64>,
    pub observed_at: Option<Timestamp>,
    pub key: Option<String>,
    pub hash: Option<String>,
}

/// Verifies the other clusters' entries in `export`, and evaluates them together with `local`, the
/// last entry of its verified chain. Returns `None` for a single-cluster store.
///
/// A modified entry is an error. A missing, outdated or untrusted entry is `Unknown`.
pub fn summarize_store(
    export: &AttestationExport,
    local: &VerifiedAttestation,
    anchors: &TrustAnchors,
) -> Result<Option<StoreSummary>, ChainError> {
    let Some(scope) = &local.content.scope else {
        return Ok(None);
    };
    let (mut trusted, mut rejections) = (BTreeMap::new(), BTreeMap::new());
    for (cluster, published) in &export.clusters {
        let entry = verify_entry(published).map_err(|error| {
            ChainError::File(format!("invalid entry of cluster {cluster}: {error}"))
        })?;
        if let Some(reason) = find_rejection(cluster, &entry, local, anchors) {
            rejections.insert(cluster, reason);
        } else {
            trusted.insert(cluster, entry);
        }
    }
    trusted.insert(&scope.cluster, local.clone());
    // The time of the export is not signed, so it can only make the entries older.
    let times = trusted.values().map(|entry| entry.statement.observed_at);
    let as_of = times
        .chain(export.exported_at)
        .fold(Timestamp::MIN, Ord::max);

    let scopes = trusted.values().filter_map(|e| e.content.scope.as_ref());
    let names: BTreeSet<&String> = scopes
        .flat_map(|scope| scope.other_clusters.iter().chain([&scope.cluster]))
        .collect();
    let summarize = |cluster: &String| {
        let entry = trusted.get(cluster);
        let (verdict, reason) = match entry {
            Some(entry) => match find_coverage_gap(cluster, entry, &trusted, as_of) {
                Some(gap) if entry.content.verdict != ResidencyVerdict::Outside => {
                    (ResidencyVerdict::Unknown, Some(gap))
                }
                _ => (entry.content.verdict, explain_verdict(entry)),
            },
            None => {
                let missing = "no entry was received from this cluster: check the store's ClustersAgree condition";
                let reason = rejections.get(cluster).map_or(missing, String::as_str);
                (ResidencyVerdict::Unknown, Some(reason.to_owned()))
            }
        };
        ClusterSummary {
            cluster: cluster.clone(),
            verdict,
            reason,
            entry: entry.map(|e| e.statement.sequence),
            observed_at: entry.map(|e| e.statement.observed_at),
            key: entry.map(|e| e.key_id.clone()),
            hash: entry.map(|e| e.hash.clone()),
        }
    };
    let clusters: Vec<ClusterSummary> = names.into_iter().map(summarize).collect();
    let verdicts = clusters.iter().map(|cluster| cluster.verdict);
    Ok(Some(StoreSummary {
        cluster: scope.cluster.clone(),
        store_verdict: verdicts.fold(ResidencyVerdict::Within, Ord::max),
        as_of,
        clusters,
    }))
}

fn verify_entry(published: &PublishedEntry) -> Result<VerifiedAttestation, SigningError> {
    let statement = published.entry.verify(&published.key.decode()?)?;
    let body = match (&statement.content, &published.full) {
        // The signed hash authenticates the full entry, which an earlier key may have signed.
        (StatementBody::Same(reference), Some(full)) if full.hash()? == reference.hash => {
            full.read_unverified()?.content
        }
        (body, _) => body.clone(),
    };
    let StatementBody::Full(content) = body else {
        return Err(SigningError::InvalidSignature);
    };
    Ok(VerifiedAttestation {
        hash: published.entry.hash()?,
        key_id: published.key.keyid.clone(),
        statement,
        content: *content,
    })
}

/// Returns why a correctly signed entry does not count for `cluster`.
fn find_rejection(
    cluster: &str,
    entry: &VerifiedAttestation,
    local: &VerifiedAttestation,
    anchors: &TrustAnchors,
) -> Option<String> {
    if !anchors.keys.is_empty() && !anchors.keys.contains(&entry.key_id) {
        return Some(format!(
            "the entry is signed with key {}: if that key belongs to this cluster's operator, pass it with --key",
            entry.key_id
        ));
    }
    // The store's UID differs between clusters.
    let (store, expected) = (&entry.statement.store, &local.statement.store);
    let matches = (&store.namespace, &store.name) == (&expected.namespace, &expected.name)
        && entry
            .content
            .scope
            .as_ref()
            .is_some_and(|s| s.cluster == cluster);
    (!matches).then(|| "the entry does not name this store and cluster".to_owned())
}

/// Returns why a trusted entry does not show where the cluster's data is at `as_of`.
fn find_coverage_gap(
    cluster: &str,
    entry: &VerifiedAttestation,
    trusted: &BTreeMap<&String, VerifiedAttestation>,
    as_of: Timestamp,
) -> Option<String> {
    let observed_at = entry.statement.observed_at;
    if as_of.duration_since(observed_at) > SignedDuration::from_hours(MAX_ENTRY_AGE_HOURS) {
        return Some(format!(
            "the entry is more than {MAX_ENTRY_AGE_HOURS} hours old"
        ));
    }
    for (other, other_entry) in trusted {
        if let Some(received) = other_entry.statement.received.get(cluster)
            && received.observed_at > observed_at
        {
            return Some(format!(
                "cluster {other} received a later entry, with hash {}, which is missing here",
                received.hash
            ));
        }
    }
    let is_attested = |name: &String| {
        let mut findings = trusted.values().flat_map(|e| &e.content.findings);
        findings.any(|f| f.kind == AttestedKind::Instance && f.name == *name)
    };
    let mut standbys = entry.content.scope.as_ref()?.remote_standbys.iter();
    let standby = standbys.find(|name| !is_attested(name))?;
    Some(format!(
        "WAL is streamed to {standby}, whose location no cluster attests"
    ))
}

/// Returns the first cause of the entry's own verdict.
fn explain_verdict(entry: &VerifiedAttestation) -> Option<String> {
    let content = &entry.content;
    let mut worst = content
        .findings
        .iter()
        .filter(|f| f.verdict == content.verdict);
    let failed = content.unobserved.iter().find(|u| !u.out_of_scope);
    worst
        .find_map(|f| Some(format!("{} {}: {}", f.kind, f.name, f.reason.as_ref()?)))
        .or_else(|| failed.map(|unobserved| unobserved.reason.clone()))
        .or_else(|| content.not_applied.clone())
}
