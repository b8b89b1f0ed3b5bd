//! Tests the suppression list through the API: opt-outs, lookups and opt-ins.

mod gpc_example;
mod standby;
mod tenants;

use domicile::ledger::AttemptResult;
use domicile::requests::model::FinalOutcome;
use jiff::Timestamp;
use serde_json::{Value, from_value, json};

use super::assert_no_leak;
use super::fixture::{CANARY, GatewayFixture, targets};
use super::resolution::finish_steps;
use crate::gateway_client::{GatewayClient, GatewayResponse};
use crate::with_timeout;

/// A client that may submit, update and look up.
struct Website(GatewayClient);

fn customer(name: &str) -> Value {
    json!({"customerId": format!("{CANARY}-{name}")})
}

/// Returns another spelling of the address that [`Website::submit`] sends.
fn email(name: &str) -> Value {
    json!({"email": format!(" {name}@{CANARY}.EXAMPLE")})
}

impl Website {
    async fn submit(&mut self, name: &str, key: Option<&str>, mut body: Value) -> GatewayResponse {
        body["identifiers"] = customer(name);
        body["identifiers"]["email"] = format!("{name}@{CANARY}.Example").into();
        self.0.submit(key, &body).await
    }

    async fn opt_out(&mut self, name: &str, purposes: &[&str]) -> String {
        self.submit(name, None, json!({"kind": "opt-out", "purposes": purposes}))
            .await
            .id()
    }

    async fn act(&mut self, id: &str, action: &str, body: Value) {
        let response = self
            .0
            .post(&format!("/v1/requests/{id}/{action}"), &body)
            .await;
        assert_eq!(response.status, 200, "{response:?}");
    }

    async fn opt_in(&mut self, name: &str, consented_at: Option<Timestamp>) -> GatewayResponse {
        let body = json!({"identifiers": customer(name), "purposes": ["sale"], "consentedAt": consented_at});
        self.0.post("/v1/opt-ins", &body).await
    }

    async fn look_up(&mut self, name: &str) -> GatewayResponse {
        self.0
            .post(
                "/v1/lookups",
                &json!({"subjects": [email("stranger"), email(name)]}),
            )
            .await
    }

    async fn status(&mut self, name: &str) -> Value {
        let response = self.look_up(name).await;
        assert_eq!(
            response.body["results"][0],
            json!({"optedOut": [], "erasedAt": null}),
            "{response:?}"
        );
        response.body["results"][1].clone()
    }

    async fn assert_listed(&mut self, name: &str, purposes: &[&str]) {
        assert_eq!(
            self.status(name).await["optedOut"],
            json!(purposes),
            "{name}"
        );
    }
}

