//! Submits emails to an SMTP relay, always over TLS with a verified certificate.
//!
//! The commands are sent one by one, because only the command that fails distinguishes a bad
//! recipient from bad settings. The text of a reply never leaves this module: it can quote the
//! recipient.
//!
//! - `login`: authentication with a password or an OAuth token
//! - `headers`: the headers that instruct the relay

mod headers;
mod login;

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use domicile_api::secrets::files;
use domicile_requests::notices::NoticeFailure;
use domicile_requests::workflow_file;
use domicile_shared::files::read_bounded;
use domicile_shared::root_cas::extended_bundle;
use lettre::Message;
use lettre::message::Mailbox;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::client::{
    AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters,
};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::response::Response;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use self::headers::RelayHeaders;
use self::login::Login;

/// Includes the request for a token, the TLS handshake and authentication.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const SEND_TIMEOUT: Duration = Duration::from_secs(40);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The reason why one email was not sent.
#[derive(Clone, Copy, Debug)]
pub struct SendError {
    pub failure: NoticeFailure,
    pub reply_code: Option<u16>,
}

impl From<NoticeFailure> for SendError {
    fn from(failure: NoticeFailure) -> Self {
        Self {
            failure,
            reply_code: None,
        }
    }
}

pub struct Relay {
    url: Url,
    tls: TlsParameters,
    client_id: ClientId,
    login: Option<Login>,
    headers: RelayHeaders,
    connection: Option<AsyncSmtpConnection>,
}

impl Relay {
    /// Reads the Secrets that `mail` references from `dir`, without connecting.
    pub fn load(dir: &Path, mail: &workflow_file::Mail) -> anyhow::Result<Self> {
        let sender = mail.from.parse::<Mailbox>();
        let sender = sender
            .context("spec.mail.from is not an email address")?
            .email;
        let url = parse_url(&read_secret(dir, files::URL, "urlFrom")?).context(
            "the Secret in spec.mail.urlFrom must hold smtp://USER:PASSWORD@HOST:PORT or smtps://USER:PASSWORD@HOST:PORT, with special \
             characters percent-encoded, and without a path or query",
        )?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let mut tls = TlsParameters::builder(host.to_owned());
        let invalid_ca = "failed to load the PEM certificates in spec.mail.caFrom";
        let ca = read_bounded(&dir.join(files::CA), MAX_FILE_BYTES).context(invalid_ca)?;
        if let Some(pem) = ca.or_else(extended_bundle) {
            let roots = Certificate::from_pem(&pem).context(invalid_ca)?;
            tls = tls
                .certificate_store(CertificateStore::None)
                .add_root_certificate(roots);
        }
        Ok(Self {
            login: Login::load(dir, &url, mail.oauth.as_ref(), &sender)?,
            headers: RelayHeaders::new(mail, host)?,
            url,
            tls: tls.build().context(invalid_ca)?,
            client_id: ClientId::Domain(sender.domain().to_owned()),
            connection: None,
        })
    }

    /// Sends an email, and connects first if necessary. The outer error is a failure to connect.
    pub async fn send(&mut self, message: &Message) -> anyhow::Result<Result<(), SendError>> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Box::pin(self.connect()).await?,
        };
        let message = self.headers.add_to(message.clone());
        let result = timeout(
            SEND_TIMEOUT,
            submit(self.connection.insert(connection), &message),
        )
        .await;
        let result = result.unwrap_or_else(|_| Err(NoticeFailure::Relay.into()));
        if result.is_err() {
            self.disconnect().await;
        }
        Ok(result)
    }

    pub async fn disconnect(&mut self) {
        if let Some(mut connection) = self.connection.take() {
            let _ = timeout(QUIT_TIMEOUT, connection.abort()).await;
        }
    }

    async fn connect(&self) -> anyhow::Result<AsyncSmtpConnection> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let mut login = None;
        if let Some(method) = &self.login {
            let credentials = timeout_at(deadline, method.credentials()).await.map_err(|_| {
                anyhow!("timed out after {CONNECT_TIMEOUT:?} waiting for a token; check spec.mail.oauth.tokenURL")
            })??;
            login = Some((method, credentials));
        }
        let connect = async {
            let mut connection = self.connect_tls().await.context(
                "failed to open a TLS connection to the SMTP relay (check spec.mail.urlFrom and spec.mail.caFrom)",
            )?;
            if let Some((method, credentials)) = &login {
                method.authenticate(&mut connection, credentials).await?;
            }
            Ok(connection)
        };
        timeout_at(deadline, connect).await.map_err(|_| {
            anyhow!("timed out after {CONNECT_TIMEOUT:?} connecting to the SMTP relay; check the scheme and port in spec.mail.urlFrom")
        })?
    }

    async fn connect_tls(&self) -> anyhow::Result<AsyncSmtpConnection> {
        let (host, tls, id) = (self.tls.domain(), self.tls.clone(), &self.client_id);
        if self.url.scheme() == "smtps" {
            let address = (host, self.url.port().unwrap_or(465));
            let connection =
                AsyncSmtpConnection::connect_tokio1(address, None, id, Some(tls), None);
            return connection.await.map_err(|error| redact(&error));
        }
        let stream = TcpStream::connect((host, self.url.port().unwrap_or(587))).await?;
        // The message and its terminator are separate writes, which Nagle's algorithm would delay.
        stream.set_nodelay(true)?;
        let connection = AsyncSmtpConnection::connect_with_transport(Box::new(stream), id).await;
        let mut connection = connection.map_err(|error| redact(&error))?;
        connection
            .starttls(tls, id)
            .await
            .map_err(|error| redact(&error))?;
        Ok(connection)
    }
}

