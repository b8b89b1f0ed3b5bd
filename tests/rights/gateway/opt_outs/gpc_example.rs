//! Runs the manual's example website for Global Privacy Control against a gateway.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::gateway::fixture::{GatewayFixture, RunningGateway};
use crate::servers::temp_dir;

const SCRIPT: &str = include_str!("../../../../docs/gpc/website.py");

pub async fn check_example(fixture: &GatewayFixture, gateway: &RunningGateway) {
    fixture.kube.grant("shop", &["create", "lookup"]);
    let credentials = temp_dir();
    std::fs::write(credentials.path().join("ca.crt"), &gateway.ca_pem).unwrap();
    let mut website = Command::new("/usr/bin/python3")
        .args(["-c", SCRIPT])
        .current_dir(credentials.path())
        .env(
            "GATEWAY",
            format!("localhost:{}", gateway.addresses.https.port()),
        )
        .envs([
            ("CREDENTIALS", "."),
            ("PORT", "0"),
            ("TIMEOUT_SECONDS", "60"),
        ])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("python3: install the package python3");
    let mut output = BufReader::new(website.stdout.take().unwrap()).lines();
    let url = output.next_line().await.unwrap().unwrap();
    let get = async |path: &str, headers: &str| {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://"))
            .await
            .unwrap();
        stream
            .write_all(format!("GET {path} HTTP/1.0\r\n{headers}\r\n").as_bytes())
            .await
            .unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).await.unwrap();
        page
    };
    assert!(
        get("/.well-known/gpc.json", "")
            .await
            .ends_with(r#"{"gpc": true}"#)
    );
    let (signal, signed_in) = ("Sec-GPC: 1\r\n", "X-Customer-Id: 4711\r\n");
    for (token, headers, status) in [
        ("shop-token", ["", ""], "Not opted out"),
        ("shop-token", [signal, ""], "honored for this browser"),
        ("expired", ["", signed_in], "Status unavailable"),
        ("expired", [signal, signed_in], "honored for this browser"),
        ("shop-token", ["", signed_in], "Not opted out"),
        (
            "shop-token",
            [signal, signed_in],
            "honored for your account",
        ),
        ("shop-token", ["", signed_in], "honored for your account"),
    ] {
        std::fs::write(credentials.path().join("token"), token).unwrap();
        let page = get("/", &headers.concat()).await;
        assert!(page.contains(status), "{token}, {headers:?}: {page}");
        assert_eq!(page.contains("advertising.js"), status == "Not opted out");
    }
}
