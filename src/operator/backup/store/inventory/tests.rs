//! Tests of what can be restored from a bucket directory and which of its objects expire.

use super::*;
use domicile_backup::layout::{
    LINEAGE_FILE, WalObject, base_backup_chunk_path, base_backup_dir, journal_object_path,
    segment_name,
};

const SEGMENT_BYTES: u64 = 1 << 30;

fn at(day: i64) -> Timestamp {
    Timestamp::from_second(day * 86_400 + 7200).unwrap()
}

/// Builds the objects of a lineage with one base backup, WAL segment and erasure per day.
fn objects(term: u64, days: std::ops::RangeInclusive<i64>) -> Vec<BucketObject> {
    let mut objects = Vec::new();
    let mut add = |name: String, day| {
        objects.push(BucketObject {
            name,
            bytes: 1,
            last_modified: at(day),
        });
    };
    add(LINEAGE_FILE.to_owned(), *days.start());
    for day in days {
        let number = u64::try_from(day).unwrap();
        add(base_backup_chunk_path(&id(day), 0), day);
        add(
            format!("{}{BACKUP_METADATA_FILE}", base_backup_dir(&id(day))),
            day,
        );
        let file = segment_name(1, number, SEGMENT_BYTES);
        let segment = WalObject {
            term,
            file,
            partial_len: None,
        };
        add(segment.name(), day);
        add(journal_object_path(term, number), day);
    }
    objects
}

fn id(day: i64) -> String {
    at(day).strftime("%Y%m%dT%H%M%SZ").to_string()
}

fn summarize(uid: &str, term: u64, objects: &[BucketObject]) -> LineageSummary {
    let mut lineage = LineageSummary::new(&layout::lineage_dir(uid, term), SEGMENT_BYTES);
    for object in objects {
        lineage.add(object);
        if object.name.ends_with(BACKUP_METADATA_FILE) {
            let day = object.last_modified.as_second() / 86_400;
            let number = u64::try_from(day).unwrap();
            lineage.backups.push(BaseBackup {
                id: id(day),
                begun_at: at(day),
                finished_at: at(day),
                start: number * SEGMENT_BYTES,
                end: number * SEGMENT_BYTES + 1,
                pieces: 1,
                bytes: 1,
                unpacked_bytes: 1,
                behind_seconds: None,
                key: None,
            });
        }
    }
    lineage
}

fn lineage(uid: &str, term: u64, days: std::ops::RangeInclusive<i64>) -> LineageSummary {
    summarize(uid, term, &objects(term, days))
}

fn keys() -> AvailableKeys {
    AvailableKeys {
        days: (0..60).map(|n| format_day(at(n))).collect(),
        secret_created_at: at(0),
        ..AvailableKeys::default()
    }
}

fn inventory_at(
    lineages: &[LineageSummary],
    uid: &str,
    keys: &AvailableKeys,
    keep_days: i64,
    now: i64,
) -> BackupInventory {
    let params = InventoryParams {
        uid,
        store_created_at: None,
        keep_days,
        keys,
        major: None,
        forget: false,
    };
    build_inventory(lineages, &params, at(now))
}

#[test]
fn classifies_objects_by_name() {
    for (name, expected) in [
        ("README.txt", ObjectKind::Other),
        ("keys/2026-11-22.age", ObjectKind::EscrowedKey),
        (
            "workflow-keys/readers/3f9a01c2/hash.age",
            ObjectKind::EscrowedKey,
        ),
        (
            "u_00000001/wal/x",
            ObjectKind::Lineage("u_00000001/", "wal/x"),
        ),
        ("notes/mine", ObjectKind::Other),
    ] {
        assert_eq!(object_kind(name), expected, "{name}");
    }
}

#[test]
fn lineage_of_the_version_before_an_upgrade_is_not_current() {
    let mut lineages = [lineage("u", 1, 1..=10), lineage("u", 4, 11..=15)];
    (lineages[0].major, lineages[1].major) = (17, 18);
    let params = InventoryParams {
        uid: "u",
        store_created_at: None,
        keep_days: 7,
        keys: &keys(),
        major: Some(18),
        forget: false,
    };
    let inventory = build_inventory(&lineages[..1], &params, at(11));
    assert_eq!((inventory.newest, inventory.major), (None, None));
    let inventory = build_inventory(&lineages, &params, at(18));
    assert_eq!(inventory.major, Some(18));
    assert!(matches!(
        inventory.expired[&lineages[0].dir],
        ExpiredObjects::All(_)
    ));
}

