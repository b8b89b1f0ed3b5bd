//! Reads what an import must know about the source and about the store. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use serde::Deserialize;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::source::Source;
use super::{ImportContext, ImportRequest, query_value};
use crate::postgres::locale::LOCALE_SQL;
use crate::postgres::session::redact_error;
use domicile_api::privacy_data_store::{DatabaseLocale, ImportMode, PERMITTED_GROUPS};

pub const OBJECTS_SQL: &str = concat!(
    "WITH RECURSIVE schemas AS (SELECT tableoid, * FROM pg_namespace n WHERE ",
    domicile_api::is_user_schema_sql!(),
    "),\n",
    include_str!("objects.sql")
);
const OLDEST_MAJOR: i32 = 13;

/// The server-wide settings that change the results of queries, unless the store has the same default.
const SERVER_SETTINGS_SQL: &str = "SELECT pg_catalog.to_jsonb(ARRAY(SELECT s FROM (SELECT pg_catalog.lower(name) AS name, setting AS value \
    FROM pg_catalog.pg_settings WHERE source IN ('configuration file', 'command line') AND setting <> boot_val \
    AND setting NOT IN ('UTC', 'Etc/UTC', 'pg_catalog.english') AND name IN ('TimeZone', 'DateStyle', 'IntervalStyle', 'search_path', 'bytea_output', \
    'default_text_search_config', 'default_transaction_isolation', 'standard_conforming_strings', 'lc_monetary', 'lc_numeric', 'lc_time')) s))";

