//! Validates `spec.portal` against the rest of a workflow. [`super::build`] builds the portal's objects.

use anyhow::{Context as _, bail, ensure};
use domicile_api::RightsWorkflowSpec;
use domicile_api::rights_desk::RequestKind;
use domicile_api::rights_portal::{PortalSpec, host_of};
use domicile_api::rights_targets::{OptOutPurpose, SecretKeyRef};
use domicile_requests::portal::is_offered;

use super::desk::external_host;
use super::observe::ObservedState;
use super::referenced_secrets::missing_key_message;

/// Returns the portal's settings if the operator runs its pods.
pub(super) fn served(spec: &RightsWorkflowSpec) -> Option<&PortalSpec> {
    spec.portal.as_ref().filter(|portal| portal.replicas > 0)
}

pub(super) fn certificate_secret(spec: &RightsWorkflowSpec) -> Option<&str> {
    Some(&served(spec)?.certificate_from.as_ref()?.secret_ref.name)
}

pub(super) fn missing_certificate(observed: &ObservedState) -> Option<String> {
    let name = certificate_secret(&observed.workflow.spec)?;
    ["tls.crt", "tls.key"].into_iter().find_map(|key| {
        let key = SecretKeyRef {
            name: name.to_owned(),
            key: key.to_owned(),
        };
        let cause = missing_key_message(&observed.referenced_secrets, &key)?;
        Some(format!("the portal is missing its certificate: {cause}"))
    })
}

pub(super) fn check(spec: &RightsWorkflowSpec, portal: &PortalSpec) -> anyhow::Result<()> {
    let mail = spec
        .mail
        .as_ref()
        .context("the portal emails codes and links: add spec.mail")?;
    ensure!(
        spec.desk.as_ref().and_then(external_host) != Some(host_of(&portal.url)),
        "url has the desk's host name, whose cookies the portal would receive: give the portal its own"
    );
    if let Some(range) = portal
        .trusted_proxies
        .iter()
        .find(|range| range.parse::<ipnet::IpNet>().is_err())
    {
        bail!(
            "{range} in trustedProxies is not a CIDR range: write it like 10.0.0.0/8, or 10.1.2.3/32 for one address"
        );
    }
    ensure!(
        spec.regimes.iter().any(|regime| is_offered(*regime)),
        "us-ca-delete-act applies only to the state's registry: add the laws of your visitors to spec.regimes"
    );
    let email = mail.email_identifier();
    ensure!(
        spec.identifiers.iter().any(|name| name == email),
        "the portal identifies data subjects by {email}: add it to spec.identifiers, or set spec.mail.emailIdentifier"
    );
    for target in &spec.targets {
        let Some(system) = target.system(None::<()>, &[]) else {
            continue;
        };
        let needs = |kind, purposes: &[OptOutPurpose]| {
            system
                .requirements_for(kind, purposes)
                .with_resolution(spec.resolve.as_ref())
        };
        let opt_outs = OptOutPurpose::ALL.map(|purpose| needs(RequestKind::OptOut, &[purpose]));
        let others = RequestKind::ALL.map(|kind| needs(kind, &OptOutPurpose::ALL));
        if let Some(missing) = opt_outs
            .iter()
            .chain(&others)
            .find_map(|needed| needed.missing(|name| name == email))
        {
            bail!(
                "target {} needs {}, but visitors prove only their {email}: add spec.resolve to look it up by {email}",
                target.name,
                missing.description
            );
        }
    }
    Ok(())
}
