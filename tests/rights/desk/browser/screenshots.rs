//! Generates the manual's screenshots from a desk with synthetic requests.
//!
//! `DOMICILE_SCREENSHOTS` names the output directory, which must be writable by everyone because tests give up root. Without it, the
//! images are discarded. If `DOMICILE_SCREENSHOTS_ALL` is also set, every page is captured at both widths.

use std::path::PathBuf;
use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::api::rights_workflow::Regime;
use domicile::ledger::AttemptResult;
use domicile::requests::actions::{Letter, Refusal, RefusalReason, RequestAction};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{
    Channel, FinalOutcome, Identifiers, PrivacyRequestKind, SubjectMessage, Submission,
};
use domicile::rules::deadlines::compute_deadlines;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use uuid::Uuid;

use super::driver::Browser;
use super::scenario::{CORRECTION_MESSAGE, DeskServer, sample_targets};
use crate::desk::fixture::{named_desk, team_lead};
use crate::ledger::fixture::{new_deletion, now};
use crate::ledger::ledger_fixture::LedgerFixture;
use crate::with_timeout;

const WORKFLOW: &str = "consumers";
const DESKTOP_WIDTH: u32 = 1440;
const MOBILE_WIDTH: u32 = 390;
const LAWS: [Regime; 4] = [
    Regime::EuGdpr,
    Regime::UsCaCcpa,
    Regime::UkGdpr,
    Regime::UsVa,
];
const ANALYST: &str = "user/desk:analyst@example.com";
const LEAD: &str = "user/desk:reviewer@example.com";

/// The number of closed requests that were received in each period of seven days, oldest first.
const CLOSED_PER_WEEK: [i64; 8] = [6, 9, 7, 11, 8, 10, 7, 3];

/// Moves closings and audit entries, which all happened just now, to plausible times after each request's receipt. The entries are
/// inserted again so that the audit log, which is not chained yet, is in chronological order.
const BACKDATE_SQL: &str = "
    UPDATE ledger.closed SET closed_at = least(now(), received_at + (20 + get_byte(uuid_send(id), 15) % 150) * interval '61 minutes');
    UPDATE ledger.closed SET responded_at = closed_at WHERE responded_at IS NOT NULL;
    WITH
    spans AS (
        SELECT id, received_at, closed_at AS until FROM ledger.closed
        UNION ALL SELECT id, received_at, least(now(), received_at + interval '187 minutes') FROM ledger.request),
    removed AS (DELETE FROM ledger.audit_entry RETURNING id, request, entry),
    timed AS (
        SELECT r.id, r.request, r.entry,
               s.received_at + (s.until - s.received_at) * percent_rank() OVER (PARTITION BY r.request ORDER BY r.id) AS at
        FROM removed r JOIN spans s ON s.id = r.request)
    INSERT INTO ledger.audit_entry (at, request, entry)
    SELECT at, request, jsonb_set(entry::jsonb, '{at}', to_jsonb(at))::text FROM timed ORDER BY at, id";

fn hours_ago(hours: i64) -> Timestamp {
    now() - SignedDuration::from_mins(hours * 60 + hours * 17 % 60)
}

fn evidence(erased: &Value, read_at: Timestamp) -> Evidence {
    let evidence = json!({"found": true, "erased": [erased], "probed": {"readAt": read_at}});
    serde_json::from_value(evidence).unwrap()
}

/// A ledger that is being filled with synthetic requests.
struct ScreenshotFixture {
    ledger: LedgerFixture,
    console: domicile::ledger::Ledger,
}

impl ScreenshotFixture {
    async fn new() -> Self {
        let ledger = LedgerFixture::named(WORKFLOW).await;
        ledger
            .worker
            .publish_targets(1, &sample_targets())
            .await
            .unwrap();
        ledger.worker.track_responses(1, true).await.unwrap();
        let console = ledger.postgres.ledger(WORKFLOW, Role::Desk);
        Self { ledger, console }
    }

    /// Submits a request that was received `hours` ago. Deletion and access requests await approval.
    async fn submit(&self, kind: PrivacyRequestKind, law: Regime, hours: i64) -> Uuid {
        let request = Submission {
            kind,
            regimes: vec![law],
            channel: match hours % 5 {
                0 => Channel::Agent,
                1 => Channel::Operator,
                _ => Channel::Api,
            },
            received_at: hours_ago(hours),
            needs_approval: !kind.is_manual(),
            identifiers: Identifiers::from_iter([
                ("email", format!("customer{hours}@mail.example")),
                ("customerId", (40_000 + hours).to_string()),
            ]),
            message: (kind == PrivacyRequestKind::Correction)
                .then(|| SubjectMessage(CORRECTION_MESSAGE.to_owned())),
            ..new_deletion("")
        };
        let due = compute_deadlines(&request.regimes, kind, request.received_at).unwrap();
        let keyring = &self.ledger.keyring;
        let encrypted = keyring.encrypt_submission(&request, due.acknowledge_by, due.answer_by);
        let (encrypted, targets) = ([encrypted.unwrap()], sample_targets());
        let submitted = self.console.submit_from_desk(&encrypted, &targets, ANALYST);
        submitted.await.unwrap();
        request.id
    }

