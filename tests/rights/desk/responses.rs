//! Tests acknowledgments and final responses, the dates and metrics that depend on them, and the
//! checks before a request is closed.

use std::time::Duration;

use domicile::api::rights_workflow::Regime;
use domicile::ledger::AttemptResult;
use domicile::requests::actions::{Letter, RequestAction};
use domicile::requests::model::{Identifiers, PrivacyRequestKind, RequestState, Submission};
use domicile::rules::deadlines::{compute_deadlines, rules, year_at};
use jiff::{SignedDuration, Timestamp, ToSpan as _, Zoned};
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, PageResponse, auditor, read_only_user, team_lead};
use crate::ledger::fixture::now;
use crate::log::captured_logs;
use crate::with_timeout;

const CCPA: &str = "California Consumer Privacy Act";
const GDPR: &str = "General Data Protection Regulation";
const LAWS: [Regime; 2] = [Regime::UsCaCcpa, Regime::EuGdpr];

#[track_caller]
fn assert_shows(page: &PageResponse, text: &str) {
    assert!(page.text.contains(text), "{text}: {}", page.text);
}

fn days_ago(days: i64) -> Timestamp {
    now() - SignedDuration::from_hours(24 * days)
}

fn close_as_done() -> RequestAction {
    RequestAction::Close {
        outcome: Some("done".to_owned()),
    }
}

impl DeskFixture {
    /// Submits a correction with the deadlines of its laws.
    async fn submit_correction(&self, regimes: &[Regime], received_at: Timestamp) -> Uuid {
        let submission = Submission {
            regimes: regimes.to_vec(),
            received_at,
            ..canary_submission(PrivacyRequestKind::Correction)
        };
        let due = compute_deadlines(regimes, submission.kind, received_at).unwrap();
        let encrypted =
            self.ledger
                .keyring
                .encrypt_submission(&submission, due.acknowledge_by, due.answer_by);
        self.ledger
            .gateway
            .submit(&[encrypted.unwrap()], &self.targets())
            .await
            .unwrap();
        submission.id
    }

    async fn apply(&self, id: Uuid, action: &RequestAction) {
        self.ledger
            .gateway
            .apply_action(id, "ben", action)
            .await
            .unwrap();
    }

