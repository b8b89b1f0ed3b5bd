//! Maps verified OpenID Connect claims to a user's name and groups. `spec.desk.signIn` of the
//! `RightsWorkflow` configures the mapping and lists the relevant groups. Performs no I/O.

use domicile_api::rights_desk::{DeskSignIn, EmailVerification};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::error::SignInError;

const MAX_NAME_BYTES: usize = 256;
/// The size of the sample of unlisted groups, which is stored in the session cookie.
const MAX_SAMPLE_GROUPS: usize = 8;
const MAX_SAMPLE_NAME_CHARS: usize = 64;
/// Claims that confirm an email address. Microsoft Entra ID can send only the second.
const VERIFICATION_CLAIMS: [&str; 2] = ["email_verified", "xms_edov"];

pub(super) type Claims = Map<String, Value>;

/// A user, as the provider describes them.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Identity {
    /// The value of `userClaim`.
    pub(super) user: String,
    /// The user's groups that `spec.desk.signIn` lists.
    pub(super) groups: Vec<String>,
    /// The `sub` claim.
    pub(super) subject: String,
    /// Selects the account on re-authentication if the browser is signed in to several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) login_hint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) group_mismatch: Option<GroupMismatch>,
}

/// Why a user has none of the groups that `spec.desk.signIn` lists.
#[derive(Clone, Deserialize, Serialize)]
pub(super) enum GroupMismatch {
    /// The provider replaced the claim with a reference (`_claim_names`), as Entra ID does above
    /// 200 groups.
    Overage,
    /// The provider sent no groups.
    NoClaim,
    /// A sample of the groups that it sent.
    Unlisted(Vec<String>),
}

/// Whether claims are missing that the UserInfo endpoint may have.
pub(super) fn are_incomplete(claims: &Claims, settings: &DeskSignIn) -> bool {
    !claims.contains_key(&settings.user_claim)
        || lacks_verification_claim(claims, settings)
        || (!settings.groups.is_empty() && !claims.contains_key(&settings.groups_claim))
}

/// Returns whether the email address needs a claim that confirms it, such as `email_verified`, and
/// has none. The address needs one if `email` is the claim that names the user. The settings can
/// waive this.
fn lacks_verification_claim(claims: &Claims, settings: &DeskSignIn) -> bool {
    settings.user_claim == "email"
        && settings.email_verification != Some(EmailVerification::Optional)
        && !VERIFICATION_CLAIMS
            .iter()
            .any(|name| claims.contains_key(*name))
}

/// Adds the missing claims from the UserInfo response for the same subject.
pub(super) fn merge(claims: &mut Claims, mut user_info: Claims) {
    // A verification claim applies only to the address that it accompanies.
    if claims
        .get("email")
        .is_some_and(|email| user_info.get("email").is_some_and(|other| other != email))
    {
        user_info.retain(|name, _| !VERIFICATION_CLAIMS.contains(&name.as_str()));
    }
    for (name, value) in user_info {
        claims.entry(name).or_insert(value);
    }
}

