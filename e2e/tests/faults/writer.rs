//! The application. It uses every instance that claims to be the primary, so it also writes to a
//! deposed or forbidden one that still serves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use domicile::api::names::POSTGRES_PORT;
use domicile_benchmarks::failover::session::{Connector, Session};
use domicile_benchmarks::failover::target::{ConnectionTarget, Host};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::driver::Instance;

const INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CREATE_TABLES: &str = "create table if not exists commits (key bigint, padding text); \
    create table if not exists ballast (padding text)";
/// Writes WAL for five seconds without waiting for a standby, so a primary that is cut off diverges.
const LONG_TRANSACTION: &str = "do $$ begin truncate ballast; for i in 1..100 loop \
    insert into ballast select repeat('x', 1000) from generate_series(1, 16); \
    perform pg_sleep(0.05); end loop; end $$";

/// A statement that an instance answered as the primary.
#[derive(Clone, Debug)]
pub struct Response {
    pub instance: Instance,
    pub sent_at: Instant,
    /// The key of the acknowledged commit, or `None` for a read.
    pub key: Option<u64>,
}

pub struct Writer {
    sessions: Sessions,
    responses: mpsc::Receiver<Response>,
    tasks: BTreeMap<(String, Option<IpAddr>), AbortOnDropHandle<()>>,
}

impl Writer {
    pub fn new(target: ConnectionTarget) -> Result<Self> {
        let (sender, responses) = mpsc::channel();
        let sessions = Sessions {
            connector: Connector::new(target)?,
            next_key: Arc::default(),
            responses: sender,
        };
        Ok(Self {
            sessions,
            responses,
            tasks: BTreeMap::new(),
        })
    }

    /// Follows the instances' current addresses, and returns the responses since the last call.
    pub fn poll(&mut self, instances: &[Instance]) -> Vec<Response> {
        let mut previous = std::mem::take(&mut self.tasks);
        for instance in instances {
            let key = (instance.name.clone(), instance.address);
            let task = previous.remove(&key).unwrap_or_else(|| {
                let work = self.sessions.clone().use_instance(instance.clone());
                AbortOnDropHandle::new(tokio::spawn(work))
            });
            self.tasks.insert(key, task);
        }
        self.responses.try_iter().collect()
    }

    pub async fn stored_keys(&self, instance: &Instance) -> Result<BTreeSet<u64>> {
        let session = self.sessions.connect(instance).await?;
        let rows = session.query_rows("select distinct key from commits");
        let keys = rows.await?.into_iter().flatten();
        keys.map(|key| Ok(key.parse()?)).collect()
    }
}

#[derive(Clone)]
struct Sessions {
    connector: Connector,
    next_key: Arc<AtomicU64>,
    responses: mpsc::Sender<Response>,
}

impl Sessions {
    async fn connect(&self, instance: &Instance) -> Result<Session> {
        let host = Host {
            name: instance.name.clone(),
            address: instance.address.context("the instance has no pod")?,
            port: POSTGRES_PORT,
        };
        self.connector.connect(&host, CONNECT_TIMEOUT).await
    }

    async fn use_instance(self, instance: Instance) {
        loop {
            // The faults cause errors all the time. The runner judges the responses.
            let _ = Box::pin(self.use_once_primary(&instance)).await;
            sleep(2 * INTERVAL).await;
        }
    }

    /// Writes have no timeout, because each abandoned commit would keep a connection slot while it
    /// waits for a standby. They end when the reading session fails.
    async fn use_once_primary(&self, instance: &Instance) -> Result<()> {
        let session = self.connect(instance).await?;
        while session.query_role().await?.timeline.is_none() {
            sleep(INTERVAL).await;
        }
        tokio::select! {
            result = self.read(instance, &session) => result,
            () = retry(|| self.commit_rows(instance)) => Ok(()),
            () = retry(|| self.run_long_transactions(instance)) => Ok(()),
        }
    }

    async fn read(&self, instance: &Instance, session: &Session) -> Result<()> {
        loop {
            let sent_at = Instant::now();
            let role = session.query_role().await?;
            ensure!(role.timeline.is_some(), "the instance is a standby");
            self.record(instance, sent_at, None)?;
            sleep(2 * INTERVAL).await;
        }
    }

    async fn commit_rows(&self, instance: &Instance) -> Result<()> {
        let session = self.connect(instance).await?;
        session.commit(CREATE_TABLES).await?;
        loop {
            let key = self.next_key.fetch_add(1, Ordering::Relaxed);
            // The rows fill a page, so that the commit needs free space.
            let insert = format!(
                "insert into commits select {key}, repeat('x', 1000) from generate_series(1, 8)"
            );
            let sent_at = Instant::now();
            session.commit(&insert).await?;
            self.record(instance, sent_at, Some(key))?;
            sleep(INTERVAL).await;
        }
    }

    async fn run_long_transactions(&self, instance: &Instance) -> Result<()> {
        let session = self.connect(instance).await?;
        loop {
            session.commit(LONG_TRANSACTION).await?;
        }
    }

    fn record(&self, instance: &Instance, sent_at: Instant, key: Option<u64>) -> Result<()> {
        let response = Response {
            instance: instance.clone(),
            sent_at,
            key,
        };
        Ok(self.responses.send(response)?)
    }
}

async fn retry<F: Future<Output = Result<()>>>(work: impl Fn() -> F) {
    while work().await.is_err() {
        sleep(5 * INTERVAL).await;
    }
}
