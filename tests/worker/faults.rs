//! Generates random fault schedules from a seed, and injects their faults.

use std::time::Duration;

use nix::sys::signal::Signal;
use rand::Rng;
use rand::seq::IndexedRandom as _;

use crate::bed::Bed;
use crate::relay::Relay;

/// A fault to inject. Each lasts for [`Fault::duration`] and is then reverted. A `usize` is the
/// index of the affected worker.
#[derive(Clone, Copy, Debug)]
pub enum What {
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
    CutLedger,
    /// Holds back the traffic between one worker and the shop.
    CutShop(usize),
    /// Holds back the traffic between one worker and Redis.
    CutRedis(usize),
    /// Fills the ledger's volume.
    FillLedger,
    /// Restarts a worker with its wall clock one hour ahead (`true`) or behind (`false`).
    SetClock(usize, bool),
    /// Suspends Redis.
    FreezeRedis,
    /// Holds an exclusive lock on a target table.
    LockTable,
    /// Renames a target table, so that it appears to be missing.
    RenameTable,
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub what: What,
    /// The delay from the start of the schedule.
    pub begins: Duration,
    pub lasts: Duration,
}

/// Returns one to six random faults, which may overlap in time.
pub fn draw(rng: &mut impl Rng) -> Vec<Fault> {
    let all = [
        What::KillWorker(0),
        What::KillWorker(1),
        What::FreezeWorker(0),
        What::FreezeWorker(1),
        What::KillLedger,
        What::KillShop,
        What::KillRedis,
        What::FreezeRedis,
        What::LockTable,
        What::RenameTable,
        What::KillGateway,
        What::CutLedger,
        What::CutShop(0),
        What::CutShop(1),
        What::CutRedis(0),
        What::CutRedis(1),
        What::FillLedger,
        What::SetClock(0, true),
        What::SetClock(1, false),
    ];
    let number = rng.random_range(1..=6);
    // Use each fault at most once, because killing a server while it restarts is out of scope.
    let drawn: Vec<What> = all.choose_multiple(rng, number).copied().collect();
    drawn
        .into_iter()
        .map(|what| Fault {
            what,
            begins: Duration::from_millis(rng.random_range(0..3_000)),
            lasts: Duration::from_millis(match what {
                What::FreezeWorker(_) | What::CutLedger | What::CutShop(_) => {
                    rng.random_range(500..7_000)
                }
                _ => rng.random_range(100..3_500),
            }),
        })
        .collect()
}

/// Waits for the fault's start time, injects the fault, and reverts it after its duration.
pub async fn happen(bed: &Bed, fault: Fault) {
    tokio::time::sleep(fault.begins).await;
    let lasts = tokio::time::sleep(fault.lasts);
    match fault.what {
        What::KillWorker(n) => {
            bed.workers[n].process.kill();
            lasts.await;
            bed.workers[n].process.start();
        }
        What::FreezeWorker(n) => {
            bed.workers[n].process.signal(Signal::SIGSTOP);
            lasts.await;
            bed.workers[n].process.signal(Signal::SIGCONT);
        }
        What::KillLedger => {
            bed.ledger.process.kill();
            lasts.await;
            bed.ledger.up().await;
        }
        What::KillShop => {
            bed.shop.process.kill();
            lasts.await;
            bed.shop.up().await;
        }
        What::KillRedis => {
            bed.redis.kill();
            lasts.await;
            bed.redis.start();
        }
        What::KillGateway => {
            bed.gateway.kill();
            lasts.await;
            bed.gateway.start();
        }
        What::CutLedger => cut(&bed.to_ledger, lasts).await,
        What::CutShop(n) => cut(&bed.to_shop[n], lasts).await,
        What::CutRedis(n) => cut(&bed.to_redis[n], lasts).await,
        What::FillLedger => {
            let Some(volume) = &bed.volume else {
                println!("  skipped filling the ledger's volume: mounting is not permitted here");
                return;
            };
            tokio::task::block_in_place(|| volume.fill());
            lasts.await;
            volume.empty();
            // PostgreSQL shuts down when it cannot write WAL.
            bed.ledger.up().await;
        }
        What::SetClock(n, ahead) => {
            let process = &bed.workers[n].process;
            process.set_clock(if ahead { 3_600 } else { -3_600 });
            process.kill();
            process.start();
            lasts.await;
            process.set_clock(0);
            process.kill();
            process.start();
        }
        What::FreezeRedis => {
            bed.redis.signal(Signal::SIGSTOP);
            lasts.await;
            bed.redis.signal(Signal::SIGCONT);
        }
        What::LockTable => {
            let shop = bed.shop_admin().await;
            // Another fault may kill the server meanwhile, which also releases the lock.
            let locked = shop
                .batch_execute("BEGIN; LOCK TABLE orders IN ACCESS EXCLUSIVE MODE")
                .await;
            lasts.await;
            if locked.is_ok() {
                let _ = shop.batch_execute("COMMIT").await;
            }
        }
        What::RenameTable => {
            rename(bed, "orders", "orders_away").await;
            lasts.await;
            rename(bed, "orders_away", "orders").await;
        }
    }
}

async fn cut(way: &Relay, lasts: tokio::time::Sleep) {
    way.cut(true);
    lasts.await;
    way.cut(false);
}

/// Renames a table, retrying until the rename is confirmed, because another fault may kill the
/// server.
async fn rename(bed: &Bed, from: &str, to: &str) {
    loop {
        let shop = bed.shop_admin().await;
        let done = shop
            .batch_execute(&format!("ALTER TABLE IF EXISTS {from} RENAME TO {to}"))
            .await;
        let there = shop
            .query_one("SELECT to_regclass($1) IS NOT NULL", &[&to])
            .await;
        if done.is_ok() && there.is_ok_and(|row| row.get(0)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
