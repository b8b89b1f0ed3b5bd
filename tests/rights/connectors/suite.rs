//! The conformance suite that every connector must pass.
//!
//! The tests check the contract of `Connector` against a [`TargetFixture`]: a real server, seeded
//! data subjects, and fault injection. The fixture inspects the target's data with its own client,
//! never through the connector under test. docs/dev/worker.md describes how to add a fixture.

mod accepting;
mod exports;
mod faults;
mod limits;
mod withholding;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use domicile::connectors::{
    Connector, ConnectorLimits, ExportWriter, FailureReason, Presence, Subject, SubjectResults,
    TargetError,
};
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::log::captured_logs;
use crate::servers::wait_until;

pub use self::accepting::AcceptingConnector;
pub use self::exports::*;
pub use self::faults::*;
pub use self::limits::*;
pub use self::withholding::*;

/// Marker in the identifiers of test subjects. It must never appear in a connector's results or in
/// the logs.
pub const CANARY: &str = "canary7301994";

/// The digits that the canary, and the customer ID and account of every ordinary test subject,
/// have in common.
const CANARY_DIGITS: &str = "7301994";

/// A real target system that holds personal data, with methods to seed, inspect and break it.
pub trait TargetFixture: Sized {
    /// Whether the system has replicas that a connector could mistake for the primary.
    const HAS_REPLICAS: bool = true;
    /// Whether the export tests apply. If false, the suite only checks that an export fails.
    const SUPPORTS_EXPORT: bool = false;
    /// The size in bytes of a long value that the system accepts.
    const LONG_VALUE_BYTES: usize = 5_000_000;
    /// Starts a server that is dedicated to the calling test.
    async fn new() -> Self;
    /// Returns a new connector to the target, built the way a worker builds one.
    fn connector(&self) -> Box<dyn Connector> {
        self.connector_with(&[], TEST_LIMITS)
    }
    /// Returns a new connector with the given `withhold` entries and timeouts.
    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector>;
    /// Stores [`SECRET`], repeated, for a seeded subject. Returns the `withhold` entries that cover
    /// it.
    async fn seed_secret(
        &self,
        _subject: &Identifiers,
        _repeats: usize,
    ) -> &'static [&'static str] {
        &[]
    }
    /// Stores every kind of data that such a system can hold about a subject.
    async fn seed(&self, subject: &Identifiers);
    /// Counts the subject's rows, keys or objects in the target.
    async fn count_remaining(&self, subject: &Identifiers) -> usize;
    /// Returns the target's entire contents, one line per row, key or object.
    async fn dump_contents(&self) -> BTreeSet<String>;
    /// Returns the number of items that an erasure's evidence reports as removed.
    fn removed_count(evidence: &Evidence) -> u64;
    /// Returns subjects whose identifiers are dangerous unless treated as literals, such as
    /// wildcards and SQL injection.
    fn hostile_subjects() -> Vec<Identifiers>;
    /// Suspends the server, so that it accepts connections but never responds.
    fn freeze(&self);
    /// Resumes a frozen server.
    fn thaw(&self);
    async fn stop_server(&mut self);
    async fn start_server(&mut self);
    /// Replaces the connector's credentials with invalid ones.
    fn break_credentials(&self);
    fn restore_credentials(&self);
    /// Makes the erasure of this one subject fail.
    async fn block_erasure(&self, subject: &Identifiers);
    async fn unblock_erasure(&self, subject: &Identifiers);
    /// Drops an object that the workflow refers to, such as a table, and returns its name. Returns
    /// `None` if the system has no such object.
    async fn drop_referenced_object(&self) -> Option<String>;
    /// Returns a connector to a replica that has stopped replicating and so lacks everything that
    /// is seeded later.
    async fn stale_replica_connector(&self) -> Box<dyn Connector>;
    /// Injects a fault that still lets the fixture inspect the data. Returns false if the system
    /// does not support this fault.
    async fn inject_fault(&self, _: InjectedFault) -> bool {
        false
    }
    async fn clear_fault(&self, _: InjectedFault) {}
    /// Starts a server whose data survives a kill. Returns `None` if the system does not support
    /// that.
    async fn new_durable() -> Option<Self> {
        None
    }
    /// Kills the server without a clean shutdown.
    fn kill(&self) {}
    /// Restarts a killed server on its existing data.
    async fn restart_after_kill(&self) {}
    /// Writes new credentials to the worker's files, as an updated Secret would. The server then
    /// rejects the old ones, even on established connections. Returns false if the fixture does not
    /// support rotation.
    async fn rotate_credentials(&self) -> bool {
        false
    }
    /// Modifies some of the subject's data, if any exists. Returns false if the system's data is
    /// immutable.
    async fn modify_subject(&self, _: &Identifiers) -> bool {
        false
    }
    /// Returns whether an exported item holds the data that a line of
    /// [`TargetFixture::dump_contents`] describes.
    fn item_matches_line(_item: &ExportItem, _line: &str) -> bool {
        false
    }
    /// Returns whether a line describes something without exportable content, such as a delete
    /// marker.
    fn has_no_content(_line: &str) -> bool {
        false
    }
}

