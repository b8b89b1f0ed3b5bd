//! Tests the storage of attestation chains against a fake API server, including concurrent
//! operators, key rotation and tampering.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::http::{Method, Request, Response, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use kube::Client;
use kube::client::Body;
use kube::runtime::events::Reporter;
use kube::runtime::reflector;
use serde_json::{Value, json};

use super::super::attest::Attestor;
use super::super::controller_state::StoreControllerState;
use super::super::observed_state::ObservedState;
use super::world::{World, node, sample_world, settings, store};
use crate::common::context::Context;
use crate::common::envelopes::StoredEnvelopes;
use crate::common::events::Recorder;
use crate::common::metrics::Metrics;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_rules::residency::attestation::chain::{
    AttestationExport, TrustAnchors, VerifiedAttestation, verify_chain,
};
use domicile_rules::residency::attestation::signing::PublicKey;
use domicile_rules::residency::attestation::{
    AttestedFinding, AttestedKind, ResidencyVerdict, StatementBody,
};

const CHAIN_PATH: &str = "/api/v1/namespaces/ns/configmaps/consumers-attestations";
const KEY_SECRET_PATH: &str = "/api/v1/namespaces/system/secrets/domicile-attestation-key";
const PUBLIC_KEYS_PATH: &str = "/api/v1/namespaces/system/configmaps/domicile-attestation-keys";

/// An in-memory API server that stores objects by path.
#[derive(Clone, Default)]
pub(crate) struct FakeApiServer {
    objects: Arc<Mutex<BTreeMap<String, Value>>>,
    resource_version: Arc<Mutex<u64>>,
    /// The paths of all writes except events.
    writes: Arc<Mutex<Vec<String>>>,
    events: Arc<Mutex<Vec<Value>>>,
    /// The number of writes rejected because of a conflict.
    conflicts: Arc<Mutex<u32>>,
}

fn error_response(code: u16, reason: &str) -> (u16, Value) {
    let status = json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": format!("refused: {reason}"), "reason": reason, "code": code });
    (code, status)
}

