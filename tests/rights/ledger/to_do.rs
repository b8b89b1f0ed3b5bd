//! Tests the desk's task and request lists, and reads from a standby with their staleness.

use std::time::Duration;

use domicile::ledger::desk::{Entry, OpenFilter, Work};
use domicile::ledger::model::{Filing, Finding, Kind, State, Weight};
use domicile::ledger::{Act, How};
use nix::sys::signal::Signal;
use uuid::Uuid;

use super::bed::*;
use super::desk::*;
use super::{HERE, claim, finished};
use crate::bounded;
use crate::servers::until;

fn of_kind(kind: Kind) -> Filing {
    Filing {
        kind,
        ..reviewed(true)
    }
}

fn ids(entries: &[Entry]) -> Vec<Uuid> {
    entries.iter().map(|entry| entry.id).collect()
}

fn failed(reason: &'static str) -> How {
    How::Retry {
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
        let file = async |filing: &Filing, days| -> Uuid {
            let it = sealed(&desk.keyring, filing, days);
            desk.gateway.file(&[it], &targets).await.unwrap();
            filing.id
        };
        // A request without a match and an export that is ready. Both are done in both targets.
        let nobody = file(&reviewed(true), 50).await;
        for target in ["a", "b"] {
            assert_eq!(desk.finish(target, Some(false)).await, 1);
        }
        let copy = file(&of_kind(Kind::Access), 20).await;
        for target in &targets {
            desk.export(target, &[b"data"], true).await;
        }
        let correction = file(&of_kind(Kind::Correction), 10).await;
        let unproven = Filing {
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
        let all = instances.to_do(&Work::ALL, None, 10).await.unwrap();
        assert!(all.is_fresh());
        let listed: Vec<_> = all
            .what
            .entries
            .iter()
            .map(|e| (e.id, e.work.unwrap()))
            .collect();
        let expected = [
            (nameless, Work::FileAgain),
            (correction, Work::CarryOut),
            (copy, Work::HandOver),
            (unproven, Work::Approve),
            (nobody, Work::NobodyFound),
        ];
        assert_eq!(listed, expected);
        for (_, work) in expected {
            assert_eq!(all.what.counts[&work], 1, "{work:?}");
        }
        assert_eq!(all.what.counts.len(), Work::ALL.len());
        assert_eq!(all.what.entries[0].targets, ["a", "b"]);
        assert!(all.what.entries[2].fetch_by.is_some());
        assert_eq!(all.what.troubles, []);

        // Paginate, then filter by task kind.
        let mut after = None;
        let mut paged = Vec::new();
        while let [.., last] = &instances
            .to_do(&Work::ALL, after, 2)
            .await
            .unwrap()
            .what
            .entries[..]
        {
            after = Some(last.cursor());
            paged.push(last.id);
        }
        assert_eq!(paged, [correction, unproven, nobody]);
        let one = instances.to_do(&[Work::Approve], None, 10).await.unwrap();
        assert_eq!(ids(&one.what.entries), [unproven]);
        assert_eq!(one.what.counts, all.what.counts, "the counts ignore the filter");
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
            let list = instances.to_do(&Work::ALL, None, 10).await.unwrap();
            assert_eq!(list.what.entries, []);
            list.what.troubles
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
        assert!(refused[0].nearest.is_some());

        // A target-wide failure replaces the target's other blockers.
        let down = Some(("unreachable", "start it"));
        desk.worker
            .tell("a", HERE, down, Duration::from_secs(60))
            .await
            .unwrap();
        let down = troubles().await;
        assert_eq!(down.len(), 1, "{down:?}");
        assert_eq!((&*down[0].reason, down[0].waiting), ("unreachable", 3));

        // Target `a` is removed from the workflow, and the rules of target `b` have an omission.
        desk.worker.adopt(2, &targets[1..]).await.unwrap();
        let history = Finding::new(Weight::LeavesOut, "list it").about("audit.history");
        let rules = targets[1].rules();
        let told = desk
            .worker
            .report("b", HERE, Some(&rules), &[history])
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
            Kind::Deletion,
            Kind::Correction,
            Kind::Deletion,
            Kind::Access,
            Kind::Correction,
        ] {
            filed.push(desk.file(&of_kind(kind), &targets).await);
        }
        let instances = desk.bed.instances("w", &[&desk.bed.address]);
        let open = async |states: &[State], kind, after, most| {
            let filter = OpenFilter {
                states: states.to_vec(),
                kind,
                due_before: None,
            };
            instances.open(&filter, after, most).await.unwrap().what
        };
        let all = [
            State::AwaitingApproval,
            State::Open,
            State::InReview,
            State::Ready,
        ];
        let whole = open(&all, None, None, 10).await;
        assert_eq!(ids(&whole), filed);
        assert_eq!((whole[0].steps, whole[0].steps_done), (2, 0));
        let rest = open(&all, None, Some(whole[1].cursor()), 2).await;
        assert_eq!(ids(&rest), filed[2..4]);
        let deletions = open(&all, Some(Kind::Deletion), None, 10).await;
        assert_eq!(ids(&deletions), [filed[0], filed[2]]);
        let corrections = open(&all, Some(Kind::Correction), None, 10).await;
        assert_eq!(ids(&corrections), [filed[1], filed[4]]);
        let rest = open(
            &all,
            Some(Kind::Correction),
            Some(corrections[0].cursor()),
            10,
        )
        .await;
        assert_eq!(ids(&rest), [filed[4]]);
        assert_eq!(open(&[State::Ready], None, None, 10).await, []);

        // Closed requests are listed newest first.
        for target in ["a", "b"] {
            assert_eq!(desk.finish(target, Some(true)).await, 2);
        }
        desk.gateway
            .act(
                filed[1],
                "ben",
                &Act::Close {
                    outcome: Some("refused".to_owned()),
                },
            )
            .await
            .unwrap();
        desk.gateway
            .act(filed[3], "ben", &Act::Withdraw)
            .await
            .unwrap();
        let ways = [State::Closed, State::Withdrawn];
        let ended = instances.ended(&ways, None, None, 10).await.unwrap().what;
        assert_eq!(ids(&ended)[..2], [filed[3], filed[1]]);
        assert_eq!(ended.len(), 4);
        assert_eq!(ended[1].outcome.as_deref(), Some("refused"));
        let before = Some(ended[0].cursor());
        let rest = instances.ended(&ways, None, before, 10).await.unwrap().what;
        assert_eq!(rest, ended[1..]);
        let refused = instances
            .ended(&ways, Some(Kind::Correction), None, 10)
            .await;
        assert_eq!(ids(&refused.unwrap().what), [filed[1]]);
        let one = instances.request(filed[1]).await.unwrap().what.unwrap();
        assert_eq!(one.view.state, State::Closed);
        assert_eq!(instances.request(Uuid::nil()).await.unwrap().what, None);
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
        let following = tokio::spawn(async move { follower.follow().await });
        let id = desk.file(&reviewed(true), &targets).await;
        until("the standby has replayed the request", async || {
            let alone = desk.bed.instances("w", &[&standby.address]);
            let read = alone.request(id).await.unwrap();
            assert_eq!(
                read.age(),
                None,
                "the age is unknown without contact to the primary"
            );
            read.what.is_some()
        })
        .await;

        // While the primary is frozen, the standby serves the read without a long delay.
        assert!(instances.request(id).await.unwrap().is_fresh());
        desk.bed.signal(Signal::SIGSTOP);
        let began = std::time::Instant::now();
        let read = instances.request(id).await.unwrap();
        assert!(read.what.is_some() && read.is_fresh(), "{:?}", read.age());
        assert!(
            began.elapsed() < Duration::from_secs(1),
            "{:?}",
            began.elapsed()
        );
        // The result ages from the last contact with the primary.
        until("the result is stale", async || {
            let read = instances.request(id).await.unwrap();
            assert!(read.what.is_some());
            !read.is_fresh()
        })
        .await;

        // Once the primary resumes, it is queried again.
        desk.bed.signal(Signal::SIGCONT);
        until("the result is fresh", async || {
            instances.request(id).await.unwrap().is_fresh()
        })
        .await;
        standby.kill();
        desk.bed.kill();
        assert!(instances.request(id).await.is_err(), "all instances are down");
        following.abort();
    })
    .await;
}
