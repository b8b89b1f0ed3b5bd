//! The HTTPS client through which the `openidconnect` crate calls the identity provider when users
//! sign in to the desk. It limits call time and response size, and follows no redirects.

use std::fmt::Display;
use std::time::Duration;

use domicile_cloud::proxy::ProxySettings;
use domicile_shared::postgres::tls_client_config;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use reqwest::{Client, StatusCode, redirect};

use super::error::SignInError;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Uses HTTPS only, and reports connection failures, 5xx and 429 as [`SignInError::Unavailable`].
pub(super) struct Transport(Client);

impl Transport {
    /// Trusts the PEM bundle `ca`, or the public CAs if there is none.
    pub(super) fn new(ca: Option<&[u8]>) -> Result<Self, SignInError> {
        let invalid = |cause: &dyn Display| {
            SignInError::Rejected(format!(
                "failed to set up TLS with spec.desk.signIn.caFrom: {cause}"
            ))
        };
        let tls = tls_client_config(ca, None).map_err(|e| invalid(&e))?;
        let client = ProxySettings::from_env()
            .map_err(|error| SignInError::Rejected(error.detail))?
            .apply(Client::builder())
            .tls_backend_preconfigured(tls)
            // A redirect could send the client secret to another host.
            .redirect(redirect::Policy::none())
            .https_only(true)
            .timeout(CALL_TIMEOUT)
            .build();
        client.map(Self).map_err(|e| invalid(&e))
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, SignInError> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let describe =
            |cause: &str| format!("failed to call the identity provider at {host}: {cause}");
        let failed = |e: reqwest::Error| {
            if e.is_builder() {
                SignInError::Rejected(describe("its endpoint is not an HTTPS URL"))
            } else if e.is_timeout() {
                SignInError::Unavailable(describe("the call timed out"))
            } else if e.is_connect() {
                SignInError::Unavailable(describe(
                    "it is unreachable, or its certificate is not trusted (spec.desk.signIn.caFrom)",
                ))
            } else {
                SignInError::Unavailable(describe("the connection was interrupted"))
            }
        };
        let request = reqwest::Request::try_from(request).map_err(failed)?;
        let mut response = self.0.execute(request).await.map_err(failed)?;
        let status = response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(SignInError::Unavailable(describe(&format!(
                "HTTP {status}"
            ))));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(SignInError::Rejected(describe(
                    "the response exceeds 1 MiB",
                )));
            }
            body.extend_from_slice(&chunk);
        }
        let mut complete = HttpResponse::new(body);
        *complete.status_mut() = status;
        *complete.headers_mut() = response.headers().clone();
        Ok(complete)
    }
}

impl<'c> AsyncHttpClient<'c> for Transport {
    type Error = SignInError;
    type Future = BoxFuture<'c, Result<HttpResponse, SignInError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        self.send(request).boxed()
    }
}
