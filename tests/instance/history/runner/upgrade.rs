//! Histories around an upgrade that submit many requests without waiting in between.

use std::cell::Cell;
use std::time::{Duration, Instant};

use domicile::api::names::rights::database;
use domicile::api::privacy_data_store::Durability;
use serde_json::json;

use super::Runner;
use crate::fixture::wait_until;
use crate::fixture::writer::Writer;
use crate::history::events::{Event, Kind};
use crate::history::oracle::{Request, Violation, ViolationKind};
use crate::upgrade::driver::Kill;
use crate::workflow_access::WORKFLOW;

const ACCOUNTS: u32 = 240;
/// A gateway holds a submission for 20 seconds, which the downtime on a busy machine can exceed.
const MIN_HOLD: Duration = Duration::from_secs(18);
/// The pace of submissions, at which the accounts last for a minute.
const SUBMISSION_INTERVAL: Duration = Duration::from_millis(250);

/// Commits rows and submits deletions, holds and opt-outs throughout an upgrade. Returns how many
/// submissions the gateway has refused without holding them, unless one that it acknowledged is lost.
pub async fn submit_during_upgrade(kill: Option<Kill>) -> Result<usize, Violation> {
    let mut runner = Box::pin(Runner::start(3, false)).await;
    let fixture = &runner.store.fixture;
    fixture.update_store(|store| store.spec.durability = Durability::Required);
    runner.store.sql("app", "CREATE TABLE t (v bigint)").await;
    runner.manifest.impersonal_tables.push("t".into());
    runner.sign_up_all(ACCOUNTS).await;
    runner.store.install_new_version().await;
    let writer = Writer::start(&runner.store.fixture, 3);
    let Runner {
        store,
        gateway,
        oracle,
        accounts,
        manifest,
        ..
    } = &mut runner;
    let (is_done, mut refused) = (Cell::new(false), 0);
    let upgrade = async {
        store.upgrade(kill).await;
        is_done.set(true);
    };
    let submit = async {
        for account in accounts.iter().take_while(|_| !is_done.get()) {
            let (path, kind, mut body) = match account.subject % 3 {
                0 => (
                    "/v1/holds",
                    None,
                    json!({"basis": "litigation", "reference": "Case 1"}),
                ),
                1 => (
                    "/v1/requests",
                    Some(Kind::Deletion),
                    json!({"kind": "deletion"}),
                ),
                _ => (
                    "/v1/requests",
                    Some(Kind::OptOut),
                    json!({"kind": "opt-out", "purposes": ["sale"]}),
                ),
            };
            body["identifiers"] = json!({&manifest.id: account.id, "email": account.email});
            let mut response = None;
            wait_until(path, async || {
                let sent_at = Instant::now();
                let status = response.insert(gateway.post(path, &body).await).status;
                refused += usize::from(status == 503 && sent_at.elapsed() < MIN_HOLD);
                status != 503
            })
            .await;
            let (response, subject) = (response.unwrap(), account.subject);
            assert!(response.status < 300, "{path}: {}", response.text);
            oracle.held.extend(kind.is_none().then_some(subject));
            oracle
                .opt_outs
                .extend((kind == Some(Kind::OptOut)).then_some((subject, "sale")));
            let request = kind.map(|kind| Request::new(response.id(), kind, subject, body));
            oracle.requests.extend(request);
            tokio::time::sleep(SUBMISSION_INTERVAL).await;
        }
    };
    tokio::join!(Box::pin(upgrade), Box::pin(submit));
    writer
        .finish(&format!("{kill:?}"), runner.store.primary())
        .await;
    Box::pin(runner.check()).await?;
    let holds = runner
        .store
        .read(
            &database(WORKFLOW),
            "SELECT count(*) FROM ledger.legal_hold",
        )
        .await;
    // A hold that the gateway has asked to repeat may exist twice.
    if holds.parse::<usize>().unwrap() < runner.oracle.held.len() {
        return ViolationKind::RequestLost.of(&[], format!("only {holds} holds remain"));
    }
    runner.store.destroy().await;
    Ok(refused)
}

/// Erases `count` data subjects after an upgrade, and restores to a time before it. Returns how many
/// of them have an account again.
pub async fn restore_after_erasures(count: u32) -> Result<usize, Violation> {
    let mut runner = Box::pin(Runner::start(1, false)).await;
    runner.sign_up_all(2 * count).await;
    for event in [Event::MarkRecoveryTarget, Event::Upgrade] {
        assert!(Box::pin(runner.apply(event)).await?);
    }
    runner.erase_every_second_account().await?;
    Box::pin(runner.check()).await?;
    let remaining = runner.accounts.len();
    assert_eq!(remaining, usize::try_from(count).unwrap());
    Box::pin(runner.apply(Event::Restore)).await?;
    Box::pin(runner.check()).await?;
    assert!(runner.restores == 1 && !runner.store.is_upgraded());
    runner.store.destroy().await;
    Ok(runner.accounts.len() - remaining)
}
