//! Checks that audit logs, attestations and drill reports signed by earlier releases still verify.
//!
//! Each line of `released/signed-files.txt` has a file, the ID of its signing key and the hash of
//! its last entry.

use std::path::Path;

use domicile::cli::attest::{VerifyArgs, verify};

use super::manual::repo_root;
use super::packaging::read_repo_file;

const RELEASED_DIR: &str = "tests/manifests/released";

#[test]
fn files_signed_by_earlier_releases_verify_unless_modified() {
    let index = read_repo_file(&format!("{RELEASED_DIR}/signed-files.txt"));
    assert!(index.lines().count() >= 4, "{index}");
    for line in index.lines() {
        let [name, key, head] = Vec::from_iter(line.split(' '))[..] else {
            panic!("expected a file, a key ID and a hash: {line}");
        };
        let verify_file = |file: &Path| {
            let arguments = VerifyArgs {
                file: file.to_owned(),
                keys: vec![key.to_owned()],
                head: Some(head.to_owned()),
                ..VerifyArgs::default()
            };
            verify(&arguments)
                .map(drop)
                .map_err(|error| format!("{error:#}"))
        };
        assert_eq!(
            verify_file(&repo_root().join(RELEASED_DIR).join(name)),
            Ok(()),
            "{name}"
        );

        // Every payload is a JSON object in Base64, so it starts with `eyJ`.
        let modified = tempfile::NamedTempFile::new().expect("a file");
        let text = read_repo_file(&format!("{RELEASED_DIR}/{name}")).replacen("\"eyJ", "\"eyK", 1);
        std::fs::write(modified.path(), text).expect("the file is writable");
        assert!(verify_file(modified.path()).is_err(), "{name}");
    }
}
