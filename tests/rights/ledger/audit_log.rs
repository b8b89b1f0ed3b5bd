//! Tests the audit log's hash chain: it contains every action, and verification detects tampering.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::http::{Method, Request, StatusCode};
use axum::response::IntoResponse as _;
use domicile::api::names::rights::{Role, database};
use domicile::api::{Region, RightsWorkflow};
use domicile::ledger::audit_log::log_restore;
use domicile::operator::common::context::Context;
use domicile::operator::common::events::Recorder;
use domicile::operator::common::metrics::Metrics;
use domicile::operator::common::settings::Settings;
use domicile::operator::workflow::audit_log::sign_head;
use domicile::requests::actions::RequestAction;
use domicile::requests::model::Submission;
use domicile::rules::audit_log::export::{ExportEntry, ExportHeader, ExportTrailer, to_json_line};
use domicile::rules::audit_log::verify::{AuditLogVerifier, VerifiedAuditLog};
use domicile::rules::residency::attestation::chain::{ChainError, TrustAnchors};
use jiff::Timestamp;
use kube::runtime::events::Reporter;
use kube::runtime::reflector;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use uuid::Uuid;

use super::fixture::*;
use super::ledger_fixture::{LedgerFixture, two_targets};
use crate::clusters::run_checked;
use crate::postgres_server::PORT;
use crate::servers::postgres_bin_dir;
use crate::with_timeout;

/// A fake Kubernetes API server that stores the operator's objects by URL path.
#[derive(Clone, Default)]
struct FakeApiServer(Arc<Mutex<BTreeMap<String, Value>>>);

impl FakeApiServer {
    fn client(&self) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let server = server.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = to_bytes(axum::body::Body::new(body), 1 << 20).await;
                let body = serde_json::from_slice(&body.unwrap()).unwrap_or_default();
                let (code, response) = server.handle_request(&parts.method, parts.uri.path(), body);
                Ok::<_, std::convert::Infallible>((code, axum::Json(response)).into_response())
            }
        });
        kube::Client::new(service, "records")
    }

    fn handle_request(&self, method: &Method, path: &str, mut body: Value) -> (StatusCode, Value) {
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
pub struct AuditLogSigner {
    api_server: FakeApiServer,
    ctx: Context,
    workflow: RightsWorkflow,
    /// The operator's cluster, if the store has several.
    pub cluster: Option<&'static str>,
}

impl AuditLogSigner {
    pub fn new() -> Self {
        let api_server = FakeApiServer::default();
        let client = api_server.client();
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
                caches: Default::default(),
                reconcile_permits: tokio::sync::Semaphore::new(1),
                identity: "one".into(),
                namespace: "system".into(),
            },
            workflow: serde_json::from_value(workflow).unwrap(),
            api_server,
            cluster: None,
        }
    }

    /// Signs the ledger's new audit entries.
    pub async fn sign(&self, fixture: &PostgresFixture) {
        let session = fixture.connect_primary("w", Role::Observer).await.unwrap();
        let result = sign_head(
            &self.ctx,
            &self.workflow,
            self.cluster,
            &session,
            Timestamp::now(),
        );
        result.await.unwrap();
    }

    fn has_reported_loss(&self) -> bool {
        let objects = self.api_server.0.lock().unwrap();
        objects
            .values()
            .any(|event| event["reason"] == "RecordBroken")
    }

    /// Returns the last signed head from its ConfigMap, which access to the ledger alone cannot
    /// change.
    fn signed_head(&self) -> String {
        let config_map = self
            .api_server
            .get("/api/v1/namespaces/records/configmaps/w-record");
        config_map["data"]["head"].as_str().unwrap().to_owned()
    }
}

/// Reads the audit log in this session, as the desk exports it.
async fn read_entries(superuser: &Session) -> Vec<ExportEntry> {
    let row = superuser
        .query_one("SELECT desk.audit_page(0, 100000) -> 'entries'", &[])
        .await;
    serde_json::from_value(row.unwrap().get(0)).unwrap()
}

