//! `kubectl domicile psql STORE`: opens a psql session on one instance of a store (a replicated
//! PostgreSQL cluster), by default the primary.
//!
//! The session runs through `kubectl exec`, which provides the terminal and leaves authorization to
//! the API server. Inside the pod, psql logs in as the database's owner, with the password that is
//! mounted there. Only `--admin` uses the superuser's Unix socket. psql history is disabled, so that
//! no input is stored in the pod.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, bail};
use kube::Client;

use super::ClusterArgs;
use super::lookup::get_store;
use domicile_api::PrivacyDataStore;
use domicile_api::names::paths;
use domicile_operator::store::{primary, remote_clusters};
use domicile_shared::postgres::local::administrator_env;

/// Runs a command with the password from the file `$0`, which keeps it off every command line.
const WITH_PASSWORD_SCRIPT: &str = r#"PGPASSWORD=$(cat "$0") && export PGPASSWORD && exec "$@""#;

/// The command line of `psql`.
#[derive(Debug, clap::Args)]
pub struct PsqlCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    args: PsqlArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl PsqlCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        run(client, &namespace, &self.store, self.args, &self.cluster).await
    }
}

/// Options of `psql`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "psql-options")]
pub struct PsqlArgs {
    /// Connect as the PostgreSQL superuser. By default, the session logs in as the role that owns the database, so that new
    /// objects belong to the application.
    #[arg(long)]
    pub admin: bool,
    /// Database to connect to. Defaults to the application database.
    #[arg(short, long)]
    pub database: Option<String>,
    /// Instance to connect to. Defaults to the primary; standbys are read-only.
    #[arg(short, long)]
    pub instance: Option<String>,
    /// Arguments to pass to psql, for example `-- -c 'select 1'`.
    #[arg(last = true)]
    pub arguments: Vec<String>,
}

/// Replaces this process with `kubectl exec`. Returns only on failure.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    args: PsqlArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let store = get_store(&client, namespace, name).await?;
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stdin());
    let arguments = kubectl_exec_args(&store, namespace, &args, cluster, is_terminal)?;
    let error = Command::new("kubectl").args(arguments).exec();
    Err(error).context("failed to run `kubectl exec`; check that kubectl is on your PATH")
}

/// Returns the instance to connect to: `requested` if it is given, otherwise the primary.
pub(super) fn select_instance(
    store: &PrivacyDataStore,
    requested: Option<&str>,
) -> anyhow::Result<String> {
    let primary = primary::current(store).map(|l| l.name);
    if let (None, Some(remote)) = (
        requested,
        primary.and_then(|name| remote_clusters::remote_status(store, name)),
    ) {
        bail!(
            "primary {} is in another Kubernetes cluster; use that cluster's context, or select a local standby with --instance",
            remote.name
        );
    }
    requested.or(primary).map(str::to_owned).context(
        "the store has no primary yet; check `kubectl domicile status`, or select an instance with --instance",
    )
}

/// Returns an `env` command that points psql at the local socket, with the variables of a `login`.
/// Using environment variables lets psql flags override single settings: `-d` changes only the
/// database.
pub(super) fn socket_env(database: &str, login: &[(&str, String)]) -> Vec<String> {
    let mut argv = vec![
        "env".to_owned(),
        format!("PGHOST={}", paths::RUN),
        format!("PGDATABASE={database}"),
    ];
    argv.extend(login.iter().map(|(name, value)| format!("{name}={value}")));
    argv
}

/// Returns the command that runs in the instance's pod.
#[must_use]
pub fn pod_command(store: &PrivacyDataStore, args: &PsqlArgs) -> Vec<String> {
    let application = &store.spec.database;
    let database = args.database.as_ref().unwrap_or(&application.name);
    let mut argv = if args.admin {
        socket_env(database, &administrator_env())
    } else {
        let declared = store.spec.databases.iter().find(|d| d.name == *database);
        let owner = declared.and_then(|d| d.owner.as_ref());
        let owner = owner.unwrap_or(&application.owner);
        let password_file = match *owner == application.owner {
            true => format!("{}/password", paths::APP),
            false => format!("{}/{owner}", paths::ROLES),
        };
        let shell = ["sh", "-c", WITH_PASSWORD_SCRIPT, &password_file];
        let env = ["env", "PGHOST=localhost", "PGSSLMODE=require"];
        let mut argv = Vec::from_iter(shell.into_iter().chain(env).map(str::to_owned));
        argv.extend([format!("PGDATABASE={database}"), format!("PGUSER={owner}")]);
        argv
    };
    // Statements can contain personal data, and psql would keep its history on the volume.
    argv.extend(["psql", "--set=HISTFILE=/dev/null"].map(str::to_owned));
    argv.extend(args.arguments.iter().cloned());
    argv
}

