//! Tests the annual compliance metrics and the request register against fixed expected values for a
//! synthetic year.

use domicile::api::rights_workflow::Regime;
use domicile::requests::actions::{Refusal, RefusalReason, RequestAction};
use domicile::requests::model::{PrivacyRequestKind, RequestState, Submission};
use uuid::Uuid;

use super::canary_submission;
use super::fixture::{CANARY, DeskFixture, auditor, read_only_user};
use crate::ledger::ledger_fixture::LedgerFixture;
use crate::with_timeout;

/// Builds a history of past requests, viewed by an auditor.
struct RequestHistory {
    fixture: DeskFixture,
}

impl RequestHistory {
    async fn new() -> Self {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(auditor());
        Self { fixture }
    }

    fn ledger(&self) -> &LedgerFixture {
        &self.fixture.ledger
    }

    async fn submit(&self, kind: PrivacyRequestKind, regimes: &[Regime]) -> Uuid {
        let submission = Submission {
            regimes: regimes.to_vec(),
            review_if_no_match: false,
            ..canary_submission(kind)
        };
        self.ledger()
            .submit(&submission, &self.fixture.targets())
            .await
    }

    /// Submits a deletion and completes it in both targets. `found` is whether they had data of the
    /// subject.
    async fn complete_deletion(&self, regimes: &[Regime], found: bool) -> Uuid {
        let id = self.submit(PrivacyRequestKind::Deletion, regimes).await;
        for target in ["a", "b"] {
            self.ledger().finish_steps(target, Some(found)).await;
        }
        id
    }

    async fn submit_and_apply(&self, kind: PrivacyRequestKind, action: RequestAction) -> Uuid {
        let id = self.submit(kind, &[Regime::EuGdpr]).await;
        self.ledger()
            .gateway
            .apply_action(id, "ben", &action)
            .await
            .unwrap();
        id
    }

    /// Sets the times at which a closed request was received and closed. Its deadline becomes 30
    /// days after receipt.
    async fn backdate(&self, id: Uuid, received: &str, closed: &str) {
        let sql = format!(
            "UPDATE ledger.closed SET received_at = '{received}', closed_at = '{closed}', \
             answer_by = timestamptz '{received}' + interval '30 days' WHERE id = '{id}'"
        );
        self.execute_sql(&sql).await;
    }

    async fn execute_sql(&self, sql: &str) {
        self.ledger().superuser.batch_execute(sql).await.unwrap();
    }
}

