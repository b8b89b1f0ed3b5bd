//! Validates the spec of a workflow against its residency policy and the stores that it references,
//! and resolves the configuration file that its pods read.
//!
//! Besides the checks that also apply to stores, this module verifies that:
//!
//! - the policy permits a gateway, and the exports that it serves, in some region
//! - the policy permits workers in each pool's region
//! - every target has a worker pool that may access it
//! - the policies of the target stores permit the workflow's locations (`store_residency`)
//!
//! Validation does no I/O. If the spec requests any forbidden region, the operator stops creating
//! objects for the workflow in all regions until the spec is fixed. Existing pods in permitted
//! regions keep running.

use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::observe::ObservedState;
use super::referenced_secrets::UrlDatabase;
use super::rule_checks::{check_last_applied, check_rules, has_empty_field};
use super::store_copies::{derived_lookup, resolve_copies};
use super::store_residency;
use crate::common::effective_policy::{PolicyUsage, Problem};
use crate::common::store_database::store_database;
use crate::coordination::CoordinationError;
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::DatabaseAccess;
use domicile_api::privacy_data_store::{RightsAccess, TableAccess};
use domicile_api::residency_policy::Data;
use domicile_api::rights_targets::{PostgreSqlTarget, Resolution, Target};
use domicile_api::rights_workflow::WorkerPool;
use domicile_coordination::store_declaration::merge_table_access;
use domicile_requests::workflow_file;
use domicile_rules::residency::ResidencyPermissions;

/// The default of `settleSeconds` for a Redis target.
const CACHE_SETTLE_SECONDS: i32 = 2;

const MAX_CONFIG_BYTES: usize = 1 << 20;

/// The part of a workflow's spec that the residency policy permits, and the problems with the rest.
#[derive(Clone, Debug)]
pub struct ValidatedSpec<'a> {
    /// The effective permissions of the workflow's policy.
    pub permissions: ResidencyPermissions,
    /// The regions in which this cluster's gateways may run, sorted.
    pub gateway_regions: Vec<String>,
    /// This cluster's worker pools in permitted regions.
    pub pools: Vec<&'a WorkerPool>,
    /// The configuration for the pods. `None` unless every target could be resolved.
    pub config: Option<workflow_file::Workflow>,
    /// The database privileges that the workflow needs in each store, by store name.
    pub access: BTreeMap<String, RightsAccess>,
    /// Validation problems. The operator creates nothing new while this is not empty.
    pub problems: Vec<Problem>,
    /// Where the workflow holds a target store's data against that store's policy.
    pub store_conflicts: Vec<String>,
}

impl ValidatedSpec<'_> {
    /// Returns a spec of which nothing has been validated yet.
    #[must_use]
    pub fn new(permissions: ResidencyPermissions) -> Self {
        Self {
            permissions,
            gateway_regions: Vec::new(),
            pools: Vec::new(),
            config: None,
            access: BTreeMap::new(),
            problems: Vec::new(),
            store_conflicts: Vec::new(),
        }
    }

    /// Returns whether exports are permitted wherever this cluster's gateways and desks may run.
    #[must_use]
    pub fn may_serve_exports(&self) -> bool {
        let mut regions = self.gateway_regions.iter();
        regions.all(|region| self.permissions.permits(Data::Export, region))
    }
}

