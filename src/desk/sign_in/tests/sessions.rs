//! Session expiry and renewal.

use super::*;

#[tokio::test(start_paused = true)]
async fn removed_user_loses_access_after_one_hour() {
    for refresh_tokens in [false, true] {
        let fixture = Fixture::new().await;
        fixture
            .provider
            .with_state(|p| p.issues_refresh_tokens = refresh_tokens);
        fixture.assert_admitted().await;
        fixture.provider.with_state(|p| p.user = None);
        fixture.advance(45).await;
        assert_eq!(fixture.post_and_poll().await, [200, 200]);
        fixture.advance(15).await;
        assert_eq!(fixture.post_and_poll().await, [401, 401]);
        assert_eq!(fixture.open("/").await.0, 403);
        assert!(fixture.cookies.lock().unwrap().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn page_load_renews_session_before_expiry() {
    let fixture = Fixture::new().await;
    fixture.assert_admitted().await;
    fixture.advance(30).await;
    fixture.assert_admitted().await;
    assert_eq!(fixture.authorizations().len(), 1);
    fixture.advance(21).await;
    fixture.assert_admitted().await;
    let renewal = &fixture.authorizations()[1];
    assert_eq!(
        [&renewal["prompt"], &renewal["login_hint"]],
        ["none", "ada@example.com"]
    );
    fixture.advance(30).await;
    assert_eq!(fixture.post_and_poll().await, [200, 200]);
}

#[tokio::test(start_paused = true)]
async fn refresh_token_renews_session_and_groups_without_redirect() {
    for minimal in [false, true] {
        let fixture = Fixture::new().await;
        fixture
            .provider
            .with_state(|p| (p.issues_refresh_tokens, p.minimal) = (true, minimal));
        fixture.assert_admitted().await;
        fixture.advance(11).await;
        assert_eq!(fixture.post_and_poll().await, [200, 200]);
        assert_eq!(fixture.provider.with_state(|p| p.refreshes), 1);

        // Concurrent requests share the single-use token.
        fixture.set_claim("groups", json!(["leads"]));
        fixture.advance(120).await;
        let (form, poll) = tokio::join!(
            fixture.send("POST", "navigate", "/"),
            fixture.send("GET", "cors", "/")
        );
        for response in [form, poll] {
            assert_eq!(
                body_text(response).await,
                "/ desk:ada@example.com desk:leads"
            );
        }
        assert_eq!(fixture.provider.with_state(|p| p.refreshes), 2);
        assert_eq!(fixture.authorizations().len(), 1);

        fixture.set_claim("sub", json!("another user"));
        fixture.advance(60).await;
        assert_eq!(fixture.post_and_poll().await, [401, 401]);
    }
}

#[tokio::test(start_paused = true)]
async fn refreshed_session_ends_ten_hours_after_sign_in() {
    for down in [false, true] {
        let fixture = Fixture::new().await;
        fixture
            .provider
            .with_state(|p| p.issues_refresh_tokens = true);
        fixture.assert_admitted().await;
        for minutes in [240, 240, 90, 29] {
            fixture.advance(minutes).await;
            assert_eq!(fixture.post_and_poll().await, [200, 200]);
        }
        assert_eq!(fixture.provider.with_state(|p| p.refreshes), 3);
        fixture.provider.with_state(|p| p.down = down);
        fixture.advance(1).await;
        assert_eq!(fixture.post_and_poll().await, [401, 401]);
        assert_eq!(fixture.authorizations().len(), 1);

        fixture.provider.with_state(|p| p.down = false);
        fixture.advance(1).await;
        fixture.assert_admitted().await;
        assert_eq!(fixture.authorizations().len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn provider_outage_extends_session_to_at_most_ten_hours() {
    for (down, refresh_tokens) in [(true, false), (false, false), (false, true)] {
        let fixture = Fixture::new().await;
        fixture
            .provider
            .with_state(|p| p.issues_refresh_tokens = refresh_tokens);
        fixture.assert_admitted().await;
        fixture
            .provider
            .with_state(|p| (p.down, p.token_endpoint_down) = (down, true));
        for _ in 0..2 {
            fixture.advance(4 * 60).await;
            fixture.assert_admitted().await;
            assert_eq!(fixture.post_and_poll().await, [200, 200]);
        }
        fixture.advance(2 * 60).await;
        assert_eq!(fixture.post_and_poll().await, [401, 401]);
        assert_eq!(fixture.open("/").await.0, 503);
    }
}

#[tokio::test(start_paused = true)]
async fn error_in_callback_url_does_not_extend_session() {
    let fixture = Fixture::new().await;
    fixture.assert_admitted().await;
    fixture
        .provider
        .with_state(|p| p.authorization_error = Some("temporarily_unavailable"));
    fixture.advance(51).await;
    fixture.assert_admitted().await;
    let postponement = fixture.cookies.lock().unwrap()[POSTPONED_COOKIE.name].clone();
    fixture.advance(9).await;
    fixture
        .cookies
        .lock()
        .unwrap()
        .insert(POSTPONED_COOKIE.name.to_owned(), postponement);
    assert_eq!(fixture.post_and_poll().await, [401, 401]);
    assert_eq!(fixture.open("/").await.0, 503);
}

#[tokio::test(start_paused = true)]
async fn code_that_causes_server_error_does_not_extend_session() {
    let fixture = Fixture::new().await;
    fixture.assert_admitted().await;
    fixture.provider.with_state(|p| p.user = None);
    fixture.advance(60).await;
    let start = fixture
        .send("GET", "navigate", "/sign-in?silently=yes")
        .await;
    let callback = fixture.next_path(&start).unwrap();
    let edited = callback.replace("error=login_required", "code=%00");
    assert_ne!(edited, callback);
    assert_eq!(fixture.open(&edited).await.0, 403);
    assert_eq!(fixture.post_and_poll().await, [401, 401]);
}

#[tokio::test(start_paused = true)]
async fn deleted_realm_does_not_extend_session() {
    let fixture = Fixture::new().await;
    fixture.assert_admitted().await;
    fixture
        .provider
        .with_state(|p| p.discovery_error = Some(StatusCode::NOT_FOUND));
    fixture.advance(60).await;
    assert_eq!(fixture.post_and_poll().await, [401, 401]);
    assert_eq!(fixture.open("/").await.0, 403);
}

#[tokio::test(start_paused = true)]
async fn session_of_previous_release_stays_valid() {
    let fixture = Fixture::new().await;
    let now = clock::now().as_second();
    let session = json!({
        "person": {"user": "ben@example.com", "groups": ["team"], "subject": "ben"},
        "next": now + 1800, "ends_at": now + 7200,
    });
    let header = fixture
        .auth
        .oidc
        .as_ref()
        .unwrap()
        .cookies
        .issue(SESSION_COOKIE, &session)
        .unwrap();
    let value = header.to_str().unwrap().split(['=', ';']).nth(1).unwrap();
    fixture
        .cookies
        .lock()
        .unwrap()
        .insert(SESSION_COOKIE.name.to_owned(), value.to_owned());
    assert_eq!(
        fixture.open("/").await.1,
        "/ desk:ben@example.com desk:team"
    );
}
