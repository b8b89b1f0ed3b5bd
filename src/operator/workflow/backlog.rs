//! Polls each workflow's ledger for its backlog of open requests.
//!
//! Polling runs in the background every few seconds, with a timeout, so that it does not block
//! reconciliation. A reconciliation uses the latest result, and a significant change triggers one.
//!
//! The operator connects as the observer role, which cannot read personal data. Its client
//! certificate exists only in memory, and errors are reported as fixed messages that never quote
//! the database.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::channel::mpsc;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};

use super::assess::of_tally;
use super::tally::{Failing, Tally, TallyReading};
use super::validate::database_of;
use super::workflows::Workflows;
use crate::common::certificates::{self, Use};
use crate::common::context::{Context, bounded};
use crate::geography::References;
use domicile_api::names::rights::{Role, role};
use domicile_api::rights_workflow::Backlog;
use domicile_api::{PrivacyDataStore, RightsWorkflow, names};
use domicile_ledger::Counts;
use domicile_shared::postgres::{Address, ClientIdentity, Session, Trouble, code};

/// How often the loop checks which ledgers are due for a poll.
const TICK: Duration = Duration::from_secs(1);
/// The poll interval for a healthy ledger.
const EVERY: Duration = Duration::from_secs(10);
/// The poll interval after a failed read.
const EVERY_IN_VAIN: Duration = Duration::from_secs(3);
/// The poll interval shortly after a spec change, when workers run their coverage scans.
const EVERY_OF_NEW: Duration = Duration::from_secs(2);
/// How long fast polling lasts. New pods need time to start.
const NEW_FOR: Duration = Duration::from_secs(60);
/// The timeout for a whole read, including connecting.
const LIMIT: Duration = Duration::from_secs(6);
/// The cause that is reported when a read exceeds [`READ_TIMEOUT`].
const TIMED_OUT: &str = "timed out after 6s";
const CONNECT: Duration = Duration::from_secs(3);
const CONCURRENCY: usize = 4;
/// The minimum interval between status writes that only update backlog counters.
const REPORT_EVERY: Duration = Duration::from_secs(30);
/// How long a client certificate is reused. Issuing one is cheap, and reissuing picks up a rotated
/// CA.
const CERTIFICATE_FOR: Duration = Duration::from_secs(3600);
/// The backlog query, followed by fallbacks for the ledger schemas of earlier releases, newest
/// first.
const TALLIES: [&str; 3] = [
    "SELECT observer.census() || observer.omissions()",
    "SELECT observer.census()",
    "SELECT observer.tally()",
];

/// Session settings that keep the query from blocking others or being blocked for long.
///
/// The session is not read-only, because the primary is identified by being read-write. The role's
/// privileges restrict it instead.
const OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=4s -c lock_timeout=1s \
    -c client_min_messages=warning";

/// The polling state of one workflow's ledger.
#[derive(Default)]
struct Entry {
    reading: TallyReading,
    failures: u32,
    asked: Option<Instant>,
    identity: Option<(Instant, Arc<ClientIdentity>)>,
    reported: Option<(Instant, Backlog)>,
    /// The targets that were failing for some requests at the previous read.
    refusing: BTreeSet<String>,
    /// The workflow's generation, and when it was first observed.
    generation: Option<(i64, Instant)>,
}

impl Entry {
    /// Records the workflow's generation. On first sight, a generation that the status already
    /// reflects (`in_status`) does not count as a change.
    fn see(&mut self, generation: i64, reported: bool, now: Instant) {
        let new = match self.generation {
            Some((known, _)) => known != generation,
            None => !reported,
        };
        if new {
            self.generation = Some((generation, now));
        }
    }

    fn due(&self, now: Instant) -> bool {
        let since = |at: Instant| now.saturating_duration_since(at);
        let new = self.generation.is_some_and(|(_, at)| since(at) < NEW_FOR);
        let pause = if self.failures > 0 {
            EVERY_IN_VAIN
        } else if new {
            EVERY_OF_NEW
        } else {
            EVERY
        };
        self.asked
            .is_none_or(|at| now.saturating_duration_since(at) >= pause)
    }

    /// Records the result of a read, and returns whether it should trigger a reconciliation.
    fn take(&mut self, attempt: Result<Tally, &'static str>, now: Instant) -> bool {
        self.failures = if attempt.is_ok() {
            0
        } else {
            self.failures.saturating_add(1)
        };
        if self.failures > 0 {
            // The certificate may have caused the failure, so issue a new one next time.
            self.identity = None;
        }
        let attempt = attempt.map(|mut tally| {
            // Most target failures are transient. Report only those seen in two consecutive reads.
            let refusing = tally.refusing.iter().map(|f| f.target.clone()).collect();
            let before = std::mem::replace(&mut self.refusing, refusing);
            tally.refusing.retain(|f| before.contains(&f.target));
            tally
        });
        let before = std::mem::take(&mut self.reading);
        self.reading = before.clone().after(attempt, self.failures);
        notable(&before, &self.reading)
            || self.reading.tally().map(of_tally).is_some_and(|backlog| {
                self.reported.as_ref().is_none_or(|(at, reported)| {
                    *reported != backlog && now.saturating_duration_since(*at) >= REPORT_EVERY
                })
            })
    }
}

