//! Explores every interleaving of three operators that run the real protocol for one key name, with
//! a bounded number of faults. Each transaction and each write of a Secret is one step.
//!
//! Partitions are unlimited: a cluster can take no step for any time, and each round can find the
//! other clusters disconnected.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::rc::Rc;

use super::super::registry::KeyRegistry;
use super::super::round::PROPOSAL_TIMEOUT;
use super::super::{Cipher, KeyId, KeyStatus, Keys, Role, RoundInput, SecretKind};
use super::{CLUSTERS, SymbolicCipher, TOMORROW, key, start_time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Every operator tries to create the key, at any time.
    Create(&'static str),
    /// One cluster has the key already, and the others try to create it.
    Grow,
    /// One cluster has the key, and any operator destroys it while it is replicated.
    Destroy,
    /// One cluster has the key, and any clusters leave while it is replicated.
    Leave,
}

/// A bug that is seeded by changing the input or the result of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    IgnoreUnreportedClusters,
    IgnoreDisconnectedClusters,
    MountProposals,
    UnstageBeforeMounting,
    OmitUnconfirmedKeys,
    KeepOneTimeKey,
    KeepDestroyedKeys,
    LeaveWithoutRelease,
    DropEnvelopes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    TwoValues,
    MountedKeyRemoved,
    LastCopyDeleted,
    UsedWithOneCopy,
    DestroyedKeyKept,
    DestroyedKeyRecoverable,
    NoConvergence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Fault {
    /// Loses the one-time key and the pending writes, as does a commit with an unknown outcome.
    Crash,
    /// Loses the Secrets as well.
    Rebuild,
    Timeout,
    Reset,
    /// Marks the version to which a later `Action::RollBack` returns.
    ReplicationStops,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    /// A transaction. With `acts`, the operator creates, destroys or leaves, as the scenario says.
    Round {
        cluster: usize,
        acts: bool,
        alone: bool,
    },
    Write(usize),
    Inject(Fault, usize),
    RollBack,
}

#[derive(Clone, Default, Hash)]
struct Cluster {
    mounted: Keys,
    staged: Keys,
    pending_writes: VecDeque<(SecretKind, Keys)>,
    one_time_key: Option<String>,
    /// The fingerprints that `one_time_key` decrypts from any version of the record.
    decryptable: BTreeSet<String>,
    is_leaving: bool,
}

#[derive(Clone, Default, Hash)]
struct World {
    registry: Rc<KeyRegistry>,
    stale_registry: Option<Rc<KeyRegistry>>,
    clusters: [Rc<Cluster>; 3],
    faults: Vec<Fault>,
    created_keys: usize,
    /// Every key that was ever mounted.
    used: BTreeSet<KeyId>,
    was_destroyed: bool,
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl World {
    fn digest(&self) -> u64 {
        hash(self)
    }

    /// Returns the same digest for states that differ only by a permutation of the clusters. Neither
    /// the protocol nor the invariants depend on a cluster's name.
    fn symmetric_digest(&self) -> u64 {
        let Self {
            registry,
            stale_registry,
            clusters,
            faults,
            created_keys,
            used,
            was_destroyed,
        } = self;
        let versions = [Some(&**registry), stale_registry.as_deref()];
        let shared = versions.map(|version| {
            let KeyRegistry {
                active,
                proposals,
                tombstones,
                public_keys,
                accepted_loss,
                clusters: _,
            } = version?;
            Some((active, proposals, tombstones, public_keys, accepted_loss))
        });
        let mut per_cluster = [0_usize, 1, 2].map(|n| {
            let holdings = versions.map(|version| version?.clusters.get(CLUSTERS[n]));
            hash((&clusters[n], holdings))
        });
        per_cluster.sort_unstable();
        hash((
            shared,
            per_cluster,
            faults,
            created_keys,
            used,
            was_destroyed,
        ))
    }

    fn had(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    fn lost_history(&self) -> bool {
        self.had(Fault::Reset) || self.had(Fault::ReplicationStops)
    }

    fn copies(&self, key: &KeyId) -> usize {
        self.clusters
            .iter()
            .filter(|c| c.mounted.contains_key(key) || c.staged.contains_key(key))
            .count()
    }

    fn status(&self, cluster: usize) -> KeyStatus {
        KeyStatus {
            registry: (*self.registry).clone(),
            local: CLUSTERS[cluster].into(),
            members: CLUSTERS.map(String::from).into(),
            connected: CLUSTERS.map(String::from).into(),
        }
    }

    /// Reuses the names of one-time keys that nothing refers to, which keeps the states finite.
    fn cipher(&self, cluster: usize) -> SymbolicCipher {
        let registries = self.stale_registry.iter().chain([&self.registry]);
        let requests =
            registries.filter_map(|r| r.clusters.get(CLUSTERS[cluster])?.request.as_ref());
        let taken: Vec<&String> = requests
            .map(|r| &r.recipient)
            .chain(&self.clusters[cluster].one_time_key)
            .collect();
        let mut names = (0..=taken.len()).map(|n| n.to_string());
        SymbolicCipher {
            next_key: names.find(|name| !taken.contains(&name)).unwrap(),
        }
    }
}

fn require(holds: bool, violation: Violation) -> Result<(), Violation> {
    holds.then_some(()).ok_or(violation)
}

struct Model {
    scenario: Scenario,
    max_faults: usize,
    mutation: Option<Mutation>,
}

impl Model {
    fn key_name(&self) -> &'static str {
        match self.scenario {
            Scenario::Create(name) => name,
            _ => "hash",
        }
    }

    fn actions(&self, world: &World) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut faults = vec![(Fault::Reset, 0)];
        for (cluster, state) in world.clusters.iter().enumerate() {
            faults.extend([(Fault::Crash, cluster), (Fault::Rebuild, cluster)]);
            if !state.pending_writes.is_empty() {
                actions.push(Action::Write(cluster));
                continue;
            }
            let rounds = |alone| {
                [false, true].map(|acts| Action::Round {
                    cluster,
                    acts,
                    alone,
                })
            };
            actions.extend(rounds(false));
            // A round uses presence only to drop proposals that have timed out.
            if world.had(Fault::Timeout)
                || self.mutation == Some(Mutation::IgnoreDisconnectedClusters)
            {
                actions.extend(rounds(true));
            }
        }
        if !world.registry.proposals.is_empty() {
            faults.push((Fault::Timeout, 0));
        }
        match world.stale_registry {
            Some(_) => actions.push(Action::RollBack),
            None => faults.push((Fault::ReplicationStops, 0)),
        }
        // A key's day matters only after a timeout, so `Create("hash")` covers the other executions.
        let is_last_fault = world.faults.len() + 1 == self.max_faults;
        if self.key_name() == TOMORROW && is_last_fault && !world.had(Fault::Timeout) {
            faults.retain(|(fault, _)| *fault == Fault::Timeout);
        }
        if world.faults.len() < self.max_faults {
            actions.extend(
                faults
                    .into_iter()
                    .map(|(fault, cluster)| Action::Inject(fault, cluster)),
            );
        }
        actions
    }

    fn apply(&self, world: &mut World, action: Action) -> Result<(), Violation> {
        match action {
            Action::Round {
                cluster,
                acts,
                alone,
            } => self.run_round(world, cluster, acts, alone)?,
            Action::Write(cluster) => self.write_secret(world, cluster)?,
            Action::RollBack => world.registry = world.stale_registry.take().unwrap(),
            Action::Inject(fault, cluster) => {
                world.faults.push(fault);
                world.faults.sort();
                let cluster = &mut world.clusters[cluster];
                match fault {
                    Fault::Crash => {
                        let (mounted, staged) = (cluster.mounted.clone(), cluster.staged.clone());
                        *cluster = Rc::new(Cluster {
                            mounted,
                            staged,
                            ..Cluster::default()
                        });
                    }
                    Fault::Rebuild => *cluster = Rc::default(),
                    Fault::Reset => (world.registry, world.stale_registry) = Default::default(),
                    Fault::ReplicationStops => world.stale_registry = Some(world.registry.clone()),
                    Fault::Timeout => {}
                }
            }
        }
        Ok(())
    }

    fn run_round(
        &self,
        world: &mut World,
        index: usize,
        acts: bool,
        alone: bool,
    ) -> Result<(), Violation> {
        let (mut status, cipher) = (world.status(index), world.cipher(index));
        if alone {
            status.connected.retain(|name| name == CLUSTERS[index]);
        }
        let timeouts = world.faults.iter().filter(|f| **f == Fault::Timeout);
        let cluster = Rc::make_mut(&mut world.clusters[index]);
        let mut input = RoundInput {
            mounted: cluster.mounted.clone(),
            staged: cluster.staged.clone(),
            now: timeouts.fold(start_time(), |now, _| now + PROPOSAL_TIMEOUT),
            ..RoundInput::default()
        };
        match self.scenario {
            _ if !acts => {}
            Scenario::Create(_) | Scenario::Grow => {
                input.create = key(self.key_name(), &world.created_keys.to_string());
            }
            Scenario::Destroy => input.destroy = [self.key_name().into()].into(),
            Scenario::Leave => cluster.is_leaving = true,
        }
        input.role = if cluster.is_leaving {
            Role::Leaving
        } else {
            Role::Participant
        };
        match self.mutation {
            Some(Mutation::IgnoreUnreportedClusters) => {
                status.members.retain(|name| {
                    *name == status.local || status.registry.clusters.contains_key(name)
                });
            }
            Some(Mutation::IgnoreDisconnectedClusters) => status.members = status.connected.clone(),
            _ => {}
        }

        let mut outcome = status.run_round(&input, cluster.one_time_key.as_ref(), &cipher);

        let [(_, mounted), (_, staged)] = &mut outcome.secrets;
        world.created_keys += input
            .create
            .keys()
            .filter(|key| staged.contains_key(key))
            .count();
        let holdings = status.registry.clusters.values_mut();
        match self.mutation {
            Some(Mutation::MountProposals) => mounted.append(staged),
            Some(Mutation::KeepDestroyedKeys) => mounted.extend(input.mounted.clone()),
            Some(Mutation::LeaveWithoutRelease) if cluster.is_leaving => mounted.clear(),
            Some(Mutation::UnstageBeforeMounting) => outcome.secrets.reverse(),
            Some(Mutation::OmitUnconfirmedKeys) => holdings.for_each(|h| h.unconfirmed.clear()),
            Some(Mutation::DropEnvelopes) => holdings.for_each(|h| h.envelope = None),
            Some(Mutation::KeepOneTimeKey) if outcome.one_time_key.is_none() => {
                outcome.one_time_key.clone_from(&cluster.one_time_key);
            }
            _ => {}
        }
        let tombstones = &status.registry.tombstones;
        let mut kept = outcome.secrets.iter().flat_map(|(_, keys)| keys.keys());
        require(
            !kept.any(|key| tombstones.contains(key)),
            Violation::DestroyedKeyKept,
        )?;
        world.was_destroyed |= !tombstones.is_empty();

        if cluster.one_time_key != outcome.one_time_key {
            cluster.one_time_key = outcome.one_time_key;
            cluster.decryptable.clear();
        }
        cluster.pending_writes = outcome.secrets.into();
        cluster.pending_writes.retain(|(kind, keys)| match kind {
            SecretKind::Mounted => *keys != input.mounted,
            SecretKind::Staged => *keys != input.staged,
        });
        for (name, cluster) in CLUSTERS.iter().zip(&mut world.clusters) {
            let envelope = status
                .registry
                .clusters
                .get(*name)
                .and_then(|h| h.envelope.as_ref());
            if let (Some(key), Some(envelope)) = (&cluster.one_time_key, envelope)
                && let Some(keys) = cipher.decrypt(key, envelope)
            {
                Rc::make_mut(cluster).decryptable.extend(keys.into_keys());
            }
        }
        world.registry = if status.is_unused() {
            Rc::default()
        } else {
            Rc::new(status.registry)
        };
        Ok(())
    }

    fn write_secret(&self, world: &mut World, index: usize) -> Result<(), Violation> {
        let cluster = Rc::make_mut(&mut world.clusters[index]);
        let (kind, keys) = cluster.pending_writes.pop_front().unwrap();
        let secret = match kind {
            SecretKind::Mounted => &mut cluster.mounted,
            SecretKind::Staged => &mut cluster.staged,
        };
        let (before, is_leaving) = (std::mem::replace(secret, keys.clone()), cluster.is_leaving);
        // With both faults, a key can be activated without the cluster that uses another one.
        let may_conflict = world.lost_history() && world.had(Fault::Timeout);
        for removed in before
            .keys()
            .filter(|key| !keys.contains_key(key) && !world.was_destroyed)
        {
            require(
                kind == SecretKind::Staged || is_leaving,
                Violation::MountedKeyRemoved,
            )?;
            // The cluster that released a key can be lost just before the deletion, as just after.
            // A new proposal can also displace a staged key if a rollback has undone its activation,
            // and with it every commit that used the key.
            let is_displaced = kind == SecretKind::Staged
                && world.had(Fault::ReplicationStops)
                && !world.registry.active.contains(removed);
            let is_excused = (is_leaving || is_displaced) && world.had(Fault::Rebuild);
            let is_needed = world.used.contains(removed) || world.registry.active.contains(removed);
            require(
                !is_needed || is_excused || world.copies(removed) > 0,
                Violation::LastCopyDeleted,
            )?;
        }
        for key in keys.keys().filter(|_| kind == SecretKind::Mounted) {
            let is_unique = world
                .used
                .iter()
                .all(|other| other == key || world.copies(other) == 0);
            require(is_unique || may_conflict, Violation::TwoValues)?;
            let is_urgent = world.had(Fault::Timeout) && self.key_name() != TOMORROW;
            // Other copies can disappear between the activation and this write.
            let may_lack_copies =
                world.had(Fault::Rebuild) || world.lost_history() && world.faults.len() > 1;
            if world.used.insert(key.clone()) && !is_urgent && !may_lack_copies {
                require(world.copies(key) >= 2, Violation::UsedWithOneCopy)?;
            }
        }
        Ok(())
    }

    /// Checks that a key that is reported as destroyed is in no Secret and in no operator's memory.
    fn check_destruction(world: &World) -> Result<(), Violation> {
        for key in &world.registry.tombstones {
            let status = world.status(0);
            let is_reported =
                status.pending_deletions().is_empty() && status.unreported().is_empty();
            let is_in_memory = world.clusters.iter().any(|cluster| {
                cluster.decryptable.contains(&key.fingerprint)
                    || cluster
                        .pending_writes
                        .iter()
                        .any(|(_, keys)| keys.contains_key(key))
            });
            let is_gone = world.copies(key) == 0 && !is_in_memory;
            require(is_gone || !is_reported, Violation::DestroyedKeyRecoverable)?;
        }
        Ok(())
    }

    /// Checks that without further faults, the operators stop writing, and that every participant
    /// then has the key mounted or a conflict is reported.
    fn check_convergence(
        &self,
        mut world: World,
        converging: &mut HashSet<u64>,
    ) -> Result<(), Violation> {
        let creates = matches!(self.scenario, Scenario::Create(_) | Scenario::Grow);
        world.stale_registry = None;
        let mut path = Vec::new();
        while !converging.contains(&world.digest()) {
            let (digest, mut is_idle) = (world.digest(), true);
            path.push(digest);
            require(path.len() < 20, Violation::NoConvergence)?;
            for cluster in 0..CLUSTERS.len() {
                while !world.clusters[cluster].pending_writes.is_empty() {
                    self.write_secret(&mut world, cluster)?;
                }
                self.run_round(&mut world, cluster, creates, false)?;
                is_idle = is_idle && world.digest() == digest;
            }
            if is_idle {
                let is_done = |index: usize| {
                    let (status, cluster) = (world.status(index), &world.clusters[index]);
                    let has_keys = status.is_complete()
                        && cluster.staged.is_empty()
                        && (!creates || !cluster.mounted.is_empty());
                    status.pending_deletions().is_empty()
                        && if cluster.is_leaving {
                            cluster.mounted.is_empty() || status.is_unused()
                        } else {
                            has_keys || status.find_conflict().is_some()
                        }
                };
                require((0..CLUSTERS.len()).all(is_done), Violation::NoConvergence)?;
                break;
            }
        }
        converging.extend(path);
        Ok(())
    }

    /// Returns the number of states, or a violation with the actions that lead to it.
    fn explore(&self) -> Result<usize, (Violation, Vec<Action>)> {
        let mut initial = World::default();
        if !matches!(self.scenario, Scenario::Create(_)) {
            let existing = key(self.key_name(), "existing");
            initial.used.extend(existing.keys().cloned());
            Rc::make_mut(&mut initial.clusters[2]).mounted = existing;
        }
        let (mut seen, mut converging) = (HashSet::new(), HashSet::new());
        let mut queue = VecDeque::from([(initial, Vec::new())]);
        while let Some((world, trace)) = queue.pop_front() {
            for action in self.actions(&world) {
                let trace = || [&trace[..], &[action]].concat();
                let mut next = world.clone();
                self.apply(&mut next, action)
                    .map_err(|violation| (violation, trace()))?;
                if seen.insert(next.symmetric_digest()) {
                    Self::check_destruction(&next)
                        .and_then(|()| self.check_convergence(next.clone(), &mut converging))
                        .map_err(|violation| (violation, trace()))?;
                    queue.push_back((next, trace()));
                }
            }
        }
        Ok(seen.len())
    }
}

fn verify(scenarios: &[Scenario], max_faults: usize) {
    for &scenario in scenarios {
        let model = Model {
            scenario,
            max_faults,
            mutation: None,
        };
        match model.explore() {
            Ok(states) => println!("{scenario:?}: {states} states"),
            Err((violation, trace)) => panic!("{scenario:?}: {violation:?} after {trace:?}"),
        }
    }
}

#[test]
fn invariants_hold_with_one_fault() {
    use Scenario::*;
    verify(&[Grow, Destroy, Create("hash"), Create(TOMORROW)], 1);
    verify(&[Leave], 0);
}

#[test]
#[ignore = "make soak: takes minutes"]
fn creation_is_safe_with_two_faults() {
    use Scenario::*;
    verify(&[Create("hash"), Create(TOMORROW), Grow], 2);
}

#[test]
#[ignore = "make soak: takes minutes"]
fn deletion_is_safe_with_two_faults() {
    verify(&[Scenario::Leave, Scenario::Destroy], 2);
}

#[test]
fn finds_seeded_bugs() {
    use {Mutation::*, Scenario::*, Violation::*};
    for (mutation, scenario, max_faults, expected) in [
        (IgnoreUnreportedClusters, Grow, 0, TwoValues),
        (IgnoreDisconnectedClusters, Grow, 0, TwoValues),
        (MountProposals, Create(TOMORROW), 0, UsedWithOneCopy),
        (UnstageBeforeMounting, Create("hash"), 1, LastCopyDeleted),
        (OmitUnconfirmedKeys, Destroy, 0, DestroyedKeyRecoverable),
        (KeepOneTimeKey, Destroy, 0, DestroyedKeyRecoverable),
        (KeepDestroyedKeys, Destroy, 0, DestroyedKeyKept),
        (LeaveWithoutRelease, Leave, 0, LastCopyDeleted),
        (DropEnvelopes, Grow, 0, NoConvergence),
    ] {
        let model = Model {
            scenario,
            max_faults,
            mutation: Some(mutation),
        };
        assert_eq!(
            model.explore().map_err(|(violation, _)| violation),
            Err(expected),
            "{mutation:?}"
        );
    }
}
