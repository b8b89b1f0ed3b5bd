//! Checks which keys of the application Secret work with which PostgreSQL driver, using the driver
//! versions pinned in `drivers/`.
//!
//! The results must match the table in docs/connecting.md.

use std::path::Path;
use std::process::{Output, Stdio};

use domicile::operator::store::app_secret::AppSecret;
use tokio::process::Command;

use crate::bed::*;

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
const KEYS: [&str; 3] = ["uri", "database-url", "jdbc-uri"];
const PGJDBC: &str = "org.postgresql:postgresql:42.7.15";
const MAVEN_COPY: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: downloads nine drivers from PyPI, npm and Maven Central"]
async fn drivers_take_the_keys_that_the_documentation_says() {
    let bed = Bed::new(2, "Preferred").only_first();
    for instance in [1, 2] {
        let address = bed.address(u8::try_from(instance).unwrap()).to_string();
        let names = [&format!("s-{instance}"), address.as_str()];
        bed.authority.issue_for(&bed.path(instance, "tls"), &names);
    }
    let folder = bed.dir.path().join("drivers");
    install(&folder).await;
    let (primary, _standby) = (bed.start(1), bed.start(2));
    bed.until_ready(1).await;
    bed.until_ready(2).await;

    // As after a failover, the first host is a standby and the Service points to the second.
    let (first, second) = (bed.address(2).to_string(), bed.address(1).to_string());
    let secret = AppSecret {
        username: "app".into(),
        database: "app".into(),
        hosts: vec![first, second.clone()],
        service: second,
        mount_path: primary.config.tls.display().to_string(),
    };
    let data = secret.data(PASSWORD, "");
    let table = include_str!("../../docs/connecting.md");
    let mut wrong = Vec::new();
    for (name, command) in DRIVERS {
        let mut row = format!("| {name} |");
        let mut said = String::new();
        for key in KEYS {
            let uri = data[key].replace(":5432", &format!(":{PORT}"));
            let output = run(&folder, command, &[&uri]).await;
            row += if output.status.success() {
                " yes |"
            } else {
                " no |"
            };
            said += &format!("\n{key}: {}", String::from_utf8_lossy(&output.stderr));
        }
        println!("{row}");
        if !table.contains(&row) {
            wrong.push(format!("{row}{said}"));
        }
    }
    assert!(
        wrong.is_empty(),
        "docs/connecting.md does not match the drivers' behavior:\n{}",
        wrong.join("\n")
    );
}

/// Installs all drivers into `dir`, each with its language's package manager.
async fn install(folder: &Path) {
    std::fs::create_dir(folder).unwrap();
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
        std::fs::write(folder.join(name), content).unwrap();
    }
    let local = format!("-Dmaven.repo.local={}/m2", folder.display());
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
            &local,
            MAVEN_COPY,
            &artifact,
            "-DoutputDirectory=jdbc",
        ],
    ] {
        let output = run(folder, command, &[]).await;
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
async fn run(folder: &Path, command: &[&str], more: &[&str]) -> Output {
    let own = folder.join(command[0]);
    let program = if own.exists() { own } else { command[0].into() };
    Command::new("timeout")
        .arg("300")
        .arg(&program)
        .args(&command[1..])
        .args(more)
        .current_dir(folder)
        .env("HOME", folder)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap()
}
