//! MariaDB, with the same tables as the `postgresql` benchmark. The baseline runs `mariadb` with
//! one `DELETE … IN` per table.

use std::path::Path;
use std::time::Duration;

use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::{BATCH, System, hand_over, list, of, timed};
use crate::connectors::mysql::{self, MariaDb};
use crate::connectors::postgres::rule;

const TABLES: &str = "
CREATE TABLE customers (id bigint PRIMARY KEY, email varchar(200), name varchar(200));
CREATE TABLE orders (n bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint NOT NULL, what mediumtext,
  FOREIGN KEY (customer_id) REFERENCES customers (id));
CREATE TABLE mails (n bigint AUTO_INCREMENT PRIMARY KEY, address varchar(200) NOT NULL, body mediumtext, KEY (address))";

struct Mysql(MariaDb, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = MariaDb::with(&[], TABLES).await;
    hand_over(world.credentials.path(), "shop", credentials, name);
    Box::new(Mysql(world, name))
}

impl System for Mysql {
    fn target(&self) -> Target {
        let rules = vec![
            rule("customers", "id", "customerId", &[]),
            rule("orders", "customer_id", "customerId", &[]),
            rule("mails", "address", "email", &[]),
        ];
        mysql::target(self.1, rules)
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for some in people.chunks(1_000) {
                let rows = |row: &dyn Fn(&str, &str) -> String| {
                    let rows = some.iter().map(|p| row(&of(p, "customerId"), &of(p, "email")));
                    rows.collect::<Vec<_>>().join(",")
                };
                let customers = rows(&|id, mail| format!("({id}, '{mail}', 'name')"));
                let orders = rows(&|id, _| vec![format!("({id}, '{text}')"); 3].join(","));
                let mails = rows(&|_, mail| format!("('{mail}', '{text}')"));
                let statements = format!(
                    "INSERT INTO customers VALUES {customers}; INSERT INTO orders (customer_id, what) VALUES {orders}; \
                     INSERT INTO mails (address, body) VALUES {mails}"
                );
                self.0.server.sql(&statements).await;
            }
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let parts = people.chunks(BATCH).map(|some| {
                let ids = list(some, "customerId");
                let mails = list(some, "email").replace(',', "','");
                format!(
                    "START TRANSACTION;\nDELETE FROM orders WHERE customer_id IN ({ids});\n\
                     DELETE FROM customers WHERE id IN ({ids});\n\
                     DELETE FROM mails WHERE address IN ('{mails}');\nCOMMIT;\n"
                )
            });
            timed(self.0.server.client(), &parts.collect::<String>()).await
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let sql = "SELECT CAST((SELECT count(*) FROM customers) + (SELECT count(*) FROM orders) + (SELECT count(*) FROM mails) AS CHAR)";
            self.0.server.column(sql).await[0].parse().unwrap()
        }
        .boxed_local()
    }
}
