//! Fetches the erasure journal entries that a restore needs but that are not in the backup bucket
//! yet. The *erasure journal* is the encrypted list of data subjects' erasures, which a restore
//! re-applies. The entries come from the *source* store: the PostgreSQL cluster that made the
//! backups.
//!
//! A store keeps these entries in `domicile.erased` while its backups are disabled or its bucket is
//! unreachable. The query runs as the database owner, which can read the entries but cannot decrypt
//! them.
//!
//! If the source store's backups are disabled, the bucket may lack entries. The restore then waits
//! until that store responds. It also waits if only other clusters know whether they are disabled.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use domicile_api::conditions::reasons;
use domicile_api::{PrivacyDataStore, names};
use domicile_backup::erasure_journal::{JOURNAL_TRUSTED_SQL, JournalBatch, JournalRow};
use domicile_backup::mounted_secret::SUSPENDED_FILE;
use domicile_shared::postgres::{PgConnector, StoreDatabase};
use k8s_openapi::api::core::v1::Secret;
use kube::Api;

use crate::common::context::{Context, call_api};
use crate::common::effective_policy::Problem;
use crate::common::store_database::store_database;
use crate::coordination::local_cluster::select_local_cluster;

/// Timeout for the connection, and again for the queries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The space for journal entries in the restore Secret, which leaves room for its other contents.
const MAX_JOURNAL_BYTES: usize = 700 << 10;
const SESSION_OPTIONS: &str = "-c statement_timeout=4s -c lock_timeout=1s";
/// Selects entries that are not uploaded, with their cumulative size and total count, so that the
/// caller can keep only as many as fit in a Secret. The column `sealed` is the encrypted entry, and
/// `object` is NULL until the entry is uploaded.
const UNARCHIVED_ENTRIES_SQL: &str = "SELECT id::text, sealed, (sum(length(sealed)) OVER (ORDER BY id))::bigint, (count(*) OVER ())::bigint \
    FROM domicile.erased WHERE object IS NULL ORDER BY id LIMIT 1000";

