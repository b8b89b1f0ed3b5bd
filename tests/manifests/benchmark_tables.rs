//! Tests the script that copies benchmark results into the manual.

use std::process::Command;

use serde_json::json;

use super::manual::repo_root;

const PAGE: &str = "## Measured

| Slow | ≤ 50 ms | <!--b:wait:max!-->old | <!--b:wait-->old |
| Fast | ≥ 1,000/s | <!--b:pod:rate!-->old |
| Lost | 0 | <!--b:lost!-->old |

## Measured in part

| <!--b:wait-->old | <!--b:other-->old |
";

#[test]
fn fills_complete_sections_and_refuses_results_of_other_code() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |path: &str, text: &str| {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    let run = |script: &str| {
        Command::new("sh")
            .args(["-ec", script])
            .arg(repo_root().join("e2e/benchmarks/tables.py"))
            .current_dir(&dir)
            .output()
            .unwrap()
    };
    let row = |name, unit, [min, p50, max]: [f64; 3]| json!({"name": name, "unit": unit, "runs": 3, "min": min, "p50": p50, "p95": max, "max": max});
    let rows = json!([
        row("wait", "s", [0.01, 0.02, 0.06]),
        row("pod:rate", "1/s", [1234.5; 3]),
        row("lost", "", [0.0, 0.0, 1.0])
    ]);
    write("target/figures/b.json", &rows.to_string());
    write(
        "target/figures/b.load.jsonl",
        r#"{"commit": "HEAD", "cores": 2, "cpu": "x"}"#,
    );
    write("docs/reference/benchmarks.md", PAGE);
    write("README.md", "");
    write("src/lib.rs", "");
    let output = run(
        "git init -q; git add src; git -c user.name=t -c user.email=t@example.com commit -qm t; \"$0\"",
    );
    assert!(output.status.success(), "{output:?}");
    let page = std::fs::read_to_string(dir.path().join("docs/reference/benchmarks.md")).unwrap();
    for expected in [
        "<!--b:wait:max!-->**60 ms** | <!--b:wait-->20 ms (10 to 60) |",
        "<!--b:pod:rate!-->1,234/s |",
        "<!--b:lost!-->**0 (0 to 1)** |",
        "| <!--b:wait-->old | <!--b:other-->old |",
    ] {
        assert!(page.contains(expected), "{expected}\n{page}");
    }

    write("src/lib.rs", "// changed");
    let output = run("\"$0\"");
    assert!(
        !output.status.success()
            && String::from_utf8_lossy(&output.stderr).contains("measure again"),
        "{output:?}"
    );
}
