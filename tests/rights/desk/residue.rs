//! Tests that the date by which a store's residual copies are gone is checked when it arrives.

use domicile::api::names::rights::Role;
use domicile::gateway::api_types::Request;
use domicile::ledger::LedgerError;
use domicile::ledger::residue::{ResidueReport, report_residue};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use uuid::Uuid;

use super::fixture::DeskFixture;
use crate::ledger::fixture::target;
use crate::with_timeout;

const CAUSE: &str = "store main: backups are turned off";
const TASK: &str = "Copies of erased data in db are past their removal date";

fn days_ago(days: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_hours(days * 24)
}

/// Returns a ledger whose target `db` has been checked for 100 days.
async fn checked_ledger() -> DeskFixture {
    let fixture = DeskFixture::new().await;
    let ledger = &fixture.ledger;
    let targets = [target("db", &["here"])];
    ledger.worker.publish_targets(99, &targets).await.unwrap();
    let sql = "INSERT INTO ledger.residue_check (target, first_checked_at) VALUES ('db', now() - interval '100 days')";
    ledger.superuser.batch_execute(sql).await.unwrap();
    fixture
}

fn store_probe() -> Value {
    json!({"standbys": {"showIt": 2, "awayOrBehind": 0}})
}

/// Adds a deletion that closed `age` days ago, with a date 18 days after that.
async fn erase(fixture: &DeskFixture, age: i64, probed: Value) -> Uuid {
    let sql = "INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, submitted_at, closed_at, answer_by, subject, content, steps) \
        VALUES ($1, 'deletion', '{eu-gdpr}', 'api', 'closed', $2, $2, $2, now(), '', '', $3)";
    let id = Uuid::now_v7();
    let erased_at = days_ago(age);
    let steps = json!([{"target": "db", "state": "done", "finished_at": erased_at, "evidence": {"found": true, "probed": probed},
        "outcome": {"outcome": "bounded", "until": days_ago(age - 18)}}]);
    let superuser = &fixture.ledger.superuser;
    let inserted = superuser.execute(sql, &[&id, &erased_at, &steps]).await;
    inserted.unwrap();
    id
}

/// Reports the ages, in days, of the last cleanup and of the oldest backup.
async fn report(fixture: &DeskFixture, cleaned: Option<i64>, backups: Option<i64>) {
    let postgres = &fixture.ledger.postgres;
    let operator = postgres.connect_primary("w", Role::Observer).await.unwrap();
    let report = ResidueReport {
        target: "db".to_owned(),
        cleaned_before: cleaned.map(days_ago),
        copies_since: backups.map(days_ago),
        cause: CAUSE.to_owned(),
    };
    report_residue(&operator, &[report]).await.unwrap();
}

async fn has_date(fixture: &DeskFixture, id: Uuid) -> bool {
    let request = Request::from(fixture.ledger.get_request(id).await);
    let outcome = request.outcome.unwrap();
    let has_date = outcome.residue_until.is_some();
    assert_eq!(outcome.unbounded_residue.is_empty(), has_date);
    assert_eq!(request.steps[0].until.is_some(), has_date);
    let letter = fixture.get(&format!("/requests/{id}/letters")).await.text;
    assert_eq!(letter.contains("cannot give a date"), !has_date);
    has_date
}

async fn has_task(fixture: &DeskFixture) -> bool {
    let counts = fixture.ledger.counts().await;
    let has_task = counts.overdue_residue.contains_key("db");
    let page = fixture.get("/").await.text;
    assert_eq!([page.contains(TASK), page.contains(CAUSE)], [has_task; 2]);
    has_task
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn date_is_withdrawn_while_older_backups_remain() {
    with_timeout(async {
        let fixture = checked_ledger().await;
        let kept = erase(&fixture, 40, store_probe()).await;
        assert!(!has_date(&fixture, kept).await, "nothing has confirmed it");
        report(&fixture, Some(36), Some(35)).await;
        assert!(!has_task(&fixture).await);

        // The backups were turned off right after the first of these erasures.
        let due = erase(&fixture, 19, store_probe()).await;
        let external = erase(&fixture, 19, json!({"standbys": "text"})).await;
        let not_due = erase(&fixture, 17, store_probe()).await;
        report(&fixture, Some(1), Some(35)).await;
        assert!(!has_date(&fixture, due).await);
        assert!(has_task(&fixture).await);
        for id in [external, not_due, kept] {
            assert!(has_date(&fixture, id).await);
        }

        report(&fixture, Some(1), Some(0)).await;
        assert!(has_date(&fixture, due).await);
        assert!(!has_task(&fixture).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_cleanup_counts_until_the_backups_from_before_it_are_gone() {
    with_timeout(async {
        let fixture = checked_ledger().await;
        let id = erase(&fixture, 30, store_probe()).await;
        let mut rewritten_later = store_probe();
        rewritten_later["tablesRewrittenWithinDays"] = json!(10);
        let large = erase(&fixture, 25, rewritten_later).await;
        report(&fixture, Some(31), Some(48)).await;
        for cleaned in [None, Some(20)] {
            report(&fixture, cleaned, Some(21)).await;
            assert!(!has_date(&fixture, id).await);
            assert!(has_task(&fixture).await);
        }
        report(&fixture, Some(1), Some(18)).await;
        assert!(has_date(&fixture, id).await);
        assert!(!has_date(&fixture, large).await);

        let superuser = &fixture.ledger.superuser;
        let purge = "DELETE FROM ledger.closed";
        superuser.batch_execute(purge).await.unwrap();
        report(&fixture, Some(1), Some(18)).await;
        assert!(has_task(&fixture).await, "the copies outlast the requests");
        report(&fixture, Some(1), None).await;
        assert!(!has_task(&fixture).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_check_confirms_earlier_erasures_and_only_the_operator_reports() {
    with_timeout(async {
        let fixture = checked_ledger().await;
        let postgres = &fixture.ledger.postgres;
        let superuser = &fixture.ledger.superuser;
        let forget = "DELETE FROM ledger.residue_check";
        superuser.batch_execute(forget).await.unwrap();
        let id = erase(&fixture, 30, store_probe()).await;
        report(&fixture, None, Some(17)).await;
        assert!(!has_date(&fixture, id).await);
        assert!(!has_task(&fixture).await);
        report(&fixture, Some(0), Some(17)).await;
        assert!(has_date(&fixture, id).await);

        let gateway = postgres.connect_primary("w", Role::Gateway).await.unwrap();
        let denied = LedgerError::Rejected("42501".to_owned());
        assert_eq!(report_residue(&gateway, &[]).await, Err(denied));
    })
    .await;
}