impl FakeApiServer {
    fn client(&self) -> Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move {
                let (parts, body) = request.into_parts();
                let bytes = to_bytes(axum::body::Body::new(body), 4 << 20)
                    .await
                    .unwrap();
                let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
                // Let other clients run between two requests of this client.
                tokio::task::yield_now().await;
                let (code, value) = server.serve(&parts.method, parts.uri.path(), &body);
                Ok::<_, std::convert::Infallible>(
                    Response::builder()
                        .status(StatusCode::from_u16(code).unwrap())
                        .body(Body::from(value.to_string().into_bytes()))
                        .unwrap(),
                )
            }
        });
        Client::new(service, "ns")
    }

    fn serve(&self, method: &Method, path: &str, body: &Value) -> (u16, Value) {
        if path.ends_with("/events") {
            self.events.lock().unwrap().push(body.clone());
            return (201, body.clone());
        }
        let mut objects = self.objects.lock().unwrap();
        let mut version = self.resource_version.lock().unwrap();
        *version += 1;
        let record_write = |path: &str| {
            self.writes.lock().unwrap().push(path.to_owned());
        };
        match method.as_str() {
            "GET" => objects
                .get(path)
                .map_or_else(|| error_response(404, "NotFound"), |o| (200, o.clone())),
            "POST" => {
                let path = format!("{path}/{}", body["metadata"]["name"].as_str().unwrap());
                if objects.contains_key(&path) {
                    return error_response(409, "AlreadyExists");
                }
                let mut object = body.clone();
                for (key, text) in body["stringData"].as_object().into_iter().flatten() {
                    object["data"][key] = json!(STANDARD.encode(text.as_str().unwrap()));
                }
                object["metadata"]["uid"] = json!(format!("uid-{version}"));
                object["metadata"]["resourceVersion"] = json!(version.to_string());
                objects.insert(path.clone(), object.clone());
                record_write(&path);
                (201, object)
            }
            "PATCH" => {
                let Some(object) = objects.get_mut(path) else {
                    return error_response(404, "NotFound");
                };
                for key in ["uid", "resourceVersion"] {
                    let expected = &body["metadata"][key];
                    if !expected.is_null() && *expected != object["metadata"][key] {
                        *self.conflicts.lock().unwrap() += 1;
                        return error_response(409, "Conflict");
                    }
                }
                json_patch::merge(object, body);
                object["metadata"]["resourceVersion"] = json!(version.to_string());
                record_write(path);
                (200, object.clone())
            }
            other => panic!("{other} {path}"),
        }
    }

    pub(super) fn insert(&self, path: &str, object: Value) {
        self.objects.lock().unwrap().insert(path.to_owned(), object);
    }

    pub(super) fn get(&self, path: &str) -> Value {
        self.objects
            .lock()
            .unwrap()
            .get(path)
            .cloned()
            .unwrap_or_default()
    }

    fn modify(&self, path: &str, change: impl FnOnce(&mut Value)) {
        let mut objects = self.objects.lock().unwrap();
        change(objects.get_mut(path).unwrap());
    }

    /// Sets or deletes one entry of the attestation ConfigMap, bypassing the operator.
    fn set_entry(&self, key: &str, value: Option<Value>) {
        self.modify(CHAIN_PATH, |map| {
            let data = map["data"].as_object_mut().unwrap();
            match value {
                Some(value) => data.insert(key.to_owned(), value),
                None => data.remove(key),
            };
        });
    }

    fn take_writes(&self) -> Vec<String> {
        std::mem::take(&mut self.writes.lock().unwrap())
    }

    fn broken_chain_events(&self) -> Vec<String> {
        let events = self.events.lock().unwrap();
        let broken = events
            .iter()
            .filter(|e| e["reason"] == "AttestationsBroken");
        broken
            .map(|e| e["note"].as_str().unwrap().to_owned())
            .collect()
    }

    fn export(&self) -> AttestationExport {
        let stored = StoredEnvelopes::from_config_map(
            &serde_json::from_value(self.get(CHAIN_PATH)).unwrap(),
        );
        let stored = stored.parse().unwrap();
        AttestationExport::new(stored.envelopes, &stored.keys)
    }

    /// Verifies the stored chain against the keys with these numbers in the Secret, after checking
    /// that they are published.
    fn verified_chain(&self, numbers: &[u32]) -> Vec<VerifiedAttestation> {
        let published = self.get(PUBLIC_KEYS_PATH)["data"].clone();
        let ids = numbers.iter().map(|n| {
            let secret = self.get(KEY_SECRET_PATH)["data"][format!("{n}.pem")].clone();
            let pem = STANDARD.decode(secret.as_str().unwrap()).unwrap();
            let pem = String::from_utf8(pem).unwrap();
            let key = domicile_rules::residency::attestation::signing::SigningKey::from_pem(&pem)
                .unwrap();
            let id = key.public_key().id();
            let public = published[format!("{id}.pem")].as_str().unwrap();
            assert_eq!(PublicKey::from_pem(public).unwrap(), key.public_key());
            id
        });
        let trusted = TrustAnchors {
            keys: ids.collect(),
            ..TrustAnchors::default()
        };
        verify_chain(&self.export(), &trusted).unwrap()
    }
}

/// Returns the state of a newly started operator process.
pub(crate) fn new_operator(server: &FakeApiServer) -> StoreControllerState {
    let client = server.client();
    let reporter = Reporter {
        controller: "domicile.dev/operator".into(),
        instance: Some("one".into()),
    };
    let operator = Context {
        recorder: Recorder::new(client.clone(), reporter),
        client,
        regions: reflector::store().0,
        policies: reflector::store().0,
        nodes: reflector::store().0,
        caches: Default::default(),
        settings: settings(),
        metrics: Metrics::default(),
        reconcile_permits: tokio::sync::Semaphore::new(1),
        identity: "one".into(),
        namespace: "system".into(),
    };
    StoreControllerState::new(
        Arc::new(operator),
        reflector::store().0,
        Attestor::default(),
    )
}

fn at_minute(minutes: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes)
}

async fn attest(
    operator: &StoreControllerState,
    observed: &ObservedState,
    now: Timestamp,
) -> Option<ConditionDraft> {
    crate::store::attest::attest(&operator.ctx, &operator.attestor, observed, now).await
}

