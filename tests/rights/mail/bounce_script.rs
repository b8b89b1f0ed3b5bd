//! Runs the manual's script that reports a bounce message to a gateway.

use tokio::process::Command;

use crate::gateway::fixture::RunningGateway;
use crate::servers::temp_dir;

const MANUAL: &str = include_str!("../../../docs/requests/email.md");
const EXAMPLE_ADDRESS: &str = "consumers-gateway.records.svc:8443";

/// Passes the script a delivery status notification (RFC 3464) with this action for the final
/// response to a request, and returns the script's exit status.
pub async fn run(gateway: &RunningGateway, token: &str, request: &str, action: &str) -> i32 {
    let script = MANUAL
        .split("```")
        .find_map(|block| block.strip_prefix("sh\n#!/bin/sh"))
        .unwrap();
    assert!(script.contains(EXAMPLE_ADDRESS));
    let address = format!("localhost:{}", gateway.addresses.https.port());
    let script = script
        .replace(EXAMPLE_ADDRESS, &address)
        .replace("/etc/domicile/", "");
    let message = format!(
        "Message-Id: <20260101.4F1A2@relay.test>\r\n\
         Content-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n\
         --b\r\nContent-Type: message/delivery-status\r\n\r\nAction: {action}\r\n\r\n\
         --b\r\nContent-Type: text/rfc822-headers\r\n\r\nMessage-ID:\r\n <{request}.answer@company.test>\r\n--b--\r\n"
    );
    let dir = temp_dir();
    for (name, content) in [
        ("token", token),
        ("ca.crt", &gateway.ca_pem),
        ("message", &message),
    ] {
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    let output = Command::new("/bin/sh")
        .args(["-c", &script])
        .current_dir(dir.path())
        .env_clear()
        .stdin(std::fs::File::open(dir.path().join("message")).unwrap())
        .output();
    output.await.unwrap().status.code().unwrap()
}
