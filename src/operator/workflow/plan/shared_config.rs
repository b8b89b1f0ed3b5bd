//! Plans the declaration of a `RightsWorkflow` that several Kubernetes clusters share, and gives its
//! pods the merged settings once the ledger enforces them.

use std::collections::BTreeMap;

use anyhow::Context as _;
use jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

use crate::coordination::CoordinationError;
use crate::coordination::agreement::digest;
use crate::workflow::agreement::spec_digests;
use crate::workflow::observe::ObservedState;
use crate::workflow::step::Step;
use domicile_api::rights_targets::Target;
use domicile_coordination::workflow::{
    self as records, DeclaredTarget, MergedWorkflow, RevisionBounds, WorkflowDeclaration,
};
use domicile_requests::resolution::derived::DerivedLookup;
use domicile_requests::workflow_file;
use domicile_requests::workflow_file::{System, Workflow};

/// Workers delete no closed requests while the retention period is negative.
const RETENTION_UNKNOWN: i32 = -1;

/// Returns the configuration for the pods, given the one that the local spec resolves to. After an
/// error, the pods keep their current configuration.
pub(super) fn merge_config(
    observed: &ObservedState,
    config: Workflow,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> anyhow::Result<Workflow> {
    let (Some(view), Some(store)) = (observed.shared_view(), observed.ledger_store()) else {
        return Ok(config);
    };
    let view = view.map_err(Clone::clone)?;
    anyhow::ensure!(!view.is_excluded(), CoordinationError::Excluded);
    let (name, declaration) = (
        observed.workflow.name_any(),
        build_declaration(observed, &config),
    );
    let published = observed.ledger.summary().and_then(|s| s.revision);
    let (mut declared, bounds) = (view.clone(), RevisionBounds { now, published });
    records::declare(&mut declared, &name, Some(&declaration), bounds)?;
    let merged = MergedWorkflow::read(&declared, &name)?.unwrap_or_default();
    let is_declared = declared == *view;
    let is_published = is_declared && published == Some(merged.revision);

    let running = observed.running_config();
    let mut config = apply_merged(config, view.local(), &merged)?;
    if !merged.undeclared.is_empty() {
        // An undeclared cluster may have a longer retention period.
        config.closed_requests_months = match running.as_ref().map(|r| r.closed_requests_months) {
            None | Some(RETENTION_UNKNOWN) => RETENTION_UNKNOWN,
            Some(months) => months.max(config.closed_requests_months),
        };
    }
    // A first declaration must be compared with the rules that the ledger enforces.
    let may_declare = ledger_rules(observed).is_some()
        || records::declarations(view, &name)?.contains_key(view.local());
    if !is_declared && may_declare && view.is_connected(view.local()) {
        steps.push(Step::Declare {
            store: store.clone(),
            declaration: Box::new(declaration),
            bounds,
        });
    }
    anyhow::ensure!(
        is_published || running.as_ref() == Some(&config),
        "the ledger in store {} has not recorded them yet. If this persists, check the BacklogKnown and ClustersAgree conditions",
        store.name_any()
    );
    Ok(config)
}

fn ledger_rules(observed: &ObservedState) -> Option<&BTreeMap<String, String>> {
    observed.ledger.summary()?.rules_digests.as_ref()
}

fn build_declaration(observed: &ObservedState, config: &Workflow) -> WorkflowDeclaration {
    let (workflow, local) = (&observed.workflow, observed.locality().local_part());
    let pools = &local.spec.workers.pools;
    let declare = |(spec, resolved): (&Target, &workflow_file::Target)| {
        // The hosts of a store differ between clusters.
        let mut definition = resolved.clone();
        if let System::PostgreSql { store, .. } = &mut definition.system {
            *store = None;
        }
        let store = spec.postgresql.as_ref().map(|p| &p.store_ref);
        let has_workers = observed.locality().has_target(spec)
            && pools.iter().any(|p| resolved.regions.contains(&p.region));
        let is_processed = has_workers || resolved.system.is_manual();
        let resolution = workflow.spec.resolution_at(&spec.name);
        let mut version = json!([definition.rules_digest(), store, spec.region, spec.cluster]);
        // These decide which steps a request gets, but are not in the rules digest.
        if resolution.is_some() || spec.manual.is_some() {
            version = json!([version, resolution, spec.manual.as_ref().map(|m| &m.kinds)]);
        }
        let target = DeclaredTarget {
            version: digest(&version),
            resolution: resolution.cloned(),
            rules_digest: is_processed.then(|| resolved.rules_digest()),
            regions: resolved.regions.iter().cloned().collect(),
            definition: json!(definition),
        };
        (spec.name.clone(), target)
    };
    let mut accepted_omissions = config.accepted_omissions.clone();
    accepted_omissions.sort_by_key(|a| (a.target.clone(), a.omission.clone()));
    let store = observed.ledger_store();
    WorkflowDeclaration {
        uid: workflow.uid().unwrap_or_default(),
        ledger_rules: ledger_rules(observed).cloned().unwrap_or_default(),
        spec_digests: spec_digests(&workflow.spec),
        targets: workflow
            .spec
            .targets
            .iter()
            .zip(&config.targets)
            .map(declare)
            .collect(),
        pools: pools
            .iter()
            .map(|p| (p.region.clone(), p.max.unsigned_abs()))
            .collect(),
        identifiers: config.identifiers.iter().cloned().collect(),
        accepted_omissions,
        closed_requests_months: config.closed_requests_months,
        has_desk: config.has_desk,
        deleting: workflow.metadata.deletion_timestamp.is_some()
            || store.is_some_and(|s| s.metadata.deletion_timestamp.is_some()),
    }
}

/// Workers execute only the rules of their own cluster's manifest, so another cluster cannot direct
/// how the local credentials are used.
fn apply_merged(
    mut config: Workflow,
    local: &str,
    merged: &MergedWorkflow,
) -> anyhow::Result<Workflow> {
    let own = std::mem::take(&mut config.targets);
    for (name, target) in &merged.targets {
        let mut entry = match own.iter().find(|t| t.name == *name) {
            Some(entry) if target.clusters.contains(local) => entry.clone(),
            _ => {
                config.remote_targets.push(name.clone());
                serde_json::from_value(target.current.definition.clone()).with_context(|| {
                    format!("failed to parse target {name}; run the same Domicile release in every cluster")
                })?
            }
        };
        entry.regions = target.current.regions.iter().cloned().collect();
        if entry.system.is_manual() {
            config.remote_targets.retain(|remote| remote != name);
        }
        config.targets.push(entry);
    }
    let resolve = merged.resolution().filter(|resolution| {
        config.resolve.as_ref() == Some(resolution)
            || config.remote_targets.contains(&resolution.target)
    });
    for identifier in &merged.identifiers {
        if !config.identifiers.contains(identifier) {
            config.identifiers.push(identifier.clone());
        }
    }
    Ok(Workflow {
        cluster: Some(local.to_owned()),
        accepted_omissions: merged.accepted_omissions.clone(),
        closed_requests_months: merged.closed_requests_months,
        has_desk: merged.has_desk,
        resolve: resolve.cloned(),
        derived_lookup: DerivedLookup::for_targets(&config.targets)
            .filter(|_| merged.resolution().is_none()),
        ..config
    })
}
