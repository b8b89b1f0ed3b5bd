//! The benches: `bench create`, `bench commit`, `bench idle`, `bench failover`, `bench clusters`, `bench drill`,
//! `bench residency` and `bench break` on the running test bed, `bench failover-patroni` where there is none; and their client program.

use std::net::IpAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use e2e::failover::bench::{Plan, failover};
use e2e::failover::client::Pace;
use e2e::failover::show::{self, Show};
use e2e::failover::{cases, client, store};
use e2e::figures::{Figure, publish};
use e2e::harness::Harness;
use e2e::idle;
use e2e::patroni::{self, Patroni};
use e2e::residency;
use e2e::testbed::TestBed;
use e2e::{clusters, commit, drill};
use futures::future::try_join_all;

/// Measures the product on the running test bed, and what it is compared with.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Subcommand)]
enum Bench {
    /// Seconds from apply to Ready, for one store of three instances and for ten at once.
    Create {
        /// How often.
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// What a failover costs: the service's gap, rows lost, two primaries at a time.
    Failover {
        /// How often each case.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Which cases, with commas or spaces between; all by default.
        #[arg(long, default_value = "")]
        cases: String,
        /// Milliseconds between regions, one way, with commas or spaces between.
        #[arg(long, default_value = "0 40")]
        latency: String,
        /// Milliseconds between two fresh sessions to each host.
        #[arg(long, default_value_t = Pace::PROBE.every_ms, value_parser = clap::value_parser!(u64).range(1..))]
        probe: u64,
        /// Forget earlier runs of these cases.
        #[arg(long)]
        fresh: bool,
        /// What its figures are called.
        #[arg(long, default_value = "failover")]
        into: String,
    },
    /// What it costs to lose one of several clusters that share a store. Needs a test bed with a control plane in each region; on one with a
    /// single control plane, it measures the commits of the same store there.
    Clusters {
        /// How often.
        #[arg(long, default_value_t = 20)]
        runs: usize,
        /// Milliseconds between regions, one way.
        #[arg(long, default_value_t = 20)]
        latency: u64,
        /// Seconds in which nothing happens, before links break for a second in ten.
        #[arg(long, default_value_t = 3600)]
        quiet: u64,
        /// Which cases, with commas or spaces between; all by default.
        #[arg(long, default_value = "")]
        cases: String,
    },
    /// How soon copies outside are found and stopped, and whether anybody is promoted outside.
    Residency {
        /// Copies of each case.
        #[arg(long, default_value_t = 20)]
        runs: usize,
        /// Which cases, with commas or spaces between; all by default.
        #[arg(long, default_value = "")]
        cases: String,
        /// How many failovers with wrong labels.
        #[arg(long, default_value_t = 300)]
        failovers: usize,
        /// Forget earlier runs.
        #[arg(long)]
        fresh: bool,
    },
    /// Whether failover drills find what the other benches do, and leave nothing behind, whoever dies meanwhile.
    Drill {
        /// How many drills of each case; as many as it has by default.
        #[arg(long)]
        runs: Option<usize>,
        /// Which cases, with commas or spaces between; all by default.
        #[arg(long, default_value = "")]
        cases: String,
        /// How many invented people ask to be deleted while a zone is lost.
        #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        requests: u32,
        /// Who dies when follows from it; another one each time by default.
        #[arg(long)]
        seed: Option<u32>,
        /// Milliseconds between two fresh sessions to each host, where the failover bench is compared with.
        #[arg(long, default_value_t = Pace::PROBE.every_ms, value_parser = clap::value_parser!(u64).range(1..))]
        probe: u64,
        /// Forget earlier drills of these cases.
        #[arg(long)]
        fresh: bool,
    },
    /// Cuts the primary's node off before one's eyes, and lets it come home.
    Break {
        /// The store's namespace.
        #[arg(long, default_value = "records")]
        namespace: String,
        /// The store.
        #[arg(long, default_value = "consumers")]
        store: String,
    },
    /// What the instance at an address says of itself.
    #[command(hide = true)]
    Ask {
        /// Its address.
        address: IpAddr,
    },
    /// Commits per second of a store, and of the same pair of PostgreSQLs configured by hand.
    Commit {
        /// How many pairs of measurements, for each script and number of clients.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// How long each takes.
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// What the manager of an instance costs when nothing happens: processor and memory.
    Idle {
        /// How often.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// How long each takes.
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// What rights requests cost: accepted, erased, drained, memory; beside pgbench on the same store.
    Rights {
        /// Only these cases.
        #[arg(long, value_delimiter = ',')]
        cases: Vec<e2e::rights::bench::Case>,
        /// Measurements of each rate; two hundred times as many requests are followed one by one.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Requests filed at once.
        #[arg(long, default_value_t = 100_000)]
        batch: usize,
        /// How long each measurement of a rate takes.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// How many clients file.
        #[arg(long, default_value_t = 32)]
        clients: usize,
        /// Requests a second from which traffic quadruples.
        #[arg(long, default_value_t = 50.0)]
        surge: f64,
    },
    /// How well workers are scaled: on simulated days, beside KEDA and beside who knows the day; then on the test bed.
    Scaling {
        /// How many simulated days; with 0 none.
        #[arg(long, default_value_t = 10_000)]
        traces: u32,
        /// How many bursts of each kind on the test bed; with 0 none, and it isn't needed.
        #[arg(long, default_value_t = 50)]
        runs: usize,
        /// Requests filed there at once.
        #[arg(long, default_value_t = 20_000)]
        burst: usize,
    },
    /// Failover under Patroni with etcd. Needs no test bed, and that none is there.
    FailoverPatroni {
        /// How often each case.
        #[arg(long, default_value_t = 3)]
        runs: usize,
        /// Which cases, with commas or spaces between; all by default.
        #[arg(long, default_value = "")]
        cases: String,
        /// Only Patroni's own clocks, or only the quicker ones.
        #[arg(long, value_parser = ["default", "quick"])]
        clocks: Option<String>,
        /// Milliseconds between two fresh sessions to each host.
        #[arg(long, default_value_t = Pace::PROBE.every_ms, value_parser = clap::value_parser!(u64).range(1..))]
        probe: u64,
        /// What the figures of `bench failover` are called that these are compared with.
        #[arg(long)]
        beside: Option<String>,
        /// Only removes what an interrupted run has left.
        #[arg(long)]
        down: bool,
    },
    /// A client that other programs start: a spec in, events out (see `e2e::failover::client`).
    #[command(hide = true)]
    Client,
}

#[tokio::main]
async fn main() -> ExitCode {
    match Box::pin(execute(Cli::parse().bench)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("error: {e:#}");
            ExitCode::FAILURE
        }
    }
}

async fn execute(bench: Bench) -> Result<()> {
    match bench {
        Bench::Create { runs } => create(runs).await,
        Bench::Failover {
            runs,
            cases,
            latency,
            probe,
            fresh,
            into,
        } => {
            let plan = Plan {
                cases: cases::choose(&cases)?,
                latencies: cases::latencies(&latency)?,
                runs,
                fresh,
                program: std::env::current_exe().context("the path of this program")?,
                probe: probing(probe),
                into,
            };
            Box::pin(failover(&plan)).await
        }
        Bench::Clusters {
            runs,
            latency,
            quiet,
            cases,
        } => {
            let plan = clusters::bench::Plan {
                cases: clusters::bench::choose(&cases)?,
                runs,
                latency,
                quiet: Duration::from_secs(quiet),
                program: std::env::current_exe().context("the path of this program")?,
            };
            Box::pin(clusters::bench::bench(&plan)).await
        }
        Bench::Residency {
            runs,
            cases,
            failovers,
            fresh,
        } => {
            let plan = residency::bench::Plan {
                cases: residency::case::choose(&cases)?,
                runs,
                failovers,
                fresh,
            };
            Box::pin(residency::bench::residency(&plan)).await
        }
        Bench::Drill {
            runs,
            cases,
            requests,
            seed,
            probe,
            fresh,
        } => {
            let plan = drill::bench::Plan {
                cases: drill::case::choose(&cases)?,
                runs,
                requests: usize::try_from(requests)?,
                seed,
                fresh,
                program: std::env::current_exe().context("the path of this program")?,
                probe: probing(probe),
            };
            Box::pin(drill::bench::drill(&plan)).await
        }
        Bench::Break { namespace, store } => {
            let harness = Harness {
                bed: TestBed::attach().await?,
            };
            let what = Show {
                scope: harness.scope(&namespace),
                bed: harness.bed,
                store,
                program: std::env::current_exe().context("the path of this program")?,
            };
            Box::pin(show::show(&what)).await
        }
        Bench::Ask { address } => {
            println!("{}", store::ask(address).await?);
            Ok(())
        }
        Bench::Commit { runs, seconds } => commit::bench(commit::Plan { runs, seconds }).await,
        Bench::Idle { runs, seconds } => idle::bench(runs, Duration::from_secs(seconds)).await,
        Bench::Rights {
            cases,
            runs,
            batch,
            seconds,
            clients,
            surge,
        } => {
            let plan = e2e::rights::bench::Plan {
                cases,
                runs,
                batch,
                seconds,
                clients,
                surge,
            };
            Box::pin(e2e::rights::bench::bench(plan)).await
        }
        Bench::Scaling {
            traces,
            runs,
            burst,
        } => {
            if traces > 0 {
                e2e::scaling::simulate(traces)?;
            }
            if runs > 0 {
                Box::pin(e2e::scaling::measure(runs, burst)).await?;
            }
            Ok(())
        }
        Bench::FailoverPatroni { down: true, .. } => Patroni::down().await,
        Bench::FailoverPatroni {
            runs,
            cases,
            clocks,
            probe,
            beside,
            ..
        } => {
            let plan = patroni::bench::Plan {
                cases: patroni::bench::choose(&cases)?,
                runs,
                settings: patroni::bench::settings(clocks.as_deref()),
                probe: probing(probe),
                beside,
            };
            patroni::bench::bench(&plan).await
        }
        Bench::Client => client::serve().await,
    }
}

fn probing(every_ms: u64) -> Pace {
    Pace {
        every_ms,
        ..Pace::PROBE
    }
}

async fn create(runs: usize) -> Result<()> {
    let harness = Harness::attach().await?;
    let mut figures = Vec::new();
    for count in [1usize, 10] {
        let mut samples = Vec::new();
        for run in 1..=runs {
            let scope = harness.namespace("bench-create").await?;
            let stores: Vec<String> = (1..=count).map(|n| format!("store{n}")).collect();
            let begin = Instant::now();
            for store in &stores {
                scope
                    .apply(&scope.manifest(store, &[("us-west", 2), ("us-east", 1)], |_| {}))
                    .await?;
            }
            let each = try_join_all(stores.iter().map(|store| async {
                scope
                    .wait_ready(store)
                    .await
                    .map(|_| begin.elapsed().as_secs_f64())
            }))
            .await
            .with_context(|| format!("run {run}"))?;
            let slowest = each.iter().copied().fold(0.0, f64::max);
            println!("create/{count} run {run}: {slowest:.1} s");
            samples.push(slowest);
            scope.remove().await?;
        }
        figures.push(Figure::new(&format!("create/{count}"), "s", &samples)?);
    }
    publish("create", &figures)?;
    Ok(())
}
