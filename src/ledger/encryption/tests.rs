//! Tests encryption and hashing with key files in a temporary directory.

use proptest::prelude::*;

use super::*;
use domicile_api::rights_workflow::Regime;
use domicile_requests::model::{Channel, PrivacyRequestKind};

const TODAY: &str = "2026-11-29";

fn day(text: &str) -> Date {
    text.parse().unwrap()
}

fn key_dir(days: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str| {
        let mut bytes = [0; KEY_LEN];
        SystemRandom::new().fill(&mut bytes).unwrap();
        std::fs::write(dir.path().join(name), bytes).unwrap();
    };
    write(HASH_KEY_FILE);
    for day in days {
        write(&format!("{EPOCH_FILE_PREFIX}{day}"));
    }
    dir
}

fn new_submission(identifiers: &[(&str, &str)]) -> Submission {
    Submission {
        id: Uuid::now_v7(),
        kind: PrivacyRequestKind::Deletion,
        regimes: vec![Regime::EuGdpr, Regime::UsCaCcpa],
        identifiers: identifiers.iter().copied().collect(),
        channel: Channel::Api,
        received_at: Timestamp::UNIX_EPOCH,
        needs_approval: false,
        idempotency_key: Some("key-1".to_owned()),
        review_if_no_match: true,
        options: Default::default(),
        message: None,
    }
}

fn encrypt_today(keyring: &Keyring, submission: &Submission) -> EncryptedSubmission {
    keyring
        .encrypt_submission_on(day(TODAY), submission, None, Timestamp::UNIX_EPOCH)
        .unwrap()
}

fn decrypt_submission(
    keyring: &Keyring,
    encrypted: &EncryptedSubmission,
) -> Result<Identifiers, CryptoError> {
    keyring.decrypt_identifiers(
        encrypted.id,
        encrypted.key_epoch,
        &encrypted.wrapped_key,
        &encrypted.ciphertext,
    )
}

fn contains(haystack: &[u8], needle: &str) -> bool {
    haystack
        .windows(needle.len())
        .any(|w| w == needle.as_bytes())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn identifiers_round_trip_and_ciphertext_hides_them(
        map in proptest::collection::btree_map("[a-z][A-Za-z0-9]{3,8}", "\\PC{4,80}", 1..5)
    ) {
        let dir = key_dir(&[TODAY]);
        let keyring = Keyring::load(dir.path()).unwrap();
        let mut submission = new_submission(&[]);
        submission.identifiers = Identifiers::from_iter(map);
        let encrypted = encrypt_today(&keyring, &submission);
        for (_, value) in submission.identifiers.iter() {
            prop_assert!(!contains(&encrypted.ciphertext, value));
            prop_assert!(!contains(&encrypted.wrapped_key, value));
        }
        prop_assert_eq!(decrypt_submission(&keyring, &encrypted).unwrap(), submission.identifiers);
    }

    #[test]
    fn rejects_modified_or_truncated_ciphertext(byte in any::<prop::sample::Index>(), bit in 0..8_u8) {
        let dir = key_dir(&[TODAY]);
        let keyring = Keyring::load(dir.path()).unwrap();
        let encrypted = encrypt_today(&keyring, &new_submission(&[("email", "a@example.org")]));
        fn inner(s: &mut EncryptedSubmission) -> &mut Vec<u8> { &mut s.ciphertext }
        fn outer(s: &mut EncryptedSubmission) -> &mut Vec<u8> { &mut s.wrapped_key }
        for field in [inner as fn(&mut EncryptedSubmission) -> &mut Vec<u8>, outer] {
            let mut changed = encrypted.clone();
            let bytes = field(&mut changed);
            let at = byte.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(decrypt_submission(&keyring, &changed), Err(CryptoError::Decrypt));
            let mut truncated = encrypted.clone();
            field(&mut truncated).truncate(at);
            prop_assert_eq!(decrypt_submission(&keyring, &truncated), Err(CryptoError::Decrypt));
        }
    }

    #[test]
    fn different_part_lists_have_different_digests(
        a in proptest::collection::vec("[a-c,=]{0,3}", 0..4), b in proptest::collection::vec("[a-c,=]{0,3}", 0..4)
    ) {
        let dir = key_dir(&[]);
        let keys = KeySet::load(dir.path()).unwrap();
        let digest = |parts: &[String]| keys.digest("p", parts.iter().map(String::as_str));
        prop_assert_eq!(a == b, digest(&a) == digest(&b));
    }
}

