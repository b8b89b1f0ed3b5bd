//! ID token verification.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

/// Used only by this test provider. Made with `openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048`.
const RSA_TEST_KEY: &str = include_str!("rsa-test-key.pem");

fn alter_claims(token: &str) -> String {
    let parts: Vec<&str> = token.split('.').collect();
    let claims = String::from_utf8(URL_SAFE_NO_PAD.decode(parts[1]).unwrap()).unwrap();
    let claims = URL_SAFE_NO_PAD.encode(claims.replace("ada@", "eve@"));
    [parts[0], &claims, parts[2]].join(".")
}

#[tokio::test(start_paused = true)]
async fn verifies_rs256_signature() {
    let fixture = Fixture::new().await;
    let key = rcgen::KeyPair::from_pkcs8_pem_and_sign_algo(RSA_TEST_KEY, &rcgen::PKCS_RSA_SHA256);
    fixture.provider.with_state(|p| p.key = Some(key.unwrap()));
    fixture.assert_admitted().await;
    fixture
        .provider
        .with_state(|p| p.alter_token = Some(alter_claims));
    let (status, page) = fixture.open("/sign-in").await;
    assert_eq!(status, 403);
    assert!(
        page.contains("failed to verify the ID token's signature"),
        "{page}"
    );
}

#[tokio::test(start_paused = true)]
async fn rejects_id_token_without_valid_signature() {
    let unsigned: fn(&str) -> String = |token| {
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        format!("{header}.{}.", token.split('.').nth(1).unwrap())
    };
    let fixture = Fixture::new().await;
    for alter in [unsigned, alter_claims] {
        fixture.provider.with_state(|p| p.alter_token = Some(alter));
        let (status, page) = fixture.open("/").await;
        assert_eq!(status, 403);
        assert!(
            page.contains("failed to verify the ID token's signature"),
            "{page}"
        );
    }
    // The desk has cached the previous key.
    fixture
        .provider
        .with_state(|p| (p.alter_token, p.key) = (None, None));
    fixture.assert_admitted().await;
}

#[tokio::test(start_paused = true)]
async fn validates_id_token_expiry_issuer_audience_and_nonce() {
    let fixture = Fixture::new().await;
    let now = clock::now().as_second();
    for (overrides, valid) in [
        (json!({"exp": now}), true),
        (json!({"exp": now - 61}), false),
        (
            json!({"iss": format!("{}/", fixture.provider.issuer)}),
            false,
        ),
        (json!({"aud": "mail"}), false),
        (json!({"aud": ["desk"]}), true),
        (json!({"aud": ["desk", "mail"]}), false),
        (json!({"aud": ["desk", "mail"], "azp": "desk"}), true),
        (json!({"azp": "mail"}), false),
        (json!({"nonce": "other"}), false),
        (json!({"nonce": null}), false),
    ] {
        fixture
            .provider
            .with_state(|p| p.overrides = overrides.clone());
        let (status, page) = fixture.open("/sign-in").await;
        assert_eq!(status, if valid { 200 } else { 403 }, "{overrides}: {page}");
        assert_eq!(
            page.contains("failed to verify the ID token"),
            !valid,
            "{overrides}: {page}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn user_info_supplies_missing_claims_of_the_same_subject() {
    let fixture = Fixture::new().await;
    fixture.provider.with_state(|p| p.minimal = true);
    assert_eq!(
        fixture.open("/").await.1,
        "/ desk:ada@example.com desk:team"
    );
    fixture
        .provider
        .with_state(|p| p.overrides = json!({"sub": "8"}));
    let (status, page) = fixture.open("/sign-in").await;
    assert_eq!(status, 403);
    assert!(
        page.contains("failed to read the UserInfo endpoint"),
        "{page}"
    );
}

#[tokio::test(start_paused = true)]
async fn missing_email_verified_claim_is_rejected_with_remedies() {
    let strict = Fixture::new().await;
    strict.set_claim("email_verified", Value::Null);
    let (status, page) = strict.open("/").await;
    assert_eq!(status, 403);
    for remedy in [
        "xms_edov",
        "signIn.userClaim",
        "signIn.emailVerification to Optional",
    ] {
        assert!(page.contains(remedy), "{page}");
    }
    let waived =
        Fixture::with_spec(|spec| spec["signIn"]["emailVerification"] = json!("Optional")).await;
    waived.set_claim("email_verified", Value::Null);
    waived.assert_admitted().await;
}
