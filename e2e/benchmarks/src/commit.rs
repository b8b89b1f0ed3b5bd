//! Implements `bench commit`, which measures Domicile's commit overhead by running pgbench against
//! a store and against a manually configured primary and standby.
//!
//! Both setups use the same image, nodes and kind of volume, TLS for clients and replication, and a
//! synchronous standby. The baseline's settings are read from the store's primary and compared
//! again once both are running. One client pod drives both at the same time with equal CPU shares,
//! so that background load, which exceeds the overhead being measured, slows both equally. The
//! ratio is therefore meaningful on a busy machine, but each absolute rate reflects only half of
//! the machine.

mod baseline;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;

use baseline::BaselinePair;
use domicile_test_support::bench_results::{BenchResult, publish};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace, instances};
use domicile_testbed::run::wait_until;

const NAMESPACE: &str = "bench-commit";
const STORE: &str = "ours";
const CLIENT_POD: &str = "pgbench";
/// pgbench scale factor: one million accounts, about 150 MB including the index.
const SCALE: &str = "10";
/// The lowest ratio of the store's rate to the baseline's that still counts as equal.
const MIN_RATE_RATIO: f64 = 0.97;

/// The pgbench transaction to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Script {
    /// The built-in TPC-B-like script, without updates to its two contended tables (`-N`).
    SimpleUpdate,
    /// Inserts a single row.
    Insert,
}

impl Script {
    const ALL: [Script; 2] = [Script::SimpleUpdate, Script::Insert];

    fn options(self) -> &'static str {
        match self {
            Script::SimpleUpdate => "-N",
            Script::Insert => "-f /tmp/insert.sql",
        }
    }

    /// Returns the part of a result name that follows `commit/SETUP/`.
    fn result_prefix(self) -> &'static str {
        match self {
            Script::SimpleUpdate => "",
            Script::Insert => "insert/",
        }
    }
}

/// Options of `bench commit`.
#[derive(Clone, Copy, Debug)]
pub struct CommitBenchOptions {
    /// Number of paired measurements for each script and client count.
    pub runs: usize,
    /// Duration of each measurement.
    pub seconds: u64,
}

/// One of the two setups under test: its client URI and the primary's pod for superuser access.
struct Setup {
    name: &'static str,
    /// Expanded by the shell in the client pod.
    uri: &'static str,
    pod: String,
    socket_dir: &'static str,
}

/// Runs the benchmark and publishes its results. Fails if the two setups have different PostgreSQL
/// settings.
pub async fn bench(options: CommitBenchOptions) -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace(NAMESPACE).await?;
    let results = measure(&scope, options).await;
    // Clean up after a failure too, because leftovers would distort the next benchmark.
    let removed = scope.remove().await;
    publish("commit", &results?)?;
    removed
}

