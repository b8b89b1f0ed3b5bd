//! Wakes workers through `LISTEN`/`NOTIFY` when there is new work.
//!
//! A notification is only a hint, and workers also poll at a slow rate. `NOTIFY` is never sent in a
//! transaction that submits or claims. PostgreSQL holds one server-wide lock for a notifying
//! transaction until it has committed, including its wait for the quorum, so all submissions would
//! be serialized.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::connect::Route;

/// The minimum time between two notifications.
const QUIET: Duration = Duration::from_millis(5);
/// The delay between connection attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// The timeout of one statement.
const LIMIT: Duration = Duration::from_secs(3);

/// Notifies workers over a dedicated connection. Dropping it stops its background task.
pub struct Waker {
    work: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for Waker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Waker {
    pub(super) fn new(route: Arc<Route>) -> Self {
        let work = Arc::new(Notify::new());
        let task = tokio::spawn(tell(route, work.clone()));
        Self { work, task }
    }

    /// Schedules a notification and returns immediately. Calls in quick succession are coalesced.
    pub fn wake(&self) {
        self.work.notify_one();
    }
}

async fn tell(route: Arc<Route>, work: Arc<Notify>) {
    let mut link = None;
    loop {
        work.notified().await;
        if link.is_none() {
            link = match route.connect(0, None).await {
                Ok(link) => Some(link),
                Err(_) => {
                    // Drop the notification: workers cannot be listening either, and they poll when
                    // they reconnect.
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
        }
        if let Some(connected) = &link {
            // A notification does not need to be durable.
            let sql = "SET synchronous_commit = off; NOTIFY rights_work";
            let notified = tokio::time::timeout(LIMIT, connected.client.batch_execute(sql)).await;
            if !matches!(notified, Ok(Ok(()))) {
                link = None;
                route.leave();
                // Retry on a new connection.
                work.notify_one();
                tokio::time::sleep(PAUSE).await;
            }
        }
        tokio::time::sleep(QUIET).await;
    }
}

/// Receives work notifications on a dedicated connection. Dropping it stops its background task.
pub struct Listener {
    work: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Listener {
    pub(super) fn new(route: Arc<Route>) -> Self {
        let work = Arc::new(Notify::new());
        let task = tokio::spawn(hear(route, work.clone()));
        Self { work, task }
    }

    /// Waits until there may be new work: a notification has arrived since the last call, or the
    /// connection was reopened and notifications may have been missed. Callers should also poll at
    /// a slow rate.
    pub async fn heard(&self) {
        self.work.notified().await;
    }
}

async fn hear(route: Arc<Route>, work: Arc<Notify>) {
    loop {
        if let Ok(link) = route.connect(0, None).await {
            let listen = link.client.batch_execute("LISTEN rights_work");
            if matches!(tokio::time::timeout(LIMIT, listen).await, Ok(Ok(()))) {
                work.notify_one();
                while !link.client.is_closed() {
                    link.notified.notified().await;
                    work.notify_one();
                }
            }
            route.leave();
        }
        tokio::time::sleep(PAUSE).await;
    }
}
