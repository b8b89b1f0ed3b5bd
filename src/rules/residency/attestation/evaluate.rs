//! Derives the content of an attestation: the operator's signed statement of whether the data of a
//! store (a PostgreSQL cluster) is in the regions that its residency policy permits.
//!
//! Each data copy (an instance or volume) and each channel to a copy (a replication client,
//! replication slot or Service endpoint) gets a finding: `Within`, `Unknown` or `Outside`. The
//! overall verdict is the worst finding. The result does not depend on the order of the evidence.
//!
//! Uncertainty never yields `Within`. A missing node, a volume that no node can reach, and an
//! unresponsive instance are `Unknown`. A node in no single Region and an unknown replication
//! client are `Outside`, because they are in no permitted location.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{EvidenceError, ObservedEndpoint, ObservedVolume, StoreEvidence};
use super::{
    AttestationContent, AttestedFinding, AttestedKind, AttestedLocation, EvidenceSource,
    Observation, PolicyRef, RegionRef, ResidencyVerdict, Unobserved, signing,
};
use crate::residency::violations::{NodeAffinityTerms, Requirement, matching_nodes};
use crate::residency::{NodeFacts, RegionMatch, ResidencyPermissions, locate_node};
use domicile_api::residency_policy::Data;
use domicile_api::{Region, ResidencyPolicy, labels, names};

/// Evaluates the evidence and returns the content of an attestation.
#[must_use]
pub fn evaluate_evidence(evidence: &StoreEvidence<'_>) -> AttestationContent {
    let evaluator = Evaluator(evidence);
    let mut findings = Vec::new();
    let mut unobserved = out_of_scope_entries();
    for (pod, node) in &evidence.bound_pods {
        findings
            .push(evaluator.evaluate_copy(pod, |data| evaluator.instance_finding(pod, node, data)));
    }
    for volume in &evidence.volumes {
        findings.push(
            evaluator.evaluate_copy(&volume.pvc, |data| evaluator.volume_finding(volume, data)),
        );
    }
    let copies: BTreeMap<String, AttestedFinding> = findings
        .iter()
        .filter(|f| f.kind == AttestedKind::Instance)
        .map(|f| (f.name.clone(), f.clone()))
        .collect();
    evaluator.add_replication_findings(&copies, &mut findings, &mut unobserved);
    for endpoint in &evidence.endpoints {
        findings.push(evaluator.endpoint_finding(endpoint, &copies));
    }
    findings.sort();
    unobserved.sort();
    // An instance that could not be queried may have unknown replication clients.
    let incomplete = unobserved.iter().any(|u| !u.out_of_scope);
    let worst = findings.iter().map(|f| f.verdict).max();
    let verdict =
        worst
            .unwrap_or(ResidencyVerdict::Within)
            .max(if incomplete || evidence.policy.is_err() {
                ResidencyVerdict::Unknown
            } else {
                ResidencyVerdict::Within
            });
    AttestationContent {
        verdict,
        deleting: evidence.deleting,
        policy: evidence
            .policy
            .as_ref()
            .ok()
            .map(|(p, permissions)| policy_ref(p, permissions, evidence.regions.iter().copied())),
        not_applied: evidence.policy.as_ref().err().map(ToString::to_string),
        regions: evaluator.region_refs(&findings),
        findings,
        unobserved,
        restored: evidence.restored.cloned().map(Box::new),
        scope: None,
    }
}

fn policy_ref<'a>(
    policy: &ResidencyPolicy,
    permissions: &ResidencyPermissions,
    regions: impl IntoIterator<Item = &'a Region>,
) -> PolicyRef {
    PolicyRef {
        name: permissions.policy_name().to_owned(),
        uid: policy.metadata.uid.clone().unwrap_or_default(),
        generation: policy.metadata.generation.unwrap_or_default(),
        spec_digest: signing::json_digest(&policy.spec),
        basis: policy.spec.basis,
        citation: policy.spec.citation.clone().unwrap_or_default(),
        permits: permissions
            .resolved_permits(regions)
            .into_iter()
            .map(Into::into)
            .collect(),
    }
}

