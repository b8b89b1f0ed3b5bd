//! Generates random fault schedules from a seed, and injects their faults.

use std::time::Duration;

use nix::sys::signal::Signal;
use rand::Rng;
use rand::seq::IndexedRandom as _;

use crate::fixture::WorkerFixture;
use crate::relay::Relay;
use crate::servers::wait_until;

/// A fault to inject. Each lasts for [`Fault::duration`] and is then reverted. A `usize` is the
/// index of the affected worker.
#[derive(Clone, Copy, Debug)]
pub enum FaultKind {
    /// Kills a worker.
    KillWorker(usize),
    /// Suspends a worker, possibly for longer than its leases. It then resumes, unaware of the
    /// pause.
    FreezeWorker(usize),
    /// Kills the ledger's PostgreSQL.
    KillLedger,
    /// Kills the target's PostgreSQL.
    KillShop,
    KillRedis,
    /// Kills the gateway while clients submit requests.
    KillGateway,
    /// Holds back all traffic to and from the ledger, and delivers it when the fault ends.
    PartitionLedger,
    /// Holds back the traffic between one worker and the shop.
    PartitionShop(usize),
    /// Holds back the traffic between one worker and Redis.
    PartitionRedis(usize),
    /// Fills the ledger's volume.
    FillLedgerDisk,
    /// Restarts a worker with its wall clock one hour ahead (`true`) or behind (`false`).
    SkewClock(usize, bool),
    /// Suspends Redis.
    FreezeRedis,
    /// Holds an exclusive lock on a target table.
    LockTable,
    /// Renames a target table, so that it appears to be missing.
    RenameTable,
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub kind: FaultKind,
    /// The delay from the start of the schedule.
    pub start_delay: Duration,
    pub duration: Duration,
}

/// Returns one to six random faults, which may overlap in time.
pub fn generate_schedule(rng: &mut impl Rng) -> Vec<Fault> {
    let kinds = [
        FaultKind::KillWorker(0),
        FaultKind::KillWorker(1),
        FaultKind::FreezeWorker(0),
        FaultKind::FreezeWorker(1),
        FaultKind::KillLedger,
        FaultKind::KillShop,
        FaultKind::KillRedis,
        FaultKind::FreezeRedis,
        FaultKind::LockTable,
        FaultKind::RenameTable,
        FaultKind::KillGateway,
        FaultKind::PartitionLedger,
        FaultKind::PartitionShop(0),
        FaultKind::PartitionShop(1),
        FaultKind::PartitionRedis(0),
        FaultKind::PartitionRedis(1),
        FaultKind::FillLedgerDisk,
        FaultKind::SkewClock(0, true),
        FaultKind::SkewClock(1, false),
    ];
    let count = rng.random_range(1..=6);
    // Use each fault at most once, because killing a server while it restarts is out of scope.
    let chosen: Vec<FaultKind> = kinds.choose_multiple(rng, count).copied().collect();
    chosen
        .into_iter()
        .map(|kind| Fault {
            kind,
            start_delay: Duration::from_millis(rng.random_range(0..3_000)),
            duration: Duration::from_millis(match kind {
                FaultKind::FreezeWorker(_)
                | FaultKind::PartitionLedger
                | FaultKind::PartitionShop(_) => rng.random_range(500..7_000),
                _ => rng.random_range(100..3_500),
            }),
        })
        .collect()
}

/// Waits for the fault's start time, injects the fault, and reverts it after its duration.
pub async fn inject(fixture: &WorkerFixture, fault: Fault) {
    tokio::time::sleep(fault.start_delay).await;
    // The timer starts when it is first polled, so a slow injection does not shorten the fault.
    let fault_end = async { tokio::time::sleep(fault.duration).await };
    match fault.kind {
        FaultKind::KillWorker(n) => {
            fixture.workers[n].process.kill();
            fault_end.await;
            fixture.workers[n].process.start();
        }
        FaultKind::FreezeWorker(n) => {
            fixture.workers[n].process.signal(Signal::SIGSTOP);
            fault_end.await;
            fixture.workers[n].process.signal(Signal::SIGCONT);
        }
        FaultKind::KillLedger => {
            fixture.ledger.process.kill();
            fault_end.await;
            fixture.ledger.ensure_running().await;
        }
        FaultKind::KillShop => {
            fixture.shop.process.kill();
            fault_end.await;
            fixture.shop.ensure_running().await;
        }
        FaultKind::KillRedis => {
            fixture.redis.kill();
            fault_end.await;
            fixture.redis.start();
        }
        FaultKind::KillGateway => {
            fixture.gateway.kill();
            fault_end.await;
            fixture.gateway.start();
        }
        FaultKind::PartitionLedger => partition(&fixture.ledger_relay, fault_end).await,
        FaultKind::PartitionShop(n) => partition(&fixture.shop_relays[n], fault_end).await,
        FaultKind::PartitionRedis(n) => partition(&fixture.redis_relays[n], fault_end).await,
        FaultKind::FillLedgerDisk => {
            let volume = &fixture.volume;
            tokio::task::block_in_place(|| volume.fill());
            fault_end.await;
            volume.free_space();
            // PostgreSQL shuts down when it cannot write WAL.
            fixture.ledger.ensure_running().await;
        }
        FaultKind::SkewClock(n, ahead) => {
            let process = &fixture.workers[n].process;
            process.set_clock_skew(if ahead { 3_600 } else { -3_600 });
            process.kill();
            process.start();
            fault_end.await;
            process.set_clock_skew(0);
            process.kill();
            process.start();
        }
        FaultKind::FreezeRedis => {
            fixture.redis.signal(Signal::SIGSTOP);
            fault_end.await;
            fixture.redis.signal(Signal::SIGCONT);
        }
        FaultKind::LockTable => {
            let shop = fixture.shop_admin().await;
            // Another fault may kill the server meanwhile, which also releases the lock.
            let locked = shop
                .batch_execute("BEGIN; LOCK TABLE orders IN ACCESS EXCLUSIVE MODE")
                .await;
            fault_end.await;
            if locked.is_ok() {
                let _ = shop.batch_execute("COMMIT").await;
            }
        }
        FaultKind::RenameTable => {
            rename_table(fixture, "orders", "orders_away").await;
            fault_end.await;
            rename_table(fixture, "orders_away", "orders").await;
        }
    }
}

async fn partition(relay: &Relay, fault_end: impl Future<Output = ()>) {
    relay.set_partitioned(true);
    fault_end.await;
    relay.set_partitioned(false);
}

/// Renames a table, retrying until the rename is confirmed, because another fault may kill the
/// server.
async fn rename_table(fixture: &WorkerFixture, from: &str, to: &str) {
    wait_until("the table is renamed", async || {
        let shop = fixture.shop_admin().await;
        let renamed = shop
            .batch_execute(&format!("ALTER TABLE IF EXISTS {from} RENAME TO {to}"))
            .await;
        let exists = shop
            .query_one("SELECT to_regclass($1) IS NOT NULL", &[&to])
            .await;
        renamed.is_ok() && exists.is_ok_and(|row| row.get(0))
    })
    .await;
}
