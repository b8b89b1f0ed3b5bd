//! A primary and a standby that swap roles at each failover.

use super::fixture::PostgresFixture;
use crate::TEST_PROCESS;
use crate::postgres_server::{PostgresServer, connect};
use crate::servers::{TestCa, wait_until};

pub struct FailoverPair<'a> {
    first: &'a PostgresServer,
    second: PostgresServer,
    /// Whether the second server is currently the primary.
    swapped: bool,
}

impl<'a> FailoverPair<'a> {
    /// Adds an asynchronous standby to `primary`.
    pub async fn start(primary: &'a PostgresServer, ca: &TestCa) -> Self {
        let second = PostgresServer::new(&TEST_PROCESS, ca);
        let pair = Self {
            first: primary,
            second,
            swapped: false,
        };
        pair.clone_standby().await;
        pair
    }

    /// Adds a synchronous standby to `primary`. After a failover, commits wait until the old
    /// primary is a standby again.
    pub async fn start_synchronous(primary: &'a PostgresServer, ca: &TestCa) -> Self {
        let client = connect(&primary.superuser_config("postgres"))
            .await
            .unwrap();
        for sql in [
            "ALTER SYSTEM SET synchronous_standby_names = 'walreceiver'",
            "SELECT pg_reload_conf()",
        ] {
            client.batch_execute(sql).await.unwrap();
        }
        Self::start(primary, ca).await
    }

    pub fn hosts(&self) -> Vec<String> {
        vec![self.first.address.clone(), self.second.address.clone()]
    }

    pub fn primary(&self) -> &PostgresServer {
        if self.swapped {
            &self.second
        } else {
            self.first
        }
    }

    pub fn standby(&self) -> &PostgresServer {
        if self.swapped {
            self.first
        } else {
            &self.second
        }
    }

    /// Kills the primary, promotes the standby, and re-clones the old primary as the new standby.
    pub async fn fail_over(&mut self) {
        self.primary().kill();
        self.swapped = !self.swapped;
        assert!(self.query_primary("SELECT pg_promote()").await);
        std::fs::remove_dir_all(self.standby().data_dir()).unwrap();
        self.clone_standby().await;
    }

    async fn clone_standby(&self) {
        PostgresFixture::clone_standby(self.primary(), self.standby()).await;
        let sql = "SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn IS NOT NULL";
        wait_until("the standby is streaming", async || {
            self.query_primary(sql).await
        })
        .await;
    }

    async fn query_primary(&self, sql: &str) -> bool {
        let client = connect(&self.primary().superuser_config("postgres"))
            .await
            .unwrap();
        client.query_one(sql, &[]).await.unwrap().get(0)
    }
}
