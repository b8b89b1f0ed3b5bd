//! Polls the ledger of each `RightsWorkflow` for its backlog of open requests, and provides the
//! operator's connections to ledgers.
//!
//! Polling runs in the background every few seconds, with a timeout, so that it does not block
//! reconciliation. `cache` holds the latest result, which reconciliations use. A significant change
//! in the result triggers a reconciliation.
//!
//! The operator connects as the observer role, which cannot read personal data. Its client
//! certificate exists only in memory, and errors are reported as fixed messages that never quote
//! the database.

pub(super) mod cache;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use jiff::Timestamp;
use kube::ResourceExt;

pub use self::cache::BacklogCache;
use super::clusters;
use super::controller_state::WorkflowControllerState;
use super::key_pins::update_key_pins;
use super::ledger_summary::{LedgerReadError, LedgerSummary};
use super::residue;
use crate::common::context::{Context, format_error};
use crate::common::references::ReferenceCaches;
use crate::common::store_database::{on_recorded_primary, store_database};
use crate::common::work_queue::{Priority, WorkQueue, object_key};
use crate::common::{certificates, client_identity};
use domicile_api::names::rights::{Role, role};
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use domicile_ledger::LedgerCounts;
use domicile_ledger::residue::{ResidueReport, report_residue};
use domicile_shared::postgres::{
    ClientIdentity, ConnectError, PgConnector, Session, StoreDatabase, sqlstate,
};

/// How often the loop checks which ledgers are due for a poll.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for a whole read, including connecting.
const READ_TIMEOUT: Duration = Duration::from_secs(6);
/// The cause that is reported when a read exceeds [`READ_TIMEOUT`].
const TIMEOUT_MESSAGE: &str = "timed out after 6s";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Short, because the store's status still names the old primary just after a failover.
const RECORDED_PRIMARY_TIMEOUT: Duration = Duration::from_secs(1);
/// High enough that the ledgers of a lost zone, which all time out, do not hold up the others.
const MAX_CONCURRENT_READS: usize = 32;
/// How long a client certificate is reused. Issuing one is cheap, and reissuing picks up a rotated
/// CA.
const CERTIFICATE_CACHE_TTL: Duration = Duration::from_secs(3600);
/// `census` counts requests, and `omissions` lists the personal data that no erasure rule covers.
const BACKLOG_QUERY: &str = "SELECT observer.census() || observer.omissions()";

/// Session settings that keep the query from blocking others or being blocked for long.
///
/// The session is not read-only, because the primary is identified by being read-write. The role's
/// privileges restrict it instead.
const SESSION_OPTIONS: &str = "-c statement_timeout=4s -c lock_timeout=1s";

/// Polls all ledgers until the process exits, and triggers reconciliations through `queue`.
pub async fn run(
    controller_state: Arc<WorkflowControllerState>,
    references: Arc<ReferenceCaches>,
    queue: &WorkQueue,
) {
    loop {
        let workflows = references.workflows.state();
        controller_state
            .backlogs
            .retain(&workflows.iter().filter_map(|w| w.uid()).collect());
        let now = Instant::now();
        let due = workflows.into_iter().filter(|w| {
            let generation = w.metadata.generation.unwrap_or_default();
            let in_status =
                w.status.as_ref().and_then(|s| s.observed_generation) == Some(generation);
            let store = references.ledger_store(w);
            let merged = store.and_then(|s| clusters::read_merged(&controller_state.ctx, w, &s));
            w.uid().is_some_and(|uid| {
                controller_state.backlogs.with_entry(&uid, |e| {
                    e.observe_generation(generation, in_status, now);
                    e.observe_merged_revision(merged.map(|m| m.revision));
                    if references.is_namespace_terminating(w) {
                        e.observe_terminating_namespace();
                    }
                    e.is_due(now)
                })
            })
        });
        futures::stream::iter(due)
            .for_each_concurrent(MAX_CONCURRENT_READS, |workflow| {
                let (controller_state, references) = (&controller_state, &references);
                async move {
                    let store = references.ledger_store(&workflow);
                    let reports =
                        residue::collect_reports(&controller_state.ctx, references, &workflow);
                    if read_backlog(controller_state, &workflow, store.as_deref(), &reports).await {
                        queue.add(object_key(&*workflow), Priority::Converging);
                    }
                }
            })
            .await;
        tokio::time::sleep(TICK_INTERVAL).await;
    }
}