fn settled_store() -> ObservedState {
    let mut world = sample_world();
    world.settle();
    world.observed
}

/// Returns the settled store after its first instance has moved to another node.
fn moved_store() -> ObservedState {
    let mut observed = settled_store();
    observed.topology.nodes.push(node("w3", "us-west", "b"));
    observed.workload.pods[0].spec.as_mut().unwrap().node_name = Some("w3".into());
    observed
}

fn assert_attested(condition: Option<ConditionDraft>) {
    let condition = condition.unwrap();
    assert_eq!(
        (condition.status, condition.message.as_str()),
        (
            Some(true),
            "signed attestations are stored in ConfigMap consumers-attestations"
        )
    );
}

#[tokio::test]
async fn writes_entry_only_on_change_and_hourly() {
    let server = FakeApiServer::default();
    let operator = new_operator(&server);
    assert_attested(attest(&operator, &settled_store(), at_minute(0)).await);
    assert_eq!(
        server.take_writes(),
        [KEY_SECRET_PATH, PUBLIC_KEYS_PATH, CHAIN_PATH]
    );
    assert_attested(attest(&operator, &settled_store(), at_minute(1)).await);
    assert!(server.take_writes().is_empty());
    assert_attested(attest(&operator, &moved_store(), at_minute(2)).await);
    assert_attested(attest(&operator, &moved_store(), at_minute(60)).await);
    assert_eq!(server.take_writes(), [CHAIN_PATH, CHAIN_PATH]);

    let chain = server.verified_chain(&[1]);
    let is_full = |c: &VerifiedAttestation| matches!(c.statement.content, StatementBody::Full(_));
    assert_eq!(
        chain.iter().map(is_full).collect::<Vec<_>>(),
        [true, true, false]
    );
    assert_eq!(
        chain[0].statement.note.as_deref(),
        Some("no earlier attestations were found")
    );
    let node = |c: &VerifiedAttestation| {
        let found = c
            .content
            .findings
            .iter()
            .find(|f| f.kind == AttestedKind::Instance);
        found.and_then(|f| f.place.node.clone())
    };
    assert_eq!(node(&chain[0]).as_deref(), Some("w1"));
    assert_eq!(node(&chain[2]).as_deref(), Some("w3"));
    // The ConfigMap has no owner, so it outlives the store. It has no store label, so
    // reconciliations do not list it.
    let metadata = &server.get(CHAIN_PATH)["metadata"];
    assert!(metadata["ownerReferences"].is_null());
    assert!(metadata["labels"]["domicile.dev/store"].is_null());
    assert!(server.broken_chain_events().is_empty());
}

#[tokio::test]
async fn reworded_message_continues_chain_with_same_verdict() {
    let server = FakeApiServer::default();
    for (minute, message) in [(0, "earlier wording"), (2, "later wording")] {
        let mut observed = settled_store();
        observed.blockers.cluster_mismatch = Some(message.to_owned());
        assert_attested(attest(&new_operator(&server), &observed, at_minute(minute)).await);
    }
    let chain = server.verified_chain(&[1]);
    let messages: Vec<_> = chain
        .iter()
        .map(|entry| entry.content.not_applied.as_deref())
        .collect();
    assert_eq!(messages, [Some("earlier wording"), Some("later wording")]);
    assert_eq!(chain[0].content.verdict, chain[1].content.verdict);
    assert_eq!(chain[1].statement.note, None);
    assert!(server.broken_chain_events().is_empty());
}

#[tokio::test]
async fn scale_down_attests_no_violation() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    world.local_volumes = true;
    world.settle();
    world.update_store(|s| s.spec.placement = store(&[("us-west", 1)]).spec.placement);
    let server = FakeApiServer::default();
    let operator = new_operator(&server);
    for minute in 0..10 {
        assert_attested(attest(&operator, &world.observed, at_minute(minute)).await);
        let plan = world.plan();
        for step in &plan.steps {
            world.execute(step);
        }
        world.write_status(&plan);
        world.run_pods();
    }
    assert_eq!(world.observed.workload.pods.len(), 1);
    let chain = server.verified_chain(&[1]);
    assert!(chain.len() > 1);
    for entry in chain {
        let is_violation = |f: &&AttestedFinding| f.verdict == ResidencyVerdict::Outside;
        let found = entry.content.findings.iter().find(is_violation);
        assert_eq!(found, None);
    }
}

