//! Renders an instance's `postgresql.conf` from Domicile's defaults, the user's parameters and the
//! fixed settings, and its include file `upstream.conf`, which sets `primary_conninfo`.
//!
//! Rendering is deterministic, so changes are detected by comparing the output. User parameters
//! cannot weaken durability or TLS, and enable the logging of statements only with the
//! acknowledgment that logs may hold personal data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::stat_statements;
use super::wal_size::WalBudget;
use domicile_api::names;
use domicile_api::parameters::{self, HBA_RULES, LIBRARIES, LOGGING_LIBRARIES, STATEMENT_LOGGING};

pub use domicile_api::parameters::{RESERVED, is_reserved};

/// The user's parameters that a standby must set at least as high as its primary: the name, the
/// name in `pg_controldata`, and the default.
pub const PRIMARY_MINIMUM_PARAMETERS: [(&str, &str, u64); 4] = [
    ("max_connections", "max_connections", 100),
    ("max_locks_per_transaction", "max_locks_per_xact", 64),
    ("max_prepared_transactions", "max_prepared_xacts", 0),
    ("max_worker_processes", "max_worker_processes", 8),
];

/// A pod cannot use its node's huge pages unless it requests them. With PostgreSQL's default, `try`,
/// the allocation succeeds on a node that has them, and the first access raises SIGBUS.
pub const NO_HUGE_PAGES: (&str, &str) = ("huge_pages", "off");

/// PostgreSQL's `log_line_prefix`, which `logs` parses.
pub const LOG_LINE_PREFIX: &str = "domicile %p %e [%b] ";

/// The include file with `primary_conninfo`, next to `postgresql.conf`.
pub const UPSTREAM_FILE: &str = "upstream.conf";
/// The file that sets `synchronous_standby_names`, next to `postgresql.conf`.
pub const SYNC_FILE: &str = "sync.conf";

/// The custom setting with the public key of the erasure journal, the list of erasures that a
/// restore re-applies. Workers (the pods that execute privacy requests) encrypt its entries with
/// this key. Every session can read it.
pub const JOURNAL_RECIPIENT_SETTING: &str = "domicile.sealed_for";
/// The custom setting with the number of days after which no backup contains data that is erased
/// today.
pub const BACKUP_EXPIRY_DAYS_SETTING: &str = "domicile.backups_gone_after_days";

/// The custom setting that is `on` while writing to the bucket is suspended, so that workers do not
/// wait for it.
pub const BACKUPS_SUSPENDED_SETTING: &str = "domicile.backups_rest";

/// The custom setting with the number of days within which large tables are rewritten after an erasure.
const REWRITE_DAYS_SETTING: &str = "domicile.rewrite_days";
/// The custom setting with the store's system identifier, by which workers recognize the database
/// after a major version upgrade.
const SYSTEM_IDENTIFIER_SETTING: &str = "domicile.system_identifier";
/// The custom setting with the fingerprint of the file, which shows which version PostgreSQL has
/// loaded.
const FINGERPRINT_SETTING: &str = "domicile.configuration";

/// The backup settings that workers read from PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The public key with which workers encrypt erasure journal entries.
    pub journal_recipient: String,
    /// The number of days after which no backup contains erased data.
    pub expiry_days: Option<u32>,
    /// Whether new backups are suspended.
    pub suspended: bool,
}

/// The maximum `wal_keep_size` while privacy requests erase from this PostgreSQL cluster's tables.
/// It is low because retained WAL holds erased data. It applies only while all instances are
/// available.
pub const ERASURE_WAL_KEEP_MIB: u64 = 32;

/// The remedy for an overridden `synchronous_standby_names`. It avoids `ALTER SYSTEM RESET`, which
/// [`render`] disables from PostgreSQL 17 on.
pub const SYNC_NAMES_OVERRIDDEN_HINT: &str = "synchronous_standby_names is overridden; remove it from data/postgresql.auto.conf on the volume, \
    then run SELECT pg_reload_conf()";

