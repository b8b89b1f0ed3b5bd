//! Tests restores from a bucket into a new store: recovery targets, erasure replay, and the cases
//! in which a restore is refused.

mod released;

use std::collections::BTreeMap;

use domicile::api::store_backup::RestoreRecord;
use domicile::backup::backups::{BaseBackup, RecoveryTarget};
use domicile::backup::bucket::BackupBucket;
use domicile::backup::erased::{JournalBatch, UNARCHIVED_ROWS_FILE, WATERMARK_FILE};
use domicile::backup::layout::{BACKUP_METADATA_FILE, LINEAGE_FILE, LineageMetadata, parse_journal_number, parse_lineage_term, parse_lsn};
use domicile::backup::order::{RESTORE_REQUEST_FILE, RestoreRequest};
use domicile::backup::place::{SUSPENDED_FILE, SuspendedBackups};
use domicile::erasure::{Connector as _, ConnectorLimits, PostgreSqlConnector, Presence, SocketAddress, Subject};
use domicile::ledger::model::Identifiers;
use domicile::operator::backup::store::beside;
use domicile::shared::sealing::KeyPair;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use tokio::process::Command;

use crate::backup::{FOLDER, ask_for_backup, until_archived};
use crate::bed::{Bed, Node, PASSWORD, PORT, bin, program, until};
use crate::minio::Minio;
use crate::rights::{ask, table, wanted};
use crate::subnet::Subnet;

const BACKUP: &str = "20260102T030405Z";
const NOW: &str =
    "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')";

/// A backup bucket and its key pair, with helpers to take and restore backups.
pub struct Backups {
    pub minio: Minio,
    pub key: KeyPair,
    /// Number of stores that have been restored in sequence, each from the previous one.
    stores: u32,
    /// Erasure journal rows that are not in the bucket and are passed to the restore separately.
    unwritten: Option<JournalBatch>,
}

impl Backups {
    pub async fn new(bed: &Bed, instances: u32) -> Self {
        let backups = Self {
            minio: Minio::start(&Subnet::new(), 1).await,
            key: KeyPair::new(),
            stores: 0,
            unwritten: None,
        };
        for instance in 1..=instances {
            backups.mount(bed, instance);
        }
        backups
    }

    /// Makes the next restored store write its own backups, under the same prefix but with a new
    /// UID.
    pub fn next_store(&mut self) {
        self.stores += 1;
    }

    fn uid(&self) -> String {
        format!("u-{}", self.stores)
    }

    /// Waits for the latest store's backup lineage to appear in the bucket.
    async fn line(&self) -> BackupBucket {
        let (mut ours, uid) = (None, self.uid());
        until("the bucket has the store's lineage", async || {
            let folders = self.minio.bucket(FOLDER).list_dirs("").await;
            let mut folders = folders.unwrap_or_default().into_iter();
            ours = folders.find(|folder| parse_lineage_term(folder, Some(&uid)).is_some());
            ours.is_some()
        })
        .await;
        self.minio.bucket(FOLDER).with_subdir(&ours.unwrap())
    }

    /// Writes the instance's backup Secret.
    fn mount(&self, bed: &Bed, instance: u32) {
        let folder = bed.path(instance, "backup");
        let recipients = format!("2026-01-01 {}\n", self.key.public);
        self.minio.mount(FOLDER, &recipients, &folder);
        let mut place = self.minio.place(FOLDER);
        place.store_uid = self.uid();
        std::fs::write(
            folder.join("place.json"),
            serde_json::to_vec(&place).unwrap(),
        )
        .unwrap();
    }

    /// Requests a base backup from `instance`, waits for it to finish, and returns the lineage.
    pub async fn make(&self, bed: &Bed, instance: &str) -> BackupBucket {
        let line = self.line().await;
        ask_for_backup(bed, BACKUP, instance);
        until("the base backup is finished", async || {
            let done = line.get(&format!("base/{BACKUP}/done.json"), 1 << 20).await;
            done.unwrap().is_some()
        })
        .await;
        line
    }

