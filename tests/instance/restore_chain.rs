//! Randomized test of consecutive restores: whatever happens between them, no erased data subject
//! becomes readable again.

use std::collections::BTreeSet;

use domicile::backup::base_backup::RecoveryTarget;
use domicile::shared::lsn::parse_lsn;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::backup::wait_for_archive;
use crate::fixture::{Fixture, Node};
use crate::restore::{BackupFixture, create_erasure_journal, current_time_target, erase};

/// Each restore reads all earlier lineages, so the duration grows with the square of this number.
const RESTORES: u32 = 25;

/// The data subjects that the application can read.
type Subjects = BTreeSet<String>;

/// A recovery target and the data subjects that existed at that point.
struct RestorePoint {
    recovery_target: RecoveryTarget,
    subjects: Subjects,
}

/// The expected state of a store, and its changes since the base backup.
struct StoreModel {
    current: Subjects,
    restore_points: Vec<RestorePoint>,
    /// Each erased data subject, with the number of restore points that existed at the time.
    erased: Vec<(String, usize)>,
}

impl StoreModel {
    fn new(current: Subjects) -> Self {
        Self {
            current,
            restore_points: Vec::new(),
            erased: Vec::new(),
        }
    }

    async fn add_restore_point(&mut self, node: &Node, by_lsn: bool) {
        let recovery_target = if by_lsn {
            let lsn = node.sql("SELECT pg_current_wal_insert_lsn()").await;
            RecoveryTarget::Position(parse_lsn(&lsn.unwrap()).unwrap())
        } else {
            current_time_target(node).await
        };
        let subjects = self.current.clone();
        self.restore_points.push(RestorePoint {
            recovery_target,
            subjects,
        });
    }

    /// Returns the subjects expected after a restore to the given point: those that existed then,
    /// minus those erased since.
    fn expected_at(&self, index: usize) -> Subjects {
        let mut subjects = self.restore_points[index].subjects.clone();
        for (name, points_before) in &self.erased {
            if *points_before > index {
                subjects.remove(name);
            }
        }
        subjects
    }
}

async fn read_subjects(node: &Node) -> Subjects {
    let names = "SELECT coalesce(string_agg(id, ','), '') FROM customer";
    let names = node.app_sql(names).await.unwrap();
    let names = names.split(',').filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

async fn apply_random_changes(
    rng: &mut StdRng,
    node: &Node,
    model: &mut StoreModel,
    next_id: &mut u32,
) {
    for _ in 0..rng.random_range(4..9) {
        let present: Vec<String> = model.current.iter().cloned().collect();
        let erased: Vec<String> = model.erased.iter().map(|(name, _)| name.clone()).collect();
        match (
            rng.random_range(0..6),
            present.choose(rng),
            erased.choose(rng),
        ) {
            (0 | 1, Some(name), _) => {
                erase(node, "customer", name).await;
                model.current.remove(name);
                model
                    .erased
                    .push((name.clone(), model.restore_points.len()));
            }
            // An erased data subject registers again.
            (2, _, Some(name)) if !model.current.contains(name) => {
                let add = format!("INSERT INTO customer VALUES ('{name}')");
                node.app_sql(&add).await.unwrap();
                model.current.insert(name.clone());
            }
            (3, _, _) => model.add_restore_point(node, rng.random()).await,
            _ => {
                *next_id += 1;
                let add = format!("INSERT INTO customer VALUES ('subject-{next_id}')");
                node.app_sql(&add).await.unwrap();
                model.current.insert(format!("subject-{next_id}"));
            }
        }
    }
}

#[tokio::test]
#[ignore = "make soak: a chain of base backups and restores"]
async fn erasures_survive_chain_of_restores() {
    // Set `DOMICILE_SEED` to repeat a failed run.
    let seed = std::env::var("DOMICILE_SEED")
        .map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut fixture = Fixture::new(1, "Preferred");
    let mut backups = BackupFixture::new(&fixture, 1).await;
    let mut node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    let (mut model, mut next_id) = (StoreModel::new(Subjects::new()), 0);
    for round in 1..=RESTORES {
        create_erasure_journal(&fixture, &node).await;
        apply_random_changes(rng, &node, &mut model, &mut next_id).await;
        let lineage = backups.take_base_backup(&fixture, "s-1").await;
        model = StoreModel::new(model.current);
        model.add_restore_point(&node, false).await;
        apply_random_changes(rng, &node, &mut model, &mut next_id).await;
        wait_for_archive(&node, &lineage).await;
        let index = rng.random_range(0..=model.restore_points.len());
        let (recovery_target, expected) = match model.restore_points.get(index) {
            Some(point) => (point.recovery_target, model.expected_at(index)),
            None => (RecoveryTarget::Latest, model.current.clone()),
        };
        // All instances are lost.
        node.kill().await;
        backups.next_generation();
        let restored = backups.restore_and_start(recovery_target, &[]).await;
        (fixture, node) = (restored.0, restored.1);
        let subjects = read_subjects(&node).await;
        assert_eq!(
            subjects, expected,
            "round {round}, {recovery_target:?}, seed {seed}"
        );
        model = StoreModel::new(subjects);
    }
}
