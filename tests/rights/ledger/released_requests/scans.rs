//! Tests that the content scans and sent letters that a release stored remain readable after an upgrade.

use domicile::ledger::content_scans::FindingRef;
use domicile::ledger::desk::RequestDetails;
use domicile::requests::actions::SentLetter;
use domicile::requests::content_scan::{FindingKind, LocatedFinding, ScanCheckpoint, ScanFinding};

use super::*;

const LETTER_BODY: &str = "Wir haben Ihre Anfrage erhalten.";
const ROW_KEYS: [&str; 2] = ["id = 7", "id = 9"];

fn finding() -> ScanFinding {
    ScanFinding {
        kind: FindingKind::ErasedSubjects,
        table: "ticket".to_owned(),
        column: "body".to_owned(),
        rows: 2,
        requests: vec![ERASED],
        fingerprint: 42,
        dismissed_by: None,
    }
}

/// Fills a ledger with the current code, and returns its rows as SQL.
async fn record_scan_and_letter() -> String {
    let targets = [target("a", &[REGION])];
    let mut fixture = LedgerFixture::with_targets(&targets).await;
    fixture.install_fixed_keys().await;
    let (gateway, worker, keyring) = (&fixture.gateway, &fixture.worker, &fixture.keyring);
    gateway.register_hash_key(keyring).await.unwrap();
    let deletion = submission(ERASED, PrivacyRequestKind::Deletion);
    fixture.submit_with_distant_deadline(&deletion).await;
    assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);

    let mut access = submission(EXPORTED, PrivacyRequestKind::Access);
    access.options.recipient = Recipient::parse(&address(EXPORTED));
    fixture.submit_with_distant_deadline(&access).await;
    let skip_delay = "UPDATE ledger.notice SET due_at = now()";
    fixture.superuser.batch_execute(skip_delay).await.unwrap();
    assert_eq!(worker.claim_notices(keyring, 9).await.unwrap().len(), 1);
    let accepted = NoticeResult {
        portal_url: None,
        content: Some(SentLetter {
            language: "de".to_owned(),
            body: LETTER_BODY.to_owned(),
        }),
        request: EXPORTED,
        letter: Letter::Receipt,
        state: NoticeState::Accepted,
        failure: None,
        reply_code: Some(250),
    };
    worker.finish_notices(&[accepted]).await.unwrap();

    let names = ["a".to_owned()];
    gateway.request_scans(&names, "ada").await.unwrap();
    let digest = targets[0].rules_digest();
    let lease = worker.claim_scan(keyring, "a", &digest, None).await;
    let result = ScanCheckpoint {
        findings: vec![LocatedFinding {
            finding: finding(),
            row_keys: ROW_KEYS.map(str::to_owned).into(),
        }],
        ..ScanCheckpoint::default()
    };
    lease.unwrap().unwrap().finish(&result).await.unwrap();
    dump_rows(&fixture).await
}

async fn assert_scan_and_letter_open(fixture: &mut LedgerFixture) {
    fixture.install_fixed_keys().await;
    let scans = fixture.gateway.content_scans().await.unwrap();
    assert_eq!(scans[0].findings, [finding()]);
    let reference = FindingRef {
        target: "a".to_owned(),
        table: finding().table,
        column: finding().column,
        fingerprint: finding().fingerprint,
    };
    let desk = fixture.postgres.ledger("w", Role::Desk);
    let rows = desk.read_finding_rows(&fixture.keyring, &reference, "ada");
    assert_eq!(rows.await.unwrap().unwrap(), ROW_KEYS);

    let view = "SELECT desk.view($1)";
    let row = fixture.superuser.query_one(view, &[&EXPORTED]).await;
    let details: RequestDetails = serde_json::from_value(row.unwrap().get(0)).unwrap();
    let letter = details.history.into_iter().find_map(|event| event.content);
    assert_eq!(letter.unwrap().body, LETTER_BODY);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_and_letter_of_schema_56_open_after_upgrade() {
    with_timeout(async {
        let mut fixture = upgraded_ledger(56, include_str!("../released/56-scans.sql")).await;
        assert_scan_and_letter_open(&mut fixture).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: creates the ledger fixture for a release"]
async fn ledger_fixture_of_current_code_keeps_scan_and_letter() {
    with_timeout(async {
        let rows = record_scan_and_letter().await;
        if let Some(path) = std::env::var_os("DOMICILE_RECORD_SCANS") {
            std::fs::write(path, &rows).unwrap();
        }
        let mut fixture = LedgerFixture::new().await;
        fixture.superuser.batch_execute(&rows).await.unwrap();
        assert_scan_and_letter_open(&mut fixture).await;
    })
    .await;
}
