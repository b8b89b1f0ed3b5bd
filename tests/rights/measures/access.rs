//! Measures the latency of an access request for 1 MB of data in five systems, from submission
//! until the export can be downloaded.

use std::fmt::Write as _;
use std::io::Cursor;

use zip::ZipArchive;

use super::figures::{Figure, hundredth};
use super::workplace::Workplace;
use crate::connectors::suite::person;

const SYSTEMS: [(&str, &str); 5] = [
    ("postgresql", "shop"),
    ("mysql", "forum"),
    ("redis", "cache"),
    ("nats", "events"),
    ("s3", "photos"),
];
/// The size of one payload. Each data subject has 13: four in each database, two each in Redis and
/// MinIO, and one in NATS.
const BYTES: usize = 80_000;

/// Runs `subject_count` access requests in sequence. Returns their latencies and the 99th
/// percentile.
pub async fn latency(people: u32) -> [Figure; 2] {
    let mut workplace = Workplace::over(&SYSTEMS).await;
    let mut officer = workplace.gateway.client("officer-token");
    let mut samples = Vec::new();
    // The first three requests open connections and are not measured.
    for n in 0..people + 3 {
        let one = person(n);
        workplace.plant(&one, &text()).await;
        let (path, _, took) = workplace.ask("access", &one, "ready").await;
        let archive = officer.get(&format!("{path}/archive")).await;
        assert_eq!(archive.status, 200, "{}", archive.text);
        let mut archive = ZipArchive::new(Cursor::new(archive.bytes)).unwrap();
        let sizes = (0..archive.len()).map(|n| archive.by_index(n).unwrap().size());
        assert!(sizes.sum::<u64>() > 1_000_000);
        if n >= 3 {
            samples.push(took.as_secs_f64());
        }
    }
    let left = workplace.end().await;
    assert!(left.iter().all(|left| *left > 0), "{left:?}");
    let most = hundredth(&samples, 99).unwrap();
    [
        Figure::new("access/latency", "s", &samples).unwrap(),
        Figure::new("access/p99", "s", &[most]).unwrap(),
    ]
}

/// Returns random hexadecimal digits, which compress poorly.
fn text() -> String {
    let mut text = String::with_capacity(BYTES + 16);
    while text.len() < BYTES {
        let _ = write!(text, "{:016x}", rand::random::<u64>());
    }
    text
}
