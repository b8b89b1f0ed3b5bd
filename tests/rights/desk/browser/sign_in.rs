//! Tests re-authentication in Chromium, which enforces the desk's Content Security Policy on
//! redirects.

use std::sync::Arc;

use domicile::desk::http_security::{AllowedHosts, with_security_layer};
use domicile::desk::pages;
use domicile::desk::sign_in::{SignIn, SignInConfig};
use domicile::gateway::auth::review_client::ReviewScope;
use domicile::requests::model::{RequestState, Submission};
use domicile_test_support::identity_provider::{ApiServer, IdentityProvider};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::driver::Browser;
use super::user_journeys::activate;
use crate::desk::fixture::desk_with_authenticator;
use crate::ledger::fixture::new_deletion;
use crate::ledger::ledger_fixture::{LedgerFixture, two_targets};
use crate::servers::{temp_dir, wait_until};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: signs in three times in Chromium"]
async fn forms_survive_re_authentication() {
    with_timeout(async {
        let (dir, targets) = (temp_dir(), two_targets());
        let (browser, ledger, provider) = tokio::join!(Browser::launch(), LedgerFixture::with_targets(&targets), IdentityProvider::start(dir.path()));
        provider.with_state(|p| p.user.as_mut().unwrap()["groups"] = json!(["leads"]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let origin = format!("http://{host}");
        let sign_in = SignIn::new(SignInConfig {
            client: Arc::new(ApiServer::default()).client(),
            subject: ReviewScope { namespace: "records".into(), workflow: "consumers".into(), audiences: vec!["domicile".into()] },
            desk: serde_json::from_value(json!({"url": origin, "signIn": provider.settings()})).unwrap(),
            secrets_dir: dir.path().join("desk"),
            cookie_keys_dir: ledger.key_dir.path().to_owned(),
        });
        let sign_in = Arc::new(sign_in.unwrap());
        let desk = Arc::new(desk_with_authenticator(&ledger, &[&ledger.postgres.address], sign_in.clone()));
        let names = AllowedHosts { is_allowed: Arc::new(move |at| at == host), origin: Some(origin.clone()) };
        let app = with_security_layer(sign_in.attach(pages::router(desk.clone())), names, Arc::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { axum::serve(listener, app).await.unwrap() });
        tasks.spawn(async move { desk.run_background_tasks().await });

        let session_cookie = async || {
            let cookies = browser.devtools("Network.getCookies", json!({"urls": [origin]})).await;
            let session_cookie = cookies["cookies"].as_array().unwrap().iter().find(|c| c["name"] == "__Host-desk");
            session_cookie.unwrap()["value"].as_str().unwrap().to_owned()
        };
        let age_session = async |minutes| {
            let value = provider.backdate_session(ledger.key_dir.path(), &session_cookie().await, minutes);
            let cookie = json!({"name": "__Host-desk", "value": value, "url": origin, "path": "/", "secure": true, "httpOnly": true, "sameSite": "Lax"});
            browser.devtools("Network.setCookie", cookie).await;
            value
        };
        let wait_for_text = async |text: &str| wait_until(text, async || browser.text().await.contains(text)).await;
        let open_new_request = async |subject: &str| {
            let id = ledger.submit(&Submission { needs_approval: true, ..new_deletion(subject) }, &targets).await;
            browser.navigate(&format!("{origin}/requests/{id}")).await;
            wait_for_text(&id.to_string()).await;
            id
        };

        // Shortly before the expiry, the redirect that follows a form goes through the provider.
        let id = open_new_request("a@mail.example").await;
        age_session(51).await;
        activate(&browser, "Approve").await;
        wait_for_text("You approved the request").await;
        assert_eq!(ledger.state(id).await, RequestState::Open);
        assert_eq!(provider.with_state(|p| p.authorizations.len()), 2);

        // After the expiry, the form is rejected, and is sent again after signing in.
        let id = open_new_request("b@mail.example").await;
        let expired = age_session(60).await;
        wait_for_text("Your session has expired").await;
        activate(&browser, "Approve").await;
        wait_for_text("No changes were made").await;
        assert_eq!(ledger.state(id).await, RequestState::AwaitingApproval);
        activate(&browser, "Sign in again in a new tab").await;
        wait_until("the new tab has signed in", async || session_cookie().await != expired).await;
        browser.reload().await;
        wait_for_text("You approved the request").await;
        assert_eq!(ledger.state(id).await, RequestState::Open);
        browser.close().await;
    })
    .await;
}
