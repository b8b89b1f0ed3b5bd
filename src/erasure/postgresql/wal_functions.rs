//! Detects whether an external server allows PostgreSQL's WAL functions. Amazon Aurora, which has
//! its own storage layer, rejects them by default.

use futures::join;

use super::connection::TargetConnection;
use super::error::ConnectorError;
use super::statements::{
    TRY_WAL_FUNCTIONS_SQL, WITH_WAL_FUNCTIONS, WITHOUT_WAL_FUNCTIONS, WalStatements,
};
use super::{ConnectionSource, PostgreSqlConnector, with_timeout};

/// The SQLSTATE classes for a lack of resources and for a canceled statement.
const TRANSIENT_CLASSES: [&str; 2] = ["53", "57"];

impl PostgreSqlConnector {
    /// Returns the statements that the server supports. Must be called outside a transaction.
    pub(super) async fn wal_statements(
        &self,
        connection: &TargetConnection,
    ) -> Result<&'static WalStatements, ConnectorError> {
        // A store needs the LSN to check its standbys, so an error must fail the operation.
        if !matches!(self.source, ConnectionSource::Url { .. }) {
            return Ok(&WITH_WAL_FUNCTIONS);
        }
        if let Some(statements) = *self.detected_wal_statements.lock().await {
            return Ok(statements);
        }
        let (client, action) = (&connection.session.client, "check for WAL functions");
        let pipeline = async {
            join!(
                client.batch_execute(TRY_WAL_FUNCTIONS_SQL),
                client.batch_execute("ROLLBACK")
            )
        };
        let (tried, rollback) = with_timeout(self.limits.response, pipeline, action).await?;
        let is_rejection = |error: &tokio_postgres::Error| {
            let code = error.code().map(|state| state.code());
            code.is_some_and(|code| !TRANSIENT_CLASSES.iter().any(|c| code.starts_with(c)))
        };
        let statements = match tried {
            Ok(()) => &WITH_WAL_FUNCTIONS,
            Err(error) if is_rejection(&error) => &WITHOUT_WAL_FUNCTIONS,
            Err(error) => return Err(ConnectorError::from_postgres(&error, action)),
        };
        rollback.map_err(|error| ConnectorError::from_postgres(&error, action))?;
        *self.detected_wal_statements.lock().await = Some(statements);
        Ok(statements)
    }
}
