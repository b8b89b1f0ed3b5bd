//! Runs a single query as the PostgreSQL superuser, using `kubectl exec` and psql in an instance's
//! pod.
//!
//! The search path is restricted to `pg_catalog`, because an application could define a malicious
//! function in another schema. Every query has a timeout and is excluded from `pg_stat_statements`.

use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::de::DeserializeOwned;
use tokio::process::Command;

use super::{ClusterArgs, errors, psql};
use domicile_api::PrivacyDataStore;

/// Total time allowed for the API server, the pod and PostgreSQL. A busy server can take seconds to
/// start a session.
const PATIENCE: Duration = Duration::from_secs(30);

const OPTIONS: &str = "PGOPTIONS=-c search_path=pg_catalog -c statement_timeout=20s -c TimeZone=UTC -c pg_stat_statements.track=none";

/// Which instance is asked.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "whom")]
pub struct Whom {
    /// Instance to query. Defaults to the primary.
    #[arg(short, long)]
    pub instance: Option<String>,
}

/// Returns the psql command line to run in the pod. The command prints only the result value.
#[must_use]
pub fn in_pod(database: &str, sql: &str) -> Vec<String> {
    let mut all: Vec<String> = psql::environment(database).into();
    all.push(OPTIONS.to_owned());
    all.extend(
        [
            "psql",
            "--no-psqlrc",
            "--quiet",
            "--tuples-only",
            "--no-align",
        ]
        .map(str::to_owned),
    );
    all.push(format!("--command={sql}"));
    all
}

/// Runs a query that returns a single JSON value, and deserializes that value.
pub(super) async fn ask<T: DeserializeOwned>(
    (store, namespace): (&PrivacyDataStore, &str),
    whom: &Whom,
    database: &str,
    sql: &str,
    cluster: &ClusterArgs,
) -> anyhow::Result<T> {
    let pod = psql::instance(store, whom.instance.as_deref())?;
    let mut command = Command::new("kubectl");
    command
        .args(cluster.of_kubectl())
        .arg(format!("--namespace={namespace}"))
        .args(["exec", &pod, "--container=postgres", "--"])
        .args(in_pod(database, sql))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let Ok(answer) = tokio::time::timeout(PATIENCE, command.output()).await else {
        bail!(
            "timed out after {}s querying PostgreSQL on instance {pod}",
            PATIENCE.as_secs()
        );
    };
    let answer =
        answer.context("failed to run `kubectl exec`; check that kubectl is on your PATH")?;
    if let Some(why) = refusal(&answer) {
        bail!(
            "failed to query PostgreSQL on instance {pod}: {why}; check the instance with `kubectl domicile status`"
        );
    }
    let text = String::from_utf8_lossy(&answer.stdout);
    serde_json::from_str(text.trim())
        .with_context(|| format!("failed to parse the query result from instance {pod}"))
}

/// Returns the error message of a failed `kubectl exec`. Only the first line of standard error is
/// used, because later lines are consequences of it.
fn refusal(answer: &Output) -> Option<String> {
    if answer.status.success() {
        return None;
    }
    let said = String::from_utf8_lossy(&answer.stderr);
    let first = said.lines().map(str::trim).find(|line| !line.is_empty());
    let first = first.unwrap_or("kubectl exited without an error message");
    Some(errors::forbidden(first).unwrap_or_else(|| first.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    fn answer(code: i32, said: &str) -> Output {
        Output {
            status: std::process::ExitStatus::from_raw(code << 8),
            stdout: Vec::new(),
            stderr: said.into(),
        }
    }

    #[test]
    fn who_gets_no_answer_is_told_the_first_reason() {
        assert_eq!(refusal(&answer(0, "a warning")), None);
        let why = |said| refusal(&answer(1, said)).unwrap();
        let gone = "\nError from server (NotFound): pods \"books-1\" not found\n";
        assert_eq!(
            why(gone),
            "Error from server (NotFound): pods \"books-1\" not found"
        );
        let forbidden = "Error from server (Forbidden): pods \"books-1\" is forbidden: User \"jo\" cannot create resource \
            \"pods/exec\" in API group \"\" in the namespace \"shelf\"";
        assert_eq!(
            why(forbidden),
            "user jo is not allowed to exec into pods in namespace shelf; the ClusterRole edit grants this permission"
        );
        assert_eq!(why(""), "kubectl exited without an error message");
    }
}
