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
use crate::workflow::effective_rules;
use crate::workflow::observe::read_rules_files;
use domicile_api::privacy_data_store::Import;
use domicile_api::secrets::SecretKeyRef;
use domicile_api::{PrivacyDataStore, RightsWorkflow, names, table_name};
use domicile_rules::import::{CA_FILE, CLEARANCE_FILE, ImportClearance, URI_FILE};
use domicile_shared::postgres::DatabaseAddress;

fn parse_uri(uri: &[u8]) -> Option<(DatabaseAddress, String)> {
    DatabaseAddress::parse(&String::from_utf8_lossy(uri))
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
    // The primary reports a URI that does not parse.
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
    source: &DatabaseAddress,
    clearance: &mut ImportClearance,
) -> anyhow::Result<()> {
    let (name, store) = (workflow.name_any(), owned.name());
    let (mut source_targets, mut store_targets) =
        (BTreeSet::new(), targets_for_store(workflow, store));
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
            if source.endpoints.iter().any(is_source) {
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
        if *secret == names::app_secret(store) {
            store_targets.insert(target.name.clone());
        }
        let Some((_, role)) = read_key(owned, secret, key)
            .await?
            .and_then(|url| parse_uri(&url))
            .filter(|(database, _)| database == source)
        else {
            continue;
        };
        source_targets.insert(target.name.clone());
        clearance.erasure_roles.insert(role);
        if workflow.spec.resolution_at(&target.name).is_some() {
            clearance.cutover_blockers.push(format!("RightsWorkflow {name} would look up accounts in the outdated source: once no other blocker remains, set its spec.resolve.target to the target of store {store}"));
        }
    }
    match (source_targets.is_empty(), store_targets.is_empty()) {
        (true, true) => {}
        (false, true) => clearance.blockers.push(format!(
            "RightsWorkflow {name} erases at the source but not in the store: add a target with storeRef {store}"
        )),
        (true, false) => clearance.blockers.push(format!(
            "RightsWorkflow {name} would leave erased data at the source: add a target whose urlFrom has the same host, port and \
             database as spec.import.uriFrom"
        )),
        (false, false) => {
            let mut workflow = Box::new(workflow.clone());
            let contents = Box::pin(read_rules_files(&owned.ctx.client, &workflow)).await?;
            let unusable = effective_rules::resolve(&mut workflow, &contents, None).unusable;
            let problem = unusable.into_iter().next().map(|problem| problem.message);
            let problem = problem.or_else(|| {
                let at_store = list_opt_outs(&workflow, &store_targets);
                let at_source = list_opt_outs(&workflow, &source_targets);
                let (table, purpose) = at_source.difference(&at_store).next()?;
                Some(format!(
                    "opt-outs for the purpose {purpose} would reach {table} only in the outdated source: copy its optOut rules to \
                     the target of store {store}"
                ))
            });
            let blocker = problem.map(|problem| format!("RightsWorkflow {name}: {problem}"));
            clearance.cutover_blockers.extend(blocker);
        }
    }
    Ok(())
}

/// Returns each table in which these targets record opt-outs, with each purpose.
fn list_opt_outs(
    workflow: &RightsWorkflow,
    names: &BTreeSet<String>,
) -> BTreeSet<(String, &'static str)> {
    let targets = workflow.spec.targets.iter();
    let targets = targets.filter(|target| names.contains(&target.name));
    let rules = targets.flat_map(|target| target.postgresql.iter().flat_map(|t| &t.opt_out));
    let mut opt_outs = BTreeSet::new();
    for rule in rules {
        let (schema, table) = table_name::split_or("public", &rule.table);
        let table = table_name::join("public", &schema, &table);
        opt_outs.extend(rule.purposes.iter().map(|p| (table.clone(), p.as_str())));
    }
    opt_outs
}
