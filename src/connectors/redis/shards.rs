//! Connects to every primary of a Redis target. A server without cluster mode is a single shard.
//!
//! A scan is complete only if no key moved between shards while it ran. The connector therefore
//! follows no redirects. Instead, all primaries must report the same stable topology before an
//! operation and again after it, and otherwise the worker retries the whole operation.

use std::collections::HashSet;

use futures::future::try_join_all;
use jiff::Timestamp;
use redis::cluster_routing::Slot;

use super::RedisConnector;
use super::connection::{Connection, ConnectionSettings};
use super::server_info::{ServerInfo, is_cluster_node};
use super::topology::{Primary, Topology};
use domicile_erasure::credentials::CredentialsVersion;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A primary and its most recently read state.
pub struct Shard {
    pub connection: Connection,
    pub server: ServerInfo,
    membership: Option<ClusterMembership>,
}

struct ClusterMembership {
    /// The node's own view of the cluster.
    topology: Topology,
    /// The node's index in `topology.primaries`.
    index: usize,
    slots: HashSet<Slot>,
}

impl RedisConnector {
    /// Takes the shards out of `cache` if they are still current, and otherwise discovers them. The
    /// caller puts them back when it is done.
    pub(super) async fn take_shards(
        &self,
        cache: &mut Option<Vec<Shard>>,
    ) -> Result<Vec<Shard>, TargetError> {
        // A changed URL may point to another server.
        let credentials = CredentialsVersion::read(&self.credentials);
        if let Some(mut shards) = cache.take()
            && shards
                .iter()
                .all(|s| *s.connection.credentials == credentials)
        {
            match confirm_shards(&mut shards).await {
                Ok(()) => return Ok(shards),
                Err(failure) if failure.reason == FailureReason::Timeout => return Err(failure),
                Err(_) => {}
            }
        }
        self.discover_shards().await
    }

    /// Opens new connections with the current credentials. In a cluster, the URL may point to any
    /// node. The order of the shards is stable.
    pub(super) async fn discover_shards(&self) -> Result<Vec<Shard>, TargetError> {
        let settings = ConnectionSettings::read(
            &self.credentials,
            &self.login,
            self.is_declared_managed,
            self.limits,
        )?;
        let mut connection = settings.connect(None).await?;
        let info = connection.read_info().await?;
        if !is_cluster_node(&info) {
            let server = ServerInfo::parse(&info, Timestamp::now(), self.is_declared_managed)?;
            return Ok(vec![Shard {
                connection,
                server,
                membership: None,
            }]);
        }
        let topology = connection.read_topology().await?;
        let indexes = 0..topology.primaries.len();
        try_join_all(indexes.map(|index| Shard::connect(&settings, &topology, index))).await
    }
}

/// Reads the state of every shard again. Fails if a primary was replaced or slots have moved.
pub async fn confirm_shards(shards: &mut [Shard]) -> Result<(), TargetError> {
    try_join_all(shards.iter_mut().map(Shard::confirm)).await?;
    Ok(())
}

impl Shard {
    async fn connect(
        settings: &ConnectionSettings,
        expected: &Topology,
        index: usize,
    ) -> Result<Self, TargetError> {
        let announced = expected.primaries.get(index).ok_or_else(topology_changed)?;
        let mut connection = settings.connect(Some(&announced.address)).await?;
        let topology = connection.read_topology().await?;
        if !topology.agrees_with(expected) {
            return Err(topology_changed());
        }
        let server = connection.read_server_info().await?;
        // The proxy of a managed service may serve several shards, or one virtual shard.
        if !server.hides_replicas && !topology.primaries.get(index).is_some_and(|p| p.is_myself) {
            let message = format!(
                "a Redis Cluster primary announces the address {}, which leads to another node; give each node its own address",
                announced.address
            );
            return Err(TargetError::new(FailureReason::Unreachable, message));
        }
        let slots = announced
            .slots
            .iter()
            .flat_map(|&(first, last)| first..=last)
            .filter_map(Slot::new)
            .collect();
        Ok(Self {
            connection,
            server,
            membership: Some(ClusterMembership {
                topology,
                index,
                slots,
            }),
        })
    }

    async fn confirm(&mut self) -> Result<(), TargetError> {
        if let Some(member) = &mut self.membership {
            let current = self.connection.read_topology().await?;
            let epoch = |view: &Topology| view.primaries.get(member.index).map(|p| p.epoch);
            if !current.agrees_with(&member.topology) || epoch(&current) != epoch(&member.topology)
            {
                return Err(topology_changed());
            }
            member.topology = current;
        }
        let server = self.connection.read_server_info().await?;
        // A proxy can keep the connection open across a failover.
        if server.run_id != self.server.run_id {
            return Err(topology_changed());
        }
        self.server = server;
        Ok(())
    }

    /// Returns the shard's entry in the topology, or `None` outside a cluster.
    pub fn cluster_node(&self) -> Option<&Primary> {
        let member = self.membership.as_ref()?;
        member.topology.primaries.get(member.index)
    }

    /// Returns whether the cluster has nodes whose files the connector does not inspect.
    pub fn has_uninspected_nodes(&self) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|member| member.topology.has_other_nodes)
    }

    pub fn owns_key(&self, key: &[u8]) -> bool {
        self.membership
            .as_ref()
            .is_none_or(|member| member.slots.contains(&Slot::for_key(key)))
    }
}

fn topology_changed() -> TargetError {
    TargetError::new(
        FailureReason::Unreachable,
        "the Redis topology is changing because of a failover or resharding; the operation will be retried",
    )
}
