//! Serves a desk over HTTP and fills its ledger with typical requests: every kind of task, overdue
//! requests, a failing target, and closed requests.

use std::sync::Arc;
use std::time::Duration;

use domicile::desk::front::{AllowedHosts, with_security_layer};
use domicile::desk::pages;
use domicile::desk::state::Desk;
use domicile::ledger::model::{Submission, Identifiers, PrivacyRequestKind, SubjectMessage, FinalOutcome};
use domicile::ledger::workflow_file::Target;
use domicile::ledger::{RequestAction, AttemptResult};
use domicile::rights::pieces::{self, FrameTag};
use domicile::rules::deadlines::clocks;
use jiff::{Timestamp, ToSpan as _};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::super::bed::CANARY;
use crate::ledger::HERE;
use crate::ledger::bed::{filing, target};
use crate::ledger::desk::Desk as Ledger;

/// A desk that listens on a local port until it is dropped.
pub struct Site {
    pub address: String,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Site {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Site {
    pub async fn open(desk: Arc<Desk>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let address = format!("http://{host}");
        let names = AllowedHosts {
            is_allowed: Arc::new(move |at| at == host),
            origin: Some(address.clone()),
        };
        let app = with_security_layer(pages::router(desk.clone()), names, Arc::default());
        Self {
            address,
            tasks: [
                tokio::spawn(async move { axum::serve(listener, app).await.unwrap() }),
                tokio::spawn(async move { desk.run_background_tasks().await }),
            ],
        }
    }
}

pub fn systems() -> [Target; 3] {
    ["accounts", "orders", "newsletter"].map(|name| target(name, &[HERE]))
}

/// The IDs of the sample requests that tests refer to.
pub struct Day {
    /// The request with the earliest deadline among those that await approval.
    pub unproven: Uuid,
    pub stuck: Uuid,
    pub copy: Uuid,
    pub ended: Uuid,
    pub correction: Uuid,
}

/// The data subject's message in a correction request.
pub const WROTE: &str = "I have moved. My address is:\n4 Main Street";

/// Submits a request that was received `days` ago.
async fn file(ledger: &Ledger, kind: PrivacyRequestKind, days: i64, needs_approval: bool) -> Uuid {
    let received_at = Timestamp::now().checked_sub((24 * days).hours()).unwrap();
    let filing = Submission {
        kind,
        needs_approval,
        received_at: received_at.round(jiff::Unit::Millisecond).unwrap(),
        identifiers: Identifiers::from_iter([(
            "email",
            format!("{CANARY}.{}@mail.example", Uuid::now_v7()),
        )]),
        message: (kind == PrivacyRequestKind::Correction).then(|| SubjectMessage(WROTE.to_owned())),
        ..filing("nobody@mail.example")
    };
    let clocks = compute_deadlines(&filing.regimes, kind, filing.received_at).unwrap();
    let sealed = ledger
        .keyring
        .encrypt_submission(&filing, clocks.acknowledge_by, clocks.answer_by)
        .unwrap();
    ledger.gateway.submit(&[sealed], &systems()).await.unwrap();
    filing.id
}

impl Day {
    pub async fn new(ledger: &Ledger) -> Self {
        let targets = systems();
        // Closed requests: two completed deletions and a denied correction.
        let ended = file(ledger, PrivacyRequestKind::Deletion, 9, false).await;
        file(ledger, PrivacyRequestKind::Deletion, 40, false).await;
        for system in &targets {
            ledger.finish(&system.name, Some(true)).await;
        }
        let refused = file(ledger, PrivacyRequestKind::Correction, 3, false).await;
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
        file(ledger, PrivacyRequestKind::Deletion, 12, false).await;
        for system in &targets {
            ledger.finish(&system.name, Some(false)).await;
        }
        let copy = file(ledger, PrivacyRequestKind::Access, 20, false).await;
        let mut data = Vec::new();
        pieces::write_frame(&mut data, FrameTag::Collection, b"public.customer");
        pieces::write_frame(&mut data, FrameTag::Record, b"{\"id\": 4711}");
        for system in &targets {
            ledger.export(system, &[&data], true).await;
        }

        // One target lacks a required identifier and reports a long error. Another target has
        // completed its step.
        let stuck = file(ledger, PrivacyRequestKind::Deletion, 28, false).await;
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(4_000),
            reason: "identifier",
            detail: "erase[0].where: customer.id is compared with customerId, which the request doesn't have".to_owned(),
        };
        ledger.end_first("orders", retry).await;
        let proof = json!({
            "found": true, "erased": [{"rows": {"customer": 2, "address_of_customer_for_delivery": 14}}],
            "probed": {"readAt": Timestamp::now(), "rows": {"customer": 0}},
        });
        let proof = serde_json::from_value(proof).unwrap();
        ledger
            .end_first("accounts", AttemptResult::Done(FinalOutcome::Absent, proof))
            .await;

        let unproven = file(ledger, PrivacyRequestKind::Deletion, 33, true).await;
        for (kind, days, needs_approval) in [
            (PrivacyRequestKind::Deletion, 2, true),
            (PrivacyRequestKind::Access, 1, true),
            (PrivacyRequestKind::OptOut, 29, false),
            (PrivacyRequestKind::Deletion, 0, false),
            (PrivacyRequestKind::Deletion, 25, false),
        ] {
            file(ledger, kind, days, needs_approval).await;
        }
        let correction = file(ledger, PrivacyRequestKind::Correction, 31, false).await;
        let down = Some((
            "unreachable",
            "connecting to newsletter-rw.records.svc:5432: connection refused",
        ));
        let told = ledger
            .worker
            .report_target_health("newsletter", HERE, down, Duration::from_secs(3_600));
        told.await.unwrap();
        Self {
            unproven,
            stuck,
            copy,
            ended,
            correction,
        }
    }
}
