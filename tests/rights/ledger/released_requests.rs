//! Tests that the requests, holds and letters that a release stored remain usable after an upgrade.

mod scans;

use std::collections::BTreeSet;

use domicile::api::names::rights::{Role, database, role};
use domicile::api::rights_targets::OptOutPurpose;
use domicile::ledger::casework::Casework;
use domicile::ledger::encryption::Keyring;
use domicile::ledger::legal_holds::{HoldPlacement, today};
use domicile::ledger::outbox::NoticeResult;
use domicile::ledger::suppression::{Consent, OptInOutcome, SuppressionReader};
use domicile::ledger::{ActionOutcome, SubmitResult};
use domicile::requests::actions::{Letter, Refusal, RefusalReason, RequestAction};
use domicile::requests::model::{Identifiers, PrivacyRequestKind, RequestState, Submission};
use domicile::requests::notices::{NoticeState, Recipient};
use domicile::requests::workflow_file::Workflow;
use jiff::civil::Date;
use uuid::Uuid;

use super::fixture::*;
use super::ledger_fixture::LedgerFixture;
use super::{REGION, claim_steps};
use crate::with_timeout;

const ERASED: Uuid = Uuid::from_u128(1);
const HELD: Uuid = Uuid::from_u128(2);
const OPEN_OPT_OUT: Uuid = Uuid::from_u128(3);
const CLOSED_OPT_OUT: Uuid = Uuid::from_u128(4);
const REFUSED: Uuid = Uuid::from_u128(5);
const APPEAL: Uuid = Uuid::from_u128(6);
const EXPORTED: Uuid = Uuid::from_u128(7);

const EXPORT_CHUNK: &[u8] = b"the data subject's rows";
/// Keeps the export from expiring as the fixture ages.
const DEADLINE_DAYS: i64 = 36_500;

/// Returns the address of the data subject who submitted a request.
fn address(request: Uuid) -> String {
    format!("subject-{}@example.org", request.as_u128())
}

fn identifiers(request: Uuid) -> Identifiers {
    Identifiers::from_iter([("email", address(request).as_str())])
}

fn submission(id: Uuid, kind: PrivacyRequestKind) -> Submission {
    Submission {
        id,
        kind,
        identifiers: identifiers(id),
        ..new_deletion("")
    }
}

impl LedgerFixture {
    /// Installs one fixed key for the current days and for those of the stored requests.
    async fn install_fixed_keys(&mut self) {
        let sql = "SELECT epoch FROM ledger.request";
        let rows = self.superuser.query(sql, &[]).await.unwrap();
        let stored = rows.iter().map(|row| row.get::<_, Date>(0));
        let dir = self.key_dir.path();
        for day in stored.chain(self.keyring.epochs()) {
            std::fs::write(dir.join(format!("epoch-{day}")), [7; 32]).unwrap();
        }
        std::fs::write(dir.join("hash"), [1; 32]).unwrap();
        self.keyring = Keyring::load(dir).unwrap();
    }

    fn minimal_workflow(&self) -> Workflow {
        let workflow = serde_json::json!({
            "name": "w", "namespace": "records", "ledger": self.postgres.database("w"),
            "regimes": [], "identifiers": [], "targets": [], "promptnessSeconds": 10, "closedRequestsMonths": 24,
        });
        serde_json::from_value(workflow).unwrap()
    }

    fn casework_of(&self, actor: &str) -> Casework {
        Casework {
            ledger: self.gateway.clone(),
            keyring: self.keyring.clone(),
            actor: actor.to_owned(),
        }
    }

    async fn submit_with_distant_deadline(&self, submission: &Submission) -> SubmitResult {
        let encrypted = [encrypt_submission(&self.keyring, submission, DEADLINE_DAYS)];
        let targets = [target("a", &[REGION])];
        let submitted = self
            .gateway
            .submit_audited(&encrypted, &targets, "forms", &[]);
        submitted.await.unwrap().remove(0)
    }

    async fn assert_applies(&self, id: Uuid, actor: &str, action: &RequestAction) {
        let outcome = self.gateway.apply_action(id, actor, action).await;
        assert_eq!(outcome, Ok(ActionOutcome::Applied), "{action:?}");
    }
}

