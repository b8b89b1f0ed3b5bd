//! Tests the audit log's hash chain: it contains every action, and verification detects tampering.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::http::{Method, Request, StatusCode};
use axum::response::IntoResponse as _;
use domicile::api::names::rights::{Role, database};
use domicile::api::{Region, RightsWorkflow};
use domicile::ledger::RequestAction;
use domicile::ledger::model::Submission;
use domicile::ledger::record::log_restore;
use domicile::operator::common::context::{Context, Metrics};
use domicile::operator::common::settings::Settings;
use domicile::operator::workflow::record::sign_head;
use domicile::rules::record::check::{AuditLogVerifier, VerifiedAuditLog};
use domicile::rules::record::file::{ExportHeader, ExportTrailer, ExportEntry, to_json_line};
use domicile::rules::residency::attestation::chain::{ChainError, TrustAnchors};
use jiff::Timestamp;
use kube::runtime::events::{Recorder, Reporter};
use kube::runtime::reflector;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use uuid::Uuid;

use super::bed::*;
use super::desk::{Desk, both};
use crate::bounded;
use crate::clusters::run;
use crate::postgres_server::PORT;
use crate::servers::bin;

/// A fake Kubernetes API server that stores the operator's objects by URL path.
#[derive(Clone, Default)]
struct Objects(Arc<Mutex<BTreeMap<String, Value>>>);

impl Objects {
    fn client(&self) -> kube::Client {
        let objects = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let objects = objects.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = to_bytes(axum::body::Body::new(body), 1 << 20).await;
                let body = serde_json::from_slice(&body.unwrap()).unwrap_or_default();
                let (code, said) = objects.answer(&parts.method, parts.uri.path(), body);
                Ok::<_, std::convert::Infallible>((code, axum::Json(said)).into_response())
            }
        });
        kube::Client::new(service, "records")
    }

    fn answer(&self, method: &Method, path: &str, mut body: Value) -> (StatusCode, Value) {
        let mut objects = self.0.lock().unwrap();
        if *method == Method::POST {
            let name = body["metadata"]["name"].as_str().unwrap_or("event");
            let path = format!("{path}/{name}");
            // Convert `stringData` to `data` as the API server does. The only Secret here is the
            // signing key.
            for (name, text) in body["stringData"].as_object().cloned().unwrap_or_default() {
                use base64::Engine as _;
                let text = text.as_str().unwrap();
                body["data"][name] = json!(base64::engine::general_purpose::STANDARD.encode(text));
            }
            objects.insert(path, body.clone());
            return (StatusCode::CREATED, body);
        }
        let Some(object) = objects.get_mut(path) else {
            let status = json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404, "reason": "NotFound" });
            return (StatusCode::NOT_FOUND, status);
        };
        if *method == Method::PATCH {
            json_patch::merge(object, &body);
        }
        (StatusCode::OK, object.clone())
    }

    fn get(&self, path: &str) -> Value {
        self.0
            .lock()
            .unwrap()
            .get(path)
            .cloned()
            .unwrap_or_default()
    }
}

/// The part of the operator that signs the audit log of the workflow `w`.
pub struct Operator {
    objects: Objects,
    ctx: Context,
    workflow: RightsWorkflow,
}