/// The inputs of [`render`].
#[derive(Clone, Debug)]
pub struct ConfigurationInput<'a> {
    /// PostgreSQL's major version.
    pub major: u32,
    /// The system identifier that the data had before any upgrade.
    pub system_identifier: Option<&'a str>,
    /// The name of this instance.
    pub instance: &'a str,
    /// The value of `listen_addresses`. Empty to disable TCP.
    pub listen: &'a str,
    pub port: u16,
    /// The directory for sockets, keys and configuration files.
    pub run_dir: &'a Path,
    /// The failure detection timeout in effect.
    pub detection_seconds: u32,
    pub wal_budget: WalBudget,
    /// Whether workflows erase from the store's tables, in which case old WAL segments must be
    /// removed.
    pub is_erasure_target: bool,
    /// Whether all instances are available, in which case none of them needs old WAL.
    pub all_instances_ready: bool,
    /// The backup settings for workers, if the store has backups.
    pub backups: Option<&'a BackupSettings>,
    /// The user's parameters that passed validation.
    pub user_parameters: &'a BTreeMap<String, String>,
    /// The primary's values of [`PRIMARY_MINIMUM_PARAMETERS`] and `max_wal_senders`, by their names
    /// in `pg_controldata`.
    pub primary_minimums: &'a BTreeMap<String, u64>,
    /// Whether to load `pg_stat_statements`.
    pub stat_statements_enabled: bool,
    /// The physical slots that consumers of failover slots wait for. `None` disables slot synchronization.
    pub standby_slots: Option<&'a BTreeSet<String>>,
    /// The number of days within which large tables are rewritten, if they are.
    pub rewrite_days: Option<u32>,
    /// Whether this is a primary that imports a database.
    pub is_importing: bool,
}

/// Returns the timeout of replication connections, in seconds. It is twice the failure detection
/// time, to tolerate load spikes, and between 5 and 600.
#[must_use]
pub fn replication_timeout(detection_seconds: u32) -> u32 {
    detection_seconds.saturating_mul(2).clamp(5, 600)
}

const MIB: u64 = 1024 * 1024;

/// Splits the user's parameters into the allowed ones and the names of those that are reserved or
/// malformed.
#[must_use]
pub fn filter_user_parameters(
    user: &BTreeMap<String, String>,
) -> (BTreeMap<String, String>, Vec<String>) {
    let mut allowed = BTreeMap::new();
    let mut ignored = Vec::new();
    let may_log = user.contains_key(STATEMENT_LOGGING);
    for (name, value) in user.iter().filter(|(name, _)| *name != HBA_RULES) {
        let lower = name.to_ascii_lowercase();
        let managed = stat_statements::FIXED_SETTINGS
            .iter()
            .any(|(managed, _)| *managed == lower);
        if managed
            || is_reserved(&lower) && !(may_log && parameters::logs_statements(name))
            || lower.starts_with("domicile.") && name != STATEMENT_LOGGING
            || !is_valid_parameter_name(name)
            || value.contains(['\n', '\r', '\0'])
        {
            ignored.push(name.clone());
        } else {
            allowed.insert(name.clone(), value.clone());
        }
    }
    (allowed, ignored)
}

/// Returns whether `name` is a plain parameter name that cannot inject other syntax.
fn is_valid_parameter_name(name: &str) -> bool {
    let is_valid_part = |p: &str| {
        p.bytes()
            .next()
            .is_some_and(|b| b.is_ascii_lowercase() || b == b'_')
            && p.bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
    };
    name.len() <= 63 && name.split('.').count() <= 2 && name.split('.').all(is_valid_part)
}

