//! The fixture for desk tests: a real ledger, and a desk that serves a preset user without sign-in.

use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request};
use axum::response::Response;
use domicile::api::names::rights::{Role, role};
use domicile::api::rights_workflow::Regime;
use domicile::desk::pages;
use domicile::desk::state::Desk;
use domicile::desk::user::{Authenticator, Permissions, User};
use domicile::requests::workflow_file::{Resolution, Target, Workflow};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::json;
use tower::ServiceExt as _;

use crate::ledger::ledger_fixture::{LedgerFixture, two_targets};

/// Marker in the identifiers of test subjects. It must not appear in logs, or on a page unless the
/// user requested the subject's data.
pub const CANARY: &str = "zanzibar.canary";

/// Authenticates every request as the same user.
pub struct FixedAuthenticator(pub User);

impl Authenticator for FixedAuthenticator {
    fn authenticate<'a>(&'a self, _: &'a Parts) -> BoxFuture<'a, Result<User, Response>> {
        std::future::ready(Ok(self.0.clone())).boxed()
    }
}

/// Returns a user who has at most the `list` and `get` permissions.
pub fn read_only_user(list: bool, get: bool) -> User {
    User {
        name: "desk:ada@example.com".to_owned(),
        groups: Vec::new(),
        permissions: Permissions {
            list,
            get,
            ..Permissions::default()
        },
    }
}

/// Returns a user who may read requests and the audit log, but may not identify data subjects.
pub fn auditor() -> User {
    let mut auditor = read_only_user(true, true);
    auditor.permissions.audit = true;
    auditor
}

/// Returns a team lead, who has every permission except `audit`.
pub fn team_lead(name: &str) -> User {
    User {
        name: format!("desk:{name}@example.com"),
        groups: Vec::new(),
        permissions: Permissions {
            list: true,
            get: true,
            create: true,
            update: true,
            identify: true,
            approve: true,
            hold: true,
            fetch: true,
            audit: false,
        },
    }
}

pub struct DeskFixture {
    pub ledger: LedgerFixture,
    pub desk: Arc<Desk>,
    app: Router,
}

/// A buffered HTTP response from the desk.
#[derive(Debug)]
pub struct PageResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

/// Creates a desk that reads the ledger from the given PostgreSQL hosts.
pub fn new_desk(ledger: &LedgerFixture, hosts: &[&str], user: User) -> Arc<Desk> {
    Arc::new(new_owned_desk(ledger, hosts, user))
}

fn new_owned_desk(ledger: &LedgerFixture, hosts: &[&str], user: User) -> Desk {
    desk_with_authenticator(ledger, hosts, Arc::new(FixedAuthenticator(user)))
}

pub fn desk_with_authenticator(
    ledger: &LedgerFixture,
    hosts: &[&str],
    authenticator: Arc<dyn Authenticator>,
) -> Desk {
    desk_for_workflow(ledger, &default_workflow(ledger, hosts), authenticator)
}

/// Creates a desk whose workflow also declares `customerId`, which no target uses. One target
/// requires `email`.
pub fn desk_with_second_identifier(ledger: &LedgerFixture, user: User) -> Arc<Desk> {
    let mut workflow = default_workflow(ledger, &[&ledger.postgres.address]);
    workflow.identifiers.push("customerId".into());
    let system = json!({"type": "PostgreSQL", "erase": [{"table": "customer", "where": {"email": "email"}}]});
    workflow.targets[0].system = serde_json::from_value(system).unwrap();
    Arc::new(desk_for_workflow(
        ledger,
        &workflow,
        Arc::new(FixedAuthenticator(user)),
    ))
}

/// Creates the desk of a workflow with the given name, targets and laws, and with two identifiers.
pub fn named_desk(
    ledger: &LedgerFixture,
    name: &str,
    targets: &[Target],
    laws: &[Regime],
    user: User,
) -> Arc<Desk> {
    let mut workflow = default_workflow(ledger, &[&ledger.postgres.address]);
    workflow.name = name.to_owned();
    workflow.ledger = ledger.postgres.database(name);
    workflow.identifiers.push("customerId".into());
    workflow.regimes = laws.to_vec();
    workflow.targets = targets.to_vec();
    Arc::new(desk_for_workflow(
        ledger,
        &workflow,
        Arc::new(FixedAuthenticator(user)),
    ))
}

