//! The conformance suite that every connector must pass.
//!
//! The tests check the contract of `Connector` against a [`TargetFixture`]: a real server, seeded
//! data subjects, and fault injection. The fixture inspects the target's data with its own client,
//! never through the connector under test. docs/dev/worker.md describes how to add a fixture.

mod exports;
mod trouble;
mod withholding;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use domicile::connectors::{
    SubjectResults, Connector, ExportWriter, TargetError, ConnectorLimits, Presence, FailureReason, Subject,
};
use domicile::ledger::model::{Evidence, Identifiers};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::log::logged;
use crate::servers::until;

pub use self::exports::*;
pub use self::trouble::*;
pub use self::withholding::*;

/// Marker in the identifiers of test subjects. It must never appear in a connector's results or in
/// the logs.
pub const CANARY: &str = "canary7301994";

/// Short timeouts, so that tests that run into them finish quickly.
pub const LIMITS: ConnectorLimits = ConnectorLimits {
    connect: Duration::from_secs(5),
    response: Duration::from_secs(6),
    lock: Duration::from_millis(800),
    bisection: Duration::from_secs(60),
    replication: Duration::from_millis(1500),
    operation: Duration::from_secs(30),
};

/// A real target system that holds personal data, with methods to seed, inspect and break it.
pub trait World: Sized {
    /// Whether the system has replicas that a connector could mistake for the primary.
    const HAS_COPIES: bool = true;
    /// Whether the export tests apply. If false, the suite only checks that an export fails.
    const EXPORTS: bool = false;
    /// The size in bytes of a long value that the system accepts.
    const LONG_VALUE: usize = 5_000_000;
    /// Starts a server that is dedicated to the calling test.
    async fn new() -> Self;
    /// Returns a new connector to the target, built the way a worker builds one.
    fn connector(&self) -> Box<dyn Connector> {
        self.withholding(&[], LIMITS)
    }
    /// Returns a new connector with the given `withhold` entries and timeouts.
    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector>;
    /// Stores [`SECRET`], repeated, for a seeded subject. Returns the `withhold` entries that cover
    /// it.
    async fn plant_secret(
        &self,
        _subject: &Identifiers,
        _repeats: usize,
    ) -> &'static [&'static str] {
        &[]
    }
    /// Stores every kind of data that such a system can hold about a subject.
    async fn plant(&self, person: &Identifiers);
    /// Counts the subject's rows, keys or objects in the target.
    async fn left(&self, person: &Identifiers) -> usize;
    /// Returns the target's entire contents, one line per row, key or object.
    async fn everything(&self) -> BTreeSet<String>;
    /// Returns the number of items that an erasure's evidence reports as removed.
    fn removed(evidence: &Evidence) -> u64;
    /// Returns subjects whose identifiers are dangerous unless treated as literals, such as
    /// wildcards and SQL injection.
    fn hostile() -> Vec<Identifiers>;
    /// Suspends the server, so that it accepts connections but never responds.
    fn freeze(&self);
    /// Resumes a frozen server.
    fn thaw(&self);
    async fn down(&mut self);
    async fn up(&mut self);
    /// Replaces the connector's credentials with invalid ones.
    fn forge(&self);
    fn mend(&self);
    /// Makes the erasure of this one subject fail.
    async fn poison(&self, person: &Identifiers);
    async fn cure(&self, person: &Identifiers);
    /// Drops an object that the workflow refers to, such as a table, and returns its name. Returns
    /// `None` if the system has no such object.
    async fn lose(&self) -> Option<String>;
    /// Returns a connector to a replica that has stopped replicating and so lacks everything that
    /// is seeded later.
    async fn stale(&self) -> Box<dyn Connector>;
    /// Injects a fault that still lets the fixture inspect the data. Returns false if the system
    /// does not support this fault.
    async fn trouble(&self, _: Trouble) -> bool {
        false
    }
    async fn relieve(&self, _: Trouble) {}
    /// Starts a server whose data survives a kill. Returns `None` if the system does not support
    /// that.
    async fn lasting() -> Option<Self> {
        None
    }
    /// Kills the server without a clean shutdown.
    fn kill(&self) {}
    /// Restarts a killed server on its existing data.
    async fn revive(&self) {}
    /// Writes new credentials to the worker's files, as an updated Secret would. The server then
    /// rejects the old ones, even on established connections. Returns false if the fixture does not
    /// support rotation.
    async fn rotate(&self) -> bool {
        false
    }
    /// Modifies some of the subject's data, if any exists. Returns false if the system's data is
    /// immutable.
    async fn touch(&self, _: &Identifiers) -> bool {
        false
    }
    /// Returns whether an exported item holds the data that a line of
    /// [`TargetFixture::dump_contents`] describes.
    fn shows(_piece: &Piece, _line: &str) -> bool {
        false
    }
    /// Returns whether a line describes something without exportable content, such as a delete
    /// marker.
    fn is_hollow(_line: &str) -> bool {
        false
    }
}