/// Passes `reports` to one ledger and reads it immediately. Returns whether the result should trigger
/// a reconciliation.
pub async fn read_backlog(
    controller_state: &WorkflowControllerState,
    workflow: &RightsWorkflow,
    store: Option<&PrivacyDataStore>,
    reports: &[ResidueReport],
) -> bool {
    let Some(uid) = workflow.uid() else {
        return false;
    };
    controller_state
        .backlogs
        .with_entry(&uid, |e| e.last_polled_at = Some(Instant::now()));
    let attempt = match store {
        Some(store) => tokio::time::timeout(
            READ_TIMEOUT,
            query_summary(controller_state, workflow, store, reports),
        )
        .await
        .unwrap_or(Err(LedgerReadError(TIMEOUT_MESSAGE))),
        None => Err(LedgerReadError("the store does not exist")),
    };
    if let Err(LedgerReadError(cause)) = attempt {
        let (name, namespace) = (
            workflow.name_any(),
            workflow.namespace().unwrap_or_default(),
        );
        tracing::debug!(workflow = %name, %namespace, why = cause, "failed to read the ledger");
    }
    controller_state
        .backlogs
        .with_entry(&uid, |e| e.record_result(attempt, Instant::now()))
}

/// Connects to the primary of a workflow's ledger as the observer role.
pub async fn connect_to_ledger(
    controller_state: &WorkflowControllerState,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
) -> Result<Session, LedgerReadError> {
    let name = workflow.name_any();
    let uid = workflow.uid().unwrap_or_default();
    let database = store_database(store, workflow.ledger_database())
        .ok_or(LedgerReadError("the store has no instances yet"))?;
    let role = role(&name, Role::Observer);
    let cached = controller_state.backlogs.with_entry(&uid, |e| {
        let identity = e.identity.as_ref();
        identity
            .filter(|(issued, _)| issued.elapsed() < CERTIFICATE_CACHE_TTL)
            .map(|(_, i)| i.clone())
    });
    let identity = match cached {
        Some(identity) => identity,
        None => {
            let issued = issue_client_identity(&controller_state.ctx, store, &role).await.map_err(|error| {
                let error = format_error(&error);
                tracing::warn!(workflow = %name, error, "failed to issue the operator's client certificate for the ledger");
                LedgerReadError("the operator could not issue itself a client certificate from the store's CA")
            })?;
            let issued = Arc::new(issued);
            let to_cache = issued.clone();
            controller_state
                .backlogs
                .with_entry(&uid, |e| e.identity = Some((Instant::now(), to_cache)));
            issued
        }
    };
    let connect_error = |error: ConnectError| {
        LedgerReadError(match error {
            ConnectError::Unreachable(_) => "no primary is reachable",
            ConnectError::Credentials(_) => {
                "the primary rejected the operator's database role, which may not have been created yet"
            }
            ConnectError::NoDatabase(_) => "the ledger database does not exist yet",
            ConnectError::Setup(_) => "the operator's client certificate is not usable",
        })
    };
    // Trying all instances at once would cost a TLS handshake and a backend on each standby.
    if let Some(primary) = on_recorded_primary(store, &database)
        && let Ok(session) = connect(&primary, &role, &identity, RECORDED_PRIMARY_TIMEOUT).await
    {
        return Ok(session);
    }
    connect(&database, &role, &identity, CONNECT_TIMEOUT)
        .await
        .map_err(connect_error)
}

async fn connect(
    database: &StoreDatabase,
    role: &str,
    identity: &ClientIdentity,
    timeout: Duration,
) -> Result<Session, ConnectError> {
    let connector =
        PgConnector::for_store_with_identity(database, role, identity, "domicile-operator")?
            .with_options(SESSION_OPTIONS);
    Box::pin(connector.connect_primary(timeout)).await
}

