//! A seeded property test of the gateway's calls for visitors, who try each other's codes, tokens and
//! exports. A model of what each has proved predicts every response.

use axum::body::Body;
use axum::http::Request;
use domicile::ledger::encryption::Keyring;
use domicile_test_support::bench_run::env_or;
use rand::prelude::{IndexedRandom as _, Rng as _, SeedableRng as _, StdRng};
use serde_json::{Value, json};
use uuid::Uuid;

use super::fixture::{PortalFixture, sample_frames, unzip, workflow};
use crate::gateway::fixture::GatewayFixture;
use crate::gateway_client::{GatewayResponse, post_request};
use crate::with_timeout;

/// The first three have an export, and the first two a legal hold.
const ADDRESSES: [&str; 5] = [
    "a@mail.test",
    "b@mail.test",
    "c@mail.test",
    "stranger@mail.test",
    "A@mail.test",
];

#[derive(Default)]
struct SessionModel {
    token: String,
    /// The index of the mailbox that the code was for.
    mailbox: usize,
    is_for_export: bool,
    code: Option<String>,
    attempts: u32,
    is_verified: bool,
}

async fn call(
    portal: &PortalFixture<'_>,
    visitor: &SessionModel,
    path: &str,
    body: &Value,
) -> GatewayResponse {
    let mut request = match path {
        "export" => Request::get("/v1/portal/export")
            .body(Body::empty())
            .unwrap(),
        _ => post_request(&format!("/v1/portal/{path}"), None, body),
    };
    request
        .headers_mut()
        .insert("portal-session", visitor.token.parse().unwrap());
    portal.gateway.client("website-token").send(request).await
}