    /// Simulates a store of the same name in another cluster that writes to the same prefix by
    /// mistake and has a newer base backup.
    async fn mix_up(&self, line: &BackupBucket) {
        let other = self.minio.bucket(FOLDER).with_subdir("another_00000001/");
        for object in line.list("", "").await.unwrap() {
            let mut bytes = line.get(&object.name, 64 << 20).await.unwrap().unwrap();
            if object.name == LINEAGE_FILE {
                let mut own: LineageMetadata = serde_json::from_slice(&bytes).unwrap();
                own.system_identifier.push('0');
                bytes = serde_json::to_vec(&own).unwrap();
            } else if object.name.ends_with(BACKUP_METADATA_FILE) {
                let mut done: BaseBackup = serde_json::from_slice(&bytes).unwrap();
                done.key = Some("its-own".into());
                done.finished_at += jiff::SignedDuration::from_micros(1);
                bytes = serde_json::to_vec(&done).unwrap();
            }
            other.put(&object.name, bytes).await.unwrap();
        }
    }

    /// Returns the request of a new store that restores this store's backup.
    fn order(moment: RecoveryTarget) -> RestoreRequest {
        RestoreRequest {
            store: "n/s".into(),
            recovery_target: moment,
            into: Some("n/new".into()),
            database: "app".into(),
            owner: Some("app".into()),
            absent_tables: Vec::new(),
            renamed: BTreeMap::new(),
            unrelated: Vec::new(),
            checks: vec!["SELECT count(*) >= 0 FROM customer".into()],
        }
    }

    /// Restores onto the volume of the first instance of `destination`. Returns the error message
    /// on failure.
    pub async fn restore(
        &self,
        into: &Bed,
        moment: RecoveryTarget,
        absent: &[&str],
    ) -> Result<RestoreRecord, String> {
        let order = RestoreRequest {
            absent_tables: absent.iter().map(|t| (*t).to_owned()).collect(),
            ..Self::order(moment)
        };
        self.carry_out(into, &order).await
    }

    /// Like [`Self::restore`], but with an arbitrary request.
    async fn carry_out(&self, into: &Bed, order: &RestoreRequest) -> Result<RestoreRecord, String> {
        self.restore_with_key(into, order, self.key.private()).await
    }

    async fn restore_with_key(
        &self,
        into: &Bed,
        order: &RestoreRequest,
        key: &str,
    ) -> Result<RestoreRecord, String> {
        let (restore, keys) = (into.path(1, "restore"), into.path(1, "keys"));
        self.minio.mount(FOLDER, "", &restore);
        if let Some(rows) = &self.unwritten {
            std::fs::write(restore.join(UNARCHIVED_ROWS_FILE), serde_json::to_vec(rows).unwrap()).unwrap();
        }
        std::fs::write(restore.join(RESTORE_REQUEST_FILE), serde_json::to_vec(order).unwrap()).unwrap();
        std::fs::create_dir_all(&keys).unwrap();
        std::fs::write(keys.join("2026-01-01"), key).unwrap();
        let report = into.path(1, "report");
        let mut command = Command::new(program());
        command.arg("restore");
        for (option, path) in [
            ("--volume", into.path(1, "volume")),
            ("--run-dir", into.path(1, "run")),
            ("--restore", restore),
            ("--keys", keys),
            ("--bin", bin()),
            ("--report", report.clone()),
        ] {
            command.arg(option).arg(path);
        }
        let output = command.kill_on_drop(true).output().await.unwrap();
        println!("{}", String::from_utf8_lossy(&output.stdout));
        let report = std::fs::read_to_string(report).unwrap();
        match output.status.success() {
            true => Ok(serde_json::from_str(&report).unwrap()),
            false => Err(report),
        }
    }