/// Returns the user whom the claims describe. Fails if the user claim is missing, or is an email
/// address that the provider has not verified.
pub(super) fn resolve_identity(
    claims: &Claims,
    settings: &DeskSignIn,
) -> Result<Identity, SignInError> {
    let name = |claim: &str| {
        let valid = |name: &&str| {
            !name.trim().is_empty()
                && name.len() <= MAX_NAME_BYTES
                && !name.chars().any(char::is_control)
        };
        claims.get(claim)?.as_str().filter(valid).map(str::to_owned)
    };
    let claim = settings.user_claim.as_str();
    let user = name(claim).ok_or_else(|| {
        SignInError::Rejected(format!("the identity provider sent no usable claim {claim}. An administrator should check spec.desk.signIn.userClaim"))
    })?;
    if lacks_verification_claim(claims, settings) {
        return Err(SignInError::Rejected("the identity provider does not report whether it verified your email address (claim email_verified or xms_edov). \
            An administrator must configure it to send that claim, set spec.desk.signIn.userClaim to a claim that users cannot change \
            (oid for Microsoft Entra ID), or set spec.desk.signIn.emailVerification to Optional"
            .to_owned()));
    }
    let mut verifications = VERIFICATION_CLAIMS
        .iter()
        .filter_map(|name| claims.get(*name));
    if claim == "email"
        && verifications.any(|value| *value != true && *value != "true" && *value != "1")
    {
        return Err(SignInError::Rejected("the identity provider has not verified your email address. Verify it there, and sign in again".to_owned()));
    }
    let received: Vec<&str> = match claims.get(&settings.groups_claim) {
        Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
        Some(Value::String(value)) => vec![value.as_str()],
        _ => Vec::new(),
    };
    let groups = settings
        .groups
        .iter()
        .filter(|group| received.contains(&group.as_str()));
    let groups: Vec<String> = groups.cloned().collect();
    let group_mismatch = (groups.is_empty() && !settings.groups.is_empty()).then(|| {
        if claims
            .get("_claim_names")
            .is_some_and(|names| names.get(&settings.groups_claim).is_some())
        {
            GroupMismatch::Overage
        } else if received.is_empty() {
            GroupMismatch::NoClaim
        } else {
            let sample = received.iter().take(MAX_SAMPLE_GROUPS);
            GroupMismatch::Unlisted(
                sample
                    .map(|group| group.chars().take(MAX_SAMPLE_NAME_CHARS).collect())
                    .collect(),
            )
        }
    });
    Ok(Identity {
        user,
        groups,
        subject: name("sub").unwrap_or_default(),
        login_hint: ["login_hint", "email", "preferred_username"]
            .into_iter()
            .find_map(name),
        group_mismatch,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings() -> DeskSignIn {
        serde_json::from_value(json!({
            "issuer": "https://login.example", "clientId": "desk", "groups": ["team", "leads"],
            "clientSecretFrom": {"secretKeyRef": {"name": "desk", "key": "secret"}},
        }))
        .unwrap()
    }

    fn test_claims(extra: Value) -> Claims {
        let mut claims: Claims = serde_json::from_value(extra).unwrap();
        claims.entry("email").or_insert(json!("ada@example.com"));
        claims
    }

    #[test]
    fn email_must_be_verified_unless_spec_waives_it() {
        let optional = DeskSignIn {
            email_verification: Some(EmailVerification::Optional),
            ..settings()
        };
        let by_oid = DeskSignIn {
            user_claim: "oid".to_owned(),
            ..settings()
        };
        for (extra, by_default, if_optional) in [
            (json!({"email_verified": true}), true, true),
            (json!({"email_verified": "true"}), true, true),
            (json!({"xms_edov": true}), true, true),
            (json!({}), false, true),
            (json!({"email_verified": false}), false, false),
            (json!({"xms_edov": false}), false, false),
            (json!({"email_verified": true, "email": ""}), false, false),
            (
                json!({"email_verified": true, "email": "a\nb"}),
                false,
                false,
            ),
        ] {
            let mut claims = test_claims(extra);
            claims.insert("oid".to_owned(), json!("4711"));
            assert_eq!(
                resolve_identity(&claims, &settings()).is_ok(),
                by_default,
                "{claims:?}"
            );
            assert_eq!(
                resolve_identity(&claims, &optional).is_ok(),
                if_optional,
                "{claims:?}"
            );
            assert_eq!(resolve_identity(&claims, &by_oid).unwrap().user, "4711");
        }
    }

    #[test]
    fn user_info_verifies_only_the_address_in_the_token() {
        for (address, verified) in [("ada@example.com", true), ("eve@example.com", false)] {
            let mut claims = test_claims(json!({"groups": []}));
            assert!(are_incomplete(&claims, &settings()));
            merge(
                &mut claims,
                test_claims(json!({"email": address, "email_verified": true})),
            );
            assert_eq!(
                resolve_identity(&claims, &settings()).is_ok(),
                verified,
                "{address}"
            );
        }
    }

    #[test]
    fn only_listed_groups_are_kept() {
        for (received, expected) in [
            (json!(["staff", "team"]), vec!["team"]),
            (json!("leads"), vec!["leads"]),
            (json!(null), vec![]),
        ] {
            let claims = test_claims(json!({"email_verified": true, "groups": received}));
            assert_eq!(
                resolve_identity(&claims, &settings()).unwrap().groups,
                expected
            );
        }
    }
}
