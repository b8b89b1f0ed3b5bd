//! Takes the schemas of real applications from `discover` to a closed deletion request, and then searches the whole
//! database for the data subject's markers. docs/dev/benchmark-methods.md describes the method.

use std::collections::BTreeMap;
use std::path::Path;

use domicile::requests::model::Identifiers;
use domicile_test_support::bench_results::{BenchResult, format_table};
use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::connectors::sql_fixture::{SqlFixture, to_settings};
use crate::connectors::suite::{ExportItem, export_ok, identifiers};
use crate::verification::deployment::Deployment;

const ANSWER_KEYS: [&str; 26] = [
    include_str!("../corpus/discovery/roundcube.yaml"),
    include_str!("../corpus/discovery/mediawiki.yaml"),
    include_str!("../corpus/discovery/oscar.yaml"),
    include_str!("../corpus/discovery/redmine.yaml"),
    include_str!("../corpus/discovery/synapse.yaml"),
    include_str!("../corpus/discovery/keycloak.yaml"),
    include_str!("../corpus/discovery/pretalx.yaml"),
    include_str!("../corpus/discovery/zabbix.yaml"),
    include_str!("../corpus/discovery/requesttracker.yaml"),
    include_str!("../corpus/discovery/ttrss.yaml"),
    include_str!("../corpus/discovery/camunda.yaml"),
    include_str!("../corpus/discovery/davical.yaml"),
    include_str!("../corpus/discovery/gitea.yaml"),
    include_str!("../corpus/discovery/airflow.yaml"),
    include_str!("../corpus/discovery/mattermost.yaml"),
    include_str!("../corpus/discovery/ejabberd.yaml"),
    include_str!("../corpus/discovery/wagtail.yaml"),
    include_str!("../corpus/discovery/directus.yaml"),
    include_str!("../corpus/discovery/mailman.yaml"),
    include_str!("../corpus/discovery/superset.yaml"),
    include_str!("../corpus/discovery/keystone.yaml"),
    include_str!("../corpus/discovery/kratos.yaml"),
    include_str!("../corpus/discovery/litellm.yaml"),
    include_str!("../corpus/discovery/openqa.yaml"),
    include_str!("../corpus/discovery/n8n.yaml"),
    include_str!("../corpus/discovery/ckan.yaml"),
];
const SUBJECT: i32 = 7;
const MIN_ERASED: f64 = 0.96;
/// The schemas that miss that goal, with the share that they must not fall below. The benchmark fails on them.
const KNOWN_SHORTFALLS: [(&str, f64); 4] = [
    ("n8n", 0.86),
    ("litellm", 0.89),
    ("mailman", 0.89),
    ("mediawiki", 0.95),
];
const MAX_EDITS_PER_100_TABLES: f64 = 10.0;