/// The source database. The names of relations are qualified and quoted, and those of roles are not.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Inventory {
    pub major: u32,
    /// The role in the source's URI.
    pub login: String,
    pub bytes: u64,
    pub encoding: String,
    pub locale: DatabaseLocale,
    pub icu_rules: Option<String>,
    pub owner: String,
    /// The owners of objects.
    pub owners: BTreeSet<String>,
    /// The owners of tables with row-level security.
    pub secure_owners: BTreeSet<String>,
    /// The privilege, grantee (`None` for `PUBLIC`) and grant option of each grant on the database.
    pub grants: Vec<(String, Option<String>, bool)>,
    pub roles: Vec<SourceRole>,
    /// The roles that can connect.
    pub logins: Vec<String>,
    /// The roles that have a session other than Domicile's.
    pub application_logins: BTreeSet<String>,
    /// The roles of workers that may also insert rows.
    pub inserting_logins: BTreeSet<String>,
    /// Each policy, as `NAME ON TABLE`, with its roles.
    pub policies: Vec<(String, Vec<String>)>,
    /// Later entries take precedence.
    pub settings: Vec<Setting>,
    pub extensions: Vec<Extension>,
    pub tables: Vec<Table>,
    pub sequences: Vec<String>,
    /// The populated materialized views.
    pub views: Vec<String>,
    pub findings: BTreeMap<Finding, Vec<String>>,
    pub fingerprint: String,
    pub store: StoreFacts,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SourceRole {
    pub name: String,
    pub inherits: bool,
    pub bypasses_rls: bool,
    pub is_privileged: bool,
    pub has_connection_limit: bool,
    /// Each group, with the options `INHERIT` and `SET` that memberships have since PostgreSQL 16.
    pub groups: Vec<(String, [Option<bool>; 2])>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Setting {
    pub role: Option<String>,
    pub name: String,
    pub value: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Extension {
    pub name: String,
    pub schema: String,
    /// Its configuration tables.
    pub tables: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Table {
    pub name: String,
    pub is_logged: bool,
    pub has_full_identity: bool,
    /// The columns that are not generated, as an SQL list.
    pub columns: String,
}

/// A property of the source that matters to an import. `preflight` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Finding {
    SharedLogin,
    MissingMembership,
    Unreadable,
    HiddenRows,
    Subscriptions,
    ReservedSchema,
    PublishesAll,
    EnumHash,
    NotTableOwner,
    CannotReplicate,
    WalLevel,
    UnboundedSlot,
    NoFreeSlot,
    LargeObjects,
    NoIdentity,
    IncomparableIdentity,
    UnloggedRows,
    ReplicaTriggers,
    EventTriggers,
    Replication,
    ExtensionGrants,
}

/// What the store's PostgreSQL server offers.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoreFacts {
    pub major: u32,
    pub free_bytes: u64,
    pub extensions: BTreeSet<String>,
    pub roles: BTreeSet<String>,
    pub privileged_roles: BTreeSet<String>,
    /// Whether every role may change a parameter, by its lowercase name.
    pub parameters: BTreeMap<String, bool>,
}

pub async fn read_fingerprint(source: &Client) -> anyhow::Result<String> {
    query_value(
        source,
        &[OBJECTS_SQL, include_str!("fingerprint.sql")].concat(),
    )
    .await
}

impl Inventory {
    pub async fn read(
        context: &ImportContext,
        request: &ImportRequest,
        source: &Source,
        store: &Client,
        erasure_roles: &BTreeSet<String>,
    ) -> anyhow::Result<Box<Self>> {
        let (client, spec) = (source.client(), &request.spec);
        let major: i32 = source
            .query("SELECT current_setting('server_version_num')::int / 10000")
            .await?;
        anyhow::ensure!(
            major >= OLDEST_MAJOR,
            "the source runs PostgreSQL {major}: upgrade it to {OLDEST_MAJOR} or later"
        );
        // A change after this query is detected later.
        let fingerprint = read_fingerprint(client).await?;
        let named = Vec::from_iter(
            spec.roles
                .iter()
                .map(|role| &role.name)
                .chain([&spec.database.owner])
                .chain(request.import.rename_roles.keys()),
        );
        let sql = [
            OBJECTS_SQL,
            &include_str!("inventory.sql").replace(":locale", LOCALE_SQL),
        ]
        .concat();
        let row = client
            .query_one(&sql, &[&named, &Vec::from_iter(erasure_roles)])
            .await
            .map_err(|e| redact_error(&e))
            .context("failed to read the source's catalog")?;
        let mut inventory: Box<Self> = serde_json::from_value(row.try_get(0)?)?;
        let unpinned = source.connect_with("").await?;
        let mut defaults: Vec<Setting> =
            serde_json::from_value(query_value(&unpinned.client, SERVER_SETTINGS_SQL).await?)?;
        defaults.retain(|setting| !spec.postgres.parameters.contains_key(&setting.name));
        inventory.settings.splice(..0, defaults);
        (inventory.fingerprint, inventory.store) =
            (fingerprint, read_store_facts(context, store).await?);
        if request.import.mode == ImportMode::Online {
            inventory.check_replication(context, source).await?;
        }
        Ok(inventory)
    }

    async fn check_replication(
        &mut self,
        context: &ImportContext,
        source: &Source,
    ) -> anyhow::Result<()> {
        let mut found = Vec::new();
        if let Err(error) = source
            .replication_command(&context.tools, "IDENTIFY_SYSTEM")
            .await
        {
            found.push((Finding::CannotReplicate, error.to_string()));
        }
        if !self.findings.contains_key(&Finding::Unreadable)
            && !self.findings.contains_key(&Finding::HiddenRows)
        {
            found.extend(
                self.populated_unlogged_tables(source)
                    .await?
                    .into_iter()
                    .map(|name| (Finding::UnloggedRows, name)),
            );
        }
        for Table { name, .. } in self.tables.iter().filter(|table| table.has_full_identity) {
            let parsed = source
                .client()
                .prepare(&format!("SELECT DISTINCT * FROM ONLY {name}"))
                .await;
            if parsed.is_err_and(|e| e.code() == Some(&SqlState::UNDEFINED_FUNCTION)) {
                found.push((Finding::IncomparableIdentity, name.clone()));
            }
        }
        for (finding, name) in found {
            self.findings.entry(finding).or_default().push(name);
        }
        Ok(())
    }

    pub async fn populated_unlogged_tables(&self, source: &Source) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for Table { name, .. } in self.tables.iter().filter(|table| !table.is_logged) {
            if source
                .query(&format!("SELECT EXISTS (SELECT FROM ONLY {name})"))
                .await?
            {
                names.push(name.clone());
            }
        }
        Ok(names)
    }
}

async fn read_store_facts(context: &ImportContext, store: &Client) -> anyhow::Result<StoreFacts> {
    let sql = format!(
        "SELECT jsonb_build_object('extensions', ARRAY(SELECT name FROM pg_available_extensions), 'roles', ARRAY(SELECT rolname FROM pg_roles), \
         'privilegedRoles', ARRAY(SELECT r.rolname FROM pg_roles r, pg_roles g WHERE pg_has_role(r.oid, g.oid, 'MEMBER') \
           AND (g.rolsuper OR g.rolcreaterole OR g.rolname ~ '^pg_' AND g.rolname NOT IN ('pg_database_owner', '{}'))), \
         'parameters', (SELECT jsonb_object_agg(lower(name), context = 'user') FROM pg_settings))",
        PERMITTED_GROUPS.join("', '")
    );
    let space = nix::sys::statvfs::statvfs(&context.tools.volume_root)?;
    Ok(StoreFacts {
        major: context.tools.binaries.major,
        free_bytes: space.blocks_available() * space.fragment_size(),
        ..serde_json::from_value(query_value(store, &sql).await?)?
    })
}
