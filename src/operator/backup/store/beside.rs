//! Reads the erasure journal entries that the source store of a restore has not uploaded to the
//! bucket.
//!
//! A store keeps these entries in `domicile.erased` while its backups are disabled or its bucket is
//! unreachable. The query runs as the database owner, which can read the entries but cannot decrypt
//! them. If a source store with disabled backups does not respond, the restore waits instead of
//! assuming that there are no entries.

use std::time::Duration;

use domicile_api::conditions::reasons;
use domicile_api::{PrivacyDataStore, names};
use domicile_backup::erased::{Row, Rows};
use domicile_backup::place::RESTING;
use domicile_shared::postgres::Address;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};

use crate::common::context::bounded;
use crate::common::policy_use::Problem;

/// Timeout for the connection, and again for the queries.
const LIMIT: Duration = Duration::from_secs(5);
/// The space for journal entries in the restore Secret, which leaves room for its other contents.
const MOST: usize = 700 << 10;
/// Restricts `search_path` so that the queries cannot call application-defined functions.
const OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=4s -c lock_timeout=1s";
const THERE: &str = "SELECT to_regclass('domicile.erased') IS NOT NULL";
/// Selects entries that are not uploaded, with their cumulative size and total count, so that the
/// caller can keep only as many as fit in a Secret.
const ROWS: &str = "SELECT id::text, sealed, (sum(length(sealed)) OVER (ORDER BY id))::bigint, (count(*) OVER ())::bigint \
    FROM domicile.erased WHERE object IS NULL ORDER BY id LIMIT 1000";

/// Returns the source store's unarchived entries as JSON for the restore Secret, or `None` if there
/// are none.
///
/// The inner error explains why the journal may be incomplete. The outer error is a Kubernetes API
/// failure.
pub async fn unwritten(
    client: &Client,
    (namespace, name): (&str, &str),
) -> anyhow::Result<Result<Option<Vec<u8>>, Problem>> {
    let stores: Api<PrivacyDataStore> = Api::namespaced(client.clone(), namespace);
    let store = bounded("get the source store of the restore", stores.get_opt(name)).await?;
    let secrets: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let backup = names::backup_secret(name);
    let backup = bounded("get a Secret of the source store", secrets.get_opt(&backup)).await?;
    let (Some(_), Some(backup)) = (store, backup) else {
        return Ok(Ok(None));
    };
    let app = bounded(
        "get a Secret of the source store",
        secrets.get_opt(&names::app_secret(name)),
    )
    .await?;
    let asked = match app {
        Some(app) => Box::pin(ask(&app)).await,
        None => Err("its application Secret does not exist".to_owned()),
    };
    let problem = |message| {
        let reason = reasons::LIST_INCOMPLETE;
        Ok(Err(Problem { reason, message }))
    };
    let rests = backup.data.is_some_and(|files| files.contains_key(RESTING));
    match asked {
        Ok((rows, all)) if rows.rows.len() < all => problem(format!(
            "{all} erasure journal entries of source store {namespace}/{name} are not in the bucket, because its backups are disabled or \
             failing; enable or fix its backups (spec.backup). The restore starts once the entries are uploaded"
        )),
        Ok((rows, _)) if rows.rows.is_empty() => Ok(Ok(None)),
        Ok((rows, _)) => Ok(Ok(Some(serde_json::to_vec(&rows)?))),
        // While backups are enabled, no request completes before its entry is in the bucket.
        Err(_) if !rests => Ok(Ok(None)),
        Err(why) => problem(format!(
            "failed to read the erasure journal from source store {namespace}/{name}: {why}. That store's backups are disabled, so the \
             journal in the bucket may lack recent erasures; make the source store available again, or enable its backups (spec.backup)"
        )),
    }
}

/// Connects with the application Secret `app`, and returns as many unarchived entries as fit in a
/// Secret, together with the total count.
pub async fn ask(app: &Secret) -> Result<(Rows, usize), String> {
    let file = |name: &str| app.data.as_ref().and_then(|data| data.get(name));
    let uri = file("uri").and_then(|uri| std::str::from_utf8(&uri.0).ok());
    let uri = uri.ok_or("its application Secret has no uri key")?;
    // The query parameters are meant for application drivers.
    let uri = uri.split('?').next().unwrap_or_default();
    let ca = file("ca.crt").map(|ca| ca.0.as_slice());
    let address = Address::of_url(uri, ca, "domicile-operator").map_err(|e| e.to_string())?;
    let address = address.options(OPTIONS);
    let session = Box::pin(address.primary(LIMIT));
    let session = session.await.map_err(|e| e.to_string())?;
    let unread = |_| "the query on domicile.erased failed".to_owned();
    let read = async {
        let there = session.client.query_one(THERE, &[]).await?;
        match there.try_get(0)? {
            true => session.client.query(ROWS, &[]).await,
            false => Ok(Vec::new()),
        }
    };
    let read = tokio::time::timeout(LIMIT, read).await;
    let read = read.map_err(|_| format!("the query timed out after {}s", LIMIT.as_secs()))?;
    let (mut rows, mut all) = (Rows::default(), 0);
    for row in read.map_err(unread)? {
        let count: i64 = row.try_get(3).map_err(unread)?;
        all = usize::try_from(count).unwrap_or(usize::MAX);
        let bytes: i64 = row.try_get(2).map_err(unread)?;
        // Allow for base64 encoding and for the JSON around each entry.
        let room = usize::try_from(bytes).is_ok_and(|bytes| bytes / 3 * 4 + all * 100 <= MOST);
        let id: String = row.try_get(0).map_err(unread)?;
        if let Some(id) = id.parse().ok().filter(|_| room) {
            let sealed = row.try_get(1).map_err(unread)?;
            rows.rows.push(Row { id, sealed });
        }
    }
    Ok((rows, all))
}
