//! Lists the PostgreSQL parameters that users cannot set, because Domicile's guarantees depend on
//! them. [`RESERVED`] is the only such list. The CRD rejects these parameters. If one bypasses
//! validation, the instance manager ignores and reports it.
//!
//! Also computes the connection limits, and the fingerprint (hash) that detects parameter changes.

use std::collections::BTreeMap;

use serde_json::json;
use sha2::{Digest as _, Sha256};

/// Returns a fingerprint of `spec.postgres.parameters`, including any libraries. The operator and
/// the instances compare fingerprints to check that they refer to the same parameters.
#[must_use]
pub fn fingerprint(parameters: &BTreeMap<String, String>) -> String {
    let digest = Sha256::digest(json!(parameters).to_string().as_bytes());
    hex::encode(&digest[..8])
}

/// `superuser_reserved_connections`: the connections that only the instance manager may use.
pub const SUPERUSER_CONNECTIONS: u64 = 10;

/// Returns the `max_connections` that a store's parameters request: 100 if it is unset, and 0 if it
/// is not a number.
#[must_use]
pub fn max_connections(parameters: &BTreeMap<String, String>) -> u64 {
    let requested = parameters.get("max_connections");
    requested.map_or(100, |value| value.trim().parse().unwrap_or(0))
}

/// Returns the value of `reserved_connections` (PostgreSQL 16 and later): a fifth of the
/// non-superuser connections, and at most 18.
///
/// Only rights workflows and rewinding standbys may use these connections, so an application that
/// leaks connections cannot block privacy requests. 18 is enough for two gateways, the operator,
/// and a worker that erases and exports at the same time. Lookups, opt-outs and resolutions can
/// need more (see docs/stores/parameters.md), but a higher value would take connections from the applications
/// of existing stores.
#[must_use]
pub fn reserved_connections(max_connections: u64) -> u64 {
    (max_connections.saturating_sub(SUPERUSER_CONNECTIONS) / 5).min(18)
}

/// Parameters that Domicile manages: addresses, files, TLS, replication and durability. The list
/// also covers parameters that could delay clients or a new primary, write statements (and thus
/// personal data) to the logs, or load third-party code into the server.
pub const RESERVED: &[&str] = &[
    "allow_alter_system",
    "allow_system_table_mods",
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "archive_mode",
    "cluster_name",
    "config_file",
    "data_directory",
    "data_sync_retry",
    "db_user_namespace",
    "debug_print_parse",
    "debug_print_plan",
    "debug_print_raw_parse",
    "debug_print_rewritten",
    // Clients require a read-write session, and would find none.
    "default_transaction_read_only",
    "dynamic_library_path",
    "external_pid_file",
    "fsync",
    "full_page_writes",
    "hba_file",
    "hosts_file",
    "hot_standby",
    "ident_file",
    "idle_replication_slot_timeout",
    "ignore_checksum_failure",
    "ignore_invalid_pages",
    // Directives rather than parameters, but written the same way.
    "include",
    "include_dir",
    "include_if_exists",
    "jit_provider",
    "lc_messages",
    "listen_addresses",
    "local_preload_libraries",
    "log_destination",
    "log_directory",
    "log_duration",
    "log_error_verbosity",
    "log_line_prefix",
    "log_min_duration_sample",
    "log_min_duration_statement",
    "log_min_error_statement",
    "log_min_messages",
    "log_parameter_max_length",
    "log_parameter_max_length_on_error",
    "log_statement",
    "log_statement_sample_rate",
    "log_transaction_sample_rate",
    "logging_collector",
    "max_replication_slots",
    "max_slot_wal_keep_size",
    "max_wal_senders",
    "password_encryption",
    "port",
    // These would delay every connection, including those of a new primary and its standbys.
    "post_auth_delay",
    "pre_auth_delay",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    // An elected standby must replay its remaining WAL first, so this would delay a failover.
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "reserved_connections",
    "restart_after_crash",
    "restore_command",
    // A core dump would leave memory contents on the volume.
    "send_abort_for_crash",
    "send_abort_for_kill",
    "session_preload_libraries",
    "shared_preload_libraries",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_ciphers",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "ssl_ecdh_curve",
    "ssl_groups",
    "ssl_key_file",
    "ssl_max_protocol_version",
    "ssl_min_protocol_version",
    "ssl_passphrase_command",
    "ssl_passphrase_command_supports_reload",
    "ssl_prefer_server_ciphers",
    "ssl_sni",
    "ssl_tls13_ciphers",
    "superuser_reserved_connections",
    "sync_replication_slots",
    "synchronized_standby_slots",
    "synchronous_commit",
    "synchronous_standby_names",
    "unix_socket_directories",
    "unix_socket_group",
    "unix_socket_permissions",
    "wal_keep_size",
    "wal_level",
    "wal_log_hints",
    "wal_receiver_status_interval",
    "wal_receiver_timeout",
    "wal_retrieve_retry_interval",
    "wal_sender_timeout",
    "zero_damaged_pages",
];

