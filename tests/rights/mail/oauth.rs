//! Tests XOAUTH2. Postfix has no such mechanism, so an SMTP server and a token endpoint of the test
//! stand in for Microsoft 365.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, StatusCode};
use axum::{Form, Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::fixture::{MailFixture, PASSWORD, advance_and_count};
use super::request;
use crate::connectors::login_fixture::{secret_source, serve_https, serve_tls};
use crate::gateway::fixture::{CANARY, GatewayFixture};
use crate::log::captured_logs;
use crate::mail_relay::STARTTLS_PORT;
use crate::servers::{TestCa, wait_until};
use crate::with_timeout;

const SECRET: &str = "correct-client-secret";
const WRONG_SECRET: &str = "expired-client-secret";
const TOKEN_PREFIX: &str = "issued-token-";
const SCOPE: &str = "https://relay.test/.default";

#[derive(Default)]
struct Provider {
    is_unavailable: bool,
    lifetime_seconds: u32,
    /// Tokens are numbered from 1.
    issued: u32,
    /// The relay rejects the tokens up to this number.
    revoked: u32,
    /// The mailbox and the token of each accepted email.
    accepted: Vec<(String, u32)>,
}

impl Provider {
    fn issue_token(&mut self, headers: &HeaderMap) -> (StatusCode, Json<Value>) {
        if self.is_unavailable {
            return (StatusCode::SERVICE_UNAVAILABLE, Json(Value::Null));
        }
        let client = decode(&headers["authorization"].to_str().unwrap()["Basic ".len()..]);
        if client != format!("mailer:{SECRET}") {
            let error = json!({"error": "invalid_client", "error_description": client});
            return (StatusCode::UNAUTHORIZED, Json(error));
        }
        self.issued += 1;
        let token = format!("{TOKEN_PREFIX}{}", self.issued);
        let body = json!({"access_token": token, "token_type": "Bearer", "expires_in": self.lifetime_seconds});
        (StatusCode::OK, Json(body))
    }

    /// Returns the mailbox and the token of a valid XOAUTH2 message.
    fn log_in(&self, message: &str) -> Option<(String, u32)> {
        let fields = message.strip_prefix("user=")?.strip_suffix("\x01\x01")?;
        let (mailbox, token) = fields.split_once("\x01auth=Bearer ")?;
        let number = token.strip_prefix(TOKEN_PREFIX)?.parse().ok()?;
        (number > self.revoked).then(|| (mailbox.to_owned(), number))
    }
}

fn decode(base64: &str) -> String {
    String::from_utf8(BASE64_STANDARD.decode(base64).unwrap()).unwrap()
}

async fn serve_smtp(
    stream: TlsStream<TcpStream>,
    provider: Arc<Mutex<Provider>>,
) -> io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    let (mut reply, mut login) = ("220 ready".to_owned(), None);
    loop {
        let stream = lines.get_mut();
        stream.write_all(format!("{reply}\r\n").as_bytes()).await?;
        stream.flush().await?;
        if reply.starts_with("354") {
            while lines.next_line().await?.is_some_and(|line| line != ".") {}
            provider.lock().unwrap().accepted.extend(login.clone());
            reply = "250 queued".to_owned();
            continue;
        }
        let command = lines.next_line().await?.unwrap_or_default();
        reply = match Vec::from_iter(command.split(' '))[..] {
            ["EHLO", _] => "250-relay.test\r\n250 AUTH PLAIN XOAUTH2".to_owned(),
            ["AUTH", _, message] => {
                let message = decode(message);
                login = provider.lock().unwrap().log_in(&message);
                match login {
                    Some(_) => "235 accepted".to_owned(),
                    None => format!("535 5.7.3 rejected: {message:?}"),
                }
            }
            ["MAIL" | "RCPT", ..] if login.is_some() => "250 ok".to_owned(),
            ["DATA"] => "354 continue".to_owned(),
            _ => return Ok(()),
        };
    }
}