    /// Restores into a new store, starts it, and waits until it is ready.
    pub async fn store(&self, moment: RecoveryTarget, absent: &[&str]) -> (Bed, Node, RestoreRecord) {
        let bed = Bed::new(1, "Preferred");
        let record = self.restore(&bed, moment, absent).await.unwrap();
        if self.stores > 0 {
            self.mount(&bed, 1);
        }
        let node = bed.start(1);
        bed.until_ready(1).await;
        (bed, node, record)
    }
}

/// Returns the server's current time as a recovery target.
pub async fn time(node: &Node) -> RecoveryTarget {
    RecoveryTarget::Time(node.sql(NOW).await.unwrap().parse().unwrap())
}

#[tokio::test]
async fn any_moment_comes_back_also_from_before_a_failover() {
    let bed = Bed::new(2, "Preferred");
    let backups = Backups::new(&bed, 2).await;
    let first = bed.start(1);
    bed.until_ready(1).await;
    let second = bed.start(2);
    bed.until_ready(2).await;
    let add = async |node: &Node, name: &str| {
        let sql = format!("INSERT INTO customer VALUES ('{name}')");
        node.app_sql(&sql).await.unwrap();
    };
    first
        .app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    add(&first, "one").await;
    let line = backups.make(&bed, "s-2").await;
    add(&first, "two").await;
    let by_time = time(&first).await;
    let by_place = first
        .sql("SELECT pg_current_wal_insert_lsn()")
        .await
        .unwrap();
    let by_place = RecoveryTarget::Position(parse_lsn(&by_place).unwrap());
    add(&first, "three").await;
    first.stop().await;
    let _first = bed.start(1);
    until("the standby is promoted", async || {
        second.app_sql("SELECT 1").await.is_ok()
            && second.sql("SELECT pg_is_in_recovery()").await.as_deref() == Ok("f")
    })
    .await;
    add(&second, "four").await;
    until_archived(&second, &line).await;
    backups.mix_up(&line).await;
    let late = RecoveryTarget::Time("2100-01-01T00:00:00Z".parse().unwrap());
    for (moment, expected) in [
        (by_time, "one,two"),
        (by_place, "one,two"),
        (RecoveryTarget::Latest, "one,two,three,four"),
        (late, "one,two,three,four"),
    ] {
        let (_bed, node, record) = backups.store(moment, &[]).await;
        let all = node
            .app_sql("SELECT string_agg(id, ',') FROM customer")
            .await;
        assert_eq!(all.as_deref(), Ok(expected), "{moment:?}");
        assert_eq!(
            (record.backup.as_str(), record.listed, record.left),
            (BACKUP, 0, 0)
        );
    }
    let early = RecoveryTarget::Time("2020-01-01T00:00:00Z".parse().unwrap());
    let why = backups.restore(&Bed::new(1, "Preferred"), early, &[]).await;
    assert!(
        why.unwrap_err()
            .contains("no base backup completed before the recovery target")
    );
}

/// Erases one data subject as a worker does, including the probe that completes the step.
pub async fn erase(node: &Node, table: &str, name: &str) {
    erase_all(node, table, &[name.to_owned()]).await;
}

