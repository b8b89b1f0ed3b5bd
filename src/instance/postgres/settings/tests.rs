//! Tests of the rendered PostgreSQL configuration.

use super::*;
use domicile_api::PrivacyDataStore;
use kube::CustomResourceExt;
use proptest::prelude::*;

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect()
}

fn rendered(major: u32, user: &BTreeMap<String, String>, floors: &BTreeMap<String, u64>) -> String {
    rendered_for((false, true), major, user, floors)
}

fn rendered_for(
    (erases, complete): (bool, bool),
    major: u32,
    user: &BTreeMap<String, String>,
    floors: &BTreeMap<String, u64>,
) -> String {
    rendered_with(false, (erases, complete), major, user, floors)
}

fn rendered_with(
    counts_statements: bool,
    (erases, complete): (bool, bool),
    major: u32,
    user: &BTreeMap<String, String>,
    floors: &BTreeMap<String, u64>,
) -> String {
    render(&ConfigurationInput {
        counts_statements,
        backups: None,
        standby_slots: None,
        major,
        instance: "s-1",
        listen: "*",
        port: 5432,
        run: Path::new("/run/domicile"),
        detection_seconds: 3,
        volume: VolumeRoom {
            bytes: 10 * 1024 * MEGABYTE,
            fits: None,
        },
        erases,
        complete,
        user,
        floors,
    })
}

/// Returns the last value of a parameter, which is the one that PostgreSQL uses.
fn value<'a>(conf: &'a str, name: &str) -> Option<&'a str> {
    conf.lines()
        .filter_map(|l| l.split_once(" = "))
        .filter(|(k, _)| *k == name)
        .map(|(_, v)| v.trim_matches('\''))
        .next_back()
}

#[test]
fn the_whole_file() {
    let conf = rendered(17, &map(&[("shared_buffers", "256MB")]), &BTreeMap::new());
    assert_eq!(conf, include_str!("../testdata/postgresql.conf"));
}

#[test]
fn statements_are_counted_without_utility_statements_and_kept_in_no_file_of_the_volume() {
    let own = "pg_stat_statements.save";
    let asked = map(&[(own, "on"), ("pg_stat_statements.track", "all")]);
    let (kept, left_out) = split(&asked);
    assert_eq!(left_out, [own]);
    let none = BTreeMap::new();
    let conf = |counts| rendered_with(counts, (false, true), 17, &kept, &none);
    let with = conf(true);
    for (name, is) in [
        ("shared_preload_libraries", "pg_stat_statements"),
        ("pg_stat_statements.track_utility", "off"),
        (own, "off"),
        ("pg_stat_statements.track", "all"),
    ] {
        assert_eq!(value(&with, name), Some(is), "{name}");
    }
    assert_eq!(value(&conf(false), own), None);
}

#[test]
fn libraries_are_loaded_in_order_and_those_that_log_statements_are_not() {
    let asked = map(&[(
        "shared_preload_libraries",
        "pg_cron, auto_explain, pg_stat_statements, citus",
    )]);
    let none = BTreeMap::new();
    for (counts, loaded) in [
        (true, "pg_stat_statements, pg_cron, citus"),
        (false, "pg_cron, citus"),
    ] {
        let conf = rendered_with(counts, (false, true), 17, &asked, &none);
        assert_eq!(value(&conf, "shared_preload_libraries"), Some(loaded));
        assert_eq!(conf.matches("shared_preload_libraries").count(), 1);
    }
}

#[test]
fn versions_differ_in_what_they_know() {
    let none = BTreeMap::new();
    let floors = BTreeMap::new();
    assert_eq!(
        value(&rendered(15, &none, &floors), "reserved_connections"),
        None
    );
    assert_eq!(
        value(&rendered(16, &none, &floors), "allow_alter_system"),
        None
    );
    let newest = rendered(18, &none, &floors);
    assert_eq!(value(&newest, "allow_alter_system"), Some("off"));
    assert_eq!(value(&newest, "idle_replication_slot_timeout"), Some("0"));
}

