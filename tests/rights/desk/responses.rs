//! Tests acknowledgments and final responses, the dates and metrics that depend on them, and the
//! checks before a request is closed.

use std::time::Duration;

use domicile::api::rights_workflow::Regime;
use domicile::ledger::acts::Letter;
use domicile::ledger::model::{Submission, Identifiers, PrivacyRequestKind, RequestState};
use domicile::ledger::{RequestAction, AttemptResult};
use domicile::rules::deadlines::{clocks, rules, year_at};
use jiff::{SignedDuration, Timestamp, ToSpan as _, Zoned};
use uuid::Uuid;

use super::bed::{Bed, CANARY, Page, auditor, lead, visitor};
use super::canary;
use crate::bounded;
use crate::ledger::bed::now;
use crate::log::logged;

const CCPA: &str = "California Consumer Privacy Act";
const GDPR: &str = "General Data Protection Regulation";
const LAWS: [Regime; 2] = [Regime::UsCaCcpa, Regime::EuGdpr];

#[track_caller]
fn assert_shows(page: &Page, text: &str) {
    assert!(page.text.contains(text), "{text}: {}", page.text);
}

fn days_ago(days: i64) -> Timestamp {
    now() - SignedDuration::from_hours(24 * days)
}

fn fulfill() -> RequestAction {
    RequestAction::Close {
        outcome: Some("done".to_owned()),
    }
}

impl Bed {
    /// Submits a correction with the deadlines of its laws.
    async fn submit_correction(&self, regimes: &[Regime], received_at: Timestamp) -> Uuid {
        let filing = Submission {
            regimes: regimes.to_vec(),
            received_at,
            ..canary(PrivacyRequestKind::Correction)
        };
        let due = compute_deadlines(regimes, filing.kind, received_at).unwrap();
        let sealed = self
            .ledger
            .keyring
            .encrypt_submission(&filing, due.acknowledge_by, due.answer_by);
        self.ledger
            .gateway
            .submit(&[sealed.unwrap()], &self.targets())
            .await
            .unwrap();
        filing.id
    }

    async fn apply(&self, id: Uuid, act: &RequestAction) {
        self.ledger.gateway.apply_action(id, "ben", act).await.unwrap();
    }