fn verify_entries(
    entries: &[ExportEntry],
    trusted: &TrustAnchors,
) -> Result<VerifiedAuditLog, ChainError> {
    let has_clusters = entries.iter().any(|e| !e.signatures.is_empty());
    let mut verifier = AuditLogVerifier::from_header(
        &to_json_line(&ExportHeader::new("records", "w", has_clusters)).unwrap(),
        trusted,
    )?;
    let mut trailer = ExportTrailer::default();
    for entry in entries {
        trailer.add_entry(entry);
        verifier.push_line(&to_json_line(entry).unwrap())?;
    }
    verifier.push_line(&to_json_line(&trailer).unwrap())?;
    verifier.finish(Timestamp::now())
}

async fn assert_verifies(superuser: &Session) -> VerifiedAuditLog {
    verify_entries(&read_entries(superuser).await, &TrustAnchors::default()).unwrap()
}

async fn verification_error(superuser: &Session) -> String {
    let verified = verify_entries(&read_entries(superuser).await, &TrustAnchors::default());
    verified
        .expect_err("the audit log was tampered with")
        .to_string()
}

fn unverified_deletion() -> Submission {
    Submission {
        needs_approval: true,
        ..new_deletion("zanzibar.canary@mail.example")
    }
}

/// Submits `requests` requests and approves or withdraws each, which writes one audit entry per
/// request.
async fn write_audit_entries(fixture: &LedgerFixture, requests: usize) -> Vec<Uuid> {
    let mut ids = Vec::new();
    for n in 0..requests {
        let id = fixture.submit(&unverified_deletion(), &two_targets()).await;
        let action = if n % 2 == 0 {
            RequestAction::Approve
        } else {
            RequestAction::Withdraw
        };
        fixture
            .gateway
            .apply_action(id, "user/ben", &action)
            .await
            .unwrap();
        ids.push(id);
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signs_entries_without_waiting_for_or_blocking_transactions() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let signer = AuditLogSigner::new();
        signer.sign(&fixture.postgres).await;
        write_audit_entries(&fixture, 3).await;
        // An application's long-running transaction must not delay signing.
        let idle = fixture.postgres.superuser("postgres").await;
        let begin_sql = "BEGIN; SELECT pg_current_xact_id()";
        idle.batch_execute(begin_sql).await.unwrap();
        signer.sign(&fixture.postgres).await;
        let verified = assert_verifies(&fixture.superuser).await;
        assert_eq!((verified.entries, verified.checkpoint.number), (3, 3));

        // Actions are not blocked while another transaction extends the chain.
        let linking = fixture.postgres.superuser(&database("w")).await;
        write_audit_entries(&fixture, 1).await;
        linking
            .batch_execute("BEGIN; SELECT ledger.extend_audit_chain()")
            .await
            .unwrap();
        let concurrent_ids = write_audit_entries(&fixture, 4).await;
        linking.batch_execute("COMMIT").await.unwrap();
        let (first, second) = (
            fixture.postgres.superuser(&database("w")).await,
            &fixture.superuser,
        );
        let (first, second) = tokio::join!(read_entries(&first), read_entries(second));
        assert_eq!(first, second);
        signer.sign(&fixture.postgres).await;
        let verified = assert_verifies(&fixture.superuser).await;
        assert_eq!(
            (verified.entries, verified.checkpoint.previous_signed),
            (8, Some(3))
        );
        let entries = read_entries(&fixture.superuser).await;
        assert_eq!(signer.signed_head(), entries[7].hash);
        for id in concurrent_ids {
            let matching = entries
                .iter()
                .filter(|e| e.text.as_ref().unwrap().contains(&id.to_string()));
            assert_eq!(matching.count(), 1);
        }
        assert!(!format!("{entries:?}").contains("canary"));
        // A gateway may call the observer's functions, but cannot store a signature.
        let gateway = fixture
            .postgres
            .connect_primary("w", Role::Gateway)
            .await
            .unwrap();
        let forged = "SELECT observer.sign(8, '{}')";
        gateway.client.batch_execute(forged).await.unwrap();
        assert_eq!(read_entries(&fixture.superuser).await, entries);
    })
    .await;
}

