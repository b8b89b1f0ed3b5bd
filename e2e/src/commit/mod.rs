//! Implements `bench commit`, which measures Domicile's commit overhead by running pgbench against
//! a store and against a manually configured primary and standby.
//!
//! Both setups use the same image, nodes and kind of volume, TLS for clients and replication, and a
//! synchronous standby. The baseline's settings are read from the store's primary and compared
//! again once both are running. One client pod drives both at the same time with equal CPU shares,
//! so that background load, which exceeds the overhead being measured, slows both equally. The
//! ratio is therefore meaningful on a busy machine, but each absolute rate reflects only half of
//! the machine.

mod by_hand;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::figures::{Figure, publish};
use crate::harness::{Harness, PATIENCE, Scope, instances};
use crate::run::until;
use by_hand::ByHand;

const NAMESPACE: &str = "bench-commit";
const STORE: &str = "ours";
const CLIENT: &str = "pgbench";
/// pgbench scale factor: one million accounts, about 150 MB including the index.
const SCALE: &str = "10";
/// The lowest ratio of the store's rate to the baseline's that still counts as equal.
const GOAL: f64 = 0.97;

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
    fn name(self) -> &'static str {
        match self {
            Script::SimpleUpdate => "",
            Script::Insert => "insert/",
        }
    }
}

/// Options of `bench commit`.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Number of paired measurements for each script and client count.
    pub runs: usize,
    /// Duration of each measurement.
    pub seconds: u64,
}

/// One of the two setups under test: its client URI and the primary's pod for superuser access.
struct Side {
    name: &'static str,
    /// Expanded by the shell in the client pod.
    uri: &'static str,
    pod: String,
    sockets: &'static str,
}

/// Runs the benchmark and publishes its results. Fails if the two setups have different PostgreSQL
/// settings.
pub async fn bench(plan: Plan) -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace(NAMESPACE).await?;
    let measured = measure(&scope, plan).await;
    // Clean up after a failure too, because leftovers would distort the next benchmark.
    let removed = scope.remove().await;
    publish("commit", &measured?)?;
    removed
}

async fn measure(scope: &Scope, plan: Plan) -> Result<Vec<Figure>> {
    let manifest = scope.manifest(STORE, &[("us-west", 2)], |m| {
        m["spec"]["durability"] = "Required".into();
        m["spec"]["storage"]["size"] = "4Gi".into();
        // Large enough to hold the tables, so that the benchmark measures commits and not reads.
        m["spec"]["postgres"]["parameters"]["shared_buffers"] = "256MB".into();
    });
    scope.apply(&manifest).await?;
    let store = scope.wait_ready(STORE).await?;
    let instances = instances(&store)?;
    let of = |role: &str| {
        instances
            .iter()
            .find(|i| i.role == role)
            .with_context(|| format!("the store has no {role}"))
    };
    let (primary, standby) = (of("Primary")?, of("Standby")?);
    let ours = Side {
        name: "ours",
        uri: "$URI",
        pod: primary.name.clone(),
        sockets: "/run/domicile",
    };
    let settings = scope
        .sql(&primary.name, "postgres", by_hand::SETTINGS)
        .await?;
    let pair = ByHand {
        scope,
        primary_node: &primary.node,
        standby_node: &standby.node,
        settings: &settings,
    };
    pair.up().await?;
    let theirs = Side {
        name: "by-hand",
        uri: by_hand::URI,
        pod: by_hand::PRIMARY.to_owned(),
        sockets: by_hand::SOCKETS,
    };
    scope.client(CLIENT, "us-west-2", STORE).await?;
    alike(scope, &ours, &theirs).await?;
    println!(
        "primaries on {}, standbys on {}, pgbench in us-west; TLS for clients and replication in both",
        primary.node, standby.node
    );

    let insert =
        "echo 'insert into bench_insert (payload) values (md5(random()::text));' >/tmp/insert.sql";
    client(scope, insert).await?;
    for side in [&ours, &theirs] {
        let make = format!(
            "pgbench -i -q -s {SCALE} \"{uri}\" && psql \"{uri}\" -XAtqv ON_ERROR_STOP=1 -c \
             'create table bench_insert (id bigserial primary key, payload text, at timestamptz default now())'",
            uri = side.uri
        );
        client(scope, &make)
            .await
            .with_context(|| format!("failed to create the tables for {}", side.name))?;
    }
    for script in Script::ALL {
        // Warm up caches and query plans.
        rates(scope, [&ours, &theirs], script, 16, 5).await?;
    }
    let mut figures = Vec::new();
    for script in Script::ALL {
        for clients in [1usize, 16] {
            figures.extend(compare(scope, [&ours, &theirs], script, clients, plan).await?);
        }
    }
    Ok(figures)
}

