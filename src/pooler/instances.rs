//! Polls a store's instances ten times per second to find the primary.
//!
//! The poller keeps one connection to each instance, and reads the list of instances from the
//! store's Secret. It never contacts the API server or the operator, which may be unavailable while
//! the store keeps running.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tracing::info;

use domicile_api::pooling::{PRIMARY, PrimaryWord};

use crate::way::{Heard, Way};

const PAUSE: Duration = Duration::from_millis(100);
/// Timeout for a DNS lookup, and for a poll including its connection setup.
const PATIENCE: Duration = Duration::from_secs(1);
const LARGEST: usize = 4096;
/// Interval at which the list of instances is read again.
const LIST: Duration = Duration::from_secs(5);

/// The source of the instances' addresses.
#[derive(Clone, Debug)]
pub struct InstanceList {
    /// The mounted Secret key `hosts`: comma-separated host names with PostgreSQL's port.
    pub file: PathBuf,
    pub http: u16,
}

impl InstanceList {
    fn read(&self) -> anyhow::Result<Vec<String>> {
        let text = std::fs::read_to_string(&self.file);
        let text = text.with_context(|| format!("failed to read {}", self.file.display()))?;
        let hosts = text.trim().split(',').filter(|host| !host.is_empty());
        Ok(hosts.map(str::to_owned).collect())
    }
}

/// The ID and drain state that this pooler reports with each poll. During a switchover, the primary
/// waits until all poolers have paused.
#[derive(Clone, Debug)]
pub struct Asker {
    id: u64,
    paused: Arc<AtomicBool>,
}

impl Default for Asker {
    fn default() -> Self {
        Self {
            id: RandomState::new().hash_one(()),
            paused: Arc::default(),
        }
    }
}

impl Asker {
    /// Records whether the pools are drained: all transactions have ended, and no new ones start.
    pub fn note_paused(&self, paused: bool) {
        self.paused.store(paused, Ordering::Relaxed);
    }

    fn question(&self) -> String {
        let paused = self.paused.load(Ordering::Relaxed);
        format!("{PRIMARY}?pooler={}&paused={paused}", self.id)
    }
}

/// The result of polling one instance.
struct Answer {
    instance: String,
    at: SocketAddr,
    word: Option<(PrimaryWord, Instant)>,
}

/// Polls the instances and keeps `route` up to date. Returns only if the list of instances cannot
/// be read at startup.
pub async fn follow(list: InstanceList, me: Asker, way: watch::Sender<Way>) -> anyhow::Result<()> {
    let (answers, mut incoming) = mpsc::channel(64);
    let mut asked: BTreeMap<String, tokio::task::AbortHandle> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let mut heard = Heard::default();
    let (mut look, mut tick) = (interval(LIST), interval(PAUSE));
    let mut known = list.read()?;
    loop {
        tokio::select! {
            answer = incoming.recv() => if let Some(Answer { instance, at, word }) = answer
                // Ignore a late result from an instance that has left the store.
                && asked.contains_key(&instance)
            {
                heard.note(&instance, at, word);
            },
            _ = tick.tick() => {}
            _ = look.tick() => {
                // The file may be missing while the Secret is being updated.
                known = list.read().unwrap_or(known);
                asked.retain(|name, task| {
                    let stays = known.contains(name);
                    if !stays {
                        task.abort();
                    }
                    stays
                });
                heard.keep(&known);
                for name in known.iter().filter(|name| !asked.contains_key(*name)).cloned().collect::<Vec<_>>() {
                    let task = tasks.spawn(ask_for_ever(name.clone(), list.http, me.clone(), answers.clone()));
                    asked.insert(name, task);
                }
            }
        }
        way.send_if_modified(|before| {
            let now = heard.way(*before, Instant::now());
            let changed = now != *before;
            if now.to != before.to {
                info!(
                    to = now.to.map(tracing::field::display),
                    "primary changed, updating the route for new connections"
                );
            }
            *before = now;
            changed
        });
    }
}

/// Polls one instance in a loop, and reuses the connection until a poll fails.
async fn ask_for_ever(instance: String, http: u16, me: Asker, answers: mpsc::Sender<Answer>) {
    loop {
        let Ok(Ok(Some(at))) = timeout(PATIENCE, resolve(&instance)).await else {
            sleep(PAUSE).await;
            continue;
        };
        let mut connection = None;
        loop {
            let word = timeout(
                PATIENCE,
                ask(&mut connection, SocketAddr::new(at.ip(), http), &me),
            )
            .await;
            let word = word
                .ok()
                .and_then(Result::ok)
                .map(|word| (word, Instant::now()));
            let lost = word.is_none();
            let instance = instance.clone();
            if answers.send(Answer { instance, at, word }).await.is_err() {
                return;
            }
            sleep(PAUSE).await;
            if lost {
                // Resolve the name again, because the instance may have a new address.
                break;
            }
        }
    }
}

async fn resolve(host: &str) -> std::io::Result<Option<SocketAddr>> {
    Ok(lookup_host(host).await?.next())
}

async fn ask(
    connection: &mut Option<SendRequest<Body>>,
    to: SocketAddr,
    me: &Asker,
) -> anyhow::Result<PrimaryWord> {
    let mut sender = match connection.take().filter(|sender| !sender.is_closed()) {
        Some(sender) => sender,
        None => {
            let stream = TcpStream::connect(to).await?;
            let (sender, task) = handshake::<_, Body>(TokioIo::new(stream)).await?;
            // The task ends when the sender is dropped.
            tokio::spawn(task);
            sender
        }
    };
    sender.ready().await?;
    let request = Request::get(me.question())
        .header(header::HOST, to.to_string())
        .body(Body::empty())?;
    let response = sender.send_request(request).await?;
    ensure!(
        response.status() == StatusCode::OK,
        "the instance returned HTTP status {}",
        response.status()
    );
    let body = to_bytes(Body::new(response.into_body()), LARGEST).await?;
    *connection = Some(sender);
    Ok(serde_json::from_slice(&body)?)
}
