//! Each cluster's declaration of a `RightsWorkflow` whose ledger (the database of privacy requests)
//! is in the store, and the rules for merging the declarations.
//!
//! A cluster declares every target (system to erase from) in its manifest, including those that
//! only another cluster can reach. Requests therefore wait for a cluster that has yet to start.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::store_declaration::{self, StoreDeclaration};
use crate::{ClusterView, RecordError, majority};
use domicile_api::rights_targets::Resolution;
use domicile_api::rights_workflow::AcceptedOmission;

const RECORD_PREFIX: &str = "workflow/";
/// How many versions of a target are remembered in order to recognize an outdated manifest.
const MAX_HISTORY: usize = 16;

fn record(workflow: &str) -> String {
    format!("{RECORD_PREFIX}{workflow}")
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkflowDeclaration {
    /// The workflow's UID in the cluster. It changes when the cluster is rebuilt.
    pub uid: String,
    /// The rules digest that the ledger enforces for each target. This is an input to the merge of a
    /// first declaration, and is not stored.
    #[serde(skip)]
    pub ledger_rules: BTreeMap<String, String>,
    /// A digest of each spec field that should be equal in all clusters, by field path.
    pub spec_digests: BTreeMap<String, String>,
    pub targets: BTreeMap<String, DeclaredTarget>,
    /// The maximum size of each worker pool that runs in the cluster, by region.
    pub pools: BTreeMap<String, u32>,
    pub identifiers: BTreeSet<String>,
    pub accepted_omissions: Vec<AcceptedOmission>,
    pub closed_requests_months: i32,
    pub has_desk: bool,
    /// Whether the workflow or the store is being deleted in the cluster.
    pub deleting: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeclaredTarget {
    /// A digest of the target's rules and location in the manifest.
    pub version: String,
    /// The digest that the cluster's workers report with each step, or `None` if they do not
    /// process the target.
    pub rules_digest: Option<String>,
    pub regions: BTreeSet<String>,
    /// The target's entry in `workflow.json`, against which gateways validate identifiers.
    pub definition: Value,
    /// `spec.resolve`, if it queries this target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolution: Option<Resolution>,
}

impl WorkflowDeclaration {
    fn versions(&self) -> impl Iterator<Item = (&String, &String)> {
        self.targets.iter().map(|(name, t)| (name, &t.version))
    }
}

impl DeclaredTarget {
    /// The ledger records the version of a target that no cluster has processed.
    fn has_rules(&self, digest: &str) -> bool {
        self.rules_digest.as_deref() == Some(digest) || self.version == digest
    }
}

/// The settings that are in effect in all clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MergedWorkflow {
    /// Increases with every change, so that the ledger can ignore a delayed publication.
    pub revision: i64,
    pub targets: BTreeMap<String, MergedTarget>,
    pub identifiers: BTreeSet<String>,
    pub accepted_omissions: Vec<AcceptedOmission>,
    pub closed_requests_months: i32,
    pub has_desk: bool,
    /// The members that may run the workflow but have not declared it, for example after the store
    /// has grown or the document was reset. While there are any, the ledger keeps its targets,
    /// accepted omissions and response tracking.
    pub undeclared: BTreeSet<String>,
    /// Whether no declaration since a restore or reset has had all the rules that the ledger enforces.
    /// Every member then counts as undeclared, because it may be about to get a newer manifest.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    awaits_all_members: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MergedTarget {
    /// The version that is in effect.
    #[serde(flatten)]
    pub current: DeclaredTarget,
    /// The clusters whose workers process that version.
    pub clusters: BTreeSet<String>,
    /// The known versions, oldest first.
    history: Vec<String>,
    /// The rules digest that the ledger enforced before the target was declared, while no cluster
    /// has those rules and the clusters do not all have the same other ones. No cluster processes the
    /// target meanwhile.
    awaited_rules: Option<String>,
}

impl MergedWorkflow {
    /// Returns the identity resolution that is in effect. While the clusters name different targets
    /// for it, the first by name applies.
    #[must_use]
    pub fn resolution(&self) -> Option<&Resolution> {
        self.targets
            .values()
            .find_map(|t| t.current.resolution.as_ref())
    }

    /// Returns `None` if no cluster has declared the workflow.
    pub fn read(view: &ClusterView, workflow: &str) -> Result<Option<Self>, RecordError> {
        view.shared(&record(workflow))
    }
}

/// Returns each member's declaration of the workflow, by cluster name.
pub fn declarations(
    view: &ClusterView,
    workflow: &str,
) -> Result<BTreeMap<String, WorkflowDeclaration>, RecordError> {
    view.declarations(&record(workflow))
}

/// Returns whether each member that has declared the store keeps the workflow's ledger in it.
fn ledger_users(view: &ClusterView, workflow: &str) -> Result<BTreeMap<String, bool>, RecordError> {
    let stores = view.declarations::<StoreDeclaration>(store_declaration::RECORD)?;
    let uses_ledger = |(cluster, store): (String, StoreDeclaration)| {
        let mut rights = store.rights.iter();
        (cluster, rights.any(|r| r.ledger && r.workflow == workflow))
    };
    Ok(stores.into_iter().map(uses_ledger).collect())
}

/// Returns the declarations of the other clusters that are connected and run the workflow. A
/// cluster that was rebuilt without the workflow keeps its declaration, but is not included.
pub fn active_peers(
    view: &ClusterView,
    workflow: &str,
) -> Result<BTreeMap<String, WorkflowDeclaration>, RecordError> {
    let (mut peers, users) = (declarations(view, workflow)?, ledger_users(view, workflow)?);
    peers.retain(|cluster, _| {
        cluster != view.local() && view.is_connected(cluster) && users.get(cluster) == Some(&true)
    });
    Ok(peers)
}

/// Returns `(workflow, cluster)` for each deletion in another cluster that needs the store's quorum
/// in order to finish.
pub fn remote_deletions(view: &ClusterView) -> Result<Vec<(String, String)>, RecordError> {
    let (records, mut deletions) = (view.record_names(RECORD_PREFIX), Vec::new());
    for workflow in records.iter().filter_map(|r| r.strip_prefix(RECORD_PREFIX)) {
        let peers = active_peers(view, workflow)?.into_iter();
        let deleting = peers.filter(|(_, declaration)| declaration.deleting);
        deletions.extend(deleting.map(|(cluster, _)| (workflow.to_owned(), cluster)));
    }
    Ok(deletions)
}

/// The lower bounds of a new revision. The document alone cannot order revisions, because it can be
/// reset.
#[derive(Clone, Copy, Debug, Default)]
pub struct RevisionBounds {
    pub now: jiff::Timestamp,
    /// The revision that the ledger last reported.
    pub published: Option<i64>,
}

/// Sets the local declaration, or withdraws it if it is `None`, and merges all declarations.
pub fn declare(
    view: &mut ClusterView,
    workflow: &str,
    declaration: Option<&WorkflowDeclaration>,
    bounds: RevisionBounds,
) -> Result<(), RecordError> {
    let record = record(workflow);
    let replaced = declarations(view, workflow)?.remove(view.local());
    let joining = declaration.filter(|new| replaced.as_ref().is_none_or(|old| old.uid != new.uid));
    let is_edited = (replaced.as_ref().zip(declaration))
        .is_some_and(|(old, new)| !old.versions().eq(new.versions()));
    match declaration {
        Some(declaration) => view.declare(&record, declaration)?,
        None => view.withdraw(&record),
    }
    let declared = declarations(view, workflow)?;
    if declared.is_empty() {
        view.remove_shared(&record);
        return Ok(());
    }
    let previous = MergedWorkflow::read(view, workflow)?;
    let awaits_all_members = match joining {
        Some(joining) => {
            previous.as_ref().is_none_or(|p| p.awaits_all_members)
                && !covers_rules(&declared, &joining.ledger_rules)
        }
        None => previous.as_ref().is_some_and(|p| p.awaits_all_members) && !is_edited,
    };
    let (users, mut undeclared) = (ledger_users(view, workflow)?, view.members());
    undeclared.retain(|c| {
        !declared.contains_key(*c) && (awaits_all_members || users.get(*c) != Some(&false))
    });
    let previous = previous.unwrap_or_default();
    let undeclared = undeclared.into_iter().map(str::to_owned).collect();
    let mut merged = merge(&declared, undeclared, joining, &previous);
    merged.awaits_all_members = awaits_all_members && !merged.undeclared.is_empty();
    let latest = previous.revision.max(bounds.published.unwrap_or(0));
    if merged == previous && latest == previous.revision {
        return Ok(());
    }
    merged.revision = latest.saturating_add(1).max(bounds.now.as_microsecond());
    view.set_shared(&record, &merged)
}

/// Returns whether each of the ledger's rules digests is that of a declared target.
fn covers_rules(
    declared: &BTreeMap<String, WorkflowDeclaration>,
    ledger_rules: &BTreeMap<String, String>,
) -> bool {
    ledger_rules.iter().all(|(name, rules)| {
        let mut targets = declared.values().filter_map(|d| d.targets.get(name));
        targets.any(|target| target.has_rules(rules))
    })
}

/// `joining` is the local declaration if it is the cluster's first.
fn merge(
    declared: &BTreeMap<String, WorkflowDeclaration>,
    undeclared: BTreeSet<String>,
    joining: Option<&WorkflowDeclaration>,
    previous: &MergedWorkflow,
) -> MergedWorkflow {
    let is_complete = undeclared.is_empty();
    let all = || declared.values();
    let mut by_target: BTreeMap<&String, BTreeMap<&String, &DeclaredTarget>> = BTreeMap::new();
    for (cluster, declaration) in declared {
        for (name, target) in &declaration.targets {
            by_target.entry(name).or_default().insert(cluster, target);
        }
    }
    let targets = by_target.into_iter().filter_map(|(name, by_cluster)| {
        let inherited = MergedTarget {
            awaited_rules: joining.and_then(|d| d.ledger_rules.get(name).cloned()),
            ..MergedTarget::default()
        };
        let known = previous.targets.get(name).unwrap_or(&inherited);
        let merged = merge_target(by_cluster, known, joining.is_some(), is_complete)?;
        Some((name.clone(), merged))
    });
    let accepted = majority(all().map(|d| &d.accepted_omissions)).filter(|_| is_complete);
    MergedWorkflow {
        revision: previous.revision,
        targets: targets.collect(),
        identifiers: all().flat_map(|d| d.identifiers.clone()).collect(),
        accepted_omissions: accepted.unwrap_or(&previous.accepted_omissions).clone(),
        closed_requests_months: all().map(|d| d.closed_requests_months).max().unwrap_or(0),
        has_desk: all().any(|d| d.has_desk),
        undeclared,
        awaits_all_members: false,
    }
}

/// Selects the declared version that first appeared most recently. A joining cluster may have an
/// outdated manifest, so its version counts as the oldest unless the ledger already enforces it.
fn merge_target(
    mut by_cluster: BTreeMap<&String, &DeclaredTarget>,
    previous: &MergedTarget,
    is_joining: bool,
    is_complete: bool,
) -> Option<MergedTarget> {
    let versions: BTreeSet<String> = by_cluster.values().map(|t| t.version.clone()).collect();
    let mut history = previous.history.clone();
    // After a rollback in all clusters, the restored version is the newest.
    history.retain(|known| versions.len() > 1 || !versions.contains(known));
    for version in &versions {
        if !history.contains(version) {
            let position = if is_joining { 0 } else { history.len() };
            history.insert(position, version.clone());
        }
    }
    let awaited = previous.awaited_rules.as_ref();
    let enforced = by_cluster
        .values()
        .find(|t| awaited.is_some_and(|rules| t.has_rules(rules)));
    if let Some(target) = enforced {
        history.retain(|known| *known != target.version);
        history.push(target.version.clone());
    }
    let is_edited = !is_joining && versions.iter().any(|v| !previous.history.contains(v));
    // The order in which clusters join does not show which of their versions is the newest.
    let is_agreed = is_complete && versions.len() == 1;
    let awaited_rules = awaited
        .filter(|_| enforced.is_none() && !is_edited && !is_agreed)
        .cloned();
    // A forgotten version would count as new, so only undeclared ones are dropped.
    while history.len() > MAX_HISTORY
        && let Some(oldest) = history.iter().position(|known| !versions.contains(known))
    {
        history.remove(oldest);
    }
    let newest = history.iter().rfind(|known| versions.contains(*known))?;
    by_cluster.retain(|_, target| target.version == *newest);
    let unprocessed = *by_cluster.values().next()?;
    by_cluster.retain(|_, target| target.rules_digest.is_some() && awaited_rules.is_none());
    // Without workers, the previous digest keeps the finished steps valid.
    let unchanged = Some(&previous.current).filter(|p| p.version == *newest);
    let processed = by_cluster.values().next().copied();
    let mut current = processed.or(unchanged).unwrap_or(unprocessed).clone();
    let regions = by_cluster.values().flat_map(|t| t.regions.clone());
    current.regions.extend(regions);
    current.rules_digest = awaited_rules.clone().or(current.rules_digest);
    Some(MergedTarget {
        current,
        clusters: by_cluster.into_keys().cloned().collect(),
        history,
        awaited_rules,
    })
}
