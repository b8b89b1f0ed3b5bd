//! Tests an audit log that the operators of several clusters sign.

use super::*;

struct Operator {
    owner: AuditLogOwner<'static>,
    key: SigningKey,
    signed: Option<Checkpoint>,
}

impl Operator {
    fn sign(&mut self, ledger: &mut FakeLedger) -> bool {
        ledger.signed = self.signed.take();
        let has_signed = ledger.sign_as(self.owner, &self.key);
        self.signed = ledger.signed.take();
        has_signed
    }
}

/// Returns a log whose first three entries were signed while the store had only the cluster west.
/// West and east have both signed entries 3 to 6.
fn grown_log() -> (FakeLedger, Operator, Operator) {
    let mut ledger = FakeLedger::with_entries(3);
    let operator = |name, seed, signed| Operator {
        owner: AuditLogOwner {
            cluster: Some(name),
            ..OWNER
        },
        key: SigningKey::from_seed(seed),
        signed,
    };
    let mut west = operator("west", 1, ledger.signed.take());
    let mut east = operator("east", 2, None);
    assert!(west.sign(&mut ledger) && east.sign(&mut ledger));
    for _ in 4..=6 {
        ledger.append("{}");
        assert!(west.sign(&mut ledger) && east.sign(&mut ledger));
    }
    (ledger, west, east)
}

#[test]
fn verifies_after_store_grows_and_shrinks() {
    let (mut ledger, mut west, mut east) = grown_log();
    assert!(!west.sign(&mut ledger), "nothing is new");
    east.owner.cluster = None;
    ledger.append("{}");
    east.sign(&mut ledger);
    let mut anchors = TrustAnchors::default();
    let verified = verify_export(&ledger.export(), &anchors).unwrap();
    let chains = verified.signers.iter().map(|s| &s.checkpoint);
    let chains: Vec<_> = chains.map(|c| (c.cluster.as_deref(), c.number)).collect();
    assert_eq!(chains, [(None, 3), (Some("east"), 7), (Some("west"), 6)]);
    assert_eq!(verified.checkpoint.number, 7);

    anchors.keys.insert(west.key.public_key().id());
    let error = verify_export(&ledger.export(), &anchors).unwrap_err();
    assert!(error.to_string().contains("cluster \"east\""), "{error}");
    anchors.keys.insert(east.key.public_key().id());
    assert_eq!(verify_export(&ledger.export(), &anchors), Ok(verified));
}

#[test]
fn checks_the_chain_of_each_cluster() {
    let (mut ledger, ..) = grown_log();
    let removed = ledger.entries[4].signatures.remove("east").unwrap();
    let message = verify_error(&ledger.export());
    assert!(
        message.contains("\"east\": the previous signature, on entry 5"),
        "{message}"
    );
    ledger.entries[4].signatures.insert("west".into(), removed);
    assert!(verify_error(&ledger.export()).contains("operator of another cluster"));
}

#[test]
fn loss_counts_even_if_only_a_removed_cluster_noticed_it() {
    let (mut ledger, mut west, mut east) = grown_log();
    ledger.append("lost");
    west.sign(&mut ledger);
    ledger.entries.truncate(6);
    west.sign(&mut ledger);
    ledger.append("{}");
    east.sign(&mut ledger);
    assert!(verify_error(&ledger.export()).contains("entry 7 with hash"));
    let anchors = TrustAnchors {
        since: east.signed.map(|c| c.hash),
        ..TrustAnchors::default()
    };
    let verified = verify_export(&ledger.export(), &anchors).unwrap();
    assert_eq!(verified.losses().len(), 1);
}

#[test]
fn format_must_match_the_signatures() {
    for file in [
        FILE.replacen("record.v1", "record.v2", 1),
        grown_log().0.export().replacen("record.v2", "record.v1", 1),
    ] {
        assert!(verify_error(&file).contains("do not match the file format"));
    }
}