/// Returns the identifiers of the `n`th ordinary test subject.
pub fn test_subject(n: u32) -> Identifiers {
    let uuid = uuid::Uuid::from_u128(0x7301_9940_0000_4000_8000_0000_0000_0000 + u128::from(n));
    identifiers(&[
        (
            "customerId",
            &format!("{}", 7_301_994_000_u64 + u64::from(n)),
        ),
        ("email", &format!("{CANARY}-{n}@example.org")),
        ("account", &uuid.to_string()),
    ])
}

pub fn identifiers(values: &[(&str, &str)]) -> Identifiers {
    values.iter().copied().collect()
}

pub fn as_subjects(subjects: &[Identifiers]) -> Vec<Subject<'_>> {
    subjects
        .iter()
        .map(|identifiers| Subject { identifiers })
        .collect()
}

/// Erases the subjects. Asserts that there is one result per subject and that no identifier leaks.
pub async fn erase(
    connector: &dyn Connector,
    subjects: &[Identifiers],
) -> Result<SubjectResults<Evidence>, TargetError> {
    let result = connector.erase(&as_subjects(subjects)).await;
    assert_no_identifier_leak(&format!("{result:?}"), subjects);
    if let Ok(results) = &result {
        assert_eq!(results.len(), subjects.len(), "one result per subject");
    }
    result
}

/// Probes the subjects, with the same assertions as [`erase`].
pub async fn probe(
    connector: &dyn Connector,
    subjects: &[Identifiers],
    evidence: &[Evidence],
) -> Result<SubjectResults<Presence>, TargetError> {
    let result = connector.probe(&as_subjects(subjects), evidence).await;
    assert_no_identifier_leak(&format!("{result:?}"), subjects);
    if let Ok(results) = &result {
        assert_eq!(results.len(), subjects.len(), "one result per subject");
    }
    result
}

/// Erases two addresses while a third is held.
pub async fn assert_hold_stops_only_first(
    connector: &dyn Connector,
    held: &str,
    erased: [&str; 2],
) {
    let guards = ErasureGuards {
        held: &[identifiers(&[("email", held)])],
        ..ErasureGuards::default()
    };
    let people = erased.map(|email| identifiers(&[("email", email)]));
    let subjects = as_subjects(&people);
    let results = connector.erase_guarded(&subjects, guards).await.unwrap();
    let reasons = results.iter().map(|r| r.as_ref().err().map(|e| e.reason));
    assert_eq!(
        Vec::from_iter(reasons),
        [Some(FailureReason::LegalHold), None]
    );
}

