//! The operator's session on the primary's coordination database. While it is open, the other
//! operators see this cluster as connected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use jiff::Timestamp;
use tokio_postgres::types::Type;

use super::CoordinationError;
use super::credentials::Credentials;
use crate::common::context::{Context, format_error};
use crate::common::store_database::store_database;
use domicile_api::PrivacyDataStore;
use domicile_coordination::{ClusterView, Document, schema};
use domicile_shared::postgres::{ConnectError, PgConnector, Session, StoreDatabase, redact_error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A primary whose cluster is lost does not close its connections.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Every instance and operator holds the document in memory.
const MAX_DOCUMENT_BYTES: usize = 8 << 20;
/// Overrides the store's parameters. The idle timeout ends the session of a lost operator.
const SESSION_OPTIONS: &str =
    "-c idle_session_timeout=15s -c statement_timeout=5s -c lock_timeout=5s";

impl From<tokio_postgres::Error> for CoordinationError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Unavailable(redact_error(&error))
    }
}

fn unavailable(error: impl Into<anyhow::Error>) -> CoordinationError {
    CoordinationError::Unavailable(format_error(&error.into()))
}

pub(super) struct Connection {
    session: Session,
    revision: String,
    pub(super) document: Arc<Document>,
    pub(super) connected: BTreeSet<String>,
}

impl Connection {
    pub(super) async fn open(
        ctx: &Context,
        store: &PrivacyDataStore,
        address: Option<(Vec<String>, u16)>,
    ) -> Result<Self, CoordinationError> {
        Ok(Self {
            session: connect(ctx, store, address).await.map_err(unavailable)?,
            revision: String::new(),
            document: Arc::default(),
            connected: BTreeSet::new(),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.session.client.is_closed()
    }

    /// Applies `change` until its result is stored. An outer error means that the connection is
    /// unusable, and an inner error that only this change failed.
    pub(super) async fn apply<R>(
        &mut self,
        ctx: &Context,
        store: &PrivacyDataStore,
        change: &mut impl FnMut(&mut ClusterView) -> Result<R, CoordinationError>,
    ) -> Result<Result<R, CoordinationError>, CoordinationError> {
        loop {
            self.read(ctx, store).await?;
            let mut view = ClusterView::new(store, self.document.clone(), self.connected.clone());
            if view.is_excluded() {
                return Ok(Err(CoordinationError::Excluded));
            }
            view.join();
            let outcome = change(&mut view);
            if outcome.is_err() || *view.document() == self.document {
                return Ok(outcome);
            }
            let text = serde_json::to_string(&**view.document()).map_err(unavailable)?;
            if text.len() > MAX_DOCUMENT_BYTES {
                return Ok(Err(CoordinationError::Aborted(format!(
                    "the state that the store's clusters share would exceed {} MiB: use the store in fewer workflows",
                    MAX_DOCUMENT_BYTES >> 20
                ))));
            }
            if self.swap(ctx, store, &text).await? {
                self.document = view.document().clone();
                return Ok(outcome);
            }
        }
    }

    async fn read(
        &mut self,
        ctx: &Context,
        store: &PrivacyDataStore,
    ) -> Result<(), CoordinationError> {
        let client = &self.session.client;
        let query = async {
            client
                .query_typed(schema::READ_SQL, &[(&self.revision, Type::TEXT)])
                .await
        };
        let rows = tokio::time::timeout(READ_TIMEOUT, query).await;
        let rows = rows.map_err(|_| unavailable(anyhow!("timed out after {READ_TIMEOUT:?}")))??;
        let [row] = &rows[..] else {
            return Err(CoordinationError::NotAuthentic);
        };
        if let Some(text) = row.try_get::<_, Option<&str>>(1)? {
            // The CAs are read for each new revision, so that a retired CA is never accepted.
            let credentials = Credentials::load(ctx, store).await.map_err(unavailable)?;
            if !credentials.verify(text, &row.try_get::<_, Vec<String>>(2)?) {
                return Err(CoordinationError::NotAuthentic);
            }
            self.document = Arc::new(serde_json::from_str(text).map_err(unavailable)?);
            self.revision = row.try_get(0)?;
        }
        self.connected = BTreeSet::from_iter(row.try_get::<_, Vec<String>>(3)?);
        Ok(())
    }

    /// Returns `false` if another operator has replaced the document since it was read.
    async fn swap(
        &mut self,
        ctx: &Context,
        store: &PrivacyDataStore,
        text: &str,
    ) -> Result<bool, CoordinationError> {
        let credentials = Credentials::load(ctx, store).await.map_err(unavailable)?;
        let macs = credentials.sign(text);
        let rows = self
            .session
            .client
            .query_typed(
                schema::SWAP_SQL,
                &[
                    (&self.revision, Type::TEXT),
                    (&text, Type::TEXT),
                    (&macs, Type::TEXT_ARRAY),
                ],
            )
            .await?;
        if self.session.take_unreplicated() {
            return Err(unavailable(anyhow!("no standby confirmed the commit")));
        }
        let Some(row) = rows.first() else {
            return Ok(false);
        };
        self.revision = row.try_get(0)?;
        Ok(true)
    }
}

async fn connect(
    ctx: &Context,
    store: &PrivacyDataStore,
    address: Option<(Vec<String>, u16)>,
) -> anyhow::Result<Session> {
    let name = schema::DATABASE.to_owned();
    let database = match address {
        None => store_database(store, name).context("the store has no instances yet")?,
        Some((hosts, port)) => StoreDatabase {
            hosts,
            port,
            name,
            kept_volumes: Vec::new(),
        },
    };
    let credentials = Credentials::load(ctx, store).await?;
    let mut attempts = Vec::new();
    for identity in credentials.identities(Timestamp::now())? {
        let cluster = &ctx.settings.cluster;
        let connector =
            PgConnector::for_store_with_identity(&database, schema::ROLE, &identity, cluster)?
                .with_options(SESSION_OPTIONS);
        attempts.push(Box::pin(async move {
            connector.connect_primary(CONNECT_TIMEOUT).await
        }));
    }
    // The messages are fixed, because each change of a message causes a status update.
    match futures::future::select_ok(attempts).await {
        Ok((session, _)) => Ok(session),
        Err(ConnectError::Unreachable(_)) => Err(anyhow!(
            "no primary is reachable; the operator must reach the instances of all clusters on port {}",
            database.port
        )),
        Err(ConnectError::Credentials(_) | ConnectError::NoDatabase(_)) => Err(anyhow!(
            "the primary rejected the connection; it creates the database once all instances run a release that supports it, and \
             accepts only the CA in the Secret that spec.sharedSecretRef names"
        )),
        Err(error @ ConnectError::Setup(_)) => Err(error.into()),
    }
}