/// Like [`erase`], for several data subjects in one batch.
pub async fn erase_all(node: &Node, table: &str, names: &[String]) {
    let rules = format!(r#"[{{"table":"{table}","where":{{"id":"name"}}}}]"#);
    erase_by(node, &rules, names).await;
}

/// Like [`erase_all`], with the given erasure rules in JSON.
pub async fn erase_by(node: &Node, rules: &str, names: &[String]) {
    let socket = SocketAddress {
        dir: node.config.run_dir.clone(),
        port: PORT,
        database: "app".into(),
        role: "postgres".into(),
    };
    let rules: Vec<_> = serde_json::from_str(rules).unwrap();
    let connector = PostgreSqlConnector::over_socket(socket, &rules, ConnectorLimits::default());
    let identifiers: Vec<Identifiers> = names
        .iter()
        .map(|name| [("name", name.as_str())].into_iter().collect())
        .collect();
    let people: Vec<Subject<'_>> = identifiers
        .iter()
        .map(|identifiers| Subject { identifiers })
        .collect();
    let erased = connector.erase(&people).await.unwrap().into_iter();
    let erased: Vec<_> = erased.map(Result::unwrap).collect();
    for evidence in &erased {
        assert!(evidence.0.contains_key("notedForRestores"), "{evidence:?}");
    }
    until("the probe confirms the erasure", async || {
        let seen = connector.probe(&people, &erased).await.unwrap();
        seen.iter()
            .all(|seen| matches!(seen, Ok(Presence::Absent { .. })))
    })
    .await;
}

#[tokio::test]
async fn nobody_who_was_erased_comes_back_and_requests_stay_as_they_were_last() {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let people =
        "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob'), ('zoe')";
    node.app_sql(people).await.unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    until("the erasure journal exists", async || {
        node.sql_in("app", "SELECT count(*) FROM domicile.erased")
            .await
            .is_ok()
            && node
                .sql_in("rights-consumers", "SELECT count(*) FROM ledger.request")
                .await
                .is_ok()
    })
    .await;
    // Zoe is erased and registers again before the backup.
    erase(&node, "customer", "zoe").await;
    node.app_sql("INSERT INTO customer VALUES ('zoe')")
        .await
        .unwrap();
    let line = backups.make(&bed, "s-1").await;
    let moment = time(&node).await;
    erase(&node, "customer", "eva").await;
    node.app_sql("CREATE TABLE later AS SELECT 'dan' AS id")
        .await
        .unwrap();
    erase(&node, "later", "dan").await;
    let filed = "CREATE TABLE ledger.filed_since AS SELECT 7 AS number";
    node.sql_in("rights-consumers", filed).await.unwrap();
    until_archived(&node, &line).await;

    let why = backups
        .restore(&Bed::new(1, "Preferred"), moment, &[])
        .await
        .unwrap_err();
    assert!(
        why.contains("are not in the backup: later.") && why.contains("absentTables"),
        "{why}"
    );
    let (_restored, again, record) = backups.store(moment, &["later"]).await;
    assert_eq!((record.listed, record.erased, record.left), (2, 1, 0));
    let names = "SELECT string_agg(id, ',' ORDER BY id) FROM customer";
    assert_eq!(again.app_sql(names).await.as_deref(), Ok("bob,zoe"));
    let filed = "SELECT number FROM ledger.filed_since";
    assert_eq!(
        again.sql_in("rights-consumers", filed).await.as_deref(),
        Ok("7")
    );
    let told = "SELECT count(*) FROM ledger.record WHERE entry::jsonb ->> 'act' = 'restored'";
    assert_eq!(
        again.sql_in("rights-consumers", told).await.as_deref(),
        Ok("1")
    );
    let roles = "SELECT count(*) FROM pg_roles WHERE rolname = 'domicile_restore'";
    assert_eq!(again.sql(roles).await.as_deref(), Ok("0"));

    // A restore fails if any journal object is missing, including the last one, because it cannot
    // know which subjects to erase.
    let objects = line.list("erased/", "").await.unwrap();
    for missing in [objects.len() - 1, objects.len() - 2] {
        let name = &objects[missing].name;
        line.delete(std::slice::from_ref(name)).await.unwrap();
        let why = backups
            .restore(&Bed::new(1, "Preferred"), moment, &["later"])
            .await;
        let number = format!(
            "erasure journal object {} is missing",
            parse_journal_number(name).unwrap()
        );
        assert!(why.unwrap_err().contains(&number));
    }
}

#[tokio::test]
async fn who_was_erased_while_backups_were_off_is_asked_of_the_store() {
    let bed = Bed::new(1, "Preferred");
    let address = bed.address(1).to_string();
    let names = ["s-1", "s-rw", &address];
    bed.authority.issue_for(&bed.path(1, "tls"), &names);
    let mut backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let people = "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob')";
    node.app_sql(people).await.unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    until("the erasure journal exists", async || {
        let list = "SELECT count(*) FROM domicile.erased";
        node.sql_in("app", list).await.is_ok()
    })
    .await;
    let line = backups.make(&bed, "s-1").await;
    let moment = time(&node).await;
    node.app_sql("INSERT INTO customer VALUES ('zoe')")
        .await
        .unwrap();
    until_archived(&node, &line).await;
    // Rewrite the backup Secret as the operator does when backups are suspended.
    let folder = bed.path(1, "backup");
    let resting = SuspendedBackups {
        recipient: backups.key.public.clone(),
        gone_after_days: Some(7),
        retain_wal_until: None,
    };
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join(SUSPENDED_FILE), serde_json::to_vec(&resting).unwrap()).unwrap();
    until("backups are suspended", async || {
        let rest = "SELECT current_setting('domicile.backups_rest', true)";
        node.app_sql(rest).await.is_ok_and(|rest| !rest.is_empty())
    })
    .await;
    erase(&node, "customer", "bob").await;

    let uri = format!(
        "postgresql://app:{}@{}:{PORT}/app?sslmode=verify-full&sslrootcert=/etc/domicile/s/ca.crt",
        percent_encoded(PASSWORD),
        node.config.address
    );
    let ca = std::fs::read(node.config.tls.join("ca.crt")).unwrap();
    let app = Secret {
        data: Some(
            [
                ("uri".to_owned(), ByteString(uri.into())),
                ("ca.crt".to_owned(), ByteString(ca)),
            ]
            .into(),
        ),
        ..Secret::default()
    };
    let (rows, all) = beside::query_journal(&app).await.unwrap();
    assert_eq!((rows.rows.len(), all), (1, 1));
    backups.unwritten = Some(rows);
    let (_restored, again, record) = backups.store(moment, &[]).await;
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let names = "SELECT string_agg(id, ',' ORDER BY id) FROM customer";
    assert_eq!(again.app_sql(names).await.as_deref(), Ok("eva"));
}

