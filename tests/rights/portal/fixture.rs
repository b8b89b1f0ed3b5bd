//! A portal process in front of a gateway, a worker that sends mail through Postfix, and a desk.

use std::collections::HashMap;
use std::io::{Cursor, Read as _};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use domicile::api::names::rights::{Role, role};
use domicile::desk::pages;
use domicile::desk::state::Desk;
use domicile::ledger::encryption::Keyring;
use domicile::requests::export_format::{CHUNK_BYTES, FrameTag, write_frame};
use domicile::requests::workflow_file::Workflow;
use domicile::shared::postgres::tls_client_config;
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use tokio_util::sync::DropGuard;

use crate::claiming::Claiming as _;
use crate::desk::fixture::{FixedAuthenticator, PageResponse, send, team_lead};
use crate::gateway::fixture::{GatewayFixture, RunningGateway, WORKFLOW};
use crate::gateway_client::{GatewayClient, plain_http_get};
use crate::mail::fixture::MailFixture;
use crate::servers::{WAIT_TIMEOUT, domicile_binary, wait_until};

pub const OTHER_METHODS: &str = "Call 1-800-555-0100.";
const PORTAL_ACCOUNT: &str = "system:serviceaccount:records:consumers-rights-portal";
const HTTPS_PORT: u16 = 12443;
const PROBE_PORT: u16 = 12009;

pub struct PortalFixture<'a> {
    pub ledger: &'a GatewayFixture,
    pub mail: MailFixture<'a>,
    pub gateway: RunningGateway,
    pub worker: Option<DropGuard>,
    pub desk: Arc<Desk>,
    pub url: String,
    pub process: Child,
    pub inbox: Inbox,
    pub http: reqwest::Client,
}

/// Returns a workflow whose only target needs only an email address.
pub fn workflow(ledger: &GatewayFixture) -> Workflow {
    let mut workflow = ledger.workflow();
    let system = json!({"type": "PostgreSQL", "erase": [{"table": "customer", "where": {"email": "email"}}]});
    workflow.targets.truncate(1);
    workflow.targets[0].system = serde_json::from_value(system).unwrap();
    workflow.targets[0].settle_seconds = 0;
    workflow.has_desk = true;
    workflow
}

