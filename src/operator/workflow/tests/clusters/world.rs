//! Three in-memory clusters that share one coordination document and one ledger.

use std::sync::Arc;

use super::super::fake_cluster::{FakeCluster, policy};
use super::{
    CENTRAL, EAST, NAMES, REGIONS, WEST, WORKFLOW, add_store, declare_store, keys, spanning_store,
};
use crate::workflow::shared_keys::to_change;
use crate::workflow::step::Step;
use domicile_api::rights_workflow::RightsWorkflowSpec;
use domicile_coordination::workflow::{self as records, MergedWorkflow};
use domicile_coordination::{ClusterView, Document};

/// The sample workflow, whose target `accounts` is the ledger's store and whose target `sessions`
/// is in the west.
pub(super) struct World {
    pub(super) clusters: [FakeCluster; 3],
    pub(super) keys: [keys::KeySecrets; 3],
    pub(super) document: Arc<Document>,
    pub(super) connected: Vec<usize>,
    /// The clusters in which the workflow exists.
    pub(super) applied: Vec<usize>,
    pub(super) published: MergedWorkflow,
}

impl World {
    pub(super) fn new() -> Self {
        let clusters = [WEST, EAST, CENTRAL].map(|n| {
            let mut cluster = FakeCluster::new(&REGIONS.map(|region| (region, 1)));
            cluster.observed.policy = Some(policy(&REGIONS, &REGIONS));
            cluster.observed.clusters.local = NAMES[n].into();
            cluster.observed.clusters.keys_held_elsewhere = true;
            add_store(&mut cluster, spanning_store("main", n));
            if n != WEST {
                cluster.observed.referenced_secrets = [("sessions".into(), None)].into();
            }
            cluster
        });
        Self {
            clusters,
            keys: Default::default(),
            document: Arc::default(),
            connected: vec![WEST, EAST, CENTRAL],
            applied: vec![WEST, EAST, CENTRAL],
            published: MergedWorkflow::default(),
        }
    }

    pub(super) fn settled() -> Self {
        let mut world = Self::new();
        world.settle();
        world
    }

    pub(super) fn view(&self, n: usize) -> ClusterView {
        let connected = self.connected.iter().map(|n| NAMES[*n].to_owned());
        let store = &self.clusters[n].observed.stores["main"];
        ClusterView::new(store, self.document.clone(), connected.collect())
    }

    pub(super) fn poll(&mut self, n: usize) {
        let (mut view, cluster) = (self.view(n), &mut self.clusters[n]);
        declare_store(&mut view, &cluster.observed.stores["main"]);
        self.keys[n].sync(cluster, &mut view);
        self.document = view.document().clone();
        let merged = MergedWorkflow::read(&view, WORKFLOW)
            .unwrap()
            .unwrap_or_default();
        if merged.revision > self.published.revision {
            self.published = merged;
        }
        cluster.ledger.revision = Some(self.published.revision);
        let digests = self.published.targets.iter().map(|(name, target)| {
            let current = target.current.clone();
            (
                name.clone(),
                current.rules_digest.unwrap_or(current.version),
            )
        });
        cluster.ledger.rules_digests = Some(digests.collect());
        cluster
            .observed
            .clusters
            .views
            .insert("main".into(), Ok(view));
        cluster.tick();
    }

    pub(super) fn apply(&mut self, n: usize, steps: &[Step]) -> anyhow::Result<()> {
        for step in steps {
            let mut view = self.view(n);
            match step {
                Step::Declare {
                    declaration,
                    bounds,
                    ..
                } => {
                    records::declare(&mut view, WORKFLOW, Some(declaration), *bounds)?;
                }
                Step::Withdraw { withdrawal, .. } => {
                    withdrawal.apply(&mut view, WORKFLOW, self.clusters[n].now)?;
                }
                Step::RemoveFinalizer => self.applied.retain(|other| *other != n),
                step if step.changes_keys() && self.clusters[n].observed.locality().is_shared() => {
                    let change = to_change(step, WORKFLOW, &view)?;
                    self.keys[n].apply(&mut self.clusters[n], &mut view, change);
                }
                step => self.clusters[n].apply_step(step),
            }
            self.document = view.document().clone();
        }
        Ok(())
    }

    /// Returns whether there was anything to do.
    pub(super) fn reconcile(&mut self, n: usize) -> bool {
        let (plan, before) = (
            self.clusters[n].plan(),
            self.clusters[n].observed.running_config(),
        );
        self.apply(n, &plan.steps).unwrap();
        self.clusters[n].write_status(&plan);
        let after = self.clusters[n].observed.running_config();
        if let Some(config) = after.filter(|c| c.cluster.is_some() && Some(c) != before.as_ref()) {
            let names = config.targets.iter().map(|t| &t.name);
            assert!(
                names.eq(self.published.targets.keys()),
                "pods get only published targets"
            );
        }
        !plan.steps.is_empty()
    }

    pub(super) fn settle(&mut self) {
        for _ in 0..20 {
            let (before, mut busy) = (self.document.clone(), false);
            for n in self.connected.clone() {
                self.poll(n);
                busy |= self.applied.contains(&n) && self.reconcile(n);
            }
            if !busy && before == self.document {
                return;
            }
        }
        panic!("the clusters did not converge");
    }

    pub(super) fn edit(&mut self, clusters: &[usize], change: impl Fn(&mut RightsWorkflowSpec)) {
        for n in clusters {
            self.clusters[*n].update_workflow(|w| change(&mut w.spec));
        }
        self.settle();
    }

    pub(super) fn unlist(&mut self, n: usize, removed: &[&str]) {
        self.clusters[n].update_store("main", |s| {
            s.spec.clusters.retain(|c| !removed.contains(&&*c.name));
        });
    }

    pub(super) fn targets(&self) -> Vec<&String> {
        self.published.targets.keys().collect()
    }

    pub(super) fn processors(&self, target: &str) -> Vec<&String> {
        self.published.targets[target].clusters.iter().collect()
    }

    pub(super) fn set_backlog(&mut self, pending_targets: &[&str]) {
        for cluster in &mut self.clusters {
            cluster.ledger.open = i64::from(!pending_targets.is_empty());
            cluster.ledger.pending_targets =
                pending_targets.iter().map(ToString::to_string).collect();
        }
    }
}
