//! Derives the blockers of an import, and the ways in which the store will differ from the source. Does no I/O.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_identifier;

use super::inventory::Finding;
use super::roles::ImportPlan;
use domicile_api::privacy_data_store::ImportMode;
use domicile_rules::import::ImportClearance;

/// Leaves room for the remedy in a status entry.
const MAX_LIST_CHARS: usize = 600;

#[derive(Clone, Debug, Default)]
pub struct PreflightReport {
    pub blockers: Vec<String>,
    pub differences: Vec<String>,
    /// Whether loading the schema would only repeat a blocker.
    pub skips_rehearsal: bool,
}

/// Joins names for a message. Returns `None` if there are none.
pub fn list<T: AsRef<str> + Ord>(names: impl IntoIterator<Item = T>) -> Option<String> {
    let (names, mut chars) = (BTreeSet::from_iter(names), 0);
    let shown = Vec::from_iter(names.iter().map(AsRef::as_ref).take_while(|name| {
        chars += name.len() + 2;
        chars <= MAX_LIST_CHARS
    }));
    match names.len() - shown.len() {
        0 => (!shown.is_empty()).then(|| shown.join(", ")),
        more => Some(format!("{} and {more} more", shown.join(", "))),
    }
}

/// Once the data `is_copied`, the import already has its space and its slot.
pub fn assess(
    plan: ImportPlan<'_>,
    clearance: &ImportClearance,
    is_copied: bool,
) -> PreflightReport {
    let (source, store) = (plan.source, &plan.source.store);
    let mut report = PreflightReport {
        blockers: clearance.blockers.clone(),
        ..PreflightReport::default()
    };
    if source.major > store.major {
        report.skips_rehearsal = true;
        report.blockers.push(format!("the source runs PostgreSQL {}: create the store with at least that version in spec.postgres.image", source.major));
    }
    // The compressed dump, and the WAL up to the default `max_wal_size`.
    let needed = source.bytes + source.bytes / 2 + source.bytes.min(1 << 30);
    if !is_copied && store.free_bytes < needed {
        report.blockers.push(format!(
            "the data, its dump and the WAL need {} GiB of free space: increase spec.storage.size",
            needed.div_ceil(1 << 30)
        ));
    }
    for (finding, names) in source
        .findings
        .iter()
        .filter(|(finding, _)| !(is_copied && **finding == Finding::NoFreeSlot))
    {
        report.add_finding(plan, *finding, &list(names).unwrap_or_default());
    }
    report.check_extensions(plan);
    report.check_owners(plan);
    report.check_logins(plan, &clearance.erasure_roles);
    let dropped = source.settings.iter().filter(|s| {
        !plan.keeps_setting(s)
            && s.role
                .as_ref()
                .is_none_or(|role| plan.map_role(role).is_some())
    });
    report.differences.extend(list(dropped.map(|setting| &setting.name)).map(|names| format!("settings of the database or its roles that are privileged, unknown or managed by Domicile are not imported: {names}")));
    if plan
        .request
        .spec
        .database
        .locale
        .as_ref()
        .is_some_and(|locale| !crate::postgres::locale::satisfies(&source.locale, locale))
    {
        report.differences.push(format!("text may sort differently, because spec.database.locale replaces the source's locale {}", serde_json::json!(source.locale)));
    }
    report
}

