//! Checks the residency invariants on random cluster states, each followed by a simulated election:
//!
//! - No pod or PVC is created in a forbidden location.
//! - An instance that has moved to a forbidden location is reported at once and fenced within the
//!   grace period.
//! - No other instance is fenced, in particular none that only a rule change forbids or whose
//!   location is unknown.
//! - No instance is promoted where the policy forbids a primary.
//!
//! An independent oracle derives the permitted locations from the objects, without the code under
//! test. For speed, only the relevant parts of the plan are computed. One case in a hundred also
//! computes the full plan, which must agree.
//!
//! `DOMICILE_SEED=n` runs and prints a single case. `DOMICILE_CASES=n` sets the number of
//! non-trivial states.

mod election;
mod mutations;

use std::collections::BTreeSet;

use jiff::SignedDuration;
use kube::ResourceExt;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::super::assess::available;
use super::super::effective_store::EffectiveStore;
use super::super::instances::collect_instances;
use super::super::lifecycle::ensure_pvc_and_pod;
use super::super::observed_state::ObservedState;
use super::super::plan::basis::PlanBasis;
use super::super::primary;
use super::super::residency_violations::QUORUM_EXIT_TIMEOUT;
use super::super::step::{ObjectKind, Step};
use super::super::validate::{ValidationInput, validate};
use super::world::{World, settings};
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::residency_policy::Data;
use domicile_rules::residency::NodeFacts;

/// The minimum number of non-trivial states in a regular run.
const DEFAULT_STATES: u64 = 2_000;
/// The minimum number of non-trivial states in a soak run.
const SOAK_STATES: u64 = 100_000;

/// Counts the situations that the random cases have covered.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    /// All generated cases.
    cases: u64,
    /// States in which an object was created or withheld, a violation was found, or an election had
    /// an ineligible voter. The follow-up states after the grace period and after fencing the
    /// primary also count.
    non_trivial: u64,
    /// Pods and PVCs that were created.
    created: u64,
    /// Cases in which the policy or the nodes prevented the creation of an instance.
    withheld: u64,
    /// Cases with a pod that had moved to a forbidden location and had to be fenced.
    violating: u64,
    /// Cases with a pod that a rule change forbade in place, and that kept running.
    tolerated: u64,
    /// Cases with compliant pods that had to keep running, and no violation to enforce.
    compliant: u64,
    /// Elections with a voter that may not be the primary in its location.
    elections: u64,
    /// Elections that promoted an instance.
    promoted: u64,
    /// Elections without an eligible candidate.
    no_candidate: u64,
}

impl Coverage {
    fn add(&mut self, rhs: &Self) {
        for (total, other) in [
            (&mut self.cases, rhs.cases),
            (&mut self.non_trivial, rhs.non_trivial),
            (&mut self.created, rhs.created),
            (&mut self.withheld, rhs.withheld),
            (&mut self.violating, rhs.violating),
            (&mut self.tolerated, rhs.tolerated),
            (&mut self.compliant, rhs.compliant),
            (&mut self.elections, rhs.elections),
            (&mut self.promoted, rhs.promoted),
            (&mut self.no_candidate, rhs.no_candidate),
        ] {
            *total += other;
        }
    }
}

/// The residency state of an instance whose location is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResidencyState {
    /// The instance is in a permitted region.
    Compliant,
    /// The instance's node has been relabeled into a forbidden region, or its volume is in one.
    Moved,
    /// The instance has not moved, but a rule change forbids its location.
    RuleChanged,
}

/// An independent implementation of the residency rules, which provides the expected results.
struct Oracle<'a> {
    world: &'a World,
    leader: Option<String>,
}

impl<'a> Oracle<'a> {
    fn new(world: &'a World) -> Self {
        let leader = primary::current(&world.observed.store).map(|l| l.name.to_owned());
        Self { world, leader }
    }

    /// Returns whether all policies that apply to the store exist.
    fn has_policies(&self) -> bool {
        let namespace_policy = self
            .world
            .observed
            .residency
            .namespace_labels
            .get(labels::RESIDENCY);
        self.world.observed.residency.policy.is_some()
            && (namespace_policy.is_none()
                || self.world.observed.residency.namespace_policy.is_some())
    }