    async fn metrics(&self, regime: Regime, received_at: Timestamp) -> Page {
        let year = year_at(rules(regime), received_at);
        self.get(&format!("/figures.csv?year={year}")).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_request_stays_on_the_list_with_its_address_until_the_letter_is_recorded() {
    bounded(async {
        let mut bed = Bed::new().await;
        let email = format!("{CANARY}@mail.example");
        let filing = Submission {
            needs_approval: true,
            identifiers: Identifiers::from_iter([
                ("customerId", "customer-six"),
                ("email", &*email),
            ]),
            ..canary(PrivacyRequestKind::Deletion)
        };
        let id = bed.ledger.file(&filing, &bed.targets()).await;
        let (path, letters) = (format!("/requests/{id}"), format!("/requests/{id}/letters"));
        bed.visitor(lead("ada"));
        let refused = bed
            .press(
                &bed.get(&path).await,
                &format!("{path}/refuse"),
                "reason=other",
            )
            .await;
        let next = bed.get(refused.headers["location"].to_str().unwrap()).await;
        assert_shows(&next, &format!("href=\"{letters}\">Send response"));
        assert_shows(&bed.get("/").await, "Send response <b>1</b>");
        assert_shows(&bed.get("/?what=respond").await, &id.to_string());
        assert_shows(&bed.get("/figures.csv").await, "not answered yet,1,");

        let page = bed.get(&letters).await;
        assert!(!page.text.contains(CANARY));
        let show = format!("{letters}?language=en");
        for shown in [
            bed.press(&page, &show, "").await,
            bed.press(&next, &path, "").await,
        ] {
            assert_shows(&shown, &email);
            assert!(!shown.text.contains("customer-six"), "{}", shown.text);
            assert_eq!(shown.headers["etag"], "\"\"");
        }
        let audited = "SELECT count(*) FROM ledger.record WHERE entry::jsonb ->> 'act' = 'look'";
        assert_eq!(
            bed.ledger
                .root
                .query_one(audited, &[])
                .await
                .unwrap()
                .get::<_, i64>(0),
            2
        );
        bed.visitor(visitor(true, true));
        assert_eq!(bed.press(&page, &show, "").await.status, 403);

        bed.visitor(lead("ada"));
        assert_eq!(
            bed.press(&page, &format!("{path}/letter"), "").await.status,
            303
        );
        assert_shows(&bed.get("/").await, "All tasks <b>0</b>");
        assert_shows(&bed.get(&path).await, "Response sent");
        assert_shows(&bed.get("/figures.csv").await, ",refused,1,");
        assert_eq!(bed.press(&page, &show, "").await.status, 410);
        assert!(!logged().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_measure_the_time_to_the_response_and_not_to_closing() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(auditor());
        bed.ledger.worker.track_responses(1, true).await.unwrap();
        let received = "2020-03-02T10:00:00Z".parse().unwrap();
        let answered = bed.submit_correction(&[Regime::EuGdpr], received).await;
        let forgotten = bed.submit_correction(&[Regime::EuGdpr], received).await;
        bed.apply(answered, &fulfill()).await;
        bed.apply(forgotten, &fulfill()).await;
        bed.apply(answered, &RequestAction::Letter { letter: Letter::Answer }).await;
        // Both closed in time. One response was sent after 40 days, the other never.
        let backdate = "UPDATE ledger.closed SET closed_at = '2020-03-20T10:00Z'; \
             UPDATE ledger.closed SET responded_at = '2020-04-11T10:00Z' WHERE responded_at IS NOT NULL; \
             UPDATE ledger.contact SET expires_at = '2020-04-19T10:00Z'";
        bed.ledger.root.batch_execute(backdate).await.unwrap();
        let metrics = bed.metrics(Regime::EuGdpr, received).await;
        for line in [
            "complied with in whole,0,0,2,0",
            "closed without a recorded response,0,0,1,0",
            "days until the answer: mean,,,40,",
            "late,0,0,2,0",
        ] {
            assert_shows(&metrics, &format!("{GDPR},{line}\n"));
        }
        assert_shows(&bed.get("/register.csv?year=2020").await, ",40,late,,2020-04-11 10:00,");
        assert_eq!(bed.ledger.worker.purge_closed_requests(1).await, Ok(2));
        assert_eq!(bed.metrics(Regime::EuGdpr, received).await.text, metrics.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overdue_acknowledgment_is_a_late_task_until_it_is_recorded() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let overdue = bed
            .submit_correction(&[Regime::UsCaCcpa], days_ago(24))
            .await;
        // The GDPR sets the response deadline of this one, and the CCPA its acknowledgment deadline.
        let recent = bed.submit_correction(&LAWS, now()).await;
        bed.submit_correction(&[Regime::EuGdpr], days_ago(24)).await;
        let list = bed.get("/").await;
        assert_shows(&list, "Acknowledge <b>2</b>");
        assert_shows(
            &list,
            &format!("<tr id=\"a-{overdue}\">\n<td class=\"due late\">"),
        );
        assert_shows(
            &list,
            &format!("<tr id=\"r-{overdue}\">\n<td class=\"due far\">"),
        );
        assert_shows(
            &list,
            &format!("<tr id=\"a-{recent}\">\n<td class=\"due far\">"),
        );
        let filtered = bed.get("/?what=acknowledge").await;
        assert_eq!(
            filtered.text.matches(", in California").count(),
            2,
            "{}",
            filtered.text
        );
        let path = format!("/requests/{overdue}");
        assert_shows(
            &bed.get(&path).await,
            "Acknowledge by</dt><dd class=\"due late\">",
        );

        bed.apply(
            overdue,
            &RequestAction::Letter {
                letter: Letter::Extension,
            },
        )
        .await;
        assert_shows(&bed.get("/").await, "Acknowledge <b>2</b>");
        let letters = bed.get(&format!("{path}/letters")).await;
        assert_eq!(
            bed.press(&letters, &format!("{path}/letter"), "")
                .await
                .status,
            303
        );
        assert_shows(&bed.get("/").await, "Acknowledge <b>1</b>");
        assert!(!bed.get(&path).await.text.contains("Acknowledge by"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_law_counts_late_requests_by_its_own_deadline() {
    bounded(async {
        let bed = Bed::new().await;
        let received = days_ago(38);
        bed.submit_correction(&LAWS, received).await;
        assert_shows(&bed.metrics(Regime::EuGdpr, received).await, &format!("{GDPR},late,0,0,1,0\n"));
        assert_shows(&bed.metrics(Regime::UsCaCcpa, received).await, &format!("{CCPA},late,0,0,0,0\n"));

        // The CCPA's deadline is the end of April 15 in California, or of May 30 if extended. The GDPR's is April 2 or June 2.
        let received = "2020-03-02T18:00:00Z".parse().unwrap();
        let extended_to = compute_deadlines(&LAWS, PrivacyRequestKind::Correction, received).unwrap().extension.unwrap().to;
        for (closed_at, extended) in [("2020-04-16T06:59Z", false), ("2020-04-16T07:00Z", false), ("2020-06-01T12:00Z", true)] {
            let id = bed.submit_correction(&LAWS, received).await;
            if extended {
                bed.apply(id, &RequestAction::Extend { to: extended_to, reason: "other".to_owned() }).await;
            }
            bed.apply(id, &fulfill()).await;
            let backdate = format!("UPDATE ledger.closed SET closed_at = '{closed_at}' WHERE id = '{id}'");
            bed.ledger.root.batch_execute(&backdate).await.unwrap();
        }
        let metrics = bed.metrics(Regime::EuGdpr, received).await;
        for (law, late) in [("All requests", 3), (GDPR, 2), (CCPA, 2)] {
            assert_shows(&metrics, &format!("{law},late,0,0,{late},0\n"));
        }
        assert_eq!(bed.ledger.worker.purge_closed_requests(1).await, Ok(3));
        assert_eq!(bed.metrics(Regime::EuGdpr, received).await.text, metrics.text);

        // A row from an earlier release has no time of response. 38 days is within the CCPA's period.
        let old_row = "INSERT INTO ledger.tally (received, kind, regimes, answer, grounds, days, late, n) \
             VALUES ('2020-03-02T18:00Z', 'deletion', '{us-ca-ccpa,eu-gdpr}', 'whole', '{}', 38, true, 1)";
        bed.ledger.root.batch_execute(old_row).await.unwrap();
        let metrics = bed.metrics(Regime::EuGdpr, received).await;
        assert_shows(&metrics, &format!("{GDPR},late,1,0,2,0\n"));
        assert_shows(&metrics, &format!("{CCPA},late,0,0,2,0\n"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_register_and_the_search_show_the_day_that_was_entered() {
    bounded(async {
        let mut bed = Bed::new().await;
        let mut user = lead("ada");
        user.permissions.audit = true;
        bed.visitor(user);
        let day = Zoned::now().date() - 10.days();
        let fields = format!(
            "kind=deletion&channel=operator&received={day}&who.email={CANARY}%40mail.example"
        );
        assert_eq!(
            bed.press(&bed.get("/file").await, "/file", &fields)
                .await
                .status,
            303
        );
        let register = bed.get(&format!("/register.csv?year={}", day.year())).await;
        assert_shows(&register, &format!(",{day},\"by letter"));
        assert_eq!(
            register.text.lines().last().unwrap().rsplit(',').nth(1),
            Some(""),
            "no time was entered"
        );
        let cell = day.strftime("<td>%-d %b %Y</td>").to_string();
        assert_shows(
            &bed.get(&format!("/register?year={}&sample=1", day.year()))
                .await,
            &cell,
        );
        let search = format!("identifier=email&value={CANARY}%40mail.example");
        let found = bed.press(&bed.get("/find").await, "/find", &search).await;
        assert_shows(
            &bed.get(found.headers["location"].to_str().unwrap()).await,
            &cell,
        );

        // In California, both the receipt and the deadline are on the day before the UTC date.
        bed.submit_correction(&[Regime::UsCaCcpa], "2020-03-03T02:30:00Z".parse().unwrap())
            .await;
        let register = bed.get("/register.csv?year=2020").await;
        for cells in [
            ",2020-03-02,by a form",
            ",2020-04-15,",
            ",2020-03-03 02:30,2020-04-16 06:59\n",
        ] {
            assert_shows(&register, cells);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_was_never_downloaded_is_deleted_only_after_a_confirmation() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let id = bed.ledger.file(&canary(PrivacyRequestKind::Access), &bed.targets()).await;
        for target in bed.targets() {
            bed.ledger.export(&target, &[b"data"], true).await;
        }
        let path = format!("/requests/{id}");
        let (mut page, deliver) = (bed.get(&path).await, format!("{path}/hand-over"));
        let confirmation = bed.press(&page, &deliver, "").await;
        assert_shows(&confirmation, "The export was never downloaded");
        page.text = page.text.replace("/hand-over", "/close");
        assert_eq!(
            bed.press(&page, &format!("{path}/close"), "").await.status,
            409
        );
        assert_eq!(bed.ledger.state(id).await, RequestState::Ready);
        assert_eq!(bed.press(&confirmation, &deliver, "").await.status, 303);
        assert_eq!(bed.ledger.state(id).await, RequestState::Closed);
        assert_shows(&bed.get(&path).await, "Response not recorded");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_marked_as_replaced_only_with_a_valid_replacement() {
    bounded(async {
        let mut bed = Bed::new().await;
        bed.visitor(lead("ada"));
        let targets = bed.targets();
        let id = bed.ledger.file(&canary(PrivacyRequestKind::Deletion), &targets).await;
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(100),
            reason: "identifier",
            detail: String::new(),
        };
        bed.ledger.end_first("a", retry).await;
        bed.ledger.finish("b", Some(true)).await;
        let (path, supersede) = (
            format!("/requests/{id}"),
            format!("/requests/{id}/supersede"),
        );
        let page = bed.get(&path).await;
        assert_shows(
            &page,
            &format!("name=\"again\" value=\"{id}\"><button class=\"first\">"),
        );
        assert_eq!(page.text.matches("<button class=\"first\">").count(), 1);

        let other_kind = bed.ledger.file(&canary(PrivacyRequestKind::OptOut), &targets).await;
        let withdrawn = bed.ledger.file(&canary(PrivacyRequestKind::Deletion), &targets).await;
        bed.apply(withdrawn, &RequestAction::Withdraw).await;
        for (reference, error) in [
            (String::new(), "Enter the full reference"),
            (Uuid::now_v7().to_string(), "No request has this reference"),
            (id.to_string(), "must be another request"),
            (other_kind.to_string(), "the same type of request"),
            (withdrawn.to_string(), "without being fulfilled"),
        ] {
            assert_shows(
                &bed.press(&page, &supersede, &format!("replacement={reference}"))
                    .await,
                error,
            );
        }
        assert_eq!(bed.ledger.state(id).await, RequestState::Open);
        let replacement = bed.ledger.file(&canary(PrivacyRequestKind::Deletion), &targets).await;
        assert_eq!(
            bed.press(&page, &supersede, &format!("replacement=+{replacement}"))
                .await
                .status,
            303
        );
        assert_eq!(bed.ledger.state(id).await, RequestState::Closed);
    })
    .await;
}
