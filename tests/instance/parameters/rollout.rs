//! Rolls out parameter changes as the operator does, and checks that no commit is lost meanwhile.

use domicile::api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile::instance::postgres::conninfo::quote;
use domicile::instance::postgres::session::Session;
use domicile::shared::postgres::pinned;

use crate::fixture::{Fixture, Node, PORT, WAIT_TIMEOUT, kill_all, poll_until, psql, wait_until};

/// Part of an instance's error if PostgreSQL did not start with the requested parameters.
pub const FALLBACK_MESSAGE: &str = "is using the last working ones";

/// Returns the first value of a query that runs as the superuser, whatever the server's defaults.
pub async fn query(node: &Node, sql: &str) -> Option<String> {
    let session = Session::connect(&node.config.run_dir, PORT, "postgres", WAIT_TIMEOUT);
    let row = session.await.ok()?.query_one(sql).await.ok()?;
    row.get(0)
}

/// The running instances of a store.
pub struct RunningStore {
    pub fixture: Fixture,
    /// Instance `n` is at index `n - 1`.
    pub nodes: Vec<Node>,
    fingerprint: String,
    acknowledged: Vec<u32>,
    next_row: u32,
}

impl RunningStore {
    pub async fn start(fixture: Fixture, instances: u32) -> Self {
        let mut nodes = Vec::new();
        for instance in 1..=instances {
            nodes.push(fixture.start(instance));
            fixture.wait_for_ready(instance).await;
        }
        let standbys: Vec<u32> = (2..=instances).collect();
        fixture.wait_for_sync_standbys(&nodes[0], &standbys).await;
        let store = Self::from_nodes(fixture, nodes);
        let created = store.app_sql("CREATE TABLE customer (id int)").await;
        created.unwrap();
        store
    }

    pub fn from_nodes(fixture: Fixture, nodes: Vec<Node>) -> Self {
        Self {
            fixture,
            nodes,
            fingerprint: String::new(),
            acknowledged: Vec::new(),
            next_row: 0,
        }
    }

    /// Waits until an instance serves as the primary, and returns its index.
    pub async fn primary(&self) -> usize {
        let mut primary = None;
        self.wait_until("there is a primary", async || {
            for (index, node) in self.nodes.iter().enumerate() {
                let status = node.status().await;
                if status.is_some_and(|s| s.role == InstanceRole::Primary && s.ready) {
                    primary = Some(index);
                }
            }
            primary.is_some()
        })
        .await;
        primary.unwrap()
    }

    /// Runs SQL on the primary as the application, whatever the server's defaults.
    pub async fn app_sql(&self, sql: &str) -> Result<String, String> {
        let options = quote(&pinned::options("-c search_path=public"));
        let primary = &self.nodes[self.primary().await];
        let sql = format!("{}; {sql}", pinned::any_version_sql(false));
        psql(&primary.app_conninfo(&format!("options={options}")), &sql).await
    }

    /// Commits a row, and asserts that all earlier acknowledged rows still exist.
    pub async fn commit(&mut self) {
        let (mut row, mut stored) = (self.next_row, String::new());
        wait_until("a commit is acknowledged", async || {
            row += 1;
            let sql = format!("INSERT INTO customer VALUES ({row}); SELECT id FROM customer");
            self.app_sql(&sql).await.map(|ids| stored = ids).is_ok()
        })
        .await;
        self.next_row = row;
        self.acknowledged.push(row);
        let stored: Vec<u32> = stored.lines().map(|id| id.parse().unwrap()).collect();
        let lost = self.acknowledged.iter().find(|id| !stored.contains(id));
        assert_eq!(lost, None, "an acknowledged row was lost");
    }

    /// Sets the parameters, on top of those that keep the test's servers small.
    pub fn request(&mut self, parameters: &[(&str, &str)]) {
        let all = [&[("shared_buffers", "16MB")], parameters].concat();
        self.fingerprint = self.fixture.set_parameters(&all);
    }

    /// Waits until the primary has loaded the requested parameters, and returns its error.
    pub async fn wait_for_verdict(&self) -> Option<String> {
        let primary = self.primary().await;
        self.wait_until("the parameters are loaded", async || {
            self.entries()[primary].parameters.as_ref() == Some(&self.fingerprint)
        })
        .await;
        self.entries().swap_remove(primary).parameters_trouble
    }

