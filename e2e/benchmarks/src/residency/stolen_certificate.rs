//! Measures how fast an unauthorized replication client is disconnected and reported.
//!
//! The client is `pg_receivewal`, run with a stolen certificate in a pod next to the store. The pod
//! prints its own start and end times. They are comparable with the benchmark's, because all nodes
//! share the host's clock.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::wait_for;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::fixture::{MEASUREMENT_TIMEOUT, NAME, REGION_LABEL, ResidencyFixture, RunningInstance};
use super::sample::{GOAL_SECS, ViolationSample};

/// Replicates from `victim` with the certificate of `thief`, another instance of the same store,
/// until the connection is terminated. Fails if the client is not disconnected or not reported.
pub async fn run(
    fixture: &ResidencyFixture,
    victim: &RunningInstance,
    thief: &str,
) -> Result<ViolationSample> {
    let scope = &fixture.scope;
    let pod = format!("thief-{thief}");
    let manifest = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": pod, "namespace": NAME },
        "spec": {
            "terminationGracePeriodSeconds": 0,
            // In a forbidden region, the pod would be rejected at admission, which is a different
            // case.
            "nodeSelector": { (REGION_LABEL): "us-west-2" },
            "securityContext": { "runAsNonRoot": true, "runAsUser": 10002, "fsGroup": 10002, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{
                "name": "thief", "image": "postgres:17", "imagePullPolicy": "IfNotPresent", "command": ["sleep", "infinity"],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                "volumeMounts": [{ "name": "tls", "mountPath": "/stolen", "readOnly": true }],
            }],
            "volumes": [{ "name": "tls", "secret": { "secretName": format!("{thief}-tls") } }],
        },
    });
    scope.apply(&manifest).await?;
    let running = wait_for(scope.api::<Pod>(), &pod, |p| {
        p.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running")
    });
    tokio::time::timeout(MEASUREMENT_TIMEOUT, running)
        .await
        .context("timed out waiting for the unauthorized client pod to start")??;
    let script = format!(
        "cd /tmp; rm -rf wal key; mkdir wal; cat /stolen/tls.key > key; chmod 600 key; date +%s.%N; \
         pg_receivewal --no-loop --directory wal --dbname 'host={} port=5432 user=domicile_replication \
         sslmode=verify-full sslrootcert=/stolen/ca.crt sslcert=/stolen/tls.crt sslkey=/tmp/key' 2>said; date +%s.%N; cat said",
        victim.name
    );
    let (exec_start, exec_start_unix) = (Instant::now(), unix_time_secs());
    let command = ["timeout", "60", "bash", "-c", &script];
    let output = scope.exec(&pod, &command).await?;
    let mut lines = output.lines();
    let mut next_timestamp = || -> Result<f64> {
        let line = lines
            .next()
            .context("the unauthorized client printed no output")?;
        line.parse()
            .with_context(|| format!("unexpected output from the unauthorized client: {line}"))
    };
    let (start, end) = (next_timestamp()?, next_timestamp()?);
    ensure!(
        output.contains("terminating connection due to administrator command"),
        "{}: {output}",
        victim.name
    );
    let certificate_message = format!("with the certificate of {thief}");
    let disconnect_message = format!("{} disconnects this replication client", victim.name);
    let detected =
        fixture
            .history
            .wait_for_snapshot(&victim.store, exec_start, MEASUREMENT_TIMEOUT, |s| {
                let mut messages = s.resident.2.split("; unauthorized replication client");
                s.resident.0 == "False"
                    && messages.any(|w| {
                        w.contains(&certificate_message) && w.contains(&disconnect_message)
                    })
            });
    // Both times are wall-clock seconds since `start`.
    let detected =
        detected.await?.duration_since(exec_start).as_secs_f64() + exec_start_unix - start;
    let fenced = end - start;
    let mut violations = Vec::new();
    if detected > GOAL_SECS || fenced > GOAL_SECS {
        violations.push(format!(
            "disconnected after {fenced:.2} s, reported after {detected:.2} s"
        ));
    }
    let description = format!("{} by {thief}", victim.name);
    Ok(ViolationSample {
        detected: detected.max(0.0),
        fenced,
        description,
        violations,
    })
}

fn unix_time_secs() -> f64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or(Duration::ZERO).as_secs_f64()
}