/// Measures both setups `options.runs` times and returns their rates and the ratio.
async fn compare(
    scope: &Scope,
    sides: [&Side; 2],
    script: Script,
    clients: usize,
    plan: Plan,
) -> Result<Vec<Figure>> {
    let (mut a, mut b, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for run in 1..=plan.runs {
        let [x, y] = rates(scope, sides, script, clients, plan.seconds).await?;
        println!(
            "commit/{}c{clients} run {run}: Domicile {x:.0}/s, manually configured {y:.0}/s, ratio {:.3}",
            script.name(),
            x / y
        );
        a.push(x);
        b.push(y);
        ratios.push(x / y);
    }
    let name = |who: &str| format!("commit/{who}/{}c{clients}", script.name());
    let ratio = Figure::new(&name("ratio"), "", &ratios)?;
    println!(
        "{}: {:.3}, the goal of at least {GOAL} is {}",
        ratio.name,
        ratio.p50,
        if ratio.p50 >= GOAL { "met" } else { "MISSED" }
    );
    let [ours, theirs] = sides;
    Ok(vec![
        Figure::new(&name(ours.name), "1/s", &a)?,
        Figure::new(&name(theirs.name), "1/s", &b)?,
        ratio,
    ])
}

/// Runs pgbench against both setups concurrently and returns their commits per second.
async fn rates(
    scope: &Scope,
    sides: [&Side; 2],
    script: Script,
    clients: usize,
    seconds: u64,
) -> Result<[f64; 2]> {
    let mut both = String::new();
    for side in sides {
        // Keeps the dead rows and the checkpoint of an earlier measurement out of this one.
        for sql in ["vacuum", "checkpoint"] {
            superuser(scope, side, "app", sql).await?;
        }
        both += &format!(
            "pgbench -n {} -c {clients} -j {} -T {seconds} \"{}\" >/tmp/{}.txt 2>&1 &\n",
            script.options(),
            clients.min(2),
            side.uri,
            side.name
        );
    }
    client(scope, &format!("{both}wait")).await?;
    let mut rates = [0.0; 2];
    for (rate, side) in rates.iter_mut().zip(sides) {
        let said = client(scope, &format!("cat /tmp/{}.txt", side.name)).await?;
        *rate = transactions_per_second(&said)
            .with_context(|| format!("pgbench on {}: {said}", side.name))?;
    }
    Ok(rates)
}

/// Parses the transaction rate from pgbench's output. Fails if any transaction failed.
pub fn transactions_per_second(said: &str) -> Result<f64> {
    let failed = said
        .lines()
        .find_map(|l| l.strip_prefix("number of failed transactions: "))
        .unwrap_or("0 ");
    ensure!(failed.starts_with("0 "), "transactions failed: {failed}");
    said.lines()
        .find_map(|l| l.strip_prefix("tps = "))
        .and_then(|rest| rest.split(' ').next())
        .context("no transaction rate found in the output")?
        .parse()
        .context("failed to parse the transaction rate")
}

async fn client(scope: &Scope, script: &str) -> Result<String> {
    scope.exec(CLIENT, &["sh", "-ec", script]).await
}

async fn superuser(scope: &Scope, side: &Side, database: &str, sql: &str) -> Result<String> {
    let psql = [
        "psql",
        "-h",
        side.sockets,
        "-U",
        "postgres",
        "-d",
        database,
        "-XAtqv",
        "ON_ERROR_STOP=1",
        "-c",
        sql,
    ];
    Ok(scope.exec(&side.pod, &psql).await?.trim().to_owned())
}

/// Checks that both setups have one synchronous standby over TLS, and identical settings.
async fn alike(scope: &Scope, ours: &Side, theirs: &Side) -> Result<()> {
    let mut settings = Vec::new();
    for side in [ours, theirs] {
        until("waiting for a synchronous standby", PATIENCE, Duration::from_millis(500), || async {
            let sql = "select count(*) filter (where sync_state in ('sync', 'quorum')), count(*) filter (where s.ssl) \
                       from pg_stat_replication join pg_stat_ssl s using (pid)";
            let found = superuser(scope, side, "postgres", sql).await?;
            ensure!(found == "1|1", "{}: synchronous|over TLS is {found}, not 1|1", side.name);
            Ok(())
        })
        .await?;
        settings.push(superuser(scope, side, "postgres", by_hand::COMPARED).await?);
    }
    let [a, b] = &settings[..] else {
        anyhow::bail!("two pairs");
    };
    let differing: Vec<String> = a
        .lines()
        .filter(|l| !b.lines().any(|m| m == *l))
        .map(str::to_owned)
        .collect();
    ensure!(
        differing.is_empty() && a.lines().count() == b.lines().count(),
        "PostgreSQL settings differ between the two setups; Domicile's values: {}",
        differing.join(", ")
    );
    println!(
        "{} PostgreSQL settings are identical in both setups",
        a.lines().count()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_read_and_failures_are_seen() {
        let said = "number of transactions actually processed: 10\n\
                    number of failed transactions: 0 (0.000%)\n\
                    tps = 812.345 (without initial connection time)\n";
        assert_eq!(transactions_per_second(said).unwrap(), 812.345);
        assert!(transactions_per_second(&said.replace(": 0 (", ": 3 (")).is_err());
        assert!(transactions_per_second("pgbench: error").is_err());
    }
}
