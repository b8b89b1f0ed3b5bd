//! Tests where NATS retains erased data: in files, in replicas, and in streams that mirror or
//! source the target stream.

use std::time::{Duration, Instant};

use domicile::connectors::{FailureReason, Presence, Residue, build_connector};
use domicile::requests::evidence::{Evidence, Fact};
use domicile::requests::model::Severity;
use domicile::requests::workflow_file::{System, Target};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::nats::{
    NatsFixture, NatsServer, PORT, SUBJECT_TEMPLATES, orders_stream_config, publish, target,
};
use super::redis::write_url;
use super::suite::{
    TEST_LIMITS, TargetFixture, UNRESPONSIVE_SERVER_LIMITS, assert_absent, erase, erase_ok,
    is_absent, probe, test_subject,
};
use crate::servers::{temp_dir, wait_until};

fn with_overrides(config: Value, overrides: &Value) -> Value {
    let mut config = config;
    for (key, value) in overrides.as_object().unwrap() {
        config[key] = value.clone();
    }
    config
}

/// Returns the evidence with its erasure time moved `seconds` into the past.
fn backdate(evidence: &Evidence, seconds: i64) -> Evidence {
    let mut evidence = evidence.clone();
    let erased_at: Timestamp = evidence["erasedAt"].as_str().unwrap().parse().unwrap();
    let erased_at = erased_at - SignedDuration::from_secs(seconds);
    evidence.record(Fact::ErasedAt(erased_at));
    evidence
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_removes_bytes_from_stream_files_immediately() {
    let fixture = NatsFixture::with_stream(with_overrides(
        orders_stream_config(),
        &json!({"storage": "file"}),
    ))
    .await;
    let (subjects, bystander) = ([test_subject(1)], test_subject(2));
    let client = fixture.server.connect_as_admin().await;
    fixture.seed(&bystander).await;
    fixture.seed(&subjects[0]).await;
    let id = &subjects[0].values("customerId")[0];
    publish(&client, &format!("orders.{id}.z"), "unique-payload").await;
    fixture.seed(&bystander).await;
    assert!(fixture.server.has_on_disk("unique-payload") && fixture.server.has_on_disk(id));
    let connector = fixture.connector();
    let started_at = Instant::now();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["messages"]["orders.{customerId}.>"], 5);
    assert!(!fixture.server.has_on_disk("unique-payload"));
    assert!(!fixture.server.has_on_disk(id));
    assert!(
        fixture
            .server
            .has_on_disk(&bystander.values("customerId")[0])
    );
    // The server could still crash before the erasure is flushed to disk.
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let Ok(Presence::NotDurable { retry_after, .. }) = &presences[0] else {
        panic!("{presences:?}");
    };
    assert!(*retry_after <= Duration::from_secs(60));
    assert!(*retry_after + started_at.elapsed() > Duration::from_secs(59));
    let presences = probe(&*connector, &subjects, &[]).await.unwrap();
    assert_eq!(
        presences[0].as_ref().unwrap_err().reason,
        FailureReason::Protocol
    );
    let backdated = [backdate(&evidence[0], 60)];
    let mut orders_target = target("orders", "ORDERS", &SUBJECT_TEMPLATES);
    for days in [30, 7] {
        let presences = probe(&*fixture.connect(&orders_target), &subjects, &backdated)
            .await
            .unwrap();
        let Ok(Presence::Absent {
            residue_until,
            evidence,
        }) = &presences[0]
        else {
            panic!("{presences:?}");
        };
        let expected = Residue { days }.expires_at(Timestamp::now());
        let deviation = residue_until.unwrap().duration_since(expected).abs();
        assert!(deviation < SignedDuration::from_secs(60), "{deviation:?}");
        assert_eq!(evidence.contains_key("residue"), days == 30);
        orders_target.residue_days = Some(7);
    }
    // The messages must not reappear after the server is killed.
    fixture.server.stop();
    fixture.server.launch().await;
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
    assert!(fixture.count_remaining(&bystander).await > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_method_depends_on_stream_config() {
    let kv_settings = json!({"storage": "file", "deny_delete": true, "allow_rollup_hdrs": true});
    let fixture =
        NatsFixture::with_stream(with_overrides(orders_stream_config(), &kv_settings)).await;
    let subjects = [test_subject(1)];
    fixture.seed(&test_subject(2)).await;
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    let findings = connector.check().await.unwrap();
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].severity, Severity::Advice);
    assert!(findings[0].detail.contains("residueDays"));
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0].found(), Some(true));
    assert!(evidence[0].contains_key("bytes"));
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);

    let config =
        json!({"name": "LOG", "subjects": ["log.>"], "storage": "memory", "deny_purge": true});
    fixture.server.create_stream(config.clone()).await;
    let id = &subjects[0].values("customerId")[0];
    let client = fixture.server.connect_as_admin().await;
    let log_target = target("log", "LOG", &["log.{customerId}"]);
    for _ in 0..3 {
        publish(&client, &format!("log.{id}"), "x").await;
    }
    let connector = fixture.connector_for_target(&log_target);
    assert_eq!(connector.check().await.unwrap(), []);
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["messages"]["log.{customerId}"], 3);
    assert_absent(&*connector, &subjects, &evidence).await;

    publish(&client, &format!("log.{id}"), "x").await;
    let sealed = with_overrides(config, &json!({"sealed": true}));
    let response = fixture
        .server
        .api_request("STREAM.UPDATE.LOG", sealed)
        .await;
    assert!(response["error"].is_null(), "{response}");
    let failure = erase(&*connector, &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let findings = connector.check().await.unwrap();
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert!(findings[0].detail.contains("sealed"), "{findings:?}");
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_and_erases_mirroring_and_sourcing_streams() {
    let fixture = NatsFixture::new().await;
    let subjects = [test_subject(1)];
    let mirror = json!({"name": "MIRROR", "mirror": {"name": "ORDERS"}, "storage": "memory"});
    let aggregate = json!({"name": "ALL", "sources": [{"name": "ORDERS"}], "storage": "memory"});
    fixture.server.create_stream(mirror).await;
    fixture.server.create_stream(aggregate).await;
    fixture.seed(&subjects[0]).await;
    let seeded = fixture.dump_contents().await;
    for copy in ["MIRROR", "ALL"] {
        wait_until("the messages are copied", async || {
            fixture.server.stream_subjects(copy).await == seeded
        })
        .await;
    }
    let findings = fixture.connector().check().await.unwrap();
    let omissions = findings.iter().filter(|f| f.severity == Severity::Omission);
    let details: Vec<_> = omissions.map(|f| f.detail.as_str()).collect();
    assert_eq!(details.len(), 2, "{findings:?}");
    assert!(
        details
            .iter()
            .any(|detail| detail.contains("stream MIRROR"))
    );
    assert!(details.iter().any(|detail| detail.contains("stream ALL")));
    let listed = |stream: &str| {
        let mut target: Target = target(&stream.to_lowercase(), stream, &SUBJECT_TEMPLATES);
        if let System::Nats { listed, .. } = &mut target.system {
            *listed = ["ORDERS", "MIRROR", "ALL"].map(str::to_owned).into();
        }
        target
    };
    for stream in ["ORDERS", "MIRROR", "ALL"] {
        let connector = fixture.connector_for_target(&listed(stream));
        assert_eq!(connector.check().await.unwrap(), [], "{stream}");
        let evidence = erase_ok(&*connector, &subjects).await;
        assert_eq!(NatsFixture::removed_count(&evidence[0]), 6, "{stream}");
        wait_until("the copy has caught up with its origin", async || {
            let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
            is_absent(&presences[0])
        })
        .await;
        assert!(fixture.server.stream_subjects(stream).await.is_empty());
    }
}

/// Uses a cluster of three servers, each with a replica of the stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the leader elections of a NATS cluster"]
async fn unavailable_replica_keeps_step_open() {
    let servers: Vec<NatsServer> = (0..3)
        .map(|n| {
            NatsServer::with_config(|dir| {
                format!(
                    "server_name: s{n}\njetstream {{ store_dir: \"{dir}\" }}\n\
                     accounts {{ APP {{ jetstream: enabled, users: [{{ user: admin, password: admin }}] }} }}\n"
                )
            })
        })
        .collect();
    let cluster_config = |listen_address: &str| {
        let routes = servers
            .iter()
            .map(|s| format!("\"nats://{}:16222\"", s.address));
        let routes: Vec<_> = routes.collect();
        format!(
            "cluster {{ name: c, listen: \"{listen_address}:16222\", routes: [{}] }}\n",
            routes.join(", ")
        )
    };
    for server in &servers {
        let conf = server.dir.path().join("conf");
        let settings = std::fs::read_to_string(&conf).unwrap() + &cluster_config(&server.address);
        std::fs::write(&conf, settings).unwrap();
        server.spawn();
    }
    let hosts: Vec<_> = servers
        .iter()
        .map(|s| format!("{}:{PORT}", s.address))
        .collect();
    let url = format!("nats://admin:admin@{}", hosts.join(","));
    wait_until("the first server accepts connections", async || {
        servers[0].is_ready().await
    })
    .await;
    let config = with_overrides(orders_stream_config(), &json!({"num_replicas": 3}));
    wait_until("the stream is created", async || {
        let response = servers[0]
            .api_request("STREAM.CREATE.ORDERS", config.clone())
            .await;
        response["error"].is_null()
    })
    .await;
    wait_until("the stream has a leader and current replicas", async || {
        let info = servers[0]
            .api_request("STREAM.INFO.ORDERS", json!({}))
            .await;
        let replicas = info["cluster"]["replicas"].as_array().into_iter().flatten();
        replicas
            .filter(|replica| replica["current"] == true)
            .count()
            == 2
    })
    .await;
    let credentials = temp_dir();
    write_url(credentials.path(), "orders", &url);
    let orders = target("orders", "ORDERS", &SUBJECT_TEMPLATES);
    let new_connector = |limits| {
        build_connector(&orders, credentials.path(), credentials.path(), "x", limits).unwrap()
    };
    let (connector, subjects) = (new_connector(TEST_LIMITS), [test_subject(1)]);
    let id = &subjects[0].values("customerId")[0];
    let client = servers[0].connect_as_admin().await;
    publish(&client, &format!("orders.{id}.1"), "x").await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0].found(), Some(true));
    // A cluster does not respond while it elects a leader.
    let connector = new_connector(UNRESPONSIVE_SERVER_LIMITS);
    let presence = async |evidence: &Evidence| {
        let presence = probe(&*connector, &subjects, std::slice::from_ref(evidence)).await;
        presence
            .ok()
            .and_then(|mut presence| presence.remove(0).ok())
    };
    wait_until("all replicas have the erasure", async || {
        matches!(
            presence(&evidence[0]).await,
            Some(Presence::Absent {
                residue_until: None,
                ..
            })
        )
    })
    .await;
    servers[2].stop();
    wait_until("the stopped replica is reported", async || {
        matches!(
            presence(&evidence[0]).await,
            Some(Presence::NotDurable { .. })
        )
    })
    .await;
    let backdated = backdate(&evidence[0], 3600);
    wait_until(
        "the probe gives up on the stopped replica only",
        async || {
            let Some(Presence::Absent {
                residue_until,
                evidence,
            }) = presence(&backdated).await
            else {
                return false;
            };
            assert!(residue_until.is_some());
            evidence["replicas"] == json!({"haveIt": 1, "awayOrBehind": 1})
        },
    )
    .await;
}
