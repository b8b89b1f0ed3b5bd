//! Issues the client certificates with which the operator connects to a store. They are never stored.

use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt};

use super::certificates::{CertKeyPair, CertificateUsage, issue_certificate};
use super::context::{Context, call_api};
use domicile_api::{PrivacyDataStore, names};
use domicile_shared::postgres::ClientIdentity;

pub(crate) async fn get_ca_secret(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Secret> {
    let namespace = store.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    let name = names::ca_secret(&store.name_any());
    call_api("get the store's CA Secret", secrets.get_opt(&name))
        .await?
        .context("the store's CA has not been created yet")
}

/// Issues an identity for the PostgreSQL role `role` that trusts the CAs in `bundle`.
pub(crate) fn issue(
    ca: &CertKeyPair,
    bundle: String,
    role: &str,
    now: Timestamp,
) -> anyhow::Result<ClientIdentity> {
    let pair = issue_certificate(CertificateUsage::Client, ca, role, &[], now)?;
    Ok(ClientIdentity {
        ca: bundle.into_bytes(),
        certificate: pair.certificate.into_bytes(),
        key: pair.key.into_bytes(),
    })
}
