//! Downloads a file from a gateway (the HTTPS API for privacy requests) for `kubectl domicile
//! requests`: the export of a data subject's data that answers an access request, or the audit log.
//!
//! The file is readable only by the current user and is removed if the download fails. An existing
//! file is never overwritten.

use std::path::Path;

use anyhow::Context as _;
use reqwest::{Method, Response};
use tokio::fs::OpenOptions;
use tokio::io::AsyncWriteExt as _;

use crate::gateway_session::GatewaySession;

/// Downloads the API path `path` to a new file, and returns the number of bytes.
pub async fn save_to_file(
    gateway: &GatewaySession,
    path: &str,
    file: &Path,
) -> anyhow::Result<u64> {
    let file_name = file.display();
    // Create the file first, so that an unusable path causes no download in the audit log.
    let mut out = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)
        .await
        .with_context(|| {
            format!("failed to create {file_name}; specify a writable path that does not exist yet")
        })?;
    let result = async { write_body(gateway.call(Method::GET, path).await?, &mut out).await };
    let result = result.await;
    if result.is_err() {
        let _ = tokio::fs::remove_file(file).await;
    }
    result
}

async fn write_body(mut response: Response, out: &mut tokio::fs::File) -> anyhow::Result<u64> {
    let mut bytes = 0;
    let interrupted_message = "the download was interrupted; run the command again";
    while let Some(chunk) = response
        .chunk()
        .await
        .map_err(reqwest::Error::without_url)
        .context(interrupted_message)?
    {
        out.write_all(&chunk)
            .await
            .context("failed to write the output file")?;
        bytes += chunk.len() as u64;
    }
    // The caller may next have the gateway delete the export. Only `flush` reports a failed last write.
    out.flush()
        .await
        .context("failed to write the output file")?;
    out.sync_all()
        .await
        .context("failed to write the output file")?;
    Ok(bytes)
}
