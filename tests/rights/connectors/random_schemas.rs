//! A seeded property test on PostgreSQL: random schemas and random rules, some of them wrong.
//!
//! `DOMICILE_SCHEMAS=n` sets the number of seeds, and `DOMICILE_FIRST_SEED=n` the first. A failure
//! prints the seed's schema and rules.

mod model;

use std::collections::{BTreeMap, BTreeSet};

use domicile::api::rights_targets::TableErasure;
use domicile::erasure::dry_run::DryRun;
use domicile::erasure::{PostgreSqlConnector, Subject};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{Finding, Severity};
use domicile::shared::postgres::PgConnector;
use serde_json::{Value, json};
use tokio_postgres::Client;

use self::model::{Relationship, RowId, SUBJECT_TABLE, SchemaModel};
use super::postgres::{PostgresFixture, WORKER_ROLE};
use super::suite::{ExportItem, erase, export_ok, identifiers};

const DEFAULT_SEEDS: u64 = 15;
const SUBJECT: RowId = RowId {
    table: SUBJECT_TABLE,
    tenant: 1,
    key: 1,
};

/// All rows, by their `uid`.
type Snapshot = BTreeMap<String, Value>;

async fn snapshot(admin: &Client, model: &SchemaModel) -> Snapshot {
    let tables = model
        .tables
        .iter()
        .map(|t| format!("SELECT uid, to_jsonb(t) FROM {} AS t", t.name));
    let rows = admin
        .query(&tables.collect::<Vec<_>>().join(" UNION ALL "), &[])
        .await
        .unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

/// The outcome of one seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SeedOutcome {
    Refused,
    Incomplete,
    Complete,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_rules_erase_and_export_only_the_subjects_rows() {
    let env_or = |name, default| std::env::var(name).map_or(default, |n| n.parse().unwrap());
    let (first, seeds) = (
        env_or("DOMICILE_FIRST_SEED", 0),
        env_or("DOMICILE_SCHEMAS", DEFAULT_SEEDS),
    );
    check_seeds(first, seeds).await;
}

#[ignore = "make soak: 2,000 more schemas, about a quarter of an hour"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_rules_are_safe_on_2000_more_schemas() {
    check_seeds(DEFAULT_SEEDS, 2_000).await;
}