impl<'a> PortalFixture<'a> {
    pub async fn start(
        ledger: &'a GatewayFixture,
        workflow: Workflow,
        codes_per_hour: u32,
    ) -> Self {
        let mut mail = MailFixture::new(ledger, workflow).await;
        let address = mail.relay.address;
        let url = format!("https://{address}:{HTTPS_PORT}");
        mail.workflow.portal =
            serde_json::from_value(json!({"url": url, "codesPerHour": codes_per_hour})).unwrap();
        mail.configure(&json!({}));
        ledger
            .worker()
            .publish_targets(1, &mail.workflow.targets)
            .await
            .unwrap();
        // The portal's own account needs no RBAC rule.
        ledger.kube.grant(PORTAL_ACCOUNT, &[]);
        ledger.kube.grant("website", &["portal", "lookup"]);
        ledger.kube.grant(
            "lead",
            &["create", "get", "list", "update", "fetch", "hold"],
        );
        let (gateway, worker) = mail.start().await;

        let config = json!({
            "namespace": "records", "workflow": WORKFLOW, "url": url, "regimes": mail.workflow.regimes, "otherMethods": OTHER_METHODS,
            "gatewayUrl": format!("https://localhost:{}", gateway.addresses.https.port()), "trustedProxies": ["127.0.0.0/8"],
        });
        mail.write("portal/portal.json", &config.to_string());
        mail.write("portal/ca.crt", &ledger.ca.pem);
        mail.write("portal/token", &format!("{PORTAL_ACCOUNT}-token"));
        let german = include_str!("../../../src/portal/texts.en.yaml")
            .replace("English", "Deutsch")
            .replace("Your privacy choices", "Ihre Rechte");
        mail.write(
            "texts/texts.de",
            &format!("{german}other-methods: Rufen Sie uns an.\n"),
        );
        mail.write("texts/logo.svg", r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 8 8"><circle cx="4" cy="4" r="3" fill="none" stroke="#17568f" stroke-width="2"/></svg>"##);
        ledger
            .ca
            .write_tls_secret_for(&ledger.path("portal"), &[&address.to_string()]);
        let process = Command::new(domicile_binary())
            .current_dir(ledger.dir.path())
            .args([
                "portal",
                "--config=portal",
                "--serving=portal",
                "--texts=texts",
            ])
            .args([
                format!("--https={address}:{HTTPS_PORT}"),
                format!("--http={address}:{PROBE_PORT}"),
            ])
            .env("MALLOC_ARENA_MAX", "1")
            .stdout(std::fs::File::create(ledger.path("portal.out")).unwrap())
            .stderr(std::fs::File::create(ledger.path("portal.err")).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let is_ready = async || {
            plain_http_get((address, PROBE_PORT).into(), "/readyz")
                .await
                .0
                == 200
        };
        wait_until("the portal is ready", is_ready).await;

        ledger
            .ca
            .write_tls_secret(&ledger.path("desk"), &role(WORKFLOW, Role::Desk));
        let user = Arc::new(FixedAuthenticator(team_lead("reviewer")));
        let desk = Desk::new(
            &mail.workflow,
            &ledger.path("desk"),
            &ledger.keys_dir(),
            user,
        )
        .unwrap();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(
                tls_client_config(Some(ledger.ca.pem.as_bytes()), None).unwrap(),
            )
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy();
        Self {
            inbox: Inbox::new(&mail),
            http: http.build().unwrap(),
            desk: Arc::new(desk),
            worker: Some(worker),
            ledger,
            mail,
            gateway,
            url,
            process,
        }
    }

    /// Returns a visitor with an IP address of their own.
    pub fn visitor(&self) -> PortalClient {
        PortalClient {
            http: self.http.clone(),
            url: self.url.clone(),
            address: Ipv4Addr::from_bits(0x0a00_0000 | rand::random::<u32>() >> 8),
            cookie: String::new(),
            tab: (String::new(), None),
        }
    }

    pub fn staff(&self) -> GatewayClient {
        self.gateway.client("lead-token")
    }

    /// Returns the portal's log and metrics.
    pub async fn portal_output(&self) -> String {
        let logs = ["portal.out", "portal.err"]
            .map(|name| std::fs::read_to_string(self.ledger.path(name)).unwrap());
        logs.concat()
            + &plain_http_get((self.mail.relay.address, PROBE_PORT).into(), "/metrics")
                .await
                .1
    }

    pub async fn act(&self, id: &str, action: &str) -> u16 {
        self.staff()
            .post(&format!("/v1/requests/{id}/{action}"), &json!({}))
            .await
            .status
    }

    pub async fn view(&self, id: &str) -> Value {
        self.staff().get(&format!("/v1/requests/{id}")).await.body
    }

    pub async fn sql(&self, sql: &str) {
        self.ledger
            .superuser()
            .await
            .batch_execute(sql)
            .await
            .unwrap();
    }

    /// Gets a page of the desk, or posts a form to it.
    pub async fn desk_page(&self, path: &str, form: Option<&str>) -> PageResponse {
        let request = match form {
            None => Request::get(path).body(Body::empty()),
            Some(form) => Request::post(path)
                .header("content-type", "application/x-www-form-urlencoded")
                .body(form.to_owned().into()),
        };
        send(pages::router(self.desk.clone()), request.unwrap()).await
    }

    /// Acts as the worker that exports the next access request.
    pub async fn export(&self, frames: impl IntoIterator<Item = (FrameTag, Vec<u8>)>) {
        let (worker, target) = (self.ledger.worker(), &self.mail.workflow.targets[0]);
        let claimed = worker
            .claim_export(&target.name, "here", "w", Duration::from_secs(600))
            .await;
        let step = claimed.unwrap().unwrap();
        let keyring = Keyring::load(&self.ledger.keys_dir()).unwrap();
        let key = keyring
            .chunk_key(step.step.request, step.key_epoch, &step.wrapped_key)
            .unwrap();
        let (mut stream, mut count) = (Vec::new(), 0);
        let mut frames = frames.into_iter().peekable();
        while let Some((tag, content)) = frames.next() {
            write_frame(&mut stream, tag, &content);
            while stream.len() >= CHUNK_BYTES || frames.peek().is_none() && !stream.is_empty() {
                let rest = stream.split_off(stream.len().min(CHUNK_BYTES));
                let ciphertext = key
                    .encrypt(
                        step.step.queue,
                        count,
                        &std::mem::replace(&mut stream, rest),
                    )
                    .unwrap();
                worker
                    .store_chunk(step.step, step.lease, count, &ciphertext)
                    .await
                    .unwrap();
                count += 1;
            }
        }
        let (evidence, rules) = (
            serde_json::from_value(json!({"found": true})).unwrap(),
            target.rules_digest(),
        );
        assert_eq!(
            worker
                .complete_export(step.step, step.lease, count, &evidence, &rules)
                .await,
            Ok(true)
        );
    }

    /// Submits an access request through the API, and exports `frames` for it.
    pub async fn ready_request(
        &self,
        email: &str,
        frames: impl IntoIterator<Item = (FrameTag, Vec<u8>)>,
    ) -> String {
        let body =
            json!({"kind": "access", "regimes": ["eu-gdpr"], "identifiers": {"email": email}});
        let id = self.staff().submit(None, &body).await.id();
        self.export(frames).await;
        id
    }

    /// Releases an export, and waits until its letter counts as sent.
    pub async fn release(&self, id: &str) {
        assert_eq!(self.act(id, "release").await, 200);
        wait_until("the link is sent", async || {
            self.view(id).await["releasedAt"].is_string()
        })
        .await;
    }

    /// Returns a visitor with a session for an export, or else for submitting requests.
    pub async fn verified_visitor(&self, email: &str, export: Option<&str>) -> PortalClient {
        let mut visitor = self.visitor();
        let path = export.map_or("/".to_owned(), |id| format!("/?export={id}"));
        assert_eq!(visitor.post(&path, &[("email", email)]).await.0, 303);
        assert_eq!(
            visitor
                .post("/code", &[("code", &self.inbox.code(email).await)])
                .await
                .0,
            303
        );
        visitor
    }
}

/// A data subject's row, a row of another person, and a file of each.
pub fn sample_frames(email: &str) -> Vec<(FrameTag, Vec<u8>)> {
    let record = |value: Value| (FrameTag::Record, value.to_string().into_bytes());
    let text = |tag, text: &str| (tag, text.as_bytes().to_vec());
    vec![
        text(FrameTag::Collection, "public.customer"),
        record(json!({"id": 4711, "email": email, "city": "Sacramento"})),
        text(FrameTag::Collection, "public.gift"),
        record(json!({"id": 1, "item": "Teapot", "note": "Bought for myself"})),
        record(json!({"id": 2, "item": "Scarf", "note": "From neighbor@mail.test"})),
        text(FrameTag::File, "invoice.txt"),
        text(FrameTag::Bytes, "Invoice for one teapot"),
        text(FrameTag::File, "neighbor.html"),
        text(FrameTag::Bytes, "<script>neighbor</script>"),
    ]
}

/// Returns the names and contents of a ZIP archive's files as one text.
pub fn unzip(bytes: &[u8]) -> String {
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes)).unwrap();
    let mut text = String::new();
    for index in 0..archive.len() {
        let mut file = archive.by_index(index).unwrap();
        text.push_str(file.name());
        file.read_to_string(&mut text).unwrap();
    }
    text
}