/// Renders `postgresql.conf`.
#[must_use]
pub fn render(input: &ConfigurationInput<'_>) -> String {
    let mut out = String::from("# Written by Domicile; changes are overwritten.\n");
    let mut set = |name: &str, value: &str| {
        let _ = writeln!(out, "{name} = {}", quote(value));
    };

    // Defaults, which the user's parameters override.
    let max_wal_size = format!("{}MB", input.wal_budget.default_max_wal_size());
    let min_wal_size = format!("{}MB", input.wal_budget.default_min_wal_size());
    let temp_file_limit = format!("{}MB", input.wal_budget.temp_file_limit());
    for (name, value) in [
        ("timezone", "UTC"),
        ("log_timezone", "UTC"),
        ("default_text_search_config", "pg_catalog.english"),
        ("tcp_keepalives_idle", "15"),
        ("tcp_keepalives_interval", "5"),
        ("tcp_keepalives_count", "3"),
        // Limits how long a dead client holds its connection.
        ("tcp_user_timeout", "30s"),
        ("max_wal_size", max_wal_size.as_str()),
        ("min_wal_size", min_wal_size.as_str()),
        ("temp_file_limit", temp_file_limit.as_str()),
        NO_HUGE_PAGES,
    ] {
        if !input.user_parameters.contains_key(name) {
            set(name, value);
        }
    }
    for (name, value) in input
        .user_parameters
        .iter()
        .filter(|(name, _)| *name != LIBRARIES)
    {
        set(name, value);
    }
    for (name, value) in raised_parameters(input.user_parameters, input.primary_minimums) {
        set(name, &value.to_string());
    }
    for (name, megabytes) in input.wal_budget.capped_parameters(input.user_parameters) {
        set(name, &format!("{megabytes}MB"));
    }

    for (name, value) in fixed_settings(input) {
        set(name, &value);
    }
    if let Some(identifier) = input.system_identifier {
        set(SYSTEM_IDENTIFIER_SETTING, identifier);
    }
    if let Some(backups) = input.backups {
        set(JOURNAL_RECIPIENT_SETTING, &backups.journal_recipient);
        if let Some(days) = backups.expiry_days {
            set(BACKUP_EXPIRY_DAYS_SETTING, &days.to_string());
        }
        if backups.suspended {
            set(BACKUPS_SUSPENDED_SETTING, "on");
        }
    }
    for file in [UPSTREAM_FILE, SYNC_FILE] {
        let _ = writeln!(out, "include {}", quote(file));
    }
    out
}

/// Appends a fingerprint setting to the configuration. Returns the new text and the fingerprint,
/// which sessions can read once PostgreSQL has loaded the file.
#[must_use]
pub fn append_fingerprint(mut text: String) -> (String, String) {
    let digest = Sha256::digest(text.as_bytes());
    let fingerprint = hex::encode(&digest[..8]);
    let _ = writeln!(text, "{FINGERPRINT_SETTING} = {}", quote(&fingerprint));
    (text, fingerprint)
}

/// Returns the parameters that must be raised above the user's or default value to match the
/// primary. A standby refuses to start with a lower value, and every instance starts as a standby.
#[must_use]
pub fn raised_parameters(
    user: &BTreeMap<String, String>,
    minimums: &BTreeMap<String, u64>,
) -> BTreeMap<&'static str, u64> {
    PRIMARY_MINIMUM_PARAMETERS
        .into_iter()
        .filter_map(|(name, control_name, default)| {
            let minimum = minimums.get(control_name)?;
            let configured = user
                .get(name)
                .map_or(Some(default), |v| v.trim().parse().ok())?;
            (*minimum > configured).then_some((name, *minimum))
        })
        .collect()
}

/// Returns the higher of the two values of each parameter.
#[must_use]
pub fn highest_minimums(
    mut minimums: BTreeMap<String, u64>,
    others: &BTreeMap<String, u64>,
) -> BTreeMap<String, u64> {
    for (name, other) in others {
        let minimum = minimums.entry(name.clone()).or_default();
        *minimum = (*minimum).max(*other);
    }
    minimums
}

/// Returns `reserved_connections` for the effective `max_connections`, which is never below the
/// primary's value.
fn reserved_connections(user: &BTreeMap<String, String>, minimums: &BTreeMap<String, u64>) -> u64 {
    let minimum = minimums.get("max_connections").copied().unwrap_or(0);
    parameters::reserved_connections(parameters::max_connections(user).max(minimum))
}