impl PreflightReport {
    fn add_finding(&mut self, plan: ImportPlan<'_>, finding: Finding, names: &str) {
        let login = escape_identifier(&plan.source.login);
        self.skips_rehearsal |= finding == Finding::Unreadable;
        let blocker = match finding {
            Finding::EventTriggers => {
                return self.differences.push(format!(
                    "event triggers are not imported, because they would run with the superuser's statements: {names}"
                ));
            }
            Finding::Replication => {
                return self.differences.push(format!(
                    "publications, subscriptions and replication slots are not imported, and the cutover disconnects their consumers: {names}"
                ));
            }
            Finding::ExtensionGrants => {
                return self.differences.push(format!(
                    "objects of extensions get their default privileges: {names}"
                ));
            }
            Finding::SharedLogin => {
                format!("role {names} owns objects or has members, so the cutover could not lock out applications: use a dedicated role in spec.import.uriFrom")
            }
            Finding::MissingMembership => {
                format!("the import must act as the database's owner and end sessions: at the source, run GRANT {names} TO {login}")
            }
            Finding::Unreadable => {
                format!("the import cannot read {names}: at the source, grant their owners to {login}")
            }
            Finding::HiddenRows => {
                format!("row-level security hides rows of {names}: at the source, run ALTER ROLE {login} BYPASSRLS")
            }
            Finding::Subscriptions => {
                format!("subscriptions would keep writing to the source: disable {names} there")
            }
            Finding::ReservedSchema => {
                format!("the schema name domicile is reserved: at the source, move {names} to another schema")
            }
            Finding::PublishesAll => {
                format!("{names} would publish the import's own tables, and so stop its subscribers: recreate it with a list of tables or schemas")
            }
            Finding::EnumHash => {
                format!("the hash of an enum differs between servers, so rows of {names} would be in the wrong partitions: partition by another type")
            }
            _ if plan.request.import.mode == ImportMode::Offline => return,
            Finding::NotTableOwner => {
                format!("only owners can publish tables: at the source, run GRANT {names} TO {login}")
            }
            Finding::CannotReplicate => {
                format!("the import cannot replicate ({names}): at the source, run ALTER ROLE {login} REPLICATION, or grant it rds_replication")
            }
            Finding::WalLevel => {
                format!("the source's wal_level is {names}: set it to logical and restart the source, or set spec.import.mode to Offline")
            }
            Finding::UnboundedSlot => {
                "the import's replication slot could fill the source's disk: set max_slot_wal_keep_size there".to_owned()
            }
            Finding::NoFreeSlot => {
                format!("all {names} replication slots of the source are in use: raise max_replication_slots there")
            }
            Finding::LargeObjects => {
                format!("logical replication omits the source's {names} large objects: set spec.import.mode to Offline")
            }
            Finding::NoIdentity => {
                format!("publishing {names} would break UPDATE and DELETE at the source: add a primary key, or run ALTER TABLE … REPLICA IDENTITY FULL (neither may include generated columns, and FULL cannot compare json, xml or geometric columns)")
            }
            Finding::IncomparableIdentity => {
                format!("REPLICA IDENTITY FULL cannot compare a column, such as a json column, of {names}: use a primary key as the replica identity")
            }
            Finding::UnloggedRows => {
                format!("logical replication omits the rows of {names}: at the source, run ALTER TABLE … SET LOGGED")
            }
            Finding::ReplicaTriggers => {
                format!("ALWAYS or REPLICA triggers of {names} would fire again in the store: make them ordinary triggers, or set spec.import.mode to Offline")
            }
        };
        self.blockers.push(blocker);
    }

    fn check_extensions(&mut self, plan: ImportPlan<'_>) {
        let names = || {
            plan.source
                .extensions
                .iter()
                .map(|extension| &extension.name)
        };
        let missing = list(names().filter(|name| !plan.source.store.extensions.contains(*name)));
        self.skips_rehearsal |= missing.is_some();
        self.blockers.extend(missing.map(|names| format!("the image lacks the extensions {names}: choose another spec.postgres.image, or drop them at the source")));
        let undeclared = list(names().filter(|name| {
            plan.source.store.extensions.contains(*name)
                && !plan.request.spec.database.extensions.contains(name)
        }));
        self.blockers.extend(undeclared.map(|names| {
            format!("the source has undeclared extensions: add {names} to spec.database.extensions")
        }));
        let unsupported =
            list(names().filter(|name| ["timescaledb", "citus"].contains(&name.as_str())));
        self.blockers.extend(unsupported.map(|names| format!("{names} keeps rows outside ordinary tables: use its own migration tools instead of spec.import")));
        let tables = list(
            plan.source
                .extensions
                .iter()
                .flat_map(|extension| &extension.tables),
        );
        self.differences.extend(tables.map(|names| {
            format!("rows that you added to tables of extensions are not imported: {names}")
        }));
    }

    fn check_owners(&mut self, plan: ImportPlan<'_>) {
        let (source, owner) = (plan.source, plan.request.spec.database.owner.as_str());
        let reserved = list(
            source
                .owners
                .iter()
                .filter(|name| **name != source.login && plan.map_role(name).is_none()),
        );
        self.blockers.extend(reserved.map(|names| format!("objects belong to roles that are privileged or reserved in the store: give {names} another name in spec.import.renameRoles")));
        let unknown = list(
            plan.request
                .import
                .rename_roles
                .keys()
                .filter(|name| source.roles.iter().all(|role| role.name != **name)),
        );
        self.blockers.extend(unknown.map(|names| {
            format!("the source has no role {names} to import: correct spec.import.renameRoles")
        }));
        if plan.roles().all(|(name, _)| name != owner) {
            self.blockers.push(format!("the source has no role {owner}, so the application would have no privileges: rename its role to {owner} in spec.import.renameRoles"));
        } else if plan.map_role(&source.owner) != Some(owner) {
            self.differences.push(format!(
                "the database belongs to spec.database.owner ({owner}) instead of {}",
                source.owner
            ));
        }
        let merged = Vec::from_iter(
            plan.roles()
                .filter(|(name, role)| {
                    plan.roles()
                        .any(|(other, r)| other == *name && r.name != role.name)
                })
                .map(|(_, role)| &role.name),
        );
        match list(merged) {
            None => {}
            Some(names) if source.secure_owners.is_empty() => self.differences.push(format!(
                "roles that get the same name share their privileges: {names}"
            )),
            Some(names) => self.blockers.push(format!(
                "merging the roles {names} could turn off row-level security for one of them: give each its own name in \
                 spec.import.renameRoles"
            )),
        }
    }