/// Fills a ledger with the current code, and returns its rows as SQL.
async fn record_requests() -> String {
    use PrivacyRequestKind::{Access, Deletion, OptOut};
    let targets = [target("a", &[REGION])];
    let mut fixture = LedgerFixture::with_targets(&targets).await;
    fixture.install_fixed_keys().await;
    let registered = fixture.gateway.register_hash_key(&fixture.keyring).await;
    registered.unwrap();
    let hold = HoldPlacement {
        identifiers: identifiers(HELD),
        basis: "litigation",
        reference: "Case 17".to_owned(),
        ..HoldPlacement::default()
    };
    let (casework, workflow) = (fixture.casework_of("ada"), fixture.minimal_workflow());
    casework.place_hold(&hold, &workflow).await.unwrap();

    let mut closed_opt_out = submission(CLOSED_OPT_OUT, OptOut);
    closed_opt_out.options.purposes = vec![OptOutPurpose::Marketing];
    let mut access = submission(EXPORTED, Access);
    access.options.recipient = Recipient::parse(&address(EXPORTED));
    let refused = Submission {
        needs_approval: true,
        ..submission(REFUSED, Deletion)
    };
    for submission in [
        &submission(ERASED, Deletion),
        &submission(HELD, Deletion),
        &submission(OPEN_OPT_OUT, OptOut),
        &closed_opt_out,
        &refused,
        &access,
    ] {
        fixture.submit_with_distant_deadline(submission).await;
    }
    assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
    fixture.export(&targets[0], &[EXPORT_CHUNK], true).await;
    let outcome = Some("done".to_owned());
    let close = RequestAction::Close { outcome };
    fixture.assert_applies(CLOSED_OPT_OUT, "ben", &close).await;
    let refuse = RequestAction::Refuse(Refusal {
        reason: RefusalReason::NotVerifiable,
        section: None,
        explanation: None,
    });
    fixture.assert_applies(REFUSED, "ben", &refuse).await;
    let mut appeal = Submission {
        id: APPEAL,
        ..refused
    };
    appeal.options.appeal_of = Some(REFUSED);
    fixture.submit_with_distant_deadline(&appeal).await;
    // Reading the audit log adds its entries to the hash chain.
    fixture.gateway.read_audit_log(0).await.unwrap();
    dump_rows(&fixture).await
}

async fn dump_rows(fixture: &LedgerFixture) -> String {
    let options = [
        "--data-only",
        "--column-inserts",
        "--exclude-table=ledger.schema_version",
    ];
    let dump = fixture.postgres.dump(&database("w"), &options).await;
    let is_data = |line: &&str| line.starts_with("INSERT ") || line.contains(".setval(");
    let rows = Vec::from_iter(dump.lines().filter(is_data)).join("\n");
    format!(
        "-- The rows of a ledger, recorded by released_requests.rs. Never edit this file.\n\
         DELETE FROM ledger.suppression_state;\n{rows}\n"
    )
}

async fn assert_requests_continue(fixture: &mut LedgerFixture) {
    use RequestState::{AwaitingApproval, Closed, InReview, Open, Ready, Withdrawn};
    fixture.install_fixed_keys().await;
    for (id, state) in [
        (ERASED, Closed),
        (HELD, Open),
        (OPEN_OPT_OUT, InReview),
        (CLOSED_OPT_OUT, Closed),
        (REFUSED, Withdrawn),
        (APPEAL, AwaitingApproval),
        (EXPORTED, Ready),
    ] {
        assert_eq!(fixture.state(id).await, state, "{id}");
    }
    let recorded_log = fixture.gateway.read_audit_log(0).await.unwrap().entries;
    assert_eq!(recorded_log.len(), 11);
    let repeated = submission(ERASED, PrivacyRequestKind::Deletion);
    assert_eq!(
        fixture.submit_with_distant_deadline(&repeated).await,
        SubmitResult::Duplicate(ERASED)
    );
    assert_hold_suspends_erasures_until_released(fixture).await;
    assert_opt_outs_apply_until_lifted(fixture).await;
    assert_appeal_can_be_granted(fixture).await;
    assert_letter_can_be_sent(fixture).await;
    assert_export_can_be_delivered(fixture).await;
    let log = fixture.gateway.read_audit_log(0).await.unwrap().entries;
    assert!(log.len() > recorded_log.len() && log.starts_with(&recorded_log));
}

async fn assert_hold_suspends_erasures_until_released(fixture: &LedgerFixture) {
    let later = Submission {
        id: Uuid::now_v7(),
        ..submission(HELD, PrivacyRequestKind::Deletion)
    };
    fixture.submit_with_distant_deadline(&later).await;
    assert_eq!(claim_steps(&fixture.worker, "a", 9).await, []);
    // Workers need the identifiers to protect the data subject's rows from other erasures.
    let held = fixture.worker.held_subjects(&fixture.keyring, "a").await;
    assert_eq!(held.unwrap(), [identifiers(HELD)]);
    let casework = fixture.casework_of("ada");
    let (holds, _) = casework.list_holds(None).await.unwrap();
    assert_eq!(holds.len(), 1);
    assert_eq!(holds[0].reference.as_deref(), Some("Case 17"));
    let reviewed = casework.review_hold(holds[0].id, today().tomorrow().ok());
    reviewed.await.unwrap();
    casework.release_hold(holds[0].id).await.unwrap();
    let claimed = claim_steps(&fixture.worker, "a", 9).await;
    assert_eq!(claimed.len(), 2);
    for step in claimed {
        let (id, key) = (step.step.request, &step.wrapped_key);
        let decrypted =
            fixture
                .keyring
                .decrypt_identifiers(id, step.key_epoch, key, &step.ciphertext);
        assert_eq!(decrypted, Ok(identifiers(HELD)));
    }
}

