//! Decrypts the data subject's identifiers, such as an email address, in a step that the worker has
//! claimed. Errors and logs never contain an identifier.

use tracing::warn;

use domicile_connectors::{FailureReason, TargetError};
use domicile_ledger::ClaimedStep;
use domicile_ledger::encryption::{CryptoError, Keyring};
use domicile_requests::model::{Identifiers, PrivacyRequestKind};

/// Returns the identifiers of the step's data subject. Fails if the request is not of
/// `expected_kind`, cannot be decrypted, or has values that combine into another person's key.
pub fn decrypt_identifiers(
    keys: &Keyring,
    step: &ClaimedStep,
    expected_kind: PrivacyRequestKind,
) -> Result<Identifiers, TargetError> {
    // Defense in depth: the ledger only assigns steps of the requested kind, but a bug there must
    // never erase a subject who asked for something else.
    if step.kind != expected_kind {
        let message = format!(
            "the ledger assigned a request of kind {} to the handler for kind {expected_kind}, so the step was not processed; this is a bug \
             in Domicile",
            step.kind
        );
        warn!(request = %step.step.request, detail = %message, "skipping a step of the wrong request kind");
        return Err(TargetError::new(FailureReason::Refused, message));
    }
    let result = keys.decrypt_identifiers(
        step.step.request,
        step.key_epoch,
        &step.wrapped_key,
        &step.ciphertext,
    );
    let identifiers = result.map_err(|error| decryption_failure(step, &error))?;
    // The gateway checks this too, but the request may be older than a rule.
    keys.scheme().check_pairing(&identifiers)?;
    Ok(identifiers)
}

/// Logs a decryption error and converts it to a step failure. Without its key, a request can never
/// be executed, so an administrator must be alerted.
pub fn decryption_failure(step: &ClaimedStep, error: &CryptoError) -> TargetError {
    warn!(request = %step.step.request, error = %error, "failed to read the request's identifiers");
    let message = format!("failed to read the request's identifiers: {error}");
    // Not `Identifier`: the action `supersede` permanently cancels steps that failed for that
    // reason, but a missing key may be restored.
    TargetError::new(FailureReason::Refused, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::{Lease, StepId};
    use jiff::Timestamp;
    use uuid::Uuid;

    /// Returns a step whose request was encrypted on `day` with a key that does not exist.
    fn step_encrypted_on(day: &str) -> ClaimedStep {
        ClaimedStep {
            step: StepId {
                request: Uuid::nil(),
                queue: 1,
            },
            lease: Lease(Uuid::nil()),
            leased_until: Timestamp::MAX,
            kind: PrivacyRequestKind::Deletion,
            received_at: Timestamp::MIN,
            submitted_at: Timestamp::MIN,
            deadline: Timestamp::MAX,
            attempts: 1,
            failures: 0,
            settling: false,
            prior_evidence: None,
            key_epoch: day.parse().unwrap(),
            wrapped_key: vec![1; 61],
            ciphertext: vec![1; 93],
            purposes: Vec::new(),
            correction: None,
        }
    }

    /// Erasing a subject who did not ask for erasure cannot be undone.
    #[test]
    fn rejects_step_of_wrong_request_kind() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("hash"), [7; 32]).unwrap();
        let keys = Keyring::load(dir.path()).unwrap();
        for kind in [
            PrivacyRequestKind::Access,
            PrivacyRequestKind::Correction,
            PrivacyRequestKind::OptOut,
        ] {
            let step = ClaimedStep {
                kind,
                ..step_encrypted_on("2026-11-29")
            };
            let failure =
                decrypt_identifiers(&keys, &step, PrivacyRequestKind::Deletion).unwrap_err();
            assert!(
                failure.detail.contains("the step was not processed"),
                "{failure}"
            );
        }
        let failure = decrypt_identifiers(
            &keys,
            &step_encrypted_on("2026-11-29"),
            PrivacyRequestKind::Access,
        )
        .unwrap_err();
        assert!(
            failure.detail.contains("the step was not processed"),
            "{failure}"
        );
    }

    /// Steps that lack an identifier are permanently canceled when the request is superseded, but a
    /// missing key may be restored.
    #[test]
    fn missing_key_is_not_reported_as_missing_identifier() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["hash", "epoch-2026-11-29"] {
            std::fs::write(dir.path().join(name), [7; 32]).unwrap();
        }
        let keys = Keyring::load(dir.path()).unwrap();
        for (day, message) in [
            (
                "2026-11-28",
                "the encryption key for 2026-11-28 is not mounted in the pod",
            ),
            ("2026-11-29", "failed to decrypt the request data"),
        ] {
            let failure =
                decrypt_identifiers(&keys, &step_encrypted_on(day), PrivacyRequestKind::Deletion)
                    .unwrap_err();
            assert_eq!(failure.reason, FailureReason::Refused, "{failure}");
            assert!(failure.detail.contains(message), "{failure}");
        }
    }
}
