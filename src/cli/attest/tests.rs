//! Tests for rendering and verifying residency attestations.

mod multi_cluster;

use super::*;
use domicile_api::residency_policy::{Basis, Data};
use domicile_rules::residency::attestation::chain::{ChainTail, StatementMetadata, next_statement};
use domicile_rules::residency::attestation::signing::{Envelope, NamedKey, SigningKey};
use domicile_rules::residency::attestation::{
    AttestationContent, AttestedKind, AttestedLocation, EvidenceSource, Observation,
    PermittedRegions, PolicyRef, StoreRef, Unobserved,
};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// Returns a deterministic Ed25519 key for `seed`, encoded as PKCS #8 (RFC 8410).
pub(crate) fn key_from_seed(seed: u8) -> SigningKey {
    let mut der = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20".to_vec();
    der.extend([seed; 32]);
    SigningKey::from_pem(&pem::encode(&pem::Pem::new("PRIVATE KEY", der))).unwrap()
}

fn sample_content(verdict: ResidencyVerdict) -> AttestationContent {
    let observation = |by, of: &str, says: &str| Observation {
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
                    observation(EvidenceSource::PodBinding, "pod consumers-1", "node w1"),
                    observation(EvidenceSource::ProviderId, "node w1", "cloud://us-west/w1"),
                ],
                verdict: ResidencyVerdict::Within,
                reason: None,
            },
            AttestedFinding {
                kind: AttestedKind::Standby,
                name: "consumers-1 to stranger-1".into(),
                data: None,
                place: AttestedLocation::default(),
                observed: vec![observation(
                    EvidenceSource::PgStatReplication,
                    "consumers-1",
                    "stranger-1 streams",
                )],
                verdict,
                reason: Some("it is nobody's".into()),
            },
        ],
        restored: None,
        scope: None,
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
fn sample_export() -> AttestationExport {
    let (old, new) = (key_from_seed(1), key_from_seed(2));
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
    for (hour, (signer, next_key, verdict)) in steps.into_iter().enumerate() {
        let metadata = StatementMetadata {
            program: "domicile 0.1.0".into(),
            operator: "operator-1".into(),
            store: StoreRef {
                namespace: "records".into(),
                name: "consumers".into(),
                uid: "u".into(),
            },
            observed_at: Timestamp::UNIX_EPOCH
                + SignedDuration::from_hours(i64::try_from(hour).unwrap()),
        };
        let note = (hour == 0).then(|| "nothing was kept before".to_owned());
        let statement = next_statement(
            tail.as_ref(),
            sample_content(verdict),
            metadata,
            note,
            next_key,
        );
        let envelope = signer.sign(&statement).unwrap();
        tail = Some(ChainTail::from_entry(tail.as_ref(), &envelope, &statement).unwrap());
        entries.push(envelope);
    }
    let keys = [&old, &new]
        .map(|k| (k.public_key().id(), k.public_key()))
        .into();
    AttestationExport::new(entries, &keys)
}

pub(crate) fn normalize_whitespace(text: &str) -> Vec<String> {
    text.lines()
        .map(|l| l.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}

/// Replaces entry hashes and key IDs with placeholders, because any change to the signed content
/// changes them.
fn mask_hashes(text: &str, verified: &[VerifiedAttestation]) -> String {
    let mut text = text.to_owned();
    for (i, entry) in verified.iter().enumerate() {
        text = text.replace(&entry.hash, &format!("HASH{}", i + 1));
    }
    for (i, seed) in [1, 2].into_iter().enumerate() {
        text = text.replace(
            &key_from_seed(seed).public_key().id(),
            &format!("KEY{}", i + 1),
        );
    }
    text
}

fn verified_chain() -> Vec<VerifiedAttestation> {
    chain::verify_chain(&sample_export(), &TrustAnchors::default()).unwrap()
}

#[test]
fn renders_latest_attestation() {
    let verified = verified_chain();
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
        normalize_whitespace(&mask_hashes(&render_latest(&verified), &verified)),
        normalize_whitespace(expected)
    );
}

#[test]
fn lists_one_row_per_attestation() {
    let verified = verified_chain();
    let expected = "\
  ENTRY  OBSERVED              VERDICT  FINDINGS               HASH  NOTE
  1      1970-01-01T00:00:00Z  within   2 data copies and channels  HASH1  nothing was kept before
  2      1970-01-01T01:00:00Z  within   same as entry 1          HASH2
  3      1970-01-01T02:00:00Z  OUTSIDE  2 data copies and channels  HASH3
";
    assert_eq!(
        normalize_whitespace(&mask_hashes(&render_list(&verified), &verified)),
        normalize_whitespace(expected)
    );
}

struct TestDir(tempfile::TempDir);

impl TestDir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

fn export_json() -> String {
    serde_json::to_string_pretty(&sample_export()).unwrap()
}

fn run_verify(file: PathBuf, keys: &[&str], head: Option<&str>) -> Result<String, String> {
    let args = VerifyArgs {
        file,
        keys: keys.iter().map(|&k| k.to_owned()).collect(),
        head: head.map(str::to_owned),
        since: None,
    };
    verify(&args).map_err(|e| format!("{e:#}"))
}