/// Statements that tamper with the audit entry numbered `$1`. `$2` is the number of another entry.
const TAMPERING_SQL: [&str; 10] = [
    "UPDATE ledger.audit_entry SET entry = replace(entry, 'ben', 'eve') WHERE number = $1",
    "UPDATE ledger.audit_entry SET at = at + interval '1 microsecond' WHERE number = $1",
    "UPDATE ledger.audit_entry SET number = number + 1000 WHERE number = $1",
    "UPDATE ledger.audit_entry SET digest = sha256('') WHERE number = $1",
    "UPDATE ledger.audit_entry SET hash = sha256('') WHERE number = $1",
    "UPDATE ledger.audit_entry SET entry = NULL WHERE number = $1",
    "UPDATE ledger.audit_entry SET entry = NULL, signature = NULL WHERE number = $1",
    "UPDATE ledger.audit_entry r SET entry = o.entry FROM ledger.audit_entry o WHERE r.number = $1 AND o.number = $2",
    "UPDATE ledger.audit_entry SET signature = '{}' WHERE number = $1",
    "DELETE FROM ledger.audit_entry WHERE number = $1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verification_detects_tampering() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let signer = AuditLogSigner::new();
        for _ in 0..6 {
            write_audit_entries(&fixture, 4).await;
            signer.sign(&fixture.postgres).await;
        }
        assert_eq!(assert_verifies(&fixture.superuser).await.entries, 24);
        let mut rng = StdRng::seed_from_u64(7);
        for round in 0..100 {
            // Skip the last entry, because only the operator can detect that it was removed.
            let number = rng.random_range(1..24);
            let other = number % 23 + 1;
            let change = TAMPERING_SQL[round % TAMPERING_SQL.len()];
            let change = change
                .replace("$1", &number.to_string())
                .replace("$2", &other.to_string());
            fixture
                .superuser
                .batch_execute(&format!("BEGIN; {change}"))
                .await
                .unwrap();
            let message = verification_error(&fixture.superuser).await;
            fixture.superuser.batch_execute("ROLLBACK").await.unwrap();
            let mentions = [' ', ','].map(|end| format!("entry {number}{end}"));
            assert!(
                mentions.iter().any(|n| message.contains(n)),
                "{change}: {message}"
            );
        }
        assert_verifies(&fixture.superuser).await;

        // The operator detects a truncated log and records the loss in every later signature.
        fixture
            .superuser
            .batch_execute("DELETE FROM ledger.audit_entry WHERE number > 22")
            .await
            .unwrap();
        signer.sign(&fixture.postgres).await;
        write_audit_entries(&fixture, 2).await;
        signer.sign(&fixture.postgres).await;
        let message = verification_error(&fixture.superuser).await;
        assert!(message.contains("entry 24 with hash"), "{message}");
        assert!(signer.has_reported_loss());
        let trusted = TrustAnchors {
            since: Some(signer.signed_head()),
            ..TrustAnchors::default()
        };
        let verified = verify_entries(&read_entries(&fixture.superuser).await, &trusted).unwrap();
        assert_eq!(verified.entries, 24);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_removes_entry_text_and_keeps_chain_valid() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let signer = AuditLogSigner::new();
        write_audit_entries(&fixture, 4).await;
        let backdate = "UPDATE ledger.audit_entry SET at = at - interval '3 years'; \
             UPDATE ledger.closed SET closed_at = closed_at - interval '3 years'";
        fixture.superuser.batch_execute(backdate).await.unwrap();
        signer.sign(&fixture.postgres).await;
        write_audit_entries(&fixture, 2).await;
        signer.sign(&fixture.postgres).await;
        assert_eq!(fixture.worker.purge_closed_requests(24).await, Ok(2));
        // Two of the four old requests are still open.
        let entries = read_entries(&fixture.superuser).await;
        let has_text: Vec<bool> = entries.iter().map(|e| e.text.is_some()).collect();
        assert_eq!(has_text, [true, false, true, false, true, true]);
        assert_eq!(assert_verifies(&fixture.superuser).await.purged, 2);
        // Recent entries are kept even if their request is purged.
        let backdate = "UPDATE ledger.closed SET closed_at = closed_at - interval '3 years'";
        fixture.superuser.batch_execute(backdate).await.unwrap();
        assert_eq!(fixture.worker.purge_closed_requests(24).await, Ok(1));
        assert_eq!(assert_verifies(&fixture.superuser).await.purged, 2);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_cluster_signs_and_detects_truncation() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let (postgres, superuser) = (&fixture.postgres, &fixture.superuser);
        let (mut west, mut east) = (AuditLogSigner::new(), AuditLogSigner::new());
        write_audit_entries(&fixture, 1).await;
        west.sign(postgres).await;
        (west.cluster, east.cluster) = (Some("west"), Some("east"));
        for _ in 0..2 {
            write_audit_entries(&fixture, 2).await;
            tokio::join!(Box::pin(west.sign(postgres)), Box::pin(east.sign(postgres)));
        }
        let verified = assert_verifies(superuser).await;
        let heads = verified.signers.iter().map(|s| s.checkpoint.number);
        assert_eq!(heads.collect::<Vec<_>>(), [1, 5, 5]);

        // An operator restores its own latest signature.
        let remove =
            "UPDATE ledger.audit_entry SET signatures = signatures - 'east' WHERE number = 5";
        superuser.batch_execute(remove).await.unwrap();
        east.sign(postgres).await;
        assert_eq!(assert_verifies(superuser).await, verified);

        let truncate = "DELETE FROM ledger.audit_entry WHERE number = 5";
        superuser.batch_execute(truncate).await.unwrap();
        for signer in [&west, &east] {
            assert!(!signer.has_reported_loss());
            signer.sign(postgres).await;
            assert!(signer.has_reported_loss());
            let message = verification_error(superuser).await;
            assert!(message.contains("entry 5 with hash"), "{message}");
        }
    })
    .await;
}

