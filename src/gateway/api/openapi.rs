//! Defines the parts of the gateway's OpenAPI document that all operations share.

use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, Http, HttpAuthScheme, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{Content, Ref, RefOr, Response};
use utoipa::{Modify, OpenApi, ToSchema as _};

use super::bounces::sendgrid::SIGNATURE_HEADER;
use crate::problem::{MEDIA_TYPE, ProblemDocument};

/// The errors that every operation can return. A handler's own description takes precedence.
const COMMON_ERRORS: [(&str, &str); 3] = [
    ("401", "The caller is not authenticated"),
    (
        "429",
        "The rate limit was exceeded, or the gateway is overloaded",
    ),
    (
        "503",
        "The ledger or the Kubernetes API server is unavailable",
    ),
];

/// The general parts of the OpenAPI document. `api_routes` adds the paths.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "Domicile privacy requests API",
        description = "Submit data subject requests (erasure, access, correction and opt-out) and track their progress. A 2xx response \
            to a submission means that the request is durably stored in the ledger (the workflow's request database), on a quorum of its \
            PostgreSQL instances. Errors are RFC 9457 problem documents with a stable `type`.",
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
    ),
    components(schemas(ProblemDocument)),
    modifiers(&SecuritySchemes),
    tags(
        (name = "requests", description = "Privacy requests from data subjects"),
        (name = "opt-outs", description = "The list of data subjects who have opted out or were erased"),
        (name = "holds", description = "Legal holds, which suspend the erasure of a data subject"),
        (name = "portal", description = "Calls on behalf of anonymous visitors of the portal or of your own website"),
        (name = "targets", description = "Systems in which personal data is erased or exported"),
    ),
)]
pub(super) struct ApiDoc;

/// Adds the security schemes to the OpenAPI document.
struct SecuritySchemes;

impl Modify for SecuritySchemes {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let components = api.components.get_or_insert_default();
        let mut bearer = Http::new(HttpAuthScheme::Bearer);
        bearer.description = Some(
            "A Kubernetes token issued for the audience `domicile.dev/NAMESPACE/WORKFLOW`.".into(),
        );
        components.add_security_scheme("bearer", SecurityScheme::Http(bearer));
        components.add_security_scheme(
            "mutualTLS",
            SecurityScheme::MutualTls {
                description: Some(
                    "A TLS client certificate, if the administrator has enabled client certificate authentication.".into(),
                ),
                deprecated: None,
                extensions: None,
            },
        );
        let signature = ApiKeyValue::with_description(
            SIGNATURE_HEADER,
            "SendGrid's signature of the call, which `spec.mail.sendgrid.verificationKey` verifies.",
        );
        components.add_security_scheme(
            "sendGridSignature",
            SecurityScheme::ApiKey(ApiKey::Header(signature)),
        );
    }
}

/// Adds the security requirements, the common errors and the body of each error to all operations.
pub(super) fn complete(mut api: utoipa::openapi::OpenApi) -> utoipa::openapi::OpenApi {
    for path in api.paths.paths.values_mut() {
        path.get
            .iter_mut()
            .chain(&mut path.post)
            .for_each(complete_operation);
    }
    api
}

fn complete_operation(operation: &mut Operation) {
    let require = |scheme| SecurityRequirement::new(scheme, Vec::<String>::new());
    operation
        .security
        .get_or_insert_with(|| vec![require("bearer"), require("mutualTLS")]);
    let responses = &mut operation.responses.responses;
    for (status, description) in COMMON_ERRORS {
        responses
            .entry(status.to_owned())
            .or_insert_with(|| Response::new(description).into());
    }
    let problem = Content::new(Some(Ref::from_schema_name(ProblemDocument::name())));
    for (_, response) in responses.range_mut("400".to_owned()..) {
        if let RefOr::T(response) = response {
            response
                .content
                .insert(MEDIA_TYPE.to_owned(), RefOr::T(problem.clone()));
        }
    }
}
