//! Tests how the Redis connector matches keys to subjects, checks its configuration, and rejects
//! servers on which it cannot verify an erasure.

use std::path::Path;
use std::time::Duration;

use domicile::connectors::{Connector, ConnectorLimits, Presence, FailureReason, build_connector};
use domicile::ledger::model::Severity;

use super::redis::{KEYS, Redis, Server, all_keys, target, write_url};
use super::suite::{LIMITS, World, erase, erased, identifiers, person, probe, proven};
use crate::servers::folder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_batch_in_a_large_keyspace() {
    let world = Redis::new().await;
    let mut c = world.server.admin().await;
    let mut pipeline = redis::pipe();
    for n in 0..50_000 {
        pipeline.set(format!("session:x{n}:{n}"), 1).ignore();
    }
    let _: () = pipeline.query_async(&mut c).await.unwrap();
    let people: Vec<_> = (0..600).map(person).collect();
    let mut pipeline = redis::pipe();
    for one in &people {
        let id = &one.values("customerId")[0];
        for n in 0..3 {
            pipeline.set(format!("session:{id}:{n}"), 1).ignore();
        }
        pipeline.set(format!("profile:{id}"), 1).ignore();
    }
    let _: () = pipeline.query_async(&mut c).await.unwrap();
    let connector = world.connector();
    let evidence = erased(&*connector, &people).await;
    for evidence in &evidence {
        assert_eq!(evidence.0["keys"]["session:{customerId}:*"], 3);
        assert_eq!(evidence.0["keys"]["profile:{customerId}"], 1);
    }
    proven(&*connector, &people, &evidence).await;
    assert_eq!(all_keys(&mut c).await.len(), 50_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_identifier_that_could_be_two_people_erases_neither() {
    let world = Redis::new().await;
    let twelve = identifiers(&[("customerId", "12"), ("email", "a@example.org")]);
    world.plant(&twelve).await;
    let before = world.everything().await;
    let both = identifiers(&[("customerId", "12:a"), ("email", "b@example.org")]);
    let answers = erase(&*world.connector(), &[both]).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Identifier);
    assert!(!failure.detail.contains("12:a"), "{failure}");
    assert_eq!(world.everything().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_refused() {
    let server = Server::start(&["--cluster-enabled", "yes"]).await;
    let dir = folder();
    write_url(dir.path(), "cache", &server.url());
    let c = build_connector(
        &target("cache", &KEYS),
        Path::new("/"),
        dir.path(),
        "x",
        LIMITS,
    )
    .unwrap();
    for failure in [
        erase(&*c, &[person(1)]).await.unwrap_err(),
        probe(&*c, &[person(1)], &[]).await.unwrap_err(),
    ] {
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("cluster"), "{failure}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_was_restarted_proves_nothing_of_before() {
    let mut world = Redis::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    world.down().await;
    world.up().await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert_eq!(seen[0].as_ref().unwrap_err().reason, FailureReason::Protocol);
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_walk_has_an_end() {
    let world = Redis::new().await;
    let mut c = world.server.admin().await;
    let mut pipeline = redis::pipe();
    for n in 0..5_000 {
        pipeline.set(format!("x:{n}"), 1).ignore();
    }
    let _: () = pipeline.query_async(&mut c).await.unwrap();
    let limits = ConnectorLimits {
        operation: Duration::ZERO,
        ..LIMITS
    };
    let c: Box<dyn Connector> = build_connector(
        &target("cache", &KEYS),
        Path::new("/"),
        world.credentials.path(),
        "x",
        limits,
    )
    .unwrap();
    let failure = erase(&*c, &[person(1)]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    // Keys without a wildcard were deleted before the scan started.
    assert!(failure.maybe_applied);
    assert_eq!(
        probe(&*c, &[person(1)], &[]).await.unwrap_err().reason,
        FailureReason::Timeout
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_url_may_be() {
    let world = Redis::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let dir = world.credentials.path();
    for bad in [
        "",
        "http://x",
        "redis://",
        "rediss://localhost:1#insecure",
        "unix:///run/x",
        "rediss://geheim@",
    ] {
        write_url(dir, "cache", bad);
        let failure = erase(&*world.connector(), &people).await.unwrap_err();
        assert!(
            matches!(failure.reason, FailureReason::Credentials | FailureReason::Unreachable),
            "{bad}: {failure}"
        );
        assert!(!failure.detail.contains("geheim"), "{failure}");
    }
    std::fs::remove_file(dir.join("cache/url")).unwrap();
    let failure = erase(&*world.connector(), &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials);
    assert!(failure.detail.contains("cache/url"), "{failure}");
    // A TLS URL for a server without TLS.
    let plain = world.server.url().replace("redis://", "rediss://");
    write_url(dir, "cache", &plain);
    let failure = erase(&*world.connector(), &people).await.unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Unreachable | FailureReason::Credentials),
        "{failure}"
    );
    world.mend();
    let seen = probe(&*world.connector(), &people, &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_is_erased_under_every_spelling_of_every_value() {
    let world = Redis::new().await;
    let stored = |id: &str, email: &str| identifiers(&[("customerId", id), ("email", email)]);
    let all = [
        stored("12", "zo\u{eb}@example.org"),
        stored("13", "zoe@work.example"),
    ];
    let other = stored("14", "zoe@example.org");
    for one in all.iter().chain([&other]) {
        world.plant(one).await;
    }
    let asked = identifiers(&[
        ("customerId", "12 "),
        ("customerId", "13"),
        ("email", "zoe\u{308}@example.org"),
        ("email", "zoe@work.example"),
    ]);
    let c = world.connector();
    let evidence = erased(&*c, std::slice::from_ref(&asked)).await;
    assert_eq!(evidence[0].found(), Some(true));
    assert_eq!(evidence[0].0["keys"]["profile:{customerId}"], 2);
    assert_eq!(evidence[0].0["keys"]["session:{customerId}:*"], 10);
    assert_eq!(evidence[0].0["keys"]["mail:{email}"], 2);
    for one in &all {
        assert_eq!(world.left(one).await, 0);
    }
    assert!(world.left(&other).await > 0);
    let again = erased(&*c, std::slice::from_ref(&asked)).await;
    assert_eq!(again[0].found(), Some(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_user_may_not_do_is_found_before_anybody_asks() {
    let world = Redis::new().await;
    world.plant(&person(1)).await;
    let before = world.everything().await;
    let c = world.connector();
    let findings = async || {
        let findings = c.check().await.unwrap();
        findings.into_iter().map(|f| (f.severity, f.detail))
    };
    assert_eq!(findings().await.count(), 0);
    let rights = ["+info", "+unlink", "+exists"];
    world.server.user_with("~session:*", &rights).await;
    let (found, advice): (Vec<_>, Vec<_>) = findings()
        .await
        .partition(|(weight, _)| *weight == Severity::Blocking);
    let [(Severity::Advice, reading)] = &advice[..] else {
        panic!("{advice:?}");
    };
    assert!(reading.contains("TYPE, GETRANGE, HSCAN"), "{reading}");
    let named = ["UNLINK", "EXISTS"].into_iter().flat_map(|command| {
        let keys = ["profile:{customerId}", "mail:{email}"].into_iter();
        keys.map(move |key| (command, key))
    });
    for (command, key) in named.chain([("SCAN", "session:{customerId}:*")]) {
        let named = |(_, words): &&(_, String)| words.contains(command) && words.contains(key);
        assert_eq!(
            found.iter().filter(named).count(),
            1,
            "{command} {key}: {found:?}"
        );
    }
    assert_eq!(found.len(), 5);
    assert_eq!(world.everything().await, before);
}

/// Hash tags contain braces, which a key template escapes by doubling them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_with_braces_are_a_persons() {
    let server = Server::start(&[]).await;
    let dir = folder();
    write_url(dir.path(), "cache", &server.url());
    let keys = ["{{user:{customerId}}}:cart", "{{{customerId}}}:*"];
    let target = target("cache", &keys);
    let c = build_connector(&target, Path::new("/"), dir.path(), "x", LIMITS).unwrap();
    let others = ["user:12:cart", "{user:123}:cart", "{123}:a", "12:a"];
    let own = ["{user:12}:cart", "{12}:a", "{12}:b"];
    let mut admin = server.admin().await;
    for key in others.iter().chain(&own) {
        server.run_command(&["SET", key, "1"]).await;
    }
    let people = [identifiers(&[("customerId", "12")])];
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].0["keys"][keys[0]], 1);
    assert_eq!(evidence[0].0["keys"][keys[1]], 2);
    let mut left = all_keys(&mut admin).await;
    left.sort();
    let mut others = others.map(|key| key.as_bytes().to_vec());
    others.sort();
    assert_eq!(left, others);
}

/// The configuration check warns about the template before any subject is erased.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_that_takes_other_kinds_along_is_told_when_it_is_applied() {
    let server = Server::start(&[]).await;
    let dir = folder();
    write_url(dir.path(), "cache", &server.url());
    let target = target("cache", &["*:{customerId}", "profile:{customerId}"]);
    let c = build_connector(&target, Path::new("/"), dir.path(), "x", LIMITS).unwrap();
    let findings = c.check().await.unwrap();
    let [finding] = findings.as_slice() else {
        panic!("{findings:?}")
    };
    assert_eq!(finding.severity, Severity::Advice);
    assert!(finding.detail.contains("key *:{customerId}"), "{finding:?}");
    assert!(
        finding.detail.contains("an order or a product"),
        "{finding:?}"
    );
}