async fn measure(scope: &TestNamespace, options: CommitBenchOptions) -> Result<Vec<BenchResult>> {
    let manifest = scope.store_manifest(STORE, &[("us-west", 2)], |m| {
        m["spec"]["durability"] = "Required".into();
        m["spec"]["storage"]["size"] = "4Gi".into();
        // Large enough to hold the tables, so that the benchmark measures commits and not reads.
        m["spec"]["postgres"]["parameters"]["shared_buffers"] = "256MB".into();
    });
    scope.apply(&manifest).await?;
    let store = scope.wait_for_ready(STORE).await?;
    let instances = instances(&store)?;
    let with_role = |role: &str| {
        instances
            .iter()
            .find(|i| i.role == role)
            .with_context(|| format!("the store has no {role}"))
    };
    let (primary, standby) = (with_role("Primary")?, with_role("Standby")?);
    let domicile = Setup {
        name: "ours",
        uri: "$URI",
        pod: primary.name.clone(),
        socket_dir: "/run/domicile",
    };
    let settings = scope
        .sql(&primary.name, "postgres", baseline::CONFIGURED_SETTINGS_SQL)
        .await?;
    let pod = scope.api::<Pod>().get(&primary.name).await?;
    let resources = pod
        .spec
        .and_then(|spec| spec.containers.into_iter().next()?.resources)
        .context("the primary's pod has no resource requests")?;
    let pair = BaselinePair {
        scope,
        primary_node: &primary.node,
        standby_node: &standby.node,
        settings: &settings,
        resources: &resources,
    };
    pair.start().await?;
    let manual = Setup {
        name: "by-hand",
        uri: baseline::URI,
        pod: baseline::PRIMARY.to_owned(),
        socket_dir: baseline::SOCKET_DIR,
    };
    scope.start_client(CLIENT_POD, "us-west-2", STORE).await?;
    ensure_equivalent(scope, &domicile, &manual).await?;
    println!(
        "primaries on {}, standbys on {}, pgbench in us-west; TLS for clients and replication in both",
        primary.node, standby.node
    );

    let insert =
        "echo 'insert into bench_insert (payload) values (md5(random()::text));' >/tmp/insert.sql";
    exec_in_client(scope, insert).await?;
    for setup in [&domicile, &manual] {
        let init_script = format!(
            "pgbench -i -q -s {SCALE} \"{uri}\" && psql \"{uri}\" -XAtqv ON_ERROR_STOP=1 -c \
             'create table bench_insert (id bigserial primary key, payload text, at timestamptz default now())'",
            uri = setup.uri
        );
        exec_in_client(scope, &init_script)
            .await
            .with_context(|| format!("failed to create the tables for {}", setup.name))?;
    }
    for script in Script::ALL {
        // Warm up caches and query plans.
        measure_rates(scope, [&domicile, &manual], script, 16, 5).await?;
    }
    let mut results = Vec::new();
    for script in Script::ALL {
        for clients in [1usize, 16] {
            results.extend(compare(scope, [&domicile, &manual], script, clients, options).await?);
        }
    }
    Ok(results)
}