/// Validates a workflow against its residency policy and the stores that it references.
///
/// Returns an error only if no validation is possible, for example because the policy does not
/// exist. All other problems are listed in the result.
pub fn validate(observed: &ObservedState) -> Result<ValidatedSpec<'_>, Problem> {
    let spec = &observed.workflow.spec;
    let namespace = observed.workflow.namespace().unwrap_or_default();
    if let Some(Err(error @ CoordinationError::ClusterMismatch(_))) = observed.shared_view() {
        return Err(Problem {
            reason: reasons::INVALID,
            message: format!("store {}: {error}", spec.ledger_ref.name),
        });
    }
    let locality = observed.locality();
    let resolved = PolicyUsage {
        policy_name: &spec.residency_policy_ref.name,
        policy: observed.policy.as_deref(),
        namespace_policy: observed.namespace_policy.as_deref(),
        namespace: &namespace,
        namespace_labels: &observed.namespace_labels,
        regions: &observed.regions,
    }
    .resolve()?;
    let permissions = resolved.permissions;
    let mut problems: Vec<Problem> = resolved.exceeds_namespace_policy.into_iter().collect();
    let region_exists = |name: &str| observed.regions.iter().any(|r| r.name_any() == name);
    let mut pools = Vec::new();
    for pool in spec.workers.pools.iter().filter(|p| locality.has_pool(p)) {
        if let Err(refusal) = permissions.check(Data::Worker, &pool.region) {
            problems.push(Problem::new(
                reasons::REGION_NOT_PERMITTED,
                refusal.to_string(),
            ));
            continue;
        }
        pools.push(pool);
        if !region_exists(&pool.region) {
            problems.push(Problem {
                reason: reasons::REGION_NOT_FOUND,
                message: format!(
                    "Region {} does not exist: create it, or correct spec.workers.pools",
                    pool.region
                ),
            });
        }
    }
    let mut gateway_regions: Vec<String> = permissions
        .regions(Data::Gateway)
        .filter(|r| region_exists(r))
        .map(str::to_owned)
        .collect();
    if gateway_regions.is_empty() {
        problems.push(Problem {
            reason: reasons::REGION_NOT_PERMITTED,
            message: format!(
                "ResidencyPolicy {} does not permit Gateway in any existing Region, so no gateway can run to accept requests: add an \
                 entry with data: Gateway to the policy's spec.permits",
                permissions.policy_name()
            ),
        });
    }
    match check_exports(&permissions, &gateway_regions) {
        // Existing gateways stay up to date, because requests and opt-outs must still be accepted.
        Some(problem) => problems.push(problem),
        None => gateway_regions.retain(|region| permissions.permits(Data::Export, region)),
    }
    gateway_regions.retain(|region| locality.has_region(region));
    let mut validated = ValidatedSpec {
        gateway_regions,
        pools,
        problems,
        ..ValidatedSpec::new(permissions)
    };
    let mut is_refused = false;
    for conflict in store_residency::find_conflicts(observed, &validated) {
        is_refused |= conflict.is_new;
        validated.problems.extend(
            conflict
                .is_new
                .then(|| Problem::new(reasons::LAXER_THAN_STORE, conflict.message.clone())),
        );
        validated.store_conflicts.push(conflict.message);
    }
    match resolve_config(observed, &mut validated.access) {
        Ok(config)
            if config
                .to_json()
                .is_ok_and(|json| json.len() > MAX_CONFIG_BYTES) =>
        {
            let message = "the rules of all targets exceed the 1 MiB of the workers' ConfigMap, even when compressed: use schema patterns and wildcards";
            validated
                .problems
                .push(Problem::new(reasons::INVALID, message.to_owned()));
        }
        // The running pods must not receive a refused target.
        Ok(config) => validated.config = Some(config).filter(|_| !is_refused),
        Err(problems) => validated.problems.extend(problems),
    }
    Ok(validated)
}

/// Returns a problem if gateways are permitted in `regions`, but may serve exports in none of them.
fn check_exports(permissions: &ResidencyPermissions, regions: &[String]) -> Option<Problem> {
    if regions.iter().any(|r| permissions.permits(Data::Export, r)) {
        return None;
    }
    let refusal = permissions.check(Data::Export, regions.first()?).err()?;
    Some(Problem {
        reason: reasons::REGION_NOT_PERMITTED,
        message: format!(
            "gateways and the desk cannot serve exports, because no Region is permitted for both Gateway and Export: {refusal}. Add a \
             common Region to both entries, or remove the Export entry"
        ),
    })
}

