//! The queries with which the instance manager polls the local server for its recovery, replication
//! and configuration state.
//!
//! All queries are read-only. The callers decide what to do with the results.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::Context as _;
use tokio_postgres::Row;

use super::session::Session;
use crate::drills::{self, DrillDatabase};
use crate::replication::relay;
use crate::replication::unauthorized_clients::{ReplicationClient, common_name};
use domicile_api::instance_status::Replica;
use domicile_api::names::{ARCHIVE_SLOT, BASE_BACKUP, REPLICATION_ROLE};

/// The state of the PostgreSQL server at one poll.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerStatus {
    pub in_recovery: bool,
    /// Timeline ID of the latest checkpoint.
    pub timeline: i32,
    /// The current write LSN on a primary, or the last replayed LSN on a standby.
    pub lsn: String,
    /// The effective value of `synchronous_standby_names`.
    pub synchronous_standby_names: String,
    /// Standbys that stream from this primary. Excludes idle replication connections.
    pub replicas: Vec<Replica>,
    /// The databases of failover drills (chaos tests). Empty on a standby.
    pub drills: Vec<DrillDatabase>,
    /// All sessions of the replication role (WAL senders and `pg_rewind`), with their client
    /// certificates.
    pub replication_clients: Vec<ReplicationClient>,
    /// Persistent physical replication slots.
    pub slots: Vec<ReplicationSlot>,
    /// Persistent logical replication slots.
    pub logical_slots: Vec<LogicalSlot>,
    /// The WAL receiver, if one is running.
    pub receiver: Option<WalReceiverStatus>,
    /// Bytes received but not replayed.
    pub replay_lag_bytes: Option<i64>,
    /// Whether WAL replay is paused until a restart, because a parameter is lower than on the
    /// primary.
    pub replay_paused: bool,
}

impl ServerStatus {
    /// Returns whether the WAL receiver is streaming.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|r| r.state == "streaming")
    }
}

/// A physical replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationSlot {
    pub name: String,
    /// Whether a client is using the slot.
    pub active: bool,
    /// Whether WAL that the slot needs has been removed.
    pub lost: bool,
    /// Whether the slot has a `restart_lsn`, and therefore retains WAL.
    pub reserves_wal: bool,
    /// Whether hot standby feedback has set an `xmin` or `catalog_xmin` on it.
    pub holds_xmin: bool,
}

/// A logical replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogicalSlot {
    /// Chosen by a user, so it must not appear in logs or in the status.
    pub name: String,
    /// False once PostgreSQL has invalidated it.
    pub usable: bool,
    /// Whether it has the failover option.
    pub failover: bool,
    /// Whether it was created by slot synchronization. Stays set after a promotion.
    pub synced: bool,
}

/// The state of the WAL receiver, from `pg_stat_wal_receiver`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WalReceiverStatus {
    /// The `status` column, such as `streaming`.
    pub state: String,
    /// The host from the connection string, or the upstream's name if the connection goes through
    /// the relay (a local replication proxy).
    pub host: String,
    /// Time since the last message from the upstream.
    pub since_last_message: Duration,
    /// Whether it streams through a replication slot.
    pub uses_slot: bool,
}

const BASIC_STATUS_SQL: &str = "SELECT pg_is_in_recovery(), \
    (SELECT timeline_id FROM pg_control_checkpoint()), \
    coalesce(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
        ELSE pg_current_wal_lsn() END, '0/0')::text, \
    current_setting('synchronous_standby_names')";

const WAL_SIZE_SQL: &str = "SELECT coalesce(sum(size), 0)::bigint FROM pg_ls_waldir()";

/// PostgreSQL keeps `pending_restart` set for a parameter that was removed from the file again
/// before a restart. A restart would not change such a parameter, so the query excludes it.
const CONFIGURATION_SQL: &str = "SELECT coalesce(current_setting('domicile.configuration', true), ''), \
    ARRAY(SELECT name::text FROM pg_settings s WHERE pending_restart AND (source = 'configuration file' \
        OR EXISTS (SELECT FROM pg_file_settings f WHERE lower(f.name) = lower(s.name))) ORDER BY 1), \
    ARRAY(SELECT name FROM pg_file_settings WHERE error IS NOT NULL AND name LIKE '%.%' \
        EXCEPT SELECT name FROM pg_settings WHERE pending_restart ORDER BY 1)";

/// Excludes the instance's own base backup to the bucket. That backup uses the Unix socket, so a
/// remote client cannot impersonate it.
static REPLICAS_SQL: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT application_name, coalesce(state, 'startup'), coalesce(sync_state, ''), \
    coalesce(pg_wal_lsn_diff(pg_current_wal_lsn(), flush_lsn), 0)::bigint, \
    extract(epoch FROM flush_lag)::float8 FROM pg_stat_replication \
    WHERE state IS DISTINCT FROM 'startup' AND (application_name <> '{BASE_BACKUP}' OR client_addr IS NOT NULL) ORDER BY 1"
    )
});

/// Includes `pg_rewind` sessions as well as WAL senders, because they read the same files. A
/// session without a state has not identified itself yet.
static REPLICATION_CLIENTS_SQL: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT a.pid, coalesce(s.client_dn, ''), coalesce(a.application_name, ''), host(a.client_addr) \
    FROM pg_stat_activity a LEFT JOIN pg_stat_ssl s USING (pid) \
    WHERE a.usename = '{REPLICATION_ROLE}' AND a.state IS NOT NULL ORDER BY 1"
    )
});

