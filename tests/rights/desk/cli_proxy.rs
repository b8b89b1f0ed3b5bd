//! Tests a running desk: `kubectl domicile desk`, from the link that it prints to a page, and the
//! health check of a load balancer. Also tests the plugin's download from a gateway.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use domicile::api::names::rights::{Role, role};
use domicile::desk::{server, settings};
use domicile::shared::postgres::tls_client_config;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::gateway::exports::run_export;
use crate::gateway::fixture::{GatewayFixture, WORKFLOW};
use crate::gateway_client::GatewayClient;
use crate::servers::{domicile_binary, wait_until};
use crate::with_timeout;

/// Starts the workflow's desk as the operator would, and returns its HTTPS port.
async fn start_desk(fixture: &GatewayFixture) -> u16 {
    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        args: settings::Args,
    }
    let dir = fixture.dir.path();
    let names = ["localhost", "consumers-desk.records.svc"];
    fixture
        .ca
        .write_tls_secret_for(&dir.join("serving"), &names);
    let desk_role = role(WORKFLOW, Role::Desk);
    fixture
        .ca
        .write_tls_secret(&dir.join("desk-tls"), &desk_role);
    std::fs::create_dir(dir.join("desk")).unwrap();
    std::fs::write(dir.join("desk/desk.json"), "{}").unwrap();
    let flag = |name: &str, path: &str| format!("--{name}={}", dir.join(path).display());
    let argv = [
        "desk".to_owned(),
        flag("config", "workflow.json"),
        flag("desk", "desk"),
        flag("tls", "desk-tls"),
        flag("serving", "serving"),
        "--https=127.0.0.1:0".to_owned(),
        "--http=127.0.0.1:0".to_owned(),
        "--leave-seconds=0".to_owned(),
    ];
    let args = <Cli as clap::Parser>::parse_from(argv).args;
    let (tx, rx) = tokio::sync::oneshot::channel();
    let (client, stop) = (fixture.kube.client(), CancellationToken::new());
    tokio::spawn(server::run_with(args, client, stop, move |addresses| {
        let _ = tx.send(addresses);
    }));
    rx.await.expect("the desk listens").https.port()
}

/// Serves the Kubernetes API requests that the command makes. The state is the CA certificate, in
/// PEM format.
async fn handle_api_request(State(ca_pem): State<String>, request: Request) -> Response {
    let body = match request.uri().path() {
        "/apis/domicile.dev/v1alpha1/namespaces/records/rightsworkflows/consumers" => json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": {"name": "consumers", "namespace": "records"},
            "spec": {
                "ledgerRef": {"name": "a"}, "residencyPolicyRef": {"name": "a"}, "regimes": ["eu-gdpr"],
                "identifiers": ["id"], "targets": [], "workers": {"pools": []}, "desk": {},
            },
        }),
        "/api/v1/namespaces/records/configmaps/consumers-gateway-ca" => {
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {}, "data": {"ca.crt": ca_pem}})
        }
        "/api/v1/namespaces/records/serviceaccounts/front-desk/token" => json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {},
            "spec": {"audiences": ["domicile.dev/records/consumers"]},
            "status": {"token": "forms-token", "expirationTimestamp": "2100-01-01T00:00:00Z"},
        }),
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    axum::Json(body).into_response()
}

/// Starts a fake API server and writes a kubeconfig for it. Also writes a fake `kubectl` that
/// reports a port-forward on `port`.
async fn set_up_fake_cluster(dir: &Path, ca_pem: String, port: u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let app = Router::new()
        .fallback(handle_api_request)
        .with_state(ca_pem);
    tokio::spawn(async move { axum::serve(listener, app).await });
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": server}}], "users": [{"name": "u", "user": {}}],
    });
    std::fs::write(dir.join("kubeconfig"), config.to_string()).unwrap();
    let kubectl =
        format!("#!/bin/sh\necho 'Forwarding from 127.0.0.1:{port} -> 8443'\nexec sleep 600\n");
    domicile_test_support::servers::write_program(&dir.join("kubectl"), kubectl.as_bytes());
}