/// Starts the servers, and configures the worker for them. Returns their state and the relay's
/// address.
async fn use_provider(
    fixture: &mut MailFixture<'_>,
    ca: &TestCa,
) -> (Arc<Mutex<Provider>>, String) {
    let provider = Arc::new(Mutex::new(Provider {
        lifetime_seconds: 3600,
        ..Provider::default()
    }));
    let state = provider.clone();
    let issue = move |headers: HeaderMap, Form(form): Form<BTreeMap<String, String>>| async move {
        assert_eq!(
            [&form["grant_type"], &form["scope"]],
            ["client_credentials", SCOPE]
        );
        state.lock().unwrap().issue_token(&headers)
    };
    let token_ca = TestCa::new();
    let token_url = serve_https(&token_ca, Router::new().fallback(issue)).await;
    let state = provider.clone();
    let relay = serve_tls(ca, move |stream| serve_smtp(stream, state.clone())).await;
    fixture.configure(&json!({"oauth": {
        "tokenURL": token_url, "clientId": "mailer", "scope": SCOPE,
        "clientSecretFrom": secret_source(), "caFrom": secret_source(),
    }}));
    fixture.write("mail/oauth-ca.crt", &token_ca.pem);
    fixture.write("mail/url", &format!("smtps://{relay}"));
    (provider, relay)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_reused_until_it_is_rejected_or_expires() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let mut fixture = MailFixture::new(&ledger, ledger.workflow()).await;
        let (provider, relay) = use_provider(&mut fixture, &ledger.ca).await;
        fixture.write("mail/client-secret", &format!("{SECRET}\n"));
        let (gateway, _worker) = fixture.start().await;
        let superuser = ledger.superuser().await;
        let send_letter = async || {
            let mut client = gateway.client("forms-token");
            client.submit(None, &request(&json!({}))).await.id();
            let is_sent = async || advance_and_count(&superuser, "state <> 'accepted'").await == 0;
            wait_until("the letter is sent", is_sent).await;
            provider.lock().unwrap().accepted.pop().unwrap()
        };

        assert_eq!(send_letter().await, ("privacy@company.test".to_owned(), 1));
        fixture.write(
            "mail/url",
            &format!("smtps://shared%40company.test@{relay}"),
        );
        assert_eq!(send_letter().await, ("shared@company.test".to_owned(), 1));

        provider.lock().unwrap().revoked = 1;
        provider.lock().unwrap().lifetime_seconds = 0;
        assert_eq!(send_letter().await.1, 2);
        assert_eq!(send_letter().await.1, 3);
        let logs = captured_logs();
        let rejection = logs
            .lines()
            .find(|line| line.contains("with the token of OAuth client mailer"));
        assert!(rejection.unwrap().contains("reply code 535"), "{logs}");
        for private in [SECRET, TOKEN_PREFIX, CANARY, "@company.test"] {
            assert!(!logs.contains(private), "{private}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_oauth_settings_keep_the_letter_queued() {
    with_timeout(async {
        let ledger = GatewayFixture::new().await;
        let mut fixture = MailFixture::new(&ledger, ledger.workflow()).await;
        let (provider, relay) = use_provider(&mut fixture, &ledger.ca).await;
        let gateway = ledger.start_gateway(&[]).await;
        let superuser = ledger.superuser().await;
        let mut client = gateway.client("forms-token");
        client.submit(None, &request(&json!({}))).await.id();
        // Each case gets a new worker, which has not backed off yet.
        let assert_logs = async |fixture: &MailFixture<'_>, log: &str| {
            let _worker = fixture.start_worker(0);
            let is_logged = async || {
                advance_and_count(&superuser, "state = 'queued' AND failure = 'relay'").await == 1
                    && captured_logs().contains(log)
            };
            wait_until(log, is_logged).await;
        };

        assert_logs(&fixture, "failed to read spec.mail.oauth.clientSecretFrom").await;
        fixture.write("mail/client-secret", WRONG_SECRET);
        assert_logs(&fixture, "as OAuth client mailer: invalid_client").await;
        provider.lock().unwrap().is_unavailable = true;
        fixture.write("mail/client-secret", SECRET);
        assert_logs(&fixture, "is unavailable (HTTP status 503)").await;
        fixture.set_url("smtp", PASSWORD, STARTTLS_PORT);
        assert_logs(&fixture, "spec.mail.urlFrom has a password").await;
        let postfix = format!("smtp://{}:{STARTTLS_PORT}", fixture.relay.address);
        fixture.write("mail/url", &postfix);
        provider.lock().unwrap().is_unavailable = false;
        assert_logs(&fixture, "does not offer XOAUTH2").await;
        fixture.write("mail/url", &format!("smtps://user:{PASSWORD}@{relay}"));
        fixture.configure(&json!({"oauth": null}));
        assert_logs(&fixture, "if the relay requires OAuth): reply code 535").await;

        let logs = captured_logs();
        for private in [SECRET, WRONG_SECRET, TOKEN_PREFIX, "relay/password", CANARY] {
            assert!(!logs.contains(private), "{private}");
        }
    })
    .await;
}
