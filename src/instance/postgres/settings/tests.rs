//! Tests of the rendered PostgreSQL configuration.

use super::*;
use domicile_api::PrivacyDataStore;
use kube::CustomResourceExt;
use proptest::prelude::*;

fn parameter_map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect()
}

fn render_default(
    major: u32,
    user: &BTreeMap<String, String>,
    minimums: &BTreeMap<String, u64>,
) -> String {
    render(&default_input(major, user, minimums))
}

fn render_erasure_target(all_instances_ready: bool, user: &BTreeMap<String, String>) -> String {
    render(&ConfigurationInput {
        is_erasure_target: true,
        all_instances_ready,
        ..default_input(17, user, &BTreeMap::new())
    })
}

fn render_with_stat_statements(enabled: bool, user: &BTreeMap<String, String>) -> String {
    render(&ConfigurationInput {
        stat_statements_enabled: enabled,
        ..default_input(17, user, &BTreeMap::new())
    })
}

fn default_input<'a>(
    major: u32,
    user: &'a BTreeMap<String, String>,
    minimums: &'a BTreeMap<String, u64>,
) -> ConfigurationInput<'a> {
    ConfigurationInput {
        rewrite_days: None,
        system_identifier: None,
        is_importing: false,
        stat_statements_enabled: false,
        backups: None,
        standby_slots: None,
        major,
        instance: "s-1",
        listen: "*",
        port: 5432,
        run_dir: Path::new("/run/domicile"),
        detection_seconds: 3,
        wal_budget: WalBudget {
            volume_bytes: 10 * 1024 * MIB,
            capacity: None,
        },
        is_erasure_target: false,
        all_instances_ready: true,
        user_parameters: user,
        primary_minimums: minimums,
    }
}

/// Returns the last value of a parameter, which is the one that PostgreSQL uses.
fn effective_value<'a>(conf: &'a str, name: &str) -> Option<&'a str> {
    conf.lines()
        .filter_map(|l| l.split_once(" = "))
        .filter(|(k, _)| *k == name)
        .map(|(_, v)| v.trim_matches('\''))
        .next_back()
}

#[test]
fn matches_golden_file() {
    let conf = render_default(
        17,
        &parameter_map(&[("shared_buffers", "256MB")]),
        &BTreeMap::new(),
    );
    assert_eq!(conf, include_str!("../testdata/postgresql.conf"));
}

#[test]
fn stat_statements_skips_utility_statements_and_is_not_saved() {
    let managed = "pg_stat_statements.save";
    let requested = parameter_map(&[(managed, "on"), ("pg_stat_statements.track", "all")]);
    let (allowed, ignored) = filter_user_parameters(&requested);
    assert_eq!(ignored, [managed]);
    let conf = |stat_statements| render_with_stat_statements(stat_statements, &allowed);
    let enabled = conf(true);
    for (name, expected) in [
        ("shared_preload_libraries", "pg_stat_statements"),
        ("pg_stat_statements.track_utility", "off"),
        (managed, "off"),
        ("pg_stat_statements.track", "all"),
    ] {
        assert_eq!(effective_value(&enabled, name), Some(expected), "{name}");
    }
    assert_eq!(effective_value(&conf(false), managed), None);
}

#[test]
fn preloads_libraries_in_order_except_statement_loggers() {
    let requested = parameter_map(&[(
        "shared_preload_libraries",
        "pg_cron, auto_explain, pg_stat_statements, citus",
    )]);
    for (stat_statements, loaded) in [
        (true, "pg_stat_statements, pg_cron, citus"),
        (false, "pg_cron, citus"),
    ] {
        let conf = render_with_stat_statements(stat_statements, &requested);
        assert_eq!(
            effective_value(&conf, "shared_preload_libraries"),
            Some(loaded)
        );
        assert_eq!(conf.matches("shared_preload_libraries").count(), 1);
    }
}

#[test]
fn sets_only_parameters_that_the_version_supports() {
    let none = BTreeMap::new();
    let minimums = BTreeMap::new();
    assert_eq!(
        effective_value(
            &render_default(15, &none, &minimums),
            "reserved_connections"
        ),
        None
    );
    assert_eq!(
        effective_value(&render_default(16, &none, &minimums), "allow_alter_system"),
        None
    );
    let newest = render_default(18, &none, &minimums);
    assert_eq!(effective_value(&newest, "allow_alter_system"), Some("off"));
    assert_eq!(
        effective_value(&newest, "idle_replication_slot_timeout"),
        Some("0")
    );
}