/// Returns whether conditions, keys or a pending deletion may depend on the difference.
fn notable(before: &TallyReading, now: &TallyReading) -> bool {
    let facts = |reading: &TallyReading| {
        let failed = match reading {
            TallyReading::Failed { why, .. } => Some(*why),
            _ => None,
        };
        let tally = reading.tally().cloned();
        // Ignore the details, which vary between attempts.
        let briefly = |all: Vec<Failing>| -> Vec<_> {
            all.into_iter().map(|f| (f.target, f.reason)).collect()
        };
        let facts = tally.map(|t| {
            (
                (t.empty, t.overdue > 0, t.open > 0, t.in_review),
                (briefly(t.failing), briefly(t.refusing)),
                (t.retired, t.findings),
            )
        });
        (failed, facts)
    };
    facts(before) != facts(now)
}

/// The polling state of all workflows, by UID.
#[derive(Default)]
pub struct Backlogs {
    entries: Mutex<HashMap<String, Entry>>,
}

impl Backlogs {
    fn with<T>(&self, uid: &str, use_it: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entries = self
            .entries
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        use_it(entries.entry(uid.to_owned()).or_default())
    }

    /// Returns the last known state of a workflow's ledger.
    #[must_use]
    pub fn reading(&self, uid: Option<&str>) -> TallyReading {
        uid.map_or(TallyReading::Never, |uid| {
            self.with(uid, |e| e.reading.clone())
        })
    }

    /// Like [`Self::ledger_state`], but returns `Failed` as soon as the most recent read has
    /// failed.
    #[must_use]
    pub fn last_attempt(&self, uid: Option<&str>) -> TallyReading {
        let Some(uid) = uid else {
            return TallyReading::Never;
        };
        self.with(uid, |e| match e.reading.clone() {
            TallyReading::Known(tally) if e.failures > 0 => TallyReading::Failed {
                why: "the most recent read failed",
                last: Some(tally),
            },
            reading => reading,
        })
    }

    /// Returns whether enough time has passed to write a status that only updates backlog counters.
    #[must_use]
    pub fn may_report(&self, uid: &str) -> bool {
        self.with(uid, |e| {
            e.reported
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() >= REPORT_EVERY)
        })
    }

    /// Records that `backlog` is now in the status.
    pub fn remember_reported(&self, uid: &str, backlog: Option<&Backlog>) {
        self.with(uid, |e| {
            e.reported = backlog.map(|b| (Instant::now(), b.clone()));
        });
    }

    fn keep_only(&self, uids: &BTreeSet<String>) {
        let mut entries = self
            .entries
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        entries.retain(|uid, _| uids.contains(uid));
    }
}

/// A reference to a workflow to reconcile.
pub type Poke = ObjectRef<DeserializeGuard<RightsWorkflow>>;

/// Polls all ledgers until the process exits, and triggers reconciliations through `reconcile_tx`.
pub async fn run(
    workflows: Arc<Workflows>,
    references: Arc<References>,
    poke: mpsc::UnboundedSender<Poke>,
) {
    loop {
        let all = references.workflows.state();
        workflows
            .backlogs
            .keep_only(&all.iter().filter_map(|w| w.uid()).collect());
        let now = Instant::now();
        let due = all.into_iter().filter(|w| {
            let generation = w.metadata.generation.unwrap_or_default();
            let reported =
                w.status.as_ref().and_then(|s| s.observed_generation) == Some(generation);
            w.uid().is_some_and(|uid| {
                workflows.backlogs.with(&uid, |e| {
                    e.see(generation, reported, now);
                    e.due(now)
                })
            })
        });
        futures::stream::iter(due)
            .for_each_concurrent(CONCURRENCY, |workflow| {
                let (workflows, references, poke) = (&workflows, &references, &poke);
                async move {
                    let namespace = workflow.namespace().unwrap_or_default();
                    let store = references.ledger_of(&workflow);
                    if read_backlog(workflows, &workflow, store.as_deref()).await {
                        let reference = ObjectRef::new(&workflow.name_any()).within(&namespace);
                        let _ = poke.unbounded_send(reference);
                    }
                }
            })
            .await;
        tokio::time::sleep(TICK).await;
    }
}

