//! Checks which keys of the application Secret work with which PostgreSQL driver, using the driver
//! versions pinned in `drivers/`.
//!
//! The results must match the table in docs/stores/connecting.md.

use std::path::Path;
use std::process::{Output, Stdio};

use domicile::operator::store::app_secret::AppSecret;
use tokio::process::Command;

use crate::fixture::*;

/// Each driver's name in the table, and the command that connects with it.
const DRIVERS: [(&str, &[&str]); 9] = [
    (
        "psycopg 3",
        &["python/bin/python", "drivers.py", "psycopg3"],
    ),
    ("psycopg2", &["python/bin/python", "drivers.py", "psycopg2"]),
    (
        "SQLAlchemy",
        &["python/bin/python", "drivers.py", "sqlalchemy"],
    ),
    (
        "Django with dj-database-url",
        &["python/bin/python", "drivers.py", "django"],
    ),
    ("asyncpg", &["python/bin/python", "drivers.py", "asyncpg"]),
    (
        "SQLAlchemy with asyncpg",
        &["python/bin/python", "drivers.py", "sqlalchemy_asyncpg"],
    ),
    ("node-postgres", &["node", "drivers.js", "pg"]),
    ("postgres.js", &["node", "drivers.js", "postgres"]),
    ("pgJDBC", &["java", "-cp", "jdbc/*", "Drivers.java"]),
];
const SECRET_KEYS: [&str; 3] = ["uri", "database-url", "jdbc-uri"];
const PGJDBC: &str = "org.postgresql:postgresql:42.7.15";
const MAVEN_COPY: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: downloads nine drivers from PyPI, npm and Maven Central"]
async fn driver_compatibility_matches_documentation() {
    let fixture = Fixture::new(2, "Preferred").with_fixed_primary();
    for instance in [1, 2] {
        let address = fixture.address(u8::try_from(instance).unwrap()).to_string();
        let names = [&format!("s-{instance}"), address.as_str()];
        fixture
            .ca
            .write_tls_secret_for(&fixture.path(instance, "tls"), &names);
    }
    let dir = fixture.dir.path().join("drivers");
    install_drivers(&dir).await;
    let (primary, _standby) = (fixture.start(1), fixture.start(2));
    fixture.wait_for_ready(1).await;
    fixture.wait_for_ready(2).await;

    // As after a failover, the first host is a standby and the Service points to the second.
    let (first, second) = (
        fixture.address(2).to_string(),
        fixture.address(1).to_string(),
    );
    let secret = AppSecret {
        detection_seconds: Some(3),
        username: "app".into(),
        database: "app".into(),
        hosts: vec![first, second.clone()],
        service: second,
        mount_path: primary.config.tls.display().to_string(),
    };
    let data = secret.data(PASSWORD, "");
    let table = include_str!("../../docs/stores/connecting.md");
    let mut mismatches = Vec::new();
    for (name, command) in DRIVERS {
        let mut row = format!("| {name} |");
        let mut stderr = String::new();
        for key in SECRET_KEYS {
            let uri = data[key].replace(":5432", &format!(":{PORT}"));
            let output = run_command(&dir, command, &[&uri]).await;
            row += if output.status.success() {
                " yes |"
            } else {
                " no |"
            };
            stderr += &format!("\n{key}: {}", String::from_utf8_lossy(&output.stderr));
        }
        println!("{row}");
        if !table.contains(&row) {
            mismatches.push(format!("{row}{stderr}"));
        }
    }
    assert!(
        mismatches.is_empty(),
        "docs/stores/connecting.md does not match the drivers' behavior:\n{}",
        mismatches.join("\n")
    );
}

/// Installs all drivers into `dir`, each with its language's package manager.
async fn install_drivers(dir: &Path) {
    std::fs::create_dir(dir).unwrap();
    for (name, content) in [
        ("requirements.txt", include_str!("drivers/requirements.txt")),
        ("package.json", include_str!("drivers/package.json")),
        (
            "package-lock.json",
            include_str!("drivers/package-lock.json"),
        ),
        ("drivers.py", include_str!("drivers/drivers.py")),
        ("drivers.js", include_str!("drivers/drivers.js")),
        ("Drivers.java", include_str!("drivers/Drivers.java")),
    ] {
        std::fs::write(dir.join(name), content).unwrap();
    }
    let maven_repo = format!("-Dmaven.repo.local={}/m2", dir.display());
    let artifact = format!("-Dartifact={PGJDBC}");
    for command in [
        &["python3", "-m", "venv", "python"][..],
        &[
            "python/bin/pip",
            "install",
            "--no-deps",
            "-r",
            "requirements.txt",
        ],
        &["npm", "ci"],
        &[
            "mvn",
            "-B",
            &maven_repo,
            MAVEN_COPY,
            &artifact,
            "-DoutputDirectory=jdbc",
        ],
    ] {
        let output = run_command(dir, command, &[]).await;
        assert!(
            output.status.success(),
            "{}: {}{}",
            command.join(" "),
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// Runs a binary from `dir`, or else from `PATH`. The command fails if it takes more than 300
/// seconds.
async fn run_command(dir: &Path, command: &[&str], extra_args: &[&str]) -> Output {
    let local = dir.join(command[0]);
    let binary = if local.exists() {
        local
    } else {
        command[0].into()
    };
    Command::new("timeout")
        .arg("300")
        .arg(&binary)
        .args(&command[1..])
        .args(extra_args)
        .current_dir(dir)
        .env("HOME", dir)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap()
}