/// Resolves the configuration that the pods read, and fills `access` with the access needed in each
/// store.
fn resolve_config(
    observed: &ObservedState,
    access: &mut BTreeMap<String, RightsAccess>,
) -> Result<workflow_file::Workflow, Vec<Problem>> {
    let workflow = &observed.workflow;
    let (name, spec) = (workflow.name_any(), &workflow.spec);
    let mut problems = observed.locality().problems(&observed.clusters.local);
    problems.extend(observed.rules_files.unusable.clone());
    problems.extend(check_rules(spec));
    problems.extend(check_last_applied(workflow));
    if has_empty_field(workflow) {
        let message = "erasures are suspended until the workflow is valid";
        problems.push(Problem::new(reasons::INVALID, message.to_owned()));
    }
    let ledger = &spec.ledger_ref.name;
    let entry = |access: &mut BTreeMap<String, RightsAccess>, store: &str| {
        let initial = RightsAccess {
            workflow: name.clone(),
            drill: workflow.is_shadow(),
            ledger_login: !workflow.is_shadow(),
            ..RightsAccess::default()
        };
        access.entry(store.to_owned()).or_insert(initial).clone()
    };
    let mut ledger_access = entry(access, ledger);
    ledger_access.ledger = true;
    access.insert(ledger.clone(), ledger_access);
    let database = workflow.ledger_database();
    let ledger = match observed.stores.get(ledger) {
        Some(store) => store_database(store, database),
        None => {
            problems.push(store_not_found(ledger, "spec.ledgerRef"));
            None
        }
    };
    let (mut targets, resolve_copies) = (Vec::new(), resolve_copies(observed));
    for target in &spec.targets {
        match resolve_target(observed, target) {
            Ok(resolved) => targets.extend(resolved),
            Err(problem) => problems.push(problem),
        }
        if let Some(postgres) = &target.postgresql
            && let Some(store) = &postgres.store_ref
            && observed.stores.contains_key(&store.name)
            && observed.locality().has_target(target)
        {
            let mut store_access = entry(access, &store.name);
            let resolution = spec
                .resolve
                .as_ref()
                .filter(|r| r.target == target.name || resolve_copies.contains(&target.name));
            store_access
                .tables
                .extend(table_access(postgres, resolution));
            store_access.content_scan |= postgres.content_scan.is_some();
            access.insert(store.name.clone(), store_access);
        }
    }
    for (store, found) in &observed.stores {
        let application = &found.spec.database;
        let mut urls = observed.url_databases.iter();
        if urls.any(|url| url.user == application.owner && url.database == application.name) {
            let mut store_access = entry(access, store);
            store_access.owner_login = true;
            access.insert(store.clone(), store_access);
        }
        let is_declared = |url: &&UrlDatabase| {
            found
                .spec
                .databases
                .iter()
                .any(|database| database.name == url.database)
                && (url.user == application.owner
                    || found.spec.roles.iter().any(|role| role.name == url.user))
        };
        let databases = observed.url_databases.iter().filter(is_declared);
        let databases = BTreeSet::from_iter(databases.map(|url| DatabaseAccess {
            name: url.database.clone(),
            role: url.user.clone(),
        }));
        if !databases.is_empty() {
            let databases = Vec::from_iter(databases);
            let store_access = RightsAccess {
                databases,
                ..entry(access, store)
            };
            access.insert(store.clone(), store_access);
        }
    }
    for store_access in access.values_mut() {
        store_access.tables = merge_table_access(std::mem::take(&mut store_access.tables));
    }
    // A store without instances is not reported as a problem, because its own status gives the
    // cause.
    let has_unresolved_targets = targets.len() < spec.targets.len();
    match ledger {
        Some(ledger) if problems.is_empty() && !has_unresolved_targets => {
            Ok(workflow_file::Workflow {
                name,
                namespace: workflow.namespace().unwrap_or_default(),
                regimes: spec.regimes.clone(),
                identifiers: spec.identifiers.clone(),
                former_identifiers: spec.former_identifiers.clone(),
                promptness_seconds: spec.promptness_seconds,
                closed_requests_months: spec.retention.closed_requests_months,
                revision: revision(workflow) - observed.rules_files.behind,
                nobody_found: spec.nobody_found,
                accepted_omissions: spec.accepted_omissions.clone(),
                keys_lost_at: observed.keys.as_ref().and_then(|k| k.lost_at),
                lost_days: observed
                    .keys
                    .iter()
                    .flat_map(|k| k.lost_days.clone())
                    .collect(),
                ledger_replacement: super::ledger_identity::replacement(observed),
                sharing: workflow_file::DataSharing {
                    duplicate_until: super::ledger_identity::duplicate_until(observed),
                    ..super::overlap::sharing(observed)
                },
                has_invalid_rule: observed.rules_files.has_invalid_rule,
                second_person: spec
                    .desk
                    .iter()
                    .flat_map(|desk| desk.second_person.clone())
                    .collect(),
                has_desk: spec.desk.is_some(),
                cluster: None,
                remote_targets: Vec::new(),
                resolve: spec.resolve.clone(),
                derived_lookup: derived_lookup(spec),
                resolve_copies,
                mail: spec.mail.as_ref().map(workflow_file::Mail::from),
                portal: spec.portal.as_ref().map(Into::into),
                ledger,
                targets,
            })
        }
        _ => Err(problems),
    }
}

