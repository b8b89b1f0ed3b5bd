//! `kubectl domicile psql STORE`: opens a psql session on an instance.
//!
//! The session runs through `kubectl exec`, which provides the terminal and leaves authorization to
//! the API server. Inside the pod, psql connects over the Unix socket with peer authentication.
//! psql history is disabled, so that no input is stored in the pod. [`super::postgres_query`]
//! connects in the same way.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, bail};
use kube::Client;

use super::ClusterArgs;
use super::status::get;
use domicile_api::PrivacyDataStore;
use domicile_api::names::{SUPERUSER, paths};
use domicile_operator::store::{elsewhere, primary};

/// What `psql` is told.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "psql-options")]
pub struct Psql {
    /// Connect as the PostgreSQL superuser. By default, the session uses the role that owns the application database, so that new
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
    args: Psql,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let store = get(&client, namespace, name).await?;
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stdin());
    let arguments = arguments(&store, namespace, &args, cluster, terminal)?;
    let error = Command::new("kubectl").args(arguments).exec();
    Err(error).context("failed to run `kubectl exec`; check that kubectl is on your PATH")
}

/// Returns the instance to connect to: `requested` if it is given, otherwise the primary.
pub(super) fn instance(store: &PrivacyDataStore, named: Option<&str>) -> anyhow::Result<String> {
    let primary = primary::current(store).map(|l| l.name);
    if let (None, Some(far)) = (
        named,
        primary.and_then(|name| elsewhere::remote_status(store, name)),
    ) {
        bail!(
            "primary {} is in another Kubernetes cluster; use that cluster's context, or select a local standby with --instance",
            far.name
        );
    }
    named.or(primary).map(str::to_owned).context(
        "the store has no primary yet; check `kubectl domicile status`, or select an instance with --instance",
    )
}

/// Returns an `env` command that points psql at the local socket as the superuser. Using
/// environment variables lets psql flags override single settings: `-d` changes only the database.
pub(super) fn environment(database: &str) -> [String; 4] {
    [
        "env".to_owned(),
        format!("PGHOST={}", paths::RUN),
        format!("PGUSER={SUPERUSER}"),
        format!("PGDATABASE={database}"),
    ]
}

fn arguments(
    store: &PrivacyDataStore,
    namespace: &str,
    args: &Psql,
    cluster: &ClusterArgs,
    terminal: bool,
) -> anyhow::Result<Vec<String>> {
    let pod = instance(store, args.instance.as_deref())?;
    let mut all = cluster.of_kubectl();
    all.push(format!("--namespace={namespace}"));
    all.extend(["exec", "--stdin"].map(str::to_owned));
    if terminal {
        all.push("--tty".to_owned());
    }
    let database = &store.spec.database;
    let wanted = args.database.as_ref().unwrap_or(&database.name);
    all.extend([pod, "--container=postgres".to_owned(), "--".to_owned()]);
    all.extend(environment(wanted));
    if !args.admin {
        // Role names contain only letters, digits and `_`, so no quoting is needed.
        let mut declared = store.spec.databases.iter();
        let owner = declared
            .find(|d| d.name == *wanted)
            .and_then(|d| d.owner.as_ref());
        let owner = owner.unwrap_or(&database.owner);
        all.push(format!("PGOPTIONS=-c role={owner}"));
    }
    // Statements can contain personal data, and psql would keep its history on the volume.
    all.extend(["psql", "--set=HISTFILE=/dev/null"].map(str::to_owned));
    all.extend(args.arguments.iter().cloned());
    Ok(all)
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
    fn one_is_the_application_on_the_primary_unless_one_says_otherwise() {
        let store = store(&json!({ "primary": "books-2", "term": 3 }));
        let said = |args: Psql, cluster: ClusterArgs, terminal| {
            arguments(&store, "shelf", &args, &cluster, terminal).unwrap()
        };
        assert_eq!(
            said(Psql::default(), ClusterArgs::default(), true),
            [
                "--namespace=shelf",
                "exec",
                "--stdin",
                "--tty",
                "books-2",
                "--container=postgres",
                "--",
                "env",
                "PGHOST=/run/domicile",
                "PGUSER=postgres",
                "PGDATABASE=library",
                "PGOPTIONS=-c role=reader",
                "psql",
                "--set=HISTFILE=/dev/null",
            ]
        );
        let fees = Psql {
            database: Some("fees".into()),
            ..Psql::default()
        };
        let fees = said(fees, ClusterArgs::default(), false);
        assert!(fees.contains(&"PGOPTIONS=-c role=desk".to_owned()));
        let other = Psql {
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
        let said = said(other, cluster, false);
        assert_eq!(said[..2], ["--context=test", "--kubeconfig=/k"]);
        assert!(said.contains(&"books-1".to_owned()) && !said.contains(&"--tty".to_owned()));
        assert!(said.contains(&"PGDATABASE=it's".to_owned()));
        assert!(!said.iter().any(|a| a.starts_with("PGOPTIONS")));
        assert_eq!(said[said.len() - 2..], ["-c", "select 1"]);
    }

    #[test]
    fn without_a_primary_one_is_told() {
        let (args, cluster) = (Psql::default(), ClusterArgs::default());
        let error = arguments(&store(&json!({})), "shelf", &args, &cluster, true).unwrap_err();
        assert!(
            error.to_string().contains("the store has no primary yet"),
            "{error}"
        );
    }
}