/// Returns the identifiers of the `n`th ordinary test subject.
pub fn person(n: u32) -> Identifiers {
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

pub fn subjects(people: &[Identifiers]) -> Vec<Subject<'_>> {
    people
        .iter()
        .map(|identifiers| Subject { identifiers })
        .collect()
}

/// Erases the subjects. Asserts that there is one result per subject and that no identifier leaks.
pub async fn erase(c: &dyn Connector, people: &[Identifiers]) -> Result<SubjectResults<Evidence>, TargetError> {
    let answer = c.erase(&subjects(people)).await;
    silent(&format!("{answer:?}"), people);
    if let Ok(answers) = &answer {
        assert_eq!(answers.len(), people.len(), "one result per subject");
    }
    answer
}

/// Probes the subjects, with the same assertions as [`erase`].
pub async fn probe(
    c: &dyn Connector,
    people: &[Identifiers],
    erased: &[Evidence],
) -> Result<SubjectResults<Presence>, TargetError> {
    let answer = c.probe(&subjects(people), erased).await;
    silent(&format!("{answer:?}"), people);
    if let Ok(answers) = &answer {
        assert_eq!(answers.len(), people.len(), "one result per subject");
    }
    answer
}

/// Erases the subjects and panics unless every erasure succeeds.
pub async fn erased(c: &dyn Connector, people: &[Identifiers]) -> Vec<Evidence> {
    let answers = erase(c, people).await.expect("the batch succeeds");
    answers
        .into_iter()
        .map(|a| a.expect("each succeeds"))
        .collect()
}

pub fn is_absent(presence: &Result<Presence, TargetError>) -> bool {
    matches!(presence, Ok(Presence::Absent { .. }))
}

/// Probes the subjects and asserts that each of them is absent.
pub async fn proven(c: &dyn Connector, people: &[Identifiers], evidence: &[Evidence]) {
    let seen = probe(c, people, evidence)
        .await
        .expect("the probe succeeds");
    for (n, presence) in seen.iter().enumerate() {
        assert!(is_absent(presence), "{n}: {presence:?}");
    }
}

/// Asserts that no identifier of the subjects appears in `output` or in the logs.
fn silent(said: &str, people: &[Identifiers]) {
    let logged = logged();
    for (_, value) in people.iter().flat_map(Identifiers::iter) {
        // Shorter values occur by chance.
        if value.len() >= 6 {
            assert!(!said.contains(value), "an identifier is in the result: {said}");
            assert!(!logged.contains(value), "an identifier is logged");
        }
    }
    assert!(!said.contains(CANARY) && !logged.contains(CANARY));
}

/// Returns the reason why a whole batch failed. Panics if the batch succeeded.
fn outer<T: std::fmt::Debug>(answer: Result<SubjectResults<T>, TargetError>) -> FailureReason {
    answer.expect_err("the whole batch fails").reason
}

/// Seeds the subjects and returns, for each of them, the lines that it added to
/// [`TargetFixture::dump_contents`].
async fn plant_all<W: World>(world: &W, people: &[Identifiers]) -> Vec<BTreeSet<String>> {
    let mut lines = Vec::with_capacity(people.len());
    let mut everything = world.everything().await;
    for one in people {
        world.plant(one).await;
        let after = world.everything().await;
        let own: BTreeSet<String> = after.difference(&everything).cloned().collect();
        assert!(!own.is_empty() && world.left(one).await > 0);
        lines.push(own);
        everything = after;
    }
    lines
}

