//! Tests the NATS connector with large streams, subject templates, missing permissions, and
//! different connection settings.

use std::time::Duration;

use async_nats::Request;
use domicile::connectors::{ConnectorLimits, FailureReason, Presence, build_connector};
use domicile::requests::model::Severity;
use futures::future::join_all;
use nix::sys::signal::Signal;
use serde_json::json;

use super::nats::{
    NatsFixture, NatsServer, PORT, SUBJECT_TEMPLATES, jetstream_request, orders_stream_config,
    publish, target,
};
use super::redis::write_url;
use super::suite::{
    TEST_LIMITS, TargetFixture, assert_absent, erase, erase_ok, identifiers, probe, test_subject,
};
use crate::servers::{TestCa, temp_dir, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_batch_from_stream_with_many_subjects() {
    erase_batch_from_stream(60, 2_000).await;
}

/// The stream has more NATS subjects than fit in one page of stream info.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: publishes 120,000 messages"]
async fn erases_large_batch_from_large_stream() {
    erase_batch_from_stream(600, 120_000).await;
}

async fn erase_batch_from_stream(batch_size: u32, unrelated_messages: u32) {
    let fixture = NatsFixture::new().await;
    let client = fixture.server.connect_as_admin().await;
    for n in 1..=unrelated_messages {
        let subject = format!("orders.x{n}.{n}");
        // The server drops messages if too many are queued, so wait for it now and then.
        if n.is_multiple_of(1_000) {
            publish(&client, &subject, "x").await;
        } else {
            client.publish(subject, "x".into()).await.unwrap();
        }
    }
    let batch: Vec<_> = (0..batch_size).map(test_subject).collect();
    for data_subject in &batch {
        let id = &data_subject.values("customerId")[0];
        let subjects = [format!("orders.{id}.a"), format!("orders.{id}.b.c")];
        let each_twice = subjects.iter().chain(&subjects);
        join_all(each_twice.map(|subject| publish(&client, subject, "x"))).await;
    }
    let connector = fixture.connector();
    let presences = probe(&*connector, &batch, &[]).await.unwrap();
    assert!(presences.iter().all(|s| *s == Ok(Presence::Present)));
    let evidence = erase_ok(&*connector, &batch).await;
    for evidence in &evidence {
        assert_eq!(evidence["messages"]["orders.{customerId}.>"], 4);
    }
    assert_absent(&*connector, &batch, &evidence).await;
    let info = jetstream_request(&client, "STREAM.INFO.ORDERS", json!({})).await;
    assert_eq!(info["state"]["messages"], unrelated_messages);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_identifier_with_wildcard_or_separator() {
    let fixture = NatsFixture::new().await;
    let twelve = identifiers(&[("customerId", "12"), ("account", "a")]);
    fixture.seed(&twelve).await;
    let before = fixture.dump_contents().await;
    for identifier in [
        "12.1",
        "*",
        ">",
        "12.>",
        "1 2",
        "12\r\n",
        "12\0",
        ".",
        "\u{a0}12\u{a0}3",
    ] {
        let subject = identifiers(&[("customerId", identifier), ("account", "b")]);
        let results = erase(&*fixture.connector(), std::slice::from_ref(&subject)).await;
        // Surrounding whitespace is not part of an identifier.
        if identifier.trim() == "12" {
            assert_eq!(results.unwrap()[0].as_ref().unwrap().found(), Some(true));
            fixture.seed(&twelve).await;
            continue;
        }
        let failure = results.unwrap().remove(0).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Identifier, "{identifier:?}");
        assert_eq!(fixture.dump_contents().await, before, "{identifier:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_subject_template_outside_stream_as_missing() {
    let fixture = NatsFixture::new().await;
    fixture.seed(&test_subject(1)).await;
    let connector =
        fixture.connector_for_target(&target("typo", "ORDERS", &["oders.{customerId}.>"]));
    for failure in [
        erase(&*connector, &[test_subject(1)]).await.unwrap_err(),
        probe(&*connector, &[test_subject(1)], &[])
            .await
            .unwrap_err(),
        connector.check().await.unwrap_err(),
    ] {
        assert_eq!(failure.reason, FailureReason::Missing);
        assert!(failure.detail.contains("oders.{customerId}.>"), "{failure}");
    }
}

/// A consumer has received a message but has not acknowledged it yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_unacknowledged_message_is_not_redelivered() {
    let mut queue = orders_stream_config();
    queue["retention"] = json!("workqueue");
    let fixture = NatsFixture::with_stream(queue).await;
    let (client, batch) = (fixture.server.connect_as_admin().await, [test_subject(1)]);
    let consumer = json!({"stream_name": "ORDERS", "config": {
        "durable_name": "c", "ack_policy": "explicit", "ack_wait": 300_000_000, "deliver_policy": "all",
    }});
    let created = jetstream_request(&client, "CONSUMER.DURABLE.CREATE.ORDERS.c", consumer).await;
    assert!(created["error"].is_null(), "{created}");
    fixture.seed(&batch[0]).await;
    // Returns the NATS subject of the next message, if the consumer has one to deliver.
    let fetch_next = async || {
        let body = json!({"batch": 1, "no_wait": true});
        let subject = "$JS.API.CONSUMER.MSG.NEXT.ORDERS.c";
        // The message arrives with its original subject, not the reply subject, so use a dedicated
        // inbox.
        let request = Request::new().inbox(client.new_inbox());
        let request = request.timeout(Some(Duration::from_secs(2)));
        let request = request.payload(body.to_string().into());
        let response = client.send_request(subject, request).await;
        let message = response.ok().filter(|message| message.status.is_none());
        message.map(|message| message.subject.to_string())
    };
    wait_until("a message is delivered", async || {
        fetch_next().await.is_some()
    })
    .await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &batch).await;
    assert_absent(&*connector, &batch, &evidence).await;
    // The erased message is due for redelivery before any message that is delivered later.
    publish(&client, "profile.bystander", "x").await;
    let mut deliveries = 0;
    wait_until("the later message is redelivered", async || {
        if let Some(subject) = fetch_next().await {
            assert_eq!(
                subject, "profile.bystander",
                "an erased message was redelivered"
            );
            deliveries += 1;
        }
        deliveries == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reports_missing_permissions() {
    let fixture = NatsFixture::new().await;
    let findings = fixture.connector().check().await.unwrap();
    assert_eq!(findings, []);
    let server = NatsServer::start(&["STREAM.INFO.ORDERS", "STREAM.MSG.GET.ORDERS"]).await;
    let fixture = NatsFixture::from_server(server, orders_stream_config()).await;
    fixture.seed(&test_subject(1)).await;
    let before = fixture.dump_contents().await;
    let connector = fixture.connector();
    let findings = connector.check().await.unwrap();
    let count_findings = |severity: Severity, text: &str| {
        let matching = findings.iter().filter(|f| f.severity == severity);
        matching.filter(|f| f.detail.contains(text)).count()
    };
    assert_eq!(
        count_findings(Severity::Blocking, "$JS.API.STREAM.PURGE.ORDERS"),
        1
    );
    assert_eq!(
        count_findings(Severity::Blocking, "$JS.API.STREAM.MSG.DELETE.ORDERS"),
        1
    );
    assert_eq!(count_findings(Severity::Omission, "$JS.API.STREAM.LIST"), 1);
    assert_eq!(findings.len(), 3, "{findings:?}");
    // The reason would be `Timeout` if the connector waited for a response that never arrives.
    let results = erase(&*connector, &[test_subject(1)]).await.unwrap();
    assert_eq!(
        results[0].as_ref().unwrap_err().reason,
        FailureReason::Refused
    );
    assert_eq!(fixture.dump_contents().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validates_url_without_leaking_password() {
    let fixture = NatsFixture::new().await;
    let batch = [test_subject(1)];
    fixture.seed(&batch[0]).await;
    let dir = fixture.credentials.path();
    for invalid_url in [
        "",
        "http://x",
        "nats://",
        "nats://hunter2@",
        "nats://u:hunter2@127.0.0.1:1/x",
        "nats://u:hunter2@localhost:0",
    ] {
        write_url(dir, "orders", invalid_url);
        let failure = erase(&*fixture.connector(), &batch).await.unwrap_err();
        assert!(
            matches!(
                failure.reason,
                FailureReason::Credentials | FailureReason::Unreachable
            ),
            "{invalid_url}: {failure}"
        );
        assert!(!failure.detail.contains("hunter2"), "{failure}");
    }
    // Request TLS from a server that does not offer it.
    let tls_url = format!("tls://admin:admin@{}:{PORT}", fixture.server.address);
    write_url(dir, "orders", &tls_url);
    let failure = erase(&*fixture.connector(), &batch).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials);
    // Only one of several hosts is reachable.
    let multi_host_url = format!(
        "nats://admin:admin@{0}:1,{0}:{PORT}",
        fixture.server.address
    );
    write_url(dir, "orders", &multi_host_url);
    let presences = probe(&*fixture.connector(), &batch, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    assert!(!crate::log::captured_logs().contains("hunter2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifies_tls_and_accepts_token_authentication() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let server = NatsServer::with_config(|dir| {
        format!(
            "jetstream {{ store_dir: \"{dir}\" }}\nauthorization {{ token: \"t0ken\" }}\n\
             tls {{ cert_file: \"{dir}/tls.crt\", key_file: \"{dir}/tls.key\" }}\n"
        )
    });
    let (certificate, key) = ca.issue_pem(&[&server.address]);
    std::fs::write(server.dir.path().join("tls.crt"), certificate).unwrap();
    std::fs::write(server.dir.path().join("tls.key"), key).unwrap();
    server.spawn();
    let dir = temp_dir();
    let connector = build_connector(
        &target("orders", "ORDERS", &SUBJECT_TEMPLATES),
        dir.path(),
        dir.path(),
        "x",
        TEST_LIMITS,
    )
    .unwrap();
    let set_url = |scheme: &str, token: &str| {
        let set_url = format!("{scheme}://{token}@{}:{PORT}", server.address);
        write_url(dir.path(), "orders", &set_url);
    };
    let failure_reason = async || {
        erase(&*connector, &[test_subject(1)])
            .await
            .unwrap_err()
            .reason
    };
    set_url("tls", "t0ken");
    std::fs::write(dir.path().join("orders/ca.crt"), &ca.pem).unwrap();
    // `Missing` shows that authentication succeeded, since the stream does not exist.
    wait_until("NATS accepts TLS connections", async || {
        failure_reason().await == FailureReason::Missing
    })
    .await;
    // With a `nats://` URL, the connector uses TLS because the server requires it.
    set_url("nats", "t0ken");
    assert_eq!(failure_reason().await, FailureReason::Missing);
    set_url("tls", "wrong");
    assert_eq!(failure_reason().await, FailureReason::Credentials);
    set_url("tls", "t0ken");
    std::fs::write(dir.path().join("orders/ca.crt"), &other_ca.pem).unwrap();
    assert_eq!(failure_reason().await, FailureReason::Credentials);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_respects_operation_timeout() {
    let fixture = NatsFixture::new().await;
    let limits = ConnectorLimits {
        operation: Duration::ZERO,
        ..TEST_LIMITS
    };
    let (orders, dir) = (
        target("orders", "ORDERS", &SUBJECT_TEMPLATES),
        fixture.credentials.path(),
    );
    let connector = build_connector(&orders, dir, dir, "x", limits).unwrap();
    // Otherwise the erasure could finish before the timer's first tick.
    fixture.server.signal(Signal::SIGSTOP);
    let failure = erase(&*connector, &[test_subject(1)]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    assert!(failure.maybe_applied);
}

/// An account's subject mapping can append a token, such as a partition number, without any sign of
/// it in the stream's configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_subjects_rewritten_by_account_mapping() {
    let fixture = NatsFixture::new().await;
    let mapping = "jetstream: enabled, mappings: { \"orders.*\": \"orders.$1.0\" }, users:";
    fixture
        .server
        .reload_with_change("jetstream: enabled, users:", mapping)
        .await;
    let client = fixture.server.connect_as_admin().await;
    let omissions = async |subject: &str| {
        let connector = fixture.connector_for_target(&target("mapped", "ORDERS", &[subject]));
        let findings = connector.check().await.unwrap().into_iter();
        let matching = findings.filter(|f| f.severity == Severity::Omission);
        matching.map(|f| f.about.unwrap()).collect::<Vec<_>>()
    };
    assert!(
        omissions("orders.{customerId}").await.is_empty(),
        "the stream is empty"
    );
    publish(&client, "orders.12", "x").await;
    assert_eq!(omissions("orders.{customerId}").await, ["ORDERS:subjects"]);
    assert!(omissions("orders.{customerId}.*").await.is_empty());
    // An email address contains dots itself, which must not be mistaken for appended tokens.
    publish(&client, "orders.mail.a.b@example.org", "x").await;
    assert!(omissions("orders.mail.{email}").await.is_empty());
}