    fn check_logins(&mut self, plan: ImportPlan<'_>, erasure_roles: &BTreeSet<String>) {
        let spec = &plan.request.spec;
        let is_declared = |name: &str| {
            name == spec.database.owner || spec.roles.iter().any(|role| role.name == name)
        };
        for (name, role) in plan.roles() {
            if let Some(declared) = spec
                .roles
                .iter()
                .find(|declared| declared.name == name && declared.privileges.is_none())
            {
                let missing = role
                    .groups
                    .iter()
                    .filter_map(|(group, _)| plan.map_group(group))
                    .filter(|group| {
                        *group != name && declared.member_of.iter().all(|g| g != group)
                    });
                self.blockers.extend(list(missing).map(|groups| format!("role {name} would lose memberships: add {groups} to its memberOf in spec.roles, and rename any with capitals or spaces in spec.import.renameRoles")));
            }
        }
        let reduced = plan.roles().filter(|(_, role)| {
            role.is_privileged
                || role.groups.iter().any(|(group, _)| {
                    plan.map_group(group).is_none() && !group.starts_with("domicile")
                })
        });
        let reduced = reduced
            .filter(|(name, role)| is_declared(name) || plan.source.owners.contains(&role.name));
        self.differences.extend(list(reduced.map(|(name, _)| name)).map(|names| format!("SUPERUSER, CREATEDB, CREATEROLE, REPLICATION and privileged memberships are not imported for {names}")));
        let has_limit = |name: &str| {
            spec.roles
                .iter()
                .any(|role| role.name == name && role.connection_limit.is_some())
        };
        let unlimited = plan.roles().filter(|(name, role)| {
            role.has_connection_limit && is_declared(name) && !has_limit(name)
        });
        self.differences
            .extend(list(unlimited.map(|(name, _)| name)).map(|names| {
                format!("connection limits come only from spec.roles, which has none for {names}")
            }));
        // Only a count, because such roles are often named after people.
        let logins = plan
            .source
            .logins
            .iter()
            .filter(|name| !erasure_roles.contains(*name))
            .filter_map(|name| plan.map_role(name));
        if let count @ 1.. = logins.filter(|name| !is_declared(name)).count() {
            self.differences.push(format!("{count} of the source's login roles are not in spec.roles, and so cannot log in to the store (list them at the source with \\du)"));
        }
        self.check_erasure_roles(plan, erasure_roles, is_declared);
    }

    /// These roles regain `CONNECT` after the cutover, so no application may use one.
    fn check_erasure_roles(
        &mut self,
        plan: ImportPlan<'_>,
        erasure_roles: &BTreeSet<String>,
        is_declared: impl Fn(&str) -> bool,
    ) {
        let is_shared = |name: &&String| {
            **name == plan.source.login
                || plan.source.owners.contains(*name)
                || plan.map_role(name).is_some_and(&is_declared)
                || plan
                    .source
                    .roles
                    .iter()
                    .any(|role| role.groups.iter().any(|(group, _)| group == *name))
        };
        let (shared, own): (Vec<_>, Vec<_>) = erasure_roles.iter().partition(is_shared);
        self.blockers.extend(list(shared).map(|names| {
            format!(
                "workers erase at the source as {names}, which the cutover must lock out: give the workflow's target a role of its own"
            )
        }));
        let (in_use, idle): (Vec<_>, Vec<_>) = own
            .into_iter()
            .partition(|name| plan.source.application_logins.contains(*name));
        self.blockers.extend(list(in_use).map(|names| {
            format!(
                "other clients than workers are connected to the source as {names}, and could write to it after the cutover: give \
                 the workflow's target a role of its own, and a URL without application_name"
            )
        }));
        let inserting = idle.into_iter();
        let inserting = inserting.filter(|name| plan.source.inserting_logins.contains(*name));
        self.differences.extend(list(inserting).map(|names| {
            format!(
                "workers erase as {names}, which can still insert rows at the source after the cutover: make sure that no application \
                 or job uses that role"
            )
        }));
    }
}
