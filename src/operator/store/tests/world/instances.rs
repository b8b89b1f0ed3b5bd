//! Simulates the scheduler, the kubelets, and the instances' elections and status reports.

use k8s_openapi::api::core::v1::{PodCondition, PodStatus};
use kube::ResourceExt;

use super::{World, volume_on_node};
use crate::common::pods::is_pod_ready;
use crate::common::selectors;
use crate::store::primary::{self, Leader};
use crate::store::remote_clusters;
use domicile_api::privacy_data_store::{AgreedConfiguration, InstanceRole, InstanceStatus};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::matching_nodes;

impl World {
    /// Simulates the scheduler, volume binding and the instances.
    ///
    /// A pod starts if a usable node matches its affinity and can reach its volume. With local
    /// volumes, a scheduled pod stays on its node even if the node's labels change.
    pub fn run_pods(&mut self) {
        let nodes = self.observed.topology.nodes.clone();
        let volumes = self.observed.workload.volumes.clone();
        for pod in &mut self.observed.workload.pods {
            let name = pod.name_any();
            let required = selectors::required_node_affinity(pod);
            let current_node = pod.spec.as_ref().and_then(|s| s.node_name.clone());
            if current_node.is_none()
                && self
                    .observed
                    .workload
                    .pvcs
                    .iter()
                    .all(|c| c.name_any() != name)
            {
                continue;
            }
            let affinity = volumes.get(&name).and_then(|v| v.affinity.as_ref());
            let reaches_volume = |n: &NodeFacts| {
                affinity.is_none_or(|a| {
                    !matching_nodes(a, std::slice::from_ref(n))
                        .unwrap()
                        .is_empty()
                })
            };
            let Some(node) = nodes
                .iter()
                .find(|n| self.local_volumes && Some(&n.name) == current_node.as_ref())
                .or_else(|| {
                    nodes.iter().find(|n| {
                        let matching = matching_nodes(&required, std::slice::from_ref(*n)).unwrap();
                        n.usable && !matching.is_empty() && reaches_volume(n)
                    })
                })
            else {
                continue;
            };
            if self.local_volumes {
                self.observed
                    .workload
                    .volumes
                    .entry(name)
                    .or_insert_with(|| volume_on_node(&node.name));
            }
            pod.spec.as_mut().unwrap().node_name = Some(node.name.clone());
            pod.status = Some(PodStatus {
                phase: Some("Running".into()),
                conditions: Some(vec![ready_condition()]),
                ..PodStatus::default()
            });
            for pvc in self
                .observed
                .workload
                .pvcs
                .iter_mut()
                .filter(|c| c.name_any() == pod.metadata.name.clone().unwrap_or_default())
            {
                pvc.spec.as_mut().unwrap().volume_name = Some("pv".into());
            }
        }
        self.elect_and_report();
    }

    /// Simulates the election among the ready instances and their status reports.
    fn elect_and_report(&mut self) {
        let ready_pods: Vec<String> = self
            .observed
            .workload
            .pods
            .iter()
            .filter(|p| is_pod_ready(Some(p)))
            .map(ResourceExt::name_any)
            .collect();
        let Some(Leader { name, term }) = primary::current(&self.observed.store) else {
            return;
        };
        let (old, term) = (name.to_owned(), term.max(2));
        let has_remote_primary = remote_clusters::is_remote(&self.observed.store, &old);
        let certificates = self.observed.secrets.certificates.clone();
        let stale_tls = self.stale_tls.clone();
        self.update_store(|s| {
            let status = s.status.get_or_insert_default();
            for name in &ready_pods {
                if status.instances.iter().all(|i| i.name != *name) {
                    status.instances.push(InstanceStatus {
                        name: name.clone(),
                        ..Default::default()
                    });
                }
            }
            let voters: Vec<String> = status
                .instances
                .iter()
                .filter(|i| i.leaving != Some(true))
                .map(|i| i.name.clone())
                .collect();
            if has_remote_primary {
                for entry in status
                    .instances
                    .iter_mut()
                    .filter(|i| ready_pods.contains(&i.name))
                {
                    let primary_ready = status
                        .elsewhere
                        .iter()
                        .any(|e| e.name == old && e.ready == Some(true));
                    entry.role = Some(InstanceRole::Standby);
                    entry.ready = Some(primary_ready);
                    entry.system_identifier = primary_ready.then(|| "7".into());
                }
                return;
            }
            let keeps_role = ready_pods.contains(&old) && voters.contains(&old);
            let next = status.instances.iter().find(|i| {
                i.may_be_primary == Some(true)
                    && i.system_identifier.is_some()
                    && ready_pods.contains(&i.name)
                    && voters.contains(&i.name)
            });
            let (primary, term) = match next {
                Some(next) if !keeps_role => (next.name.clone(), term + 1),
                _ if ready_pods.contains(&old) => (old, term),
                _ => return,
            };
            for entry in status
                .instances
                .iter_mut()
                .filter(|i| ready_pods.contains(&i.name))
            {
                let is_primary = entry.name == primary;
                entry.role = Some(if is_primary {
                    InstanceRole::Primary
                } else {
                    InstanceRole::Standby
                });
                entry.ready = Some(true);
                if let Some(certificate) = certificates.get(&entry.name)
                    && !stale_tls.contains(&entry.name)
                {
                    entry.trusts = certificate
                        .bundle_fingerprint
                        .split('+')
                        .map(str::to_owned)
                        .collect();
                    entry.signed_by.clone_from(&certificate.signer);
                }
                entry.term = Some(term);
                entry.durable = is_primary.then_some(true);
                entry.system_identifier = Some("7".into());
            }
            let id = |name: &String| format!("{name}/v");
            status.configuration = Some(AgreedConfiguration {
                term,
                primary: Some(id(&primary)),
                voters: voters.iter().map(id).collect(),
                ..AgreedConfiguration::default()
            });
        });
    }
}

fn ready_condition() -> PodCondition {
    PodCondition {
        type_: "Ready".into(),
        status: "True".into(),
        ..PodCondition::default()
    }
}