/// Returns what this version never observes. Every full entry lists these, so that readers do not
/// mistake silence for absence.
fn out_of_scope_entries() -> Vec<Unobserved> {
    let snapshots = "Domicile does not create volume snapshots and does not check for snapshots created by other tools";
    let backups = "Domicile writes backups only to buckets in regions that the residency policy permits (see the BackedUp condition); \
         backups made by other tools are not checked";
    let workflow_pods = "not covered by this attestation: these pods process personal data, and the Resident condition of each \
         RightsWorkflow reports whether they comply with its residency policy";
    [
        (
            AttestedKind::CascadedStandby,
            "only replication clients of the primary are reported, although every instance accepts the store's certificates",
        ),
        (
            AttestedKind::LogicalReplication,
            "only physical replication is reported",
        ),
        (
            AttestedKind::SqlClient,
            "Domicile cannot determine who holds the database password or a dump, or where they are located",
        ),
        (
            AttestedKind::ForeignPod,
            "pods without the store's labels are not checked",
        ),
        (AttestedKind::Snapshot, snapshots),
        (AttestedKind::Backup, backups),
        (AttestedKind::Worker, workflow_pods),
        (AttestedKind::Gateway, workflow_pods),
        (
            AttestedKind::Sink,
            "Domicile cannot determine where the cluster sends pod logs and metrics; it writes no personal data to them",
        ),
    ]
    .map(|(kind, reason)| Unobserved {
        kind,
        subject: None,
        reason: reason.to_owned(),
        out_of_scope: true,
    })
    .into()
}

/// Builds the findings for one store's evidence.
struct Evaluator<'a>(&'a StoreEvidence<'a>);

