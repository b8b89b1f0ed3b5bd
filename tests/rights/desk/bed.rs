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
use domicile::desk::visitor::{Permissions, Authenticator, User};
use domicile::ledger::workflow_file::{Target, Workflow};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::json;
use tower::ServiceExt as _;

use crate::ledger::desk::{Desk as Ledger, both};

/// Marker in the identifiers of test subjects. It must not appear in logs, or on a page unless the
/// user requested the subject's data.
pub const CANARY: &str = "zanzibar.canary";

/// Authenticates every request as the same user.
struct Given(User);

impl Authenticator for Given {
    fn authenticate<'a>(&'a self, _: &'a Parts) -> BoxFuture<'a, Result<User, Response>> {
        std::future::ready(Ok(self.0.clone())).boxed()
    }
}

/// Returns a user who has at most the `list` and `get` permissions.
pub fn visitor(list: bool, get: bool) -> User {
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
    let mut auditor = visitor(true, true);
    auditor.permissions.audit = true;
    auditor
}

/// Returns a team lead, who has every permission except `audit`.
pub fn lead(name: &str) -> User {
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

pub struct Bed {
    pub ledger: Ledger,
    pub desk: Arc<Desk>,
    app: Router,
}

/// A buffered HTTP response from the desk.
#[derive(Debug)]
pub struct Page {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

/// Creates a desk that reads the ledger from the given PostgreSQL hosts.
pub fn desk(ledger: &Ledger, hosts: &[&str], visitor: User) -> Arc<Desk> {
    Arc::new(unshared(ledger, hosts, visitor))
}

fn unshared(ledger: &Ledger, hosts: &[&str], visitor: User) -> Desk {
    with_authenticator(ledger, hosts, Arc::new(Given(visitor)))
}

pub fn with_authenticator(ledger: &Ledger, hosts: &[&str], reception: Arc<dyn Authenticator>) -> Desk {
    of_workflow(ledger, &workflow(ledger, hosts), reception)
}

/// Creates a desk whose workflow also declares `customerId`, which no target uses. One target
/// requires `email`.
pub fn with_second_identifier(ledger: &Ledger, visitor: User) -> Arc<Desk> {
    let mut workflow = workflow(ledger, &[&ledger.bed.address]);
    workflow.identifiers.push("customerId".into());
    let system = json!({"type": "PostgreSQL", "erase": [{"table": "customer", "where": {"email": "email"}}]});
    workflow.targets[0].system = serde_json::from_value(system).unwrap();
    Arc::new(of_workflow(ledger, &workflow, Arc::new(Given(visitor))))
}

/// Creates the desk of a workflow with the given name, targets and laws, and with two identifiers.
pub fn named_desk(
    ledger: &Ledger,
    name: &str,
    targets: &[Target],
    laws: &[Regime],
    visitor: User,
) -> Arc<Desk> {
    let mut workflow = workflow(ledger, &[&ledger.bed.address]);
    workflow.name = name.to_owned();
    workflow.ledger = ledger.bed.database(name);
    workflow.identifiers.push("customerId".into());
    workflow.regimes = laws.to_vec();
    workflow.targets = targets.to_vec();
    Arc::new(of_workflow(ledger, &workflow, Arc::new(Given(visitor))))
}

fn workflow(ledger: &Ledger, hosts: &[&str]) -> Workflow {
    let mut database = ledger.bed.database("w");
    database.hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
    serde_json::from_value(json!({
        "name": "w", "namespace": "records", "regimes": ["eu-gdpr"], "identifiers": ["email"],
        "promptnessSeconds": 10, "closedRequestsMonths": 24, "ledger": database, "targets": both(),
    }))
    .unwrap()
}

fn of_workflow(ledger: &Ledger, workflow: &Workflow, reception: Arc<dyn Authenticator>) -> Desk {
    let tls = ledger.bed.path(&role(&workflow.name, Role::Desk));
    Desk::new(workflow, &tls, ledger.keys.path(), reception).unwrap()
}

impl Bed {
    pub async fn new() -> Self {
        let ledger = Ledger::with(&both()).await;
        let desk = desk(&ledger, &[&ledger.bed.address], visitor(true, true));
        Self {
            app: pages::router(desk.clone()),
            ledger,
            desk,
        }
    }

    /// Replaces the desk with one that serves `user`.
    pub fn visitor(&mut self, visitor: User) {
        self.show(desk(&self.ledger, &[&self.ledger.bed.address], visitor));
    }

    /// Routes later requests to `desk`.
    pub fn show(&mut self, desk: Arc<Desk>) {
        self.app = pages::router(desk.clone());
        self.desk = desk;
    }

    /// Replaces the desk with one that serves a read-only user and loads custom letter templates
    /// from `dir`.
    pub fn letters(&mut self, folder: &Path) {
        let hosts = [&*self.ledger.bed.address];
        let desk = unshared(&self.ledger, &hosts, visitor(true, true));
        self.desk = Arc::new(desk.with_letters_dir(folder));
        self.app = pages::router(self.desk.clone());
    }

    pub fn targets(&self) -> [Target; 2] {
        both()
    }

    pub async fn get(&self, address: &str) -> Page {
        self.get_with(address, &[]).await
    }

    pub async fn get_with(&self, address: &str, headers: &[(&str, &str)]) -> Page {
        let mut request = Request::get(address);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.answer(request.body(Body::empty()).unwrap()).await
    }

    /// Submits the page's form whose action is `path`, with its hidden inputs and the URL-encoded
    /// `fields`. Panics if the page has no such form.
    pub async fn press(&self, page: &Page, address: &str, fields: &str) -> Page {
        let begin = format!("method=\"post\" action=\"{address}\">");
        let (_, form) = page.text.split_once(&begin).unwrap_or_else(|| {
            panic!("{address} isn't offered: {}", page.text);
        });
        let (form, _) = form.split_once("</form>").unwrap();
        let hidden = form.split("<input type=\"hidden\" name=\"").skip(1);
        let mut all: Vec<String> = hidden
            .map(|input| {
                let parts: Vec<&str> = input.splitn(4, '"').collect();
                format!("{}={}", parts[0], parts[2])
            })
            .collect();
        all.push(fields.to_owned());
        let request = Request::post(address)
            .header("content-type", "application/x-www-form-urlencoded")
            .body(Body::from(all.join("&")));
        self.answer(request.unwrap()).await
    }

    pub async fn answer(&self, request: Request<Body>) -> Page {
        let (parts, body) = self
            .app
            .clone()
            .oneshot(request)
            .await
            .unwrap()
            .into_parts();
        let body = to_bytes(body, 1 << 20).await.unwrap();
        Page {
            status: parts.status.as_u16(),
            headers: parts.headers,
            text: String::from_utf8_lossy(&body).into_owned(),
        }
    }
}