#[test]
fn places_that_an_application_cannot_take_leave_it_most() {
    let reserved = |asked: &str, floor: u64| {
        let floors = [("max_connections".to_owned(), floor)].into();
        let conf = rendered(17, &map(&[("max_connections", asked)]), &floors);
        value(&conf, "reserved_connections")
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    // PostgreSQL starts only if some connections remain after these and the ten for the superuser.
    assert_eq!(
        ["11", "19", "100", "1000", "many"].map(|asked| reserved(asked, 0)),
        [0, 1, 18, 18, 0]
    );
    assert_eq!(reserved("11", 100), 18);
}

#[test]
fn a_user_parameter_replaces_a_suggestion() {
    let conf = rendered(17, &map(&[("tcp_keepalives_idle", "60")]), &BTreeMap::new());
    assert_eq!(value(&conf, "tcp_keepalives_idle"), Some("60"));
    assert_eq!(conf.matches("tcp_keepalives_idle").count(), 1);
}

#[test]
fn how_large_the_log_is_may_be_said_as_far_as_it_fits() {
    let own = rendered(17, &map(&[("min_wal_size", "2GB")]), &BTreeMap::new());
    assert_eq!(own.matches("min_wal_size").count(), 1);
    assert_eq!(value(&own, "min_wal_size"), Some("2GB"));
    let much = rendered(17, &map(&[("max_wal_size", "1TB")]), &BTreeMap::new());
    assert_eq!(value(&much, "max_wal_size"), Some("2560MB"));
}

#[test]
fn where_people_are_erased_no_file_of_the_log_is_used_again() {
    let user = map(&[("wal_recycle", "on")]);
    let conf = rendered_for((true, true), 17, &user, &BTreeMap::new());
    assert_eq!(value(&conf, "wal_recycle"), Some("off"));
    assert_eq!(value(&conf, "wal_keep_size"), Some("32MB"));
    // An unavailable instance needs more WAL after a failover, or it must be re-cloned.
    let conf = rendered_for((true, false), 17, &user, &BTreeMap::new());
    assert_eq!(value(&conf, "wal_recycle"), Some("off"));
    assert_eq!(value(&conf, "wal_keep_size"), Some("204MB"));
    let elsewhere = rendered(17, &user, &BTreeMap::new());
    assert_eq!(value(&elsewhere, "wal_recycle"), Some("on"));
    assert_eq!(value(&elsewhere, "wal_keep_size"), Some("204MB"));
}

#[test]
fn reserved_parameters_are_left_out_and_named() {
    let (kept, ignored) = split(&map(&[
        ("fsync", "off"),
        ("auto_explain.log_min_duration", "0"),
        ("include", "/etc/passwd"),
        ("recovery_min_apply_delay", "10min"),
        ("work_mem", "8MB"),
        ("bad name", "1"),
        ("jit", "off\nfsync = off"),
    ]));
    assert_eq!(kept, map(&[("work_mem", "8MB")]));
    assert_eq!(
        ignored,
        [
            "auto_explain.log_min_duration",
            "bad name",
            "fsync",
            "include",
            "jit",
            "recovery_min_apply_delay"
        ]
    );
}

#[test]
fn what_the_schema_refuses_is_reserved_here_too() {
    let crd = serde_json::to_string(&PrivacyDataStore::crd()).unwrap();
    let list = crd
        .split("k in [")
        .nth(1)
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
fn a_standby_has_at_least_what_its_primary_had() {
    let floors: BTreeMap<String, u64> = [
        ("max_connections", 300),
        ("max_prepared_xacts", 10),
        ("max_worker_processes", 8),
        ("max_wal_senders", 30),
    ]
    .into_iter()
    .map(|(k, v)| (k.to_owned(), v))
    .collect();
    let conf = rendered(17, &map(&[("max_connections", "200")]), &floors);
    assert_eq!(value(&conf, "max_connections"), Some("300"));
    assert_eq!(value(&conf, "max_prepared_transactions"), Some("10"));
    assert_eq!(value(&conf, "max_worker_processes"), None);
    assert_eq!(value(&conf, "max_wal_senders"), Some("30"));
    let conf = rendered(17, &map(&[("max_connections", "400")]), &floors);
    assert_eq!(value(&conf, "max_connections"), Some("400"));
}

#[test]
fn the_upstream_file() {
    assert_eq!(
        upstream(None, "s_2"),
        "# Written by Domicile; changes are overwritten.\nprimary_conninfo = ''\nprimary_slot_name = ''\n\
         max_standby_streaming_delay = 0\nmax_standby_archive_delay = 0\n"
    );
    let text = upstream(Some("host='s-1' hostaddr='10.0.0.1'"), "s_2");
    assert!(text.contains("primary_conninfo = 'host=''s-1'' hostaddr=''10.0.0.1''"));
    assert!(text.ends_with("primary_slot_name = 's_2'\n"));
}

proptest! {
    #[test]
    fn no_value_leaves_its_line(value in "\\PC{0,30}", extra in "[\n\r'\\\\]{0,4}") {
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
    fn no_user_parameter_beats_a_fixed_one(name in "[a-z_]{1,12}", which in 0usize..RESERVED.len()) {
        let user = map(&[(RESERVED[which], "evil"), (name.as_str(), "evil")]);
        let (kept, _) = split(&user);
        let conf = rendered(17, &kept, &BTreeMap::new());
        for reserved in RESERVED {
            prop_assert_ne!(value(&conf, reserved), Some("evil"));
        }
    }
}