impl Evaluator<'_> {
    /// Evaluates a copy as the primary or as a standby, according to its current role.
    ///
    /// One exception applies to a store that was scaled down to one instance, where a leftover copy
    /// may be the former primary. A copy that would be `Outside` as a standby is evaluated again as
    /// a primary. That second finding is used if it is `Within` or `Unknown`.
    fn evaluate_copy(
        &self,
        name: &str,
        evaluate_as: impl Fn(Data) -> AttestedFinding,
    ) -> AttestedFinding {
        if self.0.primary == Some(name) {
            return evaluate_as(Data::Primary);
        }
        let is_outside = |f: &AttestedFinding| f.verdict == ResidencyVerdict::Outside;
        let standby = evaluate_as(Data::Standby);
        if self.0.single_instance && is_outside(&standby) {
            let primary = evaluate_as(Data::Primary);
            if !is_outside(&primary) {
                return primary;
            }
        }
        standby
    }

    /// Returns whether `data` is permitted in `region`, and the reason unless the verdict is
    /// `Within`.
    fn region_verdict(&self, data: Data, region: &str) -> (ResidencyVerdict, Option<String>) {
        match &self.0.policy {
            Ok((_, permissions)) => ResidencyVerdict::from_check(permissions.check(data, region)),
            Err(error) => (ResidencyVerdict::Unknown, Some(error.to_string())),
        }
    }

    fn instance_finding(&self, pod: &str, node_name: &str, data: Data) -> AttestedFinding {
        let mut observed = vec![Observation {
            source: EvidenceSource::PodBinding,
            object: format!("pod {pod}"),
            value: format!("node {node_name}"),
        }];
        let mut location = AttestedLocation {
            node: Some(node_name.to_owned()),
            ..AttestedLocation::default()
        };
        let (verdict, reason) = match self.0.nodes.iter().find(|n| n.name == node_name) {
            None => (
                ResidencyVerdict::Unknown,
                Some(format!(
                    "node {node_name} was not found in the Kubernetes API"
                )),
            ),
            Some(node) => {
                observed.extend(self.location_signals(node));
                location.zone = node.labels.get(labels::NODE_ZONE).cloned();
                let (region, verdict, reason) = self.node_verdict(node, data);
                location.region = region;
                (verdict, reason)
            }
        };
        AttestedFinding {
            kind: AttestedKind::Instance,
            name: pod.to_owned(),
            data: Some(data),
            place: location,
            observed,
            verdict,
            reason,
        }
    }

    fn node_region(&self, node: &NodeFacts) -> RegionMatch {
        locate_node(node, self.0.regions.iter().copied())
    }

    /// Returns the node's region, whether `data` is permitted there, and the reason if it is not.
    fn node_verdict(
        &self,
        node: &NodeFacts,
        data: Data,
    ) -> (Option<String>, ResidencyVerdict, Option<String>) {
        match self.node_region(node) {
            RegionMatch::Unique(region) => {
                let (verdict, reason) = self.region_verdict(data, &region);
                (Some(region), verdict, reason)
            }
            RegionMatch::Unmatched => {
                let message = format!("node {} matches no Region", node.name);
                (None, ResidencyVerdict::Outside, Some(message))
            }
            RegionMatch::Ambiguous(regions) => {
                let message = format!(
                    "node {} matches more than one Region ({})",
                    node.name,
                    regions.join(", ")
                );
                (None, ResidencyVerdict::Outside, Some(message))
            }
        }
    }

    /// Returns the node's values for the location signals (labels and provider ID) that define its
    /// Region. For a node in no Region, returns the commonly used signals.
    fn location_signals(&self, node: &NodeFacts) -> Vec<Observation> {
        let region = self.node_region(node).region().map(str::to_owned);
        let spec = region.and_then(|name| {
            let found = self
                .0
                .regions
                .iter()
                .find(|r| r.metadata.name.as_ref() == Some(&name));
            found.map(|r| &r.spec.nodes)
        });
        let mut keys: BTreeSet<&str> = [labels::NODE_ZONE].into();
        match spec {
            Some(signals) => {
                let label_keys = signals.labels.keys();
                keys.extend(
                    label_keys
                        .chain(signals.except_labels.keys())
                        .map(String::as_str),
                );
            }
            None => keys.extend([labels::NODE_TOPOLOGY_REGION]),
        }
        keys.remove(labels::NODE_REGION);
        let label = |key: &str| node.labels.get(key).map(|value| format!("{key}={value}"));
        let provider = spec
            .is_none_or(|s| s.provider_id_prefix.is_some())
            .then_some(node.provider_id.as_ref())
            .flatten();
        let mut observations: Vec<(EvidenceSource, String)> = keys
            .into_iter()
            .filter_map(label)
            .map(|value| (EvidenceSource::NodeLabel, value))
            .collect();
        observations
            .extend(label(labels::NODE_REGION).map(|value| (EvidenceSource::NodeStamp, value)));
        observations.extend(provider.map(|id| (EvidenceSource::ProviderId, id.clone())));
        observations
            .into_iter()
            .map(|(source, value)| Observation {
                source,
                object: format!("node {}", node.name),
                value,
            })
            .collect()
    }

    fn volume_finding(&self, volume: &ObservedVolume, data: Data) -> AttestedFinding {
        let object = format!("volume {}", volume.volume);
        let mut observed = vec![Observation {
            source: EvidenceSource::VolumeClaim,
            object: format!("claim {}", volume.pvc),
            value: object.clone(),
        }];
        let mut location = AttestedLocation::default();
        let (verdict, reason) = match &volume.affinity {
            Err(error) => (ResidencyVerdict::Unknown, Some(error.to_string())),
            Ok(None) => {
                let descriptions =
                    "the location of the volume is unknown because it has no node affinity";
                (ResidencyVerdict::Unknown, Some(descriptions.to_owned()))
            }
            Ok(Some(terms)) => {
                let descriptions: Vec<String> = terms
                    .iter()
                    .map(|t| t.iter().map(Requirement::describe).collect::<Vec<_>>())
                    .map(|t| t.join(" and "))
                    .collect();
                observed.push(Observation {
                    source: EvidenceSource::VolumeAffinity,
                    object,
                    value: descriptions.join(", or "),
                });
                self.affinity_verdict(terms, data, &mut location, &mut observed)
            }
        };
        AttestedFinding {
            kind: AttestedKind::Volume,
            name: volume.pvc.clone(),
            data: Some(data),
            place: location,
            observed,
            verdict,
            reason,
        }
    }

    /// Returns the worst verdict among the nodes that can reach a volume, and fills in the location
    /// that they share.
    fn affinity_verdict(
        &self,
        terms: &NodeAffinityTerms,
        data: Data,
        location: &mut AttestedLocation,
        observed: &mut Vec<Observation>,
    ) -> (ResidencyVerdict, Option<String>) {
        let Some(nodes) = matching_nodes(terms, self.0.nodes) else {
            let message = "the volume's node affinity uses an unsupported operator";
            return (ResidencyVerdict::Unknown, Some(message.to_owned()));
        };
        let verdicts: Vec<_> = nodes.iter().map(|n| self.node_verdict(n, data)).collect();
        let regions: BTreeSet<Option<String>> =
            verdicts.iter().map(|(r, _, _)| r.clone()).collect();
        if let [node] = nodes[..] {
            location.node = Some(node.name.clone());
            observed.extend(self.location_signals(node));
        }
        if let (1, Some(Some(region))) = (regions.len(), regions.first()) {
            location.region = Some(region.clone());
        }
        let zones: BTreeSet<_> = nodes
            .iter()
            .map(|n| n.labels.get(labels::NODE_ZONE))
            .collect();
        if let (1, Some(Some(zone))) = (zones.len(), zones.first()) {
            location.zone = Some((*zone).clone());
        }
        let worst = verdicts.into_iter().max_by_key(|(_, verdict, _)| *verdict);
        match worst {
            None => {
                let message = "no node currently matches the volume's node affinity";
                (ResidencyVerdict::Unknown, Some(message.to_owned()))
            }
            Some((_, verdict, reason)) => (verdict, reason),
        }
    }

    /// Adds a finding for each replication client and replication slot, and records the instances
    /// that did not report them. `copies` holds the finding of each instance, by name.
    fn add_replication_findings(
        &self,
        copies: &BTreeMap<String, AttestedFinding>,
        findings: &mut Vec<AttestedFinding>,
        unobserved: &mut Vec<Unobserved>,
    ) {
        for (instance, report) in &self.0.reports {
            let is_primary = self.0.primary == Some(instance.as_str());
            let missing = |kind, reason: &str| Unobserved {
                kind,
                subject: Some(instance.clone()),
                reason: reason.to_owned(),
                out_of_scope: false,
            };
            match report {
                Err(EvidenceError(reason)) => {
                    unobserved.push(missing(AttestedKind::ReplicationSlot, reason));
                    if is_primary {
                        unobserved.push(missing(AttestedKind::Standby, reason));
                    }
                }
                Ok(report) => {
                    if is_primary && report.clients.is_none() {
                        let reason = "the primary does not report its replication clients because its promotion has not completed";
                        unobserved.push(missing(AttestedKind::Standby, reason));
                    }
                    for name in report.clients.iter().flatten() {
                        findings.push(self.standby_finding(instance, name, copies));
                    }
                    for (slot, active) in &report.slots {
                        findings.push(self.slot_finding(instance, slot, *active, copies));
                    }
                }
            }
        }
    }

    /// Builds the finding for the replication client `name`, which streams from instance `from`.
    fn standby_finding(
        &self,
        from: &str,
        name: &str,
        copies: &BTreeMap<String, AttestedFinding>,
    ) -> AttestedFinding {
        let is_own_instance = names::slot(self.0.store, name).is_some();
        let display_name = if is_own_instance {
            name.to_owned()
        } else {
            pseudonym(name)
        };
        let observed = vec![Observation {
            source: EvidenceSource::PgStatReplication,
            object: from.to_owned(),
            value: format!("{display_name} is streaming"),
        }];
        let name = format!("{from} to {display_name}");
        channel_finding(
            AttestedKind::Standby,
            name,
            &display_name,
            is_own_instance,
            observed,
            copies,
        )
    }

    /// Builds the finding for a replication slot on `instance`. `active` is whether a client is
    /// streaming from it.
    fn slot_finding(
        &self,
        instance: &str,
        slot: &str,
        active: bool,
        copies: &BTreeMap<String, AttestedFinding>,
    ) -> AttestedFinding {
        let owner = copies
            .keys()
            .find(|name| names::replication_slot(name) == slot)
            .cloned()
            .or_else(|| self.slot_owner(slot));
        let is_archive_slot = slot == names::ARCHIVE_SLOT;
        let display_name = match &owner {
            Some(owner) => names::replication_slot(owner),
            None if is_archive_slot => slot.to_owned(),
            None => pseudonym(slot),
        };
        let state = if active { "active" } else { "inactive" };
        let observed = vec![Observation {
            source: EvidenceSource::PgReplicationSlots,
            object: instance.to_owned(),
            value: format!("{display_name} is {state}"),
        }];
        let name = format!("{display_name} on {instance}");
        let (verdict, reason) = match &owner {
            // The replication slot is inactive and its instance has no pod, so no data flows.
            Some(owner) if !active && !copies.contains_key(owner) => {
                (ResidencyVerdict::Within, None)
            }
            Some(owner) => {
                return channel_finding(
                    AttestedKind::ReplicationSlot,
                    name,
                    owner,
                    true,
                    observed,
                    copies,
                );
            }
            // The replication slot for WAL archiving only retains WAL until it is archived. Any
            // client that streams from it is unauthorized.
            None if is_archive_slot && !active => (ResidencyVerdict::Within, None),
            None => {
                let message = "the slot does not belong to any of the store's instances, so the location of its consumer is unknown";
                let verdict = if active {
                    ResidencyVerdict::Outside
                } else {
                    ResidencyVerdict::Unknown
                };
                (verdict, Some(message.to_owned()))
            }
        };
        AttestedFinding {
            kind: AttestedKind::ReplicationSlot,
            name,
            data: None,
            place: AttestedLocation {
                leads_to: owner,
                ..AttestedLocation::default()
            },
            observed,
            verdict,
            reason,
        }
    }

    /// Returns the name of the instance that a replication slot belongs to, whether or not the
    /// instance is running.
    fn slot_owner(&self, slot: &str) -> Option<String> {
        let prefix = names::replication_slot(self.0.store);
        let number = slot.strip_prefix(&prefix)?.strip_prefix('_')?;
        let name = format!("{}-{number}", self.0.store);
        names::slot(self.0.store, &name).map(|_| name)
    }

    fn endpoint_finding(
        &self,
        endpoint: &ObservedEndpoint,
        copies: &BTreeMap<String, AttestedFinding>,
    ) -> AttestedFinding {
        let display_name = endpoint
            .pod
            .clone()
            .unwrap_or_else(|| pseudonym(&endpoint.address));
        let observed = vec![Observation {
            source: EvidenceSource::EndpointSlice,
            object: format!("EndpointSlice {}", endpoint.slice),
            value: display_name.clone(),
        }];
        let name = format!("{} to {display_name}", endpoint.slice);
        let is_own_instance = endpoint.pod.is_some();
        channel_finding(
            AttestedKind::Endpoint,
            name,
            &display_name,
            is_own_instance,
            observed,
            copies,
        )
    }

    /// Returns the Regions that are permitted or contain a finding, sorted by name.
    fn region_refs(&self, findings: &[AttestedFinding]) -> Vec<RegionRef> {
        let found: BTreeSet<&str> = findings
            .iter()
            .filter_map(|f| f.place.region.as_deref())
            .collect();
        let permitted = |name: &str| {
            self.0.policy.as_ref().is_ok_and(|(policy, permissions)| {
                let kinds = policy.spec.permits.iter().map(|p| p.data);
                kinds
                    .into_iter()
                    .any(|data| permissions.permits(data, name))
            })
        };
        let mut refs: Vec<RegionRef> = self
            .0
            .regions
            .iter()
            .filter_map(|r| {
                let name = r.metadata.name.as_deref()?;
                (found.contains(name) || permitted(name)).then(|| RegionRef {
                    name: name.to_owned(),
                    uid: r.metadata.uid.clone().unwrap_or_default(),
                    generation: r.metadata.generation.unwrap_or_default(),
                    spec_digest: signing::json_digest(&r.spec),
                    jurisdictions: r.spec.jurisdictions.clone(),
                })
            })
            .collect();
        refs.sort_by(|a, b| a.name.cmp(&b.name));
        refs
    }
}

