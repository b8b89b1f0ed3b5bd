//! The faults and placements, and the generator that derives a plan from a seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Kills every process of the pod, which is then started again.
    KillPod,
    KillPostgres,
    Switchover,
    /// Drops the packets between the node and both the other nodes and the API server.
    Partition,
    Freeze,
    /// Labels the node with a region that the policy forbids.
    Mislabel,
    FullVolume,
}

impl Fault {
    /// Returns whether the fault lasts until it is undone. A node has at most one such fault.
    pub fn is_lasting(self) -> bool {
        !matches!(self, Self::KillPod | Self::KillPostgres | Self::Switchover)
    }
}

/// Partitions are listed twice, because they leave diverged WAL most reliably.
const FAULTS: [Fault; 8] = [
    Fault::KillPod,
    Fault::KillPostgres,
    Fault::Switchover,
    Fault::Partition,
    Fault::Partition,
    Fault::Freeze,
    Fault::Mislabel,
    Fault::FullVolume,
];

/// The instance that a fault should hit. The runner takes another one if that is impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The instance that last served as the primary.
    Primary,
    /// The instance that was last killed, or whose fault was last undone.
    Recovering,
    /// The standby with this index, modulo their number.
    Standby(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Inject(Fault, Target),
    /// Undoes the lasting fault with this index, modulo their number. The oldest is the first.
    Undo(usize),
    Pause(Duration),
    /// Keeps the active faults until the store does what the oracle expects.
    Verify,
}

/// The numbers of instances in us-west, which may always hold the primary, and in us-east.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    pub west: usize,
    pub east: usize,
    pub east_may_be_primary: bool,
}

impl Placement {
    pub const STANDBY_ONLY_REGION: Self = Self {
        west: 2,
        east: 1,
        east_may_be_primary: false,
    };
    const WITH_WITNESS: Self = Self {
        west: 2,
        east: 0,
        east_may_be_primary: false,
    };
    /// Each commit needs two standbys.
    const FIVE_INSTANCES: Self = Self {
        west: 3,
        east: 2,
        east_may_be_primary: true,
    };

    pub fn instances(self) -> usize {
        self.west + self.east
    }

    /// Returns the regions that have instances, with their numbers.
    pub fn regions(self) -> impl Iterator<Item = (&'static str, usize)> {
        let regions = [("us-west", self.west), ("us-east", self.east)];
        regions.into_iter().filter(|(_, instances)| *instances > 0)
    }

    pub fn permits_primary(self, region: &str) -> bool {
        region == "us-west" || self.east_may_be_primary
    }
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub placement: Placement,
    pub steps: Vec<Step>,
}

/// Returns a plan with this many faults. A shorter plan is a prefix of a longer one.
pub fn generate(seed: u64, faults: usize) -> Plan {
    let placement = match seed % 4 {
        1 => Placement::WITH_WITNESS,
        3 => Placement::FIVE_INSTANCES,
        _ => Placement::STANDBY_ONLY_REGION,
    };
    // This is just enough to take the majority of the instances away.
    let max_lasting = placement.instances() / 2 + 1;
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut steps, mut lasting) = (Vec::new(), 0);
    for _ in 0..faults {
        while lasting == max_lasting || (lasting > 0 && rng.random_bool(0.55)) {
            steps.push(Step::Undo(rng.random_range(0..lasting)));
            steps.extend(random_wait(&mut rng));
            lasting -= 1;
        }
        let fault = FAULTS.choose(&mut rng).copied().unwrap_or(Fault::KillPod);
        let target = match rng.random_range(0..10) {
            0..6 => Target::Primary,
            6..8 => Target::Recovering,
            _ => Target::Standby(rng.random_range(0..placement.instances())),
        };
        steps.push(Step::Inject(fault, target));
        steps.extend(random_wait(&mut rng));
        lasting += usize::from(fault.is_lasting());
    }
    Plan { placement, steps }
}

/// A short pause ends during the failover after a kill, and a long one around the detection time.
/// Even a verification ends at the first commit, while the other instances are still recovering.
fn random_wait(rng: &mut StdRng) -> Vec<Step> {
    let max_millis = if rng.random_bool(0.5) { 600 } else { 4_000 };
    let pause = Step::Pause(Duration::from_millis(rng.random_range(0..max_millis)));
    match rng.random_range(0..10) {
        0..4 => vec![pause],
        4..6 => vec![pause, Step::Verify],
        _ => vec![Step::Verify],
    }
}
