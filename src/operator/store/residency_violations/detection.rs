//! Detects instances and volumes in a region that their `ResidencyPolicy` forbids, and unauthorized
//! replication clients, for one store. The status calls such clients `strangers`.
//!
//! Each instance and volume is classified as compliant, violating, temporarily tolerated, or in a
//! location that cannot be verified. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::ResidencyViolations;
use crate::common::pods::is_pod_ready;
use crate::common::selectors;
use crate::store::lost_volumes::VolumeInfo;
use crate::store::observed_state::{NodeTopology, ResidencyInputs, Workload};
use crate::store::recorded_status::instance_status;
use crate::store::remote_clusters;
use crate::store::tolerated_violations::ToleratedViolations;
use crate::store::validate::ValidatedSpec;
use domicile_api::privacy_data_store::{Durability, InstanceElsewhere};
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::residency::violations::{Compliance, ViolationFinder};

/// Checks the instances and volumes of one store against its residency policy.
struct ResidencyChecker<'a> {
    volumes: &'a BTreeMap<String, VolumeInfo>,
    validated: &'a ValidatedSpec,
    primary: Option<&'a str>,
    finder: ViolationFinder<'a>,
    single_instance: bool,
}

impl ResidencyChecker<'_> {
    /// Returns the data categories under which an instance may be permitted in its location.
    fn data_categories(&self, name: &str) -> &'static [Data] {
        if Some(name) == self.primary {
            &[Data::Primary]
        } else if self.single_instance {
            // The instance is either about to become the primary or a standby that is being
            // removed.
            &[Data::Primary, Data::Standby]
        } else {
            &[Data::Standby]
        }
    }

    /// Applies `check` to each data category of the instance. The instance is a violation only if
    /// every category is.
    fn evaluate(&self, name: &str, check: impl Fn(Data) -> Compliance) -> Compliance {
        let mut compliance = Compliance::Within;
        for data in self.data_categories(name) {
            compliance = check(*data);
            if !matches!(compliance, Compliance::Outside(_)) {
                break;
            }
        }
        compliance
    }

    /// Describes the location of an instance's volume if it is known to violate the policy.
    fn volume_violation(&self, name: &str) -> Option<String> {
        let affinity = self.volumes.get(name)?.affinity.as_ref()?;
        self.evaluate(name, |data| self.finder.check_volume(affinity, data))
            .into_violation()
    }

    /// Returns whether an instance's volume could be anywhere. Without node affinity its location
    /// is unknown, because some storage systems keep blocks on other nodes.
    fn is_volume_location_unknown(&self, name: &str) -> bool {
        let volume = self.volumes.get(name);
        volume.is_some_and(|v| !v.missing && v.affinity.is_none() && !v.stays_in_region)
    }

    /// Returns the reason why the region in which a PVC was created is no longer permitted, if any.
    fn region_violation(&self, name: &str, region: Option<&String>) -> Option<String> {
        let region = region?;
        let check = |data| match self.validated.permissions.check(data, region) {
            Ok(()) => Compliance::Within,
            Err(refusal) => Compliance::Outside(refusal.to_string()),
        };
        self.evaluate(name, check).into_violation()
    }
}