/// Erases half of the subjects. The other subjects' data must stay exactly as it was.
pub async fn a_batch_and_nobody_else<W: World>() {
    let world = W::new().await;
    let all: Vec<Identifiers> = (0..40).map(person).chain(W::hostile()).collect();
    let lines = plant_all(&world, &all).await;
    let lines: BTreeMap<Identifiers, _> = all.iter().cloned().zip(lines).collect();
    let everything = world.everything().await;
    let (go, stay): (Vec<_>, Vec<_>) = all.into_iter().enumerate().partition(|(n, _)| n % 2 == 0);
    let go: Vec<Identifiers> = go.into_iter().map(|(_, p)| p).collect();
    let c = world.connector();
    let evidence = erased(&*c, &go).await;
    for (one, evidence) in go.iter().zip(&evidence) {
        assert!(W::removed(evidence) > 0);
        assert_eq!(world.left(one).await, 0);
    }
    let gone: BTreeSet<String> = go.iter().flat_map(|p| lines[p].clone()).collect();
    // A row with cleared columns remains, but appears as a different line.
    let left: BTreeSet<String> = world.everything().await;
    for (n, one) in &stay {
        let missing: Vec<_> = lines[one].difference(&left).collect();
        assert!(missing.is_empty(), "{n} lost {missing:?}");
    }
    let kept: BTreeSet<String> = everything.difference(&gone).cloned().collect();
    assert!(kept.is_subset(&left), "another subject lost data");
    assert!(
        left.is_disjoint(&gone),
        "data of an erased subject remains"
    );
    proven(&*c, &go, &evidence).await;
    let stay: Vec<Identifiers> = stay.into_iter().map(|(_, p)| p).collect();
    let seen = probe(&*c, &stay, &[]).await.unwrap();
    assert!(
        seen.iter().all(|s| *s == Ok(Presence::Present)),
        "{seen:?}"
    );
}

/// Erases the subjects with hostile identifiers one at a time, while the other subjects are
/// present.
pub async fn hostile_identifiers<W: World>() {
    let world = W::new().await;
    let (bystander, people) = (person(1), W::hostile());
    world.plant(&bystander).await;
    for one in &people {
        world.plant(one).await;
    }
    let c = world.connector();
    let mut before = world.everything().await.len();
    for (n, one) in people.iter().enumerate() {
        let own = world.left(one).await;
        assert!(own > 0, "{n}");
        let evidence = erased(&*c, std::slice::from_ref(one)).await;
        assert_eq!(world.left(one).await, 0, "{n}");
        let after = world.everything().await.len();
        assert!(before - after <= own, "{n} also erased data of other subjects");
        before = after;
        proven(&*c, std::slice::from_ref(one), &evidence).await;
    }
    assert!(world.left(&bystander).await > 0);
}

pub async fn twice_is_as_good_as_once<W: World>() {
    let world = W::new().await;
    let people = [person(1), person(2), person(1)];
    world.plant(&people[0]).await;
    world.plant(&people[1]).await;
    let c = world.connector();
    let first = erased(&*c, &people).await;
    assert!(first.iter().map(W::removed).sum::<u64>() > 0);
    let again = erased(&*c, &people).await;
    assert!(again.iter().all(|e| W::removed(e) == 0), "{again:?}");
    proven(&*c, &people, &again).await;
    // A new connector can verify the erasure too, without its evidence.
    proven(&*world.connector(), &people, &[]).await;
    assert!(erased(&*c, &[]).await.is_empty());
}

pub async fn one_poisoned_person_fails_alone<W: World>() {
    let world = W::new().await;
    let people: Vec<Identifiers> = (0..30).map(person).collect();
    for one in &people {
        world.plant(one).await;
    }
    let poisoned = &people[17];
    world.poison(poisoned).await;
    let c = world.connector();
    let answers = erase(&*c, &people).await.unwrap();
    for (n, answer) in answers.iter().enumerate() {
        assert_eq!(answer.is_err(), n == 17, "{n}: {answer:?}");
        assert_eq!(world.left(&people[n]).await > 0, n == 17, "{n}");
    }
    let failure = answers[17].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused, "{failure}");
    world.cure(poisoned).await;
    let evidence = erased(&*world.connector(), std::slice::from_ref(poisoned)).await;
    assert!(W::removed(&evidence[0]) > 0);
    assert_eq!(world.left(poisoned).await, 0);
}

