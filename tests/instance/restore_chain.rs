//! Randomized test of consecutive restores: whatever happens between them, no erased data subject
//! becomes readable again.

use std::collections::BTreeSet;

use domicile::backup::backups::RecoveryTarget;
use domicile::backup::layout::parse_lsn;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::backup::until_archived;
use crate::bed::{Bed, Node};
use crate::restore::{Backups, erase, time};
use crate::rights::{ask, table, wanted};

/// The data subjects that the application can read.
type People = BTreeSet<String>;

/// A recovery target and the data subjects that existed at that point.
struct Mark {
    moment: RecoveryTarget,
    people: People,
}

/// The expected state of a store, and its changes since the base backup.
struct Life {
    now: People,
    marks: Vec<Mark>,
    /// Each erased data subject, with the number of restore points that existed at the time.
    erased: Vec<(String, usize)>,
}

impl Life {
    fn new(now: People) -> Self {
        Self {
            now,
            marks: Vec::new(),
            erased: Vec::new(),
        }
    }

    async fn mark(&mut self, node: &Node, by_place: bool) {
        let moment = if by_place {
            let place = node.sql("SELECT pg_current_wal_insert_lsn()").await;
            RecoveryTarget::Position(parse_lsn(&place.unwrap()).unwrap())
        } else {
            time(node).await
        };
        let people = self.now.clone();
        self.marks.push(Mark { moment, people });
    }

    /// Returns the subjects expected after a restore to the given point: those that existed then,
    /// minus those erased since.
    fn at(&self, mark: usize) -> People {
        let mut people = self.marks[mark].people.clone();
        for (name, before) in &self.erased {
            if *before > mark {
                people.remove(name);
            }
        }
        people
    }
}

async fn read(node: &Node) -> People {
    let names = "SELECT coalesce(string_agg(id, ','), '') FROM customer";
    let names = node.app_sql(names).await.unwrap();
    let names = names.split(',').filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

async fn live(random: &mut StdRng, node: &Node, life: &mut Life, next: &mut u32) {
    for _ in 0..random.random_range(4..9) {
        let there: Vec<String> = life.now.iter().cloned().collect();
        let gone: Vec<String> = life.erased.iter().map(|(name, _)| name.clone()).collect();
        match (
            random.random_range(0..6),
            there.choose(random),
            gone.choose(random),
        ) {
            (0 | 1, Some(name), _) => {
                erase(node, "customer", name).await;
                life.now.remove(name);
                life.erased.push((name.clone(), life.marks.len()));
            }
            // An erased data subject registers again.
            (2, _, Some(name)) if !life.now.contains(name) => {
                let add = format!("INSERT INTO customer VALUES ('{name}')");
                node.app_sql(&add).await.unwrap();
                life.now.insert(name.clone());
            }
            (3, _, _) => life.mark(node, random.random()).await,
            _ => {
                *next += 1;
                let add = format!("INSERT INTO customer VALUES ('person-{next}')");
                node.app_sql(&add).await.unwrap();
                life.now.insert(format!("person-{next}"));
            }
        }
    }
}

async fn restores(rounds: u32) {
    let seed = rand::random();
    println!("seed {seed}");
    let random = &mut StdRng::seed_from_u64(seed);
    let mut bed = Bed::new(1, "Preferred");
    let mut backups = Backups::new(&bed, 1).await;
    let mut node = bed.start(1);
    bed.until_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    let (mut life, mut next) = (Life::new(People::new()), 0);
    for round in 1..=rounds {
        ask(&bed, wanted(vec![table("customer", true, &[])]));
        crate::bed::until("the erasure journal exists", async || {
            node.sql_in("app", "SELECT count(*) FROM domicile.erased")
                .await
                .is_ok()
        })
        .await;
        live(random, &node, &mut life, &mut next).await;
        let line = backups.make(&bed, "s-1").await;
        life = Life::new(life.now);
        life.mark(&node, false).await;
        live(random, &node, &mut life, &mut next).await;
        until_archived(&node, &line).await;
        let mark = random.random_range(0..=life.marks.len());
        let (moment, expected) = match life.marks.get(mark) {
            Some(at) => (at.moment, life.at(mark)),
            None => (RecoveryTarget::Latest, life.now.clone()),
        };
        // All instances are lost.
        node.kill().await;
        backups.next_store();
        let restored = backups.store(moment, &[]).await;
        (bed, node) = (restored.0, restored.1);
        let people = read(&node).await;
        assert_eq!(people, expected, "round {round}, {moment:?}, seed {seed}");
        life = Life::new(people);
    }
}

#[tokio::test]
async fn nobody_comes_back_by_a_chain_of_restores() {
    restores(2).await;
}

#[tokio::test]
#[ignore = "make soak: a hundred restores"]
async fn nobody_comes_back_by_a_hundred_restores() {
    restores(100).await;
}
