//! Plans the client certificates of gateways, workers and the desk, and the server certificates of
//! the gateway and the desk.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube::ResourceExt;

use super::Obstacles;
use crate::common::certificates::{Use, service_names};
use crate::store::rotation;
use crate::workflow::desk;
use crate::workflow::observe::{Observed, named_stores};
use crate::workflow::step::{Step, WantedCertificate};
use domicile_api::names::rights::{self as names, Role};

pub(super) fn certificates(observed: &Observed) -> Vec<WantedCertificate> {
    let workflow = &observed.workflow;
    let name = workflow.name_any();
    let ledger = &workflow.spec.ledger_ref.name;
    let client = |secret: String, store: &str, role: Role| WantedCertificate {
        secret,
        store: store.to_owned(),
        common_name: names::role(&name, role),
        names: Vec::new(),
        purpose: Use::Client,
    };
    let service = names::gateway_service(&name);
    let namespace = workflow.namespace().unwrap_or_default();
    let mut all = vec![
        client(names::gateway_tls(&name), ledger, Role::Gateway),
        WantedCertificate {
            secret: names::serving(&name),
            store: ledger.clone(),
            common_name: service.clone(),
            names: service_names(&[service], &namespace),
            purpose: Use::Server,
        },
    ];
    if let Some(desk) = &workflow.spec.desk {
        all.push(client(names::desk_tls(&name), ledger, Role::Desk));
        let service = names::desk_service(&name);
        let mut known_as = service_names(std::slice::from_ref(&service), &namespace);
        known_as.extend(desk::host(desk).map(str::to_owned));
        known_as.sort();
        all.push(WantedCertificate {
            secret: names::desk_serving(&name),
            store: ledger.clone(),
            common_name: service,
            names: known_as,
            purpose: Use::Server,
        });
    }
    let stores = named_stores(workflow);
    all.extend(
        stores
            .into_iter()
            .map(|store| client(names::worker_tls(&name, store), store, Role::Worker)),
    );
    all
}

/// Renews outdated certificates and, if `may_create` is set, issues missing ones. Returns whether
/// every certificate exists or is planned.
pub(super) fn certify(
    observed: &Observed,
    grows: bool,
    now: Timestamp,
    obstacles: &mut Obstacles,
    steps: &mut Vec<Step>,
) -> bool {
    let mut whole = true;
    let mut waited = BTreeSet::new();
    for wanted in certificates(observed) {
        let facts = observed.certificates.get(&wanted.secret);
        let signers = observed.authorities.get(&wanted.store);
        let store = observed.stores.get(&wanted.store);
        let (Some(signers), Some(store)) = (signers, store) else {
            if facts.is_none() {
                whole = false;
                if waited.insert(wanted.store.clone()) {
                    obstacles.waits.push(format!(
                        "waiting for the CA of store {} to be created",
                        wanted.store
                    ));
                }
            }
            continue;
        };
        let active = &signers.known.active.id;
        let trusted = rotation::trusted_by_all(store, active);
        match facts {
            None if grows => steps.push(Step::IssueCertificate(wanted)),
            None => whole = false,
            Some(facts) if facts.outdated(now, active, trusted, &wanted.names) => {
                steps.push(Step::IssueCertificate(wanted));
            }
            Some(facts) if facts.bundle != signers.known.bundle => {
                steps.push(Step::Entrust(wanted));
            }
            Some(_) => {}
        }
    }
    whole
}
