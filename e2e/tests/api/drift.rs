//! Runs the `corpus/drift/` cases against a running operator, with simulated instances.
//!
//! The operator must detect, report and stop every residency violation, and nothing else. Its unit
//! tests run all cases against the planner. A sample runs here by default, and all cases run in
//! `make soak`.

use anyhow::{Context, Result, ensure};
use e2e::drift::churn::{self, Day};
use e2e::drift::{self, Drift, Outcome};
use e2e::figures::Figure;
use e2e::run::step;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Notify;

use super::world::{World, publish, root};

const AT_ONCE: usize = 8;

/// The aggregated results of a set of drift cases.
#[derive(Default)]
struct Tally {
    missed: Vec<String>,
    alarms: Vec<String>,
    /// For each violation, the time from the change until the condition reports it.
    found: Vec<f64>,
    /// For each violation, the time from the condition until the pod is stopped.
    fenced: Vec<f64>,
}

/// Runs the cases concurrently and aggregates their outcomes.
async fn tally(world: &World, drifts: &[Drift]) -> Result<Tally> {
    let scene = scene()?;
    let client = world.client();
    let outcomes: Vec<(&str, Outcome)> = futures::stream::iter(drifts.iter().enumerate())
        .map(|(number, drift)| {
            let (client, scene) = (&client, &scene);
            async move {
                let outcome = drift::run(client, scene, number, drift).await?;
                anyhow::Ok((drift.name.as_str(), outcome))
            }
        })
        .buffer_unordered(AT_ONCE)
        .try_collect()
        .await
        .with_context(|| format!("logs: {}", world.server().layout().logs().display()))?;
    let mut tally = Tally::default();
    for (name, outcome) in outcomes {
        match outcome {
            Outcome::Quiet => {}
            Outcome::Stopped { found, fenced } => {
                tally.found.push(found);
                tally.fenced.push(fenced);
            }
            Outcome::Missed(how) => tally.missed.push(format!("{name}: {how}")),
            Outcome::FalseAlarm(how) => tally.alarms.push(format!("{name}: {how}")),
        }
    }
    let violations = drifts.iter().filter(|d| d.violates()).count();
    println!(
        "{violations} violations, {} permitted changes; missed {}, false alarms {}",
        drifts.len() - violations,
        tally.missed.len(),
        tally.alarms.len()
    );
    Ok(tally)
}

impl Tally {
    fn right(&self) -> Result<()> {
        ensure!(
            self.missed.is_empty() && self.alarms.is_empty(),
            "missed:\n  {}\nfalse alarms:\n  {}",
            self.missed.join("\n  "),
            self.alarms.join("\n  ")
        );
        Ok(())
    }
}

/// Simulates a day of `events` routine changes for each of `stores` stores, and kills the operator
/// halfway. Returns the false alarms.
async fn churn(world: &World, port: u16, stores: u64, events: u32) -> Result<Vec<String>> {
    let base: u64 = match std::env::var("DOMICILE_SEED") {
        Ok(seed) => seed.parse().context("DOMICILE_SEED")?,
        Err(_) => 1,
    };
    let (client, scene, noon) = (world.client(), scene()?, Notify::new());
    let days = futures::future::join_all((0..stores).map(|n| {
        let (client, scene, noon) = (&client, &scene, &noon);
        async move {
            let day = Day {
                name: &format!("c{n}"),
                seed: base + n,
                events,
                noon,
            };
            Box::pin(churn::live(client, scene, day)).await
        }
    }));
    tokio::pin!(days);
    let outcomes = tokio::select! {
        early = &mut days => early,
        () = noon.notified() => {
            world.kill("one")?;
            world.operator("one", port)?;
            println!("killed and restarted the operator");
            days.await
        }
    };
    let alarms = outcomes.into_iter().filter_map(Result::err);
    Ok(alarms.map(|e| format!("{e:#}")).collect())
}

fn row(name: &str, unit: &str, count: usize) -> Result<Figure> {
    Figure::new(name, unit, &[f64::from(u32::try_from(count)?)])
}

fn scene() -> Result<String> {
    Ok(std::fs::read_to_string(
        root().join("corpus/drift/_world.yaml"),
    )?)
}

/// Runs two cases of each category, then a short period of routine churn during which the operator
/// is killed.
#[tokio::test]
async fn what_drifts_outside_is_stopped_and_nothing_else_is() -> Result<()> {
    let world = World::new().await?;
    world.operator("one", 18151)?;
    let drifts = drift::two_of_each_channel(&drift::read(&root().join("corpus/drift"))?);
    let tally = step("two cases of each category", tally(&world, &drifts)).await?;
    tally.right()?;
    let alarms = step("churn", churn(&world, 18151, 1, 8)).await?;
    ensure!(alarms.is_empty(), "{}", alarms.join("\n"));
    world.end()
}

#[tokio::test]
#[ignore = "make soak: all drifts of the corpus take several minutes"]
async fn every_drift_of_the_corpus() -> Result<()> {
    let mut drifts = drift::read(&root().join("corpus/drift"))?;
    if let Ok(part) = std::env::var("DOMICILE_DRIFT") {
        drifts.retain(|d| d.name.contains(&part));
        ensure!(
            !drifts.is_empty(),
            "DOMICILE_DRIFT={part}: no case name contains this text"
        );
    }
    let world = World::new().await?;
    world.operator("one", 18152)?;
    let tally = tally(&world, &drifts).await?;
    let mut rows = vec![
        row("drift/missed", "cases", tally.missed.len())?,
        row("drift/false-alarms", "cases", tally.alarms.len())?,
    ];
    if !tally.found.is_empty() {
        rows.push(Figure::new("found", "s", &tally.found)?);
        rows.push(Figure::new("fenced", "s", &tally.fenced)?);
    }
    publish(&rows)?;
    tally.right()
}

/// Simulates a different day of changes for each of four stores.
#[tokio::test]
#[ignore = "make soak: a day of churn takes minutes"]
async fn a_day_of_ordinary_churn_raises_no_alarm() -> Result<()> {
    let world = World::new().await?;
    world.operator("one", 18153)?;
    let alarms = churn(&world, 18153, 4, 25).await?;
    publish(&[row("churn/false-alarms", "stores", alarms.len())?])?;
    ensure!(alarms.is_empty(), "{}", alarms.join("\n"));
    Ok(())
}