/// Erases the subjects and panics unless every erasure succeeds.
pub async fn erase_ok(connector: &dyn Connector, subjects: &[Identifiers]) -> Vec<Evidence> {
    let results = erase(connector, subjects)
        .await
        .expect("the batch succeeds");
    results
        .into_iter()
        .map(|result| result.expect("each succeeds"))
        .collect()
}

pub fn is_absent(presence: &Result<Presence, TargetError>) -> bool {
    matches!(presence, Ok(Presence::Absent { .. }))
}

/// Returns the periods of the connector's residue bounds, in whole hours.
pub async fn residue_hours(connector: &dyn Connector) -> Vec<Option<u64>> {
    let bounds = connector.read_residue_bounds().await.unwrap();
    let periods = bounds.iter().map(|bound| bound.period);
    periods
        .map(|period| Some(period?.as_secs() / 3600))
        .collect()
}

/// Probes the subjects and asserts that each of them is absent.
pub async fn assert_absent(
    connector: &dyn Connector,
    subjects: &[Identifiers],
    evidence: &[Evidence],
) {
    let presences = probe(connector, subjects, evidence)
        .await
        .expect("the probe succeeds");
    for (n, presence) in presences.iter().enumerate() {
        assert!(is_absent(presence), "{n}: {presence:?}");
    }
}

/// Asserts that no identifier of the subjects appears in `output` or in the logs.
fn assert_no_identifier_leak(output: &str, subjects: &[Identifiers]) {
    let logs = captured_logs();
    // Searching the logs is slow, and this one search rules out most identifiers.
    let logs_have_digits = logs.contains(CANARY_DIGITS);
    let is_logged =
        |value: &str| (logs_have_digits || !value.contains(CANARY_DIGITS)) && logs.contains(value);
    for (_, value) in subjects.iter().flat_map(Identifiers::iter) {
        // Shorter values occur by chance.
        if value.len() >= 6 {
            assert!(
                !output.contains(value),
                "an identifier is in the result: {output}"
            );
            assert!(!is_logged(value), "an identifier is logged");
        }
    }
    assert!(!output.contains(CANARY) && !is_logged(CANARY));
}

/// Returns the reason why a whole batch failed. Panics if the batch succeeded.
fn batch_failure_reason<T: std::fmt::Debug>(
    result: Result<SubjectResults<T>, TargetError>,
) -> FailureReason {
    result.expect_err("the whole batch fails").reason
}

/// Seeds the subjects and returns, for each of them, the lines that it added to
/// [`TargetFixture::dump_contents`].
async fn seed_all<F: TargetFixture>(
    fixture: &F,
    subjects: &[Identifiers],
) -> Vec<BTreeSet<String>> {
    let mut lines = Vec::with_capacity(subjects.len());
    let mut before = fixture.dump_contents().await;
    for subject in subjects {
        fixture.seed(subject).await;
        let after = fixture.dump_contents().await;
        let added: BTreeSet<String> = after.difference(&before).cloned().collect();
        assert!(!added.is_empty() && fixture.count_remaining(subject).await > 0);
        lines.push(added);
        before = after;
    }
    lines
}