/// Pins the keys and publishes the targets if several Kubernetes clusters share the ledger. Returns
/// a summary in which only the fields for such a ledger are set.
async fn sync_shared_ledger(
    ctx: &Context,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
    session: &Session,
) -> LedgerSummary {
    let mut summary = LedgerSummary::default();
    if clusters::connected_view(ctx, workflow, store).is_none() {
        return summary;
    }
    let describe = |error: &tokio_postgres::Error| match sqlstate(error) {
        Some(code) if code.code() == "42883" => {
            "the ledger schema has not been migrated to this release yet".to_owned()
        }
        Some(code) => format!("the primary returned SQLSTATE {}", code.code()),
        None => "the connection failed".to_owned(),
    };
    let mut errors = Vec::new();
    if let Err(error) = Box::pin(update_key_pins(ctx, workflow, store, session)).await {
        errors.push(format!("failed to pin the encryption keys: {error}"));
    }
    if let Some(merged) = clusters::read_merged(ctx, workflow, store) {
        match clusters::publish(&session.client, &merged).await {
            Ok(stored) => summary.revision = (!session.take_unreplicated()).then_some(stored),
            Err(error) => errors.push(format!(
                "failed to publish the targets: {}",
                describe(&error)
            )),
        }
    }
    let row = session
        .client
        .query_one("SELECT observer.rules_digests()", &[])
        .await;
    match row.and_then(|row| row.try_get::<_, serde_json::Value>(0)) {
        Ok(digests) => summary.rules_digests = serde_json::from_value(digests).ok(),
        Err(error) => errors.push(format!("failed to read the targets: {}", describe(&error))),
    }
    if !errors.is_empty() {
        let ((namespace, workflow), error) = (object_key(workflow), errors.join("; "));
        tracing::warn!(%workflow, %namespace, %error, "failed to update the shared ledger");
        summary.sync_error = Some(error);
    }
    summary
}

async fn query_summary(
    controller_state: &WorkflowControllerState,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
    reports: &[ResidueReport],
) -> Result<LedgerSummary, LedgerReadError> {
    let session = connect_to_ledger(controller_state, workflow, store).await?;
    let shared = Box::pin(sync_shared_ledger(
        &controller_state.ctx,
        workflow,
        store,
        &session,
    ))
    .await;
    // The backlog must stay readable, for example before the ledger has been migrated.
    if let Err(error) = Box::pin(report_residue(&session, reports)).await {
        let (namespace, workflow) = object_key(workflow);
        tracing::warn!(%workflow, %namespace, %error, "failed to report residual copies to the ledger");
    }
    let result = session.client.query_one(BACKLOG_QUERY, &[]).await;
    let row = result.map_err(|error| {
        LedgerReadError(match sqlstate(&error) {
            Some(code) if ["42883", "3F000"].contains(&code.code()) => {
                "the primary has not created or migrated the ledger schema yet"
            }
            Some(_) => "the primary returned an error for the backlog query",
            None => "the connection failed",
        })
    })?;
    let unparsable = LedgerReadError("the result of the backlog query could not be parsed");
    let value: serde_json::Value = row.try_get(0).map_err(|_| unparsable)?;
    let counts: LedgerCounts = serde_json::from_value(value).map_err(|_| unparsable)?;
    Ok(LedgerSummary {
        revision: shared.revision,
        rules_digests: shared.rules_digests,
        sync_error: shared.sync_error,
        ..LedgerSummary::from(&counts)
    })
}

/// Issues the operator a client certificate from the store's CA. The certificate is never stored.
async fn issue_client_identity(
    ctx: &Context,
    store: &PrivacyDataStore,
    role: &str,
) -> anyhow::Result<ClientIdentity> {
    let secret = client_identity::get_ca_secret(ctx, store).await?;
    let signer = certificates::read_cert_key_pair(&secret, certificates::keys::ACTIVE)?;
    let bundle = certificates::ca_bundle(&secret);
    client_identity::issue(&signer, bundle, role, Timestamp::now())
}
