//! A seeded simulation of one scheduled `ClusterLost` drill. Operators stall, crash and restart,
//! the client dies, the primary moves, clocks differ, and commits go unacknowledged.

use super::*;

const SEEDS: u64 = 300;
const STEP_SECONDS: i64 = 2;
/// Long enough for a run to expire. All operators then restart, and no further failure occurs.
const FAILURE_STEPS: u64 = 220;

/// An operator's in-memory state.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Task {
    #[default]
    Idle,
    Loading,
    Measuring,
    Following(Option<Timestamp>),
    Injecting(Timestamp),
    Confirming,
    Ending(DrillVerdict),
}

#[derive(Debug, Default)]
struct Operator {
    task: Task,
    skew: SignedDuration,
    down_until_step: u64,
    // The remaining fields are in the API server, and survive a crash.
    run: Option<(String, RunRole)>,
    suspended_until: Option<Timestamp>,
    verdict: Option<DrillVerdict>,
}

#[derive(Default)]
struct Simulation {
    seed: u64,
    random: u64,
    step: u64,
    database: Database,
    operators: [Operator; 3],
    elections: u8,
    unavailable_until_step: u64,
    is_client_dead: bool,
    runs: BTreeSet<String>,
    faults: u32,
    is_fault_shortened: bool,
    is_order_revoked: bool,
}

impl Simulation {
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn fails(&mut self, one_in: u64) -> bool {
        self.step < FAILURE_STEPS && self.below(one_in) == 0
    }

    fn primary(&self) -> Primary {
        primary_in(
            (WEST + usize::from(self.elections)) % 3,
            self.elections.into(),
        )
    }

    fn fail_over(&mut self) {
        self.elections += 1;
        self.unavailable_until_step = self.step + 1 + self.below(4);
    }

    fn clock(&self, cluster: usize) -> Timestamp {
        self.database.now + self.operators[cluster].skew
    }

    /// Returns `None` if the transaction failed, in which case it may have committed.
    fn transact<R>(
        &mut self,
        cluster: usize,
        change: impl FnOnce(&mut ClusterView) -> Result<R, RecordError>,
    ) -> Option<R> {
        if self.step < self.unavailable_until_step {
            return None;
        }
        let result = self.database.transact(cluster, |view, _| change(view));
        (!self.fails(12)).then_some(result)
    }

    fn lift(&mut self, cluster: usize) {
        let until = self.operators[cluster].suspended_until.take();
        self.is_fault_shortened |= until > Some(self.clock(cluster));
    }

    fn declare(&mut self, cluster: usize) {
        let (operator, now) = (&self.operators[cluster], self.clock(cluster));
        let declaration = DrillDeclaration {
            due: Vec::from_iter(operator.run.is_none().then(|| due(FaultKind::ClusterLost))),
            acknowledged: current_run(&self.database.view(cluster))
                .unwrap()
                .map(|run| run.name),
            ..DrillDeclaration::default()
        };
        let run = operator
            .run
            .clone()
            .filter(|_| matches!(operator.task, Task::Loading | Task::Measuring));
        self.transact(cluster, |view| {
            let declaration = is_active(view, &declaration.due)?.then_some(&declaration);
            let run = run
                .as_ref()
                .map(|(name, _)| (name.as_str(), DrillPhase::Loading));
            participate(view, declaration, run, now)
        });
    }

    /// Performs one step of the operator's task, and returns its next state if that changes.
    fn act(&mut self, cluster: usize) -> Option<Task> {
        let (now, primary) = (self.clock(cluster), self.primary());
        let Some((name, role)) = self.operators[cluster].run.clone() else {
            let (drill, name) = (
                due(FaultKind::ClusterLost),
                format!("{cluster}-{}", self.step),
            );
            let (name, role) = self.transact(cluster, |v| {
                enter_run(v, &drill, &primary.cluster, Some(&name), now)
            })??;
            self.runs.insert(name.clone());
            self.operators[cluster].run = Some((name, role));
            return Some(match role {
                RunRole::Coordinator => Task::Loading,
                RunRole::Participant => Task::Following(None),
            });
        };
        let unclear = Task::Ending(DrillVerdict::Unclear);
        let task = self.operators[cluster].task;
        match task {
            Task::Idle => Some(unclear),
            Task::Loading | Task::Measuring if self.is_client_dead => Some(unclear),
            Task::Loading if primary.cluster == NAMES[cluster] || self.below(30) == 0 => {
                Some(unclear)
            }
            Task::Loading => {
                let blockers = self.transact(cluster, |v| {
                    order_fault(v, &name, &primary, FAULT_DURATION, now)
                })?;
                blockers.is_empty().then_some(Task::Measuring)
            }
            Task::Measuring => {
                match supervise(&self.database.view(cluster), &name, primary.term, now).unwrap() {
                    Supervision::Continue => None,
                    Supervision::Confirmed => Some(Task::Ending(DrillVerdict::Passed)),
                    Supervision::Stop(_) => Some(unclear),
                }
            }
            Task::Following(until) => self.follow(cluster, &name, until),
            Task::Injecting(until) => {
                self.operators[cluster].suspended_until = Some(until);
                self.faults += 1;
                self.fail_over();
                Some(Task::Following(Some(until)))
            }
            Task::Confirming => {
                self.transact(cluster, |view| complete_fault(view, &name))?;
                Some(Task::Following(None))
            }
            Task::Ending(verdict) => {
                self.lift(cluster);
                let reason = StopReason::Inconclusive(String::new());
                if role == RunRole::Coordinator {
                    self.is_order_revoked |=
                        self.transact(cluster, |v| stop_run(v, &name, reason))?;
                    if self.fails(2) {
                        return None;
                    }
                    self.transact(cluster, |v| {
                        close_run(v, &name, Some(&report(verdict)), now)
                    })?;
                } else {
                    self.transact(cluster, |view| leave_run(view, &name, reason));
                }
                self.operators[cluster].verdict = Some(verdict);
                Some(Task::Idle)
            }
        }
    }