async fn check_seeds(first: u64, seeds: u64) {
    let postgres = PostgresFixture::empty().await;
    let admin = postgres.server.connect_as_superuser().await;
    let mut outcomes: BTreeMap<SeedOutcome, u64> = BTreeMap::new();
    let mut violations = Vec::new();
    for seed in first..first + seeds {
        let model = SchemaModel::generate(seed);
        let grant = format!(
            "GRANT SELECT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO \"{WORKER_ROLE}\""
        );
        admin.batch_execute(&(model.sql() + &grant)).await.unwrap();
        match Box::pin(check_model(&postgres, &admin, &model)).await {
            Ok(outcome) => *outcomes.entry(outcome).or_default() += 1,
            Err(violation) => violations.push(format!(
                "seed {seed}: {violation}\n{}\n{}",
                json!(model.rules),
                model.sql()
            )),
        }
        let tables: Vec<&str> = model.tables.iter().map(|t| t.name.as_str()).collect();
        admin
            .batch_execute(&format!("DROP TABLE {}", tables.join(", ")))
            .await
            .unwrap();
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    // Refusing every rule set, or reporting an omission for each, would satisfy the properties too.
    println!("{outcomes:?}");
    for outcome in [
        SeedOutcome::Refused,
        SeedOutcome::Incomplete,
        SeedOutcome::Complete,
    ] {
        assert!(
            outcomes.get(&outcome).copied().unwrap_or(0) >= seeds / 8,
            "{outcomes:?}"
        );
    }
}

async fn check_model(
    postgres: &PostgresFixture,
    admin: &Client,
    model: &SchemaModel,
) -> Result<SeedOutcome, String> {
    let rules: Vec<TableErasure> = serde_json::from_value(json!(model.rules)).unwrap();
    let database = postgres.database(&[&postgres.server.address]);
    let address = PgConnector::for_store(&database, WORKER_ROLE, postgres.tls_dir.path(), "test");
    let inspector =
        PostgreSqlConnector::for_inspection(address.unwrap().into(), &rules, Default::default());
    let connector = postgres.connector_for_rules(rules);
    let subject = [identifiers(&[("personId", "1"), ("code", "1")])];
    let findings = connector.check().await.unwrap();
    // A cascade that only needs a declaration erases too much, but must leave nothing behind.
    let is_complete = findings
        .iter()
        .all(|f| f.severity == Severity::Advice || f.detail.contains("To delete them, declare"));
    if is_complete {
        let (evidence, items) = export_ok(&*connector, &subject[0]).await;
        check_export(model, &evidence, &items)?;
    }
    let before = snapshot(admin, model).await;
    let dry_run = inspector
        .dry_run(
            Subject {
                identifiers: &subject[0],
            },
            &[],
        )
        .await;
    let result = erase(&*connector, &subject).await;
    let after = snapshot(admin, model).await;
    if !result.is_ok_and(|results| results[0].is_ok()) {
        return if before == after {
            Ok(SeedOutcome::Refused)
        } else {
            Err("a failed erasure changed rows".into())
        };
    }
    check_dry_run(&dry_run.map_err(|error| error.detail)?, &before, &after)?;
    for (row, _) in &model.rows {
        if model.owners(*row) != BTreeSet::from([SUBJECT]) {
            check_other_subjects_row(model, *row, &findings, &before, &after)?;
        }
        if is_complete {
            check_nothing_is_left(model, *row, &after)?;
        }
    }
    Ok(if is_complete {
        SeedOutcome::Complete
    } else {
        SeedOutcome::Incomplete
    })
}

/// The dry run predicted how many rows the erasure deleted and updated.
fn check_dry_run(dry_run: &DryRun, before: &Snapshot, after: &Snapshot) -> Result<(), String> {
    let updated = after.iter().filter(|(uid, row)| before[*uid] != **row);
    let actual = (before.len() - after.len(), updated.count());
    (!dry_run.is_blocked() && (dry_run.deleted, dry_run.cleared) == actual)
        .then_some(())
        .ok_or_else(|| format!("deleted and updated {actual:?} rows after {dry_run:?}"))
}

/// Another subject's row changes only by losing a reference to an erased row, or by a reported cascade.
fn check_other_subjects_row(
    model: &SchemaModel,
    row: RowId,
    findings: &[Finding],
    before: &Snapshot,
    after: &Snapshot,
) -> Result<(), String> {
    let is_deleted = |row: RowId| !after.contains_key(&row.uid());
    let Some(current) = after.get(&row.uid()) else {
        let name = &model.tables[row.table].name;
        let reports = [
            format!("also deletes the rows of {name} that refer to it"),
            format!("cascades to the rows of {name} "),
        ];
        let is_reported = findings
            .iter()
            .any(|f| reports.iter().any(|report| f.detail.contains(report)));
        // Further down a cascade, the report names the table in which it first left the subject's rows.
        let mut deleted_parents = model
            .references(row)
            .filter(|(key, to)| key.action == "CASCADE" && is_deleted(*to));
        let is_explained =
            deleted_parents.any(|(_, to)| is_reported || !model.owners(to).contains(&SUBJECT));
        return is_explained
            .then_some(())
            .ok_or_else(|| format!("{row:?} was deleted without a report: {findings:?}"));
    };
    let mut expected = before[&row.uid()].clone();
    for (key, to) in model.references(row) {
        if (model.owners(to) == BTreeSet::from([SUBJECT]) || is_deleted(to))
            && current[&key.column].is_null()
        {
            expected[&key.column] = Value::Null;
        }
    }
    (*current == expected)
        .then_some(())
        .ok_or_else(|| format!("{row:?} of another subject became {current}"))
}

fn check_nothing_is_left(model: &SchemaModel, row: RowId, after: &Snapshot) -> Result<(), String> {
    let Some(current) = after.get(&row.uid()) else {
        return Ok(());
    };
    let is_own = model.owners(row) == BTreeSet::from([SUBJECT]);
    let mut mentions = model
        .references(row)
        .filter(|(key, to)| key.relationship == Relationship::Mention && *to == SUBJECT);
    if (is_own && !current[&model.tables[row.table].data_column].is_null())
        || mentions.any(|(key, _)| !current[&key.column].is_null())
    {
        return Err(format!("{row:?} is left without a finding: {current}"));
    }
    Ok(())
}

fn check_export(
    model: &SchemaModel,
    evidence: &Evidence,
    items: &[ExportItem],
) -> Result<(), String> {
    let uids = items.iter().filter_map(|item| match item {
        ExportItem::Record(_, record) => record.get("uid")?.as_str(),
        ExportItem::File(..) => None,
    });
    let uids: Vec<&str> = uids.collect();
    for (row, _) in &model.rows {
        let count = uids.iter().filter(|uid| **uid == row.uid()).count();
        let ancestry = model.ancestry(*row);
        let mentions = || {
            ancestry
                .iter()
                .filter(|r| r.table != SUBJECT_TABLE)
                .flat_map(|r| model.references(*r))
                .filter(|(key, _)| key.relationship == Relationship::Mention)
        };
        let allowed = if model.owners(*row).contains(&SUBJECT) {
            // A cascading row that names another subject too may be omitted, if the export reports that.
            let partial = evidence
                .get("partlyExportedTables")
                .and_then(Value::as_array);
            let is_reported =
                partial.is_some_and(|tables| tables.contains(&json!(model.tables[row.table].name)));
            usize::from(!(is_reported && mentions().any(|(_, to)| to != SUBJECT)))..=1
        } else {
            0..=0
        };
        if !allowed.contains(&count) {
            return Err(format!("{row:?} is exported {count} times: {evidence:?}"));
        }
    }
    Ok(())
}
