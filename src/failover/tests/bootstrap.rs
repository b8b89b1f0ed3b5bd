//! Model-checks the bootstrap of a multi-cluster store, for every order of events and every
//! combination of manifests.
//!
//! The first cluster in a manifest creates the database, unless it learns that one exists. The
//! database opens to clients once the store resource in every listed cluster has recorded it, and
//! that record is permanent. A bootstrap cluster that was rebuilt or frozen therefore never opens a
//! second database.

use stateright::{Checker as _, Model, Property};

const CLUSTER_COUNT: usize = 3;
const SINGLE_DATABASE_PROPERTY: &str = "no two databases are open whose manifests share a cluster";
const DATABASE_OPENS_PROPERTY: &str = "a database is opened";

/// The cluster that created the database, and that cluster's generation at the time.
type DatabaseId = (usize, u8);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Cluster {
    /// The clusters that this cluster's manifest lists, as a bit set.
    manifest: u8,
    generation: u8,
    /// The database that this cluster's store resource records.
    database: Option<DatabaseId>,
    /// The clusters that have reported that they know of no database.
    reported_empty: u8,
    /// The clusters that were seen to record the database that this cluster created.
    confirmed: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    clusters: [Cluster; CLUSTER_COUNT],
    /// The previous generation of a rebuilt cluster, which was only frozen and can still act.
    zombie: Option<(usize, Cluster)>,
    /// The open databases, each with the manifest under which it was opened. They outlive the
    /// bootstrap cluster, because other clusters have standbys.
    open: Vec<(DatabaseId, u8)>,
}

/// An actor that can create a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Creator {
    Cluster(usize),
    Zombie,
}

/// Any action can happen at any time, or never. Responses can be late, and the actor may have been
/// frozen since it received one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// The creator learns whether another cluster knows of a database.
    Query(Creator, usize),
    Create(Creator),
    /// Another cluster's store resource records the creator's database.
    Record(Creator, usize),
    /// The creator observes that record.
    Confirm(Creator, usize),
    Open(Creator),
    Rebuild(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BootstrapMutation {
    RecordIsOverwritten,
    LastConfirmationSkipped,
}

struct BootstrapModel {
    mutation: Option<BootstrapMutation>,
}

fn bit(cluster: usize) -> u8 {
    1 << cluster
}

/// Returns the first cluster in the manifest, which creates the database.
fn bootstrap_cluster(manifest: u8) -> usize {
    manifest.trailing_zeros() as usize
}

impl State {
    /// Returns the creator's cluster index and state.
    fn creator_mut(&mut self, creator: Creator) -> Option<(usize, &mut Cluster)> {
        match creator {
            Creator::Cluster(c) => Some((c, &mut self.clusters[c])),
            Creator::Zombie => self.zombie.as_mut().map(|(c, cluster)| (*c, cluster)),
        }
    }

    /// Returns the database that the creator has created, if any.
    fn created_database(&mut self, creator: Creator) -> Option<DatabaseId> {
        let (c, cluster) = self.creator_mut(creator)?;
        cluster
            .database
            .filter(|database| *database == (c, cluster.generation))
    }
}

impl Model for BootstrapModel {
    type State = State;
    type Action = Action;

    /// Returns all combinations of manifests in which each lists its own cluster and at least one
    /// other.
    fn init_states(&self) -> Vec<State> {
        let manifests = 0..1_u32 << (3 * CLUSTER_COUNT);
        let states = manifests.filter_map(|manifests| {
            let mut clusters = [Cluster::default(); CLUSTER_COUNT];
            for (c, cluster) in clusters.iter_mut().enumerate() {
                cluster.manifest = u8::try_from(manifests >> (3 * c) & 7).ok()?;
                let is_multi_cluster = cluster.manifest.count_ones() > 1;
                (is_multi_cluster && cluster.manifest & bit(c) != 0).then_some(())?;
            }
            Some(State {
                clusters,
                zombie: None,
                open: Vec::new(),
            })
        });
        states.collect()
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        let creators = (0..CLUSTER_COUNT)
            .map(Creator::Cluster)
            .chain([Creator::Zombie]);
        for creator in creators {
            actions.extend([Action::Create(creator), Action::Open(creator)]);
            for other in 0..CLUSTER_COUNT {
                actions.extend([
                    Action::Query(creator, other),
                    Action::Record(creator, other),
                    Action::Confirm(creator, other),
                ]);
            }
        }
        actions.extend((0..CLUSTER_COUNT).map(Action::Rebuild));
    }

    fn next_state(&self, previous: &State, action: Action) -> Option<State> {
        let mut state = previous.clone();
        self.apply(&mut state, action)?;
        (state != *previous).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SINGLE_DATABASE_PROPERTY, |_, state: &State| {
                let mut pairs = state
                    .open
                    .iter()
                    .flat_map(|a| state.open.iter().map(move |b| (a, b)));
                pairs.all(|(a, b)| a.0 == b.0 || a.1 & b.1 == 0)
            }),
            Property::sometimes(DATABASE_OPENS_PROPERTY, |_, state: &State| {
                !state.open.is_empty()
            }),
        ]
    }
}

