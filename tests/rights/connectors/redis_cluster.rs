//! The Redis Cluster fixture for the conformance suite: three primaries, of which the target's URL
//! names the first. Outages affect the last, which the connector has to discover.

use std::collections::BTreeSet;

use domicile::connectors::{Connector, ConnectorLimits};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use futures::future::join_all;
use redis::Value;

use super::redis::{PORT, RedisFixture, RedisServer};
use super::suite::{ExportItem, InjectedFault, SECRET, TargetFixture, secret_document};
use crate::servers::wait_until;

/// The long node timeout leaves failovers to the tests.
const CLUSTER_ARGS: [&str; 4] = [
    "--cluster-enabled",
    "yes",
    "--cluster-node-timeout",
    "600000",
];

pub struct RedisClusterFixture {
    pub nodes: Vec<RedisFixture>,
}

impl RedisClusterFixture {
    pub async fn start(shards: usize, args: &[&str]) -> Self {
        let mut cluster = Self { nodes: Vec::new() };
        for n in 0..shards {
            let node = RedisFixture::with_args(&[&CLUSTER_ARGS, args].concat()).await;
            let [first, last, epoch] =
                [16384 * n / shards, 16384 * (n + 1) / shards - 1, n + 1].map(|n| n.to_string());
            node.server
                .run_command(&["CLUSTER", "ADDSLOTSRANGE", &first, &last])
                .await;
            node.server
                .run_command(&["CLUSTER", "SET-CONFIG-EPOCH", &epoch])
                .await;
            cluster.add_node(node).await;
        }
        cluster.wait_until_stable().await;
        cluster
    }

    async fn add_node(&mut self, node: RedisFixture) {
        for other in &self.nodes {
            node.server
                .run_command(&["CLUSTER", "MEET", &other.server.address, &PORT.to_string()])
                .await;
        }
        self.nodes.push(node);
    }

    /// Adds a replica as the last node.
    pub async fn add_replica(&mut self, primary: usize) {
        self.add_node(RedisFixture::with_args(&CLUSTER_ARGS).await)
            .await;
        self.wait_until_stable().await;
        let replica = self.server(self.nodes.len() - 1);
        let id = self.node_id(primary).await;
        replica.run_command(&["CLUSTER", "REPLICATE", &id]).await;
        self.wait_for_gossip(&format!("slave {id}")).await;
        wait_until("the replica is online", async || {
            self.server(primary)
                .info_field("slave0")
                .await
                .contains("state=online")
        })
        .await;
    }

    pub fn server(&self, n: usize) -> &RedisServer {
        &self.nodes[n].server
    }

    pub async fn node_id(&self, n: usize) -> String {
        self.server(n).query(&["CLUSTER", "MYID"]).await.unwrap()
    }

    pub async fn wait_until_stable(&self) {
        self.wait_for_output("INFO", "cluster_state:ok").await;
    }

    /// Waits until `text` appears in every node's list of nodes.
    pub async fn wait_for_gossip(&self, text: &str) {
        self.wait_for_output("NODES", text).await;
    }

    async fn wait_for_output(&self, subcommand: &str, text: &str) {
        for node in &self.nodes {
            wait_until(&format!("the node reports {text}"), async || {
                node.server
                    .query::<String>(&["CLUSTER", subcommand])
                    .await
                    .unwrap()
                    .contains(text)
            })
            .await;
        }
    }

    /// Runs a command on the node that accepts its key, and returns that node's index.
    pub async fn run_on_owner(&self, args: &[&str]) -> usize {
        for (n, node) in self.nodes.iter().enumerate() {
            match node.server.query::<Value>(args).await {
                Ok(_) => return n,
                Err(error) => assert_eq!(error.code(), Some("MOVED"), "{error}"),
            }
        }
        panic!("no node owns the key");
    }
}

impl TargetFixture for RedisClusterFixture {
    /// The URL of a replica is valid, because it serves only to discover the primaries.
    const HAS_REPLICAS: bool = false;
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        Self::start(3, &[]).await
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        self.nodes[0].connector_with(entries, limits)
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let id = &subject.values("customerId")[0];
        let (profile, session) = (format!("profile:{id}"), format!("session:{id}:1"));
        self.run_on_owner(&["SET", &profile, &secret_document(repeats)])
            .await;
        self.run_on_owner(&["HSET", &session, "pin", &SECRET.repeat(repeats)])
            .await;
        &["keys.value.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let [id, email] = ["customerId", "email"]
            .map(|name| subject.values(name).first().cloned().unwrap_or_default());
        for key in [format!("profile:{id}"), format!("mail:{email}")] {
            self.run_on_owner(&["SET", &key, "x"]).await;
        }
        // The hash tags put a key on each shard.
        for session in ["1", "[x]*\r\n\0", "{a}", "{b}", "{c}"] {
            let key = format!("session:{id}:{session}");
            self.run_on_owner(&["HSET", &key, "field", "x"]).await;
        }
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let counts = self.nodes.iter().map(|node| node.count_remaining(subject));
        join_all(counts).await.into_iter().sum()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let dumps = self.nodes.iter().map(RedisFixture::dump_contents);
        join_all(dumps).await.into_iter().flatten().collect()
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        RedisFixture::removed_count(evidence)
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        RedisFixture::hostile_subjects()
    }

    fn freeze(&self) {
        self.nodes[2].freeze();
    }

    fn thaw(&self) {
        self.nodes[2].thaw();
    }

    async fn stop_server(&mut self) {
        self.kill();
    }

    async fn start_server(&mut self) {
        self.restart_after_kill().await;
    }

    fn break_credentials(&self) {
        self.nodes[0].break_credentials();
    }

    fn restore_credentials(&self) {
        self.nodes[0].restore_credentials();
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        self.nodes[2].block_erasure(subject).await;
    }

    async fn unblock_erasure(&self, subject: &Identifiers) {
        self.nodes[2].unblock_erasure(subject).await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        None
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        unreachable!("HAS_REPLICAS is false")
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        RedisFixture::item_matches_line(item, line)
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        self.nodes[2].inject_fault(fault).await
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        self.nodes[2].clear_fault(fault).await;
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::start(3, &["--appendonly", "yes", "--appendfsync", "always"]).await)
    }

    fn kill(&self) {
        self.nodes[2].kill();
    }

    async fn restart_after_kill(&self) {
        self.nodes[2].restart_after_kill().await;
        self.wait_until_stable().await;
    }

    async fn rotate_credentials(&self) -> bool {
        join_all(self.nodes.iter().map(RedisFixture::rotate_credentials)).await;
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        let key = format!("profile:{}", subject.values("customerId")[0]);
        self.run_on_owner(&["SET", &key, "changed", "XX"]).await;
        true
    }
}
