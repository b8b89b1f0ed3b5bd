//! Lists the user-provided Secrets that a `RightsWorkflow` references, and describes their missing
//! keys. They belong to its targets and to its desk.
//!
//! This module does no I/O. Of the Secrets' values, it keeps only the hosts and the database of
//! URLs, and the user of PostgreSQL URLs.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::ByteString;

use super::claims::locations::Locations;
use domicile_api::RightsWorkflow;
use domicile_api::rights_desk::DeskSpec;
use domicile_api::rights_mail::MailSpec;
use domicile_api::rights_targets::{SecretKeyRef, files};
use domicile_requests::workflow_file::TargetLocation;

/// The maximum number of a Secret's keys listed in a message.
const MAX_LISTED_KEYS: usize = 10;

/// The key names of a Secret, or `None` if the Secret does not exist.
pub type SecretKeys = Option<BTreeSet<String>>;

/// The login in the URL of a PostgreSQL target. The host is left out, because a store can have any
/// number of aliases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlDatabase {
    pub user: String,
    pub database: String,
}

impl UrlDatabase {
    /// Returns `None` for an invalid URL, which the workers report.
    #[must_use]
    pub fn parse(url: &[u8]) -> Option<Self> {
        // The query parameters can name files, which the parser rejects.
        let url = std::str::from_utf8(url).ok()?.trim().split('?').next()?;
        let config: tokio_postgres::Config = url.parse().ok()?;
        let user = config.get_user()?;
        Some(Self {
            user: user.to_owned(),
            database: config.get_dbname().unwrap_or(user).to_owned(),
        })
    }
}

/// What the operator keeps of the referenced Secrets.
#[derive(Default)]
pub(super) struct SecretFacts {
    pub keys: BTreeMap<String, SecretKeys>,
    pub url_databases: Vec<UrlDatabase>,
    pub url_locations: Locations,
}

impl SecretFacts {
    /// Records the Secret `name`, whose `data` is `None` if it does not exist.
    pub(super) fn record(
        &mut self,
        workflow: &RightsWorkflow,
        name: &str,
        data: Option<BTreeMap<String, ByteString>>,
    ) {
        for target in &workflow.spec.targets {
            let mut credentials = target.credentials().into_iter();
            let url = credentials.find(|(file, key)| *file == files::URL && key.name == name);
            let Some(ByteString(url)) = url.and_then(|(_, url)| data.as_ref()?.get(&url.key))
            else {
                continue;
            };
            if target.postgresql.is_some() {
                self.url_databases.extend(UrlDatabase::parse(url));
            }
            let location = std::str::from_utf8(url)
                .ok()
                .and_then(TargetLocation::from_url);
            self.url_locations
                .extend(location.map(|location| (target.name.clone(), location)));
        }
        let keys = data.map(|data| data.into_keys().collect());
        self.keys.insert(name.to_owned(), keys);
    }
}

/// Returns the location in the URL of each target whose Secret the operator has read or found missing.
pub(super) fn compared_urls(
    workflow: &RightsWorkflow,
    secrets: &BTreeMap<String, SecretKeys>,
    locations: &Locations,
) -> BTreeMap<String, Option<TargetLocation>> {
    let targets = workflow.spec.targets.iter().filter(|target| {
        let mut credentials = target.credentials().into_iter();
        credentials.any(|(file, key)| file == files::URL && secrets.contains_key(&key.name))
    });
    targets
        .map(|target| (target.name.clone(), locations.get(&target.name).cloned()))
        .collect()
}

/// Returns the names of the Secrets that the targets, the mail relay, the desk and the portal reference.
#[must_use]
pub fn referenced_secrets(workflow: &RightsWorkflow) -> BTreeSet<&str> {
    workflow
        .spec
        .targets
        .iter()
        .flat_map(|target| target.secrets())
        .chain(mail_secrets(workflow))
        .map(|key| key.name.as_str())
        .chain(workflow.spec.desk.iter().flat_map(desk_secrets))
        .chain(super::portal::certificate_secret(&workflow.spec))
        .collect()
}

pub(super) fn mail_secrets(workflow: &RightsWorkflow) -> impl Iterator<Item = &SecretKeyRef> {
    let credentials = workflow.spec.mail.iter().flat_map(MailSpec::credentials);
    credentials.map(|(_, key)| key)
}

/// Returns the names of the Secrets that the desk's spec references.
fn desk_secrets(desk: &DeskSpec) -> impl Iterator<Item = &str> {
    let keys = desk.credentials().into_iter();
    let certificate = desk.certificate_from.iter();
    keys.map(|(_, key)| key.name.as_str())
        .chain(certificate.map(|from| from.secret_ref.name.as_str()))
}

/// Returns why a referenced Secret key is unavailable, or `None` if it is not known to be missing.
pub(super) fn missing_key_message(
    secrets: &BTreeMap<String, SecretKeys>,
    key_ref: &SecretKeyRef,
) -> Option<String> {
    let SecretKeyRef { name, key } = key_ref;
    // A Secret that the operator may not read is not reported as missing.
    let Some(keys) = secrets.get(name)? else {
        return Some(format!("Secret {name} does not exist"));
    };
    if keys.contains(key) {
        return None;
    }
    let mut available: Vec<&str> = keys
        .iter()
        .map(String::as_str)
        .take(MAX_LISTED_KEYS)
        .collect();
    if keys.len() > MAX_LISTED_KEYS {
        available.push("…");
    }
    let available = if available.is_empty() {
        "the Secret is empty".to_owned()
    } else {
        format!("available keys: {}", available.join(", "))
    };
    Some(format!("Secret {name} has no key {key} ({available})"))
}
