//! Runs SQL as the superuser over an instance's Unix socket. Tests poll thousands of times, so this
//! avoids spawning `psql` for each query.

use std::path::Path;
use std::time::Duration;

use tokio_postgres::{Config, NoTls, SimpleQueryMessage};
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;

use super::PORT;

/// Runs the statements and returns their rows as unaligned `psql` output without headers, or the
/// error message.
pub async fn query(run_dir: &Path, database: &str, sql: &str) -> Result<String, String> {
    let mut config = Config::new();
    config
        .host_path(run_dir)
        .port(PORT)
        .user("postgres")
        .dbname(database);
    let (client, connection) = tokio::time::timeout(Duration::from_secs(5), config.connect(NoTls))
        .await
        .map_err(|_| "timed out connecting".to_owned())?
        .map_err(|e| error_message(&e))?;
    let driver = tokio::spawn(connection);
    // Without this, the client would log the statement, and tests search the log for data that the
    // product leaks.
    let response = client.simple_query(sql);
    let response = response.with_subscriber(NoSubscriber::new()).await;
    drop(client);
    // Wait until the connection has sent its Terminate message.
    let _ = driver.await;
    let rows = response.map_err(|e| error_message(&e))?.into_iter().filter_map(format_row);
    Ok(rows.collect::<Vec<_>>().join("\n").trim().to_owned())
}

fn format_row(message: SimpleQueryMessage) -> Option<String> {
    let SimpleQueryMessage::Row(row) = message else {
        return None;
    };
    let columns = (0..row.len()).map(|i| row.get(i).unwrap_or_default());
    Some(columns.collect::<Vec<_>>().join("|"))
}

fn error_message(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(db_error) => format!("{}:  {}", db_error.severity(), db_error.message()),
        None => format!("{error:?}"),
    }
}
