//! The interface between the runner and the environment in which a store runs.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use domicile::api::PrivacyDataStore;
use domicile_benchmarks::failover::target::ConnectionTarget;
use k8s_openapi::api::core::v1::ConfigMap;

use crate::plan::Fault;

/// The name of every store.
pub const STORE: &str = "s";
pub const VOLUME_MIB: u32 = 512;

/// An instance that has a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub name: String,
    pub node: String,
    /// The node's true region.
    pub region: &'static str,
    /// `None` while the instance has no pod.
    pub address: Option<IpAddr>,
    pub volume: PathBuf,
}

pub struct Observation {
    pub instances: Vec<Instance>,
    pub store: PrivacyDataStore,
    pub witness: ConfigMap,
}

pub trait Driver {
    /// Whether the operator runs, which computes the store's conditions.
    const HAS_OPERATOR: bool;

    /// Returns the application's credentials and CA.
    fn application(&self) -> ConnectionTarget;

    /// The runner calls this several times a second.
    async fn observe(&mut self) -> Result<Observation>;

    /// Returns false if the fault's victim, such as PostgreSQL, is not running.
    async fn inject(&mut self, fault: Fault, instance: &Instance) -> Result<bool>;

    /// Undoes a lasting fault.
    async fn undo(&mut self, fault: Fault, instance: &Instance) -> Result<()>;

    async fn log(&self, instance: &Instance) -> Result<String>;
}