/// Returns the kubectl arguments that run psql in the instance's pod. `is_terminal` adds `--tty`.
fn kubectl_exec_args(
    store: &PrivacyDataStore,
    namespace: &str,
    args: &PsqlArgs,
    cluster: &ClusterArgs,
    is_terminal: bool,
) -> anyhow::Result<Vec<String>> {
    let pod = select_instance(store, args.instance.as_deref())?;
    let mut argv = cluster.kubectl_flags();
    argv.push(format!("--namespace={namespace}"));
    argv.extend(["exec", "--stdin"].map(str::to_owned));
    if is_terminal {
        argv.push("--tty".to_owned());
    }
    argv.extend([pod, "--container=postgres".to_owned(), "--".to_owned()]);
    argv.extend(pod_command(store, args));
    Ok(argv)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn store(status: &serde_json::Value) -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "books" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [],
                      "database": { "name": "library", "owner": "reader" },
                      "databases": [{ "name": "fees", "owner": "desk" }], "roles": [{ "name": "desk" }] },
            "status": status,
        }))
        .unwrap()
    }

    #[test]
    fn defaults_to_database_owner_on_primary() {
        let store = store(&json!({ "primary": "books-2", "term": 3 }));
        let argv = |args: PsqlArgs, cluster: ClusterArgs, is_terminal| {
            kubectl_exec_args(&store, "shelf", &args, &cluster, is_terminal).unwrap()
        };
        assert_eq!(
            argv(PsqlArgs::default(), ClusterArgs::default(), true),
            [
                "--namespace=shelf",
                "exec",
                "--stdin",
                "--tty",
                "books-2",
                "--container=postgres",
                "--",
                "sh",
                "-c",
                WITH_PASSWORD_SCRIPT,
                &format!("{}/password", paths::APP),
                "env",
                "PGHOST=localhost",
                "PGSSLMODE=require",
                "PGDATABASE=library",
                "PGUSER=reader",
                "psql",
                "--set=HISTFILE=/dev/null",
            ]
        );
        let fees = PsqlArgs {
            database: Some("fees".into()),
            ..PsqlArgs::default()
        };
        let fees = argv(fees, ClusterArgs::default(), false);
        assert!(fees.contains(&"PGUSER=desk".to_owned()));
        assert!(fees.contains(&format!("{}/desk", paths::ROLES)));
        let overridden = PsqlArgs {
            admin: true,
            database: Some("it's".into()),
            instance: Some("books-1".into()),
            arguments: vec!["-c".into(), "select 1".into()],
        };
        let cluster = ClusterArgs {
            context: Some("test".into()),
            kubeconfig: Some("/k".into()),
            ..ClusterArgs::default()
        };
        let argv = argv(overridden, cluster, false);
        assert_eq!(argv[..2], ["--context=test", "--kubeconfig=/k"]);
        assert!(argv.contains(&"books-1".to_owned()) && !argv.contains(&"--tty".to_owned()));
        assert!(argv.contains(&"PGDATABASE=it's".to_owned()));
        assert!(
            argv.iter()
                .any(|a| a.starts_with("PGOPTIONS=-c role=none "))
        );
        assert_eq!(argv[argv.len() - 2..], ["-c", "select 1"]);
    }

    #[test]
    fn fails_without_primary() {
        let (args, cluster) = (PsqlArgs::default(), ClusterArgs::default());
        let error =
            kubectl_exec_args(&store(&json!({})), "shelf", &args, &cluster, true).unwrap_err();
        assert!(
            error.to_string().contains("the store has no primary yet"),
            "{error}"
        );
    }
}
