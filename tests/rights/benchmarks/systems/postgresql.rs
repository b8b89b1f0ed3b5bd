//! PostgreSQL, with three tables and the indexes that docs/targets/postgresql.md recommends. The
//! baseline runs `psql` with one `DELETE … = ANY` and one `SELECT` per table.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::{BATCH_SIZE, BenchmarkSystem, identifier_value, join_identifiers, time_command};
use crate::connectors::postgres::{self, PostgresFixture, rule};
use crate::connectors::redis::write_url;
use crate::postgres_server::PORT;
use crate::servers::postgres_bin_dir;

const SCHEMA_SQL: &str = "
CREATE TABLE customers (id bigint PRIMARY KEY, email text, name text);
CREATE TABLE orders (n bigserial PRIMARY KEY, customer_id bigint NOT NULL REFERENCES customers, what text);
CREATE TABLE mails (n bigserial PRIMARY KEY, address text NOT NULL, body text);
CREATE INDEX ON orders (customer_id);
CREATE INDEX ON mails (address);
CREATE INDEX ON mails (lower(btrim(address)));";

struct PostgresSystem(PostgresFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = postgres::postgres_with_schema(SCHEMA_SQL).await;
    // The connector uses a password without TLS, to be comparable with `psql` on a Unix socket.
    let role = "CREATE ROLE plain LOGIN PASSWORD 'secret'; GRANT SELECT, DELETE ON customers, orders, mails TO plain";
    fixture.server.execute(role).await;
    let url = format!(
        "postgresql://plain:secret@{}:{PORT}/app?sslmode=disable",
        fixture.server.address
    );
    write_url(credentials, name, &url);
    Box::new(PostgresSystem(fixture, name))
}

impl BenchmarkSystem for PostgresSystem {
    fn target(&self) -> Target {
        let rules = vec![
            rule("customers", "id", "customerId", &[]),
            rule("orders", "customer_id", "customerId", &[]),
            rule("mails", "address", "email", &[]),
        ];
        postgres::target(self.1, None, rules)
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let ids: Vec<i64> = subjects
                .iter()
                .map(|p| identifier_value(p, "customerId").parse().unwrap())
                .collect();
            let mails: Vec<String> = subjects.iter().map(|p| identifier_value(p, "email")).collect();
            let admin = self.0.server.connect_as_superuser().await;
            for sql in [
                "INSERT INTO customers SELECT i, m, left($3, 9) FROM unnest($1::bigint[], $2::text[]) AS t (i, m)",
                "INSERT INTO orders (customer_id, what) SELECT i, $3 FROM unnest($1::bigint[], $2::text[]) AS t (i, m), generate_series(1, 3)",
                "INSERT INTO mails (address, body) SELECT m, $3 FROM unnest($1::bigint[], $2::text[]) AS t (i, m)",
            ] {
                admin.execute(sql, &[&ids, &mails, &text]).await.unwrap();
            }
            // Vacuum now, so that this run does not pay for the previous run's dead tuples.
            admin.batch_execute("VACUUM ANALYZE").await.unwrap();
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let transactions = subjects.chunks(BATCH_SIZE).map(|batch| {
                let (ids, mails) = (
                    join_identifiers(batch, "customerId"),
                    join_identifiers(batch, "email"),
                );
                format!(
                    "BEGIN;\nDELETE FROM orders WHERE customer_id = ANY ('{{{ids}}}');\n\
                     DELETE FROM customers WHERE id = ANY ('{{{ids}}}');\n\
                     DELETE FROM mails WHERE address = ANY ('{{{mails}}}');\nCOMMIT;\n\
                     SELECT 1 / (NOT EXISTS (SELECT FROM orders WHERE customer_id = ANY ('{{{ids}}}')) \
                       AND NOT EXISTS (SELECT FROM customers WHERE id = ANY ('{{{ids}}}')) \
                       AND NOT EXISTS (SELECT FROM mails WHERE address = ANY ('{{{mails}}}')))::int;\n"
                )
            });
            let mut psql = Command::new(postgres_bin_dir().join("psql"));
            psql.args(["-X", "-q", "-v", "ON_ERROR_STOP=1"])
                .args(["-U", "postgres", "-d", "app"])
                .args(["-p", &PORT.to_string(), "-h"])
                .arg(self.0.server.dir.path());
            time_command(psql, &transactions.collect::<String>()).await
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let sql = "SELECT (SELECT count(*) FROM customers) + (SELECT count(*) FROM orders) + (SELECT count(*) FROM mails)";
            self.0.server.query_value(sql).await.parse().unwrap()
        }
        .boxed_local()
    }
}