impl Operator {
    pub fn new() -> Self {
        let objects = Objects::default();
        let client = objects.client();
        let reporter = Reporter {
            controller: "tests".into(),
            instance: None,
        };
        let workflow = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": "w", "namespace": "records", "uid": "u" },
            "spec": {
                "ledgerRef": { "name": "s" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                "identifiers": ["email"], "targets": [], "workers": { "pools": [] },
            },
        });
        Self {
            ctx: Context {
                recorder: Recorder::new(client.clone(), reporter),
                client,
                regions: reflector::store::<Region>().0,
                policies: reflector::store().0,
                nodes: reflector::store().0,
                settings: Settings::default(),
                metrics: Metrics::default(),
                reconcile_permits: tokio::sync::Semaphore::new(1),
                identity: "one".into(),
                namespace: "system".into(),
            },
            workflow: serde_json::from_value(workflow).unwrap(),
            objects,
        }
    }

    /// Signs the ledger's new audit entries.
    pub async fn sign(&self, bed: &Bed) {
        let session = bed.reach("w", Role::Observer).await.unwrap();
        let signed = sign_head(&self.ctx, &self.workflow, &session, Timestamp::now());
        signed.await.unwrap();
    }

    /// Returns the last signed head from its ConfigMap, which access to the ledger alone cannot
    /// change.
    fn head(&self) -> String {
        let map = self
            .objects
            .get("/api/v1/namespaces/records/configmaps/w-record");
        map["data"]["head"].as_str().unwrap().to_owned()
    }
}

/// Reads the audit log in this session, as the desk exports it.
async fn entries(root: &Session) -> Vec<ExportEntry> {
    let row = root.query_one("SELECT desk.record(0, 100000)", &[]).await;
    serde_json::from_value(row.unwrap().get(0)).unwrap()
}

fn check(entries: &[ExportEntry], known: &TrustAnchors) -> Result<VerifiedAuditLog, ChainError> {
    let mut check = AuditLogVerifier::from_header(&to_json_line(&ExportHeader::new("records", "w")).unwrap(), known)?;
    let mut end = ExportTrailer::default();
    for entry in entries {
        end.add_entry(entry);
        check.push_line(&to_json_line(entry).unwrap())?;
    }
    check.push_line(&to_json_line(&end).unwrap())?;
    check.finish(Timestamp::now())
}

async fn holds(root: &Session) -> VerifiedAuditLog {
    check(&entries(root).await, &TrustAnchors::default()).unwrap()
}

async fn refused(root: &Session) -> String {
    let checked = check(&entries(root).await, &TrustAnchors::default());
    checked.expect_err("the audit log was tampered with").to_string()
}

fn unproven() -> Submission {
    Submission {
        needs_approval: true,
        ..filing("zanzibar.canary@mail.example")
    }
}

/// Submits `requests` requests and approves or withdraws each, which writes one audit entry per
/// request.
async fn act(desk: &Desk, requests: usize) -> Vec<Uuid> {
    let mut ids = Vec::new();
    for n in 0..requests {
        let id = desk.file(&unproven(), &both()).await;
        let act = if n % 2 == 0 {
            RequestAction::Approve
        } else {
            RequestAction::Withdraw
        };
        desk.gateway.apply_action(id, "user/ben", &act).await.unwrap();
        ids.push(id);
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_done_is_signed_and_nobody_waits_for_that() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let operator = Operator::new();
        operator.sign(&desk.bed).await;
        act(&desk, 3).await;
        // An application's long-running transaction must not delay signing.
        let idle = desk.bed.superuser("postgres").await;
        let open = "BEGIN; SELECT pg_current_xact_id()";
        idle.batch_execute(open).await.unwrap();
        operator.sign(&desk.bed).await;
        let checked = holds(&desk.root).await;
        assert_eq!((checked.entries, checked.checkpoint.number), (3, 3));

        // Actions are not blocked while another transaction extends the chain.
        let held = desk.bed.superuser(&database("w")).await;
        act(&desk, 1).await;
        held.batch_execute("BEGIN; SELECT ledger.link()")
            .await
            .unwrap();
        let since = act(&desk, 4).await;
        held.batch_execute("COMMIT").await.unwrap();
        let (one, two) = (desk.bed.superuser(&database("w")).await, &desk.root);
        let (one, two) = tokio::join!(entries(&one), entries(two));
        assert_eq!(one, two);
        operator.sign(&desk.bed).await;
        let checked = holds(&desk.root).await;
        assert_eq!((checked.entries, checked.checkpoint.previous_signed), (8, Some(3)));
        let all = entries(&desk.root).await;
        assert_eq!(operator.head(), all[7].hash);
        for id in since {
            let about = all
                .iter()
                .filter(|e| e.text.as_ref().unwrap().contains(&id.to_string()));
            assert_eq!(about.count(), 1);
        }
        assert!(!format!("{all:?}").contains("canary"));
        // A gateway may call the observer's functions, but cannot store a signature.
        let gateway = desk.bed.reach("w", Role::Gateway).await.unwrap();
        let forged = "SELECT observer.sign(8, '{}')";
        gateway.client.batch_execute(forged).await.unwrap();
        assert_eq!(entries(&desk.root).await, all);
    })
    .await;
}

