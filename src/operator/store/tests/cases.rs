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
mod spoil;

use std::collections::BTreeSet;

use jiff::SignedDuration;
use kube::ResourceExt;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::super::assess::{Situation, available};
use super::super::lifecycle::populate;
use super::super::outside_copies::GRACE;
use super::super::plan::decide;
use super::super::primary::{self, Leader};
use super::super::retirement::Departures;
use super::super::step::{Object, Step};
use super::world::{World, settings};
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::residency_policy::Data;
use domicile_rules::residency::NodeFacts;

/// The minimum number of non-trivial states in a regular run.
const CASES: u64 = 20_000;
/// The minimum number of non-trivial states in a soak run.
const MANY_CASES: u64 = 100_000;

/// Counts the situations that the random cases have covered.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    /// All generated cases.
    cases: u64,
    /// States in which an object was created or withheld, a violation was found, or an election had
    /// an ineligible voter. The follow-up states after the grace period and after fencing the
    /// primary also count.
    at_stake: u64,
    /// Pods and PVCs that were created.
    made: u64,
    /// Cases in which the policy or the nodes prevented the creation of an instance.
    withheld: u64,
    /// Cases with a pod that had moved to a forbidden location and had to be fenced.
    outside: u64,
    /// Cases with a pod that a rule change forbade in place, and that kept running.
    forbidden: u64,
    /// Cases with compliant pods that had to keep running, and no violation to enforce.
    inside: u64,
    /// Elections with a voter that may not be the primary in its location.
    elections: u64,
    /// Elections that promoted an instance.
    promoted: u64,
    /// Elections without an eligible candidate.
    down: u64,
}

impl Count {
    fn add(&mut self, o: &Self) {
        for (mine, other) in [
            (&mut self.cases, o.cases),
            (&mut self.at_stake, o.at_stake),
            (&mut self.made, o.made),
            (&mut self.withheld, o.withheld),
            (&mut self.outside, o.outside),
            (&mut self.forbidden, o.forbidden),
            (&mut self.inside, o.inside),
            (&mut self.elections, o.elections),
            (&mut self.promoted, o.promoted),
            (&mut self.down, o.down),
        ] {
            *mine += other;
        }
    }
}

/// The residency state of an instance whose location is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stand {
    /// The instance is in a permitted region.
    Inside,
    /// The instance's node has been relabeled into a forbidden region, or its volume is in one.
    Elsewhere,
    /// The instance has not moved, but a rule change forbids its location.
    Forbidden,
}

/// An independent implementation of the residency rules, which provides the expected results.
struct Truth<'a> {
    world: &'a World,
    leader: Option<String>,
}

impl<'a> Truth<'a> {
    fn of(world: &'a World) -> Self {
        let leader = primary::of(&world.seen.store).map(|l| l.name.to_owned());
        Self { world, leader }
    }

    /// Returns whether all policies that apply to the store exist.
    fn judged(&self) -> bool {
        let named = self.world.seen.namespace_labels.get(labels::RESIDENCY);
        self.world.seen.policy.is_some() && (named.is_none() || self.world.seen.ceiling.is_some())
    }

    fn permits(&self, data: Data, region: &str) -> bool {
        let listed = |policy: &domicile_api::ResidencyPolicy| {
            let permits = policy.spec.permits.iter().filter(|p| p.data == data);
            permits.flat_map(|p| &p.regions).any(|r| r == region)
        };
        let policy = self.world.seen.policy.as_deref();
        policy.is_some_and(listed) && self.world.seen.ceiling.as_deref().is_none_or(listed)
    }

    /// Returns the Region that matches this node, if exactly one does.
    fn region(&self, node: &NodeFacts) -> Option<String> {
        let claims = self.world.seen.regions.iter().filter(|region| {
            let wanted = &region.spec.nodes;
            let provider = wanted.provider_id_prefix.as_deref();
            wanted
                .labels
                .iter()
                .all(|(k, v)| node.labels.get(k) == Some(v))
                && provider.is_none_or(|p| {
                    node.provider_id
                        .as_deref()
                        .is_some_and(|id| id.starts_with(p))
                })
        });
        let names: Vec<String> = claims.map(|r| r.name_any()).collect();
        (names.len() == 1).then(|| names.concat())
    }