#[tokio::test]
async fn private_key_is_stored_only_in_its_secret() {
    let server = FakeApiServer::default();
    assert_attested(attest(&new_operator(&server), &settled_store(), at_minute(0)).await);
    let mut objects = server.objects.lock().unwrap().clone();
    let secret = objects.remove(KEY_SECRET_PATH).unwrap();
    let pem = STANDARD
        .decode(secret["data"]["1.pem"].as_str().unwrap())
        .unwrap();
    let pem = String::from_utf8(pem).unwrap();
    let body = pem.lines().nth(1).unwrap();
    let rest = format!("{objects:?}");
    assert!(!rest.contains("PRIVATE") && !rest.contains(&body[..40]));
}

#[tokio::test]
async fn concurrent_operators_continue_chain_without_forking() {
    let server = FakeApiServer::default();
    let (first, second) = (new_operator(&server), new_operator(&server));
    assert_attested(attest(&first, &settled_store(), at_minute(0)).await);
    assert_attested(attest(&second, &settled_store(), at_minute(1)).await);
    assert_eq!(server.verified_chain(&[1]).len(), 1);
    // Both operators observe a change at the same time, and each reads before the other writes.
    let (original, moved) = (settled_store(), moved_store());
    let (a, b) = tokio::join!(
        attest(&first, &moved, at_minute(2)),
        attest(&second, &moved, at_minute(2))
    );
    assert_attested(a);
    assert_attested(b);
    assert_eq!(server.verified_chain(&[1]).len(), 2);
    assert_eq!(*server.conflicts.lock().unwrap(), 1);
    // The first operator resumes after the second has appended an entry.
    assert_attested(attest(&second, &original, at_minute(3)).await);
    assert_attested(attest(&first, &original, at_minute(4)).await);
    assert_attested(attest(&first, &moved, at_minute(5)).await);
    let sequences: Vec<u64> = server
        .verified_chain(&[1])
        .iter()
        .map(|c| c.statement.sequence)
        .collect();
    assert_eq!(sequences, [1, 2, 3, 4]);
    assert!(server.broken_chain_events().is_empty());
}

#[tokio::test]
async fn detects_tampering_and_restarts_chain_from_remembered_head() {
    type Tamper = fn(&FakeApiServer);
    let cases: [(Tamper, &str); 4] = [
        (
            |s| {
                s.objects.lock().unwrap().remove(CHAIN_PATH);
            },
            "were deleted",
        ),
        (
            |s| s.set_entry("000000000002.json", None),
            "newest stored entry (number 1) differs",
        ),
        (
            |s| {
                let first = s.get(CHAIN_PATH)["data"]["000000000001.json"].clone();
                s.set_entry("000000000002.json", Some(first));
            },
            "has the wrong sequence number 1",
        ),
        (
            |s| s.set_entry("000000000002.json", Some(json!("{}"))),
            "failed verification",
        ),
    ];
    for (tamper, expected) in cases {
        let server = FakeApiServer::default();
        let operator = new_operator(&server);
        assert_attested(attest(&operator, &settled_store(), at_minute(0)).await);
        assert_attested(attest(&operator, &moved_store(), at_minute(2)).await);
        let head = server.verified_chain(&[1])[1].hash.clone();
        tamper(&server);
        assert_attested(attest(&operator, &moved_store(), at_minute(60)).await);
        let chain = server.verified_chain(&[1]);
        assert_eq!(chain.len(), 1, "{expected}");
        assert_eq!(chain[0].statement.sequence, 3);
        assert_eq!(chain[0].statement.previous.as_ref(), Some(&head));
        let note = chain[0].statement.note.clone().unwrap();
        assert!(note.contains(expected), "{note}");
        assert_eq!(server.broken_chain_events(), [note]);
    }
}