#[test]
fn message_decrypts_only_for_its_request() {
    let dir = key_dir(&[TODAY]);
    let keyring = Keyring::load(dir.path()).unwrap();
    let without_message = new_submission(&[("email", "a@example.org")]);
    let text = "I moved.\n  It is 4 Main Street now.".to_owned();
    let with_message = Submission {
        message: Some(SubjectMessage(text.clone())),
        ..without_message.clone()
    };
    let encrypted = encrypt_today(&keyring, &with_message);
    let message = encrypted.message.clone().unwrap();
    assert!(!contains(&message, "Main"));
    let decrypt_for =
        |id| keyring.decrypt_message(id, encrypted.key_epoch, &encrypted.wrapped_key, &message);
    assert_eq!(decrypt_for(with_message.id).unwrap().0, text);
    assert!(decrypt_for(Uuid::now_v7()).is_err());
    // The message is part of the content hash.
    assert_ne!(
        encrypted.content_hash,
        encrypt_today(&keyring, &without_message).content_hash
    );
}

#[test]
fn ciphertext_is_bound_to_request_and_epoch() {
    let dir = key_dir(&[TODAY, "2026-11-28"]);
    let keyring = Keyring::load(dir.path()).unwrap();
    let first = encrypt_today(&keyring, &new_submission(&[("email", "a@example.org")]));
    let second = encrypt_today(&keyring, &new_submission(&[("email", "a@example.org")]));
    assert!(decrypt_submission(&keyring, &first).is_ok());
    let mut tampered = first.clone();
    tampered.id = second.id;
    assert_eq!(
        decrypt_submission(&keyring, &tampered),
        Err(CryptoError::Decrypt)
    );
    let mut tampered = first.clone();
    tampered.ciphertext = second.ciphertext;
    assert_eq!(
        decrypt_submission(&keyring, &tampered),
        Err(CryptoError::Decrypt)
    );
    let mut tampered = first.clone();
    tampered.key_epoch = day("2026-11-28");
    assert_eq!(
        decrypt_submission(&keyring, &tampered),
        Err(CryptoError::Decrypt)
    );
    // Two requests for the same data subject share their hashes, but not their keys.
    assert_eq!(
        (first.subject_hash, first.hashes),
        (second.subject_hash, second.hashes)
    );
    assert_ne!(first.wrapped_key[1..], second.wrapped_key[1..]);
}

#[test]
fn content_hash_ignores_id_regime_order_and_time() {
    let dir = key_dir(&[TODAY]);
    let keyring = Keyring::load(dir.path()).unwrap();
    let first = new_submission(&[("email", "a@example.org"), ("customerId", "12")]);
    let content_hash = |submission: &Submission| encrypt_today(&keyring, submission).content_hash;
    let content = content_hash(&first);
    let mut retried = first.clone();
    retried.id = Uuid::now_v7();
    retried.regimes = vec![Regime::UsCaCcpa, Regime::EuGdpr, Regime::EuGdpr];
    retried.received_at = "2026-11-29T10:00:00Z".parse().unwrap();
    assert_eq!(content_hash(&retried), content);
    let mut other = first.clone();
    other.regimes = vec![Regime::EuGdpr];
    assert_ne!(content_hash(&other), content);
    let mut other = first.clone();
    other.kind = PrivacyRequestKind::Access;
    assert_ne!(content_hash(&other), content);
    let mut other = first.clone();
    other.channel = Channel::Agent;
    assert_ne!(content_hash(&other), content);
    let mut other = first.clone();
    other.needs_approval = true;
    assert_ne!(content_hash(&other), content);
    let mut other = first;
    other.identifiers.add("customerId", "13");
    assert_ne!(content_hash(&other), content);
}

#[test]
fn padding_hides_identifier_length() {
    let dir = key_dir(&[TODAY]);
    let keyring = Keyring::load(dir.path()).unwrap();
    let length = |value: &str| {
        encrypt_today(&keyring, &new_submission(&[("email", value)]))
            .ciphertext
            .len()
    };
    assert_eq!(length("a@b.c"), length("somebody@example.org"));
}