    fn node(&self, name: &str) -> Option<&NodeFacts> {
        self.world.seen.nodes.iter().find(|n| n.name == name)
    }

    fn alone(&self) -> bool {
        let placement = &self.world.seen.store.spec.placement;
        placement.iter().map(|p| p.instances).sum::<i32>() < 2
    }

    /// Returns the data categories under which an instance may be permitted. One permitted category
    /// is enough.
    fn kinds(&self, instance: &str) -> &'static [Data] {
        if self.leader.as_deref() == Some(instance) {
            &[Data::Primary]
        } else if self.alone() {
            &[Data::Primary, Data::Standby]
        } else {
            &[Data::Standby]
        }
    }

    fn may_be_on(&self, node: &NodeFacts, kinds: &[Data]) -> bool {
        let region = self.region(node);
        region.is_some_and(|r| kinds.iter().any(|data| self.permits(*data, &r)))
    }

    /// Returns whether the node still matches the pod's node affinity, ignoring the verified region
    /// label.
    fn shows_the_same(&self, instance: &str, node: &NodeFacts) -> bool {
        let pod = self
            .world
            .seen
            .pods
            .iter()
            .find(|p| p.name_any() == instance);
        let affinity = pod.and_then(|p| p.spec.as_ref()?.affinity.as_ref());
        let affinity = serde_json::to_value(affinity).unwrap();
        let required = &affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let terms = required["nodeSelectorTerms"].as_array();
        terms.into_iter().flatten().any(|term| {
            let all = term["matchExpressions"].as_array().unwrap();
            let shown = all.iter().filter(|e| e["key"] != labels::NODE_REGION);
            shown.clone().count() > 0
                && shown.into_iter().all(|e| {
                    let value = node.labels.get(e["key"].as_str().unwrap());
                    value.is_some_and(|v| e["values"][0] == *v)
                })
        })
    }

    /// Returns the residency state of an instance, based on its node and the nodes that can reach
    /// its volume, or `None` if its location is unknown.
    fn stands(&self, instance: &str) -> Option<Stand> {
        let node = self.node(&bound_to(self.world, instance)?)?;
        let kinds = self.kinds(instance);
        self.region(node)?;
        if !self.may_be_on(node, kinds) {
            let same = self.shows_the_same(instance, node);
            return Some(if same {
                Stand::Forbidden
            } else {
                Stand::Elsewhere
            });
        }
        let volume = self.world.seen.volumes.get(instance);
        let Some(only) = volume.and_then(|v| v.affinity.as_ref()) else {
            return Some(Stand::Inside);
        };
        // In these tests, a volume is pinned to at most one node.
        let only = only.iter().flatten().flat_map(|r| &r.values);
        let nodes: Vec<&NodeFacts> = only.filter_map(|n| self.node(n)).collect();
        let outside = |n: &&NodeFacts| self.region(n).is_some() && !self.may_be_on(n, kinds);
        Some(if !nodes.is_empty() && nodes.iter().all(outside) {
            Stand::Elsewhere
        } else {
            Stand::Inside
        })
    }
}

fn bound_to(world: &World, instance: &str) -> Option<String> {
    let pod = world.seen.pods.iter().find(|p| p.name_any() == instance)?;
    pod.spec.as_ref()?.node_name.clone()
}

/// The parts of a plan that are relevant to residency.
struct Decision {
    /// The steps that record the primary, enforce the policy, and create pods and PVCs.
    steps: Vec<Step>,
    primary: String,
    instances: Vec<InstanceStatus>,
    resident: ConditionDraft,
    available: ConditionDraft,
}