/// Measures both setups `options.runs` times and returns their rates and the ratio.
async fn compare(
    scope: &TestNamespace,
    setups: [&Setup; 2],
    script: Script,
    clients: usize,
    options: CommitBenchOptions,
) -> Result<Vec<BenchResult>> {
    let (mut domicile_rates, mut manual_rates, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for run in 1..=options.runs {
        let [domicile_rate, manual_rate] =
            measure_rates(scope, setups, script, clients, options.seconds).await?;
        println!(
            "commit/{}c{clients} run {run}: Domicile {domicile_rate:.0}/s, manually configured {manual_rate:.0}/s, ratio {:.3}",
            script.result_prefix(),
            domicile_rate / manual_rate
        );
        domicile_rates.push(domicile_rate);
        manual_rates.push(manual_rate);
        ratios.push(domicile_rate / manual_rate);
    }
    let name = |label: &str| format!("commit/{label}/{}c{clients}", script.result_prefix());
    let ratio = BenchResult::new(&name("ratio"), "", &ratios)?;
    println!(
        "{}: {:.3}, the goal of at least {MIN_RATE_RATIO} is {}",
        ratio.name,
        ratio.p50,
        if ratio.p50 >= MIN_RATE_RATIO {
            "met"
        } else {
            "MISSED"
        }
    );
    let [domicile, manual] = setups;
    Ok(vec![
        BenchResult::new(&name(domicile.name), "1/s", &domicile_rates)?,
        BenchResult::new(&name(manual.name), "1/s", &manual_rates)?,
        ratio,
    ])
}

/// Runs pgbench against both setups concurrently and returns their commits per second.
async fn measure_rates(
    scope: &TestNamespace,
    setups: [&Setup; 2],
    script: Script,
    clients: usize,
    seconds: u64,
) -> Result<[f64; 2]> {
    let mut commands = String::new();
    for setup in setups {
        // Keeps the dead rows and the checkpoint of an earlier measurement out of this one.
        for sql in ["vacuum", "checkpoint"] {
            query_as_superuser(scope, setup, "app", sql).await?;
        }
        commands += &format!(
            "pgbench -n {} -c {clients} -j {} -T {seconds} \"{}\" >/tmp/{}.txt 2>&1 &\n",
            script.options(),
            clients.min(2),
            setup.uri,
            setup.name
        );
    }
    exec_in_client(scope, &format!("{commands}wait")).await?;
    let mut rates = [0.0; 2];
    for (rate, setup) in rates.iter_mut().zip(setups) {
        let output = exec_in_client(scope, &format!("cat /tmp/{}.txt", setup.name)).await?;
        *rate =
            parse_tps(&output).with_context(|| format!("pgbench on {}: {output}", setup.name))?;
    }
    Ok(rates)
}

/// Parses the transaction rate from pgbench's output. Fails if any transaction failed.
pub fn parse_tps(output: &str) -> Result<f64> {
    let failed = output
        .lines()
        .find_map(|l| l.strip_prefix("number of failed transactions: "))
        .unwrap_or("0 ");
    ensure!(failed.starts_with("0 "), "transactions failed: {failed}");
    output
        .lines()
        .find_map(|l| l.strip_prefix("tps = "))
        .and_then(|rest| rest.split(' ').next())
        .context("no transaction rate found in the output")?
        .parse()
        .context("failed to parse the transaction rate")
}

async fn exec_in_client(scope: &TestNamespace, script: &str) -> Result<String> {
    scope.exec(CLIENT_POD, &["sh", "-ec", script]).await
}

async fn query_as_superuser(
    scope: &TestNamespace,
    setup: &Setup,
    database: &str,
    sql: &str,
) -> Result<String> {
    let psql = [
        "psql",
        "-h",
        setup.socket_dir,
        "-U",
        "postgres",
        "-d",
        database,
        "-XAtqv",
        "ON_ERROR_STOP=1",
        "-c",
        sql,
    ];
    Ok(scope.exec(&setup.pod, &psql).await?.trim().to_owned())
}

/// Checks that both setups have one synchronous standby over TLS, and identical settings.
async fn ensure_equivalent(scope: &TestNamespace, domicile: &Setup, manual: &Setup) -> Result<()> {
    let mut settings = Vec::new();
    for setup in [domicile, manual] {
        wait_until("waiting for a synchronous standby", DEFAULT_TIMEOUT, Duration::from_millis(500), || async {
            let sql = "select count(*) filter (where sync_state in ('sync', 'quorum')), count(*) filter (where s.ssl) \
                       from pg_stat_replication join pg_stat_ssl s using (pid)";
            let counts = query_as_superuser(scope, setup, "postgres", sql).await?;
            ensure!(counts == "1|1", "{}: synchronous|over TLS is {counts}, not 1|1", setup.name);
            Ok(())
        })
        .await?;
        settings.push(
            query_as_superuser(scope, setup, "postgres", baseline::COMPARABLE_SETTINGS_SQL).await?,
        );
    }
    let [domicile_settings, manual_settings] = &settings[..] else {
        anyhow::bail!("two pairs");
    };
    let differing: Vec<String> = domicile_settings
        .lines()
        .filter(|l| !manual_settings.lines().any(|m| m == *l))
        .map(str::to_owned)
        .collect();
    ensure!(
        differing.is_empty()
            && domicile_settings.lines().count() == manual_settings.lines().count(),
        "PostgreSQL settings differ between the two setups; Domicile's values: {}",
        differing.join(", ")
    );
    println!(
        "{} PostgreSQL settings are identical in both setups",
        domicile_settings.lines().count()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_tps_and_rejects_failed_transactions() {
        let output = "number of transactions actually processed: 10\n\
                    number of failed transactions: 0 (0.000%)\n\
                    tps = 812.345 (without initial connection time)\n";
        assert_eq!(parse_tps(output).unwrap(), 812.345);
        assert!(parse_tps(&output.replace(": 0 (", ": 3 (")).is_err());
        assert!(parse_tps("pgbench: error").is_err());
    }
}