async fn assert_opt_outs_apply_until_lifted(fixture: &LedgerFixture) {
    use OptOutPurpose::{Advertising, Marketing, Sale};
    let tls_dir = fixture.postgres.path(&role("w", Role::Gateway));
    let reader = SuppressionReader::new(&fixture.minimal_workflow(), &tls_dir).unwrap();
    let status = async |request| {
        let subjects = [vec![identifiers(request)]];
        let mut snapshot = reader.look_up(&fixture.keyring, &subjects).await.unwrap();
        assert_eq!(snapshot.complete_since, None);
        snapshot.statuses.remove(0)
    };
    assert!(status(ERASED).await.erased_at.is_some());
    let opted_out = async |request| status(request).await.opted_out;
    assert_eq!(opted_out(OPEN_OPT_OUT).await, [Sale, Advertising].into());
    assert_eq!(opted_out(CLOSED_OPT_OUT).await, [Marketing].into());
    // The clock of the machine that recorded the opt-out may have been ahead.
    let opted_out_at = fixture.get_request(CLOSED_OPT_OUT).await.received_at;
    let consent = Consent {
        keys: vec![identifiers(CLOSED_OPT_OUT)],
        purposes: vec![Marketing],
        given_at: opted_out_at + std::time::Duration::from_secs(1),
    };
    let lifted = fixture.gateway.opt_in(&fixture.keyring, &consent, "forms");
    assert_eq!(lifted.await, Ok(OptInOutcome::Lifted));
    assert_eq!(opted_out(CLOSED_OPT_OUT).await, BTreeSet::new());
}

async fn assert_appeal_can_be_granted(fixture: &LedgerFixture) {
    let original = fixture.get_request(REFUSED).await;
    assert_eq!(original.appeal.appealed_in, Some(APPEAL));
    let links = fixture.get_request(APPEAL).await.appeal;
    assert_eq!(links.original, Some(REFUSED));
    assert_eq!(links.original_deciders, ["ben"]);
    let approve = RequestAction::Approve;
    fixture.assert_applies(APPEAL, "ada", &approve).await;
    assert_eq!(fixture.finish_steps("a", Some(true)).await, 1);
    assert_eq!(fixture.state(APPEAL).await, RequestState::Closed);
}

async fn assert_letter_can_be_sent(fixture: &LedgerFixture) {
    let skip_delay = "UPDATE ledger.notice SET due_at = now()";
    fixture.superuser.batch_execute(skip_delay).await.unwrap();
    let claimed = fixture.worker.claim_notices(&fixture.keyring, 9).await;
    let [notice] = &claimed.unwrap()[..] else {
        panic!("expected one queued letter");
    };
    assert_eq!(notice.letter, Letter::Receipt);
    let recipient = notice.recipient.as_ref().unwrap();
    assert_eq!(recipient.as_str(), address(EXPORTED));
    let accepted = NoticeResult {
        portal_url: None,
        content: None,
        request: notice.request.id,
        letter: notice.letter,
        state: NoticeState::Accepted,
        failure: None,
        reply_code: Some(250),
    };
    fixture.worker.finish_notices(&[accepted]).await.unwrap();
    let notices = fixture.get_request(EXPORTED).await.notices;
    assert_eq!(notices[0].state, NoticeState::Accepted);
}

async fn assert_export_can_be_delivered(fixture: &LedgerFixture) {
    let archive = fixture.gateway.get_archive(EXPORTED).await;
    let archive = archive.unwrap().unwrap();
    let queue = archive.parts[0].queue;
    let chunks = fixture.gateway.read_chunks(EXPORTED, queue, 0).await;
    let key = fixture
        .keyring
        .chunk_key(EXPORTED, archive.key_epoch, &archive.wrapped_key);
    let chunk = key.unwrap().decrypt(queue, 0, &chunks.unwrap()[0].1);
    assert_eq!(*chunk.unwrap(), EXPORT_CHUNK);
    let close = RequestAction::Close { outcome: None };
    fixture.assert_applies(EXPORTED, "ada", &close).await;
    assert_eq!(fixture.state(EXPORTED).await, RequestState::Closed);
}

async fn upgraded_ledger(version: usize, rows: &str) -> LedgerFixture {
    let mut fixture = LedgerFixture::at_version(version).await;
    fixture.superuser.batch_execute(rows).await.unwrap();
    let from = i32::try_from(version).unwrap();
    fixture
        .postgres
        .upgrade(&mut fixture.superuser, "w", from)
        .await;
    fixture
}

async fn check_upgrade(version: usize, rows: &str) {
    assert_requests_continue(&mut upgraded_ledger(version, rows).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_schema_36_continue_after_upgrade() {
    with_timeout(check_upgrade(36, include_str!("released/36-requests.sql"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_schema_56_continue_after_upgrade() {
    with_timeout(check_upgrade(56, include_str!("released/56-requests.sql"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: creates the ledger fixture for a release"]
async fn ledger_fixture_of_current_code_opens() {
    with_timeout(async {
        let rows = record_requests().await;
        if let Some(path) = std::env::var_os("DOMICILE_RECORD_LEDGER") {
            std::fs::write(path, &rows).unwrap();
        }
        let mut fixture = LedgerFixture::new().await;
        fixture.superuser.batch_execute(&rows).await.unwrap();
        assert_requests_continue(&mut fixture).await;
    })
    .await;
}
