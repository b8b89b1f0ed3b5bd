//! Downloads the export of an access request, or the audit log, from a gateway.
//!
//! The file is readable only by the current user and is removed if the download fails. An existing
//! file is never overwritten.

use std::path::Path;

use anyhow::Context as _;
use reqwest::{Method, Response};
use tokio::fs::OpenOptions;
use tokio::io::AsyncWriteExt as _;

use crate::cli::gateway_session::GatewaySession;

/// Downloads the API path `path` to a new file, and returns the number of bytes.
pub async fn fetch(gateway: &GatewaySession, path: &str, file: &Path) -> anyhow::Result<u64> {
    let place = file.display();
    // Create the file first, because the gateway serves an export only once.
    let mut out = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)
        .await
        .with_context(|| {
            format!("failed to create {place}; specify a writable path that does not exist yet")
        })?;
    let saved = async { save(gateway.ask(Method::GET, path).await?, &mut out).await };
    let saved = saved.await;
    if saved.is_err() {
        let _ = tokio::fs::remove_file(file).await;
    }
    saved
}

async fn save(mut answer: Response, out: &mut tokio::fs::File) -> anyhow::Result<u64> {
    let mut bytes = 0;
    let broken = "the download was interrupted; run the command again";
    while let Some(some) = answer
        .chunk()
        .await
        .map_err(reqwest::Error::without_url)
        .context(broken)?
    {
        out.write_all(&some)
            .await
            .context("failed to write the output file")?;
        bytes += some.len() as u64;
    }
    // Sync now, because the gateway deletes the export as soon as the connection closes.
    out.sync_all()
        .await
        .context("failed to write the output file")?;
    Ok(bytes)
}
