//! Measures the latency of erasing one data subject from eight systems, from submission until the
//! request is closed.

use super::figures::{Figure, hundredth};
use super::workplace::Workplace;
use crate::connectors::suite::person;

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
pub async fn latency(people: u32) -> [Figure; 2] {
    let mut workplace = Workplace::over(&SYSTEMS).await;
    let mut samples = Vec::new();
    // The first five requests open connections and are not measured.
    for n in 0..people + 5 {
        let one = person(n);
        workplace.plant(&one, "text").await;
        let (_, closed, took) = workplace.ask("deletion", &one, "closed").await;
        let steps = closed["steps"].as_array().unwrap();
        assert_eq!(steps.len(), SYSTEMS.len(), "{closed}");
        if n >= 5 {
            samples.push(took.as_secs_f64());
        }
    }
    assert_eq!(workplace.end().await, [0; 8]);
    let most = hundredth(&samples, 99).unwrap();
    [
        Figure::new("everywhere/latency", "s", &samples).unwrap(),
        Figure::new("everywhere/p99", "s", &[most]).unwrap(),
    ]
}
