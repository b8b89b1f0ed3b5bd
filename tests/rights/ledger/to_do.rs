//! Tests the desk's task and request lists, and reads from a standby with their staleness.

use std::time::Duration;

use domicile::ledger::desk::{RequestRow, OpenFilter, TaskKind};
use domicile::ledger::model::{Submission, Finding, PrivacyRequestKind, RequestState, Severity};
use domicile::ledger::{RequestAction, AttemptResult};
use nix::sys::signal::Signal;
use uuid::Uuid;

use super::bed::*;
use super::desk::*;
use super::{HERE, claim, finished};
use crate::bounded;
use crate::servers::until;

fn of_kind(kind: PrivacyRequestKind) -> Submission {
    Submission {
        kind,
        ..reviewed(true)
    }
}

fn ids(entries: &[RequestRow]) -> Vec<Uuid> {
    entries.iter().map(|entry| entry.id).collect()
}

fn failed(reason: &'static str) -> AttemptResult {
    AttemptResult::Retry {
        after: Duration::ZERO,
        reason,
        detail: format!("it says {reason}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_waits_for_a_person_is_listed_by_its_legal_date() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let file = async |filing: &Submission, days| -> Uuid {
            let it = sealed(&desk.keyring, filing, days);
            desk.gateway.submit(&[it], &targets).await.unwrap();
            filing.id
        };
        // A request without a match and an export that is ready. Both are done in both targets.
        let nobody = file(&reviewed(true), 50).await;
        for target in ["a", "b"] {
            assert_eq!(desk.finish(target, Some(false)).await, 1);
        }
        let copy = file(&of_kind(PrivacyRequestKind::Access), 20).await;
        for target in &targets {
            desk.export(target, &[b"data"], true).await;
        }
        let correction = file(&of_kind(PrivacyRequestKind::Correction), 10).await;
        let unproven = Submission {
            needs_approval: true,
            ..reviewed(true)
        };
        let unproven = file(&unproven, 30).await;
        // A request that lacks the identifier that both targets need, and an ordinary deletion.
        let nameless = file(&reviewed(true), 5).await;
        for target in ["a", "b"] {
            desk.end_first(target, failed("identifier")).await;
        }
        file(&reviewed(true), 40).await;

        let instances = desk.bed.instances("w", &[&desk.bed.address]);
        let all = instances.list_tasks(&TaskKind::ALL, None, 10).await.unwrap();
        assert!(all.is_fresh());
        let listed: Vec<_> = all
            .value
            .entries
            .iter()
            .map(|e| (e.id, e.task.unwrap()))
            .collect();
        let expected = [
            (nameless, TaskKind::Resubmit),
            (correction, TaskKind::ExecuteManually),
            (copy, TaskKind::DeliverExport),
            (unproven, TaskKind::Approve),
            (nobody, TaskKind::ReviewNoMatch),
        ];
        assert_eq!(listed, expected);
        for (_, work) in expected {
            assert_eq!(all.value.counts[&work], 1, "{work:?}");
        }
        assert_eq!(all.value.counts.len(), TaskKind::ALL.len());
        assert_eq!(all.value.entries[0].targets, ["a", "b"]);
        assert!(all.value.entries[2].fetch_by.is_some());
        assert_eq!(all.value.blockers, []);

        // Paginate, then filter by task kind.
        let mut after = None;
        let mut paged = Vec::new();
        while let [.., last] = &instances
            .list_tasks(&TaskKind::ALL, after, 2)
            .await
            .unwrap()
            .value
            .entries[..]
        {
            after = Some(last.cursor());
            paged.push(last.id);
        }
        assert_eq!(paged, [correction, unproven, nobody]);
        let one = instances.list_tasks(&[TaskKind::Approve], None, 10).await.unwrap();
        assert_eq!(ids(&one.value.entries), [unproven]);
        assert_eq!(one.value.counts, all.value.counts, "the counts ignore the filter");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_administrator_must_mend_is_one_line_however_many_wait() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        for _ in 0..3 {
            desk.file(&reviewed(true), &targets).await;
        }
        let instances = desk.bed.instances("w", &[&desk.bed.address]);
        let troubles = async || {
            let list = instances.list_tasks(&TaskKind::ALL, None, 10).await.unwrap();
            assert_eq!(list.value.entries, []);
            list.value.blockers
        };
        // The first failures are retried for several minutes without being listed.
        for tries in 1..=5 {
            assert_eq!(troubles().await, [], "after {} tries", tries - 1);
            for step in claim(&desk.worker, "a", 10).await {
                desk.end(finished(&step, failed("refused"))).await;
            }
        }
        let refused = troubles().await;
        assert_eq!(refused.len(), 1, "{refused:?}");
        assert_eq!(refused[0].target.as_deref(), Some("a"));
        assert_eq!((&*refused[0].reason, refused[0].waiting), ("refused", 3));
        assert_eq!(refused[0].detail.as_deref(), Some("it says refused"));
        assert!(refused[0].nearest_deadline.is_some());

        // A target-wide failure replaces the target's other blockers.
        let down = Some(("unreachable", "start it"));
        desk.worker
            .report_target_health("a", HERE, down, Duration::from_secs(60))
            .await
            .unwrap();
        let down = troubles().await;
        assert_eq!(down.len(), 1, "{down:?}");
        assert_eq!((&*down[0].reason, down[0].waiting), ("unreachable", 3));

        // Target `a` is removed from the workflow, and the rules of target `b` have an omission.
        desk.worker.publish_targets(2, &targets[1..]).await.unwrap();
        let history = Finding::new(Severity::Omission, "list it").with_object("audit.history");
        let rules = targets[1].rules_digest();
        let told = desk
            .worker
            .report_findings("b", HERE, Some(&rules), &[history])
            .await;
        assert_eq!(told, Ok(true));
        let only_b = desk.file(&reviewed(true), &targets[1..]).await;
        assert_eq!(desk.finish("b", Some(true)).await, 4);
        assert!(desk.read(only_b).await.held);
        let said: Vec<_> = troubles()
            .await
            .into_iter()
            .map(|t| (t.reason, t.waiting))
            .collect();
        let expected = [("retired", 3), ("rules-leave-out", 1)];
        assert_eq!(said, expected.map(|(reason, n)| (reason.to_owned(), n)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_have_what_is_looked_for_page_by_page() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let mut filed = Vec::new();
        for kind in [
            PrivacyRequestKind::Deletion,
            PrivacyRequestKind::Correction,
            PrivacyRequestKind::Deletion,
            PrivacyRequestKind::Access,
            PrivacyRequestKind::Correction,
        ] {
            filed.push(desk.file(&of_kind(kind), &targets).await);
        }
        let instances = desk.bed.instances("w", &[&desk.bed.address]);
        let open = async |states: &[RequestState], kind, after, most| {
            let filter = OpenFilter {
                states: states.to_vec(),
                kind,
                due_before: None,
            };
            instances.list_open(&filter, after, most).await.unwrap().value
        };
        let all = [
            RequestState::AwaitingApproval,
            RequestState::Open,
            RequestState::InReview,
            RequestState::Ready,
        ];
        let whole = open(&all, None, None, 10).await;
        assert_eq!(ids(&whole), filed);
        assert_eq!((whole[0].steps, whole[0].steps_done), (2, 0));
        let rest = open(&all, None, Some(whole[1].cursor()), 2).await;
        assert_eq!(ids(&rest), filed[2..4]);
        let deletions = open(&all, Some(PrivacyRequestKind::Deletion), None, 10).await;
        assert_eq!(ids(&deletions), [filed[0], filed[2]]);
        let corrections = open(&all, Some(PrivacyRequestKind::Correction), None, 10).await;
        assert_eq!(ids(&corrections), [filed[1], filed[4]]);
        let rest = open(
            &all,
            Some(PrivacyRequestKind::Correction),
            Some(corrections[0].cursor()),
            10,
        )
        .await;
        assert_eq!(ids(&rest), [filed[4]]);
        assert_eq!(open(&[RequestState::Ready], None, None, 10).await, []);

        // Closed requests are listed newest first.
        for target in ["a", "b"] {
            assert_eq!(desk.finish(target, Some(true)).await, 2);
        }
        desk.gateway
            .apply_action(
                filed[1],
                "ben",
                &RequestAction::Close {
                    outcome: Some("refused".to_owned()),
                },
            )
            .await
            .unwrap();
        desk.gateway
            .apply_action(filed[3], "ben", &RequestAction::Withdraw)
            .await
            .unwrap();
        let ways = [RequestState::Closed, RequestState::Withdrawn];
        let ended = instances.list_closed(&ways, None, None, 10).await.unwrap().value;
        assert_eq!(ids(&ended)[..2], [filed[3], filed[1]]);
        assert_eq!(ended.len(), 4);
        assert_eq!(ended[1].outcome.as_deref(), Some("refused"));
        let before = Some(ended[0].cursor());
        let rest = instances.list_closed(&ways, None, before, 10).await.unwrap().value;
        assert_eq!(rest, ended[1..]);
        let refused = instances
            .list_closed(&ways, Some(PrivacyRequestKind::Correction), None, 10)
            .await;
        assert_eq!(ids(&refused.unwrap().value), [filed[1]]);
        let one = instances.get_request(filed[1]).await.unwrap().value.unwrap();
        assert_eq!(one.view.state, RequestState::Closed);
        assert_eq!(instances.get_request(Uuid::nil()).await.unwrap().value, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_answers_for_a_primary_that_does_not_and_says_how_old_that_is() {
    bounded(async {
        let targets = both();
        let desk = Desk::with(&targets).await;
        let standby = desk.bed.standby().await;
        let instances = desk
            .bed
            .instances("w", &[&desk.bed.address, &standby.address]);
        let follower = instances.clone();
        let following = tokio::spawn(async move { follower.track_primary_lsn().await });
        let id = desk.file(&reviewed(true), &targets).await;
        until("the standby has replayed the request", async || {
            let alone = desk.bed.instances("w", &[&standby.address]);
            let read = alone.get_request(id).await.unwrap();
            assert_eq!(
                read.age(),
                None,
                "the age is unknown without contact to the primary"
            );
            read.value.is_some()
        })
        .await;

        // While the primary is frozen, the standby serves the read without a long delay.
        assert!(instances.get_request(id).await.unwrap().is_fresh());
        desk.bed.signal(Signal::SIGSTOP);
        let began = std::time::Instant::now();
        let read = instances.get_request(id).await.unwrap();
        assert!(read.value.is_some() && read.is_fresh(), "{:?}", read.age());
        assert!(
            began.elapsed() < Duration::from_secs(1),
            "{:?}",
            began.elapsed()
        );
        // The result ages from the last contact with the primary.
        until("the result is stale", async || {
            let read = instances.get_request(id).await.unwrap();
            assert!(read.value.is_some());
            !read.is_fresh()
        })
        .await;

        // Once the primary resumes, it is queried again.
        desk.bed.signal(Signal::SIGCONT);
        until("the result is fresh", async || {
            instances.get_request(id).await.unwrap().is_fresh()
        })
        .await;
        standby.kill();
        desk.bed.kill();
        assert!(instances.get_request(id).await.is_err(), "all instances are down");
        following.abort();
    })
    .await;
}
