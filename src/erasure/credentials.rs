//! Reads the credentials with which a connector logs in to a target (a system that holds personal
//! data), from the directory in which the target's Kubernetes Secrets are mounted.
//!
//! Connectors read the files on every connect, so rotated credentials take effect without a
//! restart. File contents never appear in errors or logs.

use std::io::ErrorKind;
use std::path::Path;

use domicile_api::rights_targets::files;

use domicile_shared::target_error::{FailureReason, TargetError};

/// Reads the target's URL, and its CA bundle if it has one.
pub fn read_url_and_ca(dir: &Path) -> Result<(String, Option<Vec<u8>>), TargetError> {
    Ok((read_secret(dir, files::URL)?, read_ca_bundle(dir)?))
}

/// Reads a required credential.
pub fn read_secret(dir: &Path, file: &str) -> Result<String, TargetError> {
    std::fs::read_to_string(dir.join(file)).map_err(|e| read_error(dir, file, &e))
}

/// Reads the target's CA bundle, in PEM format. `None` means that the public root CAs apply.
pub fn read_ca_bundle(dir: &Path) -> Result<Option<Vec<u8>>, TargetError> {
    match std::fs::read(dir.join(files::CA)) {
        Ok(ca) => Ok(Some(ca)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(read_error(dir, files::CA, &e)),
    }
}

fn read_error(dir: &Path, file: &str, error: &std::io::Error) -> TargetError {
    let hint = if error.kind() == ErrorKind::NotFound {
        "; check that the Secret that the target references exists and contains this key"
    } else {
        ""
    };
    let path = dir.join(file);
    TargetError::new(
        FailureReason::Credentials,
        format!(
            "failed to read the target's credentials from {}: {}{hint}",
            path.display(),
            error.kind()
        ),
    )
}
