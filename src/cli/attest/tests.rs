//! Tests for rendering and verifying residency attestations.

use super::*;
use domicile_api::residency_policy::{Basis, Data};
use domicile_rules::residency::attestation::chain::{ChainTail, StatementMetadata, next_statement};
use domicile_rules::residency::attestation::seal::{Envelope, NamedKey, SigningKey};
use domicile_rules::residency::attestation::{
    AttestedKind, AttestedLocation, Observation, PermittedRegions, PolicyRef, EvidenceSource, StoreRef, Unobserved,
};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// Returns a deterministic Ed25519 key for `seed`, encoded as PKCS #8 (RFC 8410).
pub(in crate::cli) fn key_of_seed(seed: u8) -> SigningKey {
    let mut der = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20".to_vec();
    der.extend([seed; 32]);
    SigningKey::from_pem(&pem::encode(&pem::Pem::new("PRIVATE KEY", der))).unwrap()
}

fn content(verdict: ResidencyVerdict) -> AttestationContent {
    let see = |by, of: &str, says: &str| Observation {
        source: by,
        object: of.into(),
        value: says.into(),
    };
    AttestationContent {
        verdict,
        deleting: false,
        policy: Some(PolicyRef {
            name: "california-records".into(),
            uid: "u".into(),
            generation: 3,
            spec_digest: "d".into(),
            basis: Basis::Policy,
            citation: "Records policy 12".into(),
            permits: vec![PermittedRegions {
                data: Data::Standby,
                regions: vec!["us-east".into(), "us-west".into()],
            }],
        }),
        not_applied: None,
        regions: vec![],
        findings: vec![
            AttestedFinding {
                kind: AttestedKind::Instance,
                name: "consumers-1".into(),
                data: Some(Data::Primary),
                place: AttestedLocation {
                    node: Some("w1".into()),
                    region: Some("us-west".into()),
                    zone: Some("us-west-2a".into()),
                    leads_to: None,
                },
                observed: vec![
                    see(EvidenceSource::PodBinding, "pod consumers-1", "node w1"),
                    see(EvidenceSource::ProviderId, "node w1", "cloud://us-west/w1"),
                ],
                verdict: ResidencyVerdict::Within,
                reason: None,
            },
            AttestedFinding {
                kind: AttestedKind::Standby,
                name: "consumers-1 to stranger-1".into(),
                data: None,
                place: AttestedLocation::default(),
                observed: vec![see(
                    EvidenceSource::PgStatReplication,
                    "consumers-1",
                    "stranger-1 streams",
                )],
                verdict,
                reason: Some("it is nobody's".into()),
            },
        ],
        restored: None,
        unobserved: vec![
            Unobserved {
                kind: AttestedKind::Backup,
                subject: None,
                reason: "Domicile makes none".into(),
                out_of_scope: true,
            },
            Unobserved {
                kind: AttestedKind::ReplicationSlot,
                subject: Some("consumers-2".into()),
                reason: "it did not answer".into(),
                out_of_scope: false,
            },
        ],
    }
}

/// Returns a chain of three entries. The second rotates the signing key, and the third reports a
/// residency violation.
fn export() -> AttestationExport {
    let (old, new) = (key_of_seed(1), key_of_seed(2));
    let steps = [
        (&old, None, ResidencyVerdict::Within),
        (
            &old,
            Some(NamedKey::from(&new.public_key())),
            ResidencyVerdict::Within,
        ),
        (&new, None, ResidencyVerdict::Outside),
    ];
    let mut tail: Option<ChainTail> = None;
    let mut entries: Vec<Envelope> = Vec::new();
    for (hour, (signer, introduces, verdict)) in steps.into_iter().enumerate() {
        let maker = StatementMetadata {
            program: "domicile 0.1.0".into(),
            operator: "operator-1".into(),
            store: StoreRef {
                namespace: "records".into(),
                name: "consumers".into(),
                uid: "u".into(),
            },
            observed_at: Timestamp::UNIX_EPOCH + SignedDuration::from_hours(i64::try_from(hour).unwrap()),
        };
        let note = (hour == 0).then(|| "nothing was kept before".to_owned());
        let statement = next_statement(tail.as_ref(), content(verdict), maker, note, introduces);
        let envelope = signer.sign(&statement).unwrap();
        tail = Some(ChainTail::from_entry(tail.as_ref(), &envelope, &statement).unwrap());
        entries.push(envelope);
    }
    let keys = [&old, &new].map(|k| (k.public_key().id(), k.public_key())).into();
    AttestationExport::new(entries, &keys)
}

