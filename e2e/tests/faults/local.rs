//! Runs a store's instances on this machine, without Kubernetes. Each is the real `domicile
//! instance` with its production timeouts, in its own namespaces.
//!
//! This module does the little that the operator and the kubelet would do under the faults.

mod api_server;
mod network;
mod pod;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use domicile::api::privacy_data_store::{InstanceRole, PrivacyDataStoreStatus};
use domicile::api::{PrivacyDataStore, labels};
use domicile_benchmarks::failover::target::ConnectionTarget;
use domicile_test_support::servers::TestCa;
use kube::ResourceExt as _;
use nix::sys::signal::Signal;
use serde_json::json;

use self::api_server::ApiServer;
use self::pod::Pod;
use crate::campaign::{Campaign, setting};
use crate::driver::{Driver, Instance, Observation, STORE, VOLUME_MIB};
use crate::plan::{Fault, Placement, Plan};
use crate::runner::{self, Outcome};
use crate::volume;

/// How long the operator lets an instance on a forbidden node leave the quorum.
const QUORUM_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

#[test]
fn store_recovers_from_sample_of_faults() -> Result<()> {
    let campaign = Campaign {
        first_seed: 0,
        faults: 6,
        concurrent_stores: 1,
    };
    campaign.run(run_plan)
}

#[test]
#[ignore = "make soak: each fault takes several seconds"]
fn stores_recover_from_random_faults() -> Result<()> {
    Campaign::from_env(1_000, setting("DOMICILE_STORES", 3)?)?.run(run_plan)
}

fn run_plan(plan: &Plan) -> Result<Outcome> {
    network::isolate_thread()?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let mut driver = LocalDriver::start(plan.placement).await?;
        let outcome = Box::pin(runner::run(&mut driver, plan)).await;
        for member in driver.members {
            member.pod.remove().await?;
        }
        outcome
    })
}

struct LocalDriver {
    placement: Placement,
    ca: TestCa,
    api: ApiServer,
    members: Vec<Member>,
}

struct Member {
    instance: Instance,
    pod: Pod,
    mislabeled_at: Option<Instant>,
}

impl LocalDriver {
    async fn start(placement: Placement) -> Result<Self> {
        let binary = std::env::var_os("DOMICILE_BINARY").map(PathBuf::from);
        let binary = binary.map_or_else(domicile_testbed::run::domicile_binary, Ok)?;
        pod::prepare_file_systems(&binary)?;
        network::create_router().await?;
        let (ca, mut members) = (TestCa::new(), Vec::new());
        let regions = placement.regions();
        let regions = regions.flat_map(|(region, count)| std::iter::repeat_n(region, count));
        for (number, region) in (1..).zip(regions) {
            let name = format!("{STORE}-{number}");
            let address = network::add_node(&name, number).await?;
            let pod = Pod::create(&name, address, &ca).await?;
            let instance = Instance {
                node: name.clone(),
                name,
                region,
                address: Some(address),
                volume: pod.volume(),
            };
            members.push(Member {
                instance,
                pod,
                mislabeled_at: None,
            });
        }
        let api = ApiServer::start(new_store(placement, &members)?).await?;
        Ok(Self {
            placement,
            ca,
            api,
            members,
        })
    }

    fn member(&mut self, instance: &Instance) -> Result<&mut Member> {
        let member = self.members.iter_mut().find(|m| m.instance == *instance);
        member.context("no such instance")
    }

    fn reconcile_store(&self, store: &mut PrivacyDataStore) {
        let status = store.status.get_or_insert_default();
        record_primary(status);
        for (entry, member) in status.instances.iter_mut().zip(&self.members) {
            let is_permitted = self.placement.permits_primary(member.instance.region);
            entry.may_be_primary = Some(is_permitted && member.mislabeled_at.is_none());
        }
        let eligible = status.instances.iter();
        let eligible = Vec::from_iter(eligible.filter(|e| e.may_be_primary == Some(true)).cloned());
        let has_successor = eligible.iter().any(|entry| entry.ready == Some(true));
        for (entry, member) in status.instances.iter_mut().zip(&self.members) {
            let may_leave = has_successor || status.primary.as_ref() != Some(&entry.name);
            entry.leaving = (member.mislabeled_at.is_some() && may_leave).then_some(true);
        }
        // The operator removes a switchover request that is fulfilled or refused.
        let annotations = store.metadata.annotations.get_or_insert_default();
        annotations.retain(|_, target| {
            status.primary.as_ref() != Some(target) && eligible.iter().any(|e| e.name == *target)
        });
    }
}

