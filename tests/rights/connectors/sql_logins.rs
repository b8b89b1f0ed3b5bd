//! Tests how the PostgreSQL and MySQL connectors log in, and how they report a failed login.

use std::path::Path;
use std::sync::Arc;

use domicile::api::rights_targets::{TableErasure, files};
use domicile::connectors::{Connector, FailureReason, build_connector};
use domicile::requests::workflow_file::Target;
use serde_json::json;
use tempfile::TempDir;
use tokio_postgres::config::Host;

use super::mysql::{self, MariaDbFixture};
use super::postgres::{self, PostgresFixture, postgres_with_schema, rule};
use super::rds_proxy::{Backend, KEY_ID, REGION, RdsProxy, SECRET_KEY, SESSION_TOKEN};
use super::redis::{self, write_url};
use super::suite::{TEST_LIMITS, assert_absent, erase_ok, identifiers};
use crate::postgres_server::PORT;
use crate::servers::{TestCa, temp_dir};

const SCHEMA: &str =
    "CREATE TABLE customers (id bigint PRIMARY KEY); INSERT INTO customers VALUES (12)";

fn rules() -> Vec<TableErasure> {
    vec![rule("customers", "id", "customerId", &[])]
}

/// A connector and its mounted credentials.
struct Worker {
    connector: Box<dyn Connector>,
    credentials: TempDir,
}

impl Worker {
    fn new(target: &Target, url: &str, ca: &TestCa) -> Self {
        let credentials = temp_dir();
        write_url(credentials.path(), "shop", url);
        let connector =
            build_connector(target, Path::new("/"), credentials.path(), "x", TEST_LIMITS).unwrap();
        let worker = Self {
            connector,
            credentials,
        };
        worker.write(files::CA, &ca.pem);
        worker
    }

    fn with_iam(mut target: Target, url: &str, ca: &TestCa) -> Self {
        let key = json!({"secretKeyRef": {"name": "aws", "key": "key"}});
        let iam = json!({"region": REGION, "accessKeyIdFrom": key, "secretAccessKeyFrom": key, "sessionTokenFrom": key});
        target.login.aws_iam = Some(serde_json::from_value(iam).unwrap());
        let worker = Self::new(&target, url, ca);
        worker.write(files::ACCESS_KEY_ID, KEY_ID);
        worker.write(files::SECRET_ACCESS_KEY, SECRET_KEY);
        worker.write(files::SESSION_TOKEN, SESSION_TOKEN);
        worker
    }

    fn write(&self, file: &str, content: &str) {
        std::fs::write(self.credentials.path().join("shop").join(file), content).unwrap();
    }

    async fn assert_login_fails(&self, phrases: &[&str]) {
        let failure = self.connector.check().await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
        let contains = |phrase: &&str| failure.detail.contains(phrase);
        assert!(phrases.iter().all(contains), "{failure}");
        assert!(
            !["hunter2", "X-Amz", SECRET_KEY].iter().any(contains),
            "{failure}"
        );
    }

    async fn assert_erases(&self) {
        let subjects = [identifiers(&[("customerId", "12")])];
        let evidence = erase_ok(&*self.connector, &subjects).await;
        assert_eq!(evidence[0].found(), Some(true));
        assert_absent(&*self.connector, &subjects, &evidence).await;
    }
}

/// Asserts that the server receives no token unless it is verified and the URL has no password.
async fn assert_withholds_token(
    target: &Target,
    url: &str,
    ca: &TestCa,
    proxy: &RdsProxy,
    weak_modes: &[&str],
) {
    let worker = |url: &str, ca: &TestCa| Worker::with_iam(target.clone(), url, ca);
    for mode in weak_modes {
        worker(&format!("{url}?{mode}"), ca)
            .assert_login_fails(&["awsIam", "turns off TLS"])
            .await;
    }
    worker(&url.replace('@', ":hunter2@"), ca)
        .assert_login_fails(&["awsIam", "has a password"])
        .await;
    worker(url, &TestCa::new())
        .assert_login_fails(&["caFrom"])
        .await;
    assert!(proxy.logins.lock().unwrap().is_empty());
}