    async fn metrics(&self, regime: Regime, received_at: Timestamp) -> PageResponse {
        let year = year_at(rules(regime), received_at);
        self.get(&format!("/figures.csv?year={year}")).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_request_keeps_task_and_contact_until_response_is_sent() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let email = format!("{CANARY}@mail.example");
        let submission = Submission {
            needs_approval: true,
            identifiers: Identifiers::from_iter([
                ("customerId", "customer-six"),
                ("email", &*email),
            ]),
            ..canary_submission(PrivacyRequestKind::Deletion)
        };
        let id = fixture.ledger.submit(&submission, &fixture.targets()).await;
        let (path, letters) = (format!("/requests/{id}"), format!("/requests/{id}/letters"));
        fixture.set_user(team_lead("ada"));
        let refused = fixture
            .submit_form(
                &fixture.get(&path).await,
                &format!("{path}/refuse"),
                "reason=other",
            )
            .await;
        let next = fixture
            .get(refused.headers["location"].to_str().unwrap())
            .await;
        assert_shows(&next, &format!("href=\"{letters}\">Send response"));
        assert_shows(&fixture.get("/").await, "Send response <b>1</b>");
        assert_shows(&fixture.get("/?what=respond").await, &id.to_string());
        assert_shows(&fixture.get("/figures.csv").await, "response pending,1,");

        let page = fixture.get(&letters).await;
        assert!(!page.text.contains(CANARY));
        let show = format!("{letters}?language=en");
        for shown in [
            fixture.submit_form(&page, &show, "").await,
            fixture.submit_form(&next, &path, "").await,
        ] {
            assert_shows(&shown, &email);
            assert!(!shown.text.contains("customer-six"), "{}", shown.text);
            assert_eq!(shown.headers["etag"], "\"\"");
        }
        let audited =
            "SELECT count(*) FROM ledger.audit_entry WHERE entry::jsonb ->> 'act' = 'look'";
        assert_eq!(
            fixture
                .ledger
                .superuser
                .query_one(audited, &[])
                .await
                .unwrap()
                .get::<_, i64>(0),
            2
        );
        fixture.set_user(read_only_user(true, true));
        assert_eq!(fixture.submit_form(&page, &show, "").await.status, 403);

        fixture.set_user(team_lead("ada"));
        assert_eq!(
            fixture
                .submit_form(&page, &format!("{path}/letter"), "")
                .await
                .status,
            303
        );
        assert_shows(&fixture.get("/").await, "All tasks <b>0</b>");
        assert_shows(&fixture.get(&path).await, "Response sent");
        assert_shows(&fixture.get("/figures.csv").await, ",denied,1,");
        assert_eq!(fixture.submit_form(&page, &show, "").await.status, 410);
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_measure_time_to_response_not_to_closing() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(auditor());
        fixture.ledger.worker.track_responses(1, true).await.unwrap();
        let received = "2020-03-02T10:00:00Z".parse().unwrap();
        let answered = fixture.submit_correction(&[Regime::EuGdpr], received).await;
        let forgotten = fixture.submit_correction(&[Regime::EuGdpr], received).await;
        fixture.apply(answered, &close_as_done()).await;
        fixture.apply(forgotten, &close_as_done()).await;
        fixture.apply(answered, &RequestAction::Letter { letter: Letter::Answer }).await;
        // Both closed in time. One response was sent after 40 days, the other never.
        let backdate = "UPDATE ledger.closed SET closed_at = '2020-03-20T10:00Z'; \
             UPDATE ledger.closed SET responded_at = '2020-04-11T10:00Z' WHERE responded_at IS NOT NULL; \
             UPDATE ledger.contact SET expires_at = '2020-04-19T10:00Z'";
        fixture.ledger.superuser.batch_execute(backdate).await.unwrap();
        let metrics = fixture.metrics(Regime::EuGdpr, received).await;
        for line in [
            "complied with in whole,0,0,2,0",
            "closed without a recorded response,0,0,1,0",
            "mean days to respond,,,40,",
            "late,0,0,2,0",
        ] {
            assert_shows(&metrics, &format!("{GDPR},{line}\n"));
        }
        assert_shows(&fixture.get("/register.csv?year=2020").await, ",40,late,,2020-04-11 10:00,");
        assert_eq!(fixture.ledger.worker.purge_closed_requests(1).await, Ok(2));
        assert_eq!(fixture.metrics(Regime::EuGdpr, received).await.text, metrics.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overdue_acknowledgment_is_late_task_until_recorded() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let overdue = fixture
            .submit_correction(&[Regime::UsCaCcpa], days_ago(24))
            .await;
        // The GDPR sets the response deadline of this one, and the CCPA its acknowledgment deadline.
        let recent = fixture.submit_correction(&LAWS, now()).await;
        fixture
            .submit_correction(&[Regime::EuGdpr], days_ago(24))
            .await;
        let list = fixture.get("/").await;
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
        let filtered = fixture.get("/?what=acknowledge").await;
        assert_eq!(
            filtered.text.matches(", in California").count(),
            2,
            "{}",
            filtered.text
        );
        let path = format!("/requests/{overdue}");
        assert_shows(
            &fixture.get(&path).await,
            "Acknowledge by</dt><dd class=\"due late\">",
        );

        fixture
            .apply(
                overdue,
                &RequestAction::Letter {
                    letter: Letter::Extension,
                },
            )
            .await;
        assert_shows(&fixture.get("/").await, "Acknowledge <b>2</b>");
        let letters = fixture.get(&format!("{path}/letters")).await;
        assert_eq!(
            fixture
                .submit_form(&letters, &format!("{path}/letter"), "")
                .await
                .status,
            303
        );
        assert_shows(&fixture.get("/").await, "Acknowledge <b>1</b>");
        assert!(!fixture.get(&path).await.text.contains("Acknowledge by"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overdue_request_is_extended_only_after_timely_notice() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let id = fixture.submit_correction(&LAWS, days_ago(38)).await;
        let letter = Letter::Extension;
        fixture.apply(id, &RequestAction::Letter { letter }).await;
        let path = format!("/requests/{id}");
        let action = format!("{path}/extend");
        assert!(!fixture.get(&path).await.text.contains(&action));

        let backdate = "UPDATE ledger.audit_entry SET at = at - interval '20 days'";
        fixture
            .ledger
            .superuser
            .batch_execute(backdate)
            .await
            .unwrap();
        let page = fixture.get(&path).await;
        let response = fixture
            .submit_form(&page, &action, "reason=complexity")
            .await;
        assert_eq!(response.status, 303, "{response:?}");
        assert!(fixture.ledger.get_request(id).await.extended_to.is_some());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_law_counts_late_requests_by_its_own_deadline() {
    with_timeout(async {
        let fixture = DeskFixture::new().await;
        let received = days_ago(38);
        fixture.submit_correction(&LAWS, received).await;
        assert_shows(&fixture.metrics(Regime::EuGdpr, received).await, &format!("{GDPR},late,0,0,1,0\n"));
        assert_shows(&fixture.metrics(Regime::UsCaCcpa, received).await, &format!("{CCPA},late,0,0,0,0\n"));

        // The CCPA's deadline is the end of April 15 in California, or of May 30 if extended. The GDPR's is April 2 or June 2.
        let received = "2020-03-02T18:00:00Z".parse().unwrap();
        let extended_to = compute_deadlines(&LAWS, PrivacyRequestKind::Correction, received).unwrap().extension.unwrap().to;
        for (closed_at, extended) in [("2020-04-16T06:59Z", false), ("2020-04-16T07:00Z", false), ("2020-06-01T12:00Z", true)] {
            let id = fixture.submit_correction(&LAWS, received).await;
            if extended {
                fixture.apply(id, &RequestAction::Extend { to: extended_to, reason: "other".to_owned() }).await;
            }
            fixture.apply(id, &close_as_done()).await;
            let backdate = format!("UPDATE ledger.closed SET closed_at = '{closed_at}' WHERE id = '{id}'");
            fixture.ledger.superuser.batch_execute(&backdate).await.unwrap();
        }
        let metrics = fixture.metrics(Regime::EuGdpr, received).await;
        for (law, late) in [("All requests", 3), (GDPR, 2), (CCPA, 2)] {
            assert_shows(&metrics, &format!("{law},late,0,0,{late},0\n"));
        }
        assert_eq!(fixture.ledger.worker.purge_closed_requests(1).await, Ok(3));
        assert_eq!(fixture.metrics(Regime::EuGdpr, received).await.text, metrics.text);

        // A row from an earlier release has no time of response. 38 days is within the CCPA's period.
        let old_row = "INSERT INTO ledger.purged_count (received, kind, regimes, answer, grounds, days, late, n) \
             VALUES ('2020-03-02T18:00Z', 'deletion', '{us-ca-ccpa,eu-gdpr}', 'whole', '{}', 38, true, 1)";
        fixture.ledger.superuser.batch_execute(old_row).await.unwrap();
        let metrics = fixture.metrics(Regime::EuGdpr, received).await;
        assert_shows(&metrics, &format!("{GDPR},late,1,0,2,0\n"));
        assert_shows(&metrics, &format!("{CCPA},late,0,0,2,0\n"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn register_and_search_show_entered_date_of_receipt() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let mut user = team_lead("ada");
        user.permissions.audit = true;
        fixture.set_user(user);
        let day = Zoned::now().date() - 10.days();
        let fields = format!(
            "kind=deletion&channel=operator&received={day}&who.email={CANARY}%40mail.example"
        );
        assert_eq!(
            fixture
                .submit_form(&fixture.get("/file").await, "/file", &fields)
                .await
                .status,
            303
        );
        let register = fixture
            .get(&format!("/register.csv?year={}", day.year()))
            .await;
        assert_shows(&register, &format!(",{day},\"Mail, phone"));
        assert_eq!(
            register.text.lines().last().unwrap().rsplit(',').nth(1),
            Some(""),
            "no time was entered"
        );
        let cell = day.strftime("<td>%-d %b %Y</td>").to_string();
        assert_shows(
            &fixture
                .get(&format!("/register?year={}&sample=1", day.year()))
                .await,
            &cell,
        );
        let search = format!("identifier=email&value={CANARY}%40mail.example");
        let found = fixture
            .submit_form(&fixture.get("/find").await, "/find", &search)
            .await;
        assert_shows(
            &fixture
                .get(found.headers["location"].to_str().unwrap())
                .await,
            &cell,
        );

        // In California, both the receipt and the deadline are on the day before the UTC date.
        fixture
            .submit_correction(&[Regime::UsCaCcpa], "2020-03-03T02:30:00Z".parse().unwrap())
            .await;
        let register = fixture.get("/register.csv?year=2020").await;
        for cells in [
            ",2020-03-02,Web form",
            ",2020-04-15,",
            ",2020-03-03 02:30,2020-04-16 06:59\n",
        ] {
            assert_shows(&register, cells);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_undownloaded_export_needs_confirmation() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Access),
                &fixture.targets(),
            )
            .await;
        for target in fixture.targets() {
            fixture.ledger.export(&target, &[b"data"], true).await;
        }
        let path = format!("/requests/{id}");
        let (mut page, deliver) = (fixture.get(&path).await, format!("{path}/hand-over"));
        let confirmation = fixture.submit_form(&page, &deliver, "").await;
        assert_shows(&confirmation, "The export was never downloaded");
        page.text = page.text.replace("/hand-over", "/close");
        assert_eq!(
            fixture
                .submit_form(&page, &format!("{path}/close"), "")
                .await
                .status,
            409
        );
        assert_eq!(fixture.ledger.state(id).await, RequestState::Ready);
        assert_eq!(
            fixture
                .submit_form(&confirmation, &deliver, "")
                .await
                .status,
            303
        );
        assert_eq!(fixture.ledger.state(id).await, RequestState::Closed);
        assert_shows(&fixture.get(&path).await, "Response not recorded");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn superseding_request_requires_valid_replacement() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let targets = fixture.targets();
        let id = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Deletion), &targets)
            .await;
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(100),
            reason: "identifier",
            detail: String::new(),
        };
        fixture.ledger.finish_next_step("a", retry).await;
        fixture.ledger.finish_steps("b", Some(true)).await;
        let (path, supersede) = (
            format!("/requests/{id}"),
            format!("/requests/{id}/supersede"),
        );
        let page = fixture.get(&path).await;
        assert_shows(
            &page,
            &format!("name=\"again\" value=\"{id}\"><button class=\"first\">"),
        );
        assert_eq!(page.text.matches("<button class=\"first\">").count(), 1);

        let other_kind = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::OptOut), &targets)
            .await;
        let withdrawn = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Deletion), &targets)
            .await;
        fixture.apply(withdrawn, &RequestAction::Withdraw).await;
        for (reference, error) in [
            (String::new(), "Enter the full reference"),
            (Uuid::now_v7().to_string(), "no valid replacement"),
            (id.to_string(), "no valid replacement"),
            (other_kind.to_string(), "no valid replacement"),
            (withdrawn.to_string(), "no valid replacement"),
        ] {
            assert_shows(
                &fixture
                    .submit_form(&page, &supersede, &format!("replacement={reference}"))
                    .await,
                error,
            );
        }
        assert_eq!(fixture.ledger.state(id).await, RequestState::Open);
        let replacement = fixture
            .ledger
            .submit(&canary_submission(PrivacyRequestKind::Deletion), &targets)
            .await;
        assert_eq!(
            fixture
                .submit_form(&page, &supersede, &format!("replacement=+{replacement}"))
                .await
                .status,
            303
        );
        assert_eq!(fixture.ledger.state(id).await, RequestState::Closed);
    })
    .await;
}
