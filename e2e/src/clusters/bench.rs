//! Implements `bench clusters`, which measures a multi-cluster store while a whole cluster is lost,
//! including its API server and operator.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::ResourceExt as _;
use kube::api::{DynamicObject, ListParams};
use tokio::time::sleep;

use super::rate::{commits, found_in_one};
use super::{STORE, found, found_with_witness, region_of, until_ready};
use crate::balancers::address_of;
use crate::cluster::shape_of;
use crate::failover::bench::between_regions;
use crate::failover::cases::choose_among;
use crate::failover::check;
use crate::failover::client::{Pace, Spec};
use crate::failover::event::now;
use crate::failover::ledger::Ledger;
use crate::failover::process::{Process, named};
use crate::failover::target::Target;
use crate::figures::{Figure, merge, read};
use crate::harness::{Harness, PATIENCE, Scope};
use crate::layout::Layout;
use crate::names::HOSTNAME;
use crate::topology::{REGIONS, Region, Shape};

const NAMESPACE: &str = "bench-clusters";
const FIGURES: &str = "clusters";
/// How long the clients run before the fault, and again after the failover.
const WARM: Duration = Duration::from_secs(2);
const FAILOVER: Duration = Duration::from_secs(30);
/// How long each brief partition lasts.
const FLAP: Duration = Duration::from_secs(1);
const BETWEEN_FLAPS: Duration = Duration::from_secs(9);

/// A benchmark case for a test bed with three clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    /// The commit rate.
    Commit,
    /// One of three clusters is lost.
    LostCluster,
    /// One of two clusters is lost, with a witness in a bucket.
    LostOfTwo,
    /// No failover may happen without faults, or during one-second partitions.
    Needless,
}

impl Case {
    const ALL: [Self; 4] = [
        Self::Commit,
        Self::LostCluster,
        Self::LostOfTwo,
        Self::Needless,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Commit => "commit",
            Self::LostCluster => "lost-cluster",
            Self::LostOfTwo => "lost-of-two",
            Self::Needless => "needless",
        }
    }
}

/// Options of `bench clusters`.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cases: Vec<Case>,
    /// Number of cluster losses per case, and number of brief partitions.
    pub runs: usize,
    /// One-way latency between regions, in milliseconds.
    pub latency: u64,
    /// How long to observe without faults before the brief partitions start.
    pub quiet: Duration,
    /// Path of the `bench` binary.
    pub program: PathBuf,
}

/// Parses case names separated by commas or spaces. An empty list selects all cases.
pub fn choose(list: &str) -> Result<Vec<Case>> {
    choose_among(&Case::ALL, Case::name, list)
}

#[derive(Default)]
struct Measured {
    rows: Vec<Figure>,
    /// For each cluster loss, the number of rows that were lost, duplicated or acknowledged by a
    /// deposed primary.
    lost: Vec<f64>,
}

/// Runs the selected cases, and fails if an acknowledged row was lost. On a single-cluster test
/// bed, measures only the baseline commit rate.
pub async fn bench(plan: &Plan) -> Result<()> {
    if shape_of(&Layout::system()) == Shape::One {
        return measure_in_one(plan).await;
    }
    let harness = Harness::attach_in(REGIONS[0].name).await?;
    between_regions(&harness, plan.latency).await?;
    let mut measured = Measured::default();
    let (two, three): (Vec<Case>, Vec<Case>) =
        plan.cases.iter().partition(|c| **c == Case::LostOfTwo);
    if !three.is_empty() {
        let scopes = found(NAMESPACE).await?;
        for case in three {
            measure(plan, case, &scopes, &mut measured).await?;
        }
        remove(&scopes).await?;
    }
    if !two.is_empty() {
        let (scopes, third) = found_with_witness(NAMESPACE).await?;
        measure(plan, Case::LostOfTwo, &scopes, &mut measured).await?;
        remove(&scopes).await?;
        third.remove().await?;
    }
    between_regions(&harness, 0).await?;
    let Measured { mut rows, lost } = measured;
    if !lost.is_empty() {
        rows.push(Figure::new("lost", "rows", &lost)?);
    }
    publish(&rows)?;
    ensure!(
        lost.iter().all(|n| *n == 0.0),
        "acknowledged rows were lost"
    );
    Ok(())
}

fn publish(rows: &[Figure]) -> Result<()> {
    let file = Path::new("target/figures/clusters.json");
    merge(file, rows)?;
    // The two rates come from separate invocations on different test beds.
    let all = read(FIGURES)?;
    let rate = |name: &str| all.iter().find(|row| row.name == name).map(|row| row.p50);
    match rate("commit/clusters").zip(rate("commit/one")) {
        Some((far, near)) => merge(file, &[Figure::new("commit/ratio", "", &[far / near])?]),
        None => Ok(()),
    }
}

async fn remove(scopes: &[Scope]) -> Result<()> {
    for scope in scopes {
        scope.remove().await?;
    }
    Ok(())
}

/// Measures the baseline commit rate of the same store in a single cluster.
async fn measure_in_one(plan: &Plan) -> Result<()> {
    let harness = Harness::attach().await?;
    between_regions(&harness, plan.latency).await?;
    let scope = found_in_one(&harness, NAMESPACE).await?;
    let rates = commits(&scope).await?;
    scope.remove().await?;
    between_regions(&harness, 0).await?;
    publish(&[Figure::new("commit/one", "1/s", &rates)?])
}

