//! Tests where NATS retains erased data: in files, in replicas, and in streams that mirror or
//! source the target stream.

use std::time::Duration;

use domicile::connectors::{Presence, FailureReason, Residue};
use domicile::ledger::model::{Evidence, Severity};
use domicile::ledger::workflow_file::{System, Target};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::nats::{Nats, PORT, SUBJECTS, Server, orders, publish, target};
use super::redis::write_url;
use super::suite::{World, erase, erased, is_absent, person, probe, proven};
use crate::servers::until;

fn with(config: Value, more: &Value) -> Value {
    let mut config = config;
    for (key, value) in more.as_object().unwrap() {
        config[key] = value.clone();
    }
    config
}

/// Returns the evidence with its erasure time moved `seconds` into the past.
fn earlier(evidence: &Evidence, seconds: i64) -> Evidence {
    let mut evidence = evidence.clone();
    let at: Timestamp = evidence.0["erasedAt"].as_str().unwrap().parse().unwrap();
    let at = at - SignedDuration::from_secs(seconds);
    evidence.0.insert("erasedAt".into(), json!(at));
    evidence
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_leave_the_files_at_once() {
    let world = Nats::with(with(orders(), &json!({"storage": "file"}))).await;
    let (people, other) = ([person(1)], person(2));
    let client = world.server.admin().await;
    world.plant(&other).await;
    world.plant(&people[0]).await;
    let id = &people[0].values("customerId")[0];
    publish(&client, &format!("orders.{id}.z"), "whatonlytheyhad").await;
    world.plant(&other).await;
    assert!(world.server.has_on_disk("whatonlytheyhad") && world.server.has_on_disk(id));
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].0["messages"]["orders.{customerId}.>"], 5);
    assert!(!world.server.has_on_disk("whatonlytheyhad"));
    assert!(!world.server.has_on_disk(id));
    assert!(world.server.has_on_disk(&other.values("customerId")[0]));
    // The server could still crash before the erasure is flushed to disk.
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    let Ok(Presence::NotDurable { retry_after: again, .. }) = &seen[0] else {
        panic!("{seen:?}");
    };
    assert!(*again <= Duration::from_secs(60) && *again > Duration::from_secs(50));
    let seen = probe(&*c, &people, &[]).await.unwrap();
    assert_eq!(seen[0].as_ref().unwrap_err().reason, FailureReason::Protocol);
    let later = [earlier(&evidence[0], 60)];
    let mut said = target("orders", "ORDERS", &SUBJECTS);
    for days in [30, 7] {
        let seen = probe(&*world.connect(&said), &people, &later)
            .await
            .unwrap();
        let Ok(Presence::Absent { residue_until: bounded, evidence }) = &seen[0] else {
            panic!("{seen:?}");
        };
        let until = Residue { days }.expires_at(Timestamp::now());
        let off = bounded.unwrap().duration_since(until).abs();
        assert!(off < SignedDuration::from_secs(60), "{off:?}");
        assert_eq!(evidence.0.contains_key("residue"), days == 30);
        said.residue_days = Some(7);
    }
    // The messages must not reappear after the server is killed.
    world.server.stop();
    world.server.run().await;
    assert_eq!(world.left(&people[0]).await, 0);
    assert!(world.left(&other).await > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streams_settings_say_what_can_be_done() {
    let bucket = json!({"storage": "file", "deny_delete": true, "allow_rollup_hdrs": true});
    let world = Nats::with(with(orders(), &bucket)).await;
    let people = [person(1)];
    world.plant(&person(2)).await;
    world.plant(&people[0]).await;
    let c = world.connector();
    let findings = c.check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].severity, Severity::Advice);
    assert!(findings[0].detail.contains("residueDays"));
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].found(), Some(true));
    assert!(evidence[0].0.contains_key("bytes"));
    assert_eq!(world.left(&people[0]).await, 0);

    let config =
        json!({"name": "LOG", "subjects": ["log.>"], "storage": "memory", "deny_purge": true});
    world.server.make_stream(config.clone()).await;
    let id = &people[0].values("customerId")[0];
    let client = world.server.admin().await;
    let log = target("log", "LOG", &["log.{customerId}"]);
    for _ in 0..3 {
        publish(&client, &format!("log.{id}"), "x").await;
    }
    let c = world.connector_to(&log);
    assert_eq!(c.check().await.unwrap(), []);
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].0["messages"]["log.{customerId}"], 3);
    proven(&*c, &people, &evidence).await;

    publish(&client, &format!("log.{id}"), "x").await;
    let sealed = with(config, &json!({"sealed": true}));
    let answer = world.server.ask("STREAM.UPDATE.LOG", sealed).await;
    assert!(answer["error"].is_null(), "{answer}");
    let failure = erase(&*c, &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let findings = c.check().await.unwrap();
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(findings[0].detail.contains("sealed"), "{findings:?}");
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_copy_are_found_and_can_be_targets() {
    let world = Nats::new().await;
    let people = [person(1)];
    let mirror = json!({"name": "MIRROR", "mirror": {"name": "ORDERS"}, "storage": "memory"});
    let all = json!({"name": "ALL", "sources": [{"name": "ORDERS"}], "storage": "memory"});
    world.server.make_stream(mirror).await;
    world.server.make_stream(all).await;
    world.plant(&people[0]).await;
    let planted = world.everything().await;
    for copy in ["MIRROR", "ALL"] {
        until("the messages are copied", async || {
            world.server.subjects(copy).await == planted
        })
        .await;
    }
    let findings = world.connector().check().await.unwrap();
    let left_out = findings.iter().filter(|f| f.severity == Severity::Omission);
    let words: Vec<_> = left_out.map(|f| f.detail.as_str()).collect();
    assert_eq!(words.len(), 2, "{findings:?}");
    assert!(words.iter().any(|w| w.contains("stream MIRROR")));
    assert!(words.iter().any(|w| w.contains("stream ALL")));
    let listed = |stream: &str| {
        let mut target: Target = target(&stream.to_lowercase(), stream, &SUBJECTS);
        if let System::Nats { listed, .. } = &mut target.system {
            *listed = ["ORDERS", "MIRROR", "ALL"].map(str::to_owned).into();
        }
        target
    };
    for stream in ["ORDERS", "MIRROR", "ALL"] {
        let c = world.connector_to(&listed(stream));
        assert_eq!(c.check().await.unwrap(), [], "{stream}");
        let evidence = erased(&*c, &people).await;
        assert_eq!(Nats::removed(&evidence[0]), 6, "{stream}");
        until("the copy has caught up with its origin", async || {
            let seen = probe(&*c, &people, &evidence).await.unwrap();
            is_absent(&seen[0])
        })
        .await;
        assert!(world.server.subjects(stream).await.is_empty());
    }
}

/// Uses a cluster of three servers, each with a replica of the stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_away_keeps_a_step_open() {
    let servers: Vec<Server> = (0..3)
        .map(|n| {
            Server::with(|dir| {
                format!(
                    "server_name: s{n}\njetstream {{ store_dir: \"{dir}\" }}\n\
                     accounts {{ APP {{ jetstream: enabled, users: [{{ user: admin, password: admin }}] }} }}\n"
                )
            })
        })
        .collect();
    let cluster = |own: &str| {
        let all = servers
            .iter()
            .map(|s| format!("\"nats://{}:16222\"", s.address));
        let all: Vec<_> = all.collect();
        format!(
            "cluster {{ name: c, listen: \"{own}:16222\", routes: [{}] }}\n",
            all.join(", ")
        )
    };
    for server in &servers {
        let conf = server.dir.path().join("conf");
        let settings = std::fs::read_to_string(&conf).unwrap() + &cluster(&server.address);
        std::fs::write(&conf, settings).unwrap();
        server.spawn();
    }
    let hosts: Vec<_> = servers
        .iter()
        .map(|s| format!("{}:{PORT}", s.address))
        .collect();
    let url = format!("nats://admin:admin@{}", hosts.join(","));
    until("the first server accepts connections", async || servers[0].answers().await).await;
    let config = with(orders(), &json!({"num_replicas": 3}));
    until("the stream is created", async || {
        let answer = servers[0].ask("STREAM.CREATE.ORDERS", config.clone()).await;
        answer["error"].is_null()
    })
    .await;
    let world = Nats::new().await;
    write_url(world.credentials.path(), "orders", &url);
    let (c, people) = (world.connector(), [person(1)]);
    let id = &people[0].values("customerId")[0];
    let client = servers[0].admin().await;
    publish(&client, &format!("orders.{id}.1"), "x").await;
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].found(), Some(true));
    let seen = async |evidence: &Evidence| {
        let seen = probe(&*c, &people, std::slice::from_ref(evidence)).await;
        seen.ok().and_then(|mut seen| seen.remove(0).ok())
    };
    until("all replicas have the erasure", async || {
        matches!(
            seen(&evidence[0]).await,
            Some(Presence::Absent { residue_until: None, .. })
        )
    })
    .await;
    servers[2].stop();
    until("the stopped replica is reported", async || {
        matches!(seen(&evidence[0]).await, Some(Presence::NotDurable { .. }))
    })
    .await;
    let long_ago = earlier(&evidence[0], 3600);
    let Some(Presence::Absent { residue_until: bounded, evidence }) = seen(&long_ago).await else {
        panic!("the probe still waits for the replica after an hour");
    };
    assert!(bounded.is_some());
    assert_eq!(
        evidence.0["replicas"],
        json!({"haveIt": 1, "awayOrBehind": 1})
    );
}