/// Lists what each measure counts. A cell is `TABLE.COLUMN`.
#[derive(Debug, Default)]
struct Trial {
    markers: usize,
    remaining: Vec<String>,
    unreported: Vec<String>,
    bystanders: Vec<String>,
    /// Deleted rows without a marker that were not the data subject's.
    other_rows: Vec<String>,
    edits: Vec<String>,
    failures: Vec<String>,
    /// The number of tables that the outcome names as a whole.
    stated_tables: usize,
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

async fn list_cells(oracle: &Client, function: &str) -> Vec<String> {
    let sql = format!(
        "SELECT table_name || '.' || column_name FROM pg_temp.{function}($1), generate_series(1, cells)"
    );
    oracle
        .query(&sql, &[&SUBJECT])
        .await
        .unwrap()
        .iter()
        .map(|row| row.get(0))
        .collect()
}

async fn fill(ddl: &str, key: &Value) -> (SqlFixture, Client) {
    let app = SqlFixture::postgresql(ddl).await;
    assert_eq!(
        app.query_value("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'")
            .await,
        key["tables"].to_string(),
        "the answer key is for another version"
    );
    let oracle = app.as_postgresql().server.connect_as_superuser().await;
    oracle
        .batch_execute(include_str!("discovery_corpus/markers.sql"))
        .await
        .unwrap();
    oracle
        .execute("SELECT pg_temp.fill($1::text::jsonb)", &[&key.to_string()])
        .await
        .unwrap();
    (app, oracle)
}

/// Returns the key of the data subject's row, and their address if the workflow asks for it.
async fn identify(oracle: &Client, settings: &Value) -> BTreeMap<String, String> {
    let address = elements(&settings["identifiers"]).find(|name| *name == "email");
    let mut values = BTreeMap::from_iter(
        address.map(|_| ("email".to_owned(), format!("zq{SUBJECT:02}q@example.com"))),
    );
    for (column, name) in settings["erase"][0]["where"].as_object().unwrap() {
        let row = oracle
            .query_one(
                "SELECT pg_temp.subject_row($1) ->> $2::text",
                &[&SUBJECT, column],
            )
            .await
            .unwrap();
        values.insert(name.as_str().unwrap().to_owned(), row.get(0));
    }
    values
}

async fn list_exported_bystanders(
    app: &SqlFixture,
    oracle: &Client,
    settings: &Value,
    subject: &Identifiers,
) -> Vec<String> {
    let mut found = Vec::new();
    for item in export_ok(
        &*app.connector(&app.target(&settings.to_string()).0),
        subject,
    )
    .await
    .1
    {
        let ExportItem::Record(table, record) = item else {
            panic!("the oracle does not read files")
        };
        let sql = "SELECT generate_series(1, pg_temp.foreign_markers($1, $2, $3))";
        found.extend(
            oracle
                .query(sql, &[&SUBJECT, &table, &record.to_string()])
                .await
                .unwrap()
                .iter()
                .map(|_| format!("{table}.(export)")),
        );
    }
    found
}

/// Exports and erases the data subject. The edit for each of the `omissions`, and of the content scan's, is to accept it.
async fn run_trial(
    app: &SqlFixture,
    oracle: &Client,
    mut settings: Value,
    omissions: Vec<String>,
) -> Trial {
    let values = identify(oracle, &settings).await;
    let subject = identifiers(&Vec::from_iter(
        values.iter().map(|(name, value)| (&**name, &**value)),
    ));
    let mut trial = Trial {
        markers: list_cells(oracle, "markers").await.len(),
        edits: omissions,
        ..Trial::default()
    };
    trial.bystanders = list_exported_bystanders(app, oracle, &settings, &subject).await;
    settings["contentScan"] = json!({});
    let mut shop = Deployment::start(app, &settings.to_string()).await;
    let scan = shop.scan().await;
    trial.failures.extend(scan.error);
    trial.edits.extend(
        scan.findings
            .iter()
            .map(|f| format!("{}.{}", f.table, f.column)),
    );
    settings["acceptedOmissions"] = trial.edits.iter().map(|name| json!({"target": "shop", "omission": name, "reason": "Retained", "because": "no rule"})).collect();
    shop.change(app, &settings.to_string());

    let request = shop
        .erase(json!(values))
        .await
        .map_err(|open| trial.failures.push(open.to_string()))
        .unwrap_or_default();
    let stated = elements(&request["steps"]).flat_map(|step| {
        let omissions = elements(&step["omissions"])
            .filter(|omission| omission["accepted"]["reason"] != "NoPersonalData");
        omissions
            .map(|omission| &omission["about"])
            .chain(elements(&step["evidence"]["sharedRowsKeptIn"]))
            .filter_map(Value::as_str)
    });
    let stated = std::collections::BTreeSet::from_iter(stated);
    trial.stated_tables = stated.iter().filter(|name| !name.contains('.')).count();
    trial.remaining = list_cells(oracle, "markers").await;
    trial.unreported = trial
        .remaining
        .iter()
        .filter(|cell| {
            !stated.contains(cell.as_str()) && !stated.contains(cell.split('.').next().unwrap())
        })
        .cloned()
        .collect();
    for cell in list_cells(oracle, "harmed").await {
        if cell.ends_with("(row)") {
            trial.other_rows.push(cell);
        } else {
            trial.bystanders.push(cell);
        }
    }
    trial
}

/// Accepts every proposal. For each omission for which the draft proposes nothing, picks the answer key's column if the
/// draft offers it, and `none` otherwise. Returns the last draft and those answers.
fn draft_with_answers(app: &SqlFixture, key: &Value) -> (String, Vec<String>) {
    let (subject, mut answers) = (key["subject"].as_str().unwrap(), Vec::new());
    loop {
        let arguments = format!(
            "--sample --accept-all --subject {subject}{}",
            answers.concat()
        );
        let draft = app.discover(&arguments, "").unwrap();
        let questions = Vec::from_iter(
            draft
                .lines()
                .filter_map(|line| line.split_once("  # --owner ")?.1.split_once('=')),
        );
        if questions.is_empty() {
            return (draft, answers);
        }
        let findings = app.discover("--check -", &draft).unwrap_err();
        for (table, options) in questions {
            assert!(
                findings.contains(&format!("omission `{table}")),
                "no finding demands an edit"
            );
            let column = options
                .split('|')
                .find(|column| key["owned"][table] == *column);
            answers.push(format!(" --owner={table}={}", column.unwrap_or("none")));
        }
    }
}

async fn evaluate_schema(name: &str, key: &Value) -> Trial {
    let variable = format!("DOMICILE_TEST_SCHEMA_{}", name.to_uppercase());
    let folder = std::env::var(&variable)
        .unwrap_or_else(|_| panic!("{variable} is not set: run `make soak PART=real_schemas`"));
    let (app, oracle) = fill(
        &std::fs::read_to_string(Path::new(&folder).join("schema.sql")).unwrap(),
        key,
    )
    .await;
    let (draft, answers) = draft_with_answers(&app, key);
    let findings = app.discover("--check -", &draft).err().unwrap_or_default();
    let list =
        |prefix: &str| {
            Vec::from_iter(findings.lines().filter_map(|line| {
                Some(line.strip_prefix(prefix)?.split("`: ").next()?.to_owned())
            }))
        };
    let mut trial = match list("  error: ") {
        failures if failures.is_empty() => {
            run_trial(&app, &oracle, to_settings(&draft), list("  omission `")).await
        }
        failures => Trial {
            failures,
            ..Trial::default()
        },
    };
    trial.edits.extend(answers);
    if key["heldOut"] == false || std::env::var_os("SHOW_HELD_OUT").is_some() {
        println!("{draft}{findings}{name}: {trial:?}");
    }
    trial
}

/// Returns the results for each schema in `SCHEMAS` (default: all), and the worst of each measure.
pub async fn evaluate() -> Vec<BenchResult> {
    let (mut results, mut worst) = (Vec::new(), BTreeMap::new());
    for key in ANSWER_KEYS.map(|key| serde_yaml::from_str::<Value>(key).unwrap()) {
        let (name, tables) = (
            key["name"].as_str().unwrap(),
            key["tables"].as_f64().unwrap(),
        );
        if std::env::var("SCHEMAS").is_ok_and(|names| !names.contains(name)) {
            continue;
        }
        let trial = Box::pin(evaluate_schema(name, &key)).await;
        for (measure, unit, count, whole) in [
            (
                "erased",
                "share",
                trial.markers - trial.remaining.len(),
                trial.markers.max(1) as f64,
            ),
            ("unreported", "markers", trial.unreported.len(), 1.0),
            ("bystanders", "markers", trial.bystanders.len(), 1.0),
            ("edits", "per 100 tables", trial.edits.len(), tables / 100.0),
            ("other-rows", "rows", trial.other_rows.len(), 1.0),
            ("stated-tables", "share", trial.stated_tables, tables),
            ("failures", "errors", trial.failures.len(), 1.0),
        ] {
            let value = count as f64 / whole;
            results.push(
                BenchResult::new(&format!("verified/{measure}/{name}"), unit, &[value]).unwrap(),
            );
            let worst = worst.entry((measure, unit)).or_insert(value);
            *worst = if measure == "erased" {
                value.min(*worst)
            } else {
                value.max(*worst)
            };
        }
    }
    results.extend(worst.into_iter().map(|((measure, unit), value)| {
        BenchResult::new(&format!("verified/{measure}"), unit, &[value]).unwrap()
    }));
    results
}

pub fn assert_acceptable(results: &[BenchResult], shortfalls: &[(&str, f64)]) {
    let min_erased = |row: &str| {
        shortfalls
            .iter()
            .find(|(name, _)| row.ends_with(name))
            .map_or(MIN_ERASED, |(_, share)| *share)
    };
    let missed = results
        .iter()
        .filter(|result| match result.name.split('/').nth(1) {
            Some("unreported" | "bystanders" | "failures") => result.max > 0.0,
            Some("erased") => {
                result.name != "verified/erased" && result.max < min_erased(&result.name)
            }
            Some("edits") => result.max > MAX_EDITS_PER_100_TABLES,
            _ => false,
        });
    assert_eq!(
        Vec::from_iter(missed.map(|result| (&result.name, result.max))),
        []
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: installs 26 applications"]
async fn erasure_on_real_schemas_survives_a_search_of_the_whole_database() {
    let results = evaluate().await;
    print!("{}", format_table(&results));
    assert_acceptable(&results, &KNOWN_SHORTFALLS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oracle_detects_a_false_map_and_a_rule_that_erases_bystanders() {
    let ddl = "CREATE TABLE users (id int PRIMARY KEY, name text); CREATE TABLE post (author int, body text);
        CREATE TABLE task (author int, assignee int, title text)";
    let key = json!({"tables": 3, "subject": "users", "owned": {"post": "author", "task": "author"}, "references": {"users.id": ["author", "assignee"]}});
    let settings = "{identifiers: [userId], erase: [{table: users, where: {id: userId}}, {table: task, follow: {assignee: users}}],
        dataMap: [{table: post, subjectData: Possible}]}";
    let (app, oracle) = fill(ddl, &key).await;
    let trial = run_trial(
        &app,
        &oracle,
        serde_yaml::from_str(settings).unwrap(),
        Vec::new(),
    )
    .await;
    assert_eq!(trial.remaining, ["post.body", "task.title"], "{trial:?}");
    assert_eq!(trial.unreported, ["task.title"]);
    assert_eq!(trial.bystanders, ["task.(export)", "task.title"]);
}