#[test]
fn old_lineage_is_retained_then_expires_as_a_whole() {
    let lineages = [lineage("u", 1, 1..=10), lineage("u", 4, 11..=15)];
    let inventory = inventory_at(&lineages, "u", &keys(), 7, 15);
    assert_eq!(inventory.newest.as_ref().map(|d| d.begun_at), Some(at(15)));
    // The window starts on day 8 and covers two lineages. The current lineage starts on day 11.
    assert_eq!(
        (inventory.oldest_backup, inventory.earliest),
        (Some(at(8)), Some(at(11)))
    );
    let span = |from, to| RestorableSpan {
        from: at(from),
        to: at(to),
    };
    assert_eq!(inventory.spans, [span(8, 10), span(11, 15)]);
    assert_eq!(
        inventory.oldest_object,
        Some(at(7)),
        "an erasure of the day before"
    );
    let later = inventory_at(&lineages, "u", &keys(), 4, 15);
    assert!(matches!(
        later.expired[&lineages[0].dir],
        ExpiredObjects::All(_)
    ));
    assert!(later.backups.iter().all(|backup| backup.begun_at >= at(11)));
    // A new store with the same name, which has no backup yet.
    let new = inventory_at(&lineages, "v", &keys(), 1, 40);
    assert!(new.newest.is_none() && !new.backups.is_empty() && new.spans.len() == 2);
    assert!(
        !new.expired
            .values()
            .any(|expired| matches!(expired, ExpiredObjects::All(_)))
    );
}

#[test]
fn foreign_lineage_never_expires() {
    let lineages = [lineage("theirs", 1, 1..=20), lineage("u", 1, 18..=30)];
    let params = InventoryParams {
        uid: "u",
        store_created_at: Some(at(18)),
        keep_days: 1,
        keys: &keys(),
        major: None,
        forget: false,
    };
    let inventory = build_inventory(&lineages, &params, at(30));
    assert_eq!(inventory.foreign_lineages, ["theirs_00000001/"]);
    assert!(!inventory.is_sole_writer);
    // A newly created store cannot detect a foreign writer yet.
    let young = [lineage("theirs", 1, 1..=20), lineage("u", 1, 20..=20)];
    let just_created = InventoryParams {
        store_created_at: at(20).checked_sub(PREDECESSOR_GRACE_PERIOD / 2).ok(),
        ..params
    };
    let inventory = build_inventory(&young, &just_created, at(20));
    assert!(
        inventory.expired.is_empty() && !inventory.is_sole_writer,
        "{inventory:?}"
    );
    let inventory = build_inventory(&lineages, &params, at(30));
    assert!(!inventory.expired.contains_key("theirs_00000001/"));
    assert_eq!(
        inventory.oldest_backup,
        Some(at(29)),
        "foreign backups must not affect key retention"
    );
    // A lineage that ended before the store was created belongs to a predecessor.
    let later = InventoryParams {
        store_created_at: Some(at(20)),
        ..params
    };
    let inventory = build_inventory(&lineages, &later, at(30));
    assert!(
        inventory.foreign_lineages.is_empty() && inventory.expired.contains_key("theirs_00000001/")
    );
}

#[test]
fn erasure_journal_is_retained_for_earlier_lineages() {
    let mut second = lineage("u", 4, 11..=15);
    // The lineage's first backup is taken days after its first erasure.
    second.backups.retain(|backup| backup.begun_at >= at(14));
    let first = lineage("u", 1, 1..=10);
    let inventory = inventory_at(&[first, second.clone()], "u", &keys(), 7, 15);
    let Some(ExpiredObjects::BeforeCutoff(cutoff, wal)) = inventory.expired.get(&second.dir) else {
        panic!("WAL before the first backup should expire");
    };
    let erased = BucketObject {
        name: journal_object_path(4, 11),
        bytes: 1,
        last_modified: at(11),
    };
    assert!(!cutoff.should_delete(&erased, wal));
}