/// Reads one ledger immediately, and returns whether the result should trigger a reconciliation.
pub async fn read_backlog(
    workflows: &Workflows,
    workflow: &RightsWorkflow,
    store: Option<&PrivacyDataStore>,
) -> bool {
    let Some(uid) = workflow.uid() else {
        return false;
    };
    workflows
        .backlogs
        .with(&uid, |e| e.asked = Some(Instant::now()));
    let attempt = match store {
        Some(store) => tokio::time::timeout(LIMIT, ask(workflows, workflow, store))
            .await
            .unwrap_or(Err(TIMED_OUT)),
        None => Err("the store does not exist"),
    };
    if let Err(why) = attempt {
        let (name, namespace) = (
            workflow.name_any(),
            workflow.namespace().unwrap_or_default(),
        );
        tracing::debug!(workflow = %name, %namespace, why, "failed to read the ledger");
    }
    workflows
        .backlogs
        .with(&uid, |e| e.take(attempt, Instant::now()))
}

/// Connects to the primary of a workflow's ledger as the observer role. The error is a message for
/// the workflow's status.
pub async fn reach(
    workflows: &Workflows,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
) -> Result<Session, &'static str> {
    let name = workflow.name_any();
    let uid = workflow.uid().unwrap_or_default();
    let database =
        database_of(store, workflow.ledger_database()).ok_or("the store has no instances yet")?;
    let role = role(&name, Role::Observer);
    let known = workflows.backlogs.with(&uid, |e| {
        let identity = e.identity.as_ref();
        identity
            .filter(|(made, _)| made.elapsed() < CERTIFICATE_FOR)
            .map(|(_, i)| i.clone())
    });
    let identity = match known {
        Some(identity) => identity,
        None => {
            let made = certificate(&workflows.ctx, store, &role).await.map_err(|error| {
                let error = crate::common::context::words(&error);
                tracing::warn!(workflow = %name, error, "failed to issue the operator's client certificate for the ledger");
                "the operator could not issue itself a client certificate from the store's CA"
            })?;
            let made = Arc::new(made);
            let kept = made.clone();
            workflows
                .backlogs
                .with(&uid, |e| e.identity = Some((Instant::now(), kept)));
            made
        }
    };
    let trouble = |trouble: Trouble| match trouble {
        Trouble::Unreachable(_) => "no primary is reachable",
        Trouble::Credentials(_) => {
            "the primary rejected the operator's database role, which may not have been created yet"
        }
        Trouble::NoDatabase(_) => "the ledger database does not exist yet",
        Trouble::Setup(_) => "the operator's client certificate is not usable",
    };
    let address = Address::of_store_with(&database, &role, &identity, "domicile-operator")
        .map_err(trouble)?
        .options(OPTIONS);
    Box::pin(address.primary(CONNECT)).await.map_err(trouble)
}

async fn ask(
    workflows: &Workflows,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
) -> Result<Tally, &'static str> {
    let session = reach(workflows, workflow, store).await?;
    let [latest, former @ ..] = TALLIES;
    let mut asked = session.client.query_one(latest, &[]).await;
    // Instances are upgraded after the operator, and until then the ledger has only the older
    // functions.
    let missing = |error: &tokio_postgres::Error| code(error).is_some_and(|c| c.code() == "42883");
    for sql in former {
        if asked.as_ref().is_err_and(missing) {
            asked = session.client.query_one(sql, &[]).await;
        }
    }
    let row = asked.map_err(|error| match code(&error) {
        Some(code) if ["42883", "3F000"].contains(&code.code()) => {
            "the ledger schema has not been created yet"
        }
        Some(_) => "the primary returned an error for the backlog query",
        None => "the connection failed",
    })?;
    let value: serde_json::Value = row
        .try_get(0)
        .map_err(|_| "the result of the backlog query could not be parsed")?;
    let counts: Counts = serde_json::from_value(value)
        .map_err(|_| "the result of the backlog query could not be parsed")?;
    Ok(Tally::from(&counts))
}

/// Issues the operator a client certificate from the store's CA. The certificate is never stored.
async fn certificate(
    ctx: &Context,
    store: &PrivacyDataStore,
    role: &str,
) -> anyhow::Result<ClientIdentity> {
    let namespace = store.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    let name = names::ca_secret(&store.name_any());
    let secret = bounded("get the store's CA Secret", secrets.get_opt(&name))
        .await?
        .context("the store's CA has not been created yet")?;
    let signer = certificates::pair(&secret, certificates::keys::ACTIVE)?;
    let pair = certificates::issue_for(Use::Client, &signer, role, &[], Timestamp::now())?;
    Ok(ClientIdentity {
        ca: certificates::bundle(&secret).into_bytes(),
        certificate: pair.certificate.into_bytes(),
        key: pair.key.into_bytes(),
    })
}

#[cfg(test)]
mod tests;