pub async fn a_frozen_server_costs_a_bounded_time<W: World>() {
    let world = W::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    // Only the first connector has an open connection when the server freezes.
    let (old, new) = (world.connector(), world.connector());
    let seen = probe(&*old, &people, &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    world.freeze();
    let begun = Instant::now();
    let (a, b) = (&*old, &*new);
    let (erased, erased_anew, probed, probed_anew) = tokio::join!(
        erase(a, &people),
        erase(b, &people),
        probe(a, &people, &[]),
        probe(b, &people, &[]),
    );
    let took = begun.elapsed();
    for reason in [
        outer(erased),
        outer(erased_anew),
        outer(probed),
        outer(probed_anew),
    ] {
        assert!(
            matches!(reason, FailureReason::Timeout | FailureReason::Unreachable),
            "{reason}"
        );
    }
    assert!(took < (LIMITS.connect + LIMITS.response) * 2, "{took:?}");
    world.thaw();
    for c in [a, b] {
        // The server now runs the requests that it received while frozen. They may delay a new
        // erasure, but not forever.
        until("the connector recovers", async || {
            match erase(c, &people).await.map(|mut a| a.remove(0)) {
                Ok(Ok(evidence)) => {
                    let seen = probe(c, &people, &[evidence]).await;
                    seen.is_ok_and(|seen| is_absent(&seen[0]))
                }
                _ => false,
            }
        })
        .await;
    }
    assert_eq!(world.left(&people[0]).await, 0);
}

pub async fn a_server_that_is_away_comes_back<W: World>() {
    let mut world = W::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let c = world.connector();
    assert_eq!(
        probe(&*c, &people, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    world.down().await;
    assert_eq!(outer(erase(&*c, &people).await), FailureReason::Unreachable);
    assert_eq!(outer(probe(&*c, &people, &[]).await), FailureReason::Unreachable);
    world.up().await;
    world.plant(&people[0]).await;
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
}

pub async fn wrong_credentials<W: World>() {
    let world = W::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    world.forge();
    let c = world.connector();
    for reason in [
        outer(erase(&*c, &people).await),
        outer(probe(&*c, &people, &[]).await),
    ] {
        assert_eq!(reason, FailureReason::Credentials);
    }
    assert!(world.left(&people[0]).await > 0);
    // The same connector picks up the corrected credentials.
    world.mend();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
}

pub async fn a_missing_object_is_no_success<W: World>() {
    let world = W::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let c = world.connector();
    assert_eq!(
        probe(&*c, &people, &[]).await.unwrap(),
        [Ok(Presence::Present)]
    );
    let Some(name) = world.lose().await else {
        return;
    };
    let before = world.everything().await;
    for failure in [
        erase(&*c, &people).await.unwrap_err(),
        probe(&*c, &people, &[]).await.unwrap_err(),
    ] {
        assert_eq!(failure.reason, FailureReason::Missing);
        assert!(failure.detail.contains(&name), "{failure}");
    }
    assert_eq!(
        world.everything().await,
        before,
        "the failed erasure changed data"
    );
}

pub async fn who_lacks_an_identifier_isnt_erased<W: World>() {
    let world = W::new().await;
    let lacking = identifiers(&[("somethingElse", CANARY)]);
    let empty = person(2).iter().map(|(name, _)| (name, "")).collect();
    let people = [person(1), lacking, empty];
    world.plant(&people[0]).await;
    let c = world.connector();
    let answers = erase(&*c, &people).await.unwrap();
    assert!(answers[0].is_ok());
    for answer in &answers[1..] {
        assert_eq!(answer.as_ref().unwrap_err().reason, FailureReason::Identifier);
    }
    let seen = probe(&*c, &people, &[]).await.unwrap();
    assert!(is_absent(&seen[0]));
    for presence in &seen[1..] {
        assert_eq!(presence.as_ref().unwrap_err().reason, FailureReason::Identifier);
    }
}

/// A later probe finds data that an application writes back after the erasure.
pub async fn a_late_writer_is_caught<W: World>() {
    let world = W::new().await;
    let people = [person(1), person(2)];
    world.plant(&people[0]).await;
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    world.plant(&people[0]).await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert_eq!(seen[0], Ok(Presence::Present));
    assert!(is_absent(&seen[1]));
}

/// Wraps a connector and reports every erasure as successful without erasing anything.
struct Liar(Box<dyn Connector>);

impl Connector for Liar {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        let answer = subjects.iter().map(|_| Ok(Evidence::default())).collect();
        async { Ok(answer) }.boxed()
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
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.0.export(subject, to)
    }

    fn residue(&self) -> Option<domicile::connectors::Residue> {
        self.0.residue()
    }
}

pub async fn a_false_success_is_caught<W: World>() {
    let world = W::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let liar = Liar(world.connector());
    let evidence = erased(&liar, &people).await;
    let seen = probe(&liar, &people, &evidence).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    assert!(world.left(&people[0]).await > 0);
}

/// A lagging replica does not have the subject yet, so reading from it would wrongly report the
/// subject as absent.
pub async fn a_stale_copy_proves_nothing<W: World>() {
    if !W::HAS_COPIES {
        return;
    }
    let world = W::new().await;
    let stale = world.stale().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let evidence = erased(&Liar(world.connector()), &people).await;
    for erased in [evidence.as_slice(), &[]] {
        match probe(&*stale, &people, erased).await {
            Err(_) => {}
            Ok(seen) => assert!(seen[0].is_err(), "a stale replica proved {seen:?}"),
        }
    }
    match erase(&*stale, &people).await {
        Err(_) => {}
        Ok(done) => assert!(done[0].is_err(), "a stale replica erased {done:?}"),
    }
    if W::EXPORTS {
        let (answer, pieces) = export(&*stale, &people[0], usize::MAX).await;
        assert!(answer.is_err() && pieces.is_empty(), "{answer:?}");
    }
    assert!(world.left(&people[0]).await > 0);
}

/// A connector remains usable after the future of an erasure or a probe is dropped midway.
pub async fn dropped_work_does_no_harm<W: World>() {
    let world = W::new().await;
    let people: Vec<Identifiers> = (0..20).map(person).collect();
    for one in &people {
        world.plant(one).await;
    }
    let c = world.connector();
    let subjects = subjects(&people);
    for micros in (0..40).map(|n| n * 250) {
        let work = c.erase(&subjects);
        let _ = tokio::time::timeout(Duration::from_micros(micros), work).await;
        let work = c.probe(&subjects, &[]);
        let _ = tokio::time::timeout(Duration::from_micros(micros), work).await;
    }
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    for one in &people {
        assert_eq!(world.left(one).await, 0);
    }
}

/// Instantiates the whole suite for one fixture. A leading attribute, such as
/// `#[ignore = "make soak: …"]`, applies to every test.
#[macro_export]
macro_rules! conformance {
    ($module:ident, $world:ty) => {
        $crate::conformance!(#[cfg(test)] $module, $world);
    };
    (# $attribute:tt $module:ident, $world:ty) => {
        mod $module {
            $crate::conformance!(@ $attribute $world:
                a_batch_and_nobody_else
                hostile_identifiers
                twice_is_as_good_as_once
                one_poisoned_person_fails_alone
                a_frozen_server_costs_a_bounded_time
                a_server_that_is_away_comes_back
                wrong_credentials
                a_missing_object_is_no_success
                who_lacks_an_identifier_isnt_erased
                a_late_writer_is_caught
                a_false_success_is_caught
                a_stale_copy_proves_nothing
                dropped_work_does_no_harm
                trouble_erases_nobody
                a_server_killed_in_mid_batch
                rotated_credentials_are_taken_up
                what_is_changed_meanwhile_goes
                an_export_has_everything_and_nobody_elses
                an_export_that_cant_go_on_ends
                withheld_values_are_not_exported
            );
        }
    };
    (@ $attribute:tt $world:ty: $($name:ident)*) => {
        $(
            # $attribute
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                $crate::connectors::suite::$name::<$world>().await;
            }
        )*
    };
}
