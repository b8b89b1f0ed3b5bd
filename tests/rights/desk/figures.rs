//! Tests the annual compliance metrics and the request register against fixed expected values for a
//! synthetic year.

use domicile::api::rights_workflow::Regime;
use domicile::ledger::RequestAction;
use domicile::ledger::acts::{Refusal, RefusalReason};
use domicile::ledger::model::{Submission, PrivacyRequestKind, RequestState};
use uuid::Uuid;

use super::bed::{Bed, CANARY, auditor, visitor};
use super::canary;
use crate::bounded;
use crate::ledger::desk::Desk as Ledger;

/// Builds a history of past requests, viewed by an auditor.
struct Past {
    bed: Bed,
}

impl Past {
    async fn new() -> Self {
        let mut bed = Bed::new().await;
        bed.visitor(auditor());
        Self { bed }
    }

    fn ledger(&self) -> &Ledger {
        &self.bed.ledger
    }

    async fn file(&self, kind: PrivacyRequestKind, regimes: &[Regime]) -> Uuid {
        let filing = Submission {
            regimes: regimes.to_vec(),
            review_if_no_match: false,
            ..canary(kind)
        };
        self.ledger().file(&filing, &self.bed.targets()).await
    }

    /// Submits a deletion and completes it in both targets. `found` is whether they had data of the
    /// subject.
    async fn deleted(&self, regimes: &[Regime], found: bool) -> Uuid {
        let id = self.file(PrivacyRequestKind::Deletion, regimes).await;
        for system in ["a", "b"] {
            self.ledger().finish(system, Some(found)).await;
        }
        id
    }

    async fn acted(&self, kind: PrivacyRequestKind, act: RequestAction) -> Uuid {
        let id = self.file(kind, &[Regime::EuGdpr]).await;
        self.ledger().gateway.apply_action(id, "ben", &act).await.unwrap();
        id
    }

    /// Sets the times at which a closed request was received and closed. Its deadline becomes 30
    /// days after receipt.
    async fn was(&self, id: Uuid, received: &str, ended: &str) {
        let sql = format!(
            "UPDATE ledger.closed SET received_at = '{received}', closed_at = '{ended}', \
             answer_by = timestamptz '{received}' + interval '30 days' WHERE id = '{id}'"
        );
        self.run(&sql).await;
    }

    async fn run(&self, sql: &str) {
        self.ledger().root.batch_execute(sql).await.unwrap();
    }
}

