//! Derives an attestation's findings and verdict from the evidence. The result does not depend on
//! the order of the evidence.
//!
//! Uncertainty never yields `Within`. A missing node, a volume that no node can reach, and an
//! unresponsive instance are `Unknown`. A node in no single Region and an unknown replication
//! client are `Outside`, because they are in no permitted location.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{EndpointSeen, Evidence, VolumeSeen};
use super::{
    AttestedFinding, AttestedKind, AttestedPlace, AttestedStanding, Content, Observation,
    PolicyRef, RegionRef, Source, Unobserved, seal,
};
use crate::residency::violations::{Affinity, Requirement, reaching};
use crate::residency::{NodeFacts, Permissions, Whereabouts, locate};
use domicile_api::residency_policy::Data;
use domicile_api::{Region, ResidencyPolicy, labels, names};

/// Evaluates the evidence and returns the content of an attestation.
#[must_use]
pub fn judge(evidence: &Evidence<'_>) -> Content {
    let judge = Judge(evidence);
    let mut findings = Vec::new();
    let mut unobserved = standing();
    for (pod, node) in &evidence.bound {
        findings.push(judge.judged(pod, |data| judge.instance(pod, node, data)));
    }
    for volume in &evidence.volumes {
        findings.push(judge.judged(&volume.claim, |data| judge.volume(volume, data)));
    }
    let copies: BTreeMap<String, AttestedFinding> = findings
        .iter()
        .filter(|f| f.kind == AttestedKind::Instance)
        .map(|f| (f.name.clone(), f.clone()))
        .collect();
    judge.channels(&copies, &mut findings, &mut unobserved);
    for endpoint in &evidence.endpoints {
        findings.push(judge.endpoint(endpoint, &copies));
    }
    findings.sort();
    unobserved.sort();
    // An instance that could not be queried may have unknown replication clients.
    let blind = unobserved.iter().any(|u| !u.standing);
    let worst = findings.iter().map(|f| f.verdict).max();
    let verdict =
        worst
            .unwrap_or(AttestedStanding::Within)
            .max(if blind || evidence.policy.is_err() {
                AttestedStanding::Unknown
            } else {
                AttestedStanding::Within
            });
    Content {
        verdict,
        deleting: evidence.deleting,
        policy: evidence
            .policy
            .as_ref()
            .ok()
            .map(|(p, permissions)| policy_ref(p, permissions, evidence.regions.iter().copied())),
        not_applied: evidence.policy.as_ref().err().cloned(),
        regions: judge.region_refs(&findings),
        findings,
        unobserved,
        restored: evidence.restored.cloned().map(Box::new),
    }
}

fn policy_ref<'a>(
    policy: &ResidencyPolicy,
    permissions: &Permissions,
    regions: impl IntoIterator<Item = &'a Region>,
) -> PolicyRef {
    PolicyRef {
        name: permissions.policy().to_owned(),
        uid: policy.metadata.uid.clone().unwrap_or_default(),
        generation: policy.metadata.generation.unwrap_or_default(),
        spec_digest: seal::digest(&policy.spec),
        basis: policy.spec.basis,
        citation: policy.spec.citation.clone().unwrap_or_default(),
        permits: permissions
            .published(regions)
            .into_iter()
            .map(Into::into)
            .collect(),
    }
}

/// Returns what this version never observes. Every full entry lists these, so that readers do not
/// mistake silence for absence.
fn standing() -> Vec<Unobserved> {
    let snapshots = "Domicile does not create volume snapshots and does not check for snapshots created by other tools";
    let backups = "Domicile writes backups only to buckets in regions that the residency policy permits (see the BackedUp condition); \
         backups made by other tools are not checked";
    let of_workflows = "not covered by this attestation: these pods process personal data, and the Resident condition of each \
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
        (AttestedKind::Worker, of_workflows),
        (AttestedKind::Gateway, of_workflows),
        (
            AttestedKind::Sink,
            "Domicile cannot determine where the cluster sends pod logs and metrics; it writes no personal data to them",
        ),
    ]
    .map(|(kind, why)| Unobserved {
        kind,
        subject: None,
        why: why.to_owned(),
        standing: true,
    })
    .into()
}

struct Judge<'a>(&'a Evidence<'a>);