    async fn apply(&self, id: Uuid, user: &str, action: RequestAction) {
        self.ledger
            .gateway
            .apply_action(id, user, &action)
            .await
            .unwrap();
    }

    async fn send_letter(&self, id: Uuid, letter: Letter) {
        self.apply(id, ANALYST, RequestAction::Letter { letter })
            .await;
    }

    /// Submits, acknowledges and approves a request. Workers claim the oldest steps first, so finish its steps before the next call.
    async fn start_request(&self, kind: PrivacyRequestKind, law: Regime, hours: i64) -> Uuid {
        let id = self.submit(kind, law, hours).await;
        self.send_letter(id, Letter::Receipt).await;
        self.apply(id, LEAD, RequestAction::Approve).await;
        id
    }

    /// Completes a deletion in two of the three systems.
    async fn erase_accounts_and_orders(&self, hours: i64) {
        let read_at = hours_ago(hours - 4);
        let accounts = json!({"rows": {"customer": 1, "address": 2}});
        let result = AttemptResult::Done(FinalOutcome::Absent, evidence(&accounts, read_at));
        self.ledger.finish_next_step("accounts", result).await;
        let orders = json!({"rows": {"orders": 14, "payment_method": 1}});
        let until = now() + SignedDuration::from_hours(24 * 12);
        let result =
            AttemptResult::Done(FinalOutcome::Bounded { until }, evidence(&orders, read_at));
        self.ledger.finish_next_step("orders", result).await;
    }

    async fn erase(&self, hours: i64) {
        self.erase_accounts_and_orders(hours).await;
        let proof = evidence(&json!({"documents": 3}), hours_ago(hours - 4));
        let result = AttemptResult::Done(FinalOutcome::Absent, proof);
        self.ledger.finish_next_step("newsletter", result).await;
    }

    async fn export(&self) {
        for system in sample_targets() {
            self.ledger.export(&system, &[b"data"], true).await;
        }
    }

    /// Adds the `n`th closed request. `n` selects its type, law and outcome.
    async fn add_closed(&self, n: usize, hours: i64) {
        let law = LAWS[n % 7 % LAWS.len()];
        let (id, letter) = match n % 12 {
            1 => {
                let id = self.submit(PrivacyRequestKind::Deletion, law, hours).await;
                let exempt = law == Regime::EuGdpr || law == Regime::UkGdpr;
                let refusal = Refusal {
                    reason: if exempt {
                        RefusalReason::Exempt
                    } else {
                        RefusalReason::NotVerifiable
                    },
                    section: exempt.then(|| "Art. 17(3)(b)".to_owned()),
                    explanation: None,
                };
                self.apply(id, LEAD, RequestAction::Refuse(refusal)).await;
                (id, Letter::Refusal)
            }
            2 | 6 | 9 => {
                let id = self
                    .start_request(PrivacyRequestKind::Access, law, hours)
                    .await;
                self.export().await;
                self.apply(id, LEAD, RequestAction::Fetch).await;
                self.apply(id, LEAD, RequestAction::Close { outcome: None })
                    .await;
                (id, Letter::Answer)
            }
            slot @ (3 | 7 | 10) => {
                let kind = if slot == 7 {
                    PrivacyRequestKind::Correction
                } else {
                    PrivacyRequestKind::OptOut
                };
                let id = self.submit(kind, law, hours).await;
                let outcome = Some("done".to_owned());
                self.apply(id, ANALYST, RequestAction::Close { outcome })
                    .await;
                (id, Letter::Answer)
            }
            _ => {
                let id = self
                    .start_request(PrivacyRequestKind::Deletion, law, hours)
                    .await;
                self.erase(hours).await;
                (id, Letter::Answer)
            }
        };
        self.send_letter(id, letter).await;
    }

    /// Fills the ledger, and returns the names and paths of the pages about single requests. The first is the one for the manual.
    async fn fill(&self) -> Vec<(&'static str, String)> {
        let mut n = 0;
        for (requests, weeks_ago) in CLOSED_PER_WEEK.into_iter().zip((0..8).rev()) {
            for position in (1..=requests).rev() {
                let hours = weeks_ago * 168 + position * 160 / requests;
                self.add_closed(n, hours).await;
                n += 1;
            }
        }
        let [eu, california, uk, virginia] = LAWS;
        let withdrawn = self.submit(PrivacyRequestKind::Access, uk, 300).await;
        self.apply(withdrawn, ANALYST, RequestAction::Withdraw)
            .await;
        let completed = self
            .start_request(PrivacyRequestKind::Deletion, virginia, 122)
            .await;
        self.erase(122).await;

        self.start_request(PrivacyRequestKind::Deletion, uk, 410)
            .await;
        for system in sample_targets() {
            self.ledger.finish_steps(&system.name, Some(false)).await;
        }
        let export = self
            .start_request(PrivacyRequestKind::Access, eu, 630)
            .await;
        self.export().await;

        let blocked = self
            .start_request(PrivacyRequestKind::Deletion, eu, 795)
            .await;
        self.erase_accounts_and_orders(795).await;
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(4_000),
            reason: "identifier",
            detail: "the rule requires the identifier phone, which the request lacks".to_owned(),
        };
        self.ledger.finish_next_step("newsletter", retry).await;

