//! Determines the server and the database of a target, in one spelling for all workflows. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kube::ResourceExt;

use crate::common::store_database::store_database;
use domicile_api::rights_targets::{System, Target, files};
use domicile_api::{PrivacyDataStore, RightsWorkflow, names};
use domicile_requests::workflow_file::TargetLocation;

/// The locations of a workflow's targets, by target name.
pub type Locations = BTreeMap<String, TargetLocation>;

/// A URL can state or omit these.
const DEFAULT_PORTS: [&str; 7] = ["443", "3306", "4222", "5432", "6379", "9200", "27017"];

/// Spells a Service as `NAME.NAMESPACE`, and drops a default port.
fn normalize_host(address: &str, namespace: &str) -> String {
    let address = address.to_lowercase();
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if DEFAULT_PORTS.contains(&port) => (host, String::new()),
        Some((host, port)) => (host, format!(":{port}")),
        None => (address.as_str(), String::new()),
    };
    let labels = host.trim_end_matches('.').split('.');
    match Vec::from_iter(labels.take_while(|label| *label != "svc"))[..] {
        [name] if !name.starts_with('[') => format!("{name}.{namespace}{port}"),
        ref labels => format!("{}{port}", labels.join(".")),
    }
}

/// Returns the Services and the instances through which a URL can reach a store.
fn store_hosts(store: &PrivacyDataStore) -> BTreeSet<String> {
    let (name, namespace) = (store.name_any(), store.namespace().unwrap_or_default());
    let instances = store_database(store, String::new()).map(|database| database.hosts);
    let hosts = [names::rw(&name), names::pooler(&name)].into_iter();
    hosts
        .chain(instances.unwrap_or_default())
        .map(|host| normalize_host(&host, &namespace))
        .collect()
}

/// The sources of the locations of a workflow's targets.
pub struct Locator<'a> {
    pub workflow: &'a RightsWorkflow,
    pub stores: &'a BTreeMap<String, Arc<PrivacyDataStore>>,
    /// The results of [`TargetLocation::from_url`] for the targets with a readable Secret.
    pub urls: &'a Locations,
    /// The deployed locations, which apply while a Secret or a store is missing.
    pub deployed: Option<&'a Locations>,
}

impl Locator<'_> {
    /// A shadow workflow has no locations, because it has a database of its own.
    #[must_use]
    pub fn locate_all(&self) -> Locations {
        let targets = self.workflow.spec.targets.iter();
        targets
            .filter(|_| !self.workflow.is_shadow())
            .filter_map(|target| {
                let location = self
                    .locate(target)
                    .or_else(|| self.deployed?.get(&target.name).cloned())
                    .or_else(|| self.locate_by_secret(target))?;
                Some((target.name.clone(), location))
            })
            .collect()
    }

    fn locate(&self, target: &Target) -> Option<TargetLocation> {
        if let Some(reference) = target.postgresql.iter().find_map(|t| t.store_ref.as_ref()) {
            let store = self.stores.get(&reference.name)?;
            return Some(TargetLocation {
                hosts: store_hosts(store),
                database: store.spec.database.name.clone(),
            });
        }
        let location = match target.system(None::<()>, &[])? {
            System::Kafka(kafka) => TargetLocation {
                hosts: kafka.brokers.into_iter().collect(),
                database: String::new(),
            },
            System::S3(store) => TargetLocation {
                hosts: match &store.endpoint {
                    Some(endpoint) => TargetLocation::from_url(endpoint)?.hosts,
                    None => ["default.endpoint".to_owned()].into(),
                },
                database: store.qualified_name(),
            },
            System::Webhook(service) => TargetLocation::from_url(&service.erase_url)?,
            _ => self.urls.get(&target.name)?.clone(),
        };
        let namespace = self.workflow.namespace().unwrap_or_default();
        let spelled = location.hosts.iter();
        let mut hosts = BTreeSet::from_iter(spelled.map(|host| normalize_host(host, &namespace)));
        for aliases in self.stores.values().map(|store| store_hosts(store)) {
            if !aliases.is_disjoint(&hosts) {
                hosts.extend(aliases);
            }
        }
        Some(TargetLocation { hosts, ..location })
    }

    /// Targets that read the same Secret key have the same URL, whatever it is.
    fn locate_by_secret(&self, target: &Target) -> Option<TargetLocation> {
        let mut credentials = target.credentials().into_iter();
        let (_, url) = credentials.find(|(file, _)| *file == files::URL)?;
        let namespace = self.workflow.namespace()?;
        Some(TargetLocation {
            hosts: [format!("Secret {namespace}/{}/{}", url.name, url.key)].into(),
            database: String::new(),
        })
    }
}
