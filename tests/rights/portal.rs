//! Tests the portal's forms and limits. `desk::browser::portal` adds Chromium, and `benchmarks::portal`
//! adds failovers and load.

pub mod fixture;
mod isolation;
mod releases;
mod repetitions;

use serde_json::{Value, json};

use self::fixture::{OTHER_METHODS, PortalFixture, between, reference, workflow};
use crate::gateway::fixture::{CANARY, GatewayFixture};
use crate::log::captured_logs;
use crate::mail::fixture::advance_and_count;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_needs_a_code_and_keeps_its_input() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        portal.mail.write("letters/code.de", "Ihr Code: {code}");
        portal
            .mail
            .write("letters/receipt.de", "Eingegangen: {reference}");
        let (email, superuser) = (&format!("{CANARY}+Tag@mail.test"), ledger.superuser().await);
        let form = [
            ("regime", "eu-gdpr"),
            ("kind", "deletion"),
            ("message", "</textarea><b>Now"),
        ];

        let mut visitor = portal.visitor();
        let (status, page) = visitor.post("/", &[("email", "zoë@mail.test")]).await;
        assert!(
            status == 422
                && page.contains("value=\"zoë@mail.test\"")
                && page.contains(OTHER_METHODS),
            "{page}"
        );
        // Without a session, the form's input follows the visitor through the verification.
        let (status, page) = visitor.post("/request", &form).await;
        assert!(
            status == 410
                && page.contains("name=\"kind\" value=\"deletion\"")
                && !page.contains("<b>"),
            "{page}"
        );
        assert_eq!(
            visitor
                .post("/?lang=de", &[&form[..], &[("email", email)]].concat())
                .await
                .0,
            200
        );
        let code = between(
            &portal.inbox.wait_for(email, "Ihr Code").await,
            "Ihr Code: ",
            "\n",
        )
        .to_owned();
        assert_eq!(visitor.post("/request", &form).await.0, 410);
        let spaced = format!("{} {}", &code[..4], &code[4..]);
        let (_, page) = visitor
            .post("/code", &[&form[..], &[("code", &spaced)]].concat())
            .await;
        assert!(
            page.contains("value=\"deletion\" required checked") && page.contains("Now</textarea>"),
            "{page}"
        );

        let id = reference(&visitor.post("/request?lang=de", &form).await.1);
        assert_eq!(
            reference(&visitor.post("/request?lang=de", &form).await.1),
            id
        );
        assert_eq!(visitor.post("/request", &form[..2]).await.0, 409);
        let view = portal.view(&id).await;
        assert_eq!(
            [&view["state"], &view["regimes"]],
            [&json!("awaiting-approval"), &json!(["eu-gdpr"])]
        );
        assert!(
            portal
                .desk_page(&format!("/requests/{id}"), None)
                .await
                .text
                .contains("Portal, with a verified mailbox")
        );
        advance_and_count(&superuser, "true").await;
        portal
            .inbox
            .wait_for(email, &format!("Eingegangen: {id}"))
            .await;

        let objection = reference(
            &visitor
                .post("/request", &[("regime", "eu-gdpr"), ("kind", "opt-out")])
                .await
                .1,
        );
        let view = portal.view(&objection).await;
        assert_eq!(
            [&view["state"], &view["purposes"]],
            [&json!("awaiting-approval"), &json!(["processing"])]
        );
        let long = "x".repeat(4_001);
        assert_eq!(
            visitor
                .post(
                    "/request",
                    &[
                        ("regime", "eu-gdpr"),
                        ("kind", "access"),
                        ("message", &long)
                    ]
                )
                .await
                .0,
            422
        );
        portal
            .sql("UPDATE ledger.verification SET verified_at = now() - interval '31 minutes'")
            .await;
        assert_eq!(
            visitor
                .post("/request", &[("regime", "eu-gdpr"), ("kind", "access")])
                .await
                .0,
            410
        );

        let forged = portal
            .http
            .post(format!("{}/opt-out", portal.url))
            .header("sec-fetch-site", "cross-site");
        assert_eq!(forged.send().await.unwrap().status(), 403);
        let retyped_link = format!("{}/exports/{}/", portal.url, uuid::Uuid::nil());
        assert_eq!(
            portal.http.get(retyped_link).send().await.unwrap().status(),
            200
        );
        let page = portal
            .http
            .get(&portal.url)
            .header("accept-language", "fr, de-AT;q=0.8")
            .send()
            .await;
        assert!(
            page.unwrap()
                .text()
                .await
                .unwrap()
                .contains("<h1>Ihre Rechte</h1>")
        );

        let audit_log = superuser
            .query_one("SELECT string_agg(entry, '') FROM ledger.audit_entry", &[])
            .await;
        let token = between(&visitor.cookie, "=", ".");
        for output in [
            audit_log.unwrap().get(0),
            portal.portal_output().await,
            captured_logs(),
            ledger.postgres.log(),
        ] {
            assert!(
                !output.contains(CANARY)
                    && !output.contains(&hex::encode(CANARY))
                    && !output.contains(token)
            );
        }
        portal
            .sql("UPDATE ledger.verification SET created_at = now() - interval '61 minutes'")
            .await;
        ledger.worker().purge_verifications().await.unwrap();
        let kept = superuser
            .query_one(
                "SELECT count(*), count(ciphertext) FROM ledger.verification",
                &[],
            )
            .await
            .unwrap();
        assert_eq!((kept.get::<_, i64>(0), kept.get::<_, i64>(1)), (1, 0));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_refuse_and_show_the_other_methods() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let mut portal = PortalFixture::start(&ledger, workflow(&ledger), 6).await;
        let assert_refused = |(status, page): (u16, String), expected: u16, text: &str| {
            assert!(status == expected && page.contains(text) && page.contains(OTHER_METHODS), "{status} {page}");
        };

        let mut visitor = portal.visitor();
        visitor.post("/", &[("email", "a@mail.test")]).await;
        let code = portal.inbox.code("a@mail.test").await;
        for _ in 0..4 {
            assert_refused(visitor.post("/code", &[("code", "0")]).await, 422, "not correct");
        }
        for guess in ["0", &code] {
            assert_refused(visitor.post("/code", &[("code", guess)]).await, 410, "ask for a new code");
        }
        for email in ["A@mail.test", "a+1@MAIL.test"] {
            assert_eq!(visitor.post("/", &[("email", email)]).await.0, 303);
        }
        assert_refused(visitor.post("/", &[("email", "a+2@mail.test")]).await, 429, "too many codes");
        let code = portal.inbox.code("a+1@MAIL.test").await;
        portal.sql("UPDATE ledger.verification SET created_at = now() - interval '16 minutes'").await;
        assert_eq!(visitor.post("/code", &[("code", &code)]).await.0, 410);

        // Without a relay, visitors learn of the delay, and opt-outs continue.
        portal.mail.set_url("smtp", "wrong", crate::mail_relay::STARTTLS_PORT);
        visitor.post("/", &[("email", "b@mail.test")]).await;
        portal.sql("UPDATE ledger.verification SET created_at = now() - interval '2 minutes' WHERE attempts = 0 AND due_at IS NOT NULL").await;
        let response = visitor.send("/", &[("email", "c@mail.test")]).await;
        assert_eq!(response.headers()["location"], "/code?lang=en&delayed=1");
        let metrics = ledger.start_gateway_for_metrics().await;
        assert!(metrics.metric("rights_portal_code_delay_seconds ").await > Some(60.0));
        assert_eq!(visitor.post("/", &[("email", "d@mail.test")]).await.0, 303);
        assert_refused(visitor.post("/", &[("email", "e@mail.test")]).await, 429, "too many requests");

        let opt_out = [("email", "a@mail.test"), ("regime", "us-ca-ccpa"), ("purpose", "sale"), ("purpose", "processing")];
        for _ in 0..6 {
            assert_eq!(visitor.post("/opt-out", &opt_out).await.0, 200);
        }
        assert_refused(visitor.post("/opt-out", &opt_out).await, 429, "too many requests");
        let stored = portal.staff().get("/v1/requests").await.body;
        assert_eq!(stored["items"].as_array().unwrap().len(), 1, "{stored}");
        let view = portal.view(stored["items"][0]["id"].as_str().unwrap()).await;
        assert_eq!([&view["source"], &view["purposes"], &view["notices"]], [&json!("portal"), &json!(["sale"]), &Value::Null]);
        let mut website = portal.gateway.client("website-token");
        let lookup = website.post("/v1/lookups", &json!({"subjects": [{"email": "a@mail.test"}]})).await;
        assert_eq!(lookup.body["results"][0]["optedOut"], json!(["sale"]));
        let objection = json!({"email": "a@mail.test", "regime": "eu-gdpr", "purposes": ["processing"]});
        assert_eq!(website.post("/v1/portal/opt-outs", &objection).await.status, 422);
        assert_eq!(portal.staff().post("/v1/portal/opt-outs", &objection).await.status, 403);
        let mut own_account = portal.gateway.client("system:serviceaccount:records:consumers-rights-portal-token");
        assert_eq!(own_account.get("/v1/requests").await.status, 403);

        let mut guesser = portal.visitor();
        guesser.cookie = format!("__Host-session={}.{}", "0".repeat(64), hex::encode("g@mail.test"));
        for _ in 0..60 {
            assert_eq!(guesser.post("/code", &[("code", "1"), ("email", "g@mail.test")]).await.0, 410);
        }
        assert_refused(guesser.post("/code", &[("code", "1"), ("email", "g@mail.test")]).await, 429, "too many requests");

        portal.gateway.stop.cancel();
        wait_until("the gateway has stopped", async || portal.gateway.task.is_finished()).await;
        portal.worker = None;
        assert_refused(visitor.post("/code", &[("code", "1")]).await, 503, "safe to try again");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_tab_does_not_act_for_the_session_of_a_newer_one() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let mut older = portal.verified_visitor("a@mail.test", None).await;
        older.cookie = portal.verified_visitor("b@mail.test", None).await.cookie;
        let (status, page) = older
            .post("/request", &[("regime", "eu-gdpr"), ("kind", "deletion")])
            .await;
        assert!(
            status == 410 && page.contains("value=\"a@mail.test\""),
            "{page}"
        );
        assert_eq!(
            portal.staff().get("/v1/requests").await.body["items"],
            json!([])
        );

        let mut tabs = Vec::new();
        for email in ["a@mail.test", "b@mail.test"] {
            let id = portal
                .ready_request(email, fixture::sample_frames(email))
                .await;
            portal.release(&id).await;
            tabs.push(portal.verified_visitor(email, Some(&id)).await);
        }
        assert!(tabs[1].download().await.is_ok());
        tabs[0].cookie = tabs[1].cookie.clone();
        assert_eq!(tabs[0].download().await, Err(410));
        assert_eq!(tabs[0].post("/received", &[]).await.0, 410);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: can wait for the lease of a code"]
async fn confirmed_requests_survive_a_failover() {
    with_timeout(async { assert_eq!(crate::benchmarks::portal::count_lost(200, 1).await, 0) })
        .await;
}