        let in_progress = self
            .start_request(PrivacyRequestKind::Deletion, california, 50)
            .await;
        self.erase_accounts_and_orders(50).await;
        let correction = self.submit(PrivacyRequestKind::Correction, eu, 840).await;
        let unverified = self.submit(PrivacyRequestKind::Deletion, eu, 602).await;
        for (kind, law, hours) in [
            (PrivacyRequestKind::Access, uk, 655),
            (PrivacyRequestKind::OptOut, california, 190),
            (PrivacyRequestKind::Deletion, virginia, 261),
            (PrivacyRequestKind::Access, california, 98),
            (PrivacyRequestKind::Correction, virginia, 77),
            (PrivacyRequestKind::Deletion, eu, 45),
            (PrivacyRequestKind::OptOut, virginia, 27),
            (PrivacyRequestKind::Deletion, california, 21),
            (PrivacyRequestKind::Access, eu, 3),
        ] {
            self.submit(kind, law, hours).await;
        }
        self.ledger
            .superuser
            .batch_execute(BACKDATE_SQL)
            .await
            .unwrap();
        vec![
            ("request-in-progress", format!("/requests/{in_progress}")),
            ("request-unverified", format!("/requests/{unverified}")),
            ("request-blocked", format!("/requests/{blocked}")),
            ("request-export", format!("/requests/{export}")),
            ("request-correction", format!("/requests/{correction}")),
            ("request-completed", format!("/requests/{completed}")),
            ("letters-open", format!("/requests/{unverified}/letters")),
            ("letters-closed", format!("/requests/{completed}/letters")),
            ("submitted", format!("/filed/{unverified}")),
            ("search-results", format!("/find/reference?like={export}")),
        ]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: generates the screenshots for the manual"]
async fn desk_screenshots() {
    with_timeout(async {
        let (browser, fixture) = tokio::join!(Browser::launch(), ScreenshotFixture::new());
        let request_pages = fixture.fill().await;
        let mut user = team_lead("officer");
        user.permissions.audit = true;
        let desk = named_desk(&fixture.ledger, WORKFLOW, &sample_targets(), &LAWS, user);
        let server = DeskServer::start(desk).await;
        let directory = std::env::var_os("DOMICILE_SCREENSHOTS").map(PathBuf::from);
        let capture = async |name: &str, path: &str, width: u32, whole_page: bool| {
            browser.set_viewport_width(width).await;
            browser.navigate(&format!("{}{path}", server.url)).await;
            let title = browser.title().await;
            let is_expected = title.contains(WORKFLOW) || path == "/requests/unknown";
            assert!(is_expected, "{path}: {title}");
            let image = browser.screenshot(whole_page).await;
            if let Some(directory) = &directory {
                let file = directory.join(format!("desk-{name}.png"));
                std::fs::write(&file, image).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
            }
        };
        browser.set_dark_mode(false).await;
        capture("overview", "/overview", DESKTOP_WIDTH, true).await;
        capture("request", &request_pages[0].1, DESKTOP_WIDTH, true).await;
        capture("audit-log", "/record", DESKTOP_WIDTH, false).await;
        capture("mobile", "/overview", MOBILE_WIDTH, false).await;

        if std::env::var_os("DOMICILE_SCREENSHOTS_ALL").is_some() {
            let pages = [
                ("overview", "/overview"),
                ("tasks", "/"),
                ("tasks-bulk", "/?what=approve"),
                ("open", "/open"),
                ("closed", "/ended"),
                ("metrics", "/figures"),
                ("register", "/register?sample=1"),
                ("audit-log", "/record"),
                ("find", "/find"),
                ("new-request", "/file"),
                ("import", "/file/table"),
                ("lookup-limits", "/looks"),
                ("not-found", "/requests/unknown"),
            ];
            let pages = pages.map(|(name, path)| (name, path.to_owned()));
            for (name, path) in pages.iter().chain(&request_pages) {
                for width in [DESKTOP_WIDTH, MOBILE_WIDTH] {
                    capture(&format!("{name}-{width}"), path, width, true).await;
                }
            }
        }
        browser.close().await;
    })
    .await;
}
