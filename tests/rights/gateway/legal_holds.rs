//! Tests legal holds and exceptions through the API. The scenarios share one server.

use domicile::ledger::encryption::Keyring;
use domicile::ledger::legal_holds::today;
use domicile::ledger::{ClaimedStep, Ledger};
use domicile::requests::workflow_file::Target;

use super::*;
use crate::gateway_client::{GatewayClient, post_request};
use crate::ledger::REGION;
use crate::ledger::fixture::{manual_target, target};
use crate::servers::wait_until;

struct Scenario {
    fixture: GatewayFixture,
    lead: GatewayClient,
    worker: Ledger,
}

fn hold_body(customer_id: &str) -> Value {
    json!({"identifiers": {"customerId": customer_id}, "basis": "litigation", "reference": CANARY, "incomplete": true})
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_suspend_and_exceptions_waive_erasures() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        fixture.kube.grant("ada", &["list", "get", "create", "update", "approve", "hold"]);
        fixture.kube.grant("ben", &["list", "get", "create", "update"]);
        let mut workflow = fixture.workflow();
        let rule = json!({"table": "customer", "where": {"id": "customerId"}, "compare": [{"column": "id", "like": "Telephone", "countryCode": "49"}]});
        workflow.targets[0].system = serde_json::from_value(json!({"type": "PostgreSQL", "erase": [rule]})).unwrap();
        workflow.targets.push(manual_target("vendor"));
        std::fs::write(fixture.dir.path().join("workflow.json"), workflow.to_json().unwrap()).unwrap();
        let worker = fixture.worker();
        worker.publish_targets(1, &workflow.targets).await.unwrap();
        let gateway = fixture.start_gateway(&[]).await;
        let mut ben = gateway.client("ben-token");
        assert_eq!(ben.get("/v1/holds").await.status, 403);
        for path in ["/v1/holds", "/v1/holds/1/release", "/v1/holds/1/review", "/v1/holds/1/decide", "/v1/requests/1/exceptions"] {
            assert_eq!(ben.post(path, &json!({})).await.status, 403, "{path}");
        }

        let mut scenario = Scenario { fixture, lead: gateway.client("ada-token"), worker };
        Box::pin(scenario.input_is_validated_and_calls_are_repeatable()).await;
        Box::pin(scenario.erasure_waits_for_every_covering_hold()).await;
        Box::pin(scenario.other_spellings_match()).await;
        Box::pin(scenario.changes_wait_for_concurrent_transactions()).await;
        Box::pin(scenario.exception_closes_a_held_request()).await;
        Box::pin(scenario.new_target_waits_for_review_of_exception(&workflow.targets)).await;
        Box::pin(scenario.hold_outlives_its_keys(gateway)).await;
        assert_no_leak(&scenario.fixture);
    })
    .await;
}

impl Scenario {
    async fn post(&mut self, path: &str, body: &Value) -> GatewayResponse {
        let response = self.lead.post(path, body).await;
        assert!(response.status < 300, "{response:?}");
        response
    }

    async fn submit(&mut self, customer_id: &str) -> String {
        let body = json!({"kind": "deletion", "identifiers": {"customerId": customer_id, "email": "a@example.org"}});
        let response = self.post("/v1/requests", &body).await;
        assert_eq!(
            response.body.get("waitingFor"),
            None,
            "a hold stays confidential"
        );
        response.id()
    }

    async fn release(&mut self, hold: &GatewayResponse) {
        self.post(&format!("/v1/holds/{}/release", hold.id()), &json!({}))
            .await;
    }

    async fn claim(&self, target: &str) -> Vec<ClaimedStep> {
        self.worker
            .claim_erasures(target, REGION, "worker", 100, Duration::from_secs(600))
            .await
            .unwrap()
    }

