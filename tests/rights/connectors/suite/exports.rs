//! Conformance tests for [`Connector::export`].

use domicile::connectors::{Connector, ExportWriter, FailureReason, Subject, TargetError};
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::Value;

use super::{
    CANARY, TargetFixture, UNRESPONSIVE_SERVER_LIMITS, assert_finishes, assert_no_identifier_leak,
    identifiers, seed_all, test_subject,
};
use crate::servers::wait_until;

/// A record or a file that an export produced.
#[derive(Clone, Debug, PartialEq)]
pub enum ExportItem {
    /// A collection name and one of its records.
    Record(String, Value),
    /// A file name and the file's contents.
    File(String, Vec<u8>),
}

/// An export writer that collects items and fails every call after the first `max_calls`.
struct LimitedWriter {
    items: Vec<ExportItem>,
    calls: usize,
    max_calls: usize,
}

impl LimitedWriter {
    fn accept_call(&mut self) -> Result<&mut Vec<ExportItem>, TargetError> {
        self.calls += 1;
        if self.calls > self.max_calls {
            return Err(archive_full_error());
        }
        Ok(&mut self.items)
    }
}

fn archive_full_error() -> TargetError {
    TargetError::new(FailureReason::Unreachable, "the archive is full")
}

impl ExportWriter for LimitedWriter {
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        let result = self
            .accept_call()
            .map(|items| items.push(ExportItem::Record(collection.into(), record.clone())));
        async { result }.boxed()
    }

    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        let result = self
            .accept_call()
            .map(|items| items.push(ExportItem::File(name.into(), Vec::new())));
        async { result }.boxed()
    }

    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        let result = self.accept_call().map(|items| match items.last_mut() {
            Some(ExportItem::File(_, items)) => items.extend(bytes),
            other => panic!("bytes without a file, after {other:?}"),
        });
        async { result }.boxed()
    }
}

/// Exports a subject to a writer that accepts `max_calls` calls. Asserts that the connector stops
/// at the writer's first error and that no identifier leaks.
pub async fn export(
    connector: &dyn Connector,
    identifiers: &Identifiers,
    max_calls: usize,
) -> (Result<Evidence, TargetError>, Vec<ExportItem>) {
    let mut writer = LimitedWriter {
        items: Vec::new(),
        calls: 0,
        max_calls,
    };
    let subject = Subject { identifiers };
    let result = connector.export(subject, &mut writer).await;
    assert_no_identifier_leak(&format!("{result:?}"), std::slice::from_ref(identifiers));
    assert!(
        writer.calls <= max_calls.saturating_add(1),
        "the export continued after a writer error"
    );
    (result, writer.items)
}

/// Exports a subject without a limit on calls and panics if the export fails.
pub async fn export_ok(
    connector: &dyn Connector,
    subject: &Identifiers,
) -> (Evidence, Vec<ExportItem>) {
    let (result, items) = export(connector, subject, usize::MAX).await;
    (result.expect("the export succeeds"), items)
}

/// Exports a subject as a worker does, with these accepted omissions.
pub async fn export_accepting(
    connector: &dyn Connector,
    identifiers: &Identifiers,
    accepted_omissions: &[&str],
) -> Result<Vec<ExportItem>, TargetError> {
    let mut writer = LimitedWriter {
        items: Vec::new(),
        calls: 0,
        max_calls: usize::MAX,
    };
    let guards = ErasureGuards {
        accepted_omissions,
        ..ErasureGuards::default()
    };
    let export = connector.export_guarded(Subject { identifiers }, guards, &mut writer);
    export.await?;
    Ok(writer.items)
}

/// An export contains all of the subject's data exactly once and no data of other subjects,
/// whatever their identifiers are.
pub async fn exports_exactly_the_subjects_data<F: TargetFixture>() {
    let fixture = F::new().await;
    if !F::SUPPORTS_EXPORT {
        let (result, items) = export(&*fixture.connector(), &test_subject(1), usize::MAX).await;
        let is_unsupported = result.is_err() && items.is_empty();
        assert!(
            is_unsupported,
            "the connector supports exports: set SUPPORTS_EXPORT"
        );
        return;
    }
    let subjects: Vec<Identifiers> = (0..4)
        .map(test_subject)
        .chain(F::hostile_subjects())
        .collect();
    let lines = seed_all(&fixture, &subjects).await;
    let before = fixture.dump_contents().await;
    let connector = fixture.connector();
    for (n, (subject, own_lines)) in subjects.iter().zip(&lines).enumerate() {
        let (evidence, items) = export_ok(&*connector, subject).await;
        assert_eq!(evidence["found"], true, "{n}");
        for (index, item) in items.iter().enumerate() {
            let has_match = own_lines
                .iter()
                .any(|line| F::item_matches_line(item, line));
            assert!(has_match, "{n} has another subject's item: {item:?}");
            assert!(!items[..index].contains(item), "{n} gets {item:?} twice");
        }
        for line in own_lines.iter().filter(|line| !F::has_no_content(line)) {
            let has_match = items.iter().any(|item| F::item_matches_line(item, line));
            assert!(has_match, "{n} is missing {line}");
        }
    }
    assert_eq!(
        fixture.dump_contents().await,
        before,
        "the export modified the target"
    );
    let (evidence, items) = export_ok(&*connector, &test_subject(99)).await;
    assert_eq!(evidence["found"], false);
    assert_eq!(items, []);
    let without_identifier = identifiers(&[("somethingElse", CANARY)]);
    let (result, items) = export(&*connector, &without_identifier, usize::MAX).await;
    assert_eq!(result.unwrap_err().reason, FailureReason::Identifier);
    assert_eq!(items, []);
}

/// An export that cannot proceed fails in bounded time with the right reason, and succeeds once the
/// cause is fixed.
pub async fn export_fails_in_bounded_time_and_recovers<F: TargetFixture>() {
    if !F::SUPPORTS_EXPORT {
        return;
    }
    let fixture = F::new().await;
    let subject = test_subject(1);
    fixture.seed(&subject).await;
    let connector = fixture.connector();
    let (_, all_items) = export_ok(&*connector, &subject).await;
    assert!(all_items.len() > 1);
    for max_calls in [0, 1, all_items.len() - 1] {
        let (result, items) = export(&*connector, &subject, max_calls).await;
        assert_eq!(result, Err(archive_full_error()));
        assert!(items.len() <= max_calls);
    }
    let impatient = fixture.connector_with(&[], UNRESPONSIVE_SERVER_LIMITS);
    let export_succeeds = async || export(&*impatient, &subject, usize::MAX).await.0.is_ok();
    wait_until("the connector is connected", export_succeeds).await;
    fixture.freeze();
    let (result, _) = assert_finishes(export(&*impatient, &subject, usize::MAX)).await;
    let reason = result.unwrap_err().reason;
    assert!(
        matches!(reason, FailureReason::Timeout | FailureReason::Unreachable),
        "{reason}"
    );
    fixture.thaw();
    wait_until("the connector recovers", export_succeeds).await;
    fixture.break_credentials();
    let reason = export(&*fixture.connector(), &subject, usize::MAX)
        .await
        .0
        .unwrap_err()
        .reason;
    assert_eq!(reason, FailureReason::Credentials);
    fixture.restore_credentials();
    assert_eq!(
        export_ok(&*connector, &subject).await.1.len(),
        all_items.len()
    );
    if let Some(name) = fixture.drop_referenced_object().await {
        let (result, _) = export(&*connector, &subject, usize::MAX).await;
        let failure = result.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Missing);
        assert!(failure.detail.contains(&name), "{failure}");
    }
}
