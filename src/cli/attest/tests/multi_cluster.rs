//! Tests the verification of an export from the cluster `west` of a store that also spans `east`.

use super::*;
use ResidencyVerdict::{Outside, Unknown, Within};
use domicile_rules::residency::attestation::{
    AttestationStatement, ClusterScope, EntryRef, PublishedEntry, ReceivedEntry,
};

const WEST_KEY: u8 = 1;
const EAST_KEY: u8 = 2;

fn at_minute(minutes: i64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes)
}

fn content_of(statement: &mut AttestationStatement) -> &mut AttestationContent {
    match &mut statement.content {
        StatementBody::Full(content) => content,
        StatementBody::Same(_) => panic!("not a full entry"),
    }
}

fn scope_of(statement: &mut AttestationStatement) -> &mut ClusterScope {
    content_of(statement).scope.as_mut().unwrap()
}

fn compliant_statement(cluster: &str, other: &str, instance: &str) -> AttestationStatement {
    let mut statement = sample_export().entries[0].read_unverified().unwrap();
    statement.store.uid = cluster.into();
    let content = content_of(&mut statement);
    content.findings.truncate(1);
    content.findings[0].name = instance.into();
    content.unobserved.clear();
    content.scope = Some(ClusterScope {
        cluster: cluster.into(),
        other_clusters: [other.into()].into(),
        remote_standbys: [].into(),
    });
    statement
}

/// Changes the statements of west and east before they are signed.
type Change = fn(&mut AttestationStatement, &mut AttestationStatement);

/// East's latest entry repeats a full entry that its previous key signed.
fn export_with(change: Change) -> AttestationExport {
    let mut west = compliant_statement("west", "east", "consumers-1");
    let mut east = compliant_statement("east", "west", "consumers-101");
    scope_of(&mut west).remote_standbys = ["consumers-101".into()].into();
    change(&mut west, &mut east);
    let full = key_from_seed(9).sign(&east).unwrap();
    east.sequence = 2;
    east.content = StatementBody::Same(EntryRef {
        sequence: 1,
        hash: full.hash().unwrap(),
    });
    let [west_key, east_key] = [WEST_KEY, EAST_KEY].map(key_from_seed);
    let keys = [(west_key.public_key().id(), west_key.public_key())].into();
    let mut export = AttestationExport::new(vec![west_key.sign(&west).unwrap()], &keys);
    let published = PublishedEntry {
        key: (&east_key.public_key()).into(),
        entry: east_key.sign(&east).unwrap(),
        full: Some(full),
    };
    export.clusters.insert("east".into(), published);
    export
}

fn verify_as(
    export: &AttestationExport,
    keys: &[u8],
    format: OutputFormat,
) -> anyhow::Result<String> {
    let dir = TestDir::new();
    let args = VerifyArgs {
        file: dir.write_file("export.json", &json!(export).to_string()),
        keys: keys
            .iter()
            .map(|seed| key_from_seed(*seed).public_key().id())
            .collect(),
        ..VerifyArgs::default()
    };
    verify_with_format(&args, format)
}

fn assert_verdict(export: &AttestationExport, keys: &[u8], verdict: ResidencyVerdict, part: &str) {
    let text = verify_as(export, keys, OutputFormat::Text).unwrap();
    assert!(
        text.contains(describe_verdict(verdict)) && text.contains(part),
        "{part}: {text}"
    );
    let output = verify_as(export, keys, OutputFormat::Json).unwrap();
    let output: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(output["storeVerdict"], json!(verdict), "{part}");
}

#[test]
fn store_is_within_policy_only_if_current_entries_cover_every_cluster_and_standby() {
    let cases: [(Change, ResidencyVerdict, &str); 9] = [
        (
            |west, _| west.observed_at = at_minute(120),
            Within,
            "Cluster west only",
        ),
        (
            |west, _| west.observed_at = at_minute(121),
            Unknown,
            "east: the entry is more than 2 hours old",
        ),
        (
            |west, east| {
                west.observed_at = at_minute(121);
                content_of(east).verdict = Outside;
            },
            Outside,
            "OUTSIDE",
        ),
        (
            |_, east| content_of(east).findings.clear(),
            Unknown,
            "west: WAL is streamed to consumers-101",
        ),
        (
            |_, east| scope_of(east).other_clusters.extend(["central".into()]),
            Unknown,
            "central: no entry",
        ),
        (
            |_, east| east.store.name = "other".into(),
            Unknown,
            "east: the entry does not name",
        ),
        (
            |_, east| scope_of(east).cluster = "west".into(),
            Unknown,
            "east: the entry does not name",
        ),
        (
            |_, east| content_of(east).scope = None,
            Unknown,
            "east: the entry does not name",
        ),
        (
            |west, _| {
                let later = ReceivedEntry {
                    hash: "h".into(),
                    observed_at: at_minute(1),
                };
                west.received.insert("east".into(), later);
            },
            Unknown,
            "east: cluster west received a later entry",
        ),
    ];
    for (change, verdict, part) in cases {
        assert_verdict(&export_with(change), &[WEST_KEY, EAST_KEY], verdict, part);
    }
}

#[test]
fn untrusted_key_late_export_or_omitted_cluster_is_unknown() {
    let mut export = export_with(|_, _| {});
    assert_verdict(&export, &[], Within, "read from the file itself");
    assert_verdict(
        &export,
        &[WEST_KEY],
        Unknown,
        "east: the entry is signed with key",
    );
    export.exported_at = Some(at_minute(121));
    assert_verdict(
        &export,
        &[],
        Unknown,
        "west: the entry is more than 2 hours old",
    );
    export.exported_at = None;
    export.clusters.clear();
    assert_verdict(&export, &[], Unknown, "east: no entry");
}

#[test]
fn modified_entry_of_another_cluster_fails_verification() {
    let compliant = export_with(|_, _| {});
    let edits: [fn(&mut PublishedEntry, PublishedEntry); 3] = [
        |east, _| east.full = None,
        |east, compliant| east.full = compliant.full,
        |east, compliant| {
            (east.entry.payload, east.full) = (compliant.entry.payload, compliant.full);
        },
    ];
    for edit in edits {
        let mut export = export_with(|_, east| content_of(east).verdict = Outside);
        edit(
            export.clusters.get_mut("east").unwrap(),
            compliant.clusters["east"].clone(),
        );
        let error = verify_as(&export, &[], OutputFormat::Text).unwrap_err();
        assert!(format!("{error:#}").contains("invalid entry of cluster east"));
    }
}