/// Returns a number that increases with every spec change, and also when the workflow is deleted
/// and recreated. It leaves room for each rules file that arrives after its digest.
fn revision(workflow: &domicile_api::RightsWorkflow) -> i64 {
    let created_at = workflow.metadata.creation_timestamp.as_ref();
    let created_at = created_at.map_or(0, |t| t.0.as_second());
    created_at.saturating_mul(1_000_000).saturating_add(
        workflow
            .metadata
            .generation
            .unwrap_or(0)
            .saturating_mul(100),
    )
}

fn store_not_found(store: &str, field: &str) -> Problem {
    Problem {
        reason: reasons::STORE_NOT_FOUND,
        message: format!(
            "PrivacyDataStore {store} does not exist in this namespace: create it, or correct {field}"
        ),
    }
}

/// Returns the retained volumes of a target's store in all of its clusters. While those of the other
/// clusters are unknown, the previous ones still count.
fn retained_volumes(
    observed: &ObservedState,
    target: &str,
    store: &Arc<PrivacyDataStore>,
) -> Vec<String> {
    let whole = observed.whole_store(store);
    let status = whole.as_ref().unwrap_or(store).status.iter();
    let mut volumes: Vec<String> = status.flat_map(|s| s.kept_volumes.clone()).collect();
    if whole.is_none()
        && let Some(running) = observed.running_config()
        && let Some(running) = running.targets.into_iter().find(|t| t.name == target)
        && let workflow_file::System::PostgreSql {
            store: Some(database),
            ..
        } = running.system
    {
        volumes.extend(database.kept_volumes);
        volumes.sort();
        volumes.dedup();
    }
    volumes
}