/// Returns `shared_preload_libraries`. The user's libraries load after Domicile's, so that they
/// take precedence.
fn preload_libraries(input: &ConfigurationInput<'_>) -> String {
    let builtin = input
        .stat_statements_enabled
        .then_some(stat_statements::LIBRARY);
    let requested = input
        .user_parameters
        .get(LIBRARIES)
        .map_or("", String::as_str);
    let requested = parse_library_list(requested, input.user_parameters)
        .filter(|library| *library != stat_statements::LIBRARY);
    builtin
        .into_iter()
        .chain(requested)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Parses a comma-separated library list. Libraries that log statements are dropped unless the
/// `user` parameters have the acknowledgment.
pub fn parse_library_list<'a>(
    libraries: &'a str,
    user: &BTreeMap<String, String>,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let may_log = user.contains_key(STATEMENT_LOGGING);
    let names = libraries.split(',').map(str::trim);
    names.filter(move |name| !name.is_empty() && (may_log || !LOGGING_LIBRARIES.contains(name)))
}

/// Returns the settings that the user's parameters cannot override.
fn fixed_settings(input: &ConfigurationInput<'_>) -> Vec<(&'static str, String)> {
    let path = |name: &str| input.run_dir.join(name).display().to_string();
    let timeout = format!("{}s", replication_timeout(input.detection_seconds));
    // Replication slots retain the WAL that standbys need. `wal_keep_size` covers the periods
    // without a slot, and standbys that were down during a failover. Erased data remains in the WAL
    // for just as long.
    let max_keep_mib = if input.is_erasure_target && input.all_instances_ready {
        ERASURE_WAL_KEEP_MIB
    } else {
        1024
    };
    let keep_mib = (input.wal_budget.volume_bytes / 50 / MIB)
        .clamp(16, max_keep_mib)
        .min(input.wal_budget.capacity.unwrap_or(u64::MAX));
    let senders = input
        .primary_minimums
        .get("max_wal_senders")
        .copied()
        .unwrap_or(0)
        .max(20);
    let superuser_connections = parameters::SUPERUSER_CONNECTIONS.to_string();
    let mut settings: Vec<(&'static str, String)> = [
        ("listen_addresses", input.listen),
        ("unix_socket_permissions", "0700"),
        ("external_pid_file", ""),
        ("ssl", "on"),
        ("ssl_min_protocol_version", "TLSv1.2"),
        ("password_encryption", "scram-sha-256"),
        ("wal_level", "logical"),
        ("max_replication_slots", "20"),
        ("hot_standby", "on"),
        // So that a former primary can be rewound rather than cloned.
        ("wal_log_hints", "on"),
        ("fsync", "on"),
        ("full_page_writes", "on"),
        ("synchronous_commit", "on"),
        ("wal_receiver_status_interval", "1s"),
        // A standby that connects before its upstream is promoted waits this long before it
        // requests the new timeline.
        ("wal_retrieve_retry_interval", "100ms"),
        ("recovery_target_timeline", "latest"),
        // A backend crash stops the postmaster, so that the manager detects and counts it.
        ("restart_after_crash", "off"),
        // Prevents clients from locking the manager out.
        (
            "superuser_reserved_connections",
            superuser_connections.as_str(),
        ),
        ("logging_collector", "off"),
        ("log_destination", "stderr"),
        ("lc_messages", "C"),
        ("log_line_prefix", LOG_LINE_PREFIX),
        // Statements, parameters and the key values of failing rows are personal data and must not
        // be logged. The manager redacts client error messages, which may quote a value.
        ("log_statement", "none"),
        ("log_duration", "off"),
        ("log_min_duration_statement", "-1"),
        ("log_min_duration_sample", "-1"),
        ("log_transaction_sample_rate", "0"),
        ("log_parameter_max_length", "0"),
        ("log_parameter_max_length_on_error", "0"),
        ("log_min_error_statement", "panic"),
        ("log_min_messages", "warning"),
        ("log_error_verbosity", "terse"),
    ]
    .into_iter()
    .map(|(k, v)| (k, v.to_owned()))
    .collect();
    settings.extend([
        ("port", input.port.to_string()),
        (
            "unix_socket_directories",
            input.run_dir.display().to_string(),
        ),
        ("hba_file", path("conf/pg_hba.conf")),
        ("ident_file", path("conf/pg_ident.conf")),
        ("ssl_ca_file", path("tls/ca.crt")),
        ("ssl_cert_file", path("tls/tls.crt")),
        ("ssl_key_file", path("tls/tls.key")),
        ("max_wal_senders", senders.to_string()),
        ("wal_keep_size", format!("{keep_mib}MB")),
        (
            "max_slot_wal_keep_size",
            format!("{}MB", input.wal_budget.max_slot_wal_keep_size()),
        ),
        ("wal_sender_timeout", timeout.clone()),
        ("wal_receiver_timeout", timeout),
        ("cluster_name", input.instance.to_owned()),
        ("shared_preload_libraries", preload_libraries(input)),
    ]);
    if input.user_parameters.contains_key(STATEMENT_LOGGING) {
        settings.retain(|(name, _)| {
            !(parameters::logs_statements(name) && input.user_parameters.contains_key(*name))
        });
        settings.push((
            "log_line_prefix",
            LOG_LINE_PREFIX.replace("%b", &format!("%b{}%u/%d", *super::logs::LOGIN_SEPARATOR)),
        ));
    }
    if input.is_importing {
        // On a primary, these affect only subscriptions. A source is silent while it decodes a large transaction.
        settings.extend([
            ("wal_receiver_timeout", "5min".to_owned()),
            ("wal_retrieve_retry_interval", "1s".to_owned()),
        ]);
    }
    settings.extend(
        input
            .rewrite_days
            .map(|days| (REWRITE_DAYS_SETTING, days.to_string())),
    );
    if input.stat_statements_enabled {
        let stat_settings = stat_statements::FIXED_SETTINGS.iter();
        settings.extend(stat_settings.map(|(name, value)| (*name, (*value).to_owned())));
    }
    if input.is_erasure_target {
        // A recycled segment keeps its old content until it is overwritten, which can take weeks on
        // a quiet store.
        settings.push(("wal_recycle", "off".to_owned()));
    }
    if input.major >= 16 {
        let reserved = reserved_connections(input.user_parameters, input.primary_minimums);
        settings.push(("reserved_connections", reserved.to_string()));
    }
    if input.major >= 17 {
        // ALTER SYSTEM would override this file and outlast the manager's later changes.
        settings.push(("allow_alter_system", "off".to_owned()));
        if let Some(slots) = input.standby_slots {
            let slots: Vec<&str> = slots.iter().map(String::as_str).collect();
            settings.extend([
                ("synchronized_standby_slots", slots.join(",")),
                ("sync_replication_slots", "on".to_owned()),
                // Required by slot synchronization. It delays vacuum on the primary, so other stores run without it.
                ("hot_standby_feedback", "on".to_owned()),
            ]);
        }
    }
    if input.major >= 18 {
        settings.push(("idle_replication_slot_timeout", "0".to_owned()));
    }
    settings
}