/// Replaces the ledger on `to` with a dump of the one on `from`, as restoring a store does.
async fn restore_ledger(from: &PostgresFixture, to: &PostgresFixture) {
    let file = to.path("ledger.dump");
    let name = database("w");
    let pg_command = |pg_command: &str, server: &PostgresFixture| {
        let mut command = Command::new(postgres_bin_dir().join(pg_command));
        command.args(["--username=postgres", &format!("--port={PORT}"), "--host"]);
        command.arg(server.dir.path());
        command
    };
    run_checked(
        pg_command("pg_dump", from)
            .args(["--format=custom", &name, "--file"])
            .arg(&file),
    );
    let superuser = to.superuser("postgres").await;
    let drop_sql = format!("DROP DATABASE \"{name}\" WITH (FORCE)");
    superuser.batch_execute(&drop_sql).await.unwrap();
    let mut command = pg_command("pg_restore", to);
    run_checked(
        command
            .args(["--create", "--exit-on-error", "--dbname=postgres"])
            .arg(&file),
    );
    let restored = to.superuser(&name).await;
    log_restore(&restored).await.unwrap();
}

/// Restores the ledger back and forth between two servers with independent XID counters, and checks
/// that no audit entry is lost.
async fn restore_repeatedly(rounds: usize) {
    let mut fixture = LedgerFixture::with_targets(&two_targets()).await;
    let mut other = LedgerFixture::new().await;
    // Advance the first server's XIDs, so that its rows appear to come from the future on the other
    // server.
    let advance_xids =
        "DO $$ BEGIN FOR n IN 1..5000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
    fixture.superuser.batch_execute(advance_xids).await.unwrap();
    let signer = AuditLogSigner::new();
    let mut written: BTreeSet<String> = BTreeSet::new();
    for round in 0..rounds {
        write_audit_entries(&fixture, 2).await;
        signer.sign(&fixture.postgres).await;
        // Entries that are not yet chained must survive the restore too.
        write_audit_entries(&fixture, 1).await;
        let select_entries = "SELECT entry FROM ledger.audit_entry";
        let rows = fixture.superuser.query(select_entries, &[]).await.unwrap();
        written.extend(rows.iter().map(|row| row.get::<_, String>(0)));
        restore_ledger(&fixture.postgres, &other.postgres).await;
        other.superuser = other.postgres.superuser(&database("w")).await;
        other.gateway = other.postgres.ledger("w", Role::Gateway);
        std::mem::swap(&mut fixture, &mut other);
        write_audit_entries(&fixture, 1).await;
        signer.sign(&fixture.postgres).await;
        let verified = assert_verifies(&fixture.superuser).await;
        assert!(verified.checkpoint.losses.is_empty());
        let entries = read_entries(&fixture.superuser).await;
        let present: BTreeSet<&str> = entries.iter().filter_map(|e| e.text.as_deref()).collect();
        assert!(
            written.iter().all(|text| present.contains(text.as_str())),
            "round {round}"
        );
        let restored = present.iter().filter(|text| text.contains("\"restored\""));
        assert_eq!(restored.count(), round + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_preserves_audit_log_and_is_itself_audited() {
    with_timeout(restore_repeatedly(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a hundred restores"]
async fn audit_log_survives_100_restores() {
    restore_repeatedly(100).await;
}
