//! Tests `kubectl domicile drill`: the FailoverDrill that it creates, its output and its exit code.
//! The test writes the status in place of the operator.

use anyhow::{Context, Result, ensure};
use e2e::harness::{gone, wait_for};
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use super::world::{PATIENCE, Place, kind};

const RUN: &str = "drill-3f9a1c2e";

/// Must run before an operator is started.
pub(super) async fn shows_a_drill_until_it_is_over(place: &Place<'_>) -> Result<()> {
    place.store("books", &[("us-west", 2)]).await?;
    it_passes(place).await?;
    it_is_interrupted_before_it_begins(place).await?;
    it_is_interrupted_halfway(place).await?;
    it_asks_first(place).await
}

/// A running `drill` command and the FailoverDrill that it created.
struct Running<'a> {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    drills: Api<DynamicObject>,
    name: &'a str,
}

impl<'a> Running<'a> {
    async fn begin(place: &Place<'_>, name: &'a str) -> Result<Self> {
        let arguments = [
            "drill",
            "books",
            "--yes",
            "-n",
            &place.namespace,
            "--name",
            name,
        ];
        let mut child = place.world.begin(&arguments)?;
        let out = child.stdout.take().context("stdout is not piped")?;
        let client = place.world.client();
        let drills = Api::namespaced_with(client, &place.namespace, &kind("FailoverDrill"));
        tokio::time::timeout(PATIENCE, wait_for(drills.clone(), name, |_| true)).await??;
        Ok(Self {
            child,
            lines: BufReader::new(out).lines(),
            drills,
            name,
        })
    }

    /// Patches the drill's status, as the operator would.
    async fn say(&self, status: Value) -> Result<()> {
        let patch = Patch::Merge(json!({ "status": status }));
        let params = PatchParams::default();
        self.drills.patch_status(self.name, &params, &patch).await?;
        Ok(())
    }

    /// Reads stdout until a line contains `text`.
    async fn shows(&mut self, text: &str) -> Result<()> {
        let found = async {
            while let Some(line) = self.lines.next_line().await? {
                if line.contains(text) {
                    return Ok(());
                }
            }
            anyhow::bail!("the command exited without printing {text:?}")
        };
        let found = tokio::time::timeout(PATIENCE, found).await;
        found.with_context(|| format!("timed out waiting for the command to print {text:?}"))?
    }

    fn interrupt(&self) -> Result<()> {
        let id = self.child.id().context("the command has already exited")?;
        Ok(kill(Pid::from_raw(id.try_into()?), Signal::SIGINT)?)
    }

    async fn ends_with(mut self, code: i32) -> Result<()> {
        let status = tokio::time::timeout(PATIENCE, self.child.wait()).await??;
        ensure!(status.code() == Some(code), "{}: {status}", self.name);
        Ok(())
    }
}

async fn it_passes(place: &Place<'_>) -> Result<()> {
    let mut drill = Running::begin(place, "passes").await?;
    let made = drill.drills.get("passes").await?;
    assert_eq!(made.data["spec"]["storeRef"]["name"], "books");
    assert_eq!(made.data["spec"]["fault"]["type"], "PodKilled");
    drill.shows("shelf/books: drill passes").await?;
    drill
        .say(json!({ "phase": "Waiting", "message": "books-2 is not ready" }))
        .await?;
    drill.shows("waiting   books-2 is not ready").await?;
    let broken = json!({ "phase": "Broken", "run": RUN, "broken": "books-1", "brokenAt": "2026-12-01T03:04:05.000000Z" });
    drill.say(broken).await?;
    drill
        .shows("pod books-1 was killed at 03:04:05 UTC")
        .await?;
    // No pod runs here. In a real cluster, the likely cause would be a missing RBAC permission.
    drill
        .shows("live data is unavailable: pod drill-3f9a1c2e not found")
        .await?;
    drill
        .say(json!({ "phase": "Ended", "verdict": "Passed", "message": "books-2 took over" }))
        .await?;
    drill.shows("Passed: books-2 took over").await?;
    drill.ends_with(0).await
}

async fn it_is_interrupted_before_it_begins(place: &Place<'_>) -> Result<()> {
    let mut drill = Running::begin(place, "early").await?;
    drill.say(json!({ "phase": "Waiting" })).await?;
    drill.shows("for the drill's preconditions").await?;
    drill.interrupt()?;
    drill.shows("had not started and was deleted").await?;
    tokio::time::timeout(PATIENCE, gone(drill.drills.clone(), "early")).await??;
    drill.ends_with(1).await
}

async fn it_is_interrupted_halfway(place: &Place<'_>) -> Result<()> {
    for patient in [true, false] {
        let name = if patient { "patient" } else { "impatient" };
        let mut drill = Running::begin(place, name).await?;
        drill.say(json!({ "phase": "Loading", "run": RUN })).await?;
        drill.shows("no fault injected yet").await?;
        drill.interrupt()?;
        drill.shows("stopping the drill and cleaning up").await?;
        let asked = drill.drills.get(name).await?;
        assert_eq!(asked.data["spec"]["suspend"], true);
        if patient {
            let ended =
                json!({ "phase": "Ended", "verdict": "Failed", "message": "2 commits are lost" });
            drill.say(ended).await?;
            drill.shows("Failed: 2 commits are lost").await?;
            drill.ends_with(3).await?;
        } else {
            drill.interrupt()?;
            drill.shows("cleans up in the background").await?;
            drill.ends_with(1).await?;
        }
    }
    Ok(())
}

/// The command fails without a terminal on which to ask for confirmation, and if the store does not
/// exist.
async fn it_asks_first(place: &Place<'_>) -> Result<()> {
    for (store, says) in [
        ("books", "pass --yes to confirm"),
        ("book", "did you mean books?"),
        ("magazines", "run `kubectl get pds -A` to list all stores"),
    ] {
        let mut child = place
            .world
            .begin(&["drill", store, "-n", &place.namespace])?;
        let mut said = String::new();
        let out = child.stderr.as_mut().context("stderr is not piped")?;
        out.read_to_string(&mut said).await?;
        ensure!(said.contains(says), "{said}");
        assert_eq!(child.wait().await?.code(), Some(1));
    }
    Ok(())
}
