//! Loses the primary's cluster under load, and accounts for every acknowledged operation.

use std::collections::BTreeSet;
use std::ops::RangeFrom;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use domicile_testbed::topology::REGIONS;
use jiff::Timestamp;

use super::STORE;
use super::archive::Archive;
use super::fixture::{Fixture, phase, poll};
use super::load::{Load, Operation, ServiceKind, longest_gap};

/// How long the clients run before the partition.
const WARMUP: Duration = Duration::from_secs(4);

/// A partition of the former primary's cluster, from which the other clusters have recovered.
pub struct Outage {
    pub lost: usize,
    pub survivors: [usize; 2],
    pub began_at: Timestamp,
    /// The operations of the surviving clusters.
    pub operations: Vec<Operation>,
    /// For each of [`ServiceKind::ALL`], the longest gap in a surviving cluster, in seconds.
    pub service_gaps: [f64; 3],
    /// The seconds until the new primary had archived WAL.
    pub archive_gap: f64,
    load: Load,
}

pub(super) fn other_clusters(cluster: usize) -> [usize; 2] {
    [1, 2].map(|offset| (cluster + offset) % REGIONS.len())
}

impl Outage {
    /// Starts a [`Load`] and partitions the primary's cluster. Returns when the clients in the other
    /// clusters have finished and WAL archiving has resumed.
    pub async fn begin(
        fixture: &Fixture,
        archive: &Archive,
        requests: usize,
        numbers: &mut RangeFrom<usize>,
    ) -> Result<Self> {
        phase("starting clients in every cluster");
        let mut load = Box::pin(Load::start(fixture, requests, numbers)).await?;
        tokio::time::sleep(WARMUP).await;
        let lost = fixture.primary(0).await?;
        let store = fixture.scopes[lost].stores().get(STORE).await?;
        let term = store.data["status"]["term"].as_i64().context("no term")?;
        let began_at = Timestamp::now();
        fixture.lose(lost).await?;

        let archived_at = archive.wait_for_wal_after(term).await?;
        let archive_gap = archived_at.duration_since(began_at).as_secs_f64();
        phase(&format!("WAL archiving resumed after {archive_gap:.2} s"));
        let survivors = other_clusters(lost);
        let (mut operations, mut service_gaps) = (Vec::new(), [0.0_f64; 3]);
        for cluster in survivors {
            let local = load.finish(cluster).await?;
            for (service, longest) in ServiceKind::ALL.into_iter().zip(&mut service_gaps) {
                let gap = longest_gap(&local, service, began_at)
                    .context("the clients finished before the partition began")?;
                let (name, region) = (service.name(), REGIONS[cluster]);
                phase(&format!("the {name} in {region} paused for {gap:.2} s"));
                *longest = longest.max(gap);
            }
            operations.extend(local);
        }
        // The lost cluster must not be needed to complete the archive.
        archive.ensure_continuous().await?;
        Ok(Self {
            lost,
            survivors,
            began_at,
            operations,
            service_gaps,
            archive_gap,
            load,
        })
    }

    /// Reconnects the lost cluster, waits for its clients, and returns the operations of all
    /// clusters.
    pub async fn end(mut self, fixture: &Fixture) -> Result<Vec<Operation>> {
        fixture.heal().await?;
        self.operations.extend(self.load.finish(self.lost).await?);
        Ok(self.operations)
    }
}

/// Parses the output of a query that returns one number per row.
pub(super) fn parse_numbers(output: &str) -> Result<BTreeSet<usize>> {
    output.lines().map(|line| Ok(line.parse()?)).collect()
}

/// Waits until no request is open, and describes each acknowledged operation that is lost, is
/// duplicated, or was closed without erasing its data subject and without evidence from `targets`.
pub async fn find_violations(
    fixture: &Fixture,
    operations: &[Operation],
    targets: &[&str],
) -> Result<Vec<String>> {
    phase("waiting for all requests to close");
    let primary = poll("all requests to close", || async {
        let sql = "SELECT r.state, s.queue, s.state, s.last_failure, count(*) \
                   FROM ledger.request r LEFT JOIN ledger.step s ON s.request = r.id GROUP BY 1, 2, 3, 4";
        let primary = fixture.primary(0).await?;
        let open = fixture.query_ledger(primary, sql).await?;
        ensure!(open.is_empty(), "request state, queue, step state, last failure and count:\n{open}");
        Ok(primary)
    })
    .await?;
    // Each data subject has one request, so a second one with the same subject is a duplicate.
    let sql = format!(
        "SELECT id FROM (SELECT id, state, steps, count(*) OVER (PARTITION BY subject) AS copies FROM ledger.closed) c \
         WHERE copies = 1 AND state = 'closed' \
         AND jsonb_path_query_array(steps, '$[*] ? (exists(@.outcome.outcome) && exists(@.evidence.*)).target') @> '{}'",
        serde_json::to_string(targets)?
    );
    let proven = fixture.query_ledger(primary, &sql).await?;
    let proven: BTreeSet<&str> = proven.lines().collect();
    let customers = parse_numbers(
        &fixture
            .sql(primary, "app", "SELECT id FROM customer")
            .await?,
    )?;
    let ticks = parse_numbers(&fixture.sql(primary, "app", "TABLE tick").await?)?;
    let violations = operations.iter().filter_map(|operation| {
        let subject_exists = customers.contains(&operation.number);
        let problem = match operation.request_id.as_deref() {
            Some(id) if !proven.contains(id) => "lost, duplicated or closed without evidence",
            Some(_) if subject_exists => "the data subject remains",
            None if !ticks.contains(&operation.number) => "the row is lost",
            None if !subject_exists => "the data subject was erased without a request",
            _ => return None,
        };
        Some(format!("{problem}: {operation:?}"))
    });
    Ok(violations.collect())
}
