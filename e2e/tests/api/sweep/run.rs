//! Takes one operator through the scenarios of a track, in a namespace of its own, and checks that
//! each scenario converges to the result of the fault-free run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use domicile_test_support::instance_simulator;
use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::SetOnce;
use tokio_util::task::AbortOnDropHandle;

use super::faults::Case;
use super::layer::FaultLayer;
use super::namespace::{CONFIG_MAPS, PVCS, RunNamespace, STORES, WORKFLOWS, name_of};
use super::operator::OperatorThread;
use super::scenarios::{Scenario, TRACKS, locate};
use super::seeded_bugs::SeededBug;
use super::snapshot::{self, Origins, Snapshot};
use crate::fixture::{ApiFixture, WAIT_TIMEOUT};

/// Covers the debounce of every controller and the first retry.
const CLOCK_STEP: Duration = Duration::from_secs(1);
/// Covers the resync interval of every controller.
const RESYNC_STEP: Duration = Duration::from_secs(61);
/// An operator that has not written for this long may be waiting for its next resync.
const RESYNC_AFTER: Duration = Duration::from_secs(2);
const MAX_REPORTED_DIFFERENCES: usize = 12;

/// The result of a scenario without faults.
pub(super) struct Reference {
    pub(super) writes: Vec<String>,
    snapshot: Snapshot,
}

/// The API server and the references that all runs share.
pub(super) struct SweepFixture {
    _simulator: AbortOnDropHandle<()>,
    api: ApiFixture,
    references: BTreeMap<&'static str, SetOnce<Reference>>,
    started_runs: AtomicUsize,
}

impl SweepFixture {
    pub(super) async fn start() -> Result<Self> {
        let api = ApiFixture::new().await?;
        api.apply_regions().await?;
        let scenarios = TRACKS.iter().copied().flatten();
        Ok(Self {
            _simulator: AbortOnDropHandle::new(tokio::spawn(instance_simulator::run(api.client()))),
            api,
            references: scenarios.map(|s| (s.name, SetOnce::new())).collect(),
            started_runs: AtomicUsize::new(0),
        })
    }

    /// Waits until [`Self::record_references`] has completed the scenario.
    pub(super) async fn reference(&self, scenario: &Scenario) -> &Reference {
        self.references[scenario.name].wait().await
    }

    /// Runs all tracks without faults.
    pub(super) async fn record_references(&self) -> Result<()> {
        let runs = TRACKS
            .iter()
            .map(|track| self.run_scenarios(track, &[], None));
        futures::future::try_join_all(runs)
            .await
            .context("the fault-free run failed")?;
        Ok(())
    }

    /// Injects cases of one track in a single run. Returns those whose write did not occur.
    pub(super) async fn run_cases(&self, cases: &[Case]) -> Result<Vec<Case>> {
        let positions = cases
            .iter()
            .map(|case| locate(&case.scenario))
            .collect::<Result<Vec<_>>>()?;
        let &(track, last) = positions.iter().max().context("no cases are selected")?;
        ensure!(
            positions.iter().all(|position| position.0 == track),
            "the cases belong to different tracks"
        );
        self.run_scenarios(&TRACKS[track][..=last], cases, None)
            .await
    }

    /// Succeeds if the run reports the violation that is expected of the bug.
    pub(super) async fn catch(&self, bug: &SeededBug) -> Result<()> {
        let (track, last) = locate(bug.scenario)?;
        let case: Option<Case> = bug
            .fault
            .map(|fault| format!("{} {fault}", bug.scenario).parse())
            .transpose()?;
        match self
            .run_scenarios(&TRACKS[track][..=last], case.as_slice(), Some(bug))
            .await
        {
            Err(error) if error.to_string().contains(bug.violation) => Ok(()),
            Err(error) => {
                Err(error.context(format!("a seeded bug failed in another way: {}", bug.name)))
            }
            Ok(_) => Err(anyhow!("a seeded bug was not caught: {}", bug.name)),
        }
    }

    async fn run_scenarios(
        &self,
        scenarios: &[Scenario],
        cases: &[Case],
        bug: Option<&SeededBug>,
    ) -> Result<Vec<Case>> {
        let name = format!(
            "run-{:04}",
            self.started_runs.fetch_add(1, Ordering::Relaxed)
        );
        self.api.create_namespace(&name).await?;
        let layer = FaultLayer::new(RunNamespace {
            client: self.api.client(),
            name,
        });
        let run = Run {
            fixture: self,
            operator: OperatorThread::start(layer.clone()),
            layer: layer.clone(),
            origins: Origins::new(),
            cases,
            bug,
            last_scenario: scenarios.last().map(|scenario| scenario.name),
        };
        let result = Box::pin(run.execute(scenarios)).await;
        let cleanup = release_nodes(&layer.namespace).await;
        result.and_then(|missed| cleanup.map(|()| missed))
    }
}

struct Run<'a> {
    fixture: &'a SweepFixture,
    layer: Arc<FaultLayer>,
    operator: OperatorThread,
    origins: Origins,
    cases: &'a [Case],
    bug: Option<&'a SeededBug>,
    last_scenario: Option<&'static str>,
}

