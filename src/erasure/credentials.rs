//! Reads a target's credentials from its directory of mounted Secrets.
//!
//! Connectors read the files on every connect, so rotated credentials take effect without a
//! restart. File contents never appear in errors or logs.

use std::io::ErrorKind;
use std::path::Path;

use domicile_api::rights_targets::files;

use domicile_ledger::failure::{TargetError, FailureReason};

/// Reads the target's URL, and its CA bundle if it has one.
pub fn url_and_authority(folder: &Path) -> Result<(String, Option<Vec<u8>>), TargetError> {
    Ok((secret(folder, files::URL)?, authority(folder)?))
}

/// Reads a required credential.
pub fn secret(folder: &Path, file: &str) -> Result<String, TargetError> {
    std::fs::read_to_string(folder.join(file)).map_err(|e| unreadable(folder, file, &e))
}

/// Reads the target's CA bundle, in PEM format. `None` means that the public root CAs apply.
pub fn authority(folder: &Path) -> Result<Option<Vec<u8>>, TargetError> {
    match std::fs::read(folder.join(files::CA)) {
        Ok(ca) => Ok(Some(ca)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(unreadable(folder, files::CA, &e)),
    }
}

fn unreadable(folder: &Path, file: &str, error: &std::io::Error) -> TargetError {
    let hint = if error.kind() == ErrorKind::NotFound {
        "; check that the Secret that the target references exists and contains this key"
    } else {
        ""
    };
    let path = folder.join(file);
    TargetError::new(
        FailureReason::Credentials,
        format!(
            "failed to read the target's credentials from {}: {}{hint}",
            path.display(),
            error.kind()
        ),
    )
}