async fn start_fixture() -> GatewayFixture {
    let fixture = GatewayFixture::new().await;
    fixture
        .kube
        .grant("website", &["create", "get", "update", "approve", "lookup"]);
    fixture
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookup_follows_opt_outs_opt_ins_and_erasures() {
    with_timeout(async {
        let fixture = start_fixture().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut site = Website(gateway.client("website-token"));
        assert_eq!(
            Website(gateway.client("forms-token"))
                .look_up("ada")
                .await
                .status,
            403
        );
        assert_eq!(
            Website(gateway.client("reader-token"))
                .opt_in("ada", None)
                .await
                .status,
            403
        );
        check_validation(&mut site).await;
        check_decisions(&mut site).await;
        check_opt_in(&fixture, &mut site).await;
        check_repeats(&mut site).await;
        check_erasures_and_purge(&fixture, &mut site).await;
        gpc_example::check_example(&fixture, &gateway).await;
        assert_no_leak(&fixture);

        assert_eq!(
            site.look_up("ada").await.body.get("completeSince"),
            Some(&Value::Null)
        );
        drop(gateway);
        let lost_at = Timestamp::now();
        std::fs::write(fixture.keys_dir().join("hash"), [8; 32]).unwrap();
        let gateway = fixture.start_gateway(&["--lookup-rate=1"]).await;
        let mut site = Website(gateway.client("website-token"));
        let response = site.look_up("ada").await;
        assert!(
            response.body["completeSince"]
                .as_str()
                .unwrap()
                .parse::<Timestamp>()
                .unwrap()
                > lost_at
        );

        // Each value counts toward a rate limit that submissions do not share.
        let batch = json!({"subjects": vec![json!({"customerId": [1, 2, 3]}); 1_000]});
        for expected in [200, 429] {
            assert_eq!(site.0.post("/v1/lookups", &batch).await.status, expected);
        }
        site.opt_out("ada", &["sale"]).await;
        tenants::check_composite_identifiers(&fixture).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signal_needs_only_the_identifiers_of_its_own_rules() {
    with_timeout(async {
        let fixture = start_fixture().await;
        let mut workflow = fixture.workflow();
        workflow.targets.truncate(1);
        let (by_id, by_address) = (json!({"id": "customerId"}), json!({"email": "email"}));
        workflow.targets[0].system = from_value(json!({
            "type": "PostgreSQL",
            "erase": [{"table": "users", "where": by_id}, {"table": "newsletter", "where": by_address}],
            "optOut": [
                {"purposes": ["sale", "advertising"], "table": "users", "where": by_id, "set": {"no_sale": "true"}},
                {"purposes": ["marketing"], "table": "newsletter", "where": by_address, "set": {"active": "false"}},
            ],
        }))
        .unwrap();
        std::fs::write(fixture.path("workflow.json"), workflow.to_json().unwrap()).unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("website-token");
        for (mut body, status) in [
            (json!({"kind": "opt-out", "source": "gpc"}), 201),
            (json!({"kind": "opt-out", "source": "gpc"}), 200),
            (json!({"kind": "opt-out", "purposes": ["marketing"]}), 422),
        ] {
            body["identifiers"] = customer("ada");
            let response = client.submit(None, &body).await;
            assert_eq!(response.status, status, "{response:?}");
        }
        let subjects = json!({"subjects": [customer("ada")]});
        let lookup = client.post("/v1/lookups", &subjects).await;
        assert_eq!(lookup.body["results"][0]["optedOut"], json!(["sale", "advertising"]));
    })
    .await;
}

async fn check_validation(site: &mut Website) {
    let ada = customer("ada");
    for (path, body, pointer) in [
        (
            "requests",
            json!({"kind": "opt-out", "identifiers": ada, "purposes": [CANARY]}),
            "/purposes",
        ),
        (
            "requests",
            json!({"kind": "opt-out", "identifiers": ada, "purposes": []}),
            "/purposes",
        ),
        (
            "requests",
            json!({"kind": "opt-out", "identifiers": ada, "purposes": ["sale", "processing"]}),
            "/purposes",
        ),
        (
            "requests",
            json!({"kind": "opt-out", "identifiers": ada, "source": CANARY}),
            "/source",
        ),
        (
            "requests",
            json!({"kind": "deletion", "identifiers": ada, "source": "gpc"}),
            "/source",
        ),
        (
            "requests",
            json!({"kind": "deletion", "identifiers": ada, "purposes": ["sale"]}),
            "/purposes",
        ),
        ("lookups", json!({}), "/subjects"),
        (
            "lookups",
            json!({"subjects": vec![&ada; 1_001]}),
            "/subjects",
        ),
        (
            "lookups",
            json!({"subjects": vec![json!({"customerId": [1, 2, 3, 4, 5]}); 801]}),
            "/subjects",
        ),
        (
            "lookups",
            json!({"subjects": [ada, {CANARY: "x"}]}),
            "/subjects/1",
        ),
        ("opt-ins", json!({"identifiers": ada}), ""),
        (
            "opt-ins",
            json!({"identifiers": ada, "purposes": ["sale"], "consentedAt": "2999-01-01T00:00:00Z"}),
            "/consentedAt",
        ),
    ] {
        let response = site.0.post(&format!("/v1/{path}"), &body).await;
        assert_eq!(
            response.body["errors"][0]["pointer"], pointer,
            "{response:?}"
        );
        assert!(
            response.status == 422 && !response.text.contains(CANARY),
            "{response:?}"
        );
    }
}

async fn check_decisions(site: &mut Website) {
    let restriction = site.opt_out("ben", &["processing"]).await;
    site.assert_listed("ben", &[]).await;
    site.act(&restriction, "approve", json!({})).await;
    for (action, body) in [
        ("withdraw", json!({})),
        ("refuse", json!({"reason": "other"})),
        ("close", json!({"outcome": "refused"})),
    ] {
        let id = site.opt_out("ben", &["marketing"]).await;
        site.assert_listed("ben", &["marketing", "processing"])
            .await;
        site.act(&id, action, body).await;
        site.assert_listed("ben", &["processing"]).await;
    }
}

async fn check_opt_in(fixture: &GatewayFixture, site: &mut Website) {
    let before = Timestamp::now();
    let id = site.opt_out("ada", &["sensitive", "sale"]).await;
    let pending = site.opt_in("ada", None).await;
    assert!(
        pending.status == 409 && pending.headers.contains_key("retry-after"),
        "{pending:?}"
    );
    site.act(&id, "close", json!({"outcome": "done"})).await;
    let outdated = site.opt_in("ada", Some(before)).await;
    assert!(
        outdated.status == 409 && !outdated.headers.contains_key("retry-after"),
        "{outdated:?}"
    );
    site.assert_listed("ada", &["sale", "sensitive"]).await;
    for _ in 0..2 {
        assert_eq!(site.opt_in("ada", None).await.status, 204);
    }
    // The opt-in named only the customer ID, and the lookup names only the address.
    site.assert_listed("ada", &["sensitive"]).await;
    let sql = "SELECT request::text FROM ledger.audit_entry WHERE entry::jsonb ->> 'act' = 'opt-in' AND entry LIKE '%website%'";
    let entry = fixture.superuser().await.query_one(sql, &[]).await.unwrap();
    assert_eq!(entry.get::<_, String>(0), id);
    // Each refusal told the caller that the data subject has opted out.
    let sql = "SELECT FROM ledger.audit_entry WHERE entry::jsonb ->> 'act' = 'opt-in-refused' \
        AND entry LIKE '%website%' AND strpos(entry, $1) > 0";
    let refusals = fixture.superuser().await.query(sql, &[&id]).await.unwrap();
    assert_eq!(refusals.len(), 2);
}

async fn check_repeats(site: &mut Website) {
    for (purposes, status) in [
        (json!(null), 201),
        (json!(["advertising", "sale"]), 200),
        (json!(["sale"]), 409),
    ] {
        let response = site
            .submit(
                "cy",
                Some("k"),
                json!({"kind": "opt-out", "purposes": purposes}),
            )
            .await;
        assert_eq!(response.status, status, "{response:?}");
    }
    let signal = || json!({"kind": "opt-out", "source": "gpc"});
    let id = site.submit("dee", None, signal()).await.id();
    assert_eq!(site.submit("eve", None, signal()).await.status, 201);
    site.act(&id, "close", json!({"outcome": "done"})).await;
    let repeat = site.submit("dee", Some("other"), signal()).await;
    assert_eq!(
        (repeat.status, repeat.id(), &repeat.body["source"]),
        (200, id, &json!("gpc"))
    );
    assert_eq!(site.opt_in("dee", None).await.status, 204);
    assert_eq!(site.submit("dee", None, signal()).await.status, 201);
    site.assert_listed("dee", &["sale", "advertising"]).await;
}

async fn check_erasures_and_purge(fixture: &GatewayFixture, site: &mut Website) {
    let worker = fixture.worker();
    worker.publish_targets(1, &targets()).await.unwrap();
    let retained = json!([{"table": "invoice", "basis": "tax law", "rows": 1}]);
    for (name, evidence) in [
        ("fay", json!({"found": true})),
        ("gus", json!({"found": true, "retained": retained})),
    ] {
        site.submit(name, None, json!({"kind": "deletion"})).await;
        for target in targets() {
            assert!(site.status(name).await["erasedAt"].is_null());
            let result =
                || AttemptResult::Done(FinalOutcome::Absent, from_value(evidence.clone()).unwrap());
            assert_eq!(finish_steps(&worker, &target.name, result).await, 1);
        }
        assert!(site.status(name).await["erasedAt"].is_string());
    }
    let superuser = fixture.superuser().await;
    let purge = "UPDATE ledger.closed SET closed_at = '2020-01-01Z'; SELECT worker.purge_closed_requests(1, 100)";
    superuser.batch_execute(purge).await.unwrap();
    assert_eq!(
        superuser
            .execute("SELECT FROM ledger.closed", &[])
            .await
            .unwrap(),
        0
    );
    site.assert_listed("ada", &["sensitive"]).await;
    assert_eq!(
        site.status("fay").await,
        json!({"optedOut": [], "erasedAt": "2020-01-01T00:00:00Z"})
    );
    assert_eq!(site.opt_in("gus", None).await.status, 204);
    site.assert_listed(
        "gus",
        &[
            "advertising",
            "profiling",
            "sensitive",
            "marketing",
            "processing",
        ],
    )
    .await;
    assert!(site.status("gus").await["erasedAt"].is_string());
}