    async fn input_is_validated_and_calls_are_repeatable(&mut self) {
        for (field, value, pointer) in [
            ("incomplete", json!(false), "/identifiers"),
            ("identifiers", json!({}), "/identifiers"),
            ("basis", json!(CANARY), "/basis"),
            ("reference", json!(" "), "/reference"),
            ("targets", json!([]), "/targets"),
            ("targets", json!(["accounts", CANARY]), "/targets"),
            ("reviewBy", json!("2020-01-01"), "/reviewBy"),
            ("reviewBy", json!("soon"), "/reviewBy"),
        ] {
            let mut body = hold_body(CANARY);
            body[field] = value;
            assert_eq!(
                validation_error(&self.lead.post("/v1/holds", &body).await).1,
                pointer
            );
        }
        let place = |customer_id| post_request("/v1/holds", Some("key"), &hold_body(customer_id));
        let hold = self.lead.send(place(CANARY)).await;
        assert_eq!(self.lead.send(place(CANARY)).await.id(), hold.id());
        assert_eq!(self.lead.send(place("other")).await.status, 409);
        let date = json!(today() + 7.days());
        self.post(
            &format!("/v1/holds/{}/review", hold.id()),
            &json!({"reviewBy": date}),
        )
        .await;
        let listed = &self.lead.get("/v1/holds").await.body["items"][0];
        assert_eq!(
            (&listed["reference"], &listed["reviewBy"]),
            (&json!(CANARY), &date)
        );
        assert_eq!(
            self.lead
                .get(&format!("/v1/holds?after={}", hold.id()))
                .await
                .body["items"],
            json!([])
        );
        self.release(&hold).await;
        self.release(&hold).await;
        assert_eq!(
            self.lead.send(place(CANARY)).await.status,
            409,
            "the hold is not in effect"
        );
        assert_eq!(
            self.lead
                .get(&format!("/v1/holds/{}", uuid::Uuid::nil()))
                .await
                .status,
            404
        );
        let actions =
            "SELECT string_agg(entry::jsonb ->> 'act', ' ' ORDER BY id) FROM ledger.audit_entry";
        let actions: String = self
            .fixture
            .superuser()
            .await
            .query_one(actions, &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(actions, "place-hold review-hold release-hold");
    }

    async fn erasure_waits_for_every_covering_hold(&mut self) {
        let id = self.submit("1").await;
        let everywhere = self.post("/v1/holds", &hold_body("1")).await;
        let mut body = hold_body("1");
        body["targets"] = json!(["accounts"]);
        let accounts_only = self.post("/v1/holds", &body).await;
        assert_eq!(
            accounts_only.body["erasures"],
            json!([{"request": id, "target": "accounts", "status": "pending"}])
        );
        assert_eq!(
            self.lead.get(&format!("/v1/requests/{id}")).await.body["waitingFor"],
            "hold"
        );
        assert_eq!(
            self.lead.get("/v1/targets/vendor/tasks").await.body["items"],
            json!([])
        );
        assert!(self.claim("sessions").await.is_empty());

        self.release(&everywhere).await;
        assert_eq!(
            self.lead.get("/v1/targets/vendor/tasks").await.body["items"][0]["request"],
            id
        );
        assert_eq!(
            [
                self.claim("accounts").await.len(),
                self.claim("sessions").await.len()
            ],
            [0, 1]
        );
        self.release(&accounts_only).await;
        assert_eq!(self.claim("accounts").await.len(), 1);
    }

    async fn other_spellings_match(&mut self) {
        for (held, submitted) in [
            ("Ada@Example.org", " ada@example.ORG"),
            ("AB-12", "a-b12"),
            ("4711", "004711"),
            ("+49 151 2345678", "(0151) 234-5678"),
        ] {
            self.submit(submitted).await;
            let hold = self.post("/v1/holds", &hold_body(held)).await;
            self.submit(submitted).await;
            let stranger = self.submit(&format!("{submitted}9")).await;
            assert_eq!(
                Vec::from_iter(
                    self.claim("accounts")
                        .await
                        .iter()
                        .map(|c| c.step.request.to_string())
                ),
                [stranger],
                "{held}"
            );
            self.release(&hold).await;
            assert_eq!(self.claim("accounts").await.len(), 2, "{held}");
        }
    }

    /// Posts while a transaction that has run `sql` is open, and commits it once the call waits.
    async fn post_during(&mut self, sql: &str, path: &str, body: &Value) -> GatewayResponse {
        let session = self.fixture.superuser().await;
        session
            .batch_execute(&format!("BEGIN; {sql}"))
            .await
            .unwrap();
        let commit = async {
            let is_blocked = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
            wait_until("the call waits", async || {
                session.query_one(is_blocked, &[]).await.unwrap().get(0)
            })
            .await;
            session.batch_execute("COMMIT").await.unwrap();
        };
        tokio::join!(self.post(path, body), commit).0
    }

    async fn changes_wait_for_concurrent_transactions(&mut self) {
        let id = self.submit("2").await;
        let hold = self
            .post_during(
                "SELECT worker.claim_steps('accounts', 'here', 'erase', 'old', 1, 0, NULL)",
                "/v1/holds",
                &hold_body("2"),
            )
            .await;
        assert_eq!(hold.body["erasures"][0]["status"], "started");
        assert!(
            self.claim("accounts").await.is_empty(),
            "the expired lease is not claimed again"
        );
        // Like a submission, this decides to park without locking any row of a visible request.
        let park = format!(
            "SELECT ledger.may_start(r, 'accounts') FROM ledger.request r WHERE id = '{id}'"
        );
        self.post_during(
            &park,
            &format!("/v1/holds/{}/release", hold.id()),
            &json!({}),
        )
        .await;
        assert!(self.claim("accounts").await[0].prior_evidence.is_some());

        let late = json!({"targets": ["accounts", "sessions"], "section": "Art. 17(3)(e)", "reason": "other"});
        assert_eq!(
            self.lead
                .post(&format!("/v1/requests/{id}/exceptions"), &late)
                .await
                .status,
            409
        );
    }

    async fn exception_closes_a_held_request(&mut self) {
        self.post("/v1/holds", &hold_body("3")).await;
        let path = format!("/v1/requests/{}/exceptions", self.submit("3").await);
        let body = json!({"targets": ["accounts", "sessions", "vendor"], "section": "Art. 17(3)(e)", "reason": "legal-claims"});
        for (field, value) in [
            ("targets", json!([CANARY])),
            ("section", json!(CANARY)),
            ("reason", json!(CANARY)),
        ] {
            let mut invalid = body.clone();
            invalid[field] = value;
            assert_eq!(
                validation_error(&self.lead.post(&path, &invalid).await).1,
                format!("/{field}")
            );
        }
        for _ in 0..2 {
            let request = self.post(&path, &body).await.body;
            assert_eq!(
                [&request["state"], &request["steps"][0]["outcome"]],
                ["closed", "excepted"]
            );
        }
        let suppressed = self
            .fixture
            .superuser()
            .await
            .query("SELECT FROM ledger.suppression", &[])
            .await;
        assert_eq!(suppressed.unwrap().len(), 2);

        // The first hold stays active for `hold_outlives_its_keys`.
        let hold = self.post("/v1/holds", &hold_body("3")).await;
        self.release(&hold).await;
        let path = format!("/v1/holds/{}", hold.id());
        assert_eq!(self.lead.get(&path).await.body["awaitsDecision"], true);
        let decided = self
            .post(&format!("{path}/decide"), &json!({"decision": "keep"}))
            .await;
        assert_eq!(decided.body["awaitsDecision"], false);
    }

    async fn new_target_waits_for_review_of_exception(&mut self, targets: &[Target]) {
        let path = format!("/v1/requests/{}/exceptions", self.submit("6").await);
        let exception = |names: &[&str]| json!({"targets": names, "section": "Art. 17(3)(e)", "reason": "other"});
        let confirmation = json!({"targets": []});
        self.post(&path, &exception(&["accounts"])).await;
        assert_eq!(self.lead.post(&path, &confirmation).await.status, 409);

        let extended = [targets, &[target("archive", &[REGION])]].concat();
        self.worker.publish_targets(2, &extended).await.unwrap();
        let request = self.post(&path, &exception(&["sessions", "vendor"])).await;
        assert_eq!(request.body["waitingFor"], "exception");
        // An incomplete exception must not count as a confirmation.
        for body in [json!({}), exception(&[])] {
            assert_eq!(self.lead.post(&path, &body).await.status, 422, "{body}");
        }
        assert!(self.claim("archive").await.is_empty());
        let request = self.post(&path, &confirmation).await.body;
        let mut steps = request["steps"].as_array().unwrap().iter();
        assert!(
            steps.any(|step| step["target"] == "archive" && step["state"] == "ready"),
            "{request}"
        );
        // Another system takes the name of the confirmed target.
        let mut renamed = extended;
        renamed.last_mut().unwrap().system = targets[1].system.clone();
        self.worker.publish_targets(3, &renamed).await.unwrap();
        assert!(self.claim("archive").await.is_empty());
        let request = self.lead.get(&path.replace("/exceptions", "")).await;
        assert_eq!(request.body["waitingFor"], "exception");
        // Exceptions do not prevent a withdrawal, because nothing was erased.
        self.post(&path.replace("exceptions", "withdraw"), &json!({}))
            .await;
        self.worker.publish_targets(4, targets).await.unwrap();
    }

    async fn hold_outlives_its_keys(&mut self, old_gateway: fixture::RunningGateway) {
        let hold = self.post("/v1/holds", &hold_body("4")).await;
        self.submit("4").await;
        drop(old_gateway);
        let (dir, later) = (self.fixture.keys_dir(), today() + 5.days());
        std::fs::write(dir.join(format!("epoch-{later}")), [8; 32]).unwrap();
        std::fs::write(dir.join("hash"), [9; 32]).unwrap();
        // A gateway registers the hash key when it starts.
        let gateway = self.fixture.start_gateway(&[]).await;
        self.lead = gateway.client("ada-token");
        let path = format!("/v1/holds/{}", hold.id());
        assert_eq!(self.lead.get(&path).await.body["unmatchable"], true);
        self.submit("4").await;
        self.submit("5").await;
        assert!(self.claim("accounts").await.is_empty());

        let keyring = Keyring::load(&dir).unwrap();
        self.worker.rotate_hold_keys(&keyring, later).await.unwrap();
        assert_eq!(
            self.claim("accounts").await.len(),
            1,
            "only the other data subject"
        );
        assert_eq!(self.lead.get(&path).await.body["reference"], CANARY);
        self.release(&hold).await;
        let steps = self.claim("accounts").await;
        assert_eq!(steps.len(), 2);
        let step = steps.iter().find(|step| step.key_epoch == later).unwrap();
        let identifiers = keyring.decrypt_identifiers(
            step.step.request,
            later,
            &step.wrapped_key,
            &step.ciphertext,
        );
        assert_eq!(identifiers.unwrap().values("customerId"), ["4"]);

        let superuser = self.fixture.superuser().await;
        superuser
            .batch_execute(
                "SELECT ledger.close_requests(array_agg(id), 'withdrawn') FROM ledger.request",
            )
            .await
            .unwrap();
        let epochs: Value = superuser
            .query_one("SELECT observer.census() -> 'epochs'", &[])
            .await
            .unwrap()
            .get(0);
        assert_eq!(
            epochs,
            json!([later]),
            "the remaining hold needs only the new key"
        );
    }
}
