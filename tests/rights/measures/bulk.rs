//! Compares a connector's throughput for bulk erasure and verification with the system's native
//! tool running the same deletes.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::Identifiers;

use super::figures::Figure;
use super::systems::{BATCH, Kind};
use crate::connectors::suite::{is_absent, person, subjects};
use crate::servers::folder;

/// Returns the connector's throughput as a multiple of the baseline's. The two alternate, so that
/// background load affects both equally.
pub async fn ratio(kind: &Kind, runs: usize) -> Figure {
    let credentials = folder();
    let system = kind.start(credentials.path()).await;
    let people: Vec<Identifiers> = (0..kind.people).map(person).collect();
    let (target, none) = (system.target(), Path::new("/nonexistent"));
    let connector =
        build_connector(&target, none, credentials.path(), "x", ConnectorLimits::default()).unwrap();
    let mut samples = Vec::new();
    // The first run warms up connections and query plans and is not counted.
    for run in 0..=runs {
        system.fill(&people, "text").await;
        assert!(system.left().await >= people.len());
        let erased = by_connector(&*connector, &people).await;
        assert_eq!(system.left().await, 0, "{}", kind.name);
        system.fill(&people, "text").await;
        let by_hand = system.by_hand(&people).await;
        assert_eq!(system.left().await, 0, "{} baseline", kind.name);
        let rate = |took: Duration| f64::from(kind.people) / took.as_secs_f64();
        let (ours, theirs) = (rate(erased), rate(by_hand));
        println!(
            "{}: {ours:.0} subjects per second, baseline {theirs:.0}",
            kind.name
        );
        if run > 0 {
            samples.push(ours / theirs);
        }
    }
    Figure::new(&format!("ratio/{}", kind.name), "times", &samples).unwrap()
}

/// Erases and verifies one batch at a time, as a worker does. Returns the total time.
async fn by_connector(connector: &dyn Connector, people: &[Identifiers]) -> Duration {
    let mut took = [Duration::ZERO; 2];
    for batch in people.chunks(BATCH) {
        let begun = Instant::now();
        let batch = subjects(batch);
        let erased = connector.erase(&batch).await.unwrap();
        let erased: Vec<_> = erased.into_iter().map(Result::unwrap).collect();
        took[0] += begun.elapsed();
        let begun = Instant::now();
        let seen = connector.probe(&batch, &erased).await.unwrap();
        assert!(seen.iter().all(is_absent), "{:?}", seen.first());
        took[1] += begun.elapsed();
    }
    println!("  erased in {:?}, verified in {:?}", took[0], took[1]);
    took[0] + took[1]
}