fn refuse(reason: RefusalReason, section: Option<&str>) -> RequestAction {
    RequestAction::Refuse(Refusal {
        reason,
        section: section.map(str::to_owned),
        explanation: None,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn annual_metrics_are_correct_and_survive_request_purge() {
    with_timeout(async {
        let history = RequestHistory::new().await;
        let (eu, both) = ([Regime::EuGdpr], [Regime::EuGdpr, Regime::UsCaCcpa]);
        let complete = history.complete_deletion(&eu, true).await;
        history.backdate(complete, "2020-03-01T10:00Z", "2020-03-01T10:05Z").await;
        let late = history.complete_deletion(&eu, true).await;
        history.backdate(late, "2020-03-01T10:00Z", "2020-04-10T09:00Z").await;
        let partial = history.complete_deletion(&eu, true).await;
        history.backdate(partial, "2020-05-01T10:00Z", "2020-05-03T10:00Z").await;
        history.execute_sql(&format!(
            "UPDATE ledger.closed SET outcome_key = NULL, steps = jsonb_set(steps, '{{0,omissions}}', '[{{\"about\": \"audit.log\", \
             \"accepted\": {{\"reason\": \"KeptKnowingly\", \"because\": \"=tax law\"}}}}]') WHERE id = '{partial}'"
        ))
        .await;
        let no_match = history.complete_deletion(&eu, false).await;
        assert_eq!(history.ledger().state(no_match).await, RequestState::NobodyFound);
        history.backdate(no_match, "2020-06-01T10:00Z", "2020-06-02T09:00Z").await;
        let exempt = refuse(RefusalReason::Exempt, Some("Art. 17(3)(b)"));
        let refused = history.submit_and_apply(PrivacyRequestKind::Deletion, exempt).await;
        history.backdate(refused, "2020-07-01T10:00Z", "2020-07-11T10:00Z").await;
        let unverifiable = refuse(RefusalReason::NotVerifiable, None);
        let unverifiable = history.submit_and_apply(PrivacyRequestKind::Access, unverifiable).await;
        history.backdate(unverifiable, "2020-07-01T10:00Z", "2020-07-04T10:00Z").await;
        let withdrawn = history.submit_and_apply(PrivacyRequestKind::Deletion, RequestAction::Withdraw).await;
        history.backdate(withdrawn, "2020-08-01T10:00Z", "2020-10-01T10:00Z").await;
        let close = RequestAction::Close { outcome: Some("done".to_owned()) };
        let corrected = history.submit_and_apply(PrivacyRequestKind::Correction, close).await;
        history.backdate(corrected, "2020-09-01T10:00Z", "2020-09-01T11:00Z").await;
        // It is already 2021 in the European Union, but still 2020 in California.
        let new_year = history.complete_deletion(&both, true).await;
        history.backdate(new_year, "2021-01-01T05:00Z", "2021-01-01T06:00Z").await;
        let open = history.submit(PrivacyRequestKind::Deletion, &eu).await;
        history.execute_sql(&format!(
            "UPDATE ledger.request SET received_at = '2020-12-30', answer_by = '2021-01-30' WHERE id = '{open}'"
        ))
        .await;

        let page = history.fixture.get("/figures?year=2020").await;
        assert_eq!(page.status, 200, "{page:?}");
        assert!(page.text.contains("\"/figures.csv?year=2020\""), "{}", page.text);
        let csv = history.fixture.get("/figures.csv?year=2020").await;
        let standard = history.fixture.get("/figures.csv?year=2020&labels=standard").await;
        assert_eq!(standard.text, csv.text);
        assert!(standard.text.starts_with("\u{feff}law,requests,deletion,access,correction,opt-out\n"), "{}", standard.text);
        assert_eq!(csv.headers["content-type"], "text/csv; charset=utf-8");
        let gdpr = "General Data Protection Regulation";
        for (label, values) in [
            ("received", ["7", "1", "1", "0"]),
            ("complied with in whole", ["2", "0", "1", "0"]),
            ("complied with in part", ["1", "0", "0", "0"]),
            ("data retained: =tax law", ["1", "0", "0", "0"]),
            ("no data found", ["1", "0", "0", "0"]),
            ("denied", ["1", "1", "0", "0"]),
            ("denied: legal exemption under Art. 17(3)(b)", ["1", "0", "0", "0"]),
            ("denied: identity could not be verified", ["0", "1", "0", "0"]),
            ("withdrawn by requester", ["1", "0", "0", "0"]),
            ("response pending", ["1", "0", "0", "0"]),
            // 1, 1, 2, 10 and 40 days.
            ("median days to respond", ["2", "3", "1", ""]),
            ("mean days to respond", ["10.8", "3", "1", ""]),
            ("late", ["2", "0", "0", "0"]),
        ] {
            let row = format!("{gdpr},{label},{}\n", values.join(","));
            assert!(csv.text.contains(&row), "{row}{}", csv.text);
            let cells = values.map(|f| format!("<td>{}</td>", if f.is_empty() { "–" } else { f }));
            let row = format!("<th scope=\"row\">{label}</th>{}", cells.concat());
            assert!(page.text.contains(&row), "{row}\n{}", page.text);
        }
        let californian = "California Consumer Privacy Act,received,1,0,0,0\n";
        assert!(csv.text.contains(californian), "{}", csv.text);
        let next_year = history.fixture.get("/figures.csv?year=2021").await;
        assert!(next_year.text.contains(&format!("{gdpr},received,1,0,0,0\n")), "{}", next_year.text);

        // With a retention period of one month, the requests are purged but the metrics stay the
        // same.
        assert_eq!(history.ledger().worker.purge_closed_requests(1).await, Ok(9));
        assert_eq!(history.fixture.get(&format!("/requests/{complete}")).await.status, 404);
        assert_eq!(history.fixture.get("/figures.csv?year=2020").await.text, csv.text);
        assert_eq!(history.fixture.get("/figures.csv?year=2021").await.text, next_year.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn register_lists_every_request_without_identifiers() {
    with_timeout(async {
        let mut history = RequestHistory::new().await;
        let deleted = history.complete_deletion(&[Regime::EuGdpr], true).await;
        let leading_dash = refuse(RefusalReason::Exempt, Some("-2 Civ. Code"));
        let refused = history.submit_and_apply(PrivacyRequestKind::Deletion, leading_dash).await;
        let open = history.submit(PrivacyRequestKind::Correction, &[Regime::EuGdpr]).await;
        let csv = history.fixture.get("/register.csv").await;
        assert_eq!(csv.status, 200, "{csv:?}");
        let rows: Vec<&str> = csv.text.lines().collect();
        assert_eq!(rows.len(), 4, "{}", csv.text);
        assert_eq!(
            rows[0],
            "\u{feff}reference,received,channel,request type,laws,due,extension reason,closed (UTC),outcome,reason,legal grounds,days,late,\
             systems searched,responded (UTC),received (UTC),due (UTC)"
        );
        for (id, expected_cells) in [
            (deleted, "complied with in whole,,,1,,a; b"),
            (refused, "denied,legal exemption,'-2 Civ. Code,1,,"),
            (open, "correction,General Data Protection Regulation,"),
        ] {
            let row = rows.iter().find(|row| row.starts_with(&id.to_string()));
            assert!(row.unwrap().contains(expected_cells), "{expected_cells}: {}", csv.text);
        }
        let standard = history.fixture.get("/register.csv?labels=standard").await.text;
        assert_eq!(standard, csv.text);
        let sample = history.fixture.get("/register?sample=7").await;
        assert!(sample.text.contains("\"/register.csv?year="), "{}", sample.text);
        for id in [deleted, refused, open] {
            assert!(
                sample.text.contains(&format!("/requests/{id}\"")),
                "{}",
                sample.text
            );
        }
        for page in [&csv, &sample] {
            assert!(!page.text.contains(CANARY));
        }
        let other_year = history.fixture.get("/register.csv?year=2020").await;
        assert_eq!(other_year.text.lines().count(), 1, "{}", other_year.text);

        for invalid_url in ["/figures?year=x", "/register?year=", "/register?sample=x"] {
            assert_eq!(history.fixture.get(invalid_url).await.status, 400, "{invalid_url}");
        }
        history.fixture.set_user(read_only_user(true, true));
        let metrics_page = history.fixture.get("/figures").await;
        assert_eq!(metrics_page.status, 200);
        assert!(!metrics_page.text.contains("/register"));
        for page in ["/register", "/register.csv"] {
            assert_eq!(history.fixture.get(page).await.status, 403, "{page}");
        }
        history.fixture.set_user(read_only_user(false, true));
        for page in ["/figures", "/figures.csv"] {
            assert_eq!(history.fixture.get(page).await.status, 403, "{page}");
        }
    })
    .await;
}