#[test]
fn wal_gap_and_lost_key_make_backups_unusable() {
    let missing = segment_name(1, 3, SEGMENT_BYTES);
    let mut gap = objects(1, 1..=5);
    gap.retain(|object| !object.name.contains(&missing));
    let mut gap = summarize("u", 1, &gap);
    let inventory = inventory_at(&[gap.clone()], "u", &keys(), 30, 5);
    assert_eq!(
        (inventory.earliest, inventory.has_wal_gap),
        (Some(at(4)), false)
    );
    assert_eq!(inventory.spans.len(), 2, "{:?}", inventory.spans);
    gap.backups.truncate(2);
    assert!(inventory_at(&[gap.clone()], "u", &keys(), 30, 5).has_wal_gap);
    let lost = AvailableKeys {
        days: [format_day(at(9)), format_day(at(10))].into(),
        secret_created_at: at(9),
        ..AvailableKeys::default()
    };
    let inventory = inventory_at(&[gap], "u", &lost, 30, 9);
    assert!(
        inventory.newest.is_none() && inventory.backups.is_empty() && inventory.spans.is_empty()
    );
    let unreadable = inventory.undecryptable.unwrap();
    assert_eq!((unreadable.count, unreadable.to), (2, at(2)));
}

#[test]
fn matches_backup_to_key_named_in_its_manifest() {
    let mut summary = lineage("u", 1, 1..=5);
    summary.backups[4].key = Some("new".into());
    summary.backups[3].key = Some("old".into());
    let keys = |suffixes: &[&str]| AvailableKeys {
        days: [format_day(at(5))].into(),
        suffixes: suffixes.iter().map(|suffix| (*suffix).to_owned()).collect(),
        secret_created_at: at(5),
    };
    let count = |keys: &AvailableKeys| {
        let inventory = inventory_at(&[summary.clone()], "u", keys, 30, 5);
        (
            inventory.backups.len(),
            inventory.undecryptable.map(|lost| lost.count),
        )
    };
    assert_eq!(count(&keys(&["new"])), (1, Some(4)));
    // The backup is no older than the Secret, but was encrypted with a key from the previous
    // Secret.
    assert_eq!(count(&keys(&["other"])), (0, Some(5)));
    assert_eq!(count(&keys(&["new", "old"])), (2, Some(3)));
    // The user discards the undecryptable backups.
    let keys = keys(&["new"]);
    let params = InventoryParams {
        uid: "u",
        store_created_at: None,
        keep_days: 30,
        keys: &keys,
        major: None,
        forget: true,
    };
    let inventory = build_inventory(&[summary.clone()], &params, at(5));
    let Some(ExpiredObjects::BeforeCutoff(cutoff, _)) = inventory.expired.get(&summary.dir) else {
        panic!("undecryptable backups should expire");
    };
    assert_eq!(
        (cutoff.base_backups.len(), inventory.undecryptable),
        (4, None)
    );
}

#[test]
fn backup_with_missing_chunk_is_unusable() {
    let without_chunk = |day| {
        let mut objects = objects(1, 1..=5);
        objects.retain(|object| object.name != base_backup_chunk_path(&id(day), 0));
        inventory_at(&[summarize("u", 1, &objects)], "u", &keys(), 30, 5)
    };
    let expired_ids = |inventory: &BackupInventory| match inventory.expired.values().next() {
        Some(ExpiredObjects::BeforeCutoff(cutoff, _)) => {
            cutoff.base_backups.iter().cloned().collect()
        }
        _ => Vec::new(),
    };
    let newest = without_chunk(5);
    assert_eq!(newest.damaged_backup, Some(id(5)));
    assert!(
        expired_ids(&newest).is_empty(),
        "no later intact backup exists yet"
    );
    assert_eq!(newest.newest.map(|backup| backup.begun_at), Some(at(4)));
    let first = without_chunk(1);
    assert_eq!(expired_ids(&first), [id(1)]);
    assert_eq!((first.damaged_backup, first.earliest), (None, Some(at(2))));
}