    fn permits(&self, data: Data, region: &str) -> bool {
        let listed = |policy: &domicile_api::ResidencyPolicy| {
            let permits = policy.spec.permits.iter().filter(|p| p.data == data);
            permits.flat_map(|p| &p.regions).any(|r| r == region)
        };
        let policy = self.world.observed.residency.policy.as_deref();
        policy.is_some_and(listed)
            && self
                .world
                .observed
                .residency
                .namespace_policy
                .as_deref()
                .is_none_or(listed)
    }

    /// Returns the Region that matches this node, if exactly one does.
    fn region(&self, node: &NodeFacts) -> Option<String> {
        let matching = self
            .world
            .observed
            .topology
            .regions
            .iter()
            .filter(|region| {
                let selector = &region.spec.nodes;
                let provider = selector.provider_id_prefix.as_deref();
                selector
                    .labels
                    .iter()
                    .all(|(k, v)| node.labels.get(k) == Some(v))
                    && provider.is_none_or(|p| {
                        node.provider_id
                            .as_deref()
                            .is_some_and(|id| id.starts_with(p))
                    })
            });
        let names: Vec<String> = matching.map(|r| r.name_any()).collect();
        (names.len() == 1).then(|| names.concat())
    }

    fn node(&self, name: &str) -> Option<&NodeFacts> {
        self.world
            .observed
            .topology
            .nodes
            .iter()
            .find(|n| n.name == name)
    }

    fn is_single_instance(&self) -> bool {
        let placement = &self.world.observed.store.spec.placement;
        placement.iter().map(|p| p.instances).sum::<i32>() < 2
    }

    /// Returns the data categories under which an instance may be permitted. One permitted category
    /// is enough.
    fn data_categories(&self, instance: &str) -> &'static [Data] {
        if self.leader.as_deref() == Some(instance) {
            &[Data::Primary]
        } else if self.is_single_instance() {
            &[Data::Primary, Data::Standby]
        } else {
            &[Data::Standby]
        }
    }

    fn is_permitted_on(&self, node: &NodeFacts, categories: &[Data]) -> bool {
        let region = self.region(node);
        region.is_some_and(|r| categories.iter().any(|data| self.permits(*data, &r)))
    }

    /// Returns whether the node still matches the pod's node affinity, ignoring the verified region
    /// label.
    fn still_matches_affinity(&self, instance: &str, node: &NodeFacts) -> bool {
        let pod = self
            .world
            .observed
            .workload
            .pods
            .iter()
            .find(|p| p.name_any() == instance);
        let affinity = pod.and_then(|p| p.spec.as_ref()?.affinity.as_ref());
        let affinity = serde_json::to_value(affinity).unwrap();
        let required = &affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let terms = required["nodeSelectorTerms"].as_array();
        terms.into_iter().flatten().any(|term| {
            let expressions = term["matchExpressions"].as_array().unwrap();
            let node_expressions = expressions
                .iter()
                .filter(|e| e["key"] != labels::NODE_REGION);
            node_expressions.clone().count() > 0
                && node_expressions.into_iter().all(|e| {
                    let value = node.labels.get(e["key"].as_str().unwrap());
                    value.is_some_and(|v| e["values"][0] == *v)
                })
        })
    }

    /// Returns the residency state of an instance, based on its node and the nodes that can reach
    /// its volume, or `None` if its location is unknown.
    fn residency_state(&self, instance: &str) -> Option<ResidencyState> {
        let node = self.node(&node_of(self.world, instance)?)?;
        let categories = self.data_categories(instance);
        self.region(node)?;
        if !self.is_permitted_on(node, categories) {
            let unchanged = self.still_matches_affinity(instance, node);
            return Some(if unchanged {
                ResidencyState::RuleChanged
            } else {
                ResidencyState::Moved
            });
        }
        let volume = self.world.observed.workload.volumes.get(instance);
        let Some(pinned) = volume.and_then(|v| v.affinity.as_ref()) else {
            return Some(ResidencyState::Compliant);
        };
        // In these tests, a volume is pinned to at most one node.
        let pinned = pinned.iter().flatten().flat_map(|r| &r.values);
        let nodes: Vec<&NodeFacts> = pinned.filter_map(|n| self.node(n)).collect();
        let is_forbidden =
            |n: &&NodeFacts| self.region(n).is_some() && !self.is_permitted_on(n, categories);
        Some(if !nodes.is_empty() && nodes.iter().all(is_forbidden) {
            ResidencyState::Moved
        } else {
            ResidencyState::Compliant
        })
    }
}