async fn measure(plan: &Plan, case: Case, scopes: &[Scope], to: &mut Measured) -> Result<()> {
    until_ready(scopes).await?;
    match case {
        Case::Commit => {
            let home = reign(scopes).await?.1;
            let at = REGIONS.iter().position(|region| *region == home);
            let scope = at.and_then(|at| scopes.get(at)).context("no primary")?;
            let rates = commits(scope).await?;
            to.rows.push(Figure::new("commit/clusters", "1/s", &rates)?);
        }
        Case::LostCluster | Case::LostOfTwo => {
            let mut gaps = Vec::new();
            for run in 1..=plan.runs {
                let run = format!("{}-{run}", case.name());
                let (gap, wrong) = lose_one(plan, scopes, &run).await?;
                println!(
                    "{run}: {gap:.2} s of write downtime, {wrong} rows lost, duplicated or written to a deposed primary"
                );
                gaps.push(gap);
                to.lost.push(wrong);
            }
            let name = format!("{}/gap", case.name());
            to.rows.push(Figure::new(&name, "s", &gaps)?);
        }
        Case::Needless => {
            let counts = needless(plan, scopes).await?;
            to.rows.push(Figure::new("needless", "failovers", &counts)?);
        }
    }
    Ok(())
}

/// Returns the connection settings for clients outside the clusters.
async fn target(scopes: &[Scope]) -> Result<Target> {
    let mut addresses: BTreeMap<String, IpAddr> = BTreeMap::new();
    for scope in scopes {
        let services = scope.api::<Service>().list(&ListParams::default()).await?;
        let named = services.iter().filter_map(|service| {
            let name = service.annotations().get(HOSTNAME)?;
            Some((name.clone(), address_of(service)?.into()))
        });
        addresses.extend(named);
    }
    let first = scopes.first().context("no cluster")?;
    let secret = first
        .api::<Secret>()
        .get(&format!("{STORE}-external"))
        .await?;
    let data = secret.data.unwrap_or_default();
    let text = |key: &str| -> Result<String> {
        let bytes = data
            .get(key)
            .with_context(|| format!("the Secret has no {key}"))?;
        Ok(String::from_utf8(bytes.0.clone())?)
    };
    Target::from_uri(&text("uri")?, &text("ca.crt")?, &addresses)
}

/// Returns the current term and the primary's region.
async fn reign(scopes: &[Scope]) -> Result<(i64, Region)> {
    let first = scopes.first().context("no cluster")?;
    let store: DynamicObject = first.stores().get(STORE).await?;
    let status = &store.data["status"];
    let primary = status["primary"].as_str().unwrap_or_default();
    let term = status["term"].as_i64().unwrap_or_default();
    Ok((term, region_of(primary)?))
}

/// Partitions the primary's cluster. Returns the write downtime in seconds, and the number of rows
/// that were lost, duplicated or acknowledged by a deposed primary.
async fn lose_one(plan: &Plan, scopes: &[Scope], run: &str) -> Result<(f64, f64)> {
    until_ready(scopes).await?;
    let (_, home) = reign(scopes).await?;
    let first = scopes.first().context("no cluster")?;
    let (bed, target) = (&first.harness().bed, target(scopes).await?);
    check::prepare(&target).await?;
    let away = REGIONS.iter().find(|region| **region != home);
    let node = away
        .and_then(|region| region.nodes().next())
        .context("no other region")?;
    let spec = Spec {
        target: target.clone(),
        run: run.to_owned(),
        writer: Some(Pace::WRITER),
        probe: Some(Pace {
            every_ms: 160,
            ..Pace::PROBE
        }),
        inside: None,
        cancelling: None,
    };
    let mut client = Process::start(&plan.program, Some(&named(&node.netns())), &spec).await?;
    let commits =
        |wanted: usize| move |all: &[_]| Ledger::new(all.to_vec()).acknowledged().len() > wanted;
    client
        .until("waiting for the first commit", PATIENCE, commits(0))
        .await?;
    sleep(WARM).await;

    let begin = now()?;
    bed.cut_region(home.name).await?;
    let taken = client
        .until("waiting for a new primary", FAILOVER, |all| {
            Ledger::new(all.to_vec()).reigns().len() > 1
        })
        .await;
    sleep(WARM).await;
    let end = now()?;
    bed.heal_region(home.name).await?;
    taken?;
    until_ready(scopes).await?;
    let ledger = Ledger::new(client.finish().await?);
    let wrong = ledger.compare(&check::read(&target).await?);
    let all = wrong.lost.len() + wrong.duplicates.len() + ledger.dual(None).len();
    Ok((ledger.gap(begin, end), f64::from(u32::try_from(all)?)))
}

/// Counts the failovers during a period without faults, and then while the primary's cluster is
/// partitioned for one second in every ten.
async fn needless(plan: &Plan, scopes: &[Scope]) -> Result<[f64; 2]> {
    let first = scopes.first().context("no cluster")?;
    let bed = &first.harness().bed;
    let (before, _) = reign(scopes).await?;
    sleep(plan.quiet).await;
    until_ready(scopes).await?;
    let (between, _) = reign(scopes).await?;
    let (quiet, seconds) = (between - before, plan.quiet.as_secs());
    println!("failovers in {seconds} s without faults: {quiet}");
    for _ in 0..plan.runs {
        let (_, home) = reign(scopes).await?;
        bed.cut_region(home.name).await?;
        sleep(FLAP).await;
        bed.heal_region(home.name).await?;
        sleep(BETWEEN_FLAPS).await;
        until_ready(scopes).await?;
    }
    let flapping = reign(scopes).await?.0 - between;
    println!(
        "failovers during {} brief network partitions: {flapping}",
        plan.runs
    );
    Ok([i32::try_from(quiet)?, i32::try_from(flapping)?].map(f64::from))
}
