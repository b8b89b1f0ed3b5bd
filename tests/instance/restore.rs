//! Tests restores from a bucket into a new store: recovery targets and erasure replay.

mod descendants;
pub mod fixture;
mod multi_cluster;
mod refusals;
mod released;

use domicile::api::privacy_data_store::InstanceRole;
use domicile::api::rights_targets::OptOutPurpose;
use domicile::backup::base_backup::RecoveryTarget;
use domicile::backup::layout::parse_journal_number;
use domicile::backup::mounted_secret::{SUSPENDED_FILE, SuspendedBackups};
use domicile::erasure::opt_out::{SqlOptOuts, apply_opt_outs};
use domicile::erasure::{
    Connector as _, ConnectorLimits, PostgreSqlConnector, Presence, SocketAddress, Subject,
};
use domicile::operator::backup::store::source_journal;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use domicile::shared::encryption::encrypt;
use domicile::shared::lsn::parse_lsn;
use domicile::shared::postgres::StoreDatabase;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

pub use self::fixture::BackupFixture;
use crate::backup::wait_for_archive;
use crate::bucket_access::BucketAccess;
use crate::fixture::{Fixture, Node, PASSWORD, PORT, wait_until};
use crate::minio::Minio;
use crate::subnet::Subnet;
use crate::workflow_access::{consumers_access, request_access, table_access};

const BACKUP_ID: &str = "20260102T030405Z";
const NOW_SQL: &str =
    "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')";

/// Returns the server's current time as a recovery target.
pub async fn current_time_target(node: &Node) -> RecoveryTarget {
    RecoveryTarget::Time(node.sql(NOW_SQL).await.unwrap().parse().unwrap())
}

/// Backs up a store across a failover, and restores it to the first `target_count` recovery targets.
/// `midway` runs after the base backup.
pub async fn assert_restores_across_failover(
    access: &BucketAccess,
    target_count: usize,
    midway: impl Future<Output = ()>,
) {
    let fixture = Fixture::new(2, "Preferred");
    let backups = BackupFixture::in_bucket(access, &fixture, 2);
    let first = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let second = fixture.start(2);
    fixture.wait_for_ready(2).await;
    let add = async |node: &Node, name: &str| {
        let sql = format!("INSERT INTO customer VALUES ('{name}')");
        node.app_sql(&sql).await.unwrap();
    };
    first
        .app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    add(&first, "one").await;
    let lineage = backups.take_base_backup(&fixture, "s-2").await;
    midway.await;
    add(&first, "two").await;
    let by_time = current_time_target(&first).await;
    let by_lsn = first
        .sql("SELECT pg_current_wal_insert_lsn()")
        .await
        .unwrap();
    let by_lsn = RecoveryTarget::Position(parse_lsn(&by_lsn).unwrap());
    add(&first, "three").await;
    fixture.wait_for_sync_standbys(&first, &[2]).await;
    first.stop().await;
    let _first = fixture.start(1);
    wait_until("the standby is promoted", async || {
        let status = second.status().await;
        status.is_some_and(|status| status.role == InstanceRole::Primary && status.ready)
    })
    .await;
    add(&second, "four").await;
    wait_for_archive(&second, &lineage).await;
    backups.add_foreign_lineage(&lineage).await;
    let late = RecoveryTarget::Time("2100-01-01T00:00:00Z".parse().unwrap());
    let targets = [
        (by_time, "one,two"),
        (RecoveryTarget::Latest, "one,two,three,four"),
        (by_lsn, "one,two"),
        (late, "one,two,three,four"),
    ];
    for (recovery_target, expected) in targets.into_iter().take(target_count) {
        let (_fixture, node, record) = backups.restore_and_start(recovery_target, &[]).await;
        let rows = node
            .app_sql("SELECT string_agg(id, ',') FROM customer")
            .await;
        assert_eq!(rows.as_deref(), Ok(expected), "{recovery_target:?}");
        assert_eq!(
            (record.backup.as_str(), record.listed, record.left),
            (BACKUP_ID, 0, 0)
        );
    }
    let early = RecoveryTarget::Time("2020-01-01T00:00:00Z".parse().unwrap());
    let error = backups
        .restore(&Fixture::new(1, "Preferred"), early, &[])
        .await;
    assert!(
        error
            .unwrap_err()
            .contains("no base backup completed before the recovery target")
    );
}