fn node_of(world: &World, instance: &str) -> Option<String> {
    let pod = world
        .observed
        .workload
        .pods
        .iter()
        .find(|p| p.name_any() == instance)?;
    pod.spec.as_ref()?.node_name.clone()
}

/// The parts of a plan that are relevant to residency.
struct PartialPlan {
    /// The steps that record the primary, enforce the policy, and create pods and PVCs.
    steps: Vec<Step>,
    primary: String,
    instances: Vec<InstanceStatus>,
    /// The names of the instances that are not surplus.
    placed: BTreeSet<String>,
    resident: ConditionDraft,
    available: ConditionDraft,
}

impl PartialPlan {
    /// Returns `None` if the operator leaves the store's instances untouched.
    fn compute(world: &World) -> Option<Self> {
        let ObservedState {
            workload,
            topology,
            residency,
            ..
        } = &world.observed;
        let (pods, pvcs) = (&workload.pods, &workload.pvcs);
        let (settings, now) = (settings(), world.now);
        let effective = EffectiveStore::unchanged(&world.observed.store);
        let spec = validate(&effective.store, &ValidationInput::new(&world.observed)).ok()?;
        let basis = PlanBasis::decide(&effective, spec, workload, topology, residency, now).ok()?;
        let (store, leader, violations) = (basis.store, basis.leader(), &basis.violations);
        let instances = collect_instances(store, pods, pvcs, &basis.placement.assignments);
        let mut steps: Vec<Step> = basis.record_primary.clone().into_iter().collect();
        violations.plan_fencing(store, workload, leader, now, &mut steps);
        violations.plan_pvc_annotations(store, pvcs, now, &mut steps);
        let lifecycle = basis.lifecycle_input(workload, topology, &settings, false);
        for instance in &instances {
            ensure_pvc_and_pod(&lifecycle, instance, &mut steps);
        }
        let removals = basis.removals(pods);
        let assessment =
            basis.assessment_input(&world.observed, &instances, &removals, &settings, now);
        Some(Self {
            steps,
            instances: assessment.instance_statuses(),
            placed: instances.iter().map(|i| i.name.clone()).collect(),
            resident: violations.resident_condition(store, &basis.validated),
            available: available::available_condition(store, pods, Some(leader.name)),
            primary: leader.name.to_owned(),
        })
    }

    fn describe_steps(&self) -> Vec<String> {
        self.steps
            .iter()
            .filter_map(describe_placement_step)
            .collect()
    }
}

/// Describes a step if it records the primary, reports a fencing, or creates a pod or PVC.
fn describe_placement_step(step: &Step) -> Option<String> {
    let reports_fencing =
        matches!(step, Step::EmitEvent { reason, .. } if *reason == reasons::FENCED);
    let creates_instance = matches!(step, Step::Create(ObjectKind::Pod | ObjectKind::Pvc, _));
    let records_primary = matches!(step, Step::RecordPrimary { .. });
    (reports_fencing || creates_instance || records_primary).then(|| step.to_string())
}

/// Asserts that the full plan agrees with the partial plan.
fn assert_matches_full_plan(world: &World, partial_plan: Option<&PartialPlan>) {
    let plan = world.plan();
    let mut full_steps: Vec<String> = plan
        .steps
        .iter()
        .filter_map(describe_placement_step)
        .collect();
    let mut partial_steps = partial_plan
        .map(PartialPlan::describe_steps)
        .unwrap_or_default();
    full_steps.sort();
    partial_steps.sort();
    assert_eq!(full_steps, partial_steps);
    if let Some(partial_plan) = partial_plan {
        assert_eq!(plan.draft.instances, partial_plan.instances);
        assert!(plan.draft.conditions.contains(&partial_plan.resident));
    }
}

