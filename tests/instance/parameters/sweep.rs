//! Sets every parameter that users may set to values other than its default, in batches. Each value
//! must be rejected with a reason or take effect, and the store must survive its revert. The primary
//! is killed during each change and each revert.
//!
//! `DOMICILE_SWEEP_BATCHES=3,7` selects batches by the numbers that the test prints.

use std::collections::BTreeMap;
use std::time::Instant;

use domicile::api::parameters::is_reserved;

use super::rollout::{RunningStore, query};
use crate::fixture::Fixture;

const BATCH_SIZE: usize = 40;

/// Values of string parameters. The others get an arbitrary word.
const STRINGS: &[(&str, &[&str])] = &[
    ("client_encoding", &["SJIS", "MULE_INTERNAL"]),
    ("createrole_self_grant", &["set, inherit"]),
    ("datestyle", &["German, DMY", "Postgres, YMD"]),
    ("debug_io_direct", &["data"]),
    ("default_text_search_config", &["pg_catalog.german"]),
    ("lc_monetary", &["C.UTF-8"]),
    ("lc_numeric", &["C.UTF-8"]),
    ("lc_time", &["C.UTF-8"]),
    ("log_connections", &["all"]),
    ("log_timezone", &["Pacific/Kiritimati"]),
    ("restrict_nonsystem_relation_kind", &["view, foreign-table"]),
    ("search_path", &["", "public, pg_catalog"]),
    ("timezone", &["Pacific/Kiritimati"]),
    ("timezone_abbreviations", &["Australia"]),
    ("wal_consistency_checking", &["all"]),
];

/// Values with which PostgreSQL may fail to start. Each gets a batch of its own, because the
/// instance then falls back for the whole batch.
const MAY_NOT_START: &[(&str, &str)] = &[
    ("debug_io_direct", "data"),
    ("huge_pages", "on"),
    ("io_method", "io_uring"),
    ("max_wal_size", "2"),
    ("min_wal_size", "2"),
];

/// PostgreSQL rejects `log_statement_stats` together with the other statistics, and the instance
/// then rejects the whole batch.
const CONFLICTS_WITH_OTHERS: &str = "log_statement_stats";

/// The only values that Domicile may reject although PostgreSQL accepts them.
const LOCKOUTS: &[(&str, &str)] = &[
    ("client_encoding", "MULE_INTERNAL"),
    ("max_connections", "1"),
    ("transaction_timeout", "1"),
];

/// Lists the values to try: all others of a Boolean or an enumeration, and the extremes of a number.
/// A number that is fixed at startup is doubled instead of maximized, because most allocate memory.
const VALUES_SQL: &str = "SELECT json_object_agg(lower(name), CASE vartype \
      WHEN 'bool' THEN array_remove(ARRAY['on', 'off'], boot_val) \
      WHEN 'enum' THEN array_remove(enumvals, boot_val) \
      WHEN 'string' THEN ARRAY['sweep'] \
      ELSE array_remove(ARRAY[ \
        CASE WHEN min_val = boot_val THEN (min_val::numeric + 1)::text ELSE min_val END, \
        CASE WHEN context = 'postmaster' THEN least(greatest(boot_val::numeric * 2, 16), max_val::numeric)::text ELSE max_val END \
      ], boot_val) END)::text FROM pg_settings WHERE context <> 'internal'";

/// Lists the settings, except those that depend on the instance's role or free disk space.
const SETTINGS_SQL: &str = "SELECT json_object_agg(lower(name), setting) FROM pg_settings \
    WHERE context <> 'internal' AND name NOT IN ('transaction_read_only', 'max_wal_size', 'min_wal_size', \
      'max_standby_archive_delay', 'max_standby_streaming_delay')";

type Batch = Vec<(String, String)>;

/// Groups the values into batches in which no parameter occurs twice.
fn plan_batches(mut values: BTreeMap<String, Vec<String>>) -> Vec<Batch> {
    values.retain(|name, _| !is_reserved(name));
    for (name, strings) in STRINGS {
        if let Some(values) = values.get_mut(*name).filter(|values| **values == ["sweep"]) {
            *values = strings.iter().map(|value| (*value).to_owned()).collect();
        }
    }
    let (mut rounds, mut alone): (Vec<Batch>, Vec<Batch>) = Default::default();
    for (name, values) in values {
        rounds.resize(rounds.len().max(values.len()), Vec::new());
        for (round, value) in values.into_iter().enumerate() {
            if name == CONFLICTS_WITH_OTHERS || MAY_NOT_START.contains(&(&name, &value)) {
                alone.push(vec![(name.clone(), value)]);
            } else {
                rounds[round].push((name.clone(), value));
            }
        }
    }
    let batches = rounds.iter().flat_map(|round| round.chunks(BATCH_SIZE));
    batches.map(<[_]>::to_vec).chain(alone).collect()
}

