//! `kubectl domicile report STORE`: collects a support report that is safe to share.
//!
//! - `sections` collects the contents. A section that cannot be collected is listed with its error.
//! - [`postgres`] holds the query that runs on each instance.
//! - [`redaction`] removes sensitive data.
//!
//! The report never contains Secrets, table rows, SQL statements, passwords or application-defined
//! names.

pub mod harmless;
mod parts;
pub mod postgres;

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use kube::{Client, ResourceExt as _};

use self::parts::Part;
use super::ClusterArgs;
use super::status::get;
use domicile_api::PrivacyDataStore;

/// What `report` is told.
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
    let store = get(&client, namespace, name).await?;
    // Fail before the slow collection if the file already exists.
    if let Some(file) = args.output.as_ref().filter(|file| file.exists()) {
        bail!("{}", no_place(file));
    }
    let parts = parts::read(&client, namespace, &store, cluster).await;
    let report = render(&store, &parts, Timestamp::now());
    let Some(file) = &args.output else {
        return Ok(report);
    };
    write(file, &report)?;
    Ok(format!(
        "Wrote the report for store {name} to {}. It omits personal data but includes node, image and namespace names; review it before \
         you share it\n",
        file.display()
    ))
}

fn no_place(file: &Path) -> String {
    let file = file.display();
    format!("failed to create {file}; specify a writable path that does not exist yet")
}

/// Creates a file that only the current user can read. Fails if the file exists.
fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    let new = options.write(true).create_new(true).mode(0o600).open(file);
    let mut new = new.with_context(|| no_place(file))?;
    let written = new.write_all(text.as_bytes());
    written.with_context(|| format!("failed to write {}", file.display()))
}

/// Renders the sections, errors first, and redacts the result.
fn render(store: &PrivacyDataStore, parts: &[Part], now: Timestamp) -> String {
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
    for part in parts {
        if let Err(why) = &part.content {
            let _ = writeln!(out, "Failed to collect {}: {why}", part.title);
        }
    }
    for part in parts {
        if let Ok(content) = &part.content {
            let _ = writeln!(out, "\n=== {} ===\n{}", part.title, content.trim_end());
        }
    }
    let out = harmless::without(&out, &harmless::hidden_values(store));
    harmless::without_names(&out, &harmless::hidden_names(store))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_is_missing_is_said_first_and_no_password_is_left() {
        let store = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "books", "namespace": "shelf" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [],
                      "postgres": { "parameters": { "app.token": "Kanarkey" } } },
        }))
        .unwrap();
        let part = |title: &str, content: Result<&str, &str>| Part {
            title: title.to_owned(),
            content: content.map(str::to_owned).map_err(str::to_owned),
        };
        let parts = [
            part("logs of books-1", Ok("invalid value: \"Kanarkey\"\n\n")),
            part("logs of books-2", Err("pod not found")),
        ];
        let text = render(&store, &parts, "2026-12-24T12:00:00.5Z".parse().unwrap());
        let (before, after) = text.split_once("\n\n").unwrap();
        assert!(
            before.starts_with("Support report for store shelf/books, generated at 2026-12-24T12:00:00Z by domicile "),
            "{text}"
        );
        assert!(
            after.ends_with(
                "\nFailed to collect logs of books-2: pod not found\n\n\
                 === logs of books-1 ===\ninvalid value: \"(redacted)\"\n"
            ),
            "{text}"
        );
    }

    #[test]
    fn no_file_is_written_over() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("report.txt");
        write(&file, "first").unwrap();
        let refused = write(&file, "second").unwrap_err().to_string();
        assert!(
            refused.ends_with("specify a writable path that does not exist yet"),
            "{refused}"
        );
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "first");
    }
}