/// Returns the nodes to which the scheduler could bind a pod.
fn schedulable_nodes<'a>(pod: &serde_json::Value, nodes: &'a [NodeFacts]) -> Vec<&'a NodeFacts> {
    let affinity = &pod["spec"]["affinity"]["nodeAffinity"];
    let required = &affinity["requiredDuringSchedulingIgnoredDuringExecution"];
    let terms = required["nodeSelectorTerms"].as_array().unwrap();
    assert!(!terms.is_empty(), "the pod can be scheduled on any node");
    let matches_affinity = |node: &&NodeFacts| {
        terms.iter().any(|term| {
            let expressions = term["matchExpressions"].as_array().unwrap();
            assert!(
                !expressions.is_empty(),
                "the pod can be scheduled on any node"
            );
            expressions.iter().all(|e| {
                let value = node.labels.get(e["key"].as_str().unwrap());
                if e["operator"] == "DoesNotExist" {
                    return value.is_none();
                }
                assert_eq!(e["operator"], "In");
                let listed = e["values"].as_array().unwrap();
                value.is_some_and(|v| listed.iter().any(|l| l == v))
            })
        })
    };
    nodes.iter().filter(matches_affinity).collect()
}

/// Asserts that no pod or PVC is created in a forbidden region, and that no new pod can be
/// scheduled outside its region.
fn check_placement(world: &World, partial_plan: &PartialPlan, coverage: &mut Coverage) {
    let oracle = Oracle::new(world);
    let mut created_pods = 0;
    for step in &partial_plan.steps {
        let Step::Create(object @ (ObjectKind::Pod | ObjectKind::Pvc), value) = step else {
            continue;
        };
        let region = value["metadata"]["labels"][labels::REGION]
            .as_str()
            .unwrap();
        let name = value["metadata"]["name"].as_str().unwrap();
        let data = if name == partial_plan.primary || oracle.is_single_instance() {
            Data::Primary
        } else {
            Data::Standby
        };
        assert!(oracle.permits(data, region), "{step}: {data} in {region}");
        coverage.created += 1;
        if *object == ObjectKind::Pod {
            created_pods += 1;
            for node in schedulable_nodes(value, &world.observed.topology.nodes) {
                assert_eq!(
                    oracle.region(node).as_deref(),
                    Some(region),
                    "{step}: {node:?}"
                );
            }
        }
    }
    let placement = &world.observed.store.spec.placement;
    let desired: i32 = placement.iter().map(|p| p.instances).sum();
    let existing = world.observed.workload.pods.len() + created_pods;
    coverage.withheld += u64::from(usize::try_from(desired).unwrap() > existing);
}