/// Reads the file into which the Secret in `field` of `spec.mail` is mounted.
fn read_secret(dir: &Path, file: &str, field: &str) -> anyhow::Result<String> {
    let bytes = read_bounded(&dir.join(file), MAX_FILE_BYTES).ok().flatten();
    let bytes = bytes.with_context(|| {
        format!("failed to read spec.mail.{field}; check that the Secret has this key")
    })?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn parse_url(text: &str) -> Option<Url> {
    Url::parse(text.trim()).ok().filter(|url| {
        ["smtp", "smtps"].contains(&url.scheme())
            && url.has_host()
            && url.path().len() <= 1
            && url.query().or(url.fragment()).is_none()
    })
}

/// Describes an error without the text that the relay sent.
fn redact(error: &SmtpError) -> anyhow::Error {
    match error.status() {
        Some(code) => anyhow!("reply code {code}"),
        None if error.is_response() => anyhow!("the reply is incomplete or invalid"),
        None => anyhow!("{}", anyhow::Chain::new(error).next_back().unwrap_or(error)),
    }
}

async fn submit(connection: &mut AsyncSmtpConnection, message: &Message) -> Result<(), SendError> {
    let sender = Mail::new(message.envelope().from().cloned(), Vec::new());
    expect_reply(connection.command(sender).await, 2)?;
    for address in message.envelope().to() {
        let reply = connection
            .command(Rcpt::new(address.clone(), Vec::new()))
            .await;
        let text = reply
            .as_ref()
            .err()
            .and_then(|e| e.source())
            .map(ToString::to_string);
        expect_reply(reply, 2).map_err(|error| match error.reply_code {
            Some(code) if is_bounce(code, &text.unwrap_or_default()) => SendError {
                failure: NoticeFailure::Bounced,
                ..error
            },
            _ => error,
        })?;
    }
    expect_reply(connection.command(Data).await, 3)?;
    expect_reply(connection.message(&message.formatted()).await, 2)
}

/// Fails unless the first digit of the reply code is `class`.
fn expect_reply(reply: Result<Response, SmtpError>, class: u16) -> Result<(), SendError> {
    let reply_code = reply
        .map_or_else(|e| e.status(), |r| Some(r.code()))
        .map(u16::from);
    let failure = match reply_code {
        Some(code) if code / 100 == class => return Ok(()),
        Some(400..500) => NoticeFailure::Deferred,
        _ => NoticeFailure::Relay,
    };
    Err(SendError {
        failure,
        reply_code,
    })
}

/// Returns whether a reply to `RCPT TO` permanently rejects the recipient. Relays also postpone
/// their objections to the sender and the client until that command.
fn is_bounce(code: u16, text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut words = text
        .split_whitespace()
        .filter(|word| !word.contains('@'))
        .peekable();
    // The enhanced status codes of RFC 3463.
    let blames_recipient = match words.peek().copied().unwrap_or_default() {
        "5.1.1" | "5.1.2" | "5.1.3" | "5.1.6" | "5.1.10" => true,
        "5.1.7" | "5.1.8" => false,
        status if status.starts_with("5.7.") => false,
        _ => !words.any(|word| {
            ["sender", "relay", "auth", "helo"]
                .iter()
                .any(|w| word.starts_with(w))
        }),
    };
    code >= 500 && code != 530 && blames_recipient
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rejected_recipient_is_a_bounce() {
        for (code, text, expected) in [
            (550, "5.1.1 User unknown in relay recipient table", true),
            (550, "sender@example.org does not exist", true),
            (552, "5.2.2 Mailbox full", true),
            (450, "4.1.1 Try again later", false),
            (554, "5.7.1 Access denied", false),
            (550, "5.1.0 Sender address rejected", false),
            (550, "relay not permitted", false),
            (530, "Log in first", false),
        ] {
            assert_eq!(is_bounce(code, text), expected, "{text}");
        }
    }

    #[test]
    fn url_has_no_options() {
        assert!(parse_url("smtps://user:p%2Fw@mail.example\n").is_some());
        for url in [
            "smtp://mail.example?tls=none",
            "https://mail.example",
            "smtp://user:12/34@mail.example",
            "smtp:",
        ] {
            assert_eq!(parse_url(url), None, "{url}");
        }
    }
}