/// Renders `upstream.conf`. Without an upstream it sets `primary_conninfo` to an empty string
/// explicitly, so that no value from another source makes the standby connect.
#[must_use]
pub fn render_upstream(conninfo: Option<&str>, slot: &str) -> String {
    let slot = if conninfo.is_some() { slot } else { "" };
    // A detached standby must replay its WAL immediately. Its vote waits for the replay, and a
    // query must not delay that.
    let replay_delays = if conninfo.is_some() {
        ""
    } else {
        "max_standby_streaming_delay = 0\nmax_standby_archive_delay = 0\n"
    };
    format!(
        "# Written by Domicile; changes are overwritten.\nprimary_conninfo = {}\nprimary_slot_name = {}\n{replay_delays}",
        quote(conninfo.unwrap_or_default()),
        quote(slot)
    )
}

/// Returns the name of an instance's replication slot.
#[must_use]
pub fn slot_name(instance: &str) -> String {
    names::replication_slot(instance)
}

/// Quotes a value for `postgresql.conf`, escaping quotes, backslashes and line breaks.
#[must_use]
pub fn quote(value: &str) -> String {
    let mut out = String::with_capacity(value.len() + 2);
    out.push('\'');
    for c in value.chars() {
        match c {
            '\'' => out.push_str("''"),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            c => out.push(c),
        }
    }
    out.push('\'');
    out
}

#[cfg(test)]
mod tests;
