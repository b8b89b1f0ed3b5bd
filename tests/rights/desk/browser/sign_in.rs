//! Tests re-authentication in Chromium, which enforces the desk's Content Security Policy on
//! redirects.

#[allow(dead_code, reason = "the desk's unit tests use the rest")]
#[path = "../../../../src/desk/sign_in/tests/servers.rs"]
mod oidc;

use std::sync::Arc;

use domicile::desk::front::{AllowedHosts, with_security_layer};
use domicile::desk::pages;
use domicile::desk::sign_in::{SignIn, SignInConfig};
use domicile::ledger::model::{Submission, RequestState};
use domicile::rights::gateway::auth::questions::ReviewScope;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::driver::Browser;
use super::stories::press;
use crate::bounded;
use crate::desk::bed::with_authenticator;
use crate::ledger::bed::filing;
use crate::ledger::desk::{Desk as Ledger, both};
use crate::servers::{folder, until};
use oidc::{ApiServer, IdentityProvider};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_survive_re_authentication() {
    bounded(async {
        let (dir, targets) = (folder(), both());
        let (browser, ledger, provider) = tokio::join!(Browser::open(), Ledger::with(&targets), IdentityProvider::start(dir.path()));
        provider.change(|p| p.user.as_mut().unwrap()["groups"] = json!(["leads"]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let origin = format!("http://{host}");
        let sign_in = SignIn::new(SignInConfig {
            client: Arc::new(ApiServer::default()).client(),
            subject: ReviewScope { namespace: "records".into(), workflow: "consumers".into(), audiences: vec!["domicile".into()] },
            desk: serde_json::from_value(json!({"url": origin, "signIn": provider.settings()})).unwrap(),
            secrets_dir: dir.path().join("desk"),
            cookie_keys_dir: ledger.keys.path().to_owned(),
        });
        let sign_in = Arc::new(sign_in.unwrap());
        let desk = Arc::new(with_authenticator(&ledger, &[&ledger.bed.address], sign_in.clone()));
        let names = AllowedHosts { is_allowed: Arc::new(move |at| at == host), origin: Some(origin.clone()) };
        let app = with_security_layer(sign_in.attach(pages::router(desk.clone())), names, Arc::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { axum::serve(listener, app).await.unwrap() });
        tasks.spawn(async move { desk.run_background_tasks().await });

        let session = async || {
            let cookies = browser.devtools("Network.getCookies", json!({"urls": [origin]})).await;
            let session = cookies["cookies"].as_array().unwrap().iter().find(|c| c["name"] == "__Host-desk");
            session.unwrap()["value"].as_str().unwrap().to_owned()
        };
        let advance = async |minutes| {
            let value = provider.backdate_session(ledger.keys.path(), &session().await, minutes);
            let cookie = json!({"name": "__Host-desk", "value": value, "url": origin, "path": "/", "secure": true, "httpOnly": true, "sameSite": "Lax"});
            browser.devtools("Network.setCookie", cookie).await;
            value
        };
        let until_shown = async |text: &str| until(text, async || browser.text().await.contains(text)).await;
        let open_new_request = async |subject: &str| {
            let id = ledger.file(&Submission { needs_approval: true, ..filing(subject) }, &targets).await;
            browser.go(&format!("{origin}/requests/{id}")).await;
            until_shown(&id.to_string()).await;
            id
        };

        // Shortly before the expiry, the redirect that follows a form goes through the provider.
        let id = open_new_request("a@mail.example").await;
        advance(51).await;
        press(&browser, "Approve").await;
        until_shown("You approved the request").await;
        assert_eq!(ledger.state(id).await, RequestState::Open);
        assert_eq!(provider.change(|p| p.authorizations.len()), 2);

        // After the expiry, the form is rejected, and is sent again after signing in.
        let id = open_new_request("b@mail.example").await;
        let expired = advance(60).await;
        until_shown("Your session has expired").await;
        press(&browser, "Approve").await;
        until_shown("No changes were made").await;
        assert_eq!(ledger.state(id).await, RequestState::AwaitingApproval);
        press(&browser, "Sign in again in a new tab").await;
        until("the new tab has signed in", async || session().await != expired).await;
        browser.reload().await;
        until_shown("You approved the request").await;
        assert_eq!(ledger.state(id).await, RequestState::Open);
        browser.close().await;
    })
    .await;
}
