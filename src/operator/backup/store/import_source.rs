//! Passes the source of an import to the instances, and checks that erasures reach both sides.
//!
//! The operator never connects to the source, whose address a tenant chooses.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube::{Api, ResourceExt};

use super::target_adoption::{find_pending_adoption, targets_for_store};
use super::{BackupController, restore, secret};
use crate::common::bucket_credentials::SecretFiles;
use crate::common::context::call_api;
use crate::common::mounted_files::refresh_mounted_files;
use crate::common::owned_objects::OwnedObjects;
use domicile_api::privacy_data_store::Import;
use domicile_api::secrets::SecretKeyRef;
use domicile_api::{PrivacyDataStore, RightsWorkflow, names};
use domicile_rules::import::{CA_FILE, CLEARANCE_FILE, ImportClearance, URI_FILE};
use domicile_shared::postgres::PgConnector;

/// The hosts and database of a URI, and its role.
fn parse_uri(uri: &[u8]) -> Option<((BTreeSet<String>, String), String)> {
    // The query parameters can name files, which the parser rejects.
    let uri = std::str::from_utf8(uri).ok()?.trim().split('?').next()?;
    let connector = PgConnector::from_url(&format!("{uri}?sslmode=disable"), None, "").ok()?;
    let config = connector.config();
    Some((
        (
            connector.endpoints().into_iter().collect(),
            config.get_dbname()?.to_owned(),
        ),
        config.get_user()?.to_owned(),
    ))
}

async fn read_key(
    owned: &OwnedObjects<'_>,
    name: &str,
    key: &str,
) -> anyhow::Result<Option<Vec<u8>>> {
    let secret = Box::pin(call_api(
        "get a Secret for the import",
        owned.secrets().get_opt(name),
    ))
    .await?;
    Ok(secret.and_then(|secret| Some(secret.data?.remove(key)?.0)))
}

pub async fn reconcile(
    controller: &BackupController,
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    import: &Import,
) -> anyhow::Result<()> {
    let (own_secret, mut files, mut clearance) = (
        names::import_secret(owned.name()),
        SecretFiles::new(),
        ImportClearance::default(),
    );
    for (file, field, reference) in [
        (URI_FILE, "uriFrom", Some(&import.uri_from)),
        (CA_FILE, "caFrom", import.ca_from.as_ref()),
    ] {
        let Some(SecretKeyRef { name, key }) = reference.map(|reference| &reference.secret_key_ref)
        else {
            continue;
        };
        let mut content = read_key(owned, name, key).await?;
        if content.is_none() {
            clearance.blockers.push(format!("Secret {name} does not exist or has no key {key}: create it, or correct spec.import.{field}"));
            // The primary needs the last credentials to release the source.
            content = read_key(owned, &own_secret, file).await?;
        }
        files.extend(content.map(|content| (file.to_owned(), content)));
    }
    if let Some((source, _)) = files.get(URI_FILE).and_then(|uri| parse_uri(uri)) {
        let mut workflows = controller.references.workflows.state();
        workflows.retain(|workflow| {
            workflow.namespace().as_deref() == Some(owned.namespace()) && !workflow.is_shadow()
        });
        workflows.sort_by_key(|workflow| workflow.name_any());
        for workflow in workflows {
            check_workflow(owned, &workflow, &source, &mut clearance).await?;
        }
    }
    let pending = find_pending_adoption(
        &controller.workflows,
        &controller.references,
        owned.namespace(),
        owned.name(),
    );
    clearance
        .blockers
        .extend(Box::pin(pending).await?.map(|problem| problem.message));
    files.insert(CLEARANCE_FILE.to_owned(), serde_json::to_vec(&clearance)?);
    if secret::put(owned, store, &own_secret, files).await?.changed {
        let api = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
        refresh_mounted_files(
            &api,
            &restore::list_instance_pods(owned).await?,
            &Timestamp::now().to_string(),
        )
        .await;
    }
    Ok(())
}

async fn check_workflow(
    owned: &OwnedObjects<'_>,
    workflow: &RightsWorkflow,
    source: &(BTreeSet<String>, String),
    clearance: &mut ImportClearance,
) -> anyhow::Result<()> {
    let (name, store) = (workflow.name_any(), owned.name());
    let (mut erases_source, mut erases_store) =
        (false, !targets_for_store(workflow, store).is_empty());
    for target in &workflow.spec.targets {
        let Some(postgresql) = &target.postgresql else {
            continue;
        };
        if let Some(other) = &postgresql.store_ref {
            let service = names::rw(&other.name);
            let is_source = |endpoint: &String| {
                endpoint
                    .split(['.', ':'])
                    .next()
                    .is_some_and(|host| host == service || names::slot(&other.name, host).is_some())
            };
            if source.0.iter().any(is_source) {
                // That store would grant its workers access again during the cutover.
                clearance.blockers.push(format!("the source is store {}, whose workers cannot be locked out: change target {} of RightsWorkflow {name} to urlFrom", other.name, target.name));
            }
        }
        let Some(SecretKeyRef { name: secret, key }) = postgresql
            .url_from
            .as_ref()
            .map(|from| &from.secret_key_ref)
        else {
            continue;
        };
        erases_store |= *secret == names::app_secret(store);
        let Some((_, role)) = read_key(owned, secret, key)
            .await?
            .and_then(|url| parse_uri(&url))
            .filter(|(database, _)| database == source)
        else {
            continue;
        };
        erases_source = true;
        clearance.erasure_roles.insert(role);
        if workflow.spec.resolution_at(&target.name).is_some() {
            clearance.cutover_blockers.push(format!("RightsWorkflow {name} would look up accounts in the outdated source: set its spec.resolve.target to the target of store {store}"));
        }
    }
    match (erases_source, erases_store) {
(true, false) => clearance.blockers.push(format!("RightsWorkflow {name} erases at the source but not in the store: add a target with storeRef {store}")),
(false, true) => clearance.blockers.push(format!("RightsWorkflow {name} would leave erased data at the source: add a target whose urlFrom has the same host, port and database as spec.import.uriFrom")),
_ => {} }
    Ok(())
}