/// Resolves a target, including the regions whose workers may access it. Returns `None` while the
/// target's store has no instances.
fn resolve_target(
    observed: &ObservedState,
    target: &Target,
) -> Result<Option<workflow_file::Target>, Problem> {
    let locality = observed.locality();
    let pools: BTreeSet<&str> = locality.pools_for(target).map(|p| &*p.region).collect();

    let spec = &observed.workflow.spec;
    let reference = target
        .postgresql
        .as_ref()
        .and_then(|t| t.store_ref.as_ref());
    let (store, mut regions) = match reference {
        // The cluster that has the store resolves it.
        Some(_) if !locality.has_target(target) => {
            (None, pools.iter().map(|r| (*r).to_owned()).collect())
        }
        Some(reference) => {
            let field = format!("target {}", target.name);

            let store = observed.stores.get(&reference.name);
            // Stores of the same name in several clusters would count as one target.
            if locality.is_shared()
                && target.cluster.is_none()
                && store.is_none_or(|s| !s.spec.is_multi_cluster())
            {
                return Err(Problem {
                    reason: store.map_or(reasons::STORE_NOT_FOUND, |_| reasons::INVALID),
                    message: format!(
                        "the ledger spans several Kubernetes clusters, but this cluster has no multi-cluster store {} for {field}: \
                         create the store here or, if it spans only some of the ledger's clusters, set cluster on the target to one of \
                         those and apply the workflow in every cluster",
                        reference.name
                    ),
                });
            }
            let store = store.ok_or_else(|| store_not_found(&reference.name, &field))?;
            let database = match observed.workflow.is_shadow() {
                // A shadow workflow (a chaos test's temporary copy) must never use the
                // application's database.
                true => observed.workflow.name_any(),
                false => store.spec.database.name.clone(),
            };
            let Some(mut database) = store_database(store, database) else {
                return Ok(None);
            };
            database.kept_volumes = retained_volumes(observed, &target.name, store);
            let remote = store
                .spec
                .other_clusters()
                .iter()
                .flat_map(|c| &c.placement);
            let placed = store.spec.placement().iter().chain(remote);
            (Some(database), placed.map(|p| p.region.clone()).collect())
        }
        None => (None, target.region.iter().cloned().collect::<Vec<_>>()),
    };
    let system = target.system(store, &spec.targets).ok_or_else(|| Problem {
        reason: reasons::TARGET_NOT_SUPPORTED,
        message: format!(
            "target {} has type {:?}, which this release does not support, so no request could complete: remove the target, or \
             upgrade to a release that supports the type",
            target.name, target.kind
        ),
    })?;
    let cluster = target.cluster.iter().map(|name| format!("cluster {name}"));
    let target_regions = Vec::from_iter(regions.iter().cloned().chain(cluster)).join(", ");
    regions.retain(|r| pools.contains(r.as_str()));
    regions.sort();
    regions.dedup();
    if regions.is_empty() && !system.is_manual() {
        return Err(Problem {
            reason: reasons::NO_POOL,
            message: format!(
                "target {} is located in {target_regions}, where spec.workers.pools has no worker pool. Workers only access targets in their own \
                 region: add a pool for the region of the target",
                target.name
            ),
        });
    }
    // Applications refill a cache from reads that started before the erasure.
    let default_settle_seconds = target.redis.as_ref().map_or(0, |_| CACHE_SETTLE_SECONDS);
    Ok(Some(workflow_file::Target {
        name: target.name.clone(),
        regions,
        settle_seconds: target.settle_seconds.unwrap_or(default_settle_seconds),
        residue_days: target.residue_days,
        withhold: target.withhold.clone(),
        disclose: target.disclose.clone(),
        login: target.login(),
        system,
    }))
}

/// Returns the table privileges that each rule of a PostgreSQL target needs.
fn table_access(postgres: &PostgreSqlTarget, resolution: Option<&Resolution>) -> Vec<TableAccess> {
    let erased = postgres.erase.iter().map(TableAccess::from);
    let read_only = |table: &String| TableAccess {
        table: table.clone(),
        ..TableAccess::default()
    };
    let updated = postgres.opt_out.iter().map(|rule| TableAccess {
        clear_columns: rule.set.keys().cloned().collect(),
        ..read_only(&rule.table)
    });
    let retained = postgres.retain.iter().map(|rule| &rule.table);
    let read = retained.chain(resolution.and_then(|r| r.table.as_ref()));
    erased.chain(updated).chain(read.map(read_only)).collect()
}