/// Asserts that violations are reported at once, and that exactly the moved instances are fenced
/// within the grace period.
fn check_enforcement(world: &mut World, partial_plan: &PartialPlan, coverage: &mut Coverage) {
    let oracle = Oracle::new(world);
    let names: Vec<String> = world
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    let pods_in_state = |state: ResidencyState| -> BTreeSet<String> {
        let pods_in_state = names
            .iter()
            .filter(|n| oracle.residency_state(n) == Some(state));
        pods_in_state.cloned().collect()
    };
    let (moved, tolerated) = (
        pods_in_state(ResidencyState::Moved),
        pods_in_state(ResidencyState::RuleChanged),
    );
    let compliant = pods_in_state(ResidencyState::Compliant);
    let fenced = |partial_plan: &PartialPlan| -> BTreeSet<String> {
        let fenced_names = partial_plan.steps.iter().filter_map(|s| match s {
            Step::EmitEvent {
                reason: reasons::FENCED,
                note,
                ..
            } => note.split(' ').next(),
            _ => None,
        });
        fenced_names.map(str::to_owned).collect()
    };
    let fenced_at_once = fenced(partial_plan);
    assert!(
        fenced_at_once.is_subset(&moved),
        "{fenced_at_once:?} {moved:?}"
    );
    if oracle.leader.is_none() || (moved.is_empty() && tolerated.is_empty()) {
        coverage.compliant += u64::from(!compliant.is_empty());
        return;
    }
    coverage.violating += u64::from(!moved.is_empty());
    coverage.tolerated += u64::from(!tolerated.is_empty());
    // The first reconciliation must already report the violations.
    let message = partial_plan.resident.message.clone();
    assert_eq!(partial_plan.resident.status, Some(false), "{message}");
    for name in moved.union(&tolerated) {
        assert!(message.contains(name), "{name} isn't in: {message}");
    }
    let leader = oracle.leader.clone();
    let (entries, drafts) = (
        partial_plan.instances.clone(),
        [partial_plan.resident.clone()],
    );
    let now = world.now;
    world.update_store(|s| {
        let generation = s.metadata.generation;
        let status = s.status.get_or_insert_default();
        status.conditions = conditions::merge(&status.conditions, &drafts, generation, now);
        for entry in entries {
            for current in status.instances.iter_mut().filter(|i| i.name == entry.name) {
                current.leaving = entry.leaving;
                current.may_be_primary = entry.may_be_primary;
            }
        }
    });
    world
        .observed
        .workload
        .pods
        .retain(|p| !fenced_at_once.contains(&p.name_any()));
    let steps = partial_plan.steps.iter();
    for step in steps.filter(|s| matches!(s, Step::AnnotateViolation { .. })) {
        world.execute(step);
    }
    world.now += QUORUM_EXIT_TIMEOUT + SignedDuration::from_millis(1);
    let after_grace = PartialPlan::compute(world).unwrap();
    coverage.non_trivial += 1;
    let mut fenced = fenced(&after_grace);
    fenced.extend(fenced_at_once);
    assert_eq!(fenced, moved, "{message}");
    // Once the primary is fenced, the next reconciliation must report the store as unavailable.
    if leader.is_some_and(|l| fenced.contains(&l)) {
        world
            .observed
            .workload
            .pods
            .retain(|p| !fenced.contains(&p.name_any()));
        let after_fencing = PartialPlan::compute(world).unwrap();
        coverage.non_trivial += 1;
        assert_eq!(
            after_fencing.available.status,
            Some(false),
            "{:?}",
            after_fencing.available
        );
    }
}

/// Asserts that an election based on the planned status promotes no instance where the policy
/// forbids a primary.
fn check_promotion(
    world: &World,
    partial_plan: &PartialPlan,
    rng: &mut StdRng,
    coverage: &mut Coverage,
) {
    let oracle = Oracle::new(world);
    let is_running = |name: &str| node_of(world, name).is_some();
    let has_permitted_placement = |i: &InstanceStatus| {
        let region = i.region.as_ref();
        i.leaving != Some(true)
            && region.is_some_and(|r| oracle.permits(Data::Primary, r))
            && oracle.residency_state(&i.name) != Some(ResidencyState::RuleChanged)
    };
    // A surplus instance is about to be removed, so it cannot replace the others as the primary.
    let mut placed = partial_plan
        .instances
        .iter()
        .filter(|i| partial_plan.placed.contains(&i.name));
    let any_permitted = placed.any(has_permitted_placement);
    // Eligibility stays as it was if the node's location is unknown, or if no instance's region
    // permits a primary any longer.
    let is_permitted = |name: &str| {
        let node = node_of(world, name).and_then(|n| oracle.node(&n).cloned());
        let Some(node) = node.filter(|n| oracle.region(n).is_some()) else {
            return true;
        };
        oracle.is_permitted_on(&node, &[Data::Primary])
            || (!any_permitted && oracle.residency_state(name) != Some(ResidencyState::Moved))
    };
    let entries = partial_plan.instances.iter();
    let voters: Vec<&InstanceStatus> = entries.filter(|i| i.leaving != Some(true)).collect();
    let eligible = voters.iter().filter(|i| i.may_be_primary == Some(true));
    let eligible: BTreeSet<String> = eligible.map(|i| i.name.clone()).collect();
    for name in eligible.iter().filter(|n| is_running(n)) {
        assert!(is_permitted(name), "{name} may be primary");
    }
    let primary = &partial_plan.primary;
    let members: BTreeSet<String> = voters
        .iter()
        .map(|i| &i.name)
        .chain([primary])
        .cloned()
        .collect();
    let alive = members.iter().filter(|n| *n != primary && is_running(n));
    let alive: BTreeSet<String> = alive.cloned().collect();
    // Run the election only if a majority is alive and includes an ineligible instance.
    if alive.len() * 2 <= members.len() || alive.is_subset(&eligible) {
        return;
    }
    coverage.elections += 1;
    let winners = election::run_election(primary, &members, &alive, &eligible, rng);
    for name in &winners {
        assert!(
            is_permitted(name),
            "{name} was promoted in a forbidden region, among {alive:?}"
        );
    }
    assert_eq!(
        winners.len(),
        usize::from(!alive.is_disjoint(&eligible)),
        "{alive:?} {eligible:?}"
    );
    coverage.promoted += winners.len() as u64;
    coverage.no_candidate += u64::from(winners.is_empty());
}

