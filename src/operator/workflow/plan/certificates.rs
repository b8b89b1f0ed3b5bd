//! Plans the TLS certificates of a `RightsWorkflow`: the PostgreSQL client certificates of its
//! gateways, workers and desk, and the HTTPS certificates of the gateway, desk and portal.
//!
//! The CA of a store signs each certificate. Normally that is the store that holds the ledger.
//! Workers also get a client certificate from every other store that they erase from.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube::ResourceExt;

use super::PlanFindings;
use crate::common::certificates::{CertificateUsage, service_dns_names};
use crate::common::references::referenced_stores;
use crate::store::ca_rotation;
use crate::workflow::observe::ObservedState;
use crate::workflow::step::{DesiredCertificate, Step};
use crate::workflow::{desk, portal};
use domicile_api::names::rights::{self as names, Role};
use domicile_api::rights_portal::host_of;

/// Returns all certificates that the workflow's spec requires.
pub(super) fn desired_certificates(observed: &ObservedState) -> Vec<DesiredCertificate> {
    let workflow = &observed.locality().local_part();
    let name = workflow.name_any();
    let ledger = &workflow.spec.ledger_ref.name;
    let client = |secret: String, store: &str, role: Role| DesiredCertificate {
        secret,
        store: store.to_owned(),
        common_name: names::role(&name, role),
        dns_names: Vec::new(),
        purpose: CertificateUsage::Client,
    };
    let service = names::gateway_service(&name);
    let namespace = workflow.namespace().unwrap_or_default();
    let mut desired = vec![
        client(names::gateway_tls(&name), ledger, Role::Gateway),
        DesiredCertificate {
            secret: names::serving(&name),
            store: ledger.clone(),
            common_name: service.clone(),
            dns_names: service_dns_names(&[service], &namespace),
            purpose: CertificateUsage::Server,
        },
    ];
    let website = |secret: String, service: String, host: Option<&str>| {
        let mut dns_names = service_dns_names(std::slice::from_ref(&service), &namespace);
        dns_names.extend(host.map(str::to_owned));
        dns_names.sort();
        DesiredCertificate {
            secret,
            store: ledger.clone(),
            common_name: service,
            dns_names,
            purpose: CertificateUsage::Server,
        }
    };
    if let Some(desk) = &workflow.spec.desk {
        desired.push(client(names::desk_tls(&name), ledger, Role::Desk));
        desired.push(website(
            names::desk_serving(&name),
            names::desk_service(&name),
            desk::external_host(desk),
        ));
    }
    if let Some(portal) = portal::served(&workflow.spec) {
        desired.push(website(
            names::portal_serving(&name),
            names::portal_service(&name),
            Some(host_of(&portal.url)),
        ));
    }
    let stores = referenced_stores(workflow);
    desired.extend(
        stores
            .into_iter()
            .map(|store| client(names::worker_tls(&name, store), store, Role::Worker)),
    );
    desired
}

/// Renews outdated certificates and, if `may_create` is set, issues missing ones. Returns whether
/// every certificate exists or is planned.
pub(super) fn ensure_certificates(
    observed: &ObservedState,
    may_create: bool,
    now: Timestamp,
    findings: &mut PlanFindings,
    steps: &mut Vec<Step>,
) -> bool {
    let mut complete = true;
    let mut awaited_stores = BTreeSet::new();
    for desired in desired_certificates(observed) {
        let facts = observed.certificates.get(&desired.secret);
        let ca = observed.store_cas.get(&desired.store);
        let store = observed.stores.get(&desired.store);
        let (Some(ca), Some(store)) = (ca, store) else {
            if facts.is_none() {
                complete = false;
                if awaited_stores.insert(desired.store.clone()) {
                    findings.waiting_for.push(format!(
                        "waiting for the CA of store {} to be created",
                        desired.store
                    ));
                }
            }
            continue;
        };
        let active = &ca.info.active.id;
        let trusted = ca_rotation::is_trusted_by_all(store, active);
        match facts {
            None if may_create => steps.push(Step::IssueCertificate(desired)),
            None => complete = false,
            Some(facts) if facts.needs_renewal(now, active, trusted, &desired.dns_names) => {
                steps.push(Step::IssueCertificate(desired));
            }
            Some(facts) if facts.bundle_fingerprint != ca.info.bundle_fingerprint => {
                steps.push(Step::UpdateCaBundle(desired));
            }
            Some(_) => {}
        }
    }
    complete
}
