//! Tests the NATS connector with large streams, subject templates, missing permissions, and
//! different connection settings.

use std::time::Duration;

use async_nats::Request;
use domicile::connectors::{ConnectorLimits, Presence, FailureReason, build_connector};
use domicile::ledger::model::Severity;
use futures::future::join_all;
use serde_json::json;

use super::nats::{Nats, PORT, SUBJECTS, Server, ask, orders, publish, target};
use super::redis::write_url;
use super::suite::{LIMITS, World, erase, erased, identifiers, person, probe, proven};
use crate::servers::{Authority, folder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_batch_in_a_large_stream() {
    let world = Nats::new().await;
    let client = world.server.admin().await;
    // Publish to more NATS subjects than fit in one page of stream info.
    for n in 0..120_000 {
        let subject = format!("orders.x{n}.{n}");
        client.publish(subject, "x".into()).await.unwrap();
    }
    let people: Vec<_> = (0..600).map(person).collect();
    for one in &people {
        let id = &one.values("customerId")[0];
        let subjects = [format!("orders.{id}.a"), format!("orders.{id}.b.c")];
        let all = subjects.iter().chain(&subjects);
        join_all(all.map(|subject| publish(&client, subject, "x"))).await;
    }
    let connector = world.patient_connector();
    let seen = probe(&*connector, &people, &[]).await.unwrap();
    assert!(seen.iter().all(|s| *s == Ok(Presence::Present)));
    let evidence = erased(&*connector, &people).await;
    for evidence in &evidence {
        assert_eq!(evidence.0["messages"]["orders.{customerId}.>"], 4);
    }
    proven(&*connector, &people, &evidence).await;
    let info = ask(&client, "STREAM.INFO.ORDERS", json!({})).await;
    assert_eq!(info["state"]["messages"], 120_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_identifier_that_could_be_two_people_erases_neither() {
    let world = Nats::new().await;
    let twelve = identifiers(&[("customerId", "12"), ("account", "a")]);
    world.plant(&twelve).await;
    let before = world.everything().await;
    for bad in [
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
        let one = identifiers(&[("customerId", bad), ("account", "b")]);
        let answers = erase(&*world.connector(), std::slice::from_ref(&one)).await;
        // Surrounding whitespace is not part of an identifier.
        if bad.trim() == "12" {
            assert_eq!(answers.unwrap()[0].as_ref().unwrap().found(), Some(true));
            world.plant(&twelve).await;
            continue;
        }
        let failure = answers.unwrap().remove(0).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Identifier, "{bad:?}");
        assert_eq!(world.everything().await, before, "{bad:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subject_that_the_stream_never_takes_is_missing() {
    let world = Nats::new().await;
    world.plant(&person(1)).await;
    let c = world.connector_to(&target("typo", "ORDERS", &["oders.{customerId}.>"]));
    for failure in [
        erase(&*c, &[person(1)]).await.unwrap_err(),
        probe(&*c, &[person(1)], &[]).await.unwrap_err(),
        c.check().await.unwrap_err(),
    ] {
        assert_eq!(failure.reason, FailureReason::Missing);
        assert!(failure.detail.contains("oders.{customerId}.>"), "{failure}");
    }
}

/// A consumer has received a message but has not acknowledged it yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_in_flight_isnt_delivered_again() {
    let mut queue = orders();
    queue["retention"] = json!("workqueue");
    let world = Nats::with(queue).await;
    let (client, people) = (world.server.admin().await, [person(1)]);
    let consumer = json!({"stream_name": "ORDERS", "config": {
        "durable_name": "c", "ack_policy": "explicit", "ack_wait": 300_000_000, "deliver_policy": "all",
    }});
    let made = ask(&client, "CONSUMER.DURABLE.CREATE.ORDERS.c", consumer).await;
    assert!(made["error"].is_null(), "{made}");
    world.plant(&people[0]).await;
    let delivers = async || {
        let of = json!({"batch": 1, "no_wait": true});
        let subject = "$JS.API.CONSUMER.MSG.NEXT.ORDERS.c";
        // The message arrives with its original subject, not the reply subject, so use a dedicated
        // inbox.
        let request = Request::new().inbox(client.new_inbox());
        let request = request.timeout(Some(Duration::from_secs(2)));
        let request = request.payload(of.to_string().into());
        let answer = client.send_request(subject, request).await;
        answer.is_ok_and(|message| message.status.is_none())
    };
    assert!(delivers().await);
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!delivers().await, "an erased message was redelivered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_user_may_not_do_is_found_before_anybody_asks() {
    let world = Nats::new().await;
    let findings = world.connector().check().await.unwrap();
    assert_eq!(findings, []);
    let server = Server::start(&["STREAM.INFO.ORDERS", "STREAM.MSG.GET.ORDERS"]).await;
    let world = Nats::at(server, orders()).await;
    world.plant(&person(1)).await;
    let before = world.everything().await;
    let c = world.connector();
    let findings = c.check().await.unwrap();
    let told = |weight: Severity, word: &str| {
        let found = findings.iter().filter(|f| f.severity == weight);
        found.filter(|f| f.detail.contains(word)).count()
    };
    assert_eq!(told(Severity::Blocking, "$JS.API.STREAM.PURGE.ORDERS"), 1);
    assert_eq!(told(Severity::Blocking, "$JS.API.STREAM.MSG.DELETE.ORDERS"), 1);
    assert_eq!(told(Severity::Omission, "$JS.API.STREAM.LIST"), 1);
    assert_eq!(findings.len(), 3, "{findings:?}");
    // The erasure fails at once, instead of waiting for a response that never arrives.
    let begun = std::time::Instant::now();
    let answers = erase(&*c, &[person(1)]).await.unwrap();
    assert_eq!(answers[0].as_ref().unwrap_err().reason, FailureReason::Refused);
    assert!(begun.elapsed() < LIMITS.response / 2);
    assert_eq!(world.everything().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_url_may_be() {
    let world = Nats::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let dir = world.credentials.path();
    for bad in [
        "",
        "http://x",
        "nats://",
        "nats://geheim@",
        "nats://u:geheim@127.0.0.1:1/x",
        "nats://u:geheim@localhost:0",
    ] {
        write_url(dir, "orders", bad);
        let failure = erase(&*world.connector(), &people).await.unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Credentials | FailureReason::Unreachable),
            "{bad}: {failure}"
        );
        assert!(!failure.detail.contains("geheim"), "{failure}");
    }
    // Request TLS from a server that does not offer it.
    let plain = format!("tls://admin:admin@{}:{PORT}", world.server.address);
    write_url(dir, "orders", &plain);
    let failure = erase(&*world.connector(), &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials);
    // Only one of several hosts is reachable.
    let several = format!("nats://admin:admin@{0}:1,{0}:{PORT}", world.server.address);
    write_url(dir, "orders", &several);
    let seen = probe(&*world.connector(), &people, &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    assert!(!crate::log::logged().contains("geheim"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_is_verified_and_a_token_will_do() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = Server::with(|dir| {
        format!(
            "jetstream {{ store_dir: \"{dir}\" }}\nauthorization {{ token: \"t0ken\" }}\n\
             tls {{ cert_file: \"{dir}/tls.crt\", key_file: \"{dir}/tls.key\" }}\n"
        )
    });
    let (certificate, key) = authority.pair(&[&server.address]);
    std::fs::write(server.dir.path().join("tls.crt"), certificate).unwrap();
    std::fs::write(server.dir.path().join("tls.key"), key).unwrap();
    server.spawn();
    let dir = folder();
    let c = build_connector(
        &target("orders", "ORDERS", &SUBJECTS),
        dir.path(),
        dir.path(),
        "x",
        LIMITS,
    )
    .unwrap();
    let url = |scheme: &str, token: &str| {
        let url = format!("{scheme}://{token}@{}:{PORT}", server.address);
        write_url(dir.path(), "orders", &url);
    };
    let reason = async || erase(&*c, &[person(1)]).await.unwrap_err().reason;
    url("tls", "t0ken");
    std::fs::write(dir.path().join("orders/ca.crt"), &authority.pem).unwrap();
    // `Missing` shows that authentication succeeded, since the stream does not exist.
    crate::servers::until("NATS accepts TLS connections", async || {
        reason().await == FailureReason::Missing
    })
    .await;
    // With a `nats://` URL, the connector uses TLS because the server requires it.
    url("nats", "t0ken");
    assert_eq!(reason().await, FailureReason::Missing);
    url("tls", "wrong");
    assert_eq!(reason().await, FailureReason::Credentials);
    url("tls", "t0ken");
    std::fs::write(dir.path().join("orders/ca.crt"), &other.pem).unwrap();
    assert_eq!(reason().await, FailureReason::Credentials);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_has_an_end() {
    let world = Nats::new().await;
    let limits = ConnectorLimits {
        operation: Duration::ZERO,
        ..LIMITS
    };
    let (orders, dir) = (
        target("orders", "ORDERS", &SUBJECTS),
        world.credentials.path(),
    );
    let c = build_connector(&orders, dir, dir, "x", limits).unwrap();
    let failure = erase(&*c, &[person(1)]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    assert!(failure.maybe_applied);
}

/// An account's subject mapping can append a token, such as a partition number, without any sign of
/// it in the stream's configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subjects_that_a_mapping_changes_are_told_of() {
    let world = Nats::new().await;
    let mapping = "jetstream: enabled, mappings: { \"orders.*\": \"orders.$1.0\" }, users:";
    world
        .server
        .change("jetstream: enabled, users:", mapping)
        .await;
    let client = world.server.admin().await;
    let left_out = async |subject: &str| {
        let c = world.connector_to(&target("mapped", "ORDERS", &[subject]));
        let findings = c.check().await.unwrap().into_iter();
        let found = findings.filter(|f| f.severity == Severity::Omission);
        found.map(|f| f.about.unwrap()).collect::<Vec<_>>()
    };
    assert!(
        left_out("orders.{customerId}").await.is_empty(),
        "the stream is empty"
    );
    publish(&client, "orders.12", "x").await;
    assert_eq!(left_out("orders.{customerId}").await, ["ORDERS:subjects"]);
    assert!(left_out("orders.{customerId}.*").await.is_empty());
    // An email address contains dots itself, which must not be mistaken for appended tokens.
    publish(&client, "orders.mail.a.b@example.org", "x").await;
    assert!(left_out("orders.mail.{email}").await.is_empty());
}