async fn read_settings(store: &RunningStore, index: usize) -> BTreeMap<String, String> {
    let json = store.nodes[index].sql(SETTINGS_SQL).await.unwrap();
    let mut settings: BTreeMap<String, String> = serde_json::from_str(&json).unwrap();
    settings.retain(|name, _| !is_reserved(name));
    settings
}

/// Requests `batch`, and returns the values that the instances do not reject.
async fn remove_rejected<'a>(
    store: &mut RunningStore,
    batch: &'a Batch,
) -> Vec<(&'a str, &'a str)> {
    let mut accepted: Vec<(&str, &str)> = batch.iter().map(|(k, v)| (&**k, &**v)).collect();
    store.request(&accepted);
    let Some(reasons) = store.wait_for_verdict().await else {
        return accepted;
    };
    println!("  {reasons}");
    for reason in reasons.split("; ") {
        let count = accepted.len();
        match reason.strip_prefix("PostgreSQL rejected these parameters, so they are not applied: ")
        {
            Some(names) => accepted.retain(|(name, _)| !names.split(", ").any(|n| n == *name)),
            None => {
                accepted.retain(|pair| !(LOCKOUTS.contains(pair) && reason.starts_with(pair.0)));
            }
        }
        assert!(accepted.len() < count, "unexpected error: {reason}");
    }
    assert!(
        accepted.len() >= batch.len() / 2,
        "the batch was rejected as a whole"
    );
    accepted
}

async fn apply_batch(store: &mut RunningStore, batch: &Batch) {
    let accepted = remove_rejected(store, batch).await;
    store.request(&accepted);
    let may_fail = accepted.iter().any(|pair| MAY_NOT_START.contains(pair));
    let _ = store.restart_next(may_fail).await;
    store.commit().await;
    store.kill_primary().await;
    if let Err(reason) = store.finish_rollout(may_fail).await {
        println!("  {reason}");
        return;
    }
    let names: Vec<&str> = accepted.iter().map(|(name, _)| *name).collect();
    // The instances have loaded this file and need no restart. The column `applied` is no evidence:
    // the view checks each value again, against the catalogs and the current transaction.
    let unapplied = format!(
        "SELECT coalesce(string_agg(n, ' '), '') FROM unnest('{{{}}}'::text[]) n \
         WHERE n NOT IN (SELECT lower(name) FROM pg_file_settings)",
        names.join(",")
    );
    store.assert_all(&unapplied, "").await;
}

async fn sweep(fixture: Fixture) {
    let mut store = RunningStore::start(fixture, 3).await;
    let values = query(&store.nodes[0], VALUES_SQL).await.unwrap();
    let batches = plan_batches(serde_json::from_str(&values).unwrap());
    let original = read_settings(&store, 0).await;
    let selection = std::env::var("DOMICILE_SWEEP_BATCHES").ok();
    let selection: Vec<usize> = selection.map_or_else(
        || (1..=batches.len()).collect(),
        |numbers| numbers.split(',').map(|n| n.parse().unwrap()).collect(),
    );
    for number in selection {
        let (batch, started_at) = (&batches[number - 1], Instant::now());
        println!("batch {number} of {}: {batch:?}", batches.len());
        Box::pin(apply_batch(&mut store, batch)).await;
        store.request(&[]);
        store.kill_primary().await;
        store.finish_rollout(false).await.unwrap();
        for index in 0..store.nodes.len() {
            let mut differing = read_settings(&store, index).await;
            differing.retain(|name, value| original.get(name) != Some(value));
            assert!(
                differing.is_empty(),
                "not reverted on instance {}: {differing:?}",
                index + 1
            );
        }
        println!("  survived in {:.0?}", started_at.elapsed());
    }
    store.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: rolls out and reverts about 25 batches of parameters"]
async fn every_parameter_survives_its_revert() {
    Box::pin(sweep(Fixture::new(3, "Required"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: rolls out and reverts about 25 batches of parameters"]
async fn every_parameter_of_postgres_17_survives_its_revert() {
    Box::pin(sweep(Fixture::new(3, "Required").on_postgres_17())).await;
}
