//! The PostgreSQL connector's connection to a target, with a cache of prepared statements.
//!
//! Only statements whose text and cost do not depend on the data subjects are prepared. Planning
//! them on every call would double the database's cost of an erasure. Statements on the target's
//! own tables are planned for each batch.
//!
//! Nothing is prepared if the address may be a pooler's, because a pooler can assign each
//! transaction to a different backend.

use std::collections::HashMap;
use std::sync::Mutex;

use tokio::time::Instant;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Row, Statement};

use crate::credentials::CredentialsVersion;
use domicile_shared::postgres::Session;

/// A statement parameter and its type.
pub type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A session with the target database, and its prepared statements.
pub struct TargetConnection {
    pub session: Session,
    /// Set if the address came from a URL in the credentials.
    pub credentials: Option<CredentialsVersion>,
    pub idle_since: Instant,
    /// Prepared statements by SQL text. `None` if preparing is disabled.
    prepared: Option<Mutex<HashMap<&'static str, Statement>>>,
}

impl TargetConnection {
    /// Wraps a session. Set `use_prepared` only if the session keeps the same backend for its
    /// lifetime.
    pub fn new(
        session: Session,
        credentials: Option<CredentialsVersion>,
        use_prepared: bool,
    ) -> Self {
        Self {
            session,
            credentials,
            idle_since: Instant::now(),
            prepared: use_prepared.then(Mutex::default),
        }
    }

    /// Runs a static statement and returns its rows. Concurrent calls are pipelined in order, once
    /// their statements are prepared.
    pub async fn query(
        &self,
        sql: &'static str,
        params: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let client = &self.session.client;
        match self.prepare_cached(sql, params).await? {
            Some(statement) => client.query(&statement, &param_values(params)).await,
            None => client.query_typed(sql, params).await,
        }
    }

    /// Runs a static statement that returns exactly one row.
    pub async fn query_one(
        &self,
        sql: &'static str,
        params: &[Parameter<'_>],
    ) -> Result<Row, Error> {
        let client = &self.session.client;
        match self.prepare_cached(sql, params).await? {
            Some(statement) => client.query_one(&statement, &param_values(params)).await,
            None => client.query_typed_one(sql, params).await,
        }
    }

    async fn prepare_cached(
        &self,
        sql: &'static str,
        params: &[Parameter<'_>],
    ) -> Result<Option<Statement>, Error> {
        let Some(prepared) = &self.prepared else {
            return Ok(None);
        };
        let cached = prepared.lock().ok().and_then(|p| p.get(sql).cloned());
        if cached.is_some() {
            return Ok(cached);
        }
        let types: Vec<Type> = params.iter().map(|(_, ty)| ty.clone()).collect();
        let statement = self.session.client.prepare_typed(sql, &types).await?;
        if let Ok(mut prepared) = prepared.lock() {
            prepared.insert(sql, statement.clone());
        }
        Ok(Some(statement))
    }
}

fn param_values<'a>(params: &[Parameter<'a>]) -> Vec<&'a (dyn ToSql + Sync)> {
    params.iter().map(|(value, _)| *value).collect()
}