impl Run<'_> {
    fn is_fault_free(&self) -> bool {
        self.cases.is_empty() && self.bug.is_none()
    }

    async fn execute(mut self, scenarios: &[Scenario]) -> Result<Vec<Case>> {
        let (layer, mut missed) = (self.layer.clone(), Vec::new());
        for scenario in scenarios {
            let cases: Vec<Case> = self
                .cases
                .iter()
                .filter(|case| case.scenario == scenario.name)
                .cloned()
                .collect();
            let bug = self.bug.filter(|bug| bug.scenario == scenario.name);
            layer.begin_scenario(cases.clone(), bug.map(|bug| bug.defect));
            layer.record("the user applies the change");
            let result = tokio::select! {
                biased;
                violation = layer.violation.wait() => Err(anyhow!("{violation}")),
                result = self.converge(scenario) => result,
            };
            let snapshot = result.map_err(|error| self.report(scenario, &cases, &error))?;
            let mut log = layer.log();
            missed.append(&mut log.pending);
            if self.is_fault_free() {
                let writes = log.writes.clone();
                drop(self.fixture.references[scenario.name].set(Reference { writes, snapshot }));
            }
        }
        Ok(missed)
    }

    /// Applies the scenario, and waits until its result is correct.
    async fn converge(&mut self, scenario: &Scenario) -> Result<Snapshot> {
        scenario.apply(&self.layer.namespace).await?;
        let mut last_write_at = Instant::now();
        loop {
            let writes = self.write_count();
            self.operator.advance(CLOCK_STEP).await?;
            if self.write_count() == writes {
                let quiet_for = last_write_at.elapsed();
                let mut origins = self.origins.clone();
                match self.check_state(scenario, quiet_for, &mut origins).await {
                    _ if self.write_count() != writes => {}
                    Ok(snapshot) => {
                        self.origins = origins;
                        return Ok(snapshot);
                    }
                    Err(error) if quiet_for > WAIT_TIMEOUT => {
                        return Err(error.context("convergence"));
                    }
                    Err(_) => tokio::time::sleep(quiet_for / 2).await,
                }
            }
            if self.write_count() != writes {
                last_write_at = Instant::now();
            }
        }
    }

    async fn check_state(
        &self,
        scenario: &Scenario,
        quiet_for: Duration,
        origins: &mut Origins,
    ) -> Result<Snapshot> {
        let (namespace, writes) = (&self.layer.namespace, self.write_count());
        let result = scenario.check_result(namespace).await;
        // A resync reopens all watches, which is too slow for every scenario of every run.
        let must_survive_resync = self.is_fault_free() || self.last_scenario == Some(scenario.name);
        if (result.is_ok() && must_survive_resync) || quiet_for > RESYNC_AFTER {
            self.layer.record("the clock advances to the next resync");
            for step in [RESYNC_STEP, CLOCK_STEP, CLOCK_STEP] {
                self.operator.advance(step).await?;
            }
        }
        result?;
        ensure!(
            self.write_count() == writes,
            "the operator is still writing"
        );
        let mut snapshot = snapshot::capture(namespace, scenario.name, origins).await?;
        let creations = self.layer.log().creations.clone();
        snapshot.extend(
            creations
                .iter()
                .map(|(write, count)| (format!("the count of \"{write}\""), count.to_string())),
        );
        if !self.is_fault_free() {
            let mut differences =
                snapshot::differences(&snapshot, &self.fixture.reference(scenario).await.snapshot);
            let count = differences.len();
            differences.truncate(MAX_REPORTED_DIFFERENCES);
            ensure!(
                count == 0,
                "{count} fields differ from the fault-free result:\n  {}",
                differences.join("\n  ")
            );
        }
        Ok(snapshot)
    }

    fn write_count(&self) -> usize {
        self.layer.log().writes.len()
    }

    fn report(&self, scenario: &Scenario, cases: &[Case], error: &anyhow::Error) -> anyhow::Error {
        let mut report = format!(
            "scenario {}: {error:#}\nTimeline:\n{}",
            scenario.name,
            self.layer.log().timeline.join("\n")
        );
        let mut selections = vec![
            ("this scenario's faults", cases),
            ("the whole run", self.cases),
        ];
        selections.dedup_by_key(|selection| selection.1);
        for (title, cases) in selections
            .into_iter()
            .filter(|(_, cases)| !cases.is_empty())
        {
            let cases: Vec<String> = cases.iter().map(Case::to_string).collect();
            report += &format!(
                "\nTo repeat {title}:\n  DOMICILE_SWEEP_CASES='{}' scripts/cargo test --test api -- sweep::sampled",
                cases.join("; ")
            );
        }
        anyhow!(report)
    }
}

/// Deletes the workloads of a finished run. Deleting the namespace would cost a request for every
/// kind that the API server knows.
async fn release_nodes(namespace: &RunNamespace) -> Result<()> {
    let no_finalizers = json!({ "metadata": { "finalizers": null } });
    for collection in [WORKFLOWS, STORES] {
        for object in namespace.list(collection).await? {
            namespace
                .send(
                    Method::PATCH,
                    &format!("{collection}/{}", name_of(&object)),
                    &no_finalizers,
                )
                .await?;
        }
    }
    // The operator has stopped, so the anchor ConfigMaps would remain and keep the pods running.
    for collection in [WORKFLOWS, STORES, CONFIG_MAPS, PVCS] {
        namespace
            .send(Method::DELETE, collection, &Value::Null)
            .await?;
    }
    Ok(())
}