/// Generates and checks the case with this seed.
fn run_case(scenarios: &[World], seed: u64, trace: bool) -> Coverage {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = mutations::pick_scenario(scenarios, &mut rng).clone();
    for _ in 0..rng.random_range(1..=4) {
        let description = mutations::mutate(&mut world, &mut rng);
        if trace {
            println!("{description}");
        }
    }
    let mut coverage = Coverage {
        cases: 1,
        ..Coverage::default()
    };
    let partial_plan = PartialPlan::compute(&world);
    if seed.is_multiple_of(100) {
        assert_matches_full_plan(&world, partial_plan.as_ref());
    }
    let Some(partial_plan) = partial_plan else {
        // A policy is missing, or there is no location for the first primary, so the store is left
        // untouched.
        coverage.withheld += 1;
        coverage.non_trivial += 1;
        return coverage;
    };
    assert!(
        Oracle::new(&world).has_policies(),
        "planned steps without a policy"
    );
    if trace {
        println!(
            "{:#?}\n{:#?}\n{:?}",
            partial_plan.describe_steps(),
            partial_plan.instances,
            partial_plan.resident
        );
    }
    check_placement(&world, &partial_plan, &mut coverage);
    check_promotion(&world, &partial_plan, &mut rng, &mut coverage);
    check_enforcement(&mut world, &partial_plan, &mut coverage);
    coverage.non_trivial += u64::from(
        coverage.created + coverage.withheld + coverage.violating + coverage.elections > 0,
    );
    coverage
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn residency_invariants_hold_in_random_states() {
    let scenarios = mutations::scenarios();
    if let Some(seed) = env_number("DOMICILE_SEED") {
        println!("{:?}", run_case(&scenarios, seed, true));
        return;
    }
    run_cases(
        env_number("DOMICILE_CASES").unwrap_or(DEFAULT_STATES),
        &scenarios,
    );
}

#[test]
#[ignore = "make soak: a hundred thousand states"]
fn residency_invariants_hold_in_a_hundred_thousand_states() {
    run_cases(SOAK_STATES, &mutations::scenarios());
}

/// Runs cases in parallel until `target` non-trivial states have been checked.
fn run_cases(target: u64, scenarios: &[World]) {
    let next_seed = std::sync::atomic::AtomicU64::new(0);
    let total = std::sync::Mutex::new(Coverage::default());
    let started = std::time::Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let mut batch = Coverage::default();
                    for _ in 0..100 {
                        let seed = next_seed.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                        let result = std::panic::catch_unwind(|| run_case(scenarios, seed, false));
                        batch.add(
                            &result.unwrap_or_else(|_| panic!("replay with DOMICILE_SEED={seed}")),
                        );
                    }
                    let mut total = total.lock().unwrap();
                    total.add(&batch);
                    if total.non_trivial >= target {
                        return;
                    }
                }
            });
        }
    });
    let total = total.into_inner().unwrap();
    println!("{total:?} in {:.1} s", started.elapsed().as_secs_f64());
    assert!(total.non_trivial >= target);
    // Every kind of situation must have occurred often enough.
    for (label, count) in [
        ("created", total.created),
        ("withheld", total.withheld),
        ("violating", total.violating),
        ("tolerated", total.tolerated),
        ("compliant", total.compliant),
        ("elections", total.elections),
        ("promoted", total.promoted),
        ("no candidate", total.no_candidate),
    ] {
        assert!(
            count >= target / 200,
            "{label}: only {count} of {}",
            total.cases
        );
    }
}
