//! Measures the latency of an access request for 1 MB of data in five systems, from submission
//! until the export can be downloaded.

use std::fmt::Write as _;
use std::io::Cursor;

use domicile_test_support::bench_results::{BenchResult, percentile};
use zip::ZipArchive;

use super::stack::BenchmarkStack;
use crate::connectors::suite::test_subject;

const SYSTEMS: [(&str, &str); 5] = [
    ("postgresql", "shop"),
    ("mysql", "forum"),
    ("redis", "cache"),
    ("nats", "events"),
    ("s3", "photos"),
];
/// The size of one payload. Each data subject has 13: four in each database, two each in Redis and
/// MinIO, and one in NATS.
const PAYLOAD_BYTES: usize = 80_000;

/// Runs `subject_count` access requests in sequence. Returns their latencies and the 99th
/// percentile.
pub async fn measure_latency(subject_count: u32) -> [BenchResult; 2] {
    let mut stack = BenchmarkStack::start(&SYSTEMS).await;
    let mut officer = stack.gateway.client("officer-token");
    let mut samples = Vec::new();
    // The first three requests open connections and are not measured.
    for n in 0..subject_count + 3 {
        let subject = test_subject(n);
        stack.seed(&subject, &random_payload()).await;
        let (path, _, elapsed) = stack.submit_and_wait("access", &subject, "ready").await;
        let archive = officer.get(&format!("{path}/archive")).await;
        assert_eq!(archive.status, 200, "{}", archive.text);
        let mut archive = ZipArchive::new(Cursor::new(archive.bytes)).unwrap();
        let sizes = (0..archive.len()).map(|n| archive.by_index(n).unwrap().size());
        assert!(sizes.sum::<u64>() > 1_000_000);
        if n >= 3 {
            samples.push(elapsed.as_secs_f64());
        }
    }
    let remaining = stack.shutdown().await;
    assert!(
        remaining.iter().all(|remaining| *remaining > 0),
        "{remaining:?}"
    );
    let p99 = percentile(&samples, 99).unwrap();
    [
        BenchResult::new("access/latency", "s", &samples).unwrap(),
        BenchResult::new("access/p99", "s", &[p99]).unwrap(),
    ]
}

/// Returns random hexadecimal digits, which compress poorly.
fn random_payload() -> String {
    let mut text = String::with_capacity(PAYLOAD_BYTES + 16);
    while text.len() < PAYLOAD_BYTES {
        let _ = write!(text, "{:016x}", rand::random::<u64>());
    }
    text
}