#[tokio::test]
async fn restores_to_time_or_latest_across_failover() {
    let minio = Minio::start(&Subnet::new(), 1).await;
    Box::pin(assert_restores_across_failover(&minio, 2, async {})).await;
}

#[tokio::test]
#[ignore = "make soak: four restores"]
async fn restores_to_every_kind_of_target_across_failover() {
    let minio = Minio::start(&Subnet::new(), 1).await;
    Box::pin(assert_restores_across_failover(&minio, 4, async {})).await;
}

/// Makes the table `customer` a workflow's target, and waits for the journal that this creates.
pub async fn create_erasure_journal(fixture: &Fixture, node: &Node) {
    let tables = vec![table_access("customer", true, &[])];
    request_access(fixture, consumers_access(tables));
    wait_for_erasure_journal(node).await;
}

async fn wait_for_erasure_journal(node: &Node) {
    wait_until("the erasure journal exists", async || {
        let journal_sql = "SELECT count(*) FROM domicile.erased";
        node.sql_in("app", journal_sql).await.is_ok()
    })
    .await;
}

/// Erases one data subject as a worker does, including the probe that completes the step.
pub async fn erase(node: &Node, table: &str, name: &str) {
    erase_all(node, table, &[name.to_owned()]).await;
}

/// Like [`erase`], for several data subjects in one batch.
pub async fn erase_all(node: &Node, table: &str, names: &[String]) {
    let rules = format!(r#"[{{"table":"{table}","where":{{"id":"name"}}}}]"#);
    erase_with_rules(node, &rules, names).await;
}

fn app_socket(node: &Node) -> SocketAddress {
    SocketAddress {
        dir: node.config.run_dir.clone(),
        port: PORT,
        database: "app".into(),
        role: "postgres".into(),
    }
}

/// Opts a customer out as a worker does, by setting `column` to true.
async fn opt_out(node: &Node, name: &str, column: &str) {
    let rule = serde_json::json!({"purposes": ["sale"], "table": "customer", "where": {"id": "name"}, "set": {column: "true"}});
    let target = Target {
        name: "app".into(),
        regions: Vec::new(),
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::PostgreSql {
            store: None,
            erase: Vec::new(),
            opt_out: vec![serde_json::from_value(rule).unwrap()],
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
    };
    let limits = ConnectorLimits::default();
    let opt_outs = SqlOptOuts::new(
        &target,
        PostgreSqlConnector::over_socket(app_socket(node), &[], limits),
        limits,
    );
    let identifiers = &Identifiers::from_iter([("name", name)]);
    let results = apply_opt_outs(
        Some(&opt_outs),
        &[Subject { identifiers }],
        &[OptOutPurpose::Sale],
    )
    .await;
    assert_eq!(results.unwrap().remove(0).unwrap().found(), Some(true));
    let unarchived = node
        .sql_in(
            "app",
            "SELECT count(*) FROM domicile.erased WHERE object IS NULL",
        )
        .await;
    assert_eq!(unarchived.as_deref(), Ok("0"));
}

/// Journals an opt-out in the format of 62968f6f, which has no purposes, keys or request ID.
async fn journal_earlier_opt_out(node: &Node, recipient: &str, name: &str) {
    let entry = serde_json::json!({
        "people": [{"name": name}],
        "rules": [{"table": "customer", "where": {"id": "name"}, "clearColumns": ["no_sale"], "clearWith": {"no_sale": "true"}}],
        "optOut": true,
    });
    let sealed = hex::encode(encrypt(recipient, entry.to_string().as_bytes()).unwrap());
    let sql = format!(
        "INSERT INTO domicile.erased (id, sealed) VALUES (gen_random_uuid(), '\\x{sealed}')"
    );
    node.sql_in("app", &sql).await.unwrap();
}

/// Like [`erase_all`], with the given erasure rules in JSON.
pub async fn erase_with_rules(node: &Node, rules: &str, names: &[String]) {
    let socket = app_socket(node);
    let rules: Vec<_> = serde_json::from_str(rules).unwrap();
    let connector = PostgreSqlConnector::over_socket(socket, &rules, ConnectorLimits::default());
    let identifiers: Vec<Identifiers> = names
        .iter()
        .map(|name| [("name", name.as_str())].into_iter().collect())
        .collect();
    let subjects: Vec<Subject<'_>> = identifiers
        .iter()
        .map(|identifiers| Subject { identifiers })
        .collect();
    let erased = connector.erase(&subjects).await.unwrap().into_iter();
    let erased: Vec<_> = erased.map(Result::unwrap).collect();
    for evidence in &erased {
        assert!(evidence.contains_key("notedForRestores"), "{evidence:?}");
    }
    wait_until("the probe confirms the erasure", async || {
        let presence = connector.probe(&subjects, &erased).await.unwrap();
        presence
            .iter()
            .all(|presence| matches!(presence, Ok(Presence::Absent { .. })))
    })
    .await;
}

#[tokio::test]
async fn restore_replays_erasures_and_keeps_latest_ledger() {
    let minio = Minio::start(&Subnet::new(), 1).await;
    Box::pin(assert_restore_replays_erasures(&minio, async {})).await;
}

/// `midway` runs between the base backup and the erasures that the restore must replay.
pub async fn assert_restore_replays_erasures(
    access: &BucketAccess,
    midway: impl Future<Output = ()>,
) {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::in_bucket(access, &fixture, 1);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let setup_sql = "CREATE TABLE customer (id text, no_sale boolean, no_ads boolean CONSTRAINT unused CHECK (NOT no_ads)); \
        INSERT INTO customer VALUES ('eva'), ('bob'), ('ida'), ('zoe'); CREATE TABLE ticket (number serial PRIMARY KEY); CREATE SEQUENCE voucher";
    node.app_sql(setup_sql).await.unwrap();
    create_erasure_journal(&fixture, &node).await;
    wait_until("the ledger exists", async || {
        node.sql_in("rights-consumers", "SELECT count(*) FROM ledger.request")
            .await
            .is_ok()
    })
    .await;
    // Zoe is erased and registers again before the backup.
    erase(&node, "customer", "zoe").await;
    node.app_sql("INSERT INTO customer VALUES ('zoe')")
        .await
        .unwrap();
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    midway.await;
    erase(&node, "customer", "eva").await;
    journal_earlier_opt_out(&node, &backups.key.public, "ida").await;
    opt_out(&node, "bob", "no_sale").await;
    // The backup's schema rejects this opt-out, so the restore must be able to skip it.
    node.app_sql("ALTER TABLE customer DROP CONSTRAINT unused")
        .await
        .unwrap();
    opt_out(&node, "zoe", "no_ads").await;
    node.app_sql("CREATE TABLE later AS SELECT 'dan' AS id")
        .await
        .unwrap();
    erase(&node, "later", "dan").await;
    // More IDs than a restore skips as a precaution.
    let issue_ids = "SELECT setval('ticket_number_seq', 5000000), setval('voucher', 100)";
    node.app_sql(issue_ids).await.unwrap();
    let ledger_marker_sql = "SELECT gateway.register_hash_key('key'); \
        INSERT INTO ledger.suppression (hash, request, since, purposes) \
        VALUES (substring(sha256('bob') FOR 16), gen_random_uuid(), now(), '{sale}')";
    node.sql_in("rights-consumers", ledger_marker_sql)
        .await
        .unwrap();
    wait_for_archive(&node, &lineage).await;

    let error = backups
        .restore(&Fixture::new(1, "Preferred"), recovery_target, &[])
        .await
        .unwrap_err();
    assert!(
        error.contains("are not in the backup: later.") && error.contains("absentTables"),
        "{error}"
    );
    let (_restored, restored, record) = backups
        .restore_and_start(recovery_target, &["later", "customer.no_ads"])
        .await;
    assert_eq!((record.listed, record.erased, record.left), (2, 1, 0));
    let names = "SELECT string_agg(id, ',' ORDER BY id) FROM customer";
    assert_eq!(restored.app_sql(names).await.as_deref(), Ok("bob,ida,zoe"));
    let opted_out = "SELECT string_agg(id, ',' ORDER BY id) FROM customer WHERE no_sale OR no_ads";
    assert_eq!(restored.app_sql(opted_out).await.as_deref(), Ok("bob,ida"));
    let next_ids = "SELECT concat_ws(' ', nextval('ticket_number_seq'), nextval('voucher'))";
    let next_ids = restored.app_sql(next_ids).await;
    assert_eq!(next_ids.as_deref(), Ok("6000001 101"));
    let lookup_sql = "SELECT concat_ws(' ', found #>> '{entries,0,1,0}', found ->> 'complete_since' IS NULL) \
        FROM gateway.look_up_keys(ARRAY[sha256('bob')], NULL, 'key', NULL) AS found";
    for (store, expected) in [(&node, "sale t"), (&restored, "sale f")] {
        let lookup = store.sql_in("rights-consumers", lookup_sql).await;
        assert_eq!(lookup.as_deref(), Ok(expected));
    }
    let audit_sql =
        "SELECT count(*) FROM ledger.audit_entry WHERE entry::jsonb ->> 'act' = 'restored'";
    assert_eq!(
        restored
            .sql_in("rights-consumers", audit_sql)
            .await
            .as_deref(),
        Ok("1")
    );
    let roles = "SELECT count(*) FROM pg_roles WHERE rolname = 'domicile-replay'";
    assert_eq!(restored.sql(roles).await.as_deref(), Ok("0"));

    // A restore fails if any journal object is missing, including the last one, because it cannot
    // know which subjects to erase.
    let objects = lineage.list("erased/", "").await.unwrap();
    for missing in [objects.len() - 1, objects.len() - 2] {
        let name = &objects[missing].name;
        lineage.delete(std::slice::from_ref(name)).await.unwrap();
        let error = backups
            .restore(&Fixture::new(1, "Preferred"), recovery_target, &["later"])
            .await;
        let expected = format!(
            "erasure journal object {} is missing",
            parse_journal_number(name).unwrap()
        );
        assert!(error.unwrap_err().contains(&expected));
    }
}

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it"]
async fn restore_reads_unarchived_erasures_from_source_store() {
    let fixture = Fixture::new(1, "Preferred");
    let address = fixture.address(1).to_string();
    let names = ["s-1", "s-rw", &address];
    fixture
        .ca
        .write_tls_secret_for(&fixture.path(1, "tls"), &names);
    let mut backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let setup_sql = "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob')";
    node.app_sql(setup_sql).await.unwrap();
    create_erasure_journal(&fixture, &node).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    node.app_sql("INSERT INTO customer VALUES ('zoe')")
        .await
        .unwrap();
    wait_for_archive(&node, &lineage).await;
    // Rewrite the backup Secret as the operator does when backups are suspended.
    let dir = fixture.path(1, "backup");
    let suspension = SuspendedBackups {
        recipient: backups.key.public.clone(),
        gone_after_days: Some(7),
        retain_wal_until: None,
    };
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(
        dir.join(SUSPENDED_FILE),
        serde_json::to_vec(&suspension).unwrap(),
    )
    .unwrap();
    wait_until("backups are suspended", async || {
        let setting = "SELECT current_setting('domicile.backups_rest', true)";
        node.app_sql(setting)
            .await
            .is_ok_and(|setting| !setting.is_empty())
    })
    .await;
    erase(&node, "customer", "bob").await;

    let database = StoreDatabase {
        hosts: vec![node.config.address.to_string()],
        port: PORT,
        name: "app".into(),
        kept_volumes: Vec::new(),
    };
    let ca = std::fs::read(node.config.tls.join("ca.crt")).unwrap();
    let app = Secret {
        data: Some(
            [
                (
                    "uri".to_owned(),
                    ByteString("postgresql://app@ignored.invalid/app".into()),
                ),
                ("password".to_owned(), ByteString(PASSWORD.into())),
                ("ca.crt".to_owned(), ByteString(ca)),
            ]
            .into(),
        ),
        ..Secret::default()
    };
    let (rows, total) = source_journal::query_journal(&database, "app", &app)
        .await
        .unwrap();
    assert_eq!((rows.rows.len(), total), (1, 1));
    backups.unarchived_erasures = Some(rows);
    backups.history.has_read_source = true;
    let (_restored, restored, record) = backups.restore_and_start(recovery_target, &[]).await;
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let names = "SELECT string_agg(id, ',' ORDER BY id) FROM customer";
    assert_eq!(restored.app_sql(names).await.as_deref(), Ok("eva"));
}

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it"]
async fn erasures_are_replayed_in_the_tenants_of_the_backup() {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let tenant = |schema: &str| {
        format!(
            "CREATE SCHEMA {schema}; CREATE TABLE {schema}.contact (id int PRIMARY KEY, email text, status state); \
             INSERT INTO {schema}.contact VALUES (1, 'eva', 'active'), (2, 'bob', 'active'); \
             ALTER TABLE {schema}.contact ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;"
        )
    };
    let shared =
        "CREATE TABLE customer (id text); CREATE TYPE state AS ENUM ('active', 'deleted');";
    let schema = format!("{shared} {} {}", tenant("t1"), tenant("t2"));
    node.app_sql(&schema).await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("t*.contact", true, &[])]),
    );
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    // After the recovery target: one tenant leaves, another joins, and all get a table and a column.
    let changes = format!(
        "DROP SCHEMA t2 CASCADE; {} CREATE TABLE t1.note (contact_id int); CREATE TABLE t3.note (contact_id int); \
         ALTER TABLE t1.contact ADD phone int; ALTER TABLE t3.contact ADD phone int",
        tenant("t3")
    );
    node.app_sql(&changes).await.unwrap();
    wait_until("the erasure journal exists", async || {
        node.sql_in("app", "SELECT FROM domicile.erased")
            .await
            .is_ok()
    })
    .await;
    let clear = r#""clearColumns": ["status"], "clearWith": {"status": "deleted"}"#;
    let rules = format!(
        r#"[{{"table": "t*.contact", "where": {{"email": "name"}}, {clear}}},
            {{"table": "t*.contact", "where": {{"phone": "phone"}}, {clear}}},
            {{"table": "t*.note", "follow": {{"contact_id": "t*.contact"}}}}]"#
    );
    erase_with_rules(&node, &rules, &["eva".to_owned()]).await;
    wait_for_archive(&node, &lineage).await;

    let mut request = BackupFixture::restore_request(recovery_target);
    request.absent_tables = vec!["t*.note".into(), "t*.contact.phone".into()];
    let restored = Fixture::new(1, "Preferred");
    let record = backups.run_restore(&restored, &request).await.unwrap();
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let node = restored.start(1);
    restored.wait_for_ready(1).await;
    let rows = "SELECT string_agg(email || ' ' || status, ',' ORDER BY id) FROM (TABLE t1.contact UNION TABLE t2.contact) AS c";
    assert_eq!(
        node.sql_in("app", rows).await.unwrap(),
        "eva deleted,bob active"
    );
}
