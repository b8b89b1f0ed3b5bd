//! The `bench` binary: runs the benchmarks, and doubles as their load-generating client.
//!
//! Most subcommands need a running test bed. `bench failover-patroni` requires that it is stopped.

use std::net::IpAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use domicile_benchmarks::failover::bench::{
    DEFAULT_DETECTION_SECONDS, FailoverBenchOptions, run_failover_bench,
};
use domicile_benchmarks::failover::client::ClientTiming;
use domicile_benchmarks::failover::demo::{self, FailoverDemo};
use domicile_benchmarks::failover::{cases, client, store};
use domicile_benchmarks::idle;
use domicile_benchmarks::patroni::{self, Patroni};
use domicile_benchmarks::residency;
use domicile_benchmarks::{commit, drill, multi_cluster, operator};
use domicile_test_support::bench_results::{BenchResult, publish};
use domicile_test_support::harness::Harness;
use domicile_testbed::testbed::TestBed;
use futures::future::try_join_all;

/// Benchmark Domicile on the running test bed, and measure the baselines that it is compared with.
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    bench: BenchCommand,
}

#[derive(Subcommand)]
enum BenchCommand {
    /// Measure the time from apply to Ready, for one three-instance store and for ten stores at once.
    Create {
        /// Number of runs.
        #[arg(long, default_value_t = 5)]
        runs: usize,
    },
    /// Measure failovers: write downtime, lost rows, and split brain.
    Failover {
        /// Number of runs per case.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Cases to run, separated by commas or spaces. Defaults to all cases except needless.
        #[arg(long, default_value = "")]
        cases: String,
        /// Failure detection time of the stores in seconds. Results for other values than the default are stored separately.
        #[arg(long, default_value_t = DEFAULT_DETECTION_SECONDS, value_parser = clap::value_parser!(u32).range(1..=5))]
        detection: u32,
        /// Duration of the case needless in seconds, rounded up to whole minutes.
        #[arg(long, default_value_t = 3600, value_parser = clap::value_parser!(u64).range(1..))]
        quiet: u64,
        /// One-way latencies between regions in milliseconds, separated by commas or spaces.
        #[arg(long, default_value = "0 40")]
        latency: String,
        /// Interval in milliseconds between new probe connections to each host.
        #[arg(long, default_value_t = ClientTiming::PROBE.interval_ms, value_parser = clap::value_parser!(u64).range(1..))]
        probe: u64,
        /// Discard the results of earlier runs of these cases.
        #[arg(long)]
        fresh: bool,
        /// Name of the result file in target/figures, without the extension.
        #[arg(long, default_value = "failover")]
        into: String,
    },
    /// Measure the loss of one Kubernetes cluster of a multi-cluster store. Requires a test bed with one cluster per region. On a
    /// single-cluster test bed, measures only the commit rate of an equivalent store as a baseline.
    Clusters {
        /// Number of runs.
        #[arg(long, default_value_t = 20)]
        runs: usize,
        /// Number of erasure requests to submit at the gateways, in all runs together.
        #[arg(long, default_value_t = 20_000)]
        requests: usize,
        /// Number of point-in-time recoveries.
        #[arg(long, default_value_t = 20)]
        restores: usize,
        /// One-way latency between regions in milliseconds.
        #[arg(long, default_value_t = 20)]
        latency: u64,
        /// Seconds to observe without faults, before the network is interrupted for one second in every ten.
        #[arg(long, default_value_t = 3600)]
        quiet: u64,
        /// Cases to run, separated by commas or spaces. Defaults to all cases.
        #[arg(long, default_value = "")]
        cases: String,
    },
    /// Measure how quickly residency violations are detected and fenced, and check for promotions in forbidden regions.
    Residency {
        /// Number of samples per case.
        #[arg(long, default_value_t = 20)]
        runs: usize,
        /// Cases to run, separated by commas or spaces. Defaults to all cases.
        #[arg(long, default_value = "")]
        cases: String,
        /// Number of failovers to run with incorrect node labels.
        #[arg(long, default_value_t = 300)]
        failovers: usize,
        /// Discard the results of earlier runs.
        #[arg(long)]
        fresh: bool,
    },
    /// Check that failover drills agree with the other benchmarks and clean up, even if a component is killed during the drill.
    Drill {
        /// Number of drills per case. The default depends on the case.
        #[arg(long)]
        runs: Option<usize>,
        /// Cases to run, separated by commas or spaces. Defaults to all cases.
        #[arg(long, default_value = "")]
        cases: String,
        /// Number of erasure requests for synthetic data subjects to submit during a zone outage.
        #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        requests: u32,
        /// Random seed that determines which component is killed and when. Defaults to a different seed for each run.
        #[arg(long)]
        seed: Option<u32>,
        /// Interval in milliseconds between new probe connections to each host, in the failover benchmark used for comparison.
        #[arg(long, default_value_t = ClientTiming::PROBE.interval_ms, value_parser = clap::value_parser!(u64).range(1..))]
        probe: u64,
        /// Discard the results of earlier drills of these cases.
        #[arg(long)]
        fresh: bool,
    },
    /// Partition the primary's node, show the failover live, then heal the partition.
    Break {
        /// Namespace of the store.
        #[arg(long, default_value = "records")]
        namespace: String,
        /// Name of the store.
        #[arg(long, default_value = "consumers")]
        store: String,
    },
    /// Print the status that an instance reports.
    #[command(hide = true)]
    Ask {
        /// IP address of the instance.
        address: IpAddr,
    },
    /// Compare the commit rate of a store with that of a manually configured PostgreSQL primary and standby.
    Commit {
        /// Number of paired measurements for each pgbench script and client count.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Duration of each measurement in seconds.
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// Measure the operator with thousands of stores. Starts its own API server, and does not use the test bed.
    Operator(operator::OperatorBenchOptions),
    /// Measure the CPU and memory usage of an idle instance manager.
    Idle {
        /// Number of runs.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Duration of each measurement in seconds.
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// Measure the latency, throughput and memory usage of privacy requests, with pgbench on the same store as a baseline.
    Rights {
        /// Cases to run, separated by commas. Defaults to all cases.
        #[arg(long, value_delimiter = ',')]
        cases: Vec<domicile_benchmarks::rights::bench::Case>,
        /// Number of measurements per rate. The latency case tracks 200 times this number of requests.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Number of requests in the bulk submission.
        #[arg(long, default_value_t = 100_000)]
        batch: usize,
        /// Duration of each rate measurement in seconds.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Number of concurrent clients that submit requests.
        #[arg(long, default_value_t = 32)]
        clients: usize,
        /// Initial requests per second in the surge case, which quadruples this rate.
        #[arg(long, default_value_t = 50.0)]
        surge: f64,
    },
    /// Evaluate worker autoscaling: in simulation against KEDA and a scaler with perfect foresight, then on the test bed.
    Scaling {
        /// Number of simulated days. 0 skips the simulation.
        #[arg(long, default_value_t = 10_000)]
        traces: u32,
        /// Number of bursts of each kind on the test bed. With 0, no test bed is needed.
        #[arg(long, default_value_t = 50)]
        runs: usize,
        /// Number of requests in the bulk submission on the test bed.
        #[arg(long, default_value_t = 20_000)]
        burst: usize,
    },
    /// Measure failovers of Patroni with etcd. The test bed must not be running.
    FailoverPatroni {
        /// Folder of the programs patroni and patronictl.
        #[arg(long, default_value = "/usr/bin")]
        programs: std::path::PathBuf,
        /// Number of runs per case.
        #[arg(long, default_value_t = 3)]
        runs: usize,
        /// Cases to run, separated by commas or spaces. Defaults to all cases.
        #[arg(long, default_value = "")]
        cases: String,
        /// Run only with Patroni's default timeouts, or only with shorter ones. Defaults to both.
        #[arg(long, value_parser = ["default", "quick"])]
        clocks: Option<String>,
        /// Interval in milliseconds between new probe connections to each host.
        #[arg(long, default_value_t = ClientTiming::PROBE.interval_ms, value_parser = clap::value_parser!(u64).range(1..))]
        probe: u64,
        /// Name of the `bench failover` results to compare with.
        #[arg(long)]
        beside: Option<String>,
        /// Only clean up after an interrupted run.
        #[arg(long)]
        down: bool,
    },
    /// Run the internal benchmark client, which reads a spec from stdin and writes events to stdout.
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

async fn execute(bench: BenchCommand) -> Result<()> {
    match bench {
        BenchCommand::Operator(options) => Box::pin(operator::bench(&options)).await,
        BenchCommand::Create { runs } => bench_create(runs).await,
        BenchCommand::Failover {
            runs,
            cases,
            detection,
            quiet,
            latency,
            probe,
            fresh,
            into,
        } => {
            let plan = FailoverBenchOptions {
                cases: cases::parse_cases(&cases)?,
                latencies: cases::parse_latencies(&latency)?,
                runs,
                fresh,
                binary: std::env::current_exe()
                    .context("failed to determine the path of the current executable")?,
                probe: probe_timing(probe),
                detection_seconds: detection,
                quiet_seconds: quiet,
                output_name: into,
            };
            Box::pin(run_failover_bench(&plan)).await
        }
        BenchCommand::Clusters {
            runs,
            requests,
            restores,
            latency,
            quiet,
            cases,
        } => {
            let plan = multi_cluster::bench::MultiClusterOptions {
                cases: multi_cluster::bench::parse_cases(&cases)?,
                runs,
                requests,
                restores,
                latency,
                quiet_period: Duration::from_secs(quiet),
                binary: std::env::current_exe()
                    .context("failed to determine the path of the current executable")?,
            };
            Box::pin(multi_cluster::bench::bench(&plan)).await
        }
        BenchCommand::Residency {
            runs,
            cases,
            failovers,
            fresh,
        } => {
            let plan = residency::bench::ResidencyBenchOptions {
                cases: residency::case::parse_cases(&cases)?,
                runs,
                failovers,
                fresh,
            };
            Box::pin(residency::bench::residency(&plan)).await
        }
        BenchCommand::Drill {
            runs,
            cases,
            requests,
            seed,
            probe,
            fresh,
        } => {
            let plan = drill::bench::DrillBenchOptions {
                cases: drill::case::parse_cases(&cases)?,
                runs,
                requests: usize::try_from(requests)?,
                seed,
                fresh,
                binary: std::env::current_exe()
                    .context("failed to determine the path of the current executable")?,
                probe: probe_timing(probe),
            };
            Box::pin(drill::bench::run(&plan)).await
        }
        BenchCommand::Break { namespace, store } => {
            let harness = Harness {
                testbed: TestBed::attach().await?,
            };
            let demo = FailoverDemo {
                scope: harness.scope(&namespace),
                testbed: harness.testbed,
                store,
                binary: std::env::current_exe()
                    .context("failed to determine the path of the current executable")?,
            };
            Box::pin(demo::run(&demo)).await
        }
        BenchCommand::Ask { address } => {
            println!("{}", store::fetch_instance_status(address).await?);
            Ok(())
        }
        BenchCommand::Commit { runs, seconds } => {
            commit::bench(commit::CommitBenchOptions { runs, seconds }).await
        }
        BenchCommand::Idle { runs, seconds } => {
            idle::bench(runs, Duration::from_secs(seconds)).await
        }
        BenchCommand::Rights {
            cases,
            runs,
            batch,
            seconds,
            clients,
            surge,
        } => {
            let plan = domicile_benchmarks::rights::bench::RightsBenchOptions {
                cases,
                runs,
                batch,
                seconds,
                clients,
                surge_base_rate: surge,
            };
            Box::pin(domicile_benchmarks::rights::bench::bench(plan)).await
        }
        BenchCommand::Scaling {
            traces,
            runs,
            burst,
        } => {
            if traces > 0 {
                domicile_benchmarks::scaling::simulate(traces)?;
            }
            if runs > 0 {
                Box::pin(domicile_benchmarks::scaling::measure(runs, burst)).await?;
            }
            Ok(())
        }
        BenchCommand::FailoverPatroni { down: true, .. } => Patroni::down().await,
        BenchCommand::FailoverPatroni {
            programs,
            runs,
            cases,
            clocks,
            probe,
            beside,
            ..
        } => {
            let plan = patroni::bench::PatroniBenchOptions {
                programs,
                cases: patroni::bench::parse_cases(&cases)?,
                runs,
                settings: patroni::bench::select_settings(clocks.as_deref()),
                probe: probe_timing(probe),
                compare_with: beside,
            };
            patroni::bench::bench(&plan).await
        }
        BenchCommand::Client => client::serve().await,
    }
}

fn probe_timing(interval_ms: u64) -> ClientTiming {
    ClientTiming {
        interval_ms,
        ..ClientTiming::PROBE
    }
}

/// Measures the time from apply to Ready, for one store and for ten stores at once.
async fn bench_create(runs: usize) -> Result<()> {
    let harness = Harness::attach().await?;
    let mut results = Vec::new();
    for count in [1usize, 10] {
        let mut samples = Vec::new();
        for run in 1..=runs {
            let scope = harness.fresh_namespace("bench-create").await?;
            let stores: Vec<String> = (1..=count).map(|n| format!("store{n}")).collect();
            let start = Instant::now();
            for store in &stores {
                let regions = [("us-west", 2), ("us-east", 1)];
                let manifest = scope.store_manifest(store, &regions, |store| {
                    // A node with two cores must fit one instance of every store.
                    store["spec"]["resources"]["requests"]["cpu"] = "100m".into();
                });
                scope.apply(&manifest).await?;
            }
            let ready_seconds = try_join_all(stores.iter().map(|store| async {
                scope
                    .wait_for_ready(store)
                    .await
                    .map(|_| start.elapsed().as_secs_f64())
            }))
            .await
            .with_context(|| format!("run {run} failed"))?;
            let slowest = ready_seconds.iter().copied().fold(0.0, f64::max);
            println!("create/{count} run {run}: {slowest:.1} s");
            samples.push(slowest);
            scope.remove().await?;
        }
        results.push(BenchResult::new(&format!("create/{count}"), "s", &samples)?);
    }
    publish("create", &results)?;
    Ok(())
}
