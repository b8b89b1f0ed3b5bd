//! Computes the `ClustersAgree` condition of a `RightsWorkflow` that several Kubernetes clusters
//! share. It names each cluster whose manifest differs from the local one. This module is pure.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;
use serde_json::{Value, json};

use super::observe::ObservedState;
use crate::coordination::CoordinationError;
use crate::coordination::agreement::digest;
use domicile_api::RightsWorkflow;
use domicile_api::conditions::{CLUSTERS_AGREE, ConditionDraft, reasons};
use domicile_api::rights_workflow::RightsWorkflowSpec;
use domicile_coordination::ClusterView;
use domicile_coordination::workflow::{self as records, MergedWorkflow};
use domicile_requests::portal::Portal;
use domicile_requests::workflow_file::Mail;

/// The fields, besides the targets, that affect how a request is handled. Replicas, resources and
/// credentials may differ between clusters.
const COMPARED_FIELDS: [&str; 6] = [
    "/regimes",
    "/identifiers",
    "/nobodyFound",
    "/acceptedOmissions",
    "/retention/closedRequestsMonths",
    "/desk/secondPerson",
];

/// Returns the digest of each compared field, by field path.
#[must_use]
pub fn spec_digests(spec: &RightsWorkflowSpec) -> BTreeMap<String, String> {
    let all = json!(spec);
    let fields = COMPARED_FIELDS.map(|pointer| {
        let mut value = all.pointer(pointer).cloned().unwrap_or_default();
        if let Value::Array(set) = &mut value {
            set.sort_by_cached_key(Value::to_string);
        }
        (format!("spec{}", pointer.replace('/', ".")), digest(&value))
    });
    let targets = spec.targets.iter().map(|t| {
        let system = t.system(t.postgresql.as_ref().map(|p| &p.store_ref), &[]);
        let rules = system.map(|system| system.rules(|store| json!(store)));
        let value = json!([
            rules,
            t.region,
            t.cluster,
            t.withhold,
            t.settle_seconds,
            t.residue_days
        ]);
        (format!("spec.targets[{}]", t.name), digest(&value))
    });
    let mut digests: BTreeMap<_, _> = fields.into_iter().chain(targets).collect();
    // Unset fields have no entry, so that the operators of earlier releases still agree.
    let mut add = |path: String, value: Value| {
        digests.extend((!value.is_null()).then(|| (path, digest(&value))));
    };
    add("spec.resolve".to_owned(), json!(spec.resolve));
    add(
        "spec.portal".to_owned(),
        json!(spec.portal.as_ref().map(Portal::from)),
    );
    let mail = spec.mail.as_ref().map(|mail| Mail {
        oauth: None,
        ..Mail::from(mail)
    });
    add("spec.mail".to_owned(), json!(mail));
    for t in &spec.targets {
        let path = |field: &str| format!("spec.targets[{}].{field}", t.name);
        add(
            path("contentScan"),
            json!(
                t.content_scan()
                    .map(|scan| (&scan.schedule, &scan.signed_up_at))
            ),
        );
        add(
            path("disclose"),
            json!((!t.disclose.is_empty()).then_some(&t.disclose)),
        );
        add(
            path("manual.kinds"),
            json!(t.manual.as_ref().map(|m| &m.kinds)),
        );
        add(
            path("webhook.resolveURL"),
            json!(t.webhook.as_ref().map(|w| &w.resolve_url)),
        );
    }
    digests
}

/// Returns the condition, or `None` if the workflow is not shared.
#[must_use]
pub fn condition(observed: &ObservedState) -> Option<ConditionDraft> {
    let view = observed.shared_view()?.map_err(Clone::clone);
    if let Some(error) = observed
        .ledger
        .summary()
        .and_then(|s| s.sync_error.as_ref())
    {
        let store = &observed.workflow.spec.ledger_ref.name;
        let message = format!("ledger in store {store}: {error}. Check the store's conditions");
        return Some(ConditionDraft::unknown(
            CLUSTERS_AGREE,
            reasons::NOT_COORDINATED,
            message,
        ));
    }
    let compared = view.and_then(|view| compare(&observed.workflow, view));
    Some(compared.unwrap_or_else(|error| {
        ConditionDraft::unknown(CLUSTERS_AGREE, reasons::NOT_COORDINATED, error.to_string())
    }))
}

fn compare(
    workflow: &RightsWorkflow,
    view: &ClusterView,
) -> Result<ConditionDraft, CoordinationError> {
    if view.is_excluded() {
        return Err(CoordinationError::Excluded);
    }
    if !view.is_connected(view.local()) {
        let cause = "see the store's ClustersAgree condition";
        return Err(CoordinationError::Unavailable(cause.to_owned()));
    }
    let (name, own) = (workflow.name_any(), spec_digests(&workflow.spec));
    let active = records::active_peers(view, &name)?;
    let mut absent = MergedWorkflow::read(view, &name)?
        .unwrap_or_default()
        .undeclared;
    let mut remote = records::declarations(view, &name)?;
    absent.remove(view.local());
    remote.remove(view.local());
    let mut differences = Vec::new();
    for (cluster, declaration) in remote {
        let other = &declaration.spec_digests;
        let mut fields: BTreeSet<&str> =
            own.keys().chain(other.keys()).map(String::as_str).collect();
        fields.retain(|field| own.get(*field) != other.get(*field));
        if !fields.is_empty() {
            let fields = Vec::from_iter(fields).join(", ");
            differences.push(format!("cluster {cluster} has a different {fields}"));
        }
        if !active.contains_key(&cluster) {
            absent.insert(cluster);
        }
    }
    Ok(if !differences.is_empty() {
        let message = format!(
            "{}: apply the same manifest in every cluster",
            differences.join("; ")
        );
        ConditionDraft::new(CLUSTERS_AGREE, false, reasons::CLUSTERS_DIFFER, message)
    } else if !absent.is_empty() {
        let message = format!(
            "cluster {} does not report the workflow, so its targets cannot be removed: check the operator and the workflow there",
            Vec::from_iter(absent).join(", ")
        );
        ConditionDraft::unknown(CLUSTERS_AGREE, reasons::CLUSTER_UNREACHABLE, message)
    } else {
        let message =
            "all clusters that run the workflow have the same targets and request settings";
        ConditionDraft::new(CLUSTERS_AGREE, true, reasons::AS_SPECIFIED, message)
    })
}