/// Returns the source store's unarchived entries as JSON for the restore Secret, or `None` if there
/// are none.
///
/// The inner error explains why the journal may be incomplete. The outer error is a Kubernetes API
/// failure.
pub async fn read_unarchived_entries(
    ctx: &Context,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Result<Option<Vec<u8>>, Problem>> {
    let client = &ctx.client;
    let stores: Api<PrivacyDataStore> = Api::namespaced(client.clone(), namespace);
    let store = call_api("get the source store of the restore", stores.get_opt(name)).await?;
    let secrets: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let backup = names::backup_secret(name);
    let backup = call_api("get a Secret of the source store", secrets.get_opt(&backup)).await?;
    // In a multi-cluster store, another cluster may be the only one that ever had the Secret.
    let store = store.filter(|store| backup.is_some() || store.spec.is_multi_cluster());
    let Some(mut store) = store.map(Box::new) else {
        return Ok(Ok(None));
    };
    // The store's own status reports a mismatch.
    let _ = select_local_cluster(&mut store.spec, &ctx.settings.cluster);
    let app = call_api(
        "get a Secret of the source store",
        secrets.get_opt(&names::app_secret(name)),
    )
    .await?;
    // The Secret's own addresses are not used, because the namespace's users can change them.
    let result = match (
        app,
        store_database(&store, store.spec.database.name.clone()),
    ) {
        (Some(app), Some(database)) => {
            Box::pin(query_journal(&database, &store.spec.database.owner, &app)).await
        }
        (None, _) => Err(anyhow!("its application Secret does not exist")),
        (_, None) => Err(anyhow!("it has no instances")),
    };
    let problem = |message| {
        let reason = reasons::LIST_INCOMPLETE;
        Ok(Err(Problem { reason, message }))
    };
    let is_state_unknown = backup.is_none();
    let backups_suspended = backup
        .and_then(|backup| backup.data)
        .is_some_and(|files| files.contains_key(SUSPENDED_FILE));
    match result {
        Ok((rows, total)) if rows.rows.len() < total => problem(format!(
            "{total} erasure journal entries of source store {namespace}/{name} are not in the bucket, because its backups are disabled or \
             failing; enable or fix its backups (spec.backup). The restore starts once the entries are uploaded"
        )),
        Ok((rows, _)) if rows.rows.is_empty() => Ok(Ok(None)),
        Ok((rows, _)) => Ok(Ok(Some(serde_json::to_vec(&rows)?))),
        Err(error) if is_state_unknown => problem(format!(
            "failed to read the erasure journal from source store {namespace}/{name}: {error:#}. This cluster has no backup Secret of that \
             store, so its backups may be disabled and the bucket may lack recent erasures; make the source store available again. If it \
             is lost, delete it from this cluster to restore with only the erasures in the bucket"
        )),
        // While backups are enabled, no request completes before its entry is in the bucket.
        Err(_) if !backups_suspended => Ok(Ok(None)),
        Err(error) => problem(format!(
            "failed to read the erasure journal from source store {namespace}/{name}: {error:#}. That store's backups are disabled, so the \
             journal in the bucket may lack recent erasures; make the source store available again, or enable its backups (spec.backup)"
        )),
    }
}

/// Connects as `owner` with the password in the application Secret `app`, and returns as many
/// unarchived entries as fit in a Secret, together with the total count.
pub async fn query_journal(
    database: &StoreDatabase,
    owner: &str,
    app: &Secret,
) -> anyhow::Result<(JournalBatch, usize)> {
    let secret_value = |key: &str| {
        let value = app.data.as_ref().and_then(|data| data.get(key));
        value.with_context(|| format!("its application Secret has no key {key}"))
    };
    let (login, ca) = (
        (owner, &*secret_value("password")?.0),
        secret_value("ca.crt")?,
    );
    let address =
        PgConnector::for_store_with_password(database, login, &ca.0, "domicile-operator")?;
    let address = address.with_options(SESSION_OPTIONS);
    let session = Box::pin(address.connect_primary(QUERY_TIMEOUT)).await?;
    let query_failed = |_| anyhow!("the query on domicile.erased failed");
    let query = async {
        let trusted = session.client.query_one(JOURNAL_TRUSTED_SQL, &[]).await;
        match trusted
            .and_then(|row| row.try_get(0))
            .map_err(query_failed)?
        {
            Some(true) => session
                .client
                .query(UNARCHIVED_ENTRIES_SQL, &[])
                .await
                .map_err(query_failed),
            Some(false) => Err(anyhow!(
                "Domicile does not own the table domicile.erased; see that store's Hardened condition"
            )),
            None => Ok(Vec::new()),
        }
    };
    let result = tokio::time::timeout(QUERY_TIMEOUT, query)
        .await
        .map_err(|_| anyhow!("the query timed out after {}s", QUERY_TIMEOUT.as_secs()))?;
    let (mut rows, mut total) = (JournalBatch::default(), 0);
    for row in result? {
        let count: i64 = row.try_get(3).map_err(query_failed)?;
        total = usize::try_from(count).unwrap_or(usize::MAX);
        let bytes: i64 = row.try_get(2).map_err(query_failed)?;
        // Allow for base64 encoding and for the JSON around each entry.
        let fits = usize::try_from(bytes)
            .is_ok_and(|bytes| bytes / 3 * 4 + total * 100 <= MAX_JOURNAL_BYTES);
        let id: String = row.try_get(0).map_err(query_failed)?;
        if let Some(id) = id.parse().ok().filter(|_| fits) {
            let ciphertext = row.try_get(1).map_err(query_failed)?;
            rows.rows.push(JournalRow {
                id,
                sealed: ciphertext,
            });
        }
    }
    Ok((rows, total))
}
