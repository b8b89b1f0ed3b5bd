//! `kubectl domicile report STORE`: collects a support report on a store (a replicated PostgreSQL
//! cluster) that is safe to share: spec, status, events, metrics, logs, settings and sizes.
//!
//! - `sections` collects the contents. A section that cannot be collected is listed with its error.
//! - [`postgres`] holds the query that runs on each instance.
//! - [`redaction`] removes sensitive data.
//!
//! The report never contains Secrets, table rows, SQL statements, passwords or application-defined
//! names.

pub mod postgres;
pub mod redaction;
mod sections;

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use kube::{Client, ResourceExt as _};

use self::sections::Section;
use super::ClusterArgs;
use super::lookup::get_store;
use super::output::print_text;
use domicile_api::PrivacyDataStore;

/// The command line of `report`.
#[derive(Debug, clap::Args)]
pub struct ReportCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    args: ReportArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ReportCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let text = Box::pin(run(
            client,
            &namespace,
            &self.store,
            &self.args,
            &self.cluster,
        ))
        .await?;
        print_text(&text)
    }
}

/// Options of `report`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "report-options")]
pub struct ReportArgs {
    /// Write the report to this file, which must not exist, instead of printing it.
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// Collects the report, and returns it or writes it to a file.
///
/// Fails only if the store cannot be read or the file cannot be written. Other errors are listed in
/// the report.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    args: &ReportArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
    // Fail before the slow collection if the file already exists.
    if let Some(file) = args.output.as_ref().filter(|file| file.exists()) {
        bail!("{}", create_failed_message(file));
    }
    let collected = sections::collect_all(&client, namespace, &store, cluster).await;
    let report = render(&store, &collected, Timestamp::now());
    let Some(file) = &args.output else {
        return Ok(report);
    };
    write_new_file(file, &report)?;
    Ok(format!(
        "Wrote the report for store {name} to {}. It omits personal data but includes node, image and namespace names; review it before \
         you share it\n",
        file.display()
    ))
}

fn create_failed_message(file: &Path) -> String {
    let file = file.display();
    format!("failed to create {file}; specify a writable path that does not exist yet")
}

/// Creates a file that only the current user can read. Fails if the file exists.
fn write_new_file(file: &Path, text: &str) -> anyhow::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    let output = options.write(true).create_new(true).mode(0o600).open(file);
    let mut output = output.with_context(|| create_failed_message(file))?;
    let result = output.write_all(text.as_bytes());
    result.with_context(|| format!("failed to write {}", file.display()))
}

/// Renders the sections, errors first, and redacts the result.
fn render(store: &PrivacyDataStore, collected: &[Section], now: Timestamp) -> String {
    let mut out = String::new();
    let _ = writeln!(
        out,
        "Support report for store {}/{}, generated at {now:.0} by domicile {}\n",
        store.namespace().unwrap_or_default(),
        store.name_any(),
        env!("CARGO_PKG_VERSION")
    );
    out.push_str(
        "Omitted: Secrets; table rows; SQL statements; names (of tables, clients, and the roles and databases in the spec);\n\
         parameters with text values; and log lines that could contain any of these.\n",
    );
    for section in collected {
        if let Err(error) = &section.content {
            let _ = writeln!(out, "Failed to collect {}: {error}", section.title);
        }
    }
    for section in collected {
        if let Ok(content) = &section.content {
            let _ = writeln!(out, "\n=== {} ===\n{}", section.title, content.trim_end());
        }
    }
    let out = redaction::redact_values(&out, &redaction::sensitive_values(store));
    redaction::redact_names(&out, &redaction::sensitive_names(store))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::FetchError;
    use serde_json::json;

    #[test]
    fn lists_failed_sections_first_and_redacts_secrets() {
        let store = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "books", "namespace": "shelf" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [],
                      "postgres": { "parameters": { "app.token": "Kanarkey" } } },
        }))
        .unwrap();
        let section = |title: &str, content: Result<&str, &str>| Section {
            title: title.to_owned(),
            content: content.map(str::to_owned).map_err(FetchError::new),
        };
        let collected = [
            section("logs of books-1", Ok("invalid value: \"Kanarkey\"\n\n")),
            section("logs of books-2", Err("pod not found")),
        ];
        let text = render(
            &store,
            &collected,
            "2026-12-24T12:00:00.5Z".parse().unwrap(),
        );
        let (title, body) = text.split_once("\n\n").unwrap();
        assert!(
            title.starts_with("Support report for store shelf/books, generated at 2026-12-24T12:00:00Z by domicile "),
            "{text}"
        );
        assert!(
            body.ends_with(
                "\nFailed to collect logs of books-2: pod not found\n\n\
                 === logs of books-1 ===\ninvalid value: \"(redacted)\"\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn never_overwrites_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("report.txt");
        write_new_file(&file, "first").unwrap();
        let error = write_new_file(&file, "second").unwrap_err().to_string();
        assert!(
            error.ends_with("specify a writable path that does not exist yet"),
            "{error}"
        );
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "first");
    }
}
