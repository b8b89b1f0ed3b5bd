//! Tests that backups written by earlier releases restore, with their erasure journal replayed and
//! their ledger migrated.
//!
//! `released/COMMIT/backup.zip` holds the objects under a store's bucket prefix, the test-only key
//! that decrypts them, and the recovery target. The data is synthetic.

use std::collections::BTreeMap;
use std::io::{Cursor, Read as _, Write as _};
use std::path::PathBuf;

use domicile::api::privacy_data_store::RightsAccess;
use domicile::ledger::migrate::SCHEMA_VERSION;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipArchive, ZipWriter};

use super::*;
use crate::backup::STORE_PREFIX;
use crate::servers::{postgres_bin_dir, postgres_major_bin_dir};

const KEY_ENTRY: &str = "key.txt";
const TARGET_ENTRY: &str = "recovery-target.txt";
const BUCKET_ENTRY_PREFIX: &str = "bucket/";

const SCHEMA_SQL: &str = "\
    CREATE TABLE customer (id text PRIMARY KEY); \
    CREATE TABLE booking (id int PRIMARY KEY, customer text REFERENCES customer); \
    CREATE TABLE ticket (id int PRIMARY KEY, booking int REFERENCES booking); \
    CREATE TABLE invoice (id int PRIMARY KEY, payer text, address text); \
    INSERT INTO customer VALUES ('eva'), ('bob'), ('zoe'); \
    INSERT INTO booking VALUES (1, 'eva'), (2, 'bob'); \
    INSERT INTO ticket VALUES (10, 1), (20, 2); \
    INSERT INTO invoice VALUES (1, 'eva', '1 Elm Street'), (2, 'bob', '2 Oak Street')";
const RULES: &str = r#"[
    {"table": "ticket", "follow": {"booking": "booking"}},
    {"table": "booking", "where": {"customer": "name"}},
    {"table": "invoice", "where": {"payer": "name"}, "clearColumns": ["payer", "address"], "clearWith": {"address": "erased"}},
    {"table": "customer", "where": {"id": "name"}}
]"#;

fn workflow_access() -> Vec<RightsAccess> {
    let mut tables =
        Vec::from(["customer", "booking", "ticket"].map(|name| table_access(name, true, &[])));
    tables.push(table_access("invoice", false, &["payer", "address"]));
    consumers_access(tables)
}

async fn wait_for_current_ledger(node: &Node) {
    wait_until("the ledger has the current schema", async || {
        let version = "SELECT max(version) FROM ledger.schema_version";
        node.sql_in("rights-consumers", version).await == Ok(SCHEMA_VERSION.to_string())
    })
    .await;
}

/// Backs up a store with the current code and returns the archive.
async fn create_archive() -> Vec<u8> {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql(SCHEMA_SQL).await.unwrap();
    request_access(&fixture, workflow_access());
    wait_for_current_ledger(&node).await;
    wait_for_erasure_journal(&node).await;
    // Zoe registers again before the backup, so a restore must keep her.
    erase_with_rules(&node, RULES, &["zoe".to_owned()]).await;
    node.app_sql("INSERT INTO customer VALUES ('zoe')")
        .await
        .unwrap();
    let first_segment = node
        .sql("SELECT pg_walfile_name(pg_switch_wal())")
        .await
        .unwrap();
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    node.app_sql("INSERT INTO customer VALUES ('dan')")
        .await
        .unwrap();
    let target = node.sql(NOW_SQL).await.unwrap();
    node.app_sql("INSERT INTO customer VALUES ('after the target')")
        .await
        .unwrap();
    erase_with_rules(&node, RULES, &["eva".to_owned()]).await;
    wait_for_archive(&node, &lineage).await;
    node.stop().await;

    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let mut add = |name: &str, content: &[u8]| {
        let options = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
        archive.start_file(name, options).unwrap();
        archive.write_all(content).unwrap();
    };
    add(KEY_ENTRY, backups.key.private().as_bytes());
    add(TARGET_ENTRY, target.as_bytes());
    let bucket = backups.access.bucket(STORE_PREFIX);
    for object in bucket.list("", "").await.unwrap() {
        // WAL from before the base backup only adds to the size, and retention deletes it anyway.
        let file = object.name.rsplit('/').next().unwrap();
        let is_segment = object.name.contains("/wal/") && !file.contains(".history");
        if is_segment && file[..first_segment.len()] <= *first_segment {
            continue;
        }
        let content = bucket.get(&object.name, 64 << 20).await.unwrap().unwrap();
        add(&format!("{BUCKET_ENTRY_PREFIX}{}", object.name), &content);
    }
    archive.finish().unwrap().into_inner()
}

