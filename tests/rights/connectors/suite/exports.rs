//! Conformance tests for [`Connector::export`].

use std::time::Instant;

use domicile::connectors::{Connector, ExportWriter, TargetError, FailureReason, Subject};
use domicile::ledger::model::{Evidence, Identifiers};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::Value;

use super::{CANARY, LIMITS, World, identifiers, person, plant_all, silent};
use crate::servers::until;

/// A record or a file that an export produced.
#[derive(Clone, Debug, PartialEq)]
pub enum Piece {
    /// A collection name and one of its records.
    Record(String, Value),
    /// A file name and the file's contents.
    File(String, Vec<u8>),
}

/// An export writer that collects items and fails every call after the first `max_calls`.
struct Taker {
    pieces: Vec<Piece>,
    calls: usize,
    most: usize,
}

impl Taker {
    fn take(&mut self) -> Result<&mut Vec<Piece>, TargetError> {
        self.calls += 1;
        if self.calls > self.most {
            return Err(no_room());
        }
        Ok(&mut self.pieces)
    }
}

fn no_room() -> TargetError {
    TargetError::new(FailureReason::Unreachable, "the archive has no room")
}

impl ExportWriter for Taker {
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        let taken = self
            .take()
            .map(|all| all.push(Piece::Record(collection.into(), record.clone())));
        async { taken }.boxed()
    }

    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        let taken = self
            .take()
            .map(|all| all.push(Piece::File(name.into(), Vec::new())));
        async { taken }.boxed()
    }

    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        let taken = self.take().map(|all| match all.last_mut() {
            Some(Piece::File(_, all)) => all.extend(bytes),
            other => panic!("bytes without a file, after {other:?}"),
        });
        async { taken }.boxed()
    }
}

/// Exports a subject to a writer that accepts `max_calls` calls. Asserts that the connector stops
/// at the writer's first error and that no identifier leaks.
pub async fn export(
    c: &dyn Connector,
    person: &Identifiers,
    most: usize,
) -> (Result<Evidence, TargetError>, Vec<Piece>) {
    let mut taker = Taker {
        pieces: Vec::new(),
        calls: 0,
        most,
    };
    let subject = Subject {
        identifiers: person,
    };
    let answer = c.export(subject, &mut taker).await;
    silent(&format!("{answer:?}"), std::slice::from_ref(person));
    assert!(taker.calls <= most.saturating_add(1), "the export continued after a writer error");
    (answer, taker.pieces)
}

/// Exports a subject without a limit on calls and panics if the export fails.
pub async fn exported(c: &dyn Connector, person: &Identifiers) -> (Evidence, Vec<Piece>) {
    let (answer, pieces) = export(c, person, usize::MAX).await;
    (answer.expect("the export succeeds"), pieces)
}

/// An export contains all of the subject's data exactly once and no data of other subjects,
/// whatever their identifiers are.
pub async fn an_export_has_everything_and_nobody_elses<W: World>() {
    let world = W::new().await;
    if !W::EXPORTS {
        let (answer, pieces) = export(&*world.connector(), &person(1), usize::MAX).await;
        let none = answer.is_err() && pieces.is_empty();
        assert!(none, "the connector supports exports: set SUPPORTS_EXPORT");
        return;
    }
    let people: Vec<Identifiers> = (0..4).map(person).chain(W::hostile()).collect();
    let lines = plant_all(&world, &people).await;
    let everything = world.everything().await;
    let c = world.connector();
    for (n, (one, own)) in people.iter().zip(&lines).enumerate() {
        let (evidence, pieces) = exported(&*c, one).await;
        assert_eq!(evidence.0[Evidence::FOUND], true, "{n}");
        for (at, piece) in pieces.iter().enumerate() {
            let shown = own.iter().any(|line| W::shows(piece, line));
            assert!(shown, "{n} has another subject's item: {piece:?}");
            assert!(!pieces[..at].contains(piece), "{n} gets {piece:?} twice");
        }
        for line in own.iter().filter(|line| !W::is_hollow(line)) {
            let shown = pieces.iter().any(|piece| W::shows(piece, line));
            assert!(shown, "{n} is missing {line}");
        }
    }
    assert_eq!(world.everything().await, everything, "the export modified the target");
    let (evidence, pieces) = exported(&*c, &person(99)).await;
    assert_eq!(evidence.0[Evidence::FOUND], false);
    assert_eq!(pieces, []);
    let nameless = identifiers(&[("somethingElse", CANARY)]);
    let (answer, pieces) = export(&*c, &nameless, usize::MAX).await;
    assert_eq!(answer.unwrap_err().reason, FailureReason::Identifier);
    assert_eq!(pieces, []);
}

/// An export that cannot proceed fails in bounded time with the right reason, and succeeds once the
/// cause is fixed.
pub async fn an_export_that_cant_go_on_ends<W: World>() {
    if !W::EXPORTS {
        return;
    }
    let world = W::new().await;
    let one = person(1);
    world.plant(&one).await;
    let c = world.connector();
    let (_, all) = exported(&*c, &one).await;
    assert!(all.len() > 1);
    for most in [0, 1, all.len() - 1] {
        let (answer, pieces) = export(&*c, &one, most).await;
        assert_eq!(answer, Err(no_room()));
        assert!(pieces.len() <= most);
    }
    world.freeze();
    let begun = Instant::now();
    let reason = export(&*c, &one, usize::MAX).await.0.unwrap_err().reason;
    let took = begun.elapsed();
    assert!(
        matches!(reason, FailureReason::Timeout | FailureReason::Unreachable),
        "{reason}"
    );
    assert!(took < (LIMITS.connect + LIMITS.response) * 2, "{took:?}");
    world.thaw();
    until("the connector recovers", async || {
        export(&*c, &one, usize::MAX).await.0.is_ok()
    })
    .await;
    world.forge();
    let reason = export(&*world.connector(), &one, usize::MAX)
        .await
        .0
        .unwrap_err()
        .reason;
    assert_eq!(reason, FailureReason::Credentials);
    world.mend();
    assert_eq!(exported(&*c, &one).await.1.len(), all.len());
    if let Some(name) = world.lose().await {
        let (answer, _) = export(&*c, &one, usize::MAX).await;
        let failure = answer.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Missing);
        assert!(failure.detail.contains(&name), "{failure}");
    }
}
