//! Reads the credentials with which a connector logs in to a target, from the directory in which
//! the target's Kubernetes Secrets are mounted.
//!
//! Connectors read the files on every connect, so rotated credentials take effect without a
//! restart. File contents never appear in errors or logs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

use domicile_api::authentication::AwsIam;
use domicile_api::rights_targets::{TargetLogin, files};
use domicile_cloud::aws::AwsSigner;

use domicile_shared::target_error::{FailureReason, TargetError};

/// The contents of a target's credential files. An open connection keeps its identity after a
/// rotation, so connectors replace a cached client when this value changes. Read it before the
/// credentials, so that a concurrent rotation is not missed. Does not implement `Debug`, which
/// would print secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct CredentialsVersion(BTreeMap<OsString, Vec<u8>>);

impl CredentialsVersion {
    /// Skips unreadable files, which the login reports if it needs them.
    pub fn read(dir: &Path) -> Self {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let contents = entries.filter_map(|entry| {
            let content = std::fs::read(entry.path()).ok()?;
            Some((entry.file_name(), content))
        });
        Self(contents.collect())
    }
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

/// Like [`read_ca_bundle`], but fails if the Secret in the target's `caFrom` is missing, instead of
/// falling back to the public root CAs or to plaintext.
pub fn read_target_ca(dir: &Path, login: &TargetLogin) -> Result<Option<Vec<u8>>, TargetError> {
    match read_ca_bundle(dir)? {
        None if login.ca => Err(read_error(dir, files::CA, &ErrorKind::NotFound.into())),
        ca => Ok(ca),
    }
}

/// Returns the AWS identity that the target's `awsIam` settings select.
pub fn read_aws_signer(dir: &Path, iam: &AwsIam) -> Result<AwsSigner, TargetError> {
    if iam.workload_identity {
        return AwsSigner::from_workload_identity(&iam.region);
    }
    let session_token = iam
        .session_token_from
        .as_ref()
        .map(|_| read_secret(dir, files::SESSION_TOKEN))
        .transpose()?;
    Ok(AwsSigner::from_access_key(
        &iam.region,
        &read_secret(dir, files::ACCESS_KEY_ID)?,
        &read_secret(dir, files::SECRET_ACCESS_KEY)?,
        session_token.as_deref(),
    ))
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

/// Returns the name of the file with the URL for the content scan.
pub(crate) fn scan_url_file(dir: &Path) -> &'static str {
    if dir.join(files::SCAN_URL).exists() {
        files::SCAN_URL
    } else {
        files::URL
    }
}