    fn follow(&mut self, cluster: usize, name: &str, until: Option<Timestamp>) -> Option<Task> {
        let (now, primary) = (self.clock(cluster), self.primary());
        let unclear = Task::Ending(DrillVerdict::Unclear);
        let step = participant_step(&self.database.view(cluster), "monthly", name, until, now);
        Some(match step.unwrap() {
            ParticipantStep::Wait => return None,
            ParticipantStep::Claim => {
                let until = self.transact(cluster, |view| claim_fault(view, name, &primary, now));
                until.flatten().map_or(unclear, Task::Injecting)
            }
            ParticipantStep::Lift { is_complete } => {
                self.lift(cluster);
                if is_complete {
                    Task::Confirming
                } else {
                    Task::Following(None)
                }
            }
            ParticipantStep::Finish(report) => report.map_or(unclear, |r| Task::Ending(r.verdict)),
        })
    }

    fn advance(&mut self) {
        self.step += 1;
        self.database.advance(STEP_SECONDS);
        self.is_client_dead |= self.fails(150);
        if self.fails(60) {
            self.fail_over();
        }
        for (cluster, name) in NAMES.into_iter().enumerate() {
            if self.step < self.operators[cluster].down_until_step || self.fails(3) {
                continue;
            }
            if self.fails(50) {
                let restart = if self.fails(4) {
                    FAILURE_STEPS
                } else {
                    self.step + self.below(20)
                };
                self.operators[cluster].down_until_step = restart;
                self.operators[cluster].task = Task::Idle;
                self.database.connected.remove(name);
                continue;
            }
            self.database.connected.insert(name.into());
            self.declare(cluster);
            if self.operators[cluster].verdict.is_none()
                && let Some(task) = self.act(cluster)
            {
                self.operators[cluster].task = task;
            }
        }
    }

    fn check_invariants(&self) {
        let seed = self.seed;
        assert!(
            self.step < 2 * FAILURE_STEPS,
            "seed {seed}: stuck: {:?}",
            self.operators
        );
        assert!(
            self.runs.len() <= 1 && self.faults <= 1,
            "seed {seed}: ran twice"
        );
        assert!(
            !self.is_order_revoked || self.faults == 0,
            "seed {seed}: unreported fault"
        );
        for (cluster, operator) in self.operators.iter().enumerate() {
            let latest_end = Some(self.clock(cluster) + FAULT_DURATION);
            assert!(
                operator.suspended_until <= latest_end,
                "seed {seed}: fault too long"
            );
            if operator.verdict == Some(DrillVerdict::Passed) {
                let is_lifted = self.operators.iter().all(|o| o.suspended_until.is_none());
                assert!(
                    self.faults == 1 && !self.is_fault_shortened && is_lifted,
                    "seed {seed}: passed without evidence"
                );
            }
        }
    }
}

#[test]
fn random_failures_leave_nothing_behind_and_never_improve_the_verdict() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut simulation = Simulation {
            seed,
            random: seed,
            ..Simulation::default()
        };
        for cluster in 0..3 {
            let skew = simulation.below(30).try_into().unwrap();
            simulation.operators[cluster].skew = SignedDuration::from_secs(skew);
        }
        while simulation.operators.iter().any(|o| o.verdict.is_none()) {
            simulation.advance();
            simulation.check_invariants();
        }
        let database = &simulation.database;
        assert_eq!(current_run(&database.view(WEST)), Ok(None), "seed {seed}");
        let closed = run::closed_run(&database.view(WEST), "monthly")
            .unwrap()
            .unwrap();
        outcomes.insert(format!(
            "{:?} after {} faults",
            closed.report.map(|r| r.verdict),
            simulation.faults
        ));

        simulation.step = 2 * FAILURE_STEPS;
        simulation.database.advance(26 * 3600);
        simulation.advance();
        simulation.advance();
        let records = simulation.database.view(WEST).record_names("");
        assert!(records.is_empty(), "seed {seed}: {records:?}");
    }
    // Passed, and both unclear and expired with and without a fault.
    assert_eq!(outcomes.len(), 5, "{outcomes:?}");
}
