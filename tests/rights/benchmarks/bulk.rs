//! Compares a connector's throughput for bulk erasure and verification with the system's native
//! tool, which deletes the same records and then reads each batch back.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::model::Identifiers;
use domicile_test_support::bench_results::BenchResult;

use super::systems::{BATCH_SIZE, SystemKind};
use crate::connectors::suite::{as_subjects, is_absent, test_subject};
use crate::servers::temp_dir;

/// Returns the connector's throughput as a multiple of the baseline's. The two alternate, so that
/// background load affects both equally.
pub async fn measure_ratio(kind: &SystemKind, runs: usize) -> BenchResult {
    let credentials = temp_dir();
    let system = kind.start(credentials.path()).await;
    let identifiers: Vec<Identifiers> = (0..kind.subject_count).map(test_subject).collect();
    let (target, missing_dir) = (system.target(), Path::new("/nonexistent"));
    let connector = build_connector(
        &target,
        missing_dir,
        credentials.path(),
        "x",
        ConnectorLimits::default(),
    )
    .unwrap();
    let mut samples = Vec::new();
    // The first run warms up connections and query plans and is not counted.
    for run in 0..=runs {
        system.seed(&identifiers, "text").await;
        assert!(system.count_records().await >= identifiers.len());
        let connector_time = erase_with_connector(&*connector, &identifiers).await;
        assert_eq!(system.count_records().await, 0, "{}", kind.name);
        system.seed(&identifiers, "text").await;
        let baseline_time = system.erase_natively(&identifiers).await;
        assert_eq!(system.count_records().await, 0, "{} baseline", kind.name);
        let rate = |elapsed: Duration| f64::from(kind.subject_count) / elapsed.as_secs_f64();
        let (connector_rate, baseline_rate) = (rate(connector_time), rate(baseline_time));
        println!(
            "{}: {connector_rate:.0} subjects per second, baseline {baseline_rate:.0}",
            kind.name
        );
        if run > 0 {
            samples.push(connector_rate / baseline_rate);
        }
    }
    BenchResult::new(&format!("ratio/{}", kind.name), "times", &samples).unwrap()
}

/// Erases and verifies one batch at a time, as a worker does. Returns the total time.
async fn erase_with_connector(connector: &dyn Connector, identifiers: &[Identifiers]) -> Duration {
    let mut elapsed = [Duration::ZERO; 2];
    for batch in identifiers.chunks(BATCH_SIZE) {
        let started_at = Instant::now();
        let batch = as_subjects(batch);
        let erased = connector.erase(&batch).await.unwrap();
        let erased: Vec<_> = erased.into_iter().map(Result::unwrap).collect();
        elapsed[0] += started_at.elapsed();
        let started_at = Instant::now();
        let probes = connector.probe(&batch, &erased).await.unwrap();
        assert!(probes.iter().all(is_absent), "{:?}", probes.first());
        elapsed[1] += started_at.elapsed();
    }
    println!("  erased in {:?}, verified in {:?}", elapsed[0], elapsed[1]);
    elapsed[0] + elapsed[1]
}
