//! Tests the desk's task and request lists, and reads from a standby with their staleness.

use std::time::Duration;

use domicile::ledger::AttemptResult;
use domicile::ledger::desk::{ClosedFilter, OpenFilter, RequestRow, TaskKind};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{Finding, PrivacyRequestKind, RequestState, Severity, Submission};
use domicile::requests::outcome::Disposition;
use nix::sys::signal::Signal;
use uuid::Uuid;

use super::fixture::*;
use super::ledger_fixture::*;
use super::{REGION, claim_steps, step_result};
use crate::postgres_server::connect;
use crate::servers::wait_until;
use crate::with_timeout;

fn request_of_kind(kind: PrivacyRequestKind) -> Submission {
    Submission {
        kind,
        ..unique_deletion(true)
    }
}

fn ids(entries: &[RequestRow]) -> Vec<Uuid> {
    entries.iter().map(|entry| entry.id).collect()
}

fn retry_result(reason: &'static str) -> AttemptResult {
    AttemptResult::Retry {
        after: Duration::ZERO,
        reason,
        detail: format!("it says {reason}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_manual_tasks_by_legal_deadline() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let submit = async |submission: &Submission, days| -> Uuid {
            let encrypted = encrypt_submission(&fixture.keyring, submission, days);
            fixture
                .gateway
                .submit(&[encrypted], &targets)
                .await
                .unwrap();
            submission.id
        };
        // A request without a match and an export that is ready. Both are done in both targets.
        let unmatched = submit(&unique_deletion(true), 50).await;
        for target in ["a", "b"] {
            assert_eq!(fixture.finish_steps(target, Some(false)).await, 1);
        }
        let access = submit(&request_of_kind(PrivacyRequestKind::Access), 20).await;
        for target in &targets {
            fixture.export(target, &[b"data"], true).await;
        }
        let correction = submit(&request_of_kind(PrivacyRequestKind::Correction), 10).await;
        let unverified = Submission {
            needs_approval: true,
            ..unique_deletion(true)
        };
        let unverified = submit(&unverified, 30).await;
        // A request that lacks the identifier that both targets need, and an ordinary deletion.
        let missing_identifier = submit(&unique_deletion(true), 5).await;
        for target in ["a", "b"] {
            fixture
                .finish_next_step(target, retry_result("identifier"))
                .await;
        }
        submit(&unique_deletion(true), 40).await;

        let reader = fixture.postgres.reader("w", &[&fixture.postgres.address]);
        let tasks = reader.list_tasks(&TaskKind::ALL, None, 10).await.unwrap();
        assert!(tasks.is_fresh());
        let listed: Vec<_> = tasks
            .value
            .entries
            .iter()
            .map(|e| (e.id, e.task.unwrap()))
            .collect();
        let expected = [
            (missing_identifier, TaskKind::Resubmit),
            (correction, TaskKind::ExecuteManually),
            (access, TaskKind::DeliverExport),
            (unverified, TaskKind::Approve),
            (unmatched, TaskKind::ReviewNoMatch),
        ];
        assert_eq!(listed, expected);
        for (_, kind) in expected {
            assert_eq!(tasks.value.counts[&kind], 1, "{kind:?}");
        }
        assert_eq!(tasks.value.counts.len(), TaskKind::ALL.len());
        assert_eq!(tasks.value.entries[0].targets, ["a", "b"]);
        assert!(tasks.value.entries[2].fetch_by.is_some());
        assert_eq!(tasks.value.blockers, []);

        // Paginate, then filter by task kind.
        let mut after = None;
        let mut paged = Vec::new();
        while let [.., last] = &reader
            .list_tasks(&TaskKind::ALL, after, 2)
            .await
            .unwrap()
            .value
            .entries[..]
        {
            after = Some(last.cursor());
            paged.push(last.id);
        }
        assert_eq!(paged, [correction, unverified, unmatched]);
        let approvals = reader
            .list_tasks(&[TaskKind::Approve], None, 10)
            .await
            .unwrap();
        assert_eq!(ids(&approvals.value.entries), [unverified]);
        assert_eq!(
            approvals.value.counts, tasks.value.counts,
            "the counts ignore the filter"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocker_is_listed_once_for_all_affected_requests() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        for _ in 0..3 {
            fixture.submit(&unique_deletion(true), &targets).await;
        }
        let reader = fixture.postgres.reader("w", &[&fixture.postgres.address]);
        let blockers = async || {
            let list = reader.list_tasks(&TaskKind::ALL, None, 10).await.unwrap();
            assert_eq!(list.value.entries, []);
            list.value.blockers
        };
        // The first failures are retried for several minutes without being listed.
        for tries in 1..=5 {
            assert_eq!(blockers().await, [], "after {} tries", tries - 1);
            for step in claim_steps(&fixture.worker, "a", 10).await {
                fixture
                    .report_result(step_result(&step, retry_result("refused")))
                    .await;
            }
        }
        let refused = blockers().await;
        assert_eq!(refused.len(), 1, "{refused:?}");
        assert_eq!(refused[0].target.as_deref(), Some("a"));
        assert_eq!((&*refused[0].reason, refused[0].waiting), ("refused", 3));
        assert_eq!(refused[0].detail.as_deref(), Some("it says refused"));
        assert!(refused[0].nearest_deadline.is_some());

        // A target-wide failure replaces the target's other blockers.
        let down = Some(("unreachable", "start it"));
        fixture
            .worker
            .report_target_health("a", REGION, down, Duration::from_secs(600))
            .await
            .unwrap();
        let down = blockers().await;
        assert_eq!(down.len(), 1, "{down:?}");
        assert_eq!((&*down[0].reason, down[0].waiting), ("unreachable", 3));

        // Target `a` is removed from the workflow, and the rules of target `b` have an omission.
        fixture
            .worker
            .publish_targets(2, &targets[1..])
            .await
            .unwrap();
        let history = Finding::new(Severity::Omission, "list it").with_object("audit.history");
        let rules = targets[1].rules_digest();
        let accepted = fixture
            .worker
            .report_findings("b", REGION, &rules, &[history])
            .await;
        assert_eq!(accepted, Ok(true));
        let only_b = fixture.submit(&unique_deletion(true), &targets[1..]).await;
        assert_eq!(fixture.finish_steps("b", Some(true)).await, 4);
        assert!(fixture.get_request(only_b).await.held);
        let reasons: Vec<_> = blockers()
            .await
            .into_iter()
            .map(|t| (t.reason, t.waiting))
            .collect();
        let expected = [("retired", 3), ("rules-leave-out", 1)];
        assert_eq!(reasons, expected.map(|(reason, n)| (reason.to_owned(), n)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_and_paginates_request_lists() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let mut submitted = Vec::new();
        for kind in [
            PrivacyRequestKind::Deletion,
            PrivacyRequestKind::Correction,
            PrivacyRequestKind::Deletion,
            PrivacyRequestKind::Access,
            PrivacyRequestKind::Correction,
        ] {
            submitted.push(fixture.submit(&request_of_kind(kind), &targets).await);
        }
        let reader = fixture.postgres.reader("w", &[&fixture.postgres.address]);
        let list_open = async |states: &[RequestState], kind, after, limit| {
            let filter = OpenFilter {
                states: states.to_vec(),
                kind,
                ..OpenFilter::default()
            };
            reader.list_open(&filter, after, limit).await.unwrap().value
        };
        let open_states = [
            RequestState::AwaitingApproval,
            RequestState::Open,
            RequestState::InReview,
            RequestState::Ready,
        ];
        let full_list = list_open(&open_states, None, None, 10).await;
        assert_eq!(ids(&full_list), submitted);
        assert_eq!((full_list[0].steps, full_list[0].steps_done), (2, 0));
        let rest = list_open(&open_states, None, Some(full_list[1].cursor()), 2).await;
        assert_eq!(ids(&rest), submitted[2..4]);
        let deletions = list_open(&open_states, Some(PrivacyRequestKind::Deletion), None, 10).await;
        assert_eq!(ids(&deletions), [submitted[0], submitted[2]]);
        let corrections =
            list_open(&open_states, Some(PrivacyRequestKind::Correction), None, 10).await;
        assert_eq!(ids(&corrections), [submitted[1], submitted[4]]);
        let rest = list_open(
            &open_states,
            Some(PrivacyRequestKind::Correction),
            Some(corrections[0].cursor()),
            10,
        )
        .await;
        assert_eq!(ids(&rest), [submitted[4]]);
        assert_eq!(list_open(&[RequestState::Ready], None, None, 10).await, []);

        // Closed requests are listed newest first.
        for target in ["a", "b"] {
            assert_eq!(fixture.finish_steps(target, Some(true)).await, 2);
        }
        fixture
            .gateway
            .apply_action(
                submitted[1],
                "ben",
                &RequestAction::Close {
                    outcome: Some("refused".to_owned()),
                },
            )
            .await
            .unwrap();
        fixture
            .gateway
            .apply_action(submitted[3], "ben", &RequestAction::Withdraw)
            .await
            .unwrap();
        let final_states = [RequestState::Closed, RequestState::Withdrawn];
        let list_closed = async |kind, before, limit| {
            let filter = ClosedFilter {
                states: &final_states,
                kind,
                disposition: None,
                only_appeals: false,
            };
            reader
                .list_closed(filter, before, limit)
                .await
                .unwrap()
                .value
        };
        let closed = list_closed(None, None, 10).await.entries;
        assert_eq!(ids(&closed)[..2], [submitted[3], submitted[1]]);
        assert_eq!(closed.len(), 4);
        assert_eq!(closed[1].disposition(), Disposition::Refused);
        let rest = list_closed(None, list_closed(None, None, 1).await.next, 3).await;
        assert_eq!((&rest.entries[..], rest.next), (&closed[1..], None));
        let refused = list_closed(Some(PrivacyRequestKind::Correction), None, 10).await;
        assert_eq!(ids(&refused.entries), [submitted[1]]);
        let details = reader
            .get_request(submitted[1])
            .await
            .unwrap()
            .value
            .unwrap();
        assert_eq!(details.view.state, RequestState::Closed);
        assert_eq!(reader.get_request(Uuid::nil()).await.unwrap().value, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_from_standby_and_reports_staleness_when_primary_hangs() {
    with_timeout(async {
        let targets = two_targets();
        let fixture = LedgerFixture::with_targets(&targets).await;
        let standby = fixture.postgres.start_standby().await;
        let reader = fixture
            .postgres
            .reader("w", &[&fixture.postgres.address, &standby.address]);
        let lsn_tracker = reader.clone();
        let tracker_task = tokio::spawn(async move { lsn_tracker.track_primary_lsn().await });
        let id = fixture.submit(&unique_deletion(true), &targets).await;
        wait_until("the standby has replayed the request", async || {
            let standby_only = fixture.postgres.reader("w", &[&standby.address]);
            let result = standby_only.get_request(id).await.unwrap();
            assert_eq!(
                result.age(),
                None,
                "the age is unknown without contact to the primary"
            );
            result.value.is_some()
        })
        .await;

        // While the primary is frozen, the standby serves the read. Once it has replayed all WAL,
        // its result is as recent as the last sample of the primary's LSN, taken every second.
        let before_freeze = reader.get_request(id).await.unwrap();
        assert!(before_freeze.is_fresh());
        let lsn_sql = "SELECT pg_current_wal_lsn()::text";
        let lsn: String = fixture
            .superuser
            .query_one(lsn_sql, &[])
            .await
            .unwrap()
            .get(0);
        let standby_session = connect(&standby.superuser_config("postgres"))
            .await
            .unwrap();
        wait_until("the standby has caught up", async || {
            let sql = format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'");
            standby_session
                .query_one(&sql, &[])
                .await
                .unwrap()
                .get::<_, bool>(0)
        })
        .await;
        fixture.postgres.signal(Signal::SIGSTOP);
        let result = reader.get_request(id).await.unwrap();
        assert!(result.value.is_some());
        assert!(
            result.as_of.unwrap() + Duration::from_secs(1) >= before_freeze.as_of.unwrap(),
            "{:?}",
            result.age()
        );
        // The result ages from the last contact with the primary.
        wait_until("the result is stale", async || {
            let result = reader.get_request(id).await.unwrap();
            assert!(result.value.is_some());
            !result.is_fresh()
        })
        .await;

        // Once the primary resumes, it is queried again.
        fixture.postgres.signal(Signal::SIGCONT);
        wait_until("the result is fresh", async || {
            reader.get_request(id).await.unwrap().is_fresh()
        })
        .await;
        standby.kill();
        fixture.postgres.kill();
        assert!(
            reader.get_request(id).await.is_err(),
            "all instances are down"
        );
        tracker_task.abort();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_list_skips_no_request_at_its_search_limits() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        // The newest 1,500 have no outcome key, so each counts toward the 1,000 returned rows. The
        // others are alike, and exhaust the 50,000 searched rows.
        let withdrawn = [1, 1_000, 1_001, 51_000, 51_001, 52_000];
        let done = r#"[{"state": "done", "outcome": {"outcome": "absent"}, "evidence": {"found": true}}]"#;
        let ready = r#"[{"state": "ready"}]"#;
        let requests = format!(
            "INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, submitted_at, closed_at, answer_by, \
                subject, content, steps, outcome_key) \
             SELECT lpad(to_hex(n), 32, '0')::uuid, 'deletion', '{{eu-gdpr}}', 'api', state, now(), now(), now() - n * interval '1 s', \
                now(), '', '', steps, CASE WHEN n > 1500 THEN 'alike'::bytea END \
             FROM generate_series(1, 52000) n JOIN (VALUES ('closed', '{done}'::jsonb), ('withdrawn', '{ready}')) v (state, steps) \
                ON (state = 'withdrawn') = (n = ANY (ARRAY{withdrawn:?}))"
        );
        fixture.superuser.batch_execute(&requests).await.unwrap();
        let reader = fixture.postgres.reader("w", &[&fixture.postgres.address]);
        let (mut pages, mut cursor) = (Vec::new(), None);
        while pages.is_empty() || cursor.is_some() {
            let filter = ClosedFilter {
                states: &[RequestState::Closed, RequestState::Withdrawn],
                kind: None,
                disposition: Some(Disposition::Withdrawn),
 only_appeals: false,
            };
            let page = reader.list_closed(filter, cursor, 10).await.unwrap().value;
            pages.push(Vec::from_iter(page.entries.iter().map(|row| row.id.as_u128())));
            cursor = page.next;
        }
        assert_eq!(pages, Vec::from_iter(withdrawn.chunks(2)));
    })
    .await;
}
