//! MariaDB, with the same tables as the `postgresql` benchmark. The baseline runs `mariadb` with
//! one `DELETE … IN` and one `SELECT` per table.

use std::path::Path;
use std::time::Duration;

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::{
    BATCH_SIZE, BenchmarkSystem, copy_credentials, identifier_value, join_identifiers, time_command,
};
use crate::connectors::mysql::{self, MariaDbFixture};
use crate::connectors::postgres::rule;

const SCHEMA_SQL: &str = "
CREATE TABLE customers (id bigint PRIMARY KEY, email varchar(200), name varchar(200));
CREATE TABLE orders (n bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint NOT NULL, what mediumtext,
  FOREIGN KEY (customer_id) REFERENCES customers (id));
CREATE TABLE mails (n bigint AUTO_INCREMENT PRIMARY KEY, address varchar(200) NOT NULL, body mediumtext, KEY (address))";

struct MysqlSystem(MariaDbFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = MariaDbFixture::with_schema(&[], SCHEMA_SQL).await;
    copy_credentials(fixture.credentials.path(), "shop", credentials, name);
    Box::new(MysqlSystem(fixture, name))
}

impl BenchmarkSystem for MysqlSystem {
    fn target(&self) -> Target {
        let rules = vec![
            rule("customers", "id", "customerId", &[]),
            rule("orders", "customer_id", "customerId", &[]),
            rule("mails", "address", "email", &[]),
        ];
        mysql::target(self.1, rules)
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for batch in subjects.chunks(1_000) {
                let rows = |row: &dyn Fn(&str, &str) -> String| {
                    let rows = batch.iter().map(|p| row(&identifier_value(p, "customerId"), &identifier_value(p, "email")));
                    rows.collect::<Vec<_>>().join(",")
                };
                let customers = rows(&|id, mail| format!("({id}, '{mail}', 'name')"));
                let orders = rows(&|id, _| vec![format!("({id}, '{text}')"); 3].join(","));
                let mails = rows(&|_, mail| format!("('{mail}', '{text}')"));
                let statements = format!(
                    "INSERT INTO customers VALUES {customers}; INSERT INTO orders (customer_id, what) VALUES {orders}; \
                     INSERT INTO mails (address, body) VALUES {mails}"
                );
                self.0.server.execute(&statements).await;
            }
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let transactions = subjects.chunks(BATCH_SIZE).map(|batch| {
                let ids = join_identifiers(batch, "customerId");
                let mails = join_identifiers(batch, "email").replace(',', "','");
                format!(
                    "START TRANSACTION;\nDELETE FROM orders WHERE customer_id IN ({ids});\n\
                     DELETE FROM customers WHERE id IN ({ids});\n\
                     DELETE FROM mails WHERE address IN ('{mails}');\nCOMMIT;\n\
                     SELECT EXISTS (SELECT 1 FROM orders WHERE customer_id IN ({ids})) \
                       OR EXISTS (SELECT 1 FROM customers WHERE id IN ({ids})) \
                       OR EXISTS (SELECT 1 FROM mails WHERE address IN ('{mails}'));\n"
                )
            });
            time_command(
                self.0.server.client_command(),
                &transactions.collect::<String>(),
            )
            .await
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let sql = "SELECT CAST((SELECT count(*) FROM customers) + (SELECT count(*) FROM orders) + (SELECT count(*) FROM mails) AS CHAR)";
            self.0.server.query_column(sql).await[0].parse().unwrap()
        }
        .boxed_local()
    }
}
