//! Tests the plugin against an API server that cannot reach the pods, so that its pod proxy hangs.
//! A script stands in for `kubectl port-forward`.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::process::Command;

async fn serve(app: Router) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, app).await });
    port
}

/// Returns the output of `requests`, and the arguments of kubectl, which runs `script`.
async fn run_requests(script: &str) -> (String, String) {
    let workflow = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": {"name": "w", "namespace": "n"},
        "spec": {
            "ledgerRef": {"name": "s"}, "residencyPolicyRef": {"name": "p"}, "regimes": ["eu-gdpr"], "identifiers": ["id"],
            "targets": [], "workers": {"pools": []},
        },
    });
    let pods = json!({"metadata": {}, "items": [{"metadata": {"name": "gateway"}}]});
    let api_server = Router::new()
        .route(
            "/apis/domicile.dev/v1alpha1/namespaces/n/rightsworkflows/w",
            get(Json(workflow)),
        )
        .route("/api/v1/namespaces/n/pods", get(Json(pods)))
        .fallback(std::future::pending::<()>);
    let server = format!("http://127.0.0.1:{}", serve(api_server).await);
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": server}}], "users": [{"name": "u", "user": {}}],
    });
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::write(path("config"), config.to_string()).unwrap();
    let script = format!("#!/bin/sh\necho \"$@\" >arguments\n{script}\n");
    domicile_test_support::servers::write_program(&path("kubectl"), script.as_bytes());
    let output = Command::new(env!("CARGO_BIN_EXE_domicile"))
        .args("requests w -n n --kubeconfig config --context c".split(' '))
        .current_dir(dir.path())
        .env_clear()
        .env("PATH", dir.path())
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let arguments = std::fs::read_to_string(path("arguments")).unwrap();
    (String::from_utf8(output.stdout).unwrap(), arguments)
}

#[tokio::test]
async fn falls_back_to_a_port_forward() {
    let closed = json!([{"state": "closed", "count": 1}]);
    let counts = json!({"at": "2027-01-01T00:00:00Z", "open": 0, "requests": [], "ended": closed, "targets": []});
    let port = serve(Router::new().route("/counts", get(Json(counts)))).await;
    let (output, arguments) =
        run_requests(&format!("echo 'Forwarding from 127.0.0.1:{port} -> 8008'")).await;
    assert!(output.contains("1 closed"), "{output}");
    assert_eq!(
        arguments,
        "--context=c --kubeconfig=config --namespace n port-forward pod/gateway :8008\n"
    );
}

#[tokio::test]
async fn failed_port_forward_reports_its_cause_and_both_remedies() {
    let (output, _) = run_requests("echo 'error: access is forbidden' >&2; exit 1").await;
    let output = Vec::from_iter(output.split_whitespace()).join(" ");
    for expected in ["access is forbidden", "port 8008", "pods/portforward"] {
        assert!(output.contains(expected), "{output}");
    }
}