/// A load balancer has no credentials, and does not send the desk's host name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_ports_serve_only_readiness_to_load_balancers() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let desk = SocketAddr::from(([127, 0, 0, 1], start_desk(&fixture).await));
        for (address, rejected) in [(desk, 421), (gateway.addresses.https, 404)] {
            let connect = || GatewayClient::new(address, &fixture.ca.pem, None, None);
            wait_until("the health check passes", async || {
                connect().get("/readyz").await.status == 200
            })
            .await;
            for path in ["/", "/metrics", "/counts"] {
                assert_eq!(connect().get(path).await.status, rejected, "{path}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_link_opens_the_desk() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let correction = json!({"kind": "correction", "identifiers": {"customerId": "c-1", "email": "a@mail.example"}});
        let submitted = gateway.client("forms-token").submit(None, &correction).await;
        assert_eq!(submitted.status, 201, "{submitted:?}");
        let port = start_desk(&fixture).await;
        let dir = fixture.dir.path();
        set_up_fake_cluster(dir, fixture.ca.pem.clone(), port).await;

        let mut command = Command::new(domicile_binary())
            .args(["desk", "consumers", "--namespace=records"])
            .env("KUBECONFIG", dir.join("kubeconfig"))
            .env("PATH", format!("{}:/usr/bin:/bin", dir.display()))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(command.stdout.take().unwrap()).lines();
        let banner = lines.next_line().await.unwrap().unwrap();
        assert_eq!(banner, "Serving the desk of workflow consumers as ServiceAccount front-desk. Press Ctrl+C to stop. Open this link:");
        let link = lines.next_line().await.unwrap().unwrap().trim().to_owned();

        let tls = tls_client_config(Some(fixture.ca.pem.as_bytes()), None).unwrap();
        let browser = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .build()
            .unwrap();
        let (base_url, _) = link.split_once("/open/").unwrap();
        let unauthenticated = browser.get(base_url).send().await.unwrap();
        assert_eq!(unauthenticated.status(), 403);
        let opened = browser.get(&link).send().await.unwrap();
        assert_eq!((opened.status().as_u16(), &opened.headers()["location"]), (303, &"/".parse().unwrap()));
        let cookie = opened.headers()["set-cookie"].to_str().unwrap();
        let cookie = cookie.split(';').next().unwrap().to_owned();
        let id = submitted.id();
        wait_until("the list shows the submitted request", async || {
            let page = browser.get(base_url).header("cookie", &cookie).send().await.unwrap();
            assert!(page.headers().contains_key("content-security-policy"));
            page.status() == 200 && page.text().await.unwrap().contains(&id)
        })
        .await;
        let unknown_path = browser.get(format!("{base_url}/nowhere")).header("cookie", &cookie);
        assert_eq!(unknown_path.send().await.unwrap().status(), 404);

        // On SIGTERM, the command stops its child process and exits successfully.
        let pid = i32::try_from(command.id().unwrap()).unwrap();
        kill(Pid::from_raw(pid), Signal::SIGTERM).unwrap();
        assert!(command.wait().await.unwrap().success());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugin_closes_a_request_only_after_it_has_saved_the_export() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let dir = fixture.dir.path();
        let names = ["localhost", "consumers-gateway.records.svc"];
        fixture
            .ca
            .write_tls_secret_for(&dir.join("serving"), &names);
        fixture.kube.grant("forms", &["fetch"]);
        let gateway = fixture.start_gateway(&[]).await;
        set_up_fake_cluster(dir, fixture.ca.pem.clone(), gateway.addresses.https.port()).await;
        let (worker, mut client) = (fixture.worker(), gateway.client("forms-token"));
        worker
            .publish_targets(1, &fixture.workflow().targets)
            .await
            .unwrap();
        let access = json!({"kind": "access", "identifiers": {"customerId": "c-1"}});
        let id = client.submit(None, &access).await.id();
        run_export(&fixture, &worker, b"photo").await;

        let file = dir.join("export.zip");
        // The first run receives the whole export, but cannot write it, as on a full disk.
        for (size_limit, state) in [("0", "ready"), ("unlimited", "closed")] {
            let output = Command::new("sh")
                .args([
                    "-c",
                    r#"trap '' XFSZ; ulimit -f "$0"; exec /proc/self/fd/0 "$@""#,
                    size_limit,
                ])
                // The binary's own descriptor is closed when the shell starts.
                .stdin(std::fs::File::open(domicile_binary()).unwrap())
                .args([
                    "requests",
                    "consumers",
                    &id,
                    "--namespace=records",
                    "--as-account=front-desk",
                    "--save",
                ])
                .arg(&file)
                .env("KUBECONFIG", dir.join("kubeconfig"))
                .env("PATH", format!("{}:/usr/bin:/bin", dir.display()))
                .output()
                .await
                .unwrap();
            let write_failed = String::from_utf8_lossy(&output.stderr).contains("failed to write");
            assert_eq!(write_failed, state == "ready", "{output:?}");
            assert_eq!(output.status.success(), state == "closed", "{output:?}");
            let request = client.get(&format!("/v1/requests/{id}")).await;
            assert_eq!(request.body["state"], state);
        }
        zip::ZipArchive::new(std::fs::File::open(file).unwrap()).unwrap();
    })
    .await;
}