#[test]
fn reserved_connections_scale_with_max_connections() {
    let reserved = |requested: &str, minimum: u64| {
        let minimums = [("max_connections".to_owned(), minimum)].into();
        let conf = render_default(
            17,
            &parameter_map(&[("max_connections", requested)]),
            &minimums,
        );
        effective_value(&conf, "reserved_connections")
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    // PostgreSQL starts only if some connections remain after these and the ten for the superuser.
    assert_eq!(
        ["11", "19", "100", "1000", "many"].map(|requested| reserved(requested, 0)),
        [0, 1, 18, 18, 0]
    );
    assert_eq!(reserved("11", 100), 18);
}

#[test]
fn user_parameter_overrides_default() {
    let conf = render_default(
        17,
        &parameter_map(&[("tcp_keepalives_idle", "60")]),
        &BTreeMap::new(),
    );
    assert_eq!(effective_value(&conf, "tcp_keepalives_idle"), Some("60"));
    assert_eq!(conf.matches("tcp_keepalives_idle").count(), 1);
}

#[test]
fn caps_user_wal_size_at_volume_limit() {
    let within_limit = render_default(
        17,
        &parameter_map(&[("min_wal_size", "2GB")]),
        &BTreeMap::new(),
    );
    assert_eq!(within_limit.matches("min_wal_size").count(), 1);
    assert_eq!(effective_value(&within_limit, "min_wal_size"), Some("2GB"));
    let too_large = render_default(
        17,
        &parameter_map(&[("max_wal_size", "1TB")]),
        &BTreeMap::new(),
    );
    assert_eq!(effective_value(&too_large, "max_wal_size"), Some("2560MB"));
}

#[test]
fn disables_wal_recycling_for_erasure_targets() {
    let user = parameter_map(&[("wal_recycle", "on")]);
    let conf = render_erasure_target(true, &user);
    assert_eq!(effective_value(&conf, "wal_recycle"), Some("off"));
    assert_eq!(effective_value(&conf, "wal_keep_size"), Some("32MB"));
    // An unavailable instance needs more WAL after a failover, or it must be re-cloned.
    let conf = render_erasure_target(false, &user);
    assert_eq!(effective_value(&conf, "wal_recycle"), Some("off"));
    assert_eq!(effective_value(&conf, "wal_keep_size"), Some("204MB"));
    let without_erasure = render_default(17, &user, &BTreeMap::new());
    assert_eq!(effective_value(&without_erasure, "wal_recycle"), Some("on"));
    assert_eq!(
        effective_value(&without_erasure, "wal_keep_size"),
        Some("204MB")
    );
}

#[test]
fn ignores_and_reports_reserved_parameters() {
    let (allowed, ignored) = filter_user_parameters(&parameter_map(&[
        ("fsync", "off"),
        ("auto_explain.log_min_duration", "0"),
        ("include", "/etc/passwd"),
        ("recovery_min_apply_delay", "10min"),
        ("work_mem", "8MB"),
        ("bad name", "1"),
        ("domicile.backups_rest", "on"),
        ("jit", "off\nfsync = off"),
    ]));
    assert_eq!(allowed, parameter_map(&[("work_mem", "8MB")]));
    assert_eq!(
        ignored,
        [
            "auto_explain.log_min_duration",
            "bad name",
            "domicile.backups_rest",
            "fsync",
            "include",
            "jit",
            "recovery_min_apply_delay"
        ]
    );
}

#[test]
fn parameters_rejected_by_crd_schema_are_reserved() {
    let crd = serde_json::to_string(&PrivacyDataStore::crd()).unwrap();
    let list = crd
        .split("k in [")
        .find(|list| list.starts_with("'allow_"))
        .and_then(|s| s.split(']').next())
        .unwrap();
    let names: Vec<_> = list
        .split(',')
        .map(|n| n.trim().trim_matches('\''))
        .collect();
    assert!(names.len() > 40, "{names:?}");
    for name in names {
        assert!(RESERVED.contains(&name), "{name}");
    }
}

#[test]
fn raises_parameters_to_primary_minimums() {
    let minimums: BTreeMap<String, u64> = [
        ("max_connections", 300),
        ("max_prepared_xacts", 10),
        ("max_worker_processes", 8),
        ("max_wal_senders", 30),
    ]
    .into_iter()
    .map(|(k, v)| (k.to_owned(), v))
    .collect();
    let conf = render_default(17, &parameter_map(&[("max_connections", "200")]), &minimums);
    assert_eq!(effective_value(&conf, "max_connections"), Some("300"));
    assert_eq!(
        effective_value(&conf, "max_prepared_transactions"),
        Some("10")
    );
    assert_eq!(effective_value(&conf, "max_worker_processes"), None);
    assert_eq!(effective_value(&conf, "max_wal_senders"), Some("30"));
    let conf = render_default(17, &parameter_map(&[("max_connections", "400")]), &minimums);
    assert_eq!(effective_value(&conf, "max_connections"), Some("400"));
}

#[test]
fn renders_upstream_file() {
    assert_eq!(
        render_upstream(None, "s_2"),
        "# Written by Domicile; changes are overwritten.\nprimary_conninfo = ''\nprimary_slot_name = ''\n\
         max_standby_streaming_delay = 0\nmax_standby_archive_delay = 0\n"
    );
    let text = render_upstream(Some("host='s-1' hostaddr='10.0.0.1'"), "s_2");
    assert!(text.contains("primary_conninfo = 'host=''s-1'' hostaddr=''10.0.0.1''"));
    assert!(text.ends_with("primary_slot_name = 's_2'\n"));
}

proptest! {
    #[test]
    fn quoted_value_stays_on_one_line(value in "\\PC{0,30}", extra in "[\n\r'\\\\]{0,4}") {
        let quoted = quote(&format!("{value}{extra}"));
        prop_assert!(!quoted.contains('\n') && !quoted.contains('\r'));
        // Inside the value, quotes are doubled and no lone backslash escapes the closing quote.
        let inner = &quoted[1..quoted.len() - 1];
        let mut chars = inner.chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '\'' => prop_assert_eq!(chars.next(), Some('\'')),
                '\\' => prop_assert!(chars.next().is_some()),
                _ => {}
            }
        }
    }

    #[test]
    fn user_parameters_never_override_fixed_settings(name in "[a-z_]{1,12}", index in 0usize..RESERVED.len()) {
        let user = parameter_map(&[(RESERVED[index], "evil"), (name.as_str(), "evil")]);
        let (allowed, _) = filter_user_parameters(&user);
        let conf = render_default(17, &allowed, &BTreeMap::new());
        for reserved in RESERVED {
            prop_assert_ne!(effective_value(&conf, reserved), Some("evil"));
        }
    }
}