/// Returns the stored identifiers and recipient of a request.
async fn stored_addresses(portal: &PortalFixture<'_>, id: &str) -> [Vec<String>; 2] {
    let (id, keyring): (Uuid, _) = (
        id.parse().unwrap(),
        Keyring::load(&portal.ledger.keys_dir()).unwrap(),
    );
    let sql = "SELECT epoch, wrapped_key, ciphertext, recipient FROM ledger.request WHERE id = $1";
    let row = portal
        .ledger
        .superuser()
        .await
        .query_one(sql, &[&id])
        .await
        .unwrap();
    [2, 3].map(|column| {
        let stored = keyring
            .decrypt_identifiers(id, row.get(0), row.get(1), row.get(column))
            .unwrap();
        Vec::from_iter(stored.iter().map(|(_, value)| value.to_owned()))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn visitors_get_only_what_they_have_proved() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let mut exports = ADDRESSES.map(|_| Uuid::now_v7().to_string());
        let mut is_released = [true, true, false, false, false];
        for (n, email) in ADDRESSES.into_iter().enumerate().take(3) {
            exports[n] = portal.ready_request(email, sample_frames(email)).await;
            if is_released[n] {
                portal.release(&exports[n]).await;
                let hold = json!({"identifiers": {"email": email}, "basis": "litigation", "reference": "A", "reviewBy": review_date()});
                let placed = portal.staff().post("/v1/holds", &hold).await;
                assert_eq!(placed.status, 201, "{placed:?}");
            }
        }
        let mut rng = StdRng::seed_from_u64(env_or("SEED", 1).into());
        let mut visitors: Vec<SessionModel> = Vec::new();
        let (mut downloads, mut submissions) = (0, 0);
        for step in 0..400 {
            let mailbox = rng.random_range(0..ADDRESSES.len());
            // Recent visitors still have attempts.
            let n = visitors.len().saturating_sub(rng.random_range(1..=4));
            match if visitors.is_empty() { 0 } else { rng.random_range(0..20) } {
                0..=1 => {
                    let token = hex::encode(rng.random::<[u8; 32]>());
                    let mut visitor = SessionModel { token, mailbox, is_for_export: rng.random(), ..SessionModel::default() };
                    let body = |n: usize| match visitor.is_for_export {
                        true => json!({"request": exports[n]}),
                        false => json!({"email": ADDRESSES[n]}),
                    };
                    let response = call(&portal, &visitor, "codes", &body(mailbox)).await;
                    assert_eq!((response.status, &*response.text), (202, r#"{"delayed":false}"#), "step {step}");
                    assert_eq!(call(&portal, &visitor, "codes", &body((mailbox + 2) % 5)).await.status, 409);
                    if !visitor.is_for_export || is_released[mailbox] {
                        visitor.code = Some(portal.inbox.code(ADDRESSES[mailbox]).await);
                    }
                    let sql = "SELECT FROM ledger.verification WHERE due_at IS NOT NULL";
                    let superuser = ledger.superuser().await;
                    crate::servers::wait_until("the queue is empty", async || superuser.query(sql, &[]).await.unwrap().is_empty()).await;
                    assert!(ADDRESSES.iter().all(|email| portal.inbox.take(email, "Your code").is_none()), "step {step}");
                    portal.sql("UPDATE ledger.verification SET mailbox_hash = NULL").await;
                    visitors.push(visitor);
                }
                2..=7 => {
                    let owner = if rng.random() { &visitors[n] } else { visitors.choose(&mut rng).unwrap() };
                    let (code, visitor) = (owner.code.clone().unwrap_or_default(), &mut visitors[n]);
                    visitor.attempts += 1;
                    visitor.is_verified |= visitor.attempts <= 5 && visitor.code.as_ref() == Some(&code);
                    let expected = match (visitor.is_verified, visitor.attempts) {
                        (true, _) => 200,
                        (false, ..5) => 422,
                        (false, _) => 410,
                    };
                    assert_eq!(call(&portal, visitor, "sessions", &json!({"code": code})).await.status, expected, "step {step}");
                }
                8..=12 => {
                    let (visitor, kind) = (&visitors[n], ["deletion", "correction"].choose(&mut rng).unwrap());
                    let mut body = json!({"kind": kind, "regime": "eu-gdpr"});
                    let response = call(&portal, visitor, "requests", &body).await;
                    if visitor.is_verified && !visitor.is_for_export {
                        let id = response.body["id"].as_str().unwrap();
                        assert_eq!((response.status, &response.body), (201, &json!({"id": id})), "step {step}");
                        assert_eq!(stored_addresses(&portal, id).await, [[ADDRESSES[visitor.mailbox]]; 2], "step {step}");
                        submissions += 1;
                    } else {
                        assert_eq!(response.status, 410, "step {step}");
                    }
                    let field = ["email", "contact", "identifiers", "needsApproval"].choose(&mut rng).unwrap();
                    body[field] = ADDRESSES[mailbox].into();
                    assert_eq!(call(&portal, visitor, "requests", &body).await.status, 422, "step {step}");
                }
                13..=17 => {
                    let visitor = &visitors[n];
                    let response = call(&portal, visitor, "export", &Value::Null).await;
                    if visitor.is_verified && visitor.is_for_export && is_released[visitor.mailbox] {
                        let archive = unzip(&response.bytes);
                        let owners = Vec::from_iter(ADDRESSES.into_iter().filter(|email| archive.contains(&format!("\"{email}\""))));
                        assert_eq!(owners, [ADDRESSES[visitor.mailbox]], "step {step}");
                        downloads += 1;
                    } else {
                        assert_eq!(response.status, 410, "step {step}");
                    }
                }
                18 => {
                    let body = json!({"email": ADDRESSES[mailbox], "regime": "us-ca-ccpa"});
                    let response = call(&portal, &visitors[n], "opt-outs", &body).await;
                    assert_eq!((response.status, &*response.text), (204, ""), "step {step}");
                }
                _ if mailbox < 3 => {
                    is_released[mailbox] ^= true;
                    let action = if is_released[mailbox] { "release" } else { "revoke-release" };
                    assert_eq!(portal.act(&exports[mailbox], action).await, 200);
                }
                _ => {}
            }
        }
        assert!(downloads > 0 && submissions > 0, "{downloads} {submissions}");
    })
    .await;
}

fn review_date() -> String {
    domicile::ledger::legal_holds::today()
        .tomorrow()
        .unwrap()
        .to_string()
}