    pub async fn kill_primary(&mut self) {
        self.kill(self.primary().await).await;
    }

    /// Kills an instance, and starts it again once one of the others is the primary.
    pub async fn kill(&mut self, index: usize) {
        self.nodes.remove(index).kill().await;
        if !self.nodes.is_empty() {
            self.primary().await;
        }
        self.start_node(index).await;
    }

    /// Restarts the next instance that needs it, the primary last. Returns `Ok(false)` when the store
    /// would be `Ready`, and with `may_fail`, the error of an instance that did not start.
    pub async fn restart_next(&mut self, may_fail: bool) -> Result<bool, String> {
        let fallback = |entry: &InstanceStatus| {
            let trouble = entry.parameters_trouble.clone();
            trouble.filter(|trouble| may_fail && trouble.contains(FALLBACK_MESSAGE))
        };
        let mut entries = Vec::new();
        self.wait_until("the rollout can proceed", async || {
            entries = self.entries();
            let mut all = entries.iter();
            let is_loaded = |e: &InstanceStatus| e.parameters.as_ref() == Some(&self.fingerprint);
            all.clone().all(|e| e.ready == Some(true))
                && (all.clone().any(|e| fallback(e).is_some())
                    || all.clone().all(is_loaded)
                        && (all.clone().any(|e| e.pending_restart == Some(true))
                            || all.all(|e| e.pending_decrease.is_none())))
        })
        .await;
        if let Some(error) = entries.iter().find_map(fallback) {
            return Err(error);
        }
        let pending = entries.iter().enumerate();
        let pending = pending.filter(|(_, e)| e.pending_restart == Some(true));
        let next = pending.min_by_key(|(_, e)| e.role == Some(InstanceRole::Primary));
        let Some((index, _)) = next else {
            return Ok(false);
        };
        self.wait_for_quorum().await;
        self.restart(index).await;
        Ok(true)
    }

    /// Stops an instance as SIGTERM does, and starts it again.
    pub async fn restart(&mut self, index: usize) {
        self.nodes.remove(index).stop().await;
        self.start_node(index).await;
    }

    /// Completes the rollout, and commits.
    pub async fn finish_rollout(&mut self, may_fail: bool) -> Result<(), String> {
        let mut restarts = 0;
        let result = loop {
            match self.restart_next(may_fail).await {
                Ok(true) => restarts += 1,
                result => break result.map(drop),
            }
            assert!(restarts <= 3 * self.nodes.len(), "the restarts do not end");
        };
        self.wait_for_quorum().await;
        self.commit().await;
        result
    }

    /// Asserts that a query returns `expected` on every instance.
    pub async fn assert_all(&self, sql: &str, expected: &str) {
        for node in &self.nodes {
            let actual = query(node, sql).await;
            let instance = &node.config.instance;
            assert_eq!(actual.as_deref(), Some(expected), "{instance}: {sql}");
        }
    }

    pub async fn finish(self) {
        kill_all(self.nodes).await;
    }

    /// Waits until all standbys count toward the quorum, so that any one instance may fail.
    async fn wait_for_quorum(&self) {
        self.wait_until("all standbys are synchronous", async || {
            let primary = &self.nodes[self.primary().await];
            let quorum = primary.status().await.and_then(|s| s.synchronous);
            let is_settled = |e: &InstanceStatus| {
                e.ready == Some(true) && !e.message.iter().any(|m| m.contains("quorum"))
            };
            quorum.is_some_and(|q| q.in_force && q.members.len() + 1 == self.nodes.len())
                && self.entries().iter().all(is_settled)
        })
        .await;
    }

    async fn start_node(&mut self, index: usize) {
        let instance = u32::try_from(index + 1).unwrap();
        self.nodes.insert(index, self.fixture.start(instance));
        self.fixture.wait_for_ready(instance).await;
    }

    fn entries(&self) -> Vec<InstanceStatus> {
        self.fixture.store().status.unwrap().instances
    }

    async fn wait_until(&self, description: &str, condition: impl AsyncFnMut() -> bool) {
        assert!(
            Box::pin(poll_until(condition)).await,
            "timed out waiting until {description}: {:#?}",
            self.entries()
        );
    }
}
