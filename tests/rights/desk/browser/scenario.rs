//! Serves a desk over HTTP and fills its ledger with typical requests: every kind of task, overdue
//! requests, a failing target, and closed requests.

use std::sync::Arc;
use std::time::Duration;

use domicile::desk::http_security::{AllowedHosts, with_security_layer};
use domicile::desk::pages;
use domicile::desk::state::Desk;
use domicile::ledger::AttemptResult;
use domicile::requests::actions::RequestAction;
use domicile::requests::export_format;
use domicile::requests::export_format::FrameTag;
use domicile::requests::model::{
    FinalOutcome, Identifiers, PrivacyRequestKind, SubjectMessage, Submission,
};
use domicile::requests::notices::Recipient;
use domicile::requests::workflow_file::Target;
use domicile::rules::deadlines::compute_deadlines;
use jiff::{Timestamp, ToSpan as _};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::super::fixture::CANARY;
use crate::ledger::REGION;
use crate::ledger::fixture::{new_deletion, target};
use crate::ledger::ledger_fixture::LedgerFixture;

/// A desk that listens on a local port until it is dropped.
pub struct DeskServer {
    pub url: String,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for DeskServer {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl DeskServer {
    pub async fn start(desk: Arc<Desk>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let url = format!("http://{host}");
        let names = AllowedHosts {
            is_allowed: Arc::new(move |requested_host| requested_host == host),
            origin: Some(url.clone()),
        };
        let app = with_security_layer(pages::router(desk.clone()), names, Arc::default());
        Self {
            url,
            tasks: [
                tokio::spawn(async move { axum::serve(listener, app).await.unwrap() }),
                tokio::spawn(async move { desk.run_background_tasks().await }),
            ],
        }
    }
}

pub fn sample_targets() -> [Target; 3] {
    ["accounts", "orders", "newsletter"].map(|name| target(name, &[REGION]))
}

/// The IDs of the sample requests that tests refer to.
pub struct SampleRequests {
    /// The request with the earliest deadline among those that await approval.
    pub unverified: Uuid,
    pub blocked: Uuid,
    pub export_ready: Uuid,
    pub completed: Uuid,
    pub correction: Uuid,
}

/// The data subject's message in a correction request.
pub const CORRECTION_MESSAGE: &str = "I have moved. My address is:\n4 Main Street";

/// Submits a request that was received `days` ago.
async fn submit(
    ledger: &LedgerFixture,
    kind: PrivacyRequestKind,
    days: i64,
    needs_approval: bool,
) -> Uuid {
    let received_at = Timestamp::now().checked_sub((24 * days).hours()).unwrap();
    let mut submission = Submission {
        kind,
        needs_approval,
        received_at: received_at.round(jiff::Unit::Millisecond).unwrap(),
        identifiers: Identifiers::from_iter([(
            "email",
            format!("{CANARY}.{}@mail.example", Uuid::now_v7()),
        )]),
        message: (kind == PrivacyRequestKind::Correction)
            .then(|| SubjectMessage(CORRECTION_MESSAGE.to_owned())),
        ..new_deletion("nobody@mail.example")
    };
    // The pages of a correction also show the status of an email.
    if kind == PrivacyRequestKind::Correction {
        submission.options.recipient = Recipient::parse("agent@agency.test");
    }
    let deadlines = compute_deadlines(&submission.regimes, kind, submission.received_at).unwrap();
    let encrypted = ledger
        .keyring
        .encrypt_submission(&submission, deadlines.acknowledge_by, deadlines.answer_by)
        .unwrap();
    ledger
        .gateway
        .submit(&[encrypted], &sample_targets())
        .await
        .unwrap();
    submission.id
}

impl SampleRequests {
    pub async fn seed(ledger: &LedgerFixture) -> Self {
        let targets = sample_targets();
        // Closed requests: two completed deletions and a denied correction.
        let completed = submit(ledger, PrivacyRequestKind::Deletion, 9, false).await;
        submit(ledger, PrivacyRequestKind::Deletion, 40, false).await;
        for target in &targets {
            ledger.finish_steps(&target.name, Some(true)).await;
        }
        let refused = submit(ledger, PrivacyRequestKind::Correction, 3, false).await;
        ledger
            .gateway
            .apply_action(
                refused,
                "ben",
                &RequestAction::Close {
                    outcome: Some("refused".to_owned()),
                },
            )
            .await
            .unwrap();

        // A deletion without a match, and an export that is ready.
        submit(ledger, PrivacyRequestKind::Deletion, 12, false).await;
        for target in &targets {
            ledger.finish_steps(&target.name, Some(false)).await;
        }
        let export_ready = submit(ledger, PrivacyRequestKind::Access, 20, false).await;
        let mut data = Vec::new();
        export_format::write_frame(&mut data, FrameTag::Collection, b"public.customer");
        export_format::write_frame(&mut data, FrameTag::Record, b"{\"id\": 4711}");
        for target in &targets {
            ledger.export(target, &[&data], true).await;
        }

        // One target lacks a required identifier and reports a long error. Another target has
        // completed its step.
        let blocked = submit(ledger, PrivacyRequestKind::Deletion, 28, false).await;
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(4_000),
            reason: "identifier",
            detail: "erase[0].where: customer.id is compared with customerId, which the request doesn't have".to_owned(),
        };
        ledger.finish_next_step("orders", retry).await;
        let proof = json!({
            "found": true, "erased": [{"rows": {"customer": 2, "address_of_customer_for_delivery": 14}}],
            "probed": {"readAt": Timestamp::now(), "rows": {"customer": 0}},
        });
        let proof = serde_json::from_value(proof).unwrap();
        ledger
            .finish_next_step("accounts", AttemptResult::Done(FinalOutcome::Absent, proof))
            .await;

        let unverified = submit(ledger, PrivacyRequestKind::Deletion, 33, true).await;
        for (kind, days, needs_approval) in [
            (PrivacyRequestKind::Deletion, 2, true),
            (PrivacyRequestKind::Access, 1, true),
            (PrivacyRequestKind::OptOut, 29, false),
            (PrivacyRequestKind::Deletion, 0, false),
            (PrivacyRequestKind::Deletion, 25, false),
        ] {
            submit(ledger, kind, days, needs_approval).await;
        }
        let correction = submit(ledger, PrivacyRequestKind::Correction, 31, false).await;
        let outage = Some((
            "unreachable",
            "connecting to newsletter-rw.records.svc:5432: connection refused",
        ));
        let report = ledger.worker.report_target_health(
            "newsletter",
            REGION,
            outage,
            Duration::from_secs(3_600),
        );
        report.await.unwrap();
        Self {
            unverified,
            blocked,
            export_ready,
            completed,
            correction,
        }
    }
}