impl Judge<'_> {
    /// Evaluates a copy in its current role. In a store that was scaled down to one instance, a
    /// leftover copy may also qualify as the former primary.
    fn judged(&self, name: &str, judge: impl Fn(Data) -> AttestedFinding) -> AttestedFinding {
        if self.0.primary == Some(name) {
            return judge(Data::Primary);
        }
        let outside = |f: &AttestedFinding| f.verdict == AttestedStanding::Outside;
        let standby = judge(Data::Standby);
        if self.0.alone && outside(&standby) {
            let primary = judge(Data::Primary);
            if !outside(&primary) {
                return primary;
            }
        }
        standby
    }

    fn permitted(&self, data: Data, region: &str) -> (AttestedStanding, Option<String>) {
        match &self.0.policy {
            Ok((_, permissions)) => AttestedStanding::of(permissions.check(data, region)),
            Err(why) => (AttestedStanding::Unknown, Some(why.clone())),
        }
    }

    fn instance(&self, pod: &str, node_name: &str, data: Data) -> AttestedFinding {
        let mut observed = vec![Observation {
            by: Source::PodBinding,
            of: format!("pod {pod}"),
            says: format!("node {node_name}"),
        }];
        let mut place = AttestedPlace {
            node: Some(node_name.to_owned()),
            ..AttestedPlace::default()
        };
        let (verdict, because) = match self.0.nodes.iter().find(|n| n.name == node_name) {
            None => (
                AttestedStanding::Unknown,
                Some(format!(
                    "node {node_name} was not found in the Kubernetes API"
                )),
            ),
            Some(node) => {
                observed.extend(self.witnesses(node));
                place.zone = node.labels.get(labels::NODE_ZONE).cloned();
                let (region, verdict, because) = self.on(node, data);
                place.region = region;
                (verdict, because)
            }
        };
        AttestedFinding {
            kind: AttestedKind::Instance,
            name: pod.to_owned(),
            data: Some(data),
            place,
            observed,
            verdict,
            because,
        }
    }

    fn whereabouts(&self, node: &NodeFacts) -> Whereabouts {
        locate(node, self.0.regions.iter().copied())
    }

    /// Returns the node's region, whether `data` is permitted there, and the reason if it is not.
    fn on(
        &self,
        node: &NodeFacts,
        data: Data,
    ) -> (Option<String>, AttestedStanding, Option<String>) {
        match self.whereabouts(node) {
            Whereabouts::In(region) => {
                let (verdict, because) = self.permitted(data, &region);
                (Some(region), verdict, because)
            }
            Whereabouts::Unclaimed => {
                let words = format!("node {} matches no Region", node.name);
                (None, AttestedStanding::Outside, Some(words))
            }
            Whereabouts::Disputed(regions) => {
                let words = format!(
                    "node {} matches more than one Region ({})",
                    node.name,
                    regions.join(", ")
                );
                (None, AttestedStanding::Outside, Some(words))
            }
        }
    }

    /// Returns the node's values for the location signals of its Region. For a node in no Region,
    /// returns the commonly used signals.
    fn witnesses(&self, node: &NodeFacts) -> Vec<Observation> {
        let region = self.whereabouts(node).region().map(str::to_owned);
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
            Some(witnesses) => {
                let all = witnesses.labels.keys();
                keys.extend(
                    all.chain(witnesses.except_labels.keys())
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
        let mut seen: Vec<(Source, String)> = keys
            .into_iter()
            .filter_map(label)
            .map(|says| (Source::NodeLabel, says))
            .collect();
        seen.extend(label(labels::NODE_REGION).map(|says| (Source::NodeStamp, says)));
        seen.extend(provider.map(|id| (Source::ProviderId, id.clone())));
        seen.into_iter()
            .map(|(by, says)| Observation {
                by,
                of: format!("node {}", node.name),
                says,
            })
            .collect()
    }

    fn volume(&self, seen: &VolumeSeen, data: Data) -> AttestedFinding {
        let of = format!("volume {}", seen.volume);
        let mut observed = vec![Observation {
            by: Source::VolumeClaim,
            of: format!("claim {}", seen.claim),
            says: of.clone(),
        }];
        let mut place = AttestedPlace::default();
        let (verdict, because) = match &seen.affinity {
            Err(why) => (AttestedStanding::Unknown, Some(why.clone())),
            Ok(None) => {
                let words = "the location of the volume is unknown because it has no node affinity";
                (AttestedStanding::Unknown, Some(words.to_owned()))
            }
            Ok(Some(terms)) => {
                let words: Vec<String> = terms
                    .iter()
                    .map(|t| t.iter().map(Requirement::words).collect::<Vec<_>>())
                    .map(|t| t.join(" and "))
                    .collect();
                observed.push(Observation {
                    by: Source::VolumeAffinity,
                    of,
                    says: words.join(", or "),
                });
                self.reachable(terms, data, &mut place, &mut observed)
            }
        };
        AttestedFinding {
            kind: AttestedKind::Volume,
            name: seen.claim.clone(),
            data: Some(data),
            place,
            observed,
            verdict,
            because,
        }
    }

    /// Returns the worst verdict among the nodes that can reach a volume, and fills in the location
    /// that they share.
    fn reachable(
        &self,
        terms: &Affinity,
        data: Data,
        place: &mut AttestedPlace,
        observed: &mut Vec<Observation>,
    ) -> (AttestedStanding, Option<String>) {
        let Some(nodes) = reaching(terms, self.0.nodes) else {
            let words = "the volume's node affinity uses an unsupported operator";
            return (AttestedStanding::Unknown, Some(words.to_owned()));
        };
        let all: Vec<_> = nodes.iter().map(|n| self.on(n, data)).collect();
        let regions: BTreeSet<Option<String>> = all.iter().map(|(r, _, _)| r.clone()).collect();
        if let [node] = nodes[..] {
            place.node = Some(node.name.clone());
            observed.extend(self.witnesses(node));
        }
        if let (1, Some(Some(region))) = (regions.len(), regions.first()) {
            place.region = Some(region.clone());
        }
        let zones: BTreeSet<_> = nodes
            .iter()
            .map(|n| n.labels.get(labels::NODE_ZONE))
            .collect();
        if let (1, Some(Some(zone))) = (zones.len(), zones.first()) {
            place.zone = Some((*zone).clone());
        }
        let worst = all.into_iter().max_by_key(|(_, verdict, _)| *verdict);
        match worst {
            None => {
                let words = "no node currently matches the volume's node affinity";
                (AttestedStanding::Unknown, Some(words.to_owned()))
            }
            Some((_, verdict, because)) => (verdict, because),
        }
    }

    /// Adds a finding for each replication client and slot, and records the reports that are
    /// missing.
    fn channels(
        &self,
        copies: &BTreeMap<String, AttestedFinding>,
        findings: &mut Vec<AttestedFinding>,
        unobserved: &mut Vec<Unobserved>,
    ) {
        for (instance, report) in &self.0.reports {
            let is_primary = self.0.primary == Some(instance.as_str());
            let missing = |kind, why: &str| Unobserved {
                kind,
                subject: Some(instance.clone()),
                why: why.to_owned(),
                standing: false,
            };
            match report {
                Err(why) => {
                    unobserved.push(missing(AttestedKind::ReplicationSlot, why));
                    if is_primary {
                        unobserved.push(missing(AttestedKind::Standby, why));
                    }
                }
                Ok(report) => {
                    if is_primary && report.streams.is_none() {
                        let why = "the primary does not report its replication clients because its promotion has not completed";
                        unobserved.push(missing(AttestedKind::Standby, why));
                    }
                    for name in report.streams.iter().flatten() {
                        findings.push(self.standby(instance, name, copies));
                    }
                    for (slot, active) in &report.slots {
                        findings.push(self.slot(instance, slot, *active, copies));
                    }
                }
            }
        }
    }

    fn standby(
        &self,
        from: &str,
        name: &str,
        copies: &BTreeMap<String, AttestedFinding>,
    ) -> AttestedFinding {
        let ours = names::slot(self.0.store, name).is_some();
        let shown = if ours {
            name.to_owned()
        } else {
            stranger(name)
        };
        let observed = vec![Observation {
            by: Source::PgStatReplication,
            of: from.to_owned(),
            says: format!("{shown} is streaming"),
        }];
        let name = format!("{from} to {shown}");
        channel(AttestedKind::Standby, name, &shown, ours, observed, copies)
    }

    fn slot(
        &self,
        on: &str,
        slot: &str,
        active: bool,
        copies: &BTreeMap<String, AttestedFinding>,
    ) -> AttestedFinding {
        let owner = copies
            .keys()
            .find(|name| names::replication_slot(name) == slot)
            .cloned()
            .or_else(|| self.owner_by_name(slot));
        let archive = slot == names::ARCHIVE_SLOT;
        let shown = match &owner {
            Some(owner) => names::replication_slot(owner),
            None if archive => slot.to_owned(),
            None => stranger(slot),
        };
        let use_words = if active { "active" } else { "inactive" };
        let observed = vec![Observation {
            by: Source::PgReplicationSlots,
            of: on.to_owned(),
            says: format!("{shown} is {use_words}"),
        }];
        let name = format!("{shown} on {on}");
        let (verdict, because) = match &owner {
            // The slot is inactive and its instance has no pod, so no data flows.
            Some(owner) if !active && !copies.contains_key(owner) => {
                (AttestedStanding::Within, None)
            }
            Some(owner) => {
                return channel(
                    AttestedKind::ReplicationSlot,
                    name,
                    owner,
                    true,
                    observed,
                    copies,
                );
            }
            // The archive slot only retains WAL until it is archived. Any client that streams from
            // it is unauthorized.
            None if archive && !active => (AttestedStanding::Within, None),
            None => {
                let words = "the slot does not belong to any of the store's instances, so the location of its consumer is unknown";
                let verdict = if active {
                    AttestedStanding::Outside
                } else {
                    AttestedStanding::Unknown
                };
                (verdict, Some(words.to_owned()))
            }
        };
        AttestedFinding {
            kind: AttestedKind::ReplicationSlot,
            name,
            data: None,
            place: AttestedPlace {
                leads_to: owner,
                ..AttestedPlace::default()
            },
            observed,
            verdict,
            because,
        }
    }

    /// Returns the name of the instance that a slot belongs to, whether or not the instance is
    /// running.
    fn owner_by_name(&self, slot: &str) -> Option<String> {
        let prefix = names::replication_slot(self.0.store);
        let number = slot.strip_prefix(&prefix)?.strip_prefix('_')?;
        let name = format!("{}-{number}", self.0.store);
        names::slot(self.0.store, &name).map(|_| name)
    }

    fn endpoint(
        &self,
        seen: &EndpointSeen,
        copies: &BTreeMap<String, AttestedFinding>,
    ) -> AttestedFinding {
        let shown = seen.pod.clone().unwrap_or_else(|| stranger(&seen.address));
        let observed = vec![Observation {
            by: Source::EndpointSlice,
            of: format!("EndpointSlice {}", seen.slice),
            says: shown.clone(),
        }];
        let name = format!("{} to {shown}", seen.slice);
        let ours = seen.pod.is_some();
        channel(AttestedKind::Endpoint, name, &shown, ours, observed, copies)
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
        let mut all: Vec<RegionRef> = self
            .0
            .regions
            .iter()
            .filter_map(|r| {
                let name = r.metadata.name.as_deref()?;
                (found.contains(name) || permitted(name)).then(|| RegionRef {
                    name: name.to_owned(),
                    uid: r.metadata.uid.clone().unwrap_or_default(),
                    generation: r.metadata.generation.unwrap_or_default(),
                    spec_digest: seal::digest(&r.spec),
                    jurisdictions: r.spec.jurisdictions.clone(),
                })
            })
            .collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }
}

/// Builds the finding for a channel, which inherits the verdict of its destination copy.
fn channel(
    kind: AttestedKind,
    name: String,
    to: &str,
    ours: bool,
    observed: Vec<Observation>,
    copies: &BTreeMap<String, AttestedFinding>,
) -> AttestedFinding {
    let copy = copies.get(to);
    let (verdict, because) = match copy {
        Some(copy) => (copy.verdict, copy.because.clone()),
        None if ours => (
            AttestedStanding::Unknown,
            Some(format!(
                "the location of {to} is unknown because its pod was not found on any node"
            )),
        ),
        None => (
            AttestedStanding::Outside,
            Some(format!(
                "{to} is not one of the store's instances, so its location is unknown"
            )),
        ),
    };
    AttestedFinding {
        kind,
        name,
        data: None,
        place: AttestedPlace {
            leads_to: Some(to.to_owned()),
            ..copy.map(|c| c.place.clone()).unwrap_or_default()
        },
        observed,
        verdict,
        because,
    }
}

/// Returns a stable pseudonym for a name that Domicile did not assign, because such a name may be
/// personal data.
fn stranger(name: &str) -> String {
    format!("stranger-{}", &seal::digest(&name)[..12])
}