fn new_store(placement: Placement, members: &[Member]) -> Result<PrivacyDataStore> {
    let regions = placement.regions();
    let regions = regions.map(|(region, count)| json!({ "region": region, "instances": count }));
    let entries = members.iter().map(|m| json!({ "name": m.instance.name }));
    Ok(serde_json::from_value(json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": STORE, "namespace": pod::NAMESPACE, "uid": "u" },
        "spec": {
            "residencyPolicyRef": { "name": "p" },
            "placement": Vec::from_iter(regions),
            "durability": "Required",
            "storage": { "size": format!("{VOLUME_MIB}Mi") },
            "postgres": { "parameters": { "shared_buffers": "16MB" } },
        },
        "status": { "primary": format!("{STORE}-1"), "term": 1, "instances": Vec::from_iter(entries) },
    }))?)
}

/// Records the instance that reports the role of the primary in the highest term.
fn record_primary(status: &mut PrivacyDataStoreStatus) {
    let entries = status.instances.iter();
    let primaries = entries.filter(|entry| entry.role == Some(InstanceRole::Primary));
    if let Some(primary) = primaries.max_by_key(|entry| entry.term)
        && primary.term >= status.term
    {
        (status.primary, status.term) = (Some(primary.name.clone()), primary.term);
        if status.system_identifier.is_none() {
            status.system_identifier = primary.system_identifier.clone();
        }
    }
}

impl Driver for LocalDriver {
    const HAS_OPERATOR: bool = false;

    fn application(&self) -> ConnectionTarget {
        ConnectionTarget {
            ca: Some(self.ca.pem.clone()),
            ..ConnectionTarget::new(Vec::new(), "app", pod::PASSWORD, "app")
        }
    }

    async fn observe(&mut self) -> Result<Observation> {
        self.api.update_store(|store| self.reconcile_store(store));
        for member in &mut self.members {
            if member
                .mislabeled_at
                .is_some_and(|at| at.elapsed() >= QUORUM_EXIT_TIMEOUT)
            {
                member.pod.terminate().await?;
            }
            member.pod.supervise(member.mislabeled_at.is_none()).await?;
        }
        Ok(Observation {
            instances: self.members.iter().map(|m| m.instance.clone()).collect(),
            store: self.api.store(),
            witness: self.api.witness()?,
        })
    }

    async fn inject(&mut self, fault: Fault, instance: &Instance) -> Result<bool> {
        let member = self.member(instance)?;
        match fault {
            Fault::KillPod => return member.pod.signal(None, Signal::SIGKILL).await,
            Fault::KillPostgres => {
                return member.pod.signal(Some("postgres"), Signal::SIGKILL).await;
            }
            Fault::Freeze => return member.pod.freeze().await,
            Fault::Switchover => self.api.update_store(|store| {
                let annotations = store.annotations_mut();
                annotations.insert(labels::PROMOTE.to_owned(), instance.name.clone());
            }),
            Fault::Partition => network::set_partitioned(member.pod.address, true).await?,
            Fault::Mislabel => member.mislabeled_at = Some(Instant::now()),
            Fault::FullVolume => volume::fill(&instance.volume).await?,
        }
        Ok(true)
    }

    async fn undo(&mut self, fault: Fault, instance: &Instance) -> Result<()> {
        let member = self.member(instance)?;
        match fault {
            Fault::Freeze => member.pod.thaw().await?,
            Fault::Partition => network::set_partitioned(member.pod.address, false).await?,
            Fault::Mislabel => member.mislabeled_at = None,
            Fault::FullVolume => volume::free_space(&instance.volume)?,
            Fault::KillPod | Fault::KillPostgres | Fault::Switchover => {}
        }
        Ok(())
    }

    async fn log(&self, instance: &Instance) -> Result<String> {
        Ok(std::fs::read_to_string(pod::log_path(&instance.name))?)
    }
}