/// Erases half of the subjects. The other subjects' data must stay exactly as it was.
pub async fn erases_batch_and_keeps_other_subjects<F: TargetFixture>() {
    let fixture = F::new().await;
    let all: Vec<Identifiers> = (0..12)
        .map(test_subject)
        .chain(F::hostile_subjects())
        .collect();
    let lines = seed_all(&fixture, &all).await;
    let lines: BTreeMap<Identifiers, _> = all.iter().cloned().zip(lines).collect();
    let before = fixture.dump_contents().await;
    let (to_erase, to_keep): (Vec<_>, Vec<_>) =
        all.into_iter().enumerate().partition(|(n, _)| n % 2 == 0);
    let to_erase: Vec<Identifiers> = to_erase.into_iter().map(|(_, p)| p).collect();
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &to_erase).await;
    for (subject, evidence) in to_erase.iter().zip(&evidence) {
        assert!(F::removed_count(evidence) > 0);
        assert_eq!(fixture.count_remaining(subject).await, 0);
    }
    let erased_lines: BTreeSet<String> = to_erase.iter().flat_map(|p| lines[p].clone()).collect();
    // A row with cleared columns remains, but appears as a different line.
    let remaining: BTreeSet<String> = fixture.dump_contents().await;
    for (n, subject) in &to_keep {
        let missing: Vec<_> = lines[subject].difference(&remaining).collect();
        assert!(missing.is_empty(), "{n} lost {missing:?}");
    }
    let kept_lines: BTreeSet<String> = before.difference(&erased_lines).cloned().collect();
    assert!(
        kept_lines.is_subset(&remaining),
        "another subject lost data"
    );
    assert!(
        remaining.is_disjoint(&erased_lines),
        "data of an erased subject remains"
    );
    assert_absent(&*connector, &to_erase, &evidence).await;
    let to_keep: Vec<Identifiers> = to_keep.into_iter().map(|(_, p)| p).collect();
    let presences = probe(&*connector, &to_keep, &[]).await.unwrap();
    assert!(
        presences.iter().all(|s| *s == Ok(Presence::Present)),
        "{presences:?}"
    );
}

/// Erases the subjects with hostile identifiers one at a time, while the other subjects are
/// present.
pub async fn treats_hostile_identifiers_as_literals<F: TargetFixture>() {
    let fixture = F::new().await;
    let (bystander, subjects) = (test_subject(1), F::hostile_subjects());
    fixture.seed(&bystander).await;
    for subject in &subjects {
        fixture.seed(subject).await;
    }
    let connector = fixture.connector();
    let mut before = fixture.dump_contents().await.len();
    for (n, subject) in subjects.iter().enumerate() {
        let own_count = fixture.count_remaining(subject).await;
        assert!(own_count > 0, "{n}");
        let evidence = erase_ok(&*connector, std::slice::from_ref(subject)).await;
        assert_eq!(fixture.count_remaining(subject).await, 0, "{n}");
        let after = fixture.dump_contents().await.len();
        assert!(
            before - after <= own_count,
            "{n} also erased data of other subjects"
        );
        before = after;
        assert_absent(&*connector, std::slice::from_ref(subject), &evidence).await;
    }
    assert!(fixture.count_remaining(&bystander).await > 0);
}

pub async fn erasure_is_idempotent<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects = [test_subject(1), test_subject(2), test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.seed(&subjects[1]).await;
    let connector = fixture.connector();
    let first = erase_ok(&*connector, &subjects).await;
    assert!(first.iter().map(F::removed_count).sum::<u64>() > 0);
    let second = erase_ok(&*connector, &subjects).await;
    assert!(
        second.iter().all(|e| F::removed_count(e) == 0),
        "{second:?}"
    );
    assert_absent(&*connector, &subjects, &second).await;
    // A new connector can verify the erasure too, without its evidence.
    assert_absent(&*fixture.connector(), &subjects, &[]).await;
    assert!(erase_ok(&*connector, &[]).await.is_empty());
}

pub async fn failure_of_one_subject_does_not_fail_batch<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects: Vec<Identifiers> = (0..30).map(test_subject).collect();
    for subject in &subjects {
        fixture.seed(subject).await;
    }
    let blocked = &subjects[17];
    fixture.block_erasure(blocked).await;
    let connector = fixture.connector();
    let results = erase(&*connector, &subjects).await.unwrap();
    for (n, result) in results.iter().enumerate() {
        assert_eq!(result.is_err(), n == 17, "{n}: {result:?}");
        assert_eq!(
            fixture.count_remaining(&subjects[n]).await > 0,
            n == 17,
            "{n}"
        );
    }
    let failure = results[17].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused, "{failure}");
    fixture.unblock_erasure(blocked).await;
    let evidence = erase_ok(&*fixture.connector(), std::slice::from_ref(blocked)).await;
    assert!(F::removed_count(&evidence[0]) > 0);
    assert_eq!(fixture.count_remaining(blocked).await, 0);
}

