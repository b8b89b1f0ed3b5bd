//! Tests the behavior of the `domicile` binary in a shell pipeline.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

#[test]
fn whoever_reads_only_the_first_line_hears_no_complaint() {
    let mut child = Command::new(env!("CARGO_BIN_EXE_domicile"))
        .arg("crds")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first = String::new();
    // The CRDs are many times larger than the 64 KiB pipe buffer, so the process is still writing
    // when the pipe is closed.
    let mut out = BufReader::new(child.stdout.take().unwrap());
    out.read_line(&mut first).unwrap();
    drop(out);
    let mut said = String::new();
    let mut errors = child.stderr.take().unwrap();
    errors.read_to_string(&mut said).unwrap();
    let status = child.wait().unwrap();
    assert_eq!((first.as_str(), said.as_str()), ("---\n", ""));
    assert!(status.success(), "{status}");
}
