//! Model-checks the bootstrap of a multi-cluster store, for every order of events and every
//! combination of manifests.
//!
//! The first cluster in a manifest creates the database, unless it learns that one exists. The
//! database opens to clients once the store resource in every listed cluster has recorded it, and
//! that record is permanent. A bootstrap cluster that was rebuilt or frozen therefore never opens a
//! second database.

use stateright::{Checker as _, Model, Property};

const CLUSTERS: usize = 3;
const ONE: &str = "no two databases are open whose manifests share a cluster";
const OPENED: &str = "a database is opened";

/// The cluster that created the database, and that cluster's generation at the time.
type Database = (usize, u8);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Cluster {
    /// The clusters that this cluster's manifest lists, as a bit set.
    manifest: u8,
    built: u8,
    /// The database that this cluster's store resource records.
    named: Option<Database>,
    /// The clusters that have reported that they know of no database.
    heard: u8,
    /// The clusters that were seen to record the database that this cluster created.
    confirmed: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    clusters: [Cluster; CLUSTERS],
    /// The previous generation of a rebuilt cluster, which was only frozen and can still act.
    ghost: Option<(usize, Cluster)>,
    /// The open databases, each with the manifest under which it was opened. They outlive the
    /// bootstrap cluster, because other clusters have standbys.
    open: Vec<(Database, u8)>,
}

/// An actor that can create a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Founder {
    Cluster(usize),
    Ghost,
}

/// Any action can happen at any time, or never. Responses can be late, and the actor may have been
/// frozen since it received one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// The creator learns whether another cluster knows of a database.
    Hear(Founder, usize),
    Make(Founder),
    /// Another cluster's store resource records the creator's database.
    Name(Founder, usize),
    /// The creator observes that record.
    Confirm(Founder, usize),
    Open(Founder),
    BuildAnew(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    ObjectsChangeTheirMinds,
    TheLastNameIsNotAwaited,
}

struct Founding {
    mistake: Option<Mistake>,
}

fn bit(cluster: usize) -> u8 {
    1 << cluster
}

/// Returns the first cluster in the manifest, which creates the database.
fn first(manifest: u8) -> usize {
    manifest.trailing_zeros() as usize
}

impl State {
    /// Returns the creator's cluster index and state.
    fn founder(&mut self, founder: Founder) -> Option<(usize, &mut Cluster)> {
        match founder {
            Founder::Cluster(c) => Some((c, &mut self.clusters[c])),
            Founder::Ghost => self.ghost.as_mut().map(|(c, it)| (*c, it)),
        }
    }

    /// Returns the database that the creator has created, if any.
    fn made(&mut self, founder: Founder) -> Option<Database> {
        let (c, it) = self.founder(founder)?;
        it.named.filter(|database| *database == (c, it.built))
    }
}

impl Model for Founding {
    type State = State;
    type Action = Action;

    /// Returns all combinations of manifests in which each lists its own cluster and at least one
    /// other.
    fn init_states(&self) -> Vec<State> {
        let lists = 0..1_u32 << (3 * CLUSTERS);
        let all = lists.filter_map(|lists| {
            let mut clusters = [Cluster::default(); CLUSTERS];
            for (c, cluster) in clusters.iter_mut().enumerate() {
                cluster.manifest = u8::try_from(lists >> (3 * c) & 7).ok()?;
                let several = cluster.manifest.count_ones() > 1;
                (several && cluster.manifest & bit(c) != 0).then_some(())?;
            }
            Some(State {
                clusters,
                ghost: None,
                open: Vec::new(),
            })
        });
        all.collect()
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        let founders = (0..CLUSTERS).map(Founder::Cluster).chain([Founder::Ghost]);
        for founder in founders {
            actions.extend([Action::Make(founder), Action::Open(founder)]);
            for other in 0..CLUSTERS {
                actions.extend([
                    Action::Hear(founder, other),
                    Action::Name(founder, other),
                    Action::Confirm(founder, other),
                ]);
            }
        }
        actions.extend((0..CLUSTERS).map(Action::BuildAnew));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        self.happen(&mut state, action)?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE, |_, state: &State| {
                let mut pairs = state
                    .open
                    .iter()
                    .flat_map(|a| state.open.iter().map(move |b| (a, b)));
                pairs.all(|(a, b)| a.0 == b.0 || a.1 & b.1 == 0)
            }),
            Property::sometimes(OPENED, |_, state: &State| !state.open.is_empty()),
        ]
    }
}

impl Founding {
    fn happen(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Hear(founder, other) => {
                let said = state.clusters[other].named;
                let (c, me) = state.founder(founder)?;
                let asks = first(me.manifest) == c && me.named.is_none();
                (asks && c != other && me.manifest & bit(other) != 0).then_some(())?;
                match said {
                    Some(database) => me.named = Some(database),
                    None => me.heard |= bit(other),
                }
            }
            Action::Make(founder) => {
                let (c, me) = state.founder(founder)?;
                let all = me.heard | bit(c) == me.manifest;
                (first(me.manifest) == c && me.named.is_none() && all).then_some(())?;
                me.named = Some((c, me.built));
            }
            Action::Name(founder, other) => {
                let made = state.made(founder)?;
                let it = &mut state.clusters[other];
                let changes = self.mistake == Some(Mistake::ObjectsChangeTheirMinds);
                let free = it.named.is_none() || changes;
                (made.0 != other && first(it.manifest) == made.0 && free).then_some(())?;
                it.named = Some(made);
            }
            Action::Confirm(founder, other) => {
                let made = state.made(founder)?;
                (made.0 != other && state.clusters[other].named == Some(made)).then_some(())?;
                state.founder(founder)?.1.confirmed |= bit(other);
            }
            Action::Open(founder) => {
                let made = state.made(founder)?;
                let (c, me) = state.founder(founder)?;
                let missing = (me.manifest & !(me.confirmed | bit(c))).count_ones();
                let hasty = self.mistake == Some(Mistake::TheLastNameIsNotAwaited);
                (missing <= u32::from(hasty)).then_some(())?;
                let opened = (made, me.manifest);
                (!state.open.contains(&opened)).then_some(())?;
                state.open.push(opened);
            }
            Action::BuildAnew(c) => {
                state.ghost.is_none().then_some(())?;
                let old = state.clusters[c];
                state.ghost = Some((c, old));
                state.clusters[c] = Cluster {
                    manifest: old.manifest,
                    built: old.built + 1,
                    ..Cluster::default()
                };
            }
        }
        Some(())
    }
}

#[test]
fn a_store_over_several_clusters_begins_once() {
    let checker = Founding { mistake: None }.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn a_second_beginning_is_noticed() {
    for mistake in [
        Mistake::ObjectsChangeTheirMinds,
        Mistake::TheLastNameIsNotAwaited,
    ] {
        let planted = Founding {
            mistake: Some(mistake),
        };
        let checker = planted.checker().spawn_bfs().join();
        assert!(checker.discovery(ONE).is_some(), "{mistake:?} was not detected");
    }
}
