//! Finds the backup problems that arise because a store spans several Kubernetes clusters. A
//! single-cluster store has none. Performs no I/O.

use kube::ResourceExt;

use super::agreement::{SharedBackups, undeclared};
use crate::common::effective_policy::Problem;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, names};

/// The state of the other clusters, as seen from one that can use the bucket.
pub(super) struct ClusterHealth<'a> {
    /// The store with the instances of all clusters.
    pub store: &'a PrivacyDataStore,
    pub shared: &'a SharedBackups,
}

impl ClusterHealth<'_> {
    pub fn instances(&self) -> &[InstanceStatus] {
        self.store.status.as_ref().map_or(&[], |s| &s.instances)
    }

    fn remote_cluster_of(&self, instance: &str) -> Option<&str> {
        let number = names::cluster_of(&self.store.name_any(), instance)?;
        let mut clusters = self.store.spec.other_clusters().iter();
        Some(&clusters.find(|c| c.first() / 100 == number)?.name)
    }

    /// Returns whether a cluster's instances can use the bucket, or `None` if that is unknown.
    fn has_bucket(&self, cluster: &str) -> Option<bool> {
        let declared = self.shared.clusters.get(cluster)?.as_ref()?;
        Some(declared.uploads_to == self.shared.agreement.bucket)
    }

    /// Returns the instances that can be assigned a base backup. A remote instance must be ready,
    /// so that the base backup of a lost cluster is reassigned at once.
    pub fn backup_candidates(&self) -> Vec<InstanceStatus> {
        let candidates = self.instances().iter().filter(|instance| {
            self.remote_cluster_of(&instance.name)
                .is_none_or(|cluster| {
                    instance.ready == Some(true) && self.has_bucket(cluster) == Some(true)
                })
        });
        candidates.cloned().collect()
    }

    /// Returns why no base backup may be requested.
    pub fn backup_blocker(&self, has_backups: bool) -> Option<Problem> {
        let primary = self.store.status.as_ref()?.primary.as_deref();
        if let Some(cluster) = primary.and_then(|primary| self.remote_cluster_of(primary))
            && self.has_bucket(cluster) == Some(false)
        {
            return Some(Problem {
                reason: reasons::LOG_BEHIND,
                message: format!(
                    "WAL is not archived, because the primary is in cluster {cluster}, which cannot use the bucket; see the BackedUp \
                     condition in that cluster, or switch over to another cluster"
                ),
            });
        }
        if has_backups || !self.shared.view.is_multi_cluster() {
            return None;
        }
        // Restoring the backup would undo the erasures that such an instance commits as primary.
        let unprepared = self.instances().iter().find(|instance| {
            instance.may_be_primary != Some(false) && instance.records_erasures != Some(true)
        })?;
        Some(Problem {
            reason: reasons::FIRST_BACKUP,
            message: format!(
                "the first base backup waits until instance {} has the key for the erasure journal; check that the instance is ready",
                unprepared.name
            ),
        })
    }

    /// Returns the risks that do not affect the recovery window yet.
    pub fn warnings(&self, bucket_region: &str) -> Vec<String> {
        let (spec, mut warnings) = (&self.store.spec, Vec::new());
        if !spec.is_multi_cluster() {
            return warnings;
        }
        if spec.backup.is_none() {
            warnings.push(
                "spec.backup is not set in this cluster, but backups continue until a majority of the clusters disable them".to_owned(),
            );
        }
        for cluster in undeclared(&self.shared.clusters) {
            warnings.push(format!(
                "no backups expire until the operator of cluster {cluster} has reported its keepDays"
            ));
        }
        for name in spec.other_clusters().iter().map(|cluster| &cluster.name) {
            if self.has_bucket(name) == Some(false) {
                warnings.push(format!(
                    "cluster {name} cannot use the bucket, so a failover to it would pause WAL archiving"
                ));
            }
        }
        for cluster in &spec.clusters {
            if cluster.placement.iter().any(|p| p.region == bucket_region) {
                warnings.push(format!(
                    "the bucket shares Region {bucket_region} with cluster {}, so erasure requests cannot close during an outage of \
                     that Region",
                    cluster.name
                ));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use domicile_coordination::ClusterView;
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Checks a store in the local cluster `west` and in `east`, which has the primary.
    fn check(east_bucket: &str, mut primary: Value, assert: impl Fn(&ClusterHealth<'_>)) {
        let cluster = |name, first| json!({ "name": name, "firstInstance": first, "placement": [{ "region": name, "instances": 1 }] });
        primary["name"] = json!("s-101");
        let store: PrivacyDataStore = from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "backup": { "locationRef": { "name": "l" } },
                "clusters": [cluster("west", 1), cluster("east", 101)],
            },
            "status": { "primary": "s-101", "instances": [primary] },
        }))
        .unwrap();
        let shared = SharedBackups {
            local: Default::default(),
            agreement: from_value(json!({ "bucket": "agreed" })).unwrap(),
            clusters: from_value(json!({ "west": {}, "east": { "uploadsTo": east_bucket } }))
                .unwrap(),
            view: ClusterView::local_only(&store),
        };
        assert(&ClusterHealth {
            store: &store,
            shared: &shared,
        });
    }

    #[test]
    fn first_backup_waits_until_every_promotable_instance_records_erasures() {
        for (instance, expected) in [
            (json!({}), Some(reasons::FIRST_BACKUP)),
            (json!({ "recordsErasures": true }), None),
            (json!({ "mayBePrimary": false }), None),
        ] {
            check("agreed", instance, |health| {
                assert_eq!(health.backup_blocker(false).map(|p| p.reason), expected);
                assert_eq!(health.backup_blocker(true), None);
            });
        }
    }

    #[test]
    fn remote_instance_needs_the_bucket_and_readiness_to_take_a_backup() {
        for (bucket, ready, expected) in [
            ("agreed", Some(true), 1),
            ("agreed", None, 0),
            ("other", Some(true), 0),
        ] {
            check(bucket, json!({ "ready": ready }), |health| {
                assert_eq!(health.backup_candidates().len(), expected);
            });
        }
    }

    #[test]
    fn reports_cluster_without_the_bucket_and_bucket_in_a_clusters_region() {
        check("other", json!({}), |health| {
            assert_eq!(
                health.backup_blocker(true).unwrap().reason,
                reasons::LOG_BEHIND
            );
            assert!(health.warnings("north")[0].contains("east cannot use the bucket"));
        });
        check("agreed", json!({}), |health| {
            assert!(health.warnings("north").is_empty());
            assert!(health.warnings("east")[0].contains("shares Region east with cluster east"));
        });
    }
}