/// The replication slot for WAL archiving is also active while the archiver advances it. It is
/// reported as active only if a client streams from it, which can only be an unauthorized client.
static PHYSICAL_SLOTS_SQL: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT slot_name::text, \
    active AND (slot_name <> '{ARCHIVE_SLOT}' OR active_pid IN (SELECT pid FROM pg_stat_replication)), \
    coalesce(wal_status = 'lost', false), restart_lsn IS NOT NULL, coalesce(xmin, catalog_xmin) IS NOT NULL \
    FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary ORDER BY 1"
    )
});

/// `to_jsonb` reads columns that older versions lack. A synchronized slot is temporary until it could survive a promotion.
const LOGICAL_SLOTS_SQL: &str = "SELECT slot_name::text, \
    wal_status IS DISTINCT FROM 'lost' AND j ->> 'invalidation_reason' IS NULL, \
    coalesce((j ->> 'failover')::boolean, false), coalesce((j ->> 'synced')::boolean, false) \
    FROM pg_replication_slots s, to_jsonb(s) j WHERE slot_type = 'logical' AND NOT temporary";

const WAL_RECEIVER_SQL: &str = "SELECT status, coalesce(sender_host, ''), \
    coalesce(extract(epoch FROM clock_timestamp() - last_msg_receipt_time), 1e6)::float8, coalesce(slot_name, '') <> '' \
    FROM pg_stat_wal_receiver";

const REPLAY_STATUS_SQL: &str = "SELECT pg_wal_lsn_diff(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())::bigint, \
    pg_get_wal_replay_pause_state() = 'paused'";

/// Queries the server's status. The session's query timeout applies to all queries together.
pub async fn read_server_status(session: &Session) -> anyhow::Result<ServerStatus> {
    tokio::time::timeout(session.timeout(), query_server_status(session))
        .await
        .with_context(|| super::session::query_timeout_message(session.timeout()))?
}

/// Returns the size of `pg_wal` in bytes.
pub async fn read_wal_size(session: &Session) -> anyhow::Result<u64> {
    let row = session.query_one(WAL_SIZE_SQL).await?;
    let bytes: i64 = row.try_get(0)?;
    Ok(u64::try_from(bytes).unwrap_or(0))
}

/// Returns the fingerprint of the `postgresql.conf` that PostgreSQL has loaded
/// (`domicile.configuration`), and the sorted names of the parameters that are pending a restart.
/// The last list has the parameters that a loaded library rejects.
pub async fn read_configuration(
    session: &Session,
) -> anyhow::Result<(String, Vec<String>, Vec<String>)> {
    let row = session.query_one(CONFIGURATION_SQL).await?;
    Ok((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?))
}

async fn query_server_status(session: &Session) -> anyhow::Result<ServerStatus> {
    let row = session.query_one(BASIC_STATUS_SQL).await?;
    let mut status = ServerStatus {
        in_recovery: row.try_get(0)?,
        timeline: row.try_get(1)?,
        lsn: row.try_get(2)?,
        synchronous_standby_names: row.try_get(3)?,
        ..ServerStatus::default()
    };
    if status.in_recovery {
        let rows = session.query_all(WAL_RECEIVER_SQL).await?;
        status.receiver = rows.first().map(parse_receiver_row).transpose()?;
        let replay = session.query_one(REPLAY_STATUS_SQL).await?;
        status.replay_lag_bytes = replay.try_get(0)?;
        status.replay_paused = replay.try_get(1)?;
    } else {
        for row in session.query_all(&REPLICAS_SQL).await? {
            status.replicas.push(Replica {
                name: row.try_get(0)?,
                state: row.try_get(1)?,
                sync: row.try_get(2)?,
                lag_bytes: row.try_get(3)?,
                lag_seconds: row.try_get(4)?,
            });
        }
        status.drills = drills::list_databases(session).await?;
    }
    for row in session.query_all(&REPLICATION_CLIENTS_SQL).await? {
        let address: Option<&str> = row.try_get(3)?;
        status.replication_clients.push(ReplicationClient {
            pid: row.try_get(0)?,
            certificate: common_name(row.try_get(1)?).to_owned(),
            application_name: row.try_get(2)?,
            address: address.and_then(|a| a.parse().ok()),
        });
    }
    for row in session.query_all(&PHYSICAL_SLOTS_SQL).await? {
        status.slots.push(ReplicationSlot {
            name: row.try_get(0)?,
            active: row.try_get(1)?,
            lost: row.try_get(2)?,
            reserves_wal: row.try_get(3)?,
            holds_xmin: row.try_get(4)?,
        });
    }
    for row in session.query_all(LOGICAL_SLOTS_SQL).await? {
        status.logical_slots.push(LogicalSlot {
            name: row.try_get(0)?,
            usable: row.try_get(1)?,
            failover: row.try_get(2)?,
            synced: row.try_get(3)?,
        });
    }
    Ok(status)
}

fn parse_receiver_row(row: &Row) -> anyhow::Result<WalReceiverStatus> {
    let idle_seconds: f64 = row.try_get(2)?;
    let host: String = row.try_get(1)?;
    Ok(WalReceiverStatus {
        state: row.try_get(0)?,
        host: relay::upstream_from_host(&host).unwrap_or(&host).to_owned(),
        since_last_message: Duration::try_from_secs_f64(idle_seconds.max(0.0))
            .unwrap_or(Duration::MAX),
        uses_slot: row.try_get(3)?,
    })
}
