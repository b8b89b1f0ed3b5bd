//! A SQL session on another instance's PostgreSQL, as the replication role.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use tokio::io::AsyncWriteExt as _;
use tokio_postgres::Client;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{PgLsn, ToSql};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use super::conninfo::{DATABASE, Upstream};
use super::session::query_timeout_message;
use crate::peers;
use domicile_api::names::REPLICATION_ROLE;
use domicile_failover::Lsn;
use domicile_shared::postgres::pinned;
use domicile_shared::tls;

pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How much of a file is fetched per query.
const FETCH_CHUNK_BYTES: u32 = 4 << 20;
/// The session must not wait for synchronous standbys.
const SESSION_OPTIONS: &str = "-c synchronous_commit=local";

pub(crate) struct PeerSession {
    pub(super) client: Client,
    _driver: AbortOnDropHandle<()>,
}

impl PeerSession {
    /// Connects to `peer`. The `application_name` consists of `instance` and `job`.
    pub(crate) async fn connect(
        peer: &Upstream,
        instance: &str,
        job: &str,
        certificate: &tls::Certificate,
    ) -> anyhow::Result<Self> {
        let name = &peer.name;
        let mut config = tokio_postgres::Config::new();
        config
            .host(name)
            .hostaddr(peer.address)
            .port(peer.port)
            .user(REPLICATION_ROLE)
            .dbname(DATABASE)
            .application_name(format!("{instance}/{job}"))
            .options(pinned::options(SESSION_OPTIONS))
            .ssl_mode(SslMode::Require)
            .connect_timeout(QUERY_TIMEOUT);
        let tls = MakeRustlsConnect::new(peers::tls_client_config(certificate)?);
        let (client, connection) = tokio::time::timeout(QUERY_TIMEOUT, config.connect(tls))
            .await
            .with_context(|| format!("timed out after {QUERY_TIMEOUT:?} connecting to {name}"))?
            .with_context(|| format!("failed to connect to {name}"))?;
        let pin_sql = pinned::after_login_sql(connection.parameter("server_version"));
        let driver = tokio::spawn(async move {
            // A connection failure surfaces as an error of the next query.
            let _ = connection.await;
        });
        let driver = AbortOnDropHandle::new(driver);
        if let Some(sql) = pin_sql {
            tokio::time::timeout(QUERY_TIMEOUT, client.batch_execute(sql))
                .await
                .with_context(|| query_timeout_message(QUERY_TIMEOUT))??;
        }
        Ok(Self {
            client,
            _driver: driver,
        })
    }

    /// Waits until the peer, which is a standby, has replayed its WAL up to `lsn`.
    pub(crate) async fn wait_for_replay(&self, lsn: Lsn) -> anyhow::Result<()> {
        let (sql, lsn) = (
            "SELECT WHERE pg_last_wal_replay_lsn() >= $1",
            PgLsn::from(lsn),
        );
        while self.client.query_opt(sql, &[&lsn]).await?.is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Copies the file `name` of the peer's PGDATA to `target`, and syncs it. Returns false if there
    /// is no such file.
    pub(crate) async fn download(&self, name: &str, target: &Path) -> anyhow::Result<bool> {
        const READ_FILE_SQL: &str = "SELECT pg_read_binary_file($1, $2, $3, true)";
        let (mut offset, length) = (0_i64, i64::from(FETCH_CHUNK_BYTES));
        let mut options = tokio::fs::OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(target).await?;
        loop {
            let parameters: [&(dyn ToSql + Sync); 3] = [&name, &offset, &length];
            let query = self.client.query_one(READ_FILE_SQL, &parameters);
            let row = tokio::time::timeout(QUERY_TIMEOUT, query).await;
            let row =
                row.with_context(|| format!("timed out after {QUERY_TIMEOUT:?} reading {name}"))??;
            let Some(bytes) = row.try_get::<_, Option<&[u8]>>(0)? else {
                return Ok(false);
            };
            file.write_all(bytes).await?;
            if i64::try_from(bytes.len())? < length {
                file.flush().await?;
                file.sync_all().await?;
                return Ok(true);
            }
            offset += length;
        }
    }
}