pub async fn times_out_on_frozen_server<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    // Only the first connector has an open connection when the server freezes.
    let new_connector = || fixture.connector_with(&[], UNRESPONSIVE_SERVER_LIMITS);
    let (connected, fresh) = (new_connector(), new_connector());
    wait_until("the first connector is connected", async || {
        let presences = probe(&*connected, &subjects, &[]).await;
        presences.is_ok_and(|presences| presences == [Ok(Presence::Present)])
    })
    .await;
    fixture.freeze();
    let (a, b) = (&*connected, &*fresh);
    let (erase_connected, erase_fresh, probe_connected, probe_fresh) = assert_finishes(async {
        tokio::join!(
            erase(a, &subjects),
            erase(b, &subjects),
            probe(a, &subjects, &[]),
            probe(b, &subjects, &[]),
        )
    })
    .await;
    for reason in [
        batch_failure_reason(erase_connected),
        batch_failure_reason(erase_fresh),
        batch_failure_reason(probe_connected),
        batch_failure_reason(probe_fresh),
    ] {
        assert!(
            matches!(reason, FailureReason::Timeout | FailureReason::Unreachable),
            "{reason}"
        );
    }
    fixture.thaw();
    for connector in [a, b] {
        // The server now runs the requests that it received while frozen. They may delay a new
        // erasure, but not forever.
        wait_until("the connector recovers", async || {
            match erase(connector, &subjects).await.map(|mut a| a.remove(0)) {
                Ok(Ok(evidence)) => {
                    let presences = probe(connector, &subjects, &[evidence]).await;
                    presences.is_ok_and(|presences| is_absent(&presences[0]))
                }
                _ => false,
            }
        })
        .await;
    }
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
}

