//! Runs one query as the PostgreSQL superuser, for commands such as `blocked` and `slow`. The query
//! runs through `kubectl exec` and psql, in the pod of one instance of a store. A store is a
//! replicated PostgreSQL cluster.
//!
//! The queries must read only catalogs and statistics, so that they run no code of the application.
//! Every query has a timeout and is excluded from `pg_stat_statements`.

use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::de::DeserializeOwned;
use tokio::process::Command;

use super::{ClusterArgs, errors, psql};
use domicile_api::PrivacyDataStore;
use domicile_shared::postgres::local::Login;
use domicile_shared::postgres::pinned;

/// Total time allowed for the API server, the pod and PostgreSQL. A busy server can take seconds to
/// start a session.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

const SESSION_OPTIONS: &str = "-c statement_timeout=20s -c lock_timeout=0";

/// Selects the instance that a command queries.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "instance-options")]
pub struct InstanceArgs {
    /// Instance to query. Defaults to the primary.
    #[arg(short, long)]
    pub instance: Option<String>,
}

/// Returns the psql command line to run in the pod. The command prints only the result value.
#[must_use]
pub fn psql_command(database: &str, sql: &str) -> Vec<String> {
    let mut argv = psql::socket_env(database, &Login::Superuser.client_env(SESSION_OPTIONS));
    argv.extend(
        [
            "psql",
            "--no-psqlrc",
            "--quiet",
            "--tuples-only",
            "--no-align",
        ]
        .map(str::to_owned),
    );
    argv.push(format!("--command={}", pinned::any_version_sql(false)));
    argv.push(format!("--command={sql}"));
    argv
}

/// Runs a query that returns a single JSON value, and deserializes that value.
pub(super) async fn query_json<T: DeserializeOwned>(
    store: &PrivacyDataStore,
    namespace: &str,
    target: &InstanceArgs,
    database: &str,
    sql: &str,
    cluster: &ClusterArgs,
) -> anyhow::Result<T> {
    let pod = psql::select_instance(store, target.instance.as_deref())?;
    let mut command = Command::new("kubectl");
    command
        .args(cluster.kubectl_flags())
        .arg(format!("--namespace={namespace}"))
        .args(["exec", &pod, "--container=postgres", "--"])
        .args(psql_command(database, sql))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let Ok(output) = tokio::time::timeout(QUERY_TIMEOUT, command.output()).await else {
        bail!(
            "timed out after {}s querying PostgreSQL on instance {pod}",
            QUERY_TIMEOUT.as_secs()
        );
    };
    let output =
        output.context("failed to run `kubectl exec`; check that kubectl is on your PATH")?;
    if let Some(message) = exec_error_message(&output) {
        bail!(
            "failed to query PostgreSQL on instance {pod}: {message}; check the instance with `kubectl domicile status`"
        );
    }
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(text.trim())
        .with_context(|| format!("failed to parse the query result from instance {pod}"))
}

/// Returns the error message of a failed `kubectl exec`. Only the first line of standard error is
/// used, because later lines are consequences of it.
fn exec_error_message(output: &Output) -> Option<String> {
    if output.status.success() {
        return None;
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let first_line = stderr.lines().map(str::trim).find(|line| !line.is_empty());
    let first_line = first_line.unwrap_or("kubectl exited without an error message");
    Some(errors::describe_rbac_denial(first_line).unwrap_or_else(|| first_line.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    fn exec_output(code: i32, stderr: &str) -> Output {
        Output {
            status: std::process::ExitStatus::from_raw(code << 8),
            stdout: Vec::new(),
            stderr: stderr.into(),
        }
    }

    #[test]
    fn exec_error_is_first_line_of_stderr() {
        assert_eq!(exec_error_message(&exec_output(0, "a warning")), None);
        let error_message = |stderr| exec_error_message(&exec_output(1, stderr)).unwrap();
        let not_found = "\nError from server (NotFound): pods \"books-1\" not found\n";
        assert_eq!(
            error_message(not_found),
            "Error from server (NotFound): pods \"books-1\" not found"
        );
        let forbidden = "Error from server (Forbidden): pods \"books-1\" is forbidden: User \"jo\" cannot create resource \
            \"pods/exec\" in API group \"\" in the namespace \"shelf\"";
        assert_eq!(
            error_message(forbidden),
            "user jo is not allowed to exec into pods in namespace shelf; the ClusterRole edit grants this permission"
        );
        assert_eq!(error_message(""), "kubectl exited without an error message");
    }
}