impl BootstrapModel {
    fn apply(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Query(creator, other) => {
                let reported = state.clusters[other].database;
                let (c, me) = state.creator_mut(creator)?;
                let is_bootstrapping = bootstrap_cluster(me.manifest) == c && me.database.is_none();
                (is_bootstrapping && c != other && me.manifest & bit(other) != 0).then_some(())?;
                match reported {
                    Some(database) => me.database = Some(database),
                    None => me.reported_empty |= bit(other),
                }
            }
            Action::Create(creator) => {
                let (c, me) = state.creator_mut(creator)?;
                let all_reported = me.reported_empty | bit(c) == me.manifest;
                (bootstrap_cluster(me.manifest) == c && me.database.is_none() && all_reported)
                    .then_some(())?;
                me.database = Some((c, me.generation));
            }
            Action::Record(creator, other) => {
                let created = state.created_database(creator)?;
                let cluster = &mut state.clusters[other];
                let may_overwrite = self.mutation == Some(BootstrapMutation::RecordIsOverwritten);
                let can_record = cluster.database.is_none() || may_overwrite;
                (created.0 != other
                    && bootstrap_cluster(cluster.manifest) == created.0
                    && can_record)
                    .then_some(())?;
                cluster.database = Some(created);
            }
            Action::Confirm(creator, other) => {
                let created = state.created_database(creator)?;
                (created.0 != other && state.clusters[other].database == Some(created))
                    .then_some(())?;
                state.creator_mut(creator)?.1.confirmed |= bit(other);
            }
            Action::Open(creator) => {
                let created = state.created_database(creator)?;
                let (c, me) = state.creator_mut(creator)?;
                let missing = (me.manifest & !(me.confirmed | bit(c))).count_ones();
                let skip_last = self.mutation == Some(BootstrapMutation::LastConfirmationSkipped);
                (missing <= u32::from(skip_last)).then_some(())?;
                let opened = (created, me.manifest);
                (!state.open.contains(&opened)).then_some(())?;
                state.open.push(opened);
            }
            Action::Rebuild(c) => {
                state.zombie.is_none().then_some(())?;
                let old = state.clusters[c];
                state.zombie = Some((c, old));
                state.clusters[c] = Cluster {
                    manifest: old.manifest,
                    generation: old.generation + 1,
                    ..Cluster::default()
                };
            }
        }
        Some(())
    }
}

#[test]
fn multi_cluster_store_bootstraps_once() {
    let checker = BootstrapModel { mutation: None }
        .checker()
        .spawn_bfs()
        .join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn detects_double_bootstrap() {
    for mutation in [
        BootstrapMutation::RecordIsOverwritten,
        BootstrapMutation::LastConfirmationSkipped,
    ] {
        let model = BootstrapModel {
            mutation: Some(mutation),
        };
        let checker = model.checker().spawn_bfs().join();
        assert!(
            checker.discovery(SINGLE_DATABASE_PROPERTY).is_some(),
            "{mutation:?} was not detected"
        );
    }
}
