//! Measures the latency of erasing one data subject from eight systems, from submission until the
//! request is closed.

use super::stack::BenchmarkStack;
use crate::connectors::suite::test_subject;
use domicile_test_support::bench_results::{BenchResult, percentile};

/// The kind and target name of each system.
const SYSTEMS: [(&str, &str); 8] = [
    ("postgresql", "shop"),
    ("postgresql", "billing"),
    ("mysql", "forum"),
    ("redis", "cache"),
    ("redis", "sessions"),
    ("nats", "events"),
    ("s3", "photos"),
    ("webhook", "letters"),
];

/// Runs `subject_count` deletion requests in sequence. Returns their latencies and the 99th
/// percentile.
pub async fn measure_latency(subject_count: u32) -> [BenchResult; 2] {
    let mut stack = BenchmarkStack::start(&SYSTEMS).await;
    let mut samples = Vec::new();
    // The first five requests open connections and are not measured.
    for n in 0..subject_count + 5 {
        let subject = test_subject(n);
        stack.seed(&subject, "text").await;
        let (_, closed, elapsed) = stack.submit_and_wait("deletion", &subject, "closed").await;
        let steps = closed["steps"].as_array().unwrap();
        assert_eq!(steps.len(), SYSTEMS.len(), "{closed}");
        if n >= 5 {
            samples.push(elapsed.as_secs_f64());
        }
    }
    assert_eq!(stack.shutdown().await, [0; 8]);
    let p99 = percentile(&samples, 99).unwrap();
    [
        BenchResult::new("everywhere/latency", "s", &samples).unwrap(),
        BenchResult::new("everywhere/p99", "s", &[p99]).unwrap(),
    ]
}