impl ResidencyViolations {
    /// Finds the residency violations of the observed store.
    #[must_use]
    pub fn detect(
        store: &PrivacyDataStore,
        workload: &Workload,
        topology: &NodeTopology,
        residency: &ResidencyInputs,
        validated: &ValidatedSpec,
        primary: Option<&str>,
        now: Timestamp,
    ) -> Self {
        let checker = ResidencyChecker {
            volumes: &workload.volumes,
            validated,
            primary,
            finder: ViolationFinder {
                permissions: &validated.permissions,
                regions: topology.regions.iter().map(AsRef::as_ref).collect(),
                nodes: &topology.nodes,
            },
            single_instance: store.spec.instances_everywhere() < 2,
        };
        let store_name = store.name_any();
        let mut violations = Self {
            primary: primary.map(str::to_owned),
            ..Self::default()
        };
        let mut unmoved: BTreeMap<String, String> = BTreeMap::new();
        let mut scheduled = BTreeSet::new();
        for pod in &workload.pods {
            let name = pod.name_any();
            // A user's own pod may also carry the store label.
            if names::slot(&store_name, &name).is_none() {
                continue;
            }
            let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
            let Some(node) = node.filter(|n| !n.is_empty()) else {
                continue;
            };
            match checker.evaluate(&name, |data| checker.finder.check_node(node, data)) {
                Compliance::Outside(description) => {
                    let description = format!("{name} is on {description}");
                    let group = if checker
                        .finder
                        .is_node_unchanged(node, &selectors::required_node_affinity(pod))
                    {
                        &mut unmoved
                    } else {
                        &mut violations.to_stop
                    };
                    group.insert(name.clone(), description);
                }
                Compliance::Unknown(description) => {
                    violations
                        .unverified
                        .push(format!("{name} is bound to {description}"));
                }
                Compliance::Within => {
                    if let Some(description) = checker.volume_violation(&name) {
                        let description = format!("the volume of {name} is on {description}");
                        violations.to_stop.insert(name.clone(), description);
                    } else if checker.is_volume_location_unknown(&name) {
                        violations.unverified.push(format!(
                            "the location of the volume of {name} is unknown because it has no node affinity: if volumes of its \
                             StorageClass stay in the region of their node, annotate the StorageClass with {}=true",
                            labels::STAYS_IN_REGION
                        ));
                    }
                }
            }
            scheduled.insert(name);
        }
        let writable_without_violators = primary.is_some_and(|primary| {
            let is_compliant =
                |name: &str| !violations.to_stop.contains_key(name) && !unmoved.contains_key(name);
            can_accept_writes(store, &workload.pods, validated, primary, is_compliant)
        });
        violations.tolerated = ToleratedViolations::select(
            &workload.pvcs,
            residency.enforcement_limits.grace,
            writable_without_violators,
            &mut violations.to_stop,
            unmoved,
            now,
        );
        let confirmation = store.annotations().get(labels::STOP_OUTSIDE);
        if confirmation.is_some_and(|w| w.trim() == violations.confirmation_token()) {
            violations.confirmed = true;
            violations.to_stop.append(&mut violations.tolerated.take());
        }
        violations.causes_outage =
            violations.would_cause_outage(store, &workload.pods, validated, primary);
        violations.stop_deferred =
            residency.stop_deferred && violations.causes_outage && !violations.confirmed;
        for pvc in &workload.pvcs {
            let name = pvc.name_any();
            if names::slot(&store_name, &name).is_none() || scheduled.contains(&name) {
                continue;
            }
            let region_refusal = checker.region_violation(&name, pvc.labels().get(labels::REGION));
            if let Some(description) = checker.volume_violation(&name) {
                let description = format!("PVC {name} is retained on {description}");
                violations.retained.insert(name.clone(), description);
                violations.unreachable_volumes.insert(name);
            } else if let Some(refusal) = region_refusal {
                let description = format!(
                    "PVC {name} is retained in violation of the residency policy: {refusal}"
                );
                violations.retained.insert(name, description);
            }
        }
        violations.unauthorized_clients = find_unauthorized_clients(store, &workload.pods);
        violations.unverified.sort();
        violations
    }

    /// Returns whether stopping the violating instances would take down a store whose primary is
    /// running.
    fn would_cause_outage(
        &self,
        store: &PrivacyDataStore,
        pods: &[Pod],
        validated: &ValidatedSpec,
        primary: Option<&str>,
    ) -> bool {
        let Some(primary) = primary.filter(|_| !self.to_stop.is_empty()) else {
            return false;
        };
        // Readiness is ignored, so that a store whose stop is deferred by the rate limit is not
        // stopped merely because it fails a probe.
        let is_running = |pod: &&Pod| {
            let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
            pod.metadata.deletion_timestamp.is_none() && node.is_some_and(|n| !n.is_empty())
        };
        let mut running_pods = pods.iter().filter(is_running);
        running_pods.any(|p| p.name_any() == primary)
            && !can_accept_writes(store, pods, validated, primary, |name| {
                !self.to_stop.contains_key(name)
            })
    }
}

/// Returns whether the store would accept writes with only the instances for which `remains` is
/// true. That requires enough ready instances for a commit, including one that is or may become the
/// primary.
fn can_accept_writes(
    store: &PrivacyDataStore,
    pods: &[Pod],
    validated: &ValidatedSpec,
    primary: &str,
    remains: impl Fn(&str) -> bool,
) -> bool {
    let total = store.spec.instances_everywhere();
    let total = usize::try_from(total).unwrap_or(0);
    let needed = if store.spec.durability == Durability::Required && total > 1 {
        // The synchronous standbys that a commit waits for, plus the primary.
        total / 2 + 1
    } else {
        1
    };
    let ready = |pod: &&Pod| {
        let name = pod.name_any();
        remains(&name)
            && is_pod_ready(Some(pod))
            && instance_status(store, &name).is_some_and(|e| e.ready == Some(true))
    };
    let remaining: Vec<&Pod> = pods.iter().filter(ready).collect();
    let permits = |region: &str| validated.permissions.permits(Data::Primary, region);
    let remote: Vec<_> = remote_clusters::ready_instances(store).collect();
    let can_be_primary =
        |e: &&InstanceElsewhere| e.name == primary || e.region.as_deref().is_some_and(permits);
    remaining.len() + remote.len() >= needed
        && (remote.iter().any(can_be_primary)
            || remaining.iter().any(|pod| {
                let region = pod.labels().get(labels::REGION);
                pod.name_any() == primary || region.is_some_and(|r| permits(r))
            }))
}

/// Describes the unauthorized replication clients that the running instances report.
fn find_unauthorized_clients(store: &PrivacyDataStore, pods: &[Pod]) -> Vec<String> {
    let entries = store.status.iter().flat_map(|s| &s.instances);
    entries
        .filter(|e| pods.iter().any(|p| p.name_any() == e.name))
        .flat_map(|e| {
            e.strangers.iter().map(|description| {
                format!(
                    "{description}; {} disconnects this replication client",
                    e.name
                )
            })
        })
        .collect()
}