/// `bin_dir` must hold the major version of PostgreSQL that created the base backup.
async fn assert_restores(archive: &[u8], bin_dir: PathBuf) {
    let mut archive = ZipArchive::new(Cursor::new(archive)).unwrap();
    let mut entries = BTreeMap::new();
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        entries.insert(entry.name().to_owned(), content);
    }
    let text = |name: &str| String::from_utf8(entries[name].clone()).unwrap();
    let mut fixture = Fixture::new(1, "Preferred");
    fixture.bin_dir = bin_dir;
    let backups = BackupFixture::new(&fixture, 0).await;
    let bucket = backups.access.bucket(STORE_PREFIX);
    for (name, content) in &entries {
        if let Some(name) = name.strip_prefix(BUCKET_ENTRY_PREFIX) {
            bucket.put(name, content.clone()).await.unwrap();
        }
    }
    let request =
        BackupFixture::restore_request(RecoveryTarget::Time(text(TARGET_ENTRY).parse().unwrap()));
    let restored = backups
        .restore_with_key(&fixture, &request, &text(KEY_ENTRY))
        .await
        .unwrap();
    assert_eq!((restored.listed, restored.erased, restored.left), (1, 1, 0));

    request_access(&fixture, workflow_access());
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    for (table, expected) in [
        ("customer", "(bob) (dan) (zoe)"),
        ("booking", "(2,bob)"),
        ("ticket", "(20,2)"),
        ("invoice", r#"(1,,erased) (2,bob,"2 Oak Street")"#),
    ] {
        let rows = format!("SELECT string_agg(t::text, ' ' ORDER BY id) FROM {table} t");
        assert_eq!(node.app_sql(&rows).await.as_deref(), Ok(expected));
    }
    wait_for_current_ledger(&node).await;
    let audit = "SELECT count(*) FROM ledger.audit_entry WHERE entry::jsonb ->> 'act' = 'restored'";
    assert_eq!(
        node.sql_in("rights-consumers", audit).await.as_deref(),
        Ok("1")
    );
}

#[tokio::test]
async fn backup_from_19dc5ed_restores_and_replays_erasure_journal() {
    let archive = include_bytes!("../released/19dc5ed/backup.zip");
    assert_restores(archive, postgres_major_bin_dir(15)).await;
}

#[tokio::test]
async fn backup_from_62968f6f_restores_and_replays_erasure_journal() {
    let archive = include_bytes!("../released/62968f6f/backup.zip");
    assert_restores(archive, postgres_major_bin_dir(15)).await;
}

#[tokio::test]
async fn backup_from_ed2431e3_restores_and_replays_erasure_journal() {
    let archive = include_bytes!("../released/ed2431e3/backup.zip");
    assert_restores(archive, postgres_major_bin_dir(15)).await;
}

#[tokio::test]
#[ignore = "make soak: creates the backup fixture for a release"]
async fn backup_fixture_of_current_code_restores() {
    let archive = create_archive().await;
    if let Some(path) = std::env::var_os("DOMICILE_RECORD_BACKUP") {
        std::fs::write(path, &archive).unwrap();
    }
    assert_restores(&archive, postgres_bin_dir()).await;
}
