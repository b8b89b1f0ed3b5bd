//! Evaluates discovery on the schemas of real applications, against the answer keys in
//! `tests/corpus/discovery`. docs/dev/benchmark-methods.md describes the method.

mod changed_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use domicile::erasure::discovery::{self, Draft, DraftError};
use domicile::erasure::{Connector as _, PostgreSqlConnector};
use domicile_test_support::bench_results::{BenchResult, format_table};
use serde::Deserialize;

use self::changed_rows::{PersonalTables, erase_first_subject};
use crate::connectors::postgres::{PostgresFixture, WORKER_ROLE, postgres_with_schema, target};
use crate::connectors::suite::TEST_LIMITS;

const ANSWER_KEYS: [&str; 5] = [
    include_str!("../corpus/discovery/roundcube.yaml"),
    include_str!("../corpus/discovery/mediawiki.yaml"),
    include_str!("../corpus/discovery/oscar.yaml"),
    include_str!("../corpus/discovery/redmine.yaml"),
    include_str!("../corpus/discovery/synapse.yaml"),
];

const MIN_FOUND_PERCENT: f64 = 95.0;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AnswerKey {
    name: String,
    held_out: bool,
    tables: usize,
    subject: String,
    personal: PersonalTables,
}

/// Connects as the worker, reads the catalog and drafts the rules.
pub async fn draft_rules(fixture: &PostgresFixture, subject: &str) -> Result<Draft, DraftError> {
    let connector = PostgreSqlConnector::new(
        &target("app", None, Vec::new()),
        Some(&fixture.database(&[&fixture.server.address])),
        &[],
        fixture.tls_dir.path(),
        Path::new("/nonexistent"),
        WORKER_ROLE,
        TEST_LIMITS,
    );
    discovery::draft(&connector.read_schema().await.unwrap(), Some(subject))
}

fn read_ddl(name: &str) -> String {
    let variable = format!("DOMICILE_TEST_SCHEMA_{}", name.to_uppercase());
    let folder = std::env::var(&variable)
        .unwrap_or_else(|_| panic!("{variable} is not set: run `make soak PART=real_schemas`"));
    std::fs::read_to_string(Path::new(&folder).join("schema.sql")).unwrap()
}

/// Returns the tables, rows or errors that each measure counts.
async fn evaluate_schema(key: &AnswerKey) -> BTreeMap<&'static str, BTreeSet<String>> {
    let ddl = read_ddl(&key.name);
    let fixture = postgres_with_schema(&ddl).await;
    let count = "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'";
    let tables = fixture.server.query_value(count).await;
    assert_eq!(
        tables,
        key.tables.to_string(),
        "the answer key is for another version of {}",
        key.name
    );
    let draft = match draft_rules(&fixture, &key.subject).await {
        Ok(draft) => draft,
        Err(error) => return [("failures", [error.to_string()].into())].into(),
    };
    let rules = draft.rules();
    let personal: BTreeSet<String> = key.personal.keys().cloned().collect();
    let listed: BTreeSet<String> = draft.entries.iter().map(|e| e.table.clone()).collect();
    let active: BTreeSet<String> = rules.iter().map(|rule| rule.table.clone()).collect();
    let changed = erase_first_subject(&ddl, &key.personal, &rules).await;
    BTreeMap::from([
        ("found", &personal & &listed),
        ("missed", &personal - &listed),
        ("active", &personal & &active),
        ("false-flags", &listed - &personal),
        ("own-rows", changed.own),
        ("other-rows", changed.other),
        ("unowned-rows", changed.unowned),
        ("failures", changed.failures),
    ])
}

/// Returns the results for each schema, and for all schemas together.
pub async fn evaluate() -> Vec<BenchResult> {
    let mut results = Vec::new();
    let mut record = |name: &str, unit: &str, value: f64| {
        results.push(BenchResult::new(&format!("discovery/{name}"), unit, &[value]).unwrap());
    };
    let percent = |part: usize, whole: usize| 100.0 * part as f64 / whole as f64;
    let (mut all_found, mut all_personal) = (0, 0);
    for key in ANSWER_KEYS {
        let key: AnswerKey = serde_yaml::from_str(key).unwrap();
        let measures = evaluate_schema(&key).await;
        let (name, personal) = (&key.name, key.personal.len());
        if !key.held_out || std::env::var_os("SHOW_HELD_OUT").is_some() {
            for (measure, items) in &measures {
                println!("{name}, {measure}: {items:?}");
            }
        }
        let count = |measure: &str| measures.get(measure).map_or(0, BTreeSet::len);
        for (measure, whole) in [
            ("found", personal),
            ("active", personal),
            ("false-flags", key.tables - personal),
        ] {
            record(
                &format!("{measure}/{name}"),
                "%",
                percent(count(measure), whole),
            );
        }
        for measure in ["own-rows", "other-rows", "unowned-rows", "failures"] {
            record(&format!("{measure}/{name}"), "count", count(measure) as f64);
        }
        all_found += count("found");
        all_personal += personal;
    }
    record("found", "%", percent(all_found, all_personal));
    results
}

pub fn assert_acceptable(results: &[BenchResult]) {
    for BenchResult { name, max, .. } in results {
        let is_acceptable = match name.split('/').collect::<Vec<_>>()[1..] {
            ["found"] => *max >= MIN_FOUND_PERCENT,
            ["other-rows" | "failures", _] => *max == 0.0,
            // An erasure that changes nothing would trivially spare the other data subject.
            ["own-rows", _] => *max > 0.0,
            _ => true,
        };
        assert!(is_acceptable, "{name} is {max}");
    }
}

#[tokio::test]
#[ignore = "make soak: installs five applications"]
async fn drafts_for_real_schemas_find_personal_tables_and_spare_other_subjects() {
    let results = evaluate().await;
    print!("{}", format_table(&results));
    assert_acceptable(&results);
}
