//! Tests how the Redis connector matches keys to subjects, checks its configuration, and rejects
//! servers on which it cannot verify an erasure.

use std::path::Path;
use std::time::Duration;

use domicile::connectors::{Connector, ConnectorLimits, FailureReason, Presence, build_connector};
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::model::Severity;

use super::redis::{KEY_TEMPLATES, RedisFixture, RedisServer, all_keys, target, write_url};
use super::suite::{
    TEST_LIMITS, TargetFixture, UNRESPONSIVE_SERVER_LIMITS, as_subjects, assert_absent, erase,
    erase_ok, identifiers, probe, test_subject,
};
use crate::servers::temp_dir;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_batch_in_keyspace_of_several_scan_pages() {
    erase_batch_in_keyspace(60, 5_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: scans 50,000 keys for 600 subjects"]
async fn erases_large_batch_in_large_keyspace() {
    erase_batch_in_keyspace(600, 50_000).await;
}

async fn erase_batch_in_keyspace(batch_size: u32, unrelated_keys: usize) {
    let fixture = RedisFixture::new().await;
    let mut admin = fixture.server.admin().await;
    let mut pipeline = redis::pipe();
    for n in 0..unrelated_keys {
        pipeline.set(format!("session:x{n}:{n}"), 1).ignore();
    }
    let _: () = pipeline.query_async(&mut admin).await.unwrap();
    let subjects: Vec<_> = (0..batch_size).map(test_subject).collect();
    let mut pipeline = redis::pipe();
    for subject in &subjects {
        let id = &subject.values("customerId")[0];
        for n in 0..3 {
            pipeline.set(format!("session:{id}:{n}"), 1).ignore();
        }
        pipeline.set(format!("profile:{id}"), 1).ignore();
    }
    let _: () = pipeline.query_async(&mut admin).await.unwrap();
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    for evidence in &evidence {
        assert_eq!(evidence["keys"]["session:{customerId}:*"], 3);
        assert_eq!(evidence["keys"]["profile:{customerId}"], 1);
    }
    assert_absent(&*connector, &subjects, &evidence).await;
    assert_eq!(all_keys(&mut admin).await.len(), unrelated_keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_identifier_that_could_match_another_subject() {
    let fixture = RedisFixture::new().await;
    let stored = identifiers(&[("customerId", "12"), ("email", "a@example.org")]);
    fixture.seed(&stored).await;
    let before = fixture.dump_contents().await;
    let ambiguous = identifiers(&[("customerId", "12:a"), ("email", "b@example.org")]);
    let results = erase(&*fixture.connector(), &[ambiguous]).await.unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Identifier);
    assert!(!failure.detail.contains("12:a"), "{failure}");
    assert_eq!(fixture.dump_contents().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_evidence_from_before_server_restart() {
    let mut fixture = RedisFixture::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    fixture.stop_server().await;
    fixture.start_server().await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(
        presences[0].as_ref().unwrap_err().reason,
        FailureReason::Protocol
    );
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyspace_scan_times_out() {
    let fixture = RedisFixture::new().await;
    let mut client = fixture.server.admin().await;
    let mut pipeline = redis::pipe();
    for n in 0..5_000 {
        pipeline.set(format!("x:{n}"), 1).ignore();
    }
    let _: () = pipeline.query_async(&mut client).await.unwrap();
    let limits = ConnectorLimits {
        operation: Duration::ZERO,
        ..TEST_LIMITS
    };
    let client: Box<dyn Connector> = build_connector(
        &target("cache", &KEY_TEMPLATES),
        Path::new("/"),
        fixture.credentials.path(),
        "x",
        limits,
    )
    .unwrap();
    let failure = erase(&*client, &[test_subject(1)]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    // Keys without a wildcard were deleted before the scan started.
    assert!(failure.maybe_applied);
    assert_eq!(
        probe(&*client, &[test_subject(1)], &[])
            .await
            .unwrap_err()
            .reason,
        FailureReason::Timeout
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_invalid_urls_without_leaking_credentials() {
    let fixture = RedisFixture::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let dir = fixture.credentials.path();
    for invalid_url in [
        "",
        "http://x",
        "redis://",
        "rediss://localhost:1#insecure",
        "unix:///run/x",
        "rediss://hunter2@",
    ] {
        write_url(dir, "cache", invalid_url);
        let failure = erase(&*fixture.connector(), &subjects).await.unwrap_err();
        assert!(
            matches!(
                failure.reason,
                FailureReason::Credentials | FailureReason::Unreachable
            ),
            "{invalid_url}: {failure}"
        );
        assert!(!failure.detail.contains("hunter2"), "{failure}");
    }
    std::fs::remove_file(dir.join("cache/url")).unwrap();
    let failure = erase(&*fixture.connector(), &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials);
    assert!(failure.detail.contains("cache/url"), "{failure}");
    // A TLS URL for a server without TLS, which may never respond to the handshake.
    let tls_url = fixture.server.url().replace("redis://", "rediss://");
    write_url(dir, "cache", &tls_url);
    let impatient = fixture.connector_with(&[], UNRESPONSIVE_SERVER_LIMITS);
    let failure = erase(&*impatient, &subjects).await.unwrap_err();
    assert!(
        matches!(
            failure.reason,
            FailureReason::Unreachable | FailureReason::Credentials
        ),
        "{failure}"
    );
    fixture.restore_credentials();
    let presences = probe(&*fixture.connector(), &subjects, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_every_variant_of_every_identifier_value() {
    let fixture = RedisFixture::new().await;
    let new_subject = |id: &str, email: &str| identifiers(&[("customerId", id), ("email", email)]);
    let matching = [
        new_subject("12", "zo\u{eb}@example.org"),
        new_subject("13", "zoe@work.example"),
    ];
    let other = new_subject("14", "zoe@example.org");
    for subject in matching.iter().chain([&other]) {
        fixture.seed(subject).await;
    }
    let requested = identifiers(&[
        ("customerId", "12 "),
        ("customerId", "13"),
        ("email", "zoe\u{308}@example.org"),
        ("email", "zoe@work.example"),
    ]);
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, std::slice::from_ref(&requested)).await;
    assert_eq!(evidence[0].found(), Some(true));
    assert_eq!(evidence[0]["keys"]["profile:{customerId}"], 2);
    assert_eq!(evidence[0]["keys"]["session:{customerId}:*"], 10);
    assert_eq!(evidence[0]["keys"]["mail:{email}"], 2);
    for subject in &matching {
        assert_eq!(fixture.count_remaining(subject).await, 0);
    }
    assert!(fixture.count_remaining(&other).await > 0);
    let second_evidence = erase_ok(&*connector, std::slice::from_ref(&requested)).await;
    assert_eq!(second_evidence[0].found(), Some(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reports_missing_acl_permissions() {
    let fixture = RedisFixture::new().await;
    fixture.seed(&test_subject(1)).await;
    let before = fixture.dump_contents().await;
    let connector = fixture.connector();
    let findings = async || {
        let findings = connector.check().await.unwrap();
        findings.into_iter().map(|f| (f.severity, f.detail))
    };
    assert_eq!(findings().await.count(), 0);
    let permissions = ["+info", "+unlink", "+exists"];
    fixture
        .server
        .set_worker_acl("~session:*", &permissions)
        .await;
    let (failures, advice): (Vec<_>, Vec<_>) = findings()
        .await
        .partition(|(severity, _)| *severity == Severity::Blocking);
    let [(Severity::Advice, export_advice)] = &advice[..] else {
        panic!("{advice:?}");
    };
    assert!(
        export_advice.contains("TYPE, GETRANGE, HSCAN"),
        "{export_advice}"
    );
    let named = ["UNLINK", "EXISTS"].into_iter().flat_map(|command| {
        let keys = ["profile:{customerId}", "mail:{email}"].into_iter();
        keys.map(move |key| (command, key))
    });
    for (command, key) in named.chain([("SCAN", "session:{customerId}:*")]) {
        let named = |(_, detail): &&(_, String)| detail.contains(command) && detail.contains(key);
        assert_eq!(
            failures.iter().filter(named).count(),
            1,
            "{command} {key}: {failures:?}"
        );
    }
    assert_eq!(failures.len(), 5);
    assert_eq!(fixture.dump_contents().await, before);
}

/// Hash tags contain braces, which a key template escapes by doubling them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn matches_keys_with_hash_tags() {
    let server = RedisServer::start(&[]).await;
    let dir = temp_dir();
    write_url(dir.path(), "cache", &server.url());
    let keys = ["{{user:{customerId}}}:cart", "{{{customerId}}}:*"];
    let target = target("cache", &keys);
    let connector = build_connector(&target, Path::new("/"), dir.path(), "x", TEST_LIMITS).unwrap();
    let others = ["user:12:cart", "{user:123}:cart", "{123}:a", "12:a"];
    let own = ["{user:12}:cart", "{12}:a", "{12}:b"];
    let mut admin = server.admin().await;
    for key in others.iter().chain(&own) {
        server.run_command(&["SET", key, "1"]).await;
    }
    let subjects = [identifiers(&[("customerId", "12")])];
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["keys"][keys[0]], 1);
    assert_eq!(evidence[0]["keys"][keys[1]], 2);
    let mut remaining = all_keys(&mut admin).await;
    remaining.sort();
    let mut others = others.map(|key| key.as_bytes().to_vec());
    others.sort();
    assert_eq!(remaining, others);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn template_that_matches_other_data_blocks_erasures() {
    let server = RedisServer::start(&[]).await;
    let dir = temp_dir();
    write_url(dir.path(), "cache", &server.url());
    let templates = [
        "*:{customerId}",
        "avatar:{userName}.*",
        "profile:{customerId}",
    ];
    let target = target("cache", &templates);
    let connector = build_connector(&target, Path::new("/"), dir.path(), "x", TEST_LIMITS).unwrap();
    let findings = connector.check().await.unwrap();
    let names: Vec<&str> = findings.iter().map(|finding| finding.name()).collect();
    assert_eq!(names, templates[..2]);
    let (entity, longer) = (&findings[0], &findings[1]);
    assert!(entity.severity == Severity::Omission && entity.blocks_erasure);
    assert!(
        entity.detail.contains("an order or a product"),
        "{entity:?}"
    );
    assert!(longer.detail.contains("ada.lovelace"), "{longer:?}");

    // The connector refuses too, whatever findings the ledger has.
    let ada = [identifiers(&[("customerId", "12"), ("userName", "ada")])];
    let subjects = as_subjects(&ada);
    for accepted in 0..=2 {
        let guards = ErasureGuards {
            accepted_omissions: &templates[..accepted],
            ..ErasureGuards::default()
        };
        let results = connector.erase_guarded(&subjects, guards).await.unwrap();
        assert_eq!(results[0].is_ok(), accepted == 2, "{results:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnects_when_url_names_another_server() {
    let (old, new) = (RedisFixture::new().await, RedisFixture::new().await);
    let (connector, subjects) = (old.connector(), [test_subject(1)]);
    new.seed(&subjects[0]).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    write_url(old.credentials.path(), "cache", &new.server.url());
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    erase_ok(&*connector, &subjects).await;
    assert_eq!(new.count_remaining(&subjects[0]).await, 0);
}
