//! Tests `kubectl domicile drill`: the FailoverDrill that it creates, its output and its exit code.
//! The test writes the status in place of the operator.

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{wait_for, wait_for_deletion};
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::fixture::{TestNamespace, WAIT_TIMEOUT, domicile_resource};

const RUN_ID: &str = "drill-3f9a1c2e";

/// Must run before an operator is started.
pub(super) async fn follows_drill_to_completion(namespace: &TestNamespace<'_>) -> Result<()> {
    namespace.apply_store("books", &[("us-west", 2)]).await?;
    reports_passing_drill(namespace).await?;
    interrupt_deletes_waiting_drill(namespace).await?;
    interrupt_suspends_running_drill(namespace).await?;
    requires_confirmation_and_existing_store(namespace).await
}

/// A running `drill` command and the FailoverDrill that it created.
struct DrillCommand<'a> {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    drills: Api<DynamicObject>,
    name: &'a str,
}

impl<'a> DrillCommand<'a> {
    async fn spawn(namespace: &TestNamespace<'_>, name: &'a str) -> Result<Self> {
        let arguments = [
            "drill",
            "books",
            "--yes",
            "-n",
            &namespace.name,
            "--name",
            name,
        ];
        let mut child = namespace.fixture.spawn_domicile(&arguments)?;
        let stdout = child.stdout.take().context("stdout is not piped")?;
        let client = namespace.fixture.client();
        let drills =
            Api::namespaced_with(client, &namespace.name, &domicile_resource("FailoverDrill"));
        tokio::time::timeout(WAIT_TIMEOUT, wait_for(drills.clone(), name, |_| true)).await??;
        Ok(Self {
            child,
            lines: BufReader::new(stdout).lines(),
            drills,
            name,
        })
    }

    /// Patches the drill's status, as the operator would.
    async fn set_status(&self, status: Value) -> Result<()> {
        let patch = Patch::Merge(json!({ "status": status }));
        let params = PatchParams::default();
        self.drills.patch_status(self.name, &params, &patch).await?;
        Ok(())
    }

    /// Reads stdout until a line contains `text`.
    async fn expect_output(&mut self, text: &str) -> Result<()> {
        let found = async {
            while let Some(line) = self.lines.next_line().await? {
                if line.contains(text) {
                    return Ok(());
                }
            }
            anyhow::bail!("the command exited without printing {text:?}")
        };
        let found = tokio::time::timeout(WAIT_TIMEOUT, found).await;
        found.with_context(|| format!("timed out waiting for the command to print {text:?}"))?
    }

    fn interrupt(&self) -> Result<()> {
        let id = self.child.id().context("the command has already exited")?;
        Ok(kill(Pid::from_raw(id.try_into()?), Signal::SIGINT)?)
    }

    async fn expect_exit_code(mut self, code: i32) -> Result<()> {
        let status = tokio::time::timeout(WAIT_TIMEOUT, self.child.wait()).await??;
        ensure!(status.code() == Some(code), "{}: {status}", self.name);
        Ok(())
    }
}

async fn reports_passing_drill(namespace: &TestNamespace<'_>) -> Result<()> {
    let mut drill = DrillCommand::spawn(namespace, "passes").await?;
    let created = drill.drills.get("passes").await?;
    assert_eq!(created.data["spec"]["storeRef"]["name"], "books");
    assert_eq!(created.data["spec"]["fault"]["type"], "PodKilled");
    drill.expect_output("shelf/books: drill passes").await?;
    drill
        .set_status(json!({ "phase": "Waiting", "message": "books-2 is not ready" }))
        .await?;
    drill
        .expect_output("waiting   books-2 is not ready")
        .await?;
    let broken = json!({ "phase": "Broken", "run": RUN_ID, "operator": "one", "broken": "books-1", "brokenAt": "2026-12-01T03:04:05.000000Z" });
    drill.set_status(broken).await?;
    drill
        .expect_output("pod books-1 was killed at 03:04:05 UTC")
        .await?;
    // No pod runs here. In a real cluster, the likely cause would be a missing RBAC permission.
    drill
        .expect_output("live data is unavailable: pod drill-3f9a1c2e not found")
        .await?;
    drill
        .set_status(
            json!({ "phase": "Ended", "verdict": "Passed", "message": "books-2 took over" }),
        )
        .await?;
    drill.expect_output("Passed: books-2 took over").await?;
    drill.expect_exit_code(0).await
}

async fn interrupt_deletes_waiting_drill(namespace: &TestNamespace<'_>) -> Result<()> {
    let mut drill = DrillCommand::spawn(namespace, "early").await?;
    drill.set_status(json!({ "phase": "Waiting" })).await?;
    drill.expect_output("for the drill's preconditions").await?;
    drill.interrupt()?;
    drill
        .expect_output("had not started and was deleted")
        .await?;
    tokio::time::timeout(
        WAIT_TIMEOUT,
        wait_for_deletion(drill.drills.clone(), "early"),
    )
    .await??;
    drill.expect_exit_code(1).await
}

async fn interrupt_suspends_running_drill(namespace: &TestNamespace<'_>) -> Result<()> {
    for waits_for_cleanup in [true, false] {
        let name = if waits_for_cleanup {
            "patient"
        } else {
            "impatient"
        };
        let mut drill = DrillCommand::spawn(namespace, name).await?;
        drill
            .set_status(json!({ "phase": "Loading", "run": RUN_ID }))
            .await?;
        drill.expect_output("no fault injected yet").await?;
        drill.interrupt()?;
        drill
            .expect_output("stopping the drill and cleaning up")
            .await?;
        let suspended = drill.drills.get(name).await?;
        assert_eq!(suspended.data["spec"]["suspend"], true);
        if waits_for_cleanup {
            let ended =
                json!({ "phase": "Ended", "verdict": "Failed", "message": "2 commits are lost" });
            drill.set_status(ended).await?;
            drill.expect_output("Failed: 2 commits are lost").await?;
            drill.expect_exit_code(3).await?;
        } else {
            drill.interrupt()?;
            drill.expect_output("cleans up in the background").await?;
            drill.expect_exit_code(1).await?;
        }
    }
    Ok(())
}

/// The command fails without a terminal on which to ask for confirmation, and if the store does not
/// exist.
async fn requires_confirmation_and_existing_store(namespace: &TestNamespace<'_>) -> Result<()> {
    for (store, expected) in [
        ("books", "pass --yes to confirm"),
        ("book", "did you mean books?"),
        ("magazines", "run `kubectl get pds -A` to list all stores"),
    ] {
        let mut child =
            namespace
                .fixture
                .spawn_domicile(&["drill", store, "-n", &namespace.name])?;
        let mut stderr = String::new();
        let pipe = child.stderr.as_mut().context("stderr is not piped")?;
        pipe.read_to_string(&mut stderr).await?;
        ensure!(stderr.contains(expected), "{stderr}");
        assert_eq!(child.wait().await?.code(), Some(1));
    }
    Ok(())
}
