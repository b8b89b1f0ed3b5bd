//! Wakes the worker pods through PostgreSQL's `LISTEN`/`NOTIFY` when the ledger has new work.
//!
//! A notification is only a hint, and workers also poll at a slow rate. `NOTIFY` is never sent in a
//! transaction that submits requests or claims work. PostgreSQL holds one server-wide lock for a
//! notifying transaction until it has committed, including its wait for the synchronous standbys,
//! so all submissions would be serialized.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::connect::PrimaryConnector;

/// The pause after a notification, for each call that it covered. Each notification costs a commit
/// and a claim by every worker. Under a steady stream of submissions the pause therefore grows,
/// while an occasional submission wakes the workers immediately.
const PAUSE_PER_CALL: Duration = Duration::from_millis(15);
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// The delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// The timeout of one statement.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Notifies workers over a dedicated connection. Dropping it stops its background task.
pub struct WorkNotifier {
    signal: Arc<Notify>,
    /// The number of calls since the last notification.
    calls: Arc<AtomicU32>,
    task: JoinHandle<()>,
}

impl Drop for WorkNotifier {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WorkNotifier {
    pub(super) fn new(connector: Arc<PrimaryConnector>) -> Self {
        let signal = Arc::new(Notify::new());
        let calls = Arc::new(AtomicU32::new(0));
        let task = tokio::spawn(notify_loop(connector, signal.clone(), calls.clone()));
        Self {
            signal,
            calls,
            task,
        }
    }

    /// Schedules a notification and returns immediately. Calls in quick succession are coalesced.
    pub fn notify(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.signal.notify_one();
    }
}

async fn notify_loop(connector: Arc<PrimaryConnector>, signal: Arc<Notify>, calls: Arc<AtomicU32>) {
    let mut connection = None;
    loop {
        signal.notified().await;
        let pause = (PAUSE_PER_CALL * calls.swap(0, Ordering::Relaxed)).min(MAX_PAUSE);
        if connection.is_none() {
            connection = match connector.connect(0, None).await {
                Ok(connection) => Some(connection),
                Err(_) => {
                    // Drop the notification: workers cannot be listening either, and they poll when
                    // they reconnect.
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    continue;
                }
            };
        }
        if let Some(connected) = &connection {
            // A notification does not need to be durable.
            let sql = "SET synchronous_commit = off; NOTIFY rights_work";
            let result =
                tokio::time::timeout(STATEMENT_TIMEOUT, connected.client.batch_execute(sql)).await;
            if !matches!(result, Ok(Ok(()))) {
                connection = None;
                // Retry on a new connection.
                signal.notify_one();
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Receives work notifications on a dedicated connection. Dropping it stops its background task.
pub struct WorkListener {
    signal: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for WorkListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WorkListener {
    pub(super) fn new(connector: Arc<PrimaryConnector>) -> Self {
        let signal = Arc::new(Notify::new());
        let task = tokio::spawn(listen_loop(connector, signal.clone()));
        Self { signal, task }
    }

    /// Waits until there may be new work: a notification has arrived since the last call, or the
    /// connection was reopened and notifications may have been missed. Callers should also poll at
    /// a slow rate.
    pub async fn notified(&self) {
        self.signal.notified().await;
    }
}

async fn listen_loop(connector: Arc<PrimaryConnector>, signal: Arc<Notify>) {
    loop {
        if let Ok(connection) = connector.connect(0, None).await {
            let listen = connection.client.batch_execute("LISTEN rights_work");
            if matches!(
                tokio::time::timeout(STATEMENT_TIMEOUT, listen).await,
                Ok(Ok(()))
            ) {
                signal.notify_one();
                while !connection.client.is_closed() {
                    connection.notified.notified().await;
                    signal.notify_one();
                }
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}