fn percent_encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

#[tokio::test]
async fn erasures_are_replayed_in_the_tenants_of_the_backup() {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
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
    ask(&bed, wanted(vec![table("t*.contact", true, &[])]));
    let line = backups.make(&bed, "s-1").await;
    let moment = time(&node).await;
    // After the recovery target: one tenant leaves, another joins, and all get a table and a column.
    let changes = format!(
        "DROP SCHEMA t2 CASCADE; {} CREATE TABLE t1.note (contact_id int); CREATE TABLE t3.note (contact_id int); \
         ALTER TABLE t1.contact ADD phone int; ALTER TABLE t3.contact ADD phone int",
        tenant("t3")
    );
    node.app_sql(&changes).await.unwrap();
    until("the erasure journal exists", async || {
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
    erase_by(&node, &rules, &["eva".to_owned()]).await;
    until_archived(&node, &line).await;

    let mut order = Backups::order(moment);
    order.absent_tables = vec!["t*.note".into(), "t*.contact.phone".into()];
    let restored = Bed::new(1, "Preferred");
    let record = backups.carry_out(&restored, &order).await.unwrap();
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let node = restored.start(1);
    restored.until_ready(1).await;
    let rows = "SELECT string_agg(email || ' ' || status, ',' ORDER BY id) FROM (TABLE t1.contact UNION TABLE t2.contact) AS c";
    assert_eq!(
        node.sql_in("app", rows).await.unwrap(),
        "eva deleted,bob active"
    );
}

/// Runs a restore that must fail, and returns its error message.
async fn refused(backups: &Backups, order: &RestoreRequest) -> String {
    let bed = Bed::new(1, "Preferred");
    let refused = backups.carry_out(&bed, order).await;
    refused.unwrap_err()
}

#[tokio::test]
#[ignore = "make soak: a table is renamed between backup and erasure"]
async fn who_was_erased_from_a_renamed_table_is_found_under_its_earlier_name() {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let people = "CREATE TABLE customer (number int); CREATE TABLE orders (id text, address text); \
        INSERT INTO orders VALUES ('eva', '1 Elm Street'), ('bob', '2 Oak Street'); \
        CREATE TABLE journal (id text); INSERT INTO journal VALUES ('eva')";
    node.app_sql(people).await.unwrap();
    ask(&bed, wanted(vec![table("purchase", true, &[])]));
    let line = backups.make(&bed, "s-1").await;
    let moment = time(&node).await;
    let rename = "ALTER TABLE orders RENAME TO purchase";
    node.app_sql(rename).await.unwrap();
    until("the erasure journal exists", async || {
        let list = "SELECT count(*) FROM domicile.erased";
        node.sql_in("app", list).await.is_ok()
    })
    .await;
    erase(&node, "purchase", "eva").await;
    until_archived(&node, &line).await;

    let mut order = Backups::order(moment);
    let why = refused(&backups, &order).await;
    assert!(why.contains("spec.restore.renamed (purchase: "), "{why}");
    // Listing the table as absent is not enough while the backup has tables that it could have been
    // renamed from.
    order.absent_tables = vec!["purchase".into()];
    let why = refused(&backups, &order).await;
    assert!(
        why.contains("list journal in spec.restore.unrelated"),
        "{why}"
    );
    order.unrelated = vec!["journal".into()];
    let why = refused(&backups, &order).await;
    assert!(why.contains("{purchase: orders}"), "{why}");

    order.absent_tables.clear();
    order.renamed = [("purchase".to_owned(), "orders".to_owned())].into();
    let again = Bed::new(1, "Preferred");
    let record = backups.carry_out(&again, &order).await.unwrap();
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let node = again.start(1);
    again.until_ready(1).await;
    let left = node.app_sql("SELECT string_agg(id, ',') FROM orders").await;
    assert_eq!(left.as_deref(), Ok("bob"));
}

#[tokio::test]
#[ignore = "make soak: a WAL segment is deleted from the bucket"]
async fn the_latest_commit_behind_a_hole_in_the_log_is_no_earlier_one() {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    let line = backups.make(&bed, "s-1").await;
    let mut switched = Vec::new();
    for name in ["one", "two", "three"] {
        let add = format!("INSERT INTO customer VALUES ('{name}')");
        node.app_sql(&add).await.unwrap();
        let file = "SELECT pg_walfile_name(pg_switch_wal())";
        switched.push(node.sql(file).await.unwrap());
    }
    node.app_sql("INSERT INTO customer VALUES ('four')")
        .await
        .unwrap();
    until_archived(&node, &line).await;
    // A segment has several objects if it was also uploaded while partial.
    let log = line.list("wal/", "").await.unwrap();
    let names = log.into_iter().map(|object| object.name);
    let hole: Vec<_> = names.filter(|name| name.contains(&switched[1])).collect();
    assert!(!hole.is_empty());
    line.delete(&hole).await.unwrap();

    let why = refused(&backups, &Backups::order(RecoveryTarget::Latest)).await;
    assert!(why.contains("the WAL archive has a gap from"), "{why}");
    // The recovery target that the error suggests can be restored.
    let (_, offered) = why.split_once("lsn: ").unwrap();
    let (offered, _) = offered.split_once('}').unwrap();
    let offered = RecoveryTarget::Position(parse_lsn(offered).unwrap());
    let (_first, node, record) = backups.store(offered, &[]).await;
    let all = "SELECT string_agg(id, ',') FROM customer";
    assert_eq!(node.app_sql(all).await.as_deref(), Ok("one"));
    let last = record.last_commit.unwrap().0;
    let behind = RecoveryTarget::Time(last + jiff::SignedDuration::from_micros(1));
    let why = refused(&backups, &Backups::order(behind)).await;
    assert!(
        why.contains(&format!("spec.restore.to.time: {last}")),
        "{why}"
    );
    let (_second, node, _) = backups.store(RecoveryTarget::Time(last), &[]).await;
    assert_eq!(node.app_sql(all).await.as_deref(), Ok("one"));
}

#[tokio::test]
#[ignore = "make soak: several refused restores in sequence"]
async fn a_restore_that_would_not_bring_what_is_asked_for_stops() {
    let bed = Bed::new(1, "Preferred");
    let mut backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    // Create an enabled subscription whose publication does not exist.
    let subscribe = format!(
        "CREATE SUBSCRIPTION news CONNECTION 'host={} port={PORT} dbname=none' PUBLICATION none WITH (connect = false)",
        node.config.address
    );
    for sql in [subscribe.as_str(), "ALTER SUBSCRIPTION news ENABLE"] {
        node.sql_in("app", sql).await.unwrap();
    }
    let line = backups.make(&bed, "s-1").await;
    let moment = time(&node).await;
    node.app_sql("INSERT INTO customer VALUES ('later')")
        .await
        .unwrap();
    until_archived(&node, &line).await;

    // A database with a different owner would be useless to the application.
    let order = RestoreRequest {
        into: Some("n/s".into()),
        ..Backups::order(moment)
    };
    let of_web = RestoreRequest {
        owner: Some("web".into()),
        ..order.clone()
    };
    let why = refused(&backups, &of_web).await;
    assert!(why.contains("{name: app, owner: app}"), "{why}");
    // Rewrite the lineage metadata in the format of the previous release.
    let known = line.get(LINEAGE_FILE, 1 << 20).await.unwrap().unwrap();
    let mut known: serde_json::Value = serde_json::from_slice(&known).unwrap();
    let all = known.as_object_mut().unwrap();
    all.retain(|key, _| {
        ["systemIdentifier", "segmentBytes", "postgres", "database"].contains(&key.as_str())
    });
    assert_eq!(all.len(), 4);
    line.put(LINEAGE_FILE, known.to_string()).await.unwrap();
    line.delete(&[WATERMARK_FILE.to_owned()]).await.unwrap();
    let why = refused(&backups, &of_web).await;
    assert!(why.contains("is owned by app"), "{why}");

    let again = Bed::new(1, "Preferred");
    let record = backups.carry_out(&again, &order).await.unwrap();
    // A restarted pod gets the same result. A different recovery target does not match the restored
    // volume.
    assert_eq!(backups.carry_out(&again, &order).await, Ok(record));
    let why = backups
        .carry_out(&again, &Backups::order(RecoveryTarget::Latest))
        .await;
    assert!(why.unwrap_err().contains("remove spec.restore"));

    backups.next_store();
    backups.mount(&again, 1);
    let node = again.start(1);
    again.until_ready(1).await;
    let enabled = "SELECT subenabled FROM pg_subscription";
    assert_eq!(node.sql(enabled).await.as_deref(), Ok("f"));
    node.app_sql("INSERT INTO customer VALUES ('months of work')")
        .await
        .unwrap();
    let line = backups.make(&again, "s-1").await;
    until_archived(&node, &line).await;
    // The volumes are lost, and the same manifest is applied again.
    let why = refused(&backups, &order).await;
    assert!(why.contains("omit spec.restore.to"), "{why}");
    let latest = RestoreRequest {
        recovery_target: RecoveryTarget::Latest,
        ..order
    };
    let last = Bed::new(1, "Preferred");
    backups.carry_out(&last, &latest).await.unwrap();
    let node = last.start(1);
    last.until_ready(1).await;
    let all = node.app_sql("SELECT string_agg(id, ',') FROM customer");
    assert_eq!(all.await.as_deref(), Ok("months of work"));
}