pub async fn reconnects_after_server_restart<F: TargetFixture>() {
    let mut fixture = F::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    assert_eq!(
        probe(&*connector, &subjects, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    fixture.stop_server().await;
    assert_eq!(
        batch_failure_reason(erase(&*connector, &subjects).await),
        FailureReason::Unreachable
    );
    assert_eq!(
        batch_failure_reason(probe(&*connector, &subjects, &[]).await),
        FailureReason::Unreachable
    );
    fixture.start_server().await;
    fixture.seed(&subjects[0]).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

pub async fn reports_invalid_credentials_and_recovers<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.break_credentials();
    let connector = fixture.connector();
    for reason in [
        batch_failure_reason(erase(&*connector, &subjects).await),
        batch_failure_reason(probe(&*connector, &subjects, &[]).await),
    ] {
        assert_eq!(reason, FailureReason::Credentials);
    }
    assert!(fixture.count_remaining(&subjects[0]).await > 0);
    // The same connector picks up the corrected credentials.
    fixture.restore_credentials();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

pub async fn fails_if_referenced_object_is_missing<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    assert_eq!(
        probe(&*connector, &subjects, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    let Some(name) = fixture.drop_referenced_object().await else {
        return;
    };
    let before = fixture.dump_contents().await;
    for failure in [
        erase(&*connector, &subjects).await.unwrap_err(),
        probe(&*connector, &subjects, &[]).await.unwrap_err(),
    ] {
        assert_eq!(failure.reason, FailureReason::Missing);
        assert!(failure.detail.contains(&name), "{failure}");
    }
    assert_eq!(
        fixture.dump_contents().await,
        before,
        "the failed erasure changed data"
    );
}

pub async fn rejects_subject_without_required_identifier<F: TargetFixture>() {
    let fixture = F::new().await;
    let lacking = identifiers(&[("somethingElse", CANARY)]);
    let empty = test_subject(2).iter().map(|(name, _)| (name, "")).collect();
    let subjects = [test_subject(1), lacking, empty];
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    let results = erase(&*connector, &subjects).await.unwrap();
    assert!(results[0].is_ok());
    for result in &results[1..] {
        assert_eq!(
            result.as_ref().unwrap_err().reason,
            FailureReason::Identifier
        );
    }
    let presences = probe(&*connector, &subjects, &[]).await.unwrap();
    assert!(is_absent(&presences[0]));
    for presence in &presences[1..] {
        assert_eq!(
            presence.as_ref().unwrap_err().reason,
            FailureReason::Identifier
        );
    }
}

/// A later probe finds data that an application writes back after the erasure.
pub async fn probe_detects_write_after_erasure<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects = [test_subject(1), test_subject(2)];
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    fixture.seed(&subjects[0]).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(presences[0], Ok(Presence::Present));
    assert!(is_absent(&presences[1]));
}

/// Wraps a connector and reports every erasure as successful without erasing anything.
struct NoopEraser(Box<dyn Connector>);

impl Connector for NoopEraser {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        let results = subjects.iter().map(|_| Ok(Evidence::default())).collect();
        async { Ok(results) }.boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.0.probe(subjects, erased)
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.0.export(subject, writer)
    }

    fn residue(&self) -> Option<domicile::connectors::Residue> {
        self.0.residue()
    }
}

pub async fn probe_detects_false_success<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let noop_eraser = NoopEraser(fixture.connector());
    let evidence = erase_ok(&noop_eraser, &subjects).await;
    let presences = probe(&noop_eraser, &subjects, &evidence).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    assert!(fixture.count_remaining(&subjects[0]).await > 0);
}

/// A lagging replica does not have the subject yet, so reading from it would wrongly report the
/// subject as absent.
pub async fn rejects_stale_replica<F: TargetFixture>() {
    if !F::HAS_REPLICAS {
        return;
    }
    let fixture = F::new().await;
    let stale = fixture.stale_replica_connector().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let evidence = erase_ok(&NoopEraser(fixture.connector()), &subjects).await;
    for probe_evidence in [evidence.as_slice(), &[]] {
        match probe(&*stale, &subjects, probe_evidence).await {
            Err(_) => {}
            Ok(presences) => assert!(
                presences[0].is_err(),
                "a stale replica proved {presences:?}"
            ),
        }
    }
    match erase(&*stale, &subjects).await {
        Err(_) => {}
        Ok(results) => assert!(results[0].is_err(), "a stale replica erased {results:?}"),
    }
    if F::SUPPORTS_EXPORT {
        let (result, items) = export(&*stale, &subjects[0], usize::MAX).await;
        assert!(result.is_err() && items.is_empty(), "{result:?}");
    }
    assert!(fixture.count_remaining(&subjects[0]).await > 0);
}

/// Polls `operation` until it has been woken `wakeups` times or is done, and then drops it.
async fn cancel_after_wakeups<T>(mut operation: BoxFuture<'_, T>, mut wakeups: u32) {
    poll_fn(|context| {
        if operation.poll_unpin(context).is_ready() || wakeups == 0 {
            return Poll::Ready(());
        }
        wakeups -= 1;
        Poll::Pending
    })
    .await;
}

/// A connector remains usable after the future of an erasure or a probe is dropped midway.
pub async fn survives_canceled_operations<F: TargetFixture>() {
    let fixture = F::new().await;
    let subjects: Vec<Identifiers> = (0..20).map(test_subject).collect();
    for subject in &subjects {
        fixture.seed(subject).await;
    }
    // A canceled erasure holds its locks until the server notices the closed connection.
    let limits = ConnectorLimits {
        lock: Duration::from_secs(60),
        ..TEST_LIMITS
    };
    let connector = fixture.connector_with(&[], limits);
    let batch = as_subjects(&subjects);
    for wakeups in 0..20 {
        cancel_after_wakeups(connector.erase(&batch), wakeups).await;
        cancel_after_wakeups(connector.probe(&batch, &[]), wakeups).await;
    }
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    for subject in &subjects {
        assert_eq!(fixture.count_remaining(subject).await, 0);
    }
}