#[test]
fn verify_reports_keys_head_and_caveats() {
    let dir = TestDir::new();
    let file = dir.write_file("a.json", &export_json());
    let verified = verified_chain();
    let output = run_verify(file.clone(), &[], None).unwrap();
    let output = mask_hashes(
        &output.replace(&file.display().to_string(), "FILE"),
        &verified,
    );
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
    assert_eq!(
        normalize_whitespace(&output),
        normalize_whitespace(expected)
    );

    let pem = dir.write_file("key.pem", &key_from_seed(1).public_key().to_pem());
    let by_file = run_verify(
        file.clone(),
        &[&pem.display().to_string()],
        Some(&verified[2].hash),
    )
    .unwrap();
    let by_id = run_verify(
        file,
        &[&key_from_seed(1).public_key().id().to_uppercase()],
        Some(&verified[2].hash),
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
fn verify_rejects_invalid_export_with_entry_and_cause() {
    let dir = TestDir::new();
    let valid = export_json();
    let file = dir.write_file("a.json", &valid);
    let verify_error =
        |keys: &[&str], head: Option<&str>| run_verify(file.clone(), keys, head).unwrap_err();
    let error = verify_error(&[&key_from_seed(3).public_key().id()], None);
    assert!(
        error
            .contains("FAILED: entry 1 of the file (declared sequence number: 1): signed with key")
            && error.ends_with("which is not one of the keys passed with --key"),
        "{error}"
    );
    let error = verify_error(&[], Some(&"0".repeat(64)));
    assert!(error.contains("entries are missing at the end"), "{error}");
    let error = verify_error(&["nosuch.pem"], None);
    assert!(error.contains("failed to read nosuch.pem"), "{error}");
    let pem = dir.write_file(
        "private.pem",
        "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n",
    );
    assert!(
        verify_error(&[&pem.display().to_string()], None)
            .contains("not a valid Ed25519 public key")
    );

    // Corrupt the first character of the second entry's signature.
    let mut tampered = sample_export();
    let sig = &mut tampered.entries[1].signatures[0].sig;
    let replacement = if sig.starts_with('A') { "B" } else { "A" };
    sig.replace_range(0..1, replacement);
    let text = serde_json::to_string(&tampered).unwrap();
    let error = run_verify(dir.write_file("b.json", &text), &[], None).unwrap_err();
    assert!(
        error.contains(
            "entry 2 of the file (declared sequence number: 2): the signature does not match"
        ),
        "{error}"
    );
    let error = run_verify(dir.write_file("c.json", "{}"), &[], None).unwrap_err();
    assert!(
        error.contains("the file is not an export of attestations"),
        "{error}"
    );
    let error = run_verify(
        dir.write_file("d.json", &valid[..valid.len() / 2]),
        &[],
        None,
    )
    .unwrap_err();
    assert!(error.contains("or it was modified"), "{error}");
}

/// Exports that auditors saved from the first release must remain verifiable.
#[test]
fn verifies_export_from_first_release() {
    let text = include_str!("../testdata/attestations-0.1.0.json");
    let (verified, _) = verify_export(text, &TrustAnchors::default()).unwrap();
    let verdicts: Vec<ResidencyVerdict> = verified.iter().map(|c| c.content.verdict).collect();
    assert_eq!(
        verdicts,
        [
            ResidencyVerdict::Within,
            ResidencyVerdict::Within,
            ResidencyVerdict::Outside
        ]
    );
    assert!(render_latest(&verified).contains("privacy request workers"));
}

#[test]
fn json_verification_reports_keys_and_fails_on_wrong_head() {
    let dir = TestDir::new();
    let mut args = VerifyArgs {
        file: dir.write_file("a.json", &export_json()),
        ..VerifyArgs::default()
    };
    let document: Value =
        serde_json::from_str(&verify_with_format(&args, OutputFormat::Json).unwrap()).unwrap();
    assert_eq!(
        document["verdicts"],
        json!({ "within": 2, "unknown": 0, "outside": 1 })
    );
    assert_eq!(document["lastEntryAt"], "1970-01-01T02:00:00Z");
    assert_eq!(
        document["signedRanges"],
        json!([
            { "key": key_from_seed(1).public_key().id(), "source": "file", "firstEntry": 1, "lastEntry": 2 },
            { "key": key_from_seed(2).public_key().id(), "source": "rotation", "firstEntry": 3, "lastEntry": 3 },
        ])
    );
    assert_eq!(
        (&document["head"], &document["keysTrusted"]),
        (&json!(verified_chain()[2].hash), &json!(false))
    );
    args.head = Some("0".repeat(64));
    assert!(verify_with_format(&args, OutputFormat::Json).is_err());
}

#[test]
fn renders_attestations_as_json() {
    let verified = verified_chain();
    let latest = json::latest(&verified);
    assert_eq!(
        (&latest["entry"], &latest["verdict"]),
        (&json!(3), &json!("Outside"))
    );
    assert_eq!(latest["findings"][0]["place"]["region"], "us-west");
    assert_eq!(
        json::list(&verified)["items"][1],
        json!({
            "entry": 2, "observedAt": "1970-01-01T01:00:00Z", "verdict": "Within", "findingCount": 2, "hash": verified[1].hash, "note": null,
        })
    );
}

#[test]
fn output_flag_selects_format_or_export_file() {
    let destination = |all, output: &str| {
        let args = AttestArgs {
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