/// A browser without scripts, behind a trusted proxy.
#[derive(Clone)]
pub struct PortalClient {
    http: reqwest::Client,
    url: String,
    address: Ipv4Addr,
    pub cookie: String,
    /// The address and the export that the forms of the visitor's tab repeat.
    tab: (String, Option<String>),
}

impl PortalClient {
    pub async fn send(&mut self, path: &str, fields: &[(&str, &str)]) -> reqwest::Response {
        let export = self.tab.1.as_ref().filter(|_| !path.contains('?'));
        let path = export.map_or(path.to_owned(), |id| format!("{path}?export={id}"));
        let body = url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .append_pair("email", &self.tab.0)
            .finish();
        let request = self
            .http
            .post(format!("{}{path}", self.url))
            .header("content-type", "application/x-www-form-urlencoded")
            .header("origin", &self.url)
            .header("x-forwarded-for", self.address.to_string())
            .header("cookie", &self.cookie);
        let response = request.body(body).send().await.unwrap();
        if let Some(cookie) = response.headers().get("set-cookie") {
            let email = fields
                .iter()
                .find(|(name, _)| *name == "email")
                .map_or("", |(_, value)| value);
            self.tab = (
                email.to_owned(),
                path.strip_prefix("/?export=").map(str::to_owned),
            );
            cookie
                .to_str()
                .unwrap()
                .split(';')
                .next()
                .unwrap()
                .clone_into(&mut self.cookie);
        }
        response
    }