/// Parameter that lists the libraries to load at server start. Users set it through
/// `spec.postgres.libraries`.
pub const LIBRARIES: &str = "shared_preload_libraries";

/// The setting that is `on` if the user has acknowledged that logs may hold personal data.
pub const STATEMENT_LOGGING: &str = "domicile.statement_logging";
/// The entry for `spec.postgres.hba` among the requested parameters. PostgreSQL does not get it.
pub const HBA_RULES: &str = "domicile.hba";

/// The [`RESERVED`] parameters that users can set after that acknowledgment.
const LOGGING_PARAMETERS: [&str; 6] = [
    "log_duration",
    "log_min_duration_sample",
    "log_min_duration_statement",
    "log_statement",
    "log_statement_sample_rate",
    "log_transaction_sample_rate",
];

/// Returns whether a parameter requires that acknowledgment.
#[must_use]
pub fn logs_statements(name: &str) -> bool {
    LOGGING_PARAMETERS.contains(&name) || name.starts_with(RESERVED_PREFIX)
}

/// Returns the CEL rule on `spec.postgres` that requires that acknowledgment.
#[must_use]
pub fn logging_rule() -> String {
    format!(
        "has(self.personalDataInLogs) || ((!has(self.libraries) || {}) \
         && (!has(self.parameters) || !self.parameters.exists(k, k in ['{}'] || k.startsWith('{RESERVED_PREFIX}'))))",
        libraries_rule().replace("self", "self.libraries"),
        LOGGING_PARAMETERS.join("', '")
    )
}

/// Libraries that require the acknowledgment, because they write SQL statements to the logs.
pub const LOGGING_LIBRARIES: [&str; 2] = ["auto_explain", "pgaudit"];

/// Validation message for [`logging_rule`].
pub const LOGGING_LIBRARIES_MESSAGE: &str = "pgaudit, auto_explain and parameters such as log_statement write SQL statements, which can contain \
    personal data, to the logs: set spec.postgres.personalDataInLogs to Acknowledged, or remove them and use `kubectl domicile slow`";

/// Returns the CEL rule that rejects the [`LOGGING_LIBRARIES`].
#[must_use]
pub fn libraries_rule() -> String {
    let quoted_names = LOGGING_LIBRARIES.map(|name| format!("'{name}'")).join(", ");
    format!("!self.exists(l, l in [{quoted_names}])")
}

/// All parameters of `auto_explain` are reserved, because it writes SQL statements to the logs.
const RESERVED_PREFIX: &str = "auto_explain.";

/// Returns whether users are forbidden to set a parameter. `name` must be lowercase.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name) || name.starts_with(RESERVED_PREFIX)
}

/// Returns a CEL expression that is true if `k` is a reserved parameter.
fn is_reserved_cel() -> String {
    let list = RESERVED
        .iter()
        .filter(|name| !logs_statements(name))
        .map(|name| format!("'{name}'"))
        .collect::<Vec<_>>()
        .join(", ");
    format!("k in [{list}]")
}

/// Returns the CEL rule that rejects reserved parameters.
#[must_use]
pub fn rule() -> String {
    format!("!self.exists(k, {})", is_reserved_cel())
}

/// Returns the CEL message expression for [`rule`], which lists the offending parameters. It uses
/// `format`, because `join` and `+` would exceed the API server's cost limit for names of unknown
/// length.
#[must_use]
pub fn message() -> String {
    format!(
        "'parameters %s are managed by Domicile and cannot be set: remove them from spec.postgres.parameters (see \
            docs/stores/parameters.md)'.format([self.filter(k, {})])",
        is_reserved_cel()
    )
}
