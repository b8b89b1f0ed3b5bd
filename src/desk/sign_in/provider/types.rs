//! Instantiates the generic types of the `openidconnect` crate for signing in to the desk, so that
//! they keep non-standard claims and accept the token responses of more providers.

use std::time::Duration;

use openidconnect::core::{
    CoreAuthDisplay, CoreAuthPrompt, CoreErrorResponseType, CoreGenderClaim, CoreJsonWebKey,
    CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreRevocableToken,
    CoreRevocationErrorResponse, CoreTokenIntrospectionResponse, CoreTokenType,
};
use openidconnect::{
    AccessToken, AdditionalClaims, EndpointMaybeSet, EndpointNotSet, EndpointSet,
    OAuth2TokenResponse, RefreshToken, Scope, StandardErrorResponse, TokenResponse,
};
use serde::{Deserialize, Serialize};

use crate::sign_in::claims::Claims;

/// All non-standard claims. `spec.desk.signIn` can name any of them as the user or groups claim.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct CustomClaims {
    #[serde(flatten)]
    claims: Claims,
}

impl AdditionalClaims for CustomClaims {}

pub(super) type IdToken = openidconnect::IdToken<
    CustomClaims,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;
pub(super) type UserInfo = openidconnect::UserInfoClaims<CustomClaims, CoreGenderClaim>;
pub(super) type TokenErrorResponse = StandardErrorResponse<CoreErrorResponseType>;
pub(super) type Client = openidconnect::Client<
    CustomClaims,
    CoreAuthDisplay,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJsonWebKey,
    CoreAuthPrompt,
    TokenErrorResponse,
    Tokens,
    CoreTokenIntrospectionResponse,
    CoreRevocableToken,
    CoreRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The token endpoint's response. Unlike the crate's own type, it ignores `expires_in`, which some
/// providers send as a string.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Tokens {
    access_token: AccessToken,
    token_type: CoreTokenType,
    refresh_token: Option<RefreshToken>,
    id_token: Option<IdToken>,
}

impl OAuth2TokenResponse for Tokens {
    type TokenType = CoreTokenType;

    fn access_token(&self) -> &AccessToken {
        &self.access_token
    }

    fn token_type(&self) -> &CoreTokenType {
        &self.token_type
    }

    fn expires_in(&self) -> Option<Duration> {
        None
    }

    fn refresh_token(&self) -> Option<&RefreshToken> {
        self.refresh_token.as_ref()
    }

    fn scopes(&self) -> Option<&Vec<Scope>> {
        None
    }
}

impl
    TokenResponse<
        CustomClaims,
        CoreGenderClaim,
        CoreJweContentEncryptionAlgorithm,
        CoreJwsSigningAlgorithm,
    > for Tokens
{
    fn id_token(&self) -> Option<&IdToken> {
        self.id_token.as_ref()
    }
}