/// Statements that tamper with the audit entry numbered `$1`. `$2` is the number of another entry.
const CHANGES: [&str; 10] = [
    "UPDATE ledger.record SET entry = replace(entry, 'ben', 'eve') WHERE number = $1",
    "UPDATE ledger.record SET at = at + interval '1 microsecond' WHERE number = $1",
    "UPDATE ledger.record SET number = number + 1000 WHERE number = $1",
    "UPDATE ledger.record SET digest = sha256('') WHERE number = $1",
    "UPDATE ledger.record SET hash = sha256('') WHERE number = $1",
    "UPDATE ledger.record SET entry = NULL WHERE number = $1",
    "UPDATE ledger.record SET entry = NULL, signature = NULL WHERE number = $1",
    "UPDATE ledger.record r SET entry = o.entry FROM ledger.record o WHERE r.number = $1 AND o.number = $2",
    "UPDATE ledger.record SET signature = '{}' WHERE number = $1",
    "DELETE FROM ledger.record WHERE number = $1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_is_changed_in_the_ledger_is_found() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let operator = Operator::new();
        for _ in 0..6 {
            act(&desk, 4).await;
            operator.sign(&desk.bed).await;
        }
        assert_eq!(holds(&desk.root).await.entries, 24);
        let mut random = StdRng::seed_from_u64(7);
        for turn in 0..100 {
            // Skip the last entry, because only the operator can detect that it was removed.
            let one = random.random_range(1..24);
            let other = one % 23 + 1;
            let change = CHANGES[turn % CHANGES.len()];
            let change = change
                .replace("$1", &one.to_string())
                .replace("$2", &other.to_string());
            desk.root
                .batch_execute(&format!("BEGIN; {change}"))
                .await
                .unwrap();
            let said = refused(&desk.root).await;
            desk.root.batch_execute("ROLLBACK").await.unwrap();
            let named = [' ', ','].map(|end| format!("entry {one}{end}"));
            assert!(named.iter().any(|n| said.contains(n)), "{change}: {said}");
        }
        holds(&desk.root).await;

        // The operator detects a truncated log and records the loss in every later signature.
        desk.root
            .batch_execute("DELETE FROM ledger.record WHERE number > 22")
            .await
            .unwrap();
        operator.sign(&desk.bed).await;
        act(&desk, 2).await;
        operator.sign(&desk.bed).await;
        let said = refused(&desk.root).await;
        assert!(said.contains("entry 24 with hash"), "{said}");
        let event = operator
            .objects
            .0
            .lock()
            .unwrap()
            .iter()
            .any(|(path, event)| path.contains("/events/") && event["reason"] == "RecordBroken");
        assert!(event, "no RecordBroken event was emitted");
        let known = TrustAnchors {
            since: Some(operator.head()),
            ..TrustAnchors::default()
        };
        let checked = check(&entries(&desk.root).await, &known).unwrap();
        assert_eq!(checked.entries, 24);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn texts_go_after_a_while_and_the_chain_stays() {
    bounded(async {
        let desk = Desk::with(&both()).await;
        let operator = Operator::new();
        act(&desk, 4).await;
        let age = "UPDATE ledger.record SET at = at - interval '3 years'; \
             UPDATE ledger.closed SET closed_at = closed_at - interval '3 years'";
        desk.root.batch_execute(age).await.unwrap();
        operator.sign(&desk.bed).await;
        act(&desk, 2).await;
        operator.sign(&desk.bed).await;
        assert_eq!(desk.worker.purge_closed_requests(24).await, Ok(2));
        // Two of the four old requests are still open.
        let all = entries(&desk.root).await;
        let told: Vec<bool> = all.iter().map(|e| e.text.is_some()).collect();
        assert_eq!(told, [true, false, true, false, true, true]);
        assert_eq!(holds(&desk.root).await.purged, 2);
        // Recent entries are kept even if their request is purged.
        let age = "UPDATE ledger.closed SET closed_at = closed_at - interval '3 years'";
        desk.root.batch_execute(age).await.unwrap();
        assert_eq!(desk.worker.purge_closed_requests(24).await, Ok(1));
        assert_eq!(holds(&desk.root).await.purged, 2);
    })
    .await;
}

/// Replaces the ledger on `to` with a dump of the one on `from`, as restoring a store does.
async fn restore(from: &Bed, to: &Bed) {
    let file = to.path("ledger.dump");
    let name = database("w");
    let program = |program: &str, at: &Bed| {
        let mut command = Command::new(bin().join(program));
        command.args(["--username=postgres", &format!("--port={PORT}"), "--host"]);
        command.arg(at.dir.path());
        command
    };
    run(program("pg_dump", from)
        .args(["--format=custom", &name, "--file"])
        .arg(&file));
    let root = to.superuser("postgres").await;
    let drop = format!("DROP DATABASE \"{name}\" WITH (FORCE)");
    root.batch_execute(&drop).await.unwrap();
    let mut command = program("pg_restore", to);
    run(command
        .args(["--create", "--exit-on-error", "--dbname=postgres"])
        .arg(&file));
    let restored = to.superuser(&name).await;
    log_restore(&restored).await.unwrap();
}

/// Restores the ledger back and forth between two servers with independent XID counters, and checks
/// that no audit entry is lost.
async fn restores(rounds: usize) {
    let mut desk = Desk::with(&both()).await;
    let mut other = Desk::new().await;
    // Advance the first server's XIDs, so that its rows appear to come from the future on the other
    // server.
    let ahead =
        "DO $$ BEGIN FOR n IN 1..5000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
    desk.root.batch_execute(ahead).await.unwrap();
    let operator = Operator::new();
    let mut known: BTreeSet<String> = BTreeSet::new();
    for round in 0..rounds {
        act(&desk, 2).await;
        operator.sign(&desk.bed).await;
        // Entries that are not yet chained must survive the restore too.
        act(&desk, 1).await;
        let texts = "SELECT entry FROM ledger.record";
        let rows = desk.root.query(texts, &[]).await.unwrap();
        known.extend(rows.iter().map(|row| row.get::<_, String>(0)));
        restore(&desk.bed, &other.bed).await;
        other.root = other.bed.superuser(&database("w")).await;
        other.gateway = other.bed.ledger("w", Role::Gateway);
        std::mem::swap(&mut desk, &mut other);
        act(&desk, 1).await;
        operator.sign(&desk.bed).await;
        let checked = holds(&desk.root).await;
        assert!(checked.checkpoint.losses.is_empty());
        let all = entries(&desk.root).await;
        let there: BTreeSet<&str> = all.iter().filter_map(|e| e.text.as_deref()).collect();
        assert!(
            known.iter().all(|text| there.contains(text.as_str())),
            "round {round}"
        );
        let restored = there.iter().filter(|text| text.contains("\"restored\""));
        assert_eq!(restored.count(), round + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_all_that_was_done_and_says_so() {
    bounded(restores(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a hundred restores"]
async fn a_hundred_restores_lose_nothing_of_the_record() {
    restores(100).await;
}