    /// Submits a form, and follows only the redirect to a confirmation.
    pub async fn post(&mut self, path: &str, fields: &[(&str, &str)]) -> (u16, String) {
        let mut response = self.send(path, fields).await;
        if let Some(location) = response.headers().get("location")
            && location.as_bytes().starts_with(b"/submitted/")
        {
            let url = format!("{}{}", self.url, location.to_str().unwrap());
            response = self.http.get(url).send().await.unwrap();
        }
        (response.status().as_u16(), response.text().await.unwrap())
    }

    pub async fn download(&mut self) -> Result<String, u16> {
        let response = self.send("/download", &[]).await;
        match response.status().as_u16() {
            200 => Ok(unzip(&response.bytes().await.unwrap())),
            status => Err(status),
        }
    }
}

/// Returns the text between `start` and the next `end`.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text
        .split_once(start)
        .unwrap_or_else(|| panic!("no {start} in {text}"));
    rest.split(end).next().unwrap()
}

pub fn reference(page: &str) -> String {
    between(page, "class=\"reference\" dir=\"ltr\">", "<").to_owned()
}

/// The unread messages in the relay's sink, by recipient.
pub struct Inbox {
    path: std::path::PathBuf,
    state: Mutex<InboxState>,
}

#[derive(Default)]
struct InboxState {
    dump: Option<std::fs::File>,
    /// The text of a message that the sink is still writing.
    partial: String,
    unread: HashMap<String, Vec<String>>,
}

impl Inbox {
    fn new(mail: &MailFixture<'_>) -> Self {
        Self {
            path: mail.relay.dump_path(),
            state: Mutex::default(),
        }
    }

    /// Removes and returns the latest message to `recipient` that contains `text`.
    pub fn take(&self, recipient: &str, text: &str) -> Option<String> {
        let state = &mut *self.state.lock().unwrap();
        if state.dump.is_none() {
            state.dump = std::fs::File::open(&self.path).ok();
        }
        state
            .dump
            .as_mut()?
            .read_to_string(&mut state.partial)
            .unwrap();
        if state.partial.ends_with("\n\n") {
            for message in std::mem::take(&mut state.partial)
                .split("X-Client-Addr: ")
                .skip(1)
            {
                let unread = state
                    .unread
                    .entry(between(message, "X-Rcpt-Args: <", ">").to_owned());
                unread.or_default().push(message.replace("=\n", ""));
            }
        }
        let unread = state.unread.get_mut(recipient)?;
        Some(unread.remove(unread.iter().rposition(|message| message.contains(text))?))
    }

    pub async fn wait_for(&self, recipient: &str, text: &str) -> String {
        let poll = async {
            loop {
                match self.take(recipient, text) {
                    Some(message) => return message,
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, poll)
            .await
            .unwrap_or_else(|_| panic!("no email with {text}"))
    }

    pub async fn code(&self, recipient: &str) -> String {
        between(
            &self.wait_for(recipient, "Your code is ").await,
            "Your code is ",
            "\n",
        )
        .to_owned()
    }
}