/// Builds the finding for a channel, which inherits the verdict of its destination copy.
///
/// If `copies` has no finding for the destination, `is_own_instance` decides. The verdict is
/// `Unknown` for one of the store's instances, and `Outside` for any other destination.
fn channel_finding(
    kind: AttestedKind,
    name: String,
    destination: &str,
    is_own_instance: bool,
    observed: Vec<Observation>,
    copies: &BTreeMap<String, AttestedFinding>,
) -> AttestedFinding {
    let copy = copies.get(destination);
    let (verdict, reason) = match copy {
        Some(copy) => (copy.verdict, copy.reason.clone()),
        None if is_own_instance => (
            ResidencyVerdict::Unknown,
            Some(format!(
                "the location of {destination} is unknown because its pod was not found on any node"
            )),
        ),
        None => (
            ResidencyVerdict::Outside,
            Some(format!(
                "{destination} is not one of the store's instances, so its location is unknown"
            )),
        ),
    };
    AttestedFinding {
        kind,
        name,
        data: None,
        place: AttestedLocation {
            leads_to: Some(destination.to_owned()),
            ..copy.map(|c| c.place.clone()).unwrap_or_default()
        },
        observed,
        verdict,
        reason,
    }
}

/// Returns a stable pseudonym for a name that Domicile did not assign, because such a name may be
/// personal data. The prefix `stranger-` means "not one of the store's instances".
fn pseudonym(name: &str) -> String {
    format!("stranger-{}", &signing::json_digest(&name)[..12])
}