pub fn desk_with_resolution(
    ledger: &LedgerFixture,
    targets: &[Target],
    resolution: Resolution,
) -> Arc<Desk> {
    let mut workflow = default_workflow(ledger, &[&ledger.postgres.address]);
    workflow.identifiers.push("customerId".into());
    workflow.targets = targets.to_vec();
    workflow.resolve = Some(resolution);
    let authenticator = Arc::new(FixedAuthenticator(team_lead("ada")));
    Arc::new(desk_for_workflow(ledger, &workflow, authenticator))
}

fn default_workflow(ledger: &LedgerFixture, hosts: &[&str]) -> Workflow {
    let mut database = ledger.postgres.database("w");
    database.hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
    serde_json::from_value(json!({
        "name": "w", "namespace": "records", "regimes": ["eu-gdpr"], "identifiers": ["email"],
        "promptnessSeconds": 10, "closedRequestsMonths": 24, "ledger": database, "targets": two_targets(),
    }))
    .unwrap()
}

fn desk_for_workflow(
    ledger: &LedgerFixture,
    workflow: &Workflow,
    authenticator: Arc<dyn Authenticator>,
) -> Desk {
    let tls = ledger.postgres.path(&role(&workflow.name, Role::Desk));
    Desk::new(workflow, &tls, ledger.key_dir.path(), authenticator).unwrap()
}

impl DeskFixture {
    pub async fn new() -> Self {
        let ledger = LedgerFixture::with_targets(&two_targets()).await;
        let desk = new_desk(
            &ledger,
            &[&ledger.postgres.address],
            read_only_user(true, true),
        );
        Self {
            app: pages::router(desk.clone()),
            ledger,
            desk,
        }
    }

    /// Replaces the desk with one that serves `user`.
    pub fn set_user(&mut self, user: User) {
        self.set_desk(new_desk(
            &self.ledger,
            &[&self.ledger.postgres.address],
            user,
        ));
    }

    /// Routes later requests to `desk`.
    pub fn set_desk(&mut self, desk: Arc<Desk>) {
        self.app = pages::router(desk.clone());
        self.desk = desk;
    }

    /// Replaces the desk with one that serves a read-only user and loads custom letter templates
    /// from `dir`.
    pub fn use_letter_templates(&mut self, dir: &Path) {
        let hosts = [&*self.ledger.postgres.address];
        let desk = new_owned_desk(&self.ledger, &hosts, read_only_user(true, true));
        self.desk = Arc::new(desk.with_letters_dir(dir));
        self.app = pages::router(self.desk.clone());
    }

    pub fn targets(&self) -> [Target; 2] {
        two_targets()
    }

    pub async fn get(&self, path: &str) -> PageResponse {
        self.get_with_headers(path, &[]).await
    }

    pub async fn get_with_headers(&self, path: &str, headers: &[(&str, &str)]) -> PageResponse {
        let mut request = Request::get(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.send(request.body(Body::empty()).unwrap()).await
    }

    /// Submits the page's form whose action is `path`, with its hidden inputs and the URL-encoded
    /// `fields`. Panics if the page has no such form.
    pub async fn submit_form(&self, page: &PageResponse, path: &str, fields: &str) -> PageResponse {
        let form_start = format!("method=\"post\" action=\"{path}\">");
        let (_, form) = page.text.split_once(&form_start).unwrap_or_else(|| {
            panic!("{path} isn't offered: {}", page.text);
        });
        let (form, _) = form.split_once("</form>").unwrap();
        let hidden = form.split("<input type=\"hidden\" name=\"").skip(1);
        let mut pairs: Vec<String> = hidden
            .map(|input| {
                let parts: Vec<&str> = input.splitn(4, '"').collect();
                format!("{}={}", parts[0], parts[2])
            })
            .collect();
        pairs.push(fields.to_owned());
        let request = Request::post(path)
            .header("content-type", "application/x-www-form-urlencoded")
            .body(Body::from(pairs.join("&")));
        self.send(request.unwrap()).await
    }

    pub async fn send(&self, request: Request<Body>) -> PageResponse {
        send(self.app.clone(), request).await
    }
}

pub async fn send(app: Router, request: Request<Body>) -> PageResponse {
    let (parts, body) = app.oneshot(request).await.unwrap().into_parts();
    let body = to_bytes(body, 1 << 20).await.unwrap();
    PageResponse {
        status: parts.status.as_u16(),
        headers: parts.headers,
        text: String::from_utf8_lossy(&body).into_owned(),
    }
}
