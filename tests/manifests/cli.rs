//! Tests the behavior of the `domicile` binary in a shell pipeline.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

#[test]
fn exits_quietly_when_stdout_pipe_is_closed() {
    let mut child = Command::new(env!("CARGO_BIN_EXE_domicile"))
        .arg("crds")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut first_line = String::new();
    // The CRDs are many times larger than the 64 KiB pipe buffer, so the process is still writing
    // when the pipe is closed.
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    stdout.read_line(&mut first_line).unwrap();
    drop(stdout);
    let mut stderr_text = String::new();
    let mut stderr = child.stderr.take().unwrap();
    stderr.read_to_string(&mut stderr_text).unwrap();
    let status = child.wait().unwrap();
    assert_eq!((first_line.as_str(), stderr_text.as_str()), ("---\n", ""));
    assert!(status.success(), "{status}");
}