#[tokio::test]
async fn old_key_introduces_new_key_and_lost_key_is_reported() {
    let server = FakeApiServer::default();
    let operator = new_operator(&server);
    assert_attested(attest(&operator, &settled_store(), at_minute(0)).await);
    let other = FakeApiServer::default();
    assert_attested(attest(&new_operator(&other), &settled_store(), at_minute(0)).await);
    let second = other.get(KEY_SECRET_PATH)["data"]["1.pem"].clone();
    server.modify(KEY_SECRET_PATH, |s| s["data"]["2.pem"] = second.clone());
    assert_attested(attest(&operator, &settled_store(), at_minute(60)).await);
    assert_attested(attest(&operator, &settled_store(), at_minute(61)).await);
    let chain = server.verified_chain(&[1]);
    assert_eq!(chain.len(), 3);
    assert!(chain[1].key_id == chain[0].key_id && chain[2].key_id != chain[1].key_id);

    // If the Secret is lost, a new key is generated, and the chain no longer verifies across the
    // change.
    server.objects.lock().unwrap().remove(KEY_SECRET_PATH);
    assert_attested(attest(&operator, &settled_store(), at_minute(120)).await);
    assert!(verify_chain(&server.export(), &TrustAnchors::default()).is_err());
    let warning = server.broken_chain_events().remove(0);
    assert!(
        warning.contains("the operator does not have that key"),
        "{warning}"
    );
    // All previously published keys remain.
    assert_eq!(
        server.get(PUBLIC_KEYS_PATH)["data"]
            .as_object()
            .unwrap()
            .len(),
        3
    );
}

#[tokio::test]
async fn reports_attestation_errors_and_leaves_foreign_config_map() {
    let server = FakeApiServer::default();
    let foreign = json!({ "metadata": { "name": "consumers-attestations" }, "data": { "a": "b" } });
    server
        .objects
        .lock()
        .unwrap()
        .insert(CHAIN_PATH.into(), foreign.clone());
    let operator = new_operator(&server);
    let condition = attest(&operator, &settled_store(), at_minute(0))
        .await
        .unwrap();
    assert_eq!(
        (condition.status, condition.reason),
        (Some(false), reasons::NAME_TAKEN)
    );
    assert_eq!(server.get(CHAIN_PATH), foreign);

    let server = FakeApiServer::default();
    let bad =
        json!({ "metadata": { "name": "k" }, "data": { "1.pem": STANDARD.encode("not a key") } });
    server
        .objects
        .lock()
        .unwrap()
        .insert(KEY_SECRET_PATH.into(), bad);
    let operator = new_operator(&server);
    let condition = attest(&operator, &settled_store(), at_minute(0))
        .await
        .unwrap();
    assert_eq!(
        (
            condition.status,
            condition.reason,
            condition.message.as_str()
        ),
        (
            Some(false),
            reasons::NOT_ATTESTED,
            "failed to parse key 1.pem of Secret domicile-attestation-key: not a valid Ed25519 private key in PEM format (PKCS #8)"
        )
    );
    // Once the invalid key is removed, the next reconciliation attests again.
    server.objects.lock().unwrap().remove(KEY_SECRET_PATH);
    assert_attested(attest(&operator, &settled_store(), at_minute(1)).await);

    let mut terminating = settled_store();
    terminating.blockers.namespace_terminating = true;
    assert!(
        attest(&operator, &terminating, at_minute(2))
            .await
            .is_none()
    );
}

#[tokio::test]
#[ignore = "make soak: fills a ConfigMap with 160 attestations"]
async fn stored_chain_stays_within_config_map_size_limit() {
    let server = FakeApiServer::default();
    let operator = new_operator(&server);
    let (a, b) = (settled_store(), moved_store());
    for n in 0..160 {
        assert_attested(attest(&operator, if n % 2 == 0 { &a } else { &b }, at_minute(n)).await);
    }
    let data = server.get(CHAIN_PATH)["data"].clone();
    let size: usize = data
        .as_object()
        .unwrap()
        .iter()
        .map(|(k, v)| k.len() + v.as_str().unwrap().len())
        .sum();
    assert!(size < 1 << 20, "{size}");
    let chain = server.verified_chain(&[1]);
    assert_eq!(chain.last().unwrap().statement.sequence, 160);
    assert!(
        chain[0].statement.sequence > 1,
        "all {} entries fit, so none was pruned",
        chain.len()
    );
}
