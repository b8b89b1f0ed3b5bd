//! A wrapper around every connector that filters exports (the ZIP files that answer access
//! requests). It withholds the values that the target's configuration lists in `withhold`, such as
//! `users.risk_score`, by replacing them with a marker. It also withholds the fields whose names
//! suggest a secret, unless `disclose` lists them.
//!
//! - [`redaction`]: replaces the selected values in a record
//! - [`secrets`]: replaces the values whose names suggest a secret
//!
//! The filter fails closed. An entry that cannot match fails the export, and a value that cannot be
//! inspected is withheld whole.

mod redaction;
mod secrets;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::Value;

use self::redaction::{Redactor, covers};
use self::secrets::SecretRedactor;
use domicile_erasure::export::{ExportWriter, TableColumns};
use domicile_erasure::guards::ErasureGuards;
use domicile_erasure::withhold::{
    Layout, Selector, all_entries, check, cursors, resolve, table_names,
};
use domicile_erasure::{Connector, Presence, Residue, Subject, SubjectResults};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_requests::export_omissions::WITHHOLD_ALL;
use domicile_requests::model::Finding;
use domicile_requests::workflow_file::Target;
use domicile_shared::target_error::TargetError;

/// A connector whose exports are filtered.
pub struct WithholdingConnector {
    inner: Box<dyn Connector>,
    layout: Layout,
    target: Target,
}

impl WithholdingConnector {
    /// Wraps the connector of `target`.
    pub fn new(inner: Box<dyn Connector>, target: &Target) -> Self {
        Self {
            inner,
            layout: Layout::from_system(&target.system),
            target: target.clone(),
        }
    }

    fn withholds_all(&self) -> bool {
        self.target
            .withhold
            .iter()
            .any(|entry| entry == WITHHOLD_ALL)
    }

    async fn read_catalog(&self) -> Result<Vec<TableColumns>, TargetError> {
        let entries = all_entries(&self.target);
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        self.inner.table_columns(&table_names(&entries)).await
    }

    /// Runs the inner export through the filter. Adds the withheld counts to the evidence (the
    /// stored summary of the export).
    async fn export_filtered(
        &self,
        subject: Subject<'_>,
        guards: ErasureGuards<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        // Read for every export, so that a renamed column is not disclosed under its new name.
        let catalog = self.read_catalog().await?;
        let selectors = resolve(&self.target.withhold, &self.layout, &catalog)?;
        let disclosed = resolve(&self.target.disclose, &self.layout, &catalog)?;
        let mut filter = ExportFilter {
            writer,
            layout: &self.layout,
            selectors: &selectors,
            withholds_all: self.withholds_all(),
            dropping_file: false,
            redactor: Redactor::new(self.layout == Layout::Keys),
            secrets: SecretRedactor::new(&self.layout, &disclosed, subject.identifiers),
        };
        let export = self.inner.export_guarded(subject, guards, &mut filter);
        let mut evidence = export.await?;
        let mut withheld = filter.secrets.counts;
        for (entry, count) in filter.redactor.counts {
            *withheld.entry(entry.to_owned()).or_default() += count;
        }
        if !withheld.is_empty() {
            evidence.record(Fact::Withheld(withheld));
        }
        Ok(evidence)
    }

    /// Runs the inner connector's configuration check. Also reports an entry that cannot match.
    async fn check_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let mut findings = self.inner.check().await?;
        let catalog = self.read_catalog().await?;
        findings.splice(
            ..0,
            check(&all_entries(&self.target), &self.layout, &catalog),
        );
        findings.sort_by_key(|finding| finding.severity);
        Ok(findings)
    }
}

impl Connector for WithholdingConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.inner.erase(subjects)
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.inner.erase_guarded(subjects, guards)
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.inner.probe(subjects, erased)
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_guarded(subject, ErasureGuards::default(), writer)
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_filtered(subject, guards, writer).boxed()
    }

    fn table_columns<'a>(
        &'a self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        self.inner.table_columns(tables)
    }

    fn inner(&self) -> Option<&dyn Connector> {
        Some(&*self.inner)
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.check_rules().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.inner.residue()
    }
}

/// The writer between a connector and the export ZIP, for one export.
struct ExportFilter<'a> {
    writer: &'a mut dyn ExportWriter,
    layout: &'a Layout,
    selectors: &'a [Selector<'a>],
    withholds_all: bool,
    /// Whether the file that began last is withheld.
    dropping_file: bool,
    redactor: Redactor<'a>,
    secrets: SecretRedactor<'a>,
}

fn discard<'a>() -> BoxFuture<'a, Result<(), TargetError>> {
    std::future::ready(Ok(())).boxed()
}

impl ExportWriter for ExportFilter<'_> {
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        if self.withholds_all {
            self.redactor.count(WITHHOLD_ALL);
            return discard();
        }
        let cursors = cursors(self.selectors, self.layout, collection);
        let mut record = self.redactor.redact_record(record, &cursors);
        self.secrets.redact_record(collection, &mut record);
        async move { self.writer.write_record(collection, &record).await }.boxed()
    }

    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        self.dropping_file = self.withholds_all;
        if self.dropping_file {
            self.redactor.count(WITHHOLD_ALL);
            return discard();
        }
        self.writer.start_file(name)
    }

    fn start_value_file<'a>(
        &'a mut self,
        collection: &'a str,
        field: &'a [&'a str],
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        // The value is counted with the record that follows.
        self.dropping_file = self.withholds_all
            || covers(cursors(self.selectors, self.layout, collection), field)
            || self.secrets.covers(collection, field);
        if self.dropping_file {
            return discard();
        }
        self.writer.start_value_file(collection, field, name)
    }

    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        if self.dropping_file {
            return discard();
        }
        self.writer.write_bytes(bytes)
    }
}

#[cfg(test)]
mod tests;
