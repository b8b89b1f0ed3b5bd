//! Tests that the date by which a target's residual copies are gone is checked when it arrives.

use domicile::api::names::rights::Role;
use domicile::gateway::api_types::Request;
use domicile::ledger::LedgerError;
use domicile::ledger::residue::{ResidueReport, report_residue};
use domicile::requests::residue::{ResidueBound, ResiduePlace};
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

/// Reports these periods as a worker does, and lets the operator collect the dates.
async fn report_bounds(fixture: &DeskFixture, days: &[(ResiduePlace, Option<u32>)]) {
    let to_bound = |(place, days): &(_, _)| ResidueBound::in_days(*place, *days, CAUSE.to_owned());
    let bounds: Vec<_> = days.iter().map(to_bound).collect();
    let ledger = &fixture.ledger;
    let db = target("db", &["here"]);
    assert_eq!(
        ledger.worker.report_residue_bounds(&db, &bounds).await,
        Ok(true)
    );
    let operator = ledger.postgres.connect_primary("w", Role::Observer).await;
    report_residue(&operator.unwrap(), &[]).await.unwrap();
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn date_is_withdrawn_while_a_period_is_extended() {
    with_timeout(async {
        for (place, longer) in [
            (ResiduePlace::Declared, Some(30)),
            (ResiduePlace::Logs, None),
        ] {
            let fixture = checked_ledger().await;
            let kept = erase(&fixture, 40, json!({})).await;
            report_bounds(&fixture, &[(place, Some(35))]).await;
            erase(
                &fixture,
                31,
                json!({"shards": [{"residue": "no time limit"}]}),
            )
            .await;
            report_bounds(&fixture, &[(place, longer)]).await;
            assert!(!has_task(&fixture).await, "that letter gave no date");

            let due = erase(&fixture, 18, json!({})).await;
            let not_due = erase(&fixture, 17, json!({})).await;
            report_bounds(&fixture, &[(place, longer)]).await;
            assert!(!has_date(&fixture, due).await);
            assert!(has_task(&fixture).await);
            assert!(has_date(&fixture, kept).await);
            assert!(has_date(&fixture, not_due).await);

            report_bounds(&fixture, &[(place, Some(18))]).await;
            assert!(has_date(&fixture, due).await);
            assert!(!has_task(&fixture).await);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifecycle_rule_must_outlast_the_lock_and_concerns_only_locked_versions() {
    with_timeout(async {
        let fixture = checked_ledger().await;
        let report_rule = async |days: Option<u32>| {
            let bounds = [
                (ResiduePlace::NoncurrentVersions, days),
                (ResiduePlace::UnlockedVersions, days.and(Some(2))),
            ];
            report_bounds(&fixture, &bounds).await;
        };
        // This reading precedes the end of the lock.
        let bounds = [
            (ResiduePlace::NoncurrentVersions, Some(3)),
            (ResiduePlace::UnlockedVersions, Some(10)),
        ];
        report_bounds(&fixture, &bounds).await;
        let locked = erase(&fixture, 20, json!({"lockedUntil": days_ago(4)})).await;
        let unlocked = erase(&fixture, 19, json!({})).await;
        report_rule(None).await;
        assert!(!has_date(&fixture, locked).await);
        assert!(has_date(&fixture, unlocked).await);
        assert!(has_task(&fixture).await);
        report_rule(Some(3)).await;
        assert!(has_date(&fixture, locked).await);
        assert!(!has_task(&fixture).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_reading_starts_a_worker_and_then_expires() {
    with_timeout(async {
        let fixture = checked_ledger().await;
        let id = erase(&fixture, 18, json!({})).await;
        report_bounds(&fixture, &[(ResiduePlace::Logs, None)]).await;
        let superuser = &fixture.ledger.superuser;
        for (hours, demand, stands) in [(1, 0, true), (25, 1, true), (60, 0, false)] {
            let sql = format!(
                "UPDATE ledger.residue_check SET period = '432 hours', read_at = now() - interval '{hours} hours' WHERE place = 'logs'"
            );
            superuser.batch_execute(&sql).await.unwrap();
            let sql = "SELECT (observer.demand() ->> 'steps')::integer";
            let steps: i32 = superuser.query_one(sql, &[]).await.unwrap().get(0);
            assert_eq!(steps, demand, "after {hours} hours");
            assert_eq!(has_date(&fixture, id).await, stands);
            let page = fixture.get("/").await.text;
            assert_eq!(page.contains("no worker has read"), !stands);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn task_ends_without_a_date_when_the_target_loses_its_store_or_its_bound() {
    with_timeout(async {
        let fixture = checked_ledger().await;
        let in_store = erase(&fixture, 20, store_probe()).await;
        report(&fixture, None, Some(35)).await;
        assert!(has_task(&fixture).await);
        // The worker's target has no store.
        report_bounds(&fixture, &[]).await;
        assert!(!has_task(&fixture).await);
        assert!(!has_date(&fixture, in_store).await);

        let declared = erase(&fixture, 19, json!({})).await;
        report_bounds(&fixture, &[(ResiduePlace::Declared, Some(30))]).await;
        assert!(has_task(&fixture).await);
        report_bounds(&fixture, &[]).await;
        assert!(!has_task(&fixture).await);
        assert!(!has_date(&fixture, declared).await);

        report(&fixture, None, Some(35)).await;
        assert!(has_task(&fixture).await, "the target has its store again");
    })
    .await;
}