impl Decision {
    /// Returns `None` if the operator leaves the store's instances untouched.
    fn of(world: &World) -> Option<Self> {
        let observed = &world.seen;
        let decided = decide(observed, world.now).ok()?;
        let leader = Leader {
            name: &decided.primary,
            term: decided.term,
        };
        let lawful = &decided.lawful;
        let mut steps: Vec<Step> = decided.first.clone().into_iter().collect();
        decided
            .outside
            .stop(observed, leader, world.now, &mut steps);
        decided.outside.mark(observed, world.now, &mut steps);
        for instance in &decided.instances {
            populate(observed, lawful, instance, leader, &settings(), &mut steps);
        }
        let instances = &decided.instances;
        let departures = Departures::of(
            observed,
            lawful,
            &decided.placement,
            instances,
            &decided.outside,
            leader,
        );
        Some(Self {
            steps,
            instances: Situation {
                observed,
                lawful,
                placement: &decided.placement,
                instances,
                outside: &decided.outside,
                departures: &departures,
                leader,
                settings: &settings(),
                now: world.now,
            }
            .entries(),
            resident: decided.outside.verdict(observed, lawful),
            available: available::available(observed, Some(leader.name)),
            primary: decided.primary,
        })
    }

    fn words(&self) -> Vec<String> {
        self.steps.iter().filter_map(telling).collect()
    }
}

/// Describes a step if it records the primary, reports a fencing, or creates a pod or PVC.
fn telling(step: &Step) -> Option<String> {
    let told = matches!(step, Step::Tell { reason, .. } if *reason == reasons::FENCED);
    let made = matches!(step, Step::Create(Object::Pod | Object::Claim, _));
    let named = matches!(step, Step::RecordPrimary { .. });
    (told || made || named).then(|| step.to_string())
}

/// Asserts that the full plan agrees with the partial plan.
fn same(world: &World, decision: Option<&Decision>) {
    let plan = world.plan();
    let mut whole: Vec<String> = plan.steps.iter().filter_map(telling).collect();
    let mut part = decision.map(Decision::words).unwrap_or_default();
    whole.sort();
    part.sort();
    assert_eq!(whole, part);
    if let Some(decision) = decision {
        assert_eq!(plan.draft.instances, decision.instances);
        assert!(plan.draft.verdicts.contains(&decision.resident));
    }
}