#[test]
fn picks_up_added_and_destroyed_keys_without_restart() {
    let dir = key_dir(&["2026-11-28"]);
    let keyring = Keyring::load(dir.path()).unwrap();
    let submission = new_submission(&[("email", "a@example.org")]);
    // Today's key does not exist yet, so yesterday's is used.
    let old = encrypt_today(&keyring, &submission);
    assert_eq!(old.key_epoch, day("2026-11-28"));
    std::fs::write(dir.path().join("epoch-2026-11-29"), [7; KEY_LEN]).unwrap();
    assert_eq!(encrypt_today(&keyring, &submission).key_epoch, day(TODAY));
    std::fs::remove_file(dir.path().join("epoch-2026-11-28")).unwrap();
    // Force a reload, so that the keyring notices the removal.
    keyring.keys(Duration::ZERO);
    assert_eq!(
        decrypt_submission(&keyring, &old),
        Err(CryptoError::KeyUnavailable(day("2026-11-28")))
    );
    // A clock that is a day behind uses tomorrow's key. A key that is two days old is not used.
    let encrypt_on =
        |d: &str| keyring.encrypt_submission_on(day(d), &submission, None, Timestamp::UNIX_EPOCH);
    assert!(encrypt_on("2026-11-28").is_ok() && encrypt_on("2026-11-30").is_ok());
    assert_eq!(
        encrypt_on("2026-12-01"),
        Err(CryptoError::NoCurrentKey(day("2026-12-01")))
    );
    // A failed reload keeps the cached keys.
    std::fs::remove_file(dir.path().join(HASH_KEY_FILE)).unwrap();
    keyring.keys(Duration::ZERO);
    assert_eq!(encrypt_today(&keyring, &submission).key_epoch, day(TODAY));
}

#[test]
fn rejects_invalid_key_files_with_clear_errors() {
    let load_error =
        |dir: &tempfile::TempDir| format!("{:#}", Keyring::load(dir.path()).unwrap_err());
    let dir = key_dir(&[TODAY]);
    std::fs::write(
        dir.path().join(format!("{EPOCH_FILE_PREFIX}{TODAY}")),
        [b'k'; 44],
    )
    .unwrap();
    let message = load_error(&dir);
    assert!(
        message.contains("has 44 bytes, but must have exactly 32") && message.contains(TODAY),
        "{message}"
    );
    assert!(!message.contains("kkk"), "{message}");
    let dir = key_dir(&["someday"]);
    assert!(load_error(&dir).contains("invalid name: expected epoch-YYYY-MM-DD"));
    let dir = key_dir(&[TODAY]);
    std::fs::remove_file(dir.path().join(HASH_KEY_FILE)).unwrap();
    assert!(load_error(&dir).contains("hash does not exist"));
    // The kubelet's own entries in the directory are ignored.
    let dir = key_dir(&[TODAY]);
    std::fs::create_dir(dir.path().join("..2026_11_29")).unwrap();
    assert!(Keyring::load(dir.path()).is_ok());
    assert_eq!(
        format!("{:?}", Keyring::load(dir.path()).unwrap()),
        "Keyring(..)"
    );
}

#[test]
fn token_is_bound_to_purpose_and_epoch_key() {
    // Include tomorrow's key, in case the test runs across midnight.
    let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
    let days = [today, today.tomorrow().unwrap()].map(|day| day.to_string());
    let dir = key_dir(&days.each_ref().map(String::as_str));
    let keyring = Keyring::load(dir.path()).unwrap();
    let mut encrypted = keyring.encrypt_token("session", b"ada").unwrap();
    assert!(!contains(&encrypted, "ada"));
    assert_eq!(
        &keyring.decrypt_token("session", &encrypted).unwrap()[..],
        b"ada"
    );
    assert!(keyring.decrypt_token("begin", &encrypted).is_err());
    let other_keys = key_dir(&days.each_ref().map(String::as_str));
    let other_keys = Keyring::load(other_keys.path()).unwrap();
    assert_eq!(
        other_keys.decrypt_token("session", &encrypted),
        Err(CryptoError::Decrypt)
    );
    let other_day = day("2020-01-01").to_string();
    encrypted[..other_day.len()].copy_from_slice(other_day.as_bytes());
    assert_eq!(
        keyring.decrypt_token("session", &encrypted),
        Err(CryptoError::KeyUnavailable(day("2020-01-01")))
    );
    assert!(keyring.decrypt_token("session", b"short").is_err());
}