pub(in crate::cli) fn squeeze(text: &str) -> Vec<String> {
    text.lines()
        .map(|l| l.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}

/// Replaces entry hashes and key IDs with placeholders, because any change to the signed content
/// changes them.
fn named(text: &str, checked: &[VerifiedAttestation]) -> String {
    let mut text = text.to_owned();
    for (i, entry) in checked.iter().enumerate() {
        text = text.replace(&entry.hash, &format!("HASH{}", i + 1));
    }
    for (i, seed) in [1, 2].into_iter().enumerate() {
        text = text.replace(&key_of_seed(seed).public_key().id(), &format!("KEY{}", i + 1));
    }
    text
}

fn checked() -> Vec<VerifiedAttestation> {
    chain::verify_chain(&export(), &TrustAnchors::default()).unwrap()
}

#[test]
fn the_newest_in_words() {
    let checked = checked();
    let expected = "\
records/consumers  entry 3, observed 1970-01-01T02:00:00Z
  verdict  OUTSIDE policy: some data is in a location that the residency policy does not permit
  policy   california-records, generation 3 (basis Policy: Records policy 12)
           Standby in us-east, us-west
  signed   with key KEY2 by operator-1 (domicile 0.1.0)
  retained entries 1 to 3; the hash of the last entry is HASH3

  KIND      NAME                       REGION   ZONE        NODE  VERDICT  EVIDENCE
  instance  consumers-1                us-west  us-west-2a  w1    within   pod consumers-1 is bound to node w1; providerID cloud://us-west/w1 of node w1
  standby   consumers-1 to stranger-1  -        -           -     OUTSIDE  pg_stat_replication of consumers-1: stranger-1 streams
  standby consumers-1 to stranger-1: it is nobody's

  NOT OBSERVED                     REASON
  replication slot of consumers-2  it did not answer
  backups                          Domicile makes none
";
    assert_eq!(
        squeeze(&named(&newest(&checked), &checked)),
        squeeze(expected)
    );
}

#[test]
fn all_in_a_line_each() {
    let checked = checked();
    let expected = "\
  ENTRY  OBSERVED              VERDICT  FINDINGS               HASH  NOTE
  1      1970-01-01T00:00:00Z  within   2 data copies and channels  HASH1  nothing was kept before
  2      1970-01-01T01:00:00Z  within   same as entry 1          HASH2
  3      1970-01-01T02:00:00Z  OUTSIDE  2 data copies and channels  HASH3
";
    assert_eq!(
        squeeze(&named(&list(&checked), &checked)),
        squeeze(expected)
    );
}

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

fn written() -> String {
    serde_json::to_string_pretty(&export()).unwrap()
}

fn ask(file: PathBuf, keys: &[&str], head: Option<&str>) -> Result<String, String> {
    let args = Verify {
        file,
        keys: keys.iter().map(|&k| k.to_owned()).collect(),
        head: head.map(str::to_owned),
        since: None,
    };
    verify(&args).map_err(|e| format!("{e:#}"))
}

#[test]
fn a_file_is_checked_and_what_that_rests_on_is_said() {
    let folder = Folder::new();
    let file = folder.file("a.json", &written());
    let checked = checked();
    let said = ask(file.clone(), &[], None).unwrap();
    let said = named(&said.replace(&file.display().to_string(), "FILE"), &checked);
    let expected = "\
FILE: verified 3 attestations of store records/consumers
  entries   1 to 3, 1970-01-01T00:00:00Z to 1970-01-01T02:00:00Z
  verdicts  2 within policy, 0 unknown, 1 outside policy
  key       KEY1 signed entries 1 to 2: read from the file
  key       KEY2 signed entry 3: introduced by an entry signed with the previous key
  head      HASH3 (hash of the last entry)
  previous  none (the first entry starts the chain)
  note      entry 1: nothing was kept before

The public key was read from the file itself, so this does not prove that the operator signed the file. Compare the key ID
with the one in ConfigMap domicile-attestation-keys in the operator's namespace, then pass it with --key.

Entries removed from the end cannot be detected from the file alone. Compare the head hash with the one in the operator's
logs, or pass that hash with --head. When you verify the next export, pass this head hash with --since.
";
    assert_eq!(squeeze(&said), squeeze(expected));

    let pem = folder.file("key.pem", &key_of_seed(1).public_key().to_pem());
    let by_file = ask(
        file.clone(),
        &[&pem.display().to_string()],
        Some(&checked[2].hash),
    )
    .unwrap();
    let by_id = ask(
        file,
        &[&key_of_seed(1).public_key().id().to_uppercase()],
        Some(&checked[2].hash),
    )
    .unwrap();
    assert_eq!(by_file, by_id);
    assert!(
        by_file.contains("signed entries 1 to 2: trusted through --key")
            && by_file.contains("; matches --head")
    );
    assert!(!by_file.contains("cannot be detected") && !by_file.contains("read from the file"));
}

#[test]
fn what_does_not_hold_is_refused_with_the_entry_and_the_reason() {
    let folder = Folder::new();
    let good = written();
    let file = folder.file("a.json", &good);
    let of = |keys: &[&str], head: Option<&str>| ask(file.clone(), keys, head).unwrap_err();
    let why = of(&[&key_of_seed(3).public_key().id()], None);
    assert!(
        why.contains("FAILED: entry 1 of the file (declared sequence number: 1): signed with key")
            && why.ends_with("which is not one of the keys passed with --key"),
        "{why}"
    );
    let why = of(&[], Some(&"0".repeat(64)));
    assert!(why.contains("entries are missing at the end"), "{why}");
    let why = of(&["nosuch.pem"], None);
    assert!(why.contains("failed to read nosuch.pem"), "{why}");
    let pem = folder.file(
        "private.pem",
        "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n",
    );
    assert!(of(&[&pem.display().to_string()], None).contains("not a valid Ed25519 public key"));

    // Corrupt the first character of the second entry's signature.
    let mut changed = export();
    let sig = &mut changed.entries[1].signatures[0].sig;
    let other = if sig.starts_with('A') { "B" } else { "A" };
    sig.replace_range(0..1, other);
    let text = serde_json::to_string(&changed).unwrap();
    let why = ask(folder.file("b.json", &text), &[], None).unwrap_err();
    assert!(
        why.contains(
            "entry 2 of the file (declared sequence number: 2): the signature does not match"
        ),
        "{why}"
    );
    let why = ask(folder.file("c.json", "{}"), &[], None).unwrap_err();
    assert!(
        why.contains("the file is not an export of attestations"),
        "{why}"
    );
    let why = ask(folder.file("d.json", &good[..good.len() / 2]), &[], None).unwrap_err();
    assert!(why.contains("or it was modified"), "{why}");
}

/// Exports that auditors saved from the first release must remain verifiable.
#[test]
fn what_an_older_release_attested_is_still_read() {
    let text = include_str!("../testdata/attestations-0.1.0.json");
    let checked = check(text, &TrustAnchors::default()).unwrap();
    let verdicts: Vec<ResidencyVerdict> = checked.iter().map(|c| c.content.verdict).collect();
    assert_eq!(
        verdicts,
        [
            ResidencyVerdict::Within,
            ResidencyVerdict::Within,
            ResidencyVerdict::Outside
        ]
    );
    assert!(newest(&checked).contains("privacy request workers"));
}

#[test]
fn verification_as_json_reports_the_keys_and_fails_like_the_text() {
    let folder = Folder::new();
    let mut args = Verify {
        file: folder.file("a.json", &written()),
        ..Verify::default()
    };
    let document: Value =
        serde_json::from_str(&verify_as(&args, OutputFormat::Json).unwrap()).unwrap();
    assert_eq!(
        document["verdicts"],
        json!({ "within": 2, "unknown": 0, "outside": 1 })
    );
    assert_eq!(document["lastEntryAt"], "1970-01-01T02:00:00Z");
    assert_eq!(
        document["signedRanges"],
        json!([
            { "key": key_of_seed(1).public_key().id(), "source": "file", "firstEntry": 1, "lastEntry": 2 },
            { "key": key_of_seed(2).public_key().id(), "source": "rotation", "firstEntry": 3, "lastEntry": 3 },
        ])
    );
    assert_eq!(
        (&document["head"], &document["keysTrusted"]),
        (&json!(checked()[2].hash), &json!(false))
    );
    args.head = Some("0".repeat(64));
    assert!(verify_as(&args, OutputFormat::Json).is_err());
}

#[test]
fn attestations_as_json() {
    let checked = checked();
    let latest = json::latest(&checked);
    assert_eq!(
        (&latest["entry"], &latest["verdict"]),
        (&json!(3), &json!("Outside"))
    );
    assert_eq!(latest["findings"][0]["place"]["region"], "us-west");
    assert_eq!(
        json::list(&checked)["items"][1],
        json!({
            "entry": 2, "observedAt": "1970-01-01T01:00:00Z", "verdict": "Within", "findingCount": 2, "hash": checked[1].hash, "note": null,
        })
    );
}

#[test]
fn output_names_a_format_or_an_export_file() {
    let destination = |all, output: &str| {
        let args = Attest {
            all,
            output: Some(output.into()),
        };
        let destination = args.destination().ok();
        destination.map(|(format, file)| (format, file.map(Path::to_owned)))
    };
    assert_eq!(destination(true, "json"), Some((OutputFormat::Json, None)));
    assert_eq!(
        destination(false, "./json"),
        Some((OutputFormat::Text, Some("./json".into())))
    );
    assert_eq!(destination(true, "chain.json"), None);
}