fn refuse(reason: RefusalReason, section: Option<&str>) -> RequestAction {
    RequestAction::Refuse(Refusal {
        reason,
        section: section.map(str::to_owned),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_years_figures_are_right_also_when_its_records_are_deleted() {
    bounded(async {
        let past = Past::new().await;
        let (eu, both) = ([Regime::EuGdpr], [Regime::EuGdpr, Regime::UsCaCcpa]);
        let whole = past.deleted(&eu, true).await;
        past.was(whole, "2020-03-01T10:00Z", "2020-03-01T10:05Z").await;
        let late = past.deleted(&eu, true).await;
        past.was(late, "2020-03-01T10:00Z", "2020-04-10T09:00Z").await;
        let part = past.deleted(&eu, true).await;
        past.was(part, "2020-05-01T10:00Z", "2020-05-03T10:00Z").await;
        past.run(&format!(
            "UPDATE ledger.closed SET steps = jsonb_set(steps, '{{0,omissions}}', '[{{\"about\": \"audit.log\", \
             \"accepted\": {{\"reason\": \"KeptKnowingly\", \"because\": \"=tax law\"}}}}]') WHERE id = '{part}'"
        ))
        .await;
        let nothing = past.deleted(&eu, false).await;
        assert_eq!(past.ledger().state(nothing).await, RequestState::NobodyFound);
        past.was(nothing, "2020-06-01T10:00Z", "2020-06-02T09:00Z").await;
        let exempt = refuse(RefusalReason::Exempt, Some("Art. 17(3)(b)"));
        let refused = past.acted(PrivacyRequestKind::Deletion, exempt).await;
        past.was(refused, "2020-07-01T10:00Z", "2020-07-11T10:00Z").await;
        let unknown = refuse(RefusalReason::NotVerifiable, None);
        let unknown = past.acted(PrivacyRequestKind::Access, unknown).await;
        past.was(unknown, "2020-07-01T10:00Z", "2020-07-04T10:00Z").await;
        let withdrawn = past.acted(PrivacyRequestKind::Deletion, RequestAction::Withdraw).await;
        past.was(withdrawn, "2020-08-01T10:00Z", "2020-10-01T10:00Z").await;
        let done = RequestAction::Close { outcome: Some("done".to_owned()) };
        let corrected = past.acted(PrivacyRequestKind::Correction, done).await;
        past.was(corrected, "2020-09-01T10:00Z", "2020-09-01T11:00Z").await;
        // It is already 2021 in the European Union, but still 2020 in California.
        let edge = past.deleted(&both, true).await;
        past.was(edge, "2021-01-01T05:00Z", "2021-01-01T06:00Z").await;
        let open = past.file(PrivacyRequestKind::Deletion, &eu).await;
        past.run(&format!(
            "UPDATE ledger.request SET received_at = '2020-12-30', answer_by = '2021-01-30' WHERE id = '{open}'"
        ))
        .await;

        let page = past.bed.get("/figures?year=2020").await;
        assert_eq!(page.status, 200, "{page:?}");
        assert!(page.text.contains("\"/figures.csv?year=2020&amp;labels=standard\""), "{}", page.text);
        let table = past.bed.get("/figures.csv?year=2020").await;
        let standard = past.bed.get("/figures.csv?year=2020&labels=standard").await;
        assert!(table.text.starts_with("\u{feff}law,requests,deletion,copy of their data,correction,opt-out\n"), "{}", table.text);
        assert!(standard.text.starts_with("\u{feff}law,requests,deletion,access,correction,opt-out\n"), "{}", standard.text);
        assert_eq!(table.headers["content-type"], "text/csv; charset=utf-8");
        let gdpr = "General Data Protection Regulation";
        for (legacy, label, figures) in [
            ("received", "received", ["7", "1", "1", "0"]),
            ("complied with in whole", "complied with in whole", ["2", "0", "1", "0"]),
            ("complied with in part", "complied with in part", ["1", "0", "0", "0"]),
            ("kept: =tax law", "data retained: =tax law", ["1", "0", "0", "0"]),
            ("nothing found", "no data found", ["1", "0", "0", "0"]),
            ("refused", "denied", ["1", "1", "0", "0"]),
            ("refused: the law permits it by Art. 17(3)(b)", "denied: legal exemption under Art. 17(3)(b)", ["1", "0", "0", "0"]),
            ("refused: nobody can make sure that it is them", "denied: identity could not be verified", ["0", "1", "0", "0"]),
            ("taken back", "withdrawn by requester", ["1", "0", "0", "0"]),
            ("not answered yet", "response pending", ["1", "0", "0", "0"]),
            // 1, 1, 2, 10 and 40 days.
            ("days until the answer: median", "median days to respond", ["2", "3", "1", ""]),
            ("days until the answer: mean", "mean days to respond", ["10.8", "3", "1", ""]),
            ("late", "late", ["2", "0", "0", "0"]),
        ] {
            for (csv, term) in [(&table, legacy), (&standard, label)] {
                let row = format!("{gdpr},{term},{}\n", figures.join(","));
                assert!(csv.text.contains(&row), "{row}{}", csv.text);
            }
            let cells = figures.map(|f| format!("<td>{}</td>", if f.is_empty() { "–" } else { f }));
            let row = format!("<th scope=\"row\">{label}</th>{}", cells.concat());
            assert!(page.text.contains(&row), "{row}\n{}", page.text);
        }
        let californian = "California Consumer Privacy Act,received,1,0,0,0\n";
        assert!(table.text.contains(californian), "{}", table.text);
        let next = past.bed.get("/figures.csv?year=2021").await;
        assert!(next.text.contains(&format!("{gdpr},received,1,0,0,0\n")), "{}", next.text);

        // With a retention period of one month, the requests are purged but the metrics stay the
        // same.
        assert_eq!(past.ledger().worker.purge_closed_requests(1).await, Ok(9));
        assert_eq!(past.bed.get(&format!("/requests/{whole}")).await.status, 404);
        assert_eq!(past.bed.get("/figures.csv?year=2020").await.text, table.text);
        assert_eq!(past.bed.get("/figures.csv?year=2021").await.text, next.text);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_register_has_each_request_and_nobody_who_asked() {
    bounded(async {
        let mut past = Past::new().await;
        let deleted = past.deleted(&[Regime::EuGdpr], true).await;
        let dash = refuse(RefusalReason::Exempt, Some("-2 Civ. Code"));
        let refused = past.acted(PrivacyRequestKind::Deletion, dash).await;
        let open = past.file(PrivacyRequestKind::Correction, &[Regime::EuGdpr]).await;
        let table = past.bed.get("/register.csv").await;
        assert_eq!(table.status, 200, "{table:?}");
        let rows: Vec<&str> = table.text.lines().collect();
        assert_eq!(rows.len(), 4, "{}", table.text);
        assert_eq!(
            rows[0],
            "\u{feff}reference,received,channel,asks for,laws,due,extended for,ended (UTC),answer,reason,ground,days,late,\
             systems searched,responded (UTC),received (UTC),due (UTC)"
        );
        for (id, said) in [
            (deleted, "complied with in whole,,,1,,a; b"),
            (refused, "refused,the law permits it,'-2 Civ. Code,1,,"),
            (open, "correction,General Data Protection Regulation,"),
        ] {
            let row = rows.iter().find(|row| row.starts_with(&id.to_string()));
            assert!(row.unwrap().contains(said), "{said}: {}", table.text);
        }
        let standard = past.bed.get("/register.csv?labels=standard").await.text;
        for expected in [
            "\u{feff}reference,received,channel,request type,laws,due,extension reason,closed (UTC),outcome,reason,legal grounds,days,late,\
             systems searched,responded (UTC),received (UTC),due (UTC)\n",
            "denied,legal exemption,'-2 Civ. Code,1,,",
        ] {
            assert!(standard.contains(expected), "{expected}: {standard}");
        }
        for url in ["/register.csv?labels=new", "/figures.csv?labels=", "/figures.csv?labels=standard&labels=x"] {
            let rejected = past.bed.get(url).await;
            assert_eq!(rejected.status, 400, "{url}");
            assert!(rejected.text.contains("The only supported value is labels=standard"), "{rejected:?}");
        }
        let some = past.bed.get("/register?sample=7").await;
        assert!(some.text.contains("&amp;labels=standard\" download"), "{}", some.text);
        for id in [deleted, refused, open] {
            assert!(
                some.text.contains(&format!("/requests/{id}\"")),
                "{}",
                some.text
            );
        }
        for page in [&table, &some] {
            assert!(!page.text.contains(CANARY));
        }
        let other = past.bed.get("/register.csv?year=2020").await;
        assert_eq!(other.text.lines().count(), 1, "{}", other.text);

        for wrong in ["/figures?year=x", "/register?year=", "/register?sample=x"] {
            assert_eq!(past.bed.get(wrong).await.status, 400, "{wrong}");
        }
        past.bed.visitor(visitor(true, true));
        let figures = past.bed.get("/figures").await;
        assert_eq!(figures.status, 200);
        assert!(!figures.text.contains("/register"));
        for page in ["/register", "/register.csv"] {
            assert_eq!(past.bed.get(page).await.status, 403, "{page}");
        }
        past.bed.visitor(visitor(false, true));
        for page in ["/figures", "/figures.csv"] {
            assert_eq!(past.bed.get(page).await.status, 403, "{page}");
        }
    })
    .await;
}
