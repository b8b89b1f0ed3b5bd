//! Checks that the sample manifests apply, and that those in `config/samples/refused` are rejected.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::run::until;

use super::world::{PATIENCE, World, root};

const PAUSE: Duration = Duration::from_millis(200);

/// Requires a running operator and no admission policies. Installs the admission policies.
pub(super) async fn are_taken_and_others_refused(world: &World) -> Result<()> {
    world.kubectl(&["apply", "-k", "config/admission"]).await?;
    // This must succeed immediately, even if the API server has not yet loaded the policies'
    // parameters.
    world.kubectl(&["apply", "-k", "config/samples"]).await?;
    // A second field manager adds databases to an existing store.
    let more = "--server-side --field-manager=databases -f config/databases/store.yaml";
    let more: Vec<&str> = ["apply"].into_iter().chain(more.split(' ')).collect();
    world.kubectl(&more).await?;
    // One sample includes its namespace, which a dry run would not persist for the objects in it.
    world.place("marketing").await?;
    for file in std::fs::read_dir(root().join("config/samples/refused"))? {
        let path = file?.path();
        let name = path.display().to_string();
        let text = std::fs::read_to_string(&path)?;
        let wanted = text.lines().find_map(|l| l.strip_prefix("# Refused: "));
        let wanted = wanted.with_context(|| {
            format!("{name}: add a line '# Refused: MESSAGE' with the expected error")
        })?;
        // Retry, because the API server loads parameters asynchronously and a policy's nodes are
        // resolved shortly after the policy is created.
        until("the sample to be rejected", PATIENCE, PAUSE, || async {
            let asked = ["apply", "--dry-run=server", "-f", &name];
            let refused = world.kubectl(&asked).await.err();
            let words = format!("{:#}", refused.context("the sample was accepted")?);
            ensure!(words.contains(wanted), "{words}");
            Ok(())
        })
        .await
        .with_context(|| name.clone())?;
    }
    Ok(())
}