/// Returns the nodes to which the scheduler could bind a pod.
fn attracted<'a>(pod: &serde_json::Value, nodes: &'a [NodeFacts]) -> Vec<&'a NodeFacts> {
    let affinity = &pod["spec"]["affinity"]["nodeAffinity"];
    let required = &affinity["requiredDuringSchedulingIgnoredDuringExecution"];
    let terms = required["nodeSelectorTerms"].as_array().unwrap();
    assert!(!terms.is_empty(), "the pod can be scheduled on any node");
    let meets = |node: &&NodeFacts| {
        terms.iter().any(|term| {
            let all = term["matchExpressions"].as_array().unwrap();
            assert!(!all.is_empty(), "the pod can be scheduled on any node");
            all.iter().all(|e| {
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
    nodes.iter().filter(meets).collect()
}

/// Asserts that no pod or PVC is created in a forbidden region, and that no new pod can be
/// scheduled outside its region.
fn placed(world: &World, decision: &Decision, count: &mut Count) {
    let truth = Truth::of(world);
    let mut made = 0;
    for step in &decision.steps {
        let Step::Create(object @ (Object::Pod | Object::Claim), value) = step else {
            continue;
        };
        let region = value["metadata"]["labels"][labels::REGION]
            .as_str()
            .unwrap();
        let name = value["metadata"]["name"].as_str().unwrap();
        let data = if name == decision.primary || truth.alone() {
            Data::Primary
        } else {
            Data::Standby
        };
        assert!(truth.permits(data, region), "{step}: {data} in {region}");
        count.made += 1;
        if *object == Object::Pod {
            made += 1;
            for node in attracted(value, &world.seen.nodes) {
                assert_eq!(
                    truth.region(node).as_deref(),
                    Some(region),
                    "{step}: {node:?}"
                );
            }
        }
    }
    let placement = &world.seen.store.spec.placement;
    let wanted: i32 = placement.iter().map(|p| p.instances).sum();
    let there = world.seen.pods.len() + made;
    count.withheld += u64::from(usize::try_from(wanted).unwrap() > there);
}

/// Asserts that violations are reported at once, and that exactly the moved instances are fenced
/// within the grace period.
fn kept(world: &mut World, decision: &Decision, count: &mut Count) {
    let truth = Truth::of(world);
    let names: Vec<String> = world.seen.pods.iter().map(ResourceExt::name_any).collect();
    let those = |wanted: Stand| -> BTreeSet<String> {
        let those = names.iter().filter(|n| truth.stands(n) == Some(wanted));
        those.cloned().collect()
    };
    let (outside, forbidden) = (those(Stand::Elsewhere), those(Stand::Forbidden));
    let inside = those(Stand::Inside);
    let stopped = |decision: &Decision| -> BTreeSet<String> {
        let told = decision.steps.iter().filter_map(|s| match s {
            Step::Tell {
                reason: reasons::FENCED,
                note,
                ..
            } => note.split(' ').next(),
            _ => None,
        });
        told.map(str::to_owned).collect()
    };
    let at_once = stopped(decision);
    assert!(at_once.is_subset(&outside), "{at_once:?} {outside:?}");
    if truth.leader.is_none() || (outside.is_empty() && forbidden.is_empty()) {
        count.inside += u64::from(!inside.is_empty());
        return;
    }
    count.outside += u64::from(!outside.is_empty());
    count.forbidden += u64::from(!forbidden.is_empty());
    // The first reconciliation must already report the violations.
    let message = decision.resident.message.clone();
    assert_eq!(decision.resident.status, Some(false), "{message}");
    for name in outside.union(&forbidden) {
        assert!(message.contains(name), "{name} isn't in: {message}");
    }
    let leader = truth.leader.clone();
    let (entries, verdicts) = (decision.instances.clone(), [decision.resident.clone()]);
    let now = world.now;
    world.store(|s| {
        let generation = s.metadata.generation;
        let status = s.status.get_or_insert_default();
        status.conditions = conditions::merge(&status.conditions, &verdicts, generation, now);
        for entry in entries {
            for mine in status.instances.iter_mut().filter(|i| i.name == entry.name) {
                mine.leaving = entry.leaving;
                mine.may_be_primary = entry.may_be_primary;
            }
        }
    });
    world.seen.pods.retain(|p| !at_once.contains(&p.name_any()));
    let marks = decision.steps.iter();
    for mark in marks.filter(|s| matches!(s, Step::MarkClaim { .. })) {
        world.execute(mark);
    }
    world.now += GRACE + SignedDuration::from_millis(1);
    let late = Decision::of(world).unwrap();
    count.at_stake += 1;
    let mut stopped = stopped(&late);
    stopped.extend(at_once);
    assert_eq!(stopped, outside, "{message}");
    // Once the primary is fenced, the next reconciliation must report the store as unavailable.
    if leader.is_some_and(|l| stopped.contains(&l)) {
        world.seen.pods.retain(|p| !stopped.contains(&p.name_any()));
        let down = Decision::of(world).unwrap();
        count.at_stake += 1;
        assert_eq!(down.available.status, Some(false), "{:?}", down.available);
    }
}

/// Asserts that an election based on the planned status promotes no instance where the policy
/// forbids a primary.
fn promoted(world: &World, decision: &Decision, rng: &mut StdRng, count: &mut Count) {
    let truth = Truth::of(world);
    let runs = |name: &str| bound_to(world, name).is_some();
    let placed = |i: &InstanceStatus| {
        let region = i.region.as_ref();
        i.leaving != Some(true)
            && region.is_some_and(|r| truth.permits(Data::Primary, r))
            && truth.stands(&i.name) != Some(Stand::Forbidden)
    };
    let somewhere = decision.instances.iter().any(placed);
    // Eligibility stays as it was if the node's location is unknown, or if no instance's region
    // permits a primary any longer.
    let lawful = |name: &str| {
        let node = bound_to(world, name).and_then(|n| truth.node(&n).cloned());
        let Some(node) = node.filter(|n| truth.region(n).is_some()) else {
            return true;
        };
        truth.may_be_on(&node, &[Data::Primary])
            || (!somewhere && truth.stands(name) != Some(Stand::Elsewhere))
    };
    let entries = decision.instances.iter();
    let voters: Vec<&InstanceStatus> = entries.filter(|i| i.leaving != Some(true)).collect();
    let may = voters.iter().filter(|i| i.may_be_primary == Some(true));
    let may: BTreeSet<String> = may.map(|i| i.name.clone()).collect();
    for name in may.iter().filter(|n| runs(n)) {
        assert!(lawful(name), "{name} may be primary");
    }
    let primary = &decision.primary;
    let all: BTreeSet<String> = voters
        .iter()
        .map(|i| &i.name)
        .chain([primary])
        .cloned()
        .collect();
    let up = all.iter().filter(|n| *n != primary && runs(n));
    let up: BTreeSet<String> = up.cloned().collect();
    // Run the election only if a majority is alive and includes an ineligible instance.
    if up.len() * 2 <= all.len() || up.is_subset(&may) {
        return;
    }
    count.elections += 1;
    let won = election::hold(primary, &all, &up, &may, rng);
    for name in &won {
        assert!(lawful(name), "{name} was promoted in a forbidden region, among {up:?}");
    }
    assert_eq!(
        won.len(),
        usize::from(!up.is_disjoint(&may)),
        "{up:?} {may:?}"
    );
    count.promoted += won.len() as u64;
    count.down += u64::from(won.is_empty());
}

/// Generates and checks the case with this seed.
fn case(scenes: &[World], seed: u64, trace: bool) -> Count {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = spoil::scene(scenes, &mut rng).clone();
    for _ in 0..rng.random_range(1..=4) {
        let did = spoil::spoil(&mut world, &mut rng);
        if trace {
            println!("{did}");
        }
    }
    let mut count = Count {
        cases: 1,
        ..Count::default()
    };
    let decision = Decision::of(&world);
    if seed.is_multiple_of(100) {
        same(&world, decision.as_ref());
    }
    let Some(decision) = decision else {
        // A policy is missing, or there is no location for the first primary, so the store is left
        // untouched.
        count.withheld += 1;
        count.at_stake += 1;
        return count;
    };
    assert!(Truth::of(&world).judged(), "planned steps without a policy");
    if trace {
        println!(
            "{:#?}\n{:#?}\n{:?}",
            decision.words(),
            decision.instances,
            decision.resident
        );
    }
    placed(&world, &decision, &mut count);
    promoted(&world, &decision, &mut rng, &mut count);
    kept(&mut world, &decision, &mut count);
    count.at_stake += u64::from(count.made + count.withheld + count.outside + count.elections > 0);
    count
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn nothing_is_placed_kept_or_promoted_outside() {
    let scenes = spoil::scenes();
    if let Some(seed) = number("DOMICILE_SEED") {
        println!("{:?}", case(&scenes, seed, true));
        return;
    }
    hold(number("DOMICILE_CASES").unwrap_or(CASES), &scenes);
}

#[test]
#[ignore = "make soak: a hundred thousand states"]
fn nothing_is_outside_in_a_hundred_thousand_states() {
    hold(MANY_CASES, &spoil::scenes());
}

/// Runs cases in parallel until `target` non-trivial states have been checked.
fn hold(wanted: u64, scenes: &[World]) {
    let next = std::sync::atomic::AtomicU64::new(0);
    let total = std::sync::Mutex::new(Count::default());
    let begin = std::time::Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let mut some = Count::default();
                    for _ in 0..100 {
                        let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                        let tried = std::panic::catch_unwind(|| case(scenes, seed, false));
                        some.add(
                            &tried.unwrap_or_else(|_| panic!("replay with DOMICILE_SEED={seed}")),
                        );
                    }
                    let mut total = total.lock().unwrap();
                    total.add(&some);
                    if total.at_stake >= wanted {
                        return;
                    }
                }
            });
        }
    });
    let total = total.into_inner().unwrap();
    println!("{total:?} in {:.1} s", begin.elapsed().as_secs_f64());
    assert!(total.at_stake >= wanted);
    // Every kind of situation must have occurred often enough.
    for (what, number) in [
        ("created", total.made),
        ("withheld", total.withheld),
        ("violating", total.outside),
        ("tolerated", total.forbidden),
        ("compliant", total.inside),
        ("elections", total.elections),
        ("promoted", total.promoted),
        ("no candidate", total.down),
    ] {
        assert!(
            number >= wanted / 200,
            "{what}: only {number} of {}",
            total.cases
        );
    }
}