async fn start_postgres_proxy(fixture: &PostgresFixture) -> Arc<RdsProxy> {
    let config = fixture.server.superuser_config("app");
    let [Host::Unix(dir)] = config.get_hosts() else {
        panic!("no socket directory")
    };
    let socket = dir.join(format!(".s.PGSQL.{PORT}"));
    RdsProxy::start(&fixture.ca, Backend::PostgreSql { socket }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_logs_in_with_iam_token_for_each_host() {
    let fixture = postgres_with_schema(SCHEMA).await;
    let proxies = [
        start_postgres_proxy(&fixture).await,
        start_postgres_proxy(&fixture).await,
    ];
    let (target, ca) = (postgres::target("shop", None, rules()), &fixture.ca);
    let url = format!(
        "postgresql://postgres@{},{}/app",
        proxies[0].endpoint, proxies[1].endpoint
    );
    Worker::new(&target, &url, ca)
        .assert_login_fails(&["requires a password for role postgres"])
        .await;
    assert_withholds_token(&target, &url, ca, &proxies[0], &["sslmode=disable"]).await;

    // A missing database makes the connector wait for the login at both hosts.
    let worker = Worker::with_iam(target, &format!("{url}_missing"), ca);
    assert_eq!(
        worker.connector.check().await.unwrap_err().reason,
        FailureReason::Missing
    );
    for proxy in &proxies {
        assert_eq!(*proxy.logins.lock().unwrap(), [true]);
    }
    worker.write(files::URL, &url);
    worker.write(files::SECRET_ACCESS_KEY, "hunter2");
    worker
        .assert_login_fails(&["role postgres", "ends in 0042", "rds-db:connect", "rds_iam"])
        .await;
    worker.write(files::SECRET_ACCESS_KEY, SECRET_KEY);
    worker.assert_erases().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_logs_in_with_iam_token() {
    let fixture = MariaDbFixture::with_schema(&[], SCHEMA).await;
    fixture
        .server
        .execute("CREATE USER eraser; GRANT SELECT, DELETE ON shop.* TO eraser")
        .await;
    let (target, ca) = (mysql::target("shop", rules()), &fixture.ca);
    let address = format!("{}:{}", fixture.server.address, mysql::PORT);
    let proxy = RdsProxy::start(ca, Backend::MySql { address }).await;
    let url = format!("mysql://eraser@{}/shop", proxy.endpoint);
    Worker::new(&target, &url.replace('@', ":hunter2@"), ca)
        .assert_login_fails(&["user eraser", "cleartext", "awsIam"])
        .await;
    assert_withholds_token(
        &target,
        &url,
        ca,
        &proxy,
        &["ssl-mode=DISABLED", "ssl-mode=VERIFY_CA"],
    )
    .await;

    let worker = Worker::with_iam(target, &url, ca);
    worker.write(files::SECRET_ACCESS_KEY, "hunter2");
    worker
        .assert_login_fails(&[
            "user eraser",
            "ends in 0042",
            "rds-db:connect",
            "AWSAuthenticationPlugin",
        ])
        .await;
    worker.write(files::SECRET_ACCESS_KEY, SECRET_KEY);
    worker.assert_erases().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_logs_in_with_ed25519() {
    let fixture = MariaDbFixture::with_schema(&["plugin-load-add=auth_ed25519"], SCHEMA).await;
    fixture
        .server
        .execute("ALTER USER worker IDENTIFIED VIA ed25519 USING PASSWORD('correct')")
        .await;
    let url = format!(
        "mysql://worker:hunter2@{}:{}/shop",
        fixture.server.address,
        mysql::PORT
    );
    let worker = Worker::new(&mysql::target("shop", rules()), &url, &fixture.ca);
    worker
        .assert_login_fails(&["user worker", "password"])
        .await;
    worker.write(files::URL, &url.replace("hunter2", "correct"));
    worker.assert_erases().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnects_when_url_names_another_database() {
    let (postgres, mariadb) = tokio::join!(
        postgres_with_schema(SCHEMA),
        MariaDbFixture::with_schema(&[], SCHEMA)
    );
    postgres
        .server
        .execute("CREATE ROLE eraser LOGIN SUPERUSER PASSWORD 'p'")
        .await;
    postgres
        .server
        .execute("CREATE DATABASE app2 TEMPLATE app")
        .await;
    mariadb.server.execute(&format!("GRANT ALL ON *.* TO eraser IDENTIFIED BY 'p'; CREATE DATABASE shop2; USE shop2; {SCHEMA}")).await;
    for (target, url, ca) in [
        (
            postgres::target("shop", None, rules()),
            format!(
                "postgresql://eraser:p@{}:{PORT}/app",
                postgres.server.address
            ),
            &postgres.ca,
        ),
        (
            mysql::target("shop", rules()),
            format!(
                "mysql://eraser:p@{}:{}/shop",
                mariadb.server.address,
                mysql::PORT
            ),
            &mariadb.ca,
        ),
    ] {
        let worker = Worker::new(&target, &url, ca);
        worker.assert_erases().await;
        worker.write(files::URL, &format!("{url}2"));
        worker.assert_erases().await;
    }
}

#[tokio::test]
async fn ca_from_requires_its_secret_and_tls() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, ca) = (listener.local_addr().unwrap(), TestCa::new());
    for (mut target, scheme, path) in [
        (
            postgres::target("shop", None, rules()),
            "postgresql",
            "d?sslmode=disable",
        ),
        (redis::target("shop", &redis::KEY_TEMPLATES), "redis", "0"),
        (mysql::target("shop", rules()), "mysql", "d"),
    ] {
        target.login.ca = true;
        let worker = Worker::new(
            &target,
            &format!("{scheme}://u:hunter2@{address}/{path}"),
            &ca,
        );
        // Earlier releases allowed MySQL targets to combine caFrom with ssl-mode=DISABLED.
        if scheme != "mysql" {
            worker
                .assert_login_fails(&["caFrom", "turns off TLS"])
                .await;
        }
        std::fs::remove_file(worker.credentials.path().join("shop/ca.crt")).unwrap();
        worker.assert_login_fails(&["shop/ca.crt", "Secret"]).await;
    }
}
