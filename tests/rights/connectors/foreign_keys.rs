//! Tests rules against foreign keys in both directions, on PostgreSQL and MariaDB: incorrect joins,
//! shared parent rows, coverage findings and the export of cascading tables.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Connector;
use domicile::requests::model::{Finding, Identifiers, Severity};
use serde_json::{Value, json};

use super::mysql::MariaDbFixture;
use super::postgres::{PostgresFixture, WORKER_ROLE, postgres_with_schema, row_counts};
use super::suite::{ExportItem, assert_absent, erase, erase_ok, export_ok, identifiers};

enum SqlFixture {
    PostgreSql(Box<PostgresFixture>),
    MariaDb(Box<MariaDbFixture>),
}

impl SqlFixture {
    async fn start_both(schema: &str) -> [Self; 2] {
        let (postgres, mariadb) = tokio::join!(
            Box::pin(postgres_with_schema(schema)),
            Box::pin(MariaDbFixture::with_schema(&[], schema))
        );
        [
            Self::PostgreSql(Box::new(postgres)),
            Self::MariaDb(Box::new(mariadb)),
        ]
    }

    fn connector(&self, rules: &Value) -> Box<dyn Connector> {
        let rules: Vec<TableErasure> = serde_json::from_value(rules.clone()).unwrap();
        match self {
            Self::PostgreSql(fixture) => fixture.connector_for_rules(rules),
            Self::MariaDb(fixture) => fixture.connector_for_rules(rules),
        }
    }

    /// Returns the non-NULL values of a text column, sorted and joined by spaces.
    async fn column_values(&self, table: &str, column: &str) -> String {
        match self {
            Self::PostgreSql(fixture) => {
                let sql =
                    format!("SELECT string_agg({column}, ' ' ORDER BY {column}) FROM {table}");
                fixture.server.query_value(&sql).await
            }
            Self::MariaDb(fixture) => {
                let sql =
                    format!("SELECT {column} FROM {table} WHERE {column} IS NOT NULL ORDER BY 1");
                fixture.server.query_column(&sql).await.join(" ")
            }
        }
    }

    /// Revokes all of the worker's privileges except those needed to erase from `users`.
    async fn restrict_to_users(&self) {
        match self {
            Self::PostgreSql(fixture) => {
                let sql = format!(
                    "REVOKE ALL ON ALL TABLES IN SCHEMA public FROM \"{WORKER_ROLE}\"; GRANT SELECT, DELETE ON users TO \"{WORKER_ROLE}\""
                );
                fixture.server.execute(&sql).await;
            }
            Self::MariaDb(fixture) => {
                let sql = "REVOKE ALL ON shop.* FROM worker; GRANT REFERENCES ON shop.* TO worker; GRANT SELECT, DELETE ON shop.users TO worker";
                fixture.server.execute(sql).await;
            }
        }
    }
}

fn customers_by_id(ids: &[&str]) -> Vec<Identifiers> {
    ids.iter()
        .map(|id| identifiers(&[("customerId", id)]))
        .collect()
}

/// Returns the sorted names of the omissions, and asserts that the check reports no errors.
async fn omissions(connector: &dyn Connector) -> Vec<String> {
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity != Severity::Blocking),
        "{findings:?}"
    );
    let omissions = findings
        .into_iter()
        .filter(|f| f.severity == Severity::Omission);
    let mut names: Vec<String> = omissions.filter_map(|f| f.about).collect();
    names.sort();
    names
}

/// Returns `table:value` for the `label` column of each exported row, sorted.
fn exported_labels(items: &[ExportItem], label: &str) -> Vec<String> {
    let records = items.iter().filter_map(|item| match item {
        ExportItem::Record(table, record) => {
            Some(format!("{table}:{}", record.get(label)?.as_str()?))
        }
        ExportItem::File(..) => None,
    });
    let mut labels: Vec<String> = records.collect();
    labels.sort();
    labels
}

/// Customers 3 and 4 share an address, and customer 5 shares one with a staff member.
const ADDRESS_SCHEMA: &str = "
    CREATE TABLE address (address_id int PRIMARY KEY, street varchar(50));
    CREATE TABLE customer (customer_id int PRIMARY KEY, address_id int, FOREIGN KEY (address_id) REFERENCES address (address_id));
    CREATE TABLE staff (id int PRIMARY KEY, home int, FOREIGN KEY (home) REFERENCES address (address_id));
    CREATE TABLE directions (id int PRIMARY KEY, place int, hint varchar(50), FOREIGN KEY (place) REFERENCES address (address_id));
    INSERT INTO address VALUES (1, 'Bo'), (2, 'Una'), (3, 'Flat'), (4, 'Office');
    INSERT INTO customer VALUES (1, 2), (2, 1), (3, 3), (4, 3), (5, 4);
    INSERT INTO staff VALUES (1, 4);
    INSERT INTO directions VALUES (1, 1, 'Bo'), (2, 2, 'Una'), (3, 3, 'Flat')";

fn customer_rule() -> Value {
    json!({"table": "customer", "where": {"customer_id": "customerId"}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_join_against_foreign_key() {
    for server in SqlFixture::start_both(ADDRESS_SCHEMA).await {
        for (invalid_rule, remedy) in [
            (
                json!({"table": "address", "follow": {"address_id": "customer"}, "clearColumns": ["street"]}),
                "referencedBy: {address_id: customer}",
            ),
            (
                json!({"table": "address", "where": {"address_id": "customerId"}, "clearColumns": ["street"]}),
                "`follow` or `referencedBy`",
            ),
        ] {
            let connector = server.connector(&json!([customer_rule(), invalid_rule]));
            let findings = connector.check().await.unwrap();
            let is_rejection = |f: &_| matches!(f, Finding { severity: Severity::Blocking, detail, .. } if detail.contains(remedy));
            assert!(findings.iter().any(is_rejection), "{findings:?}");
            let failure = erase(&*connector, &customers_by_id(&["1"]))
                .await
                .unwrap_err();
            assert!(failure.detail.contains(remedy), "{failure}");
        }
        assert_eq!(
            server.column_values("address", "street").await,
            "Bo Flat Office Una"
        );
        assert_eq!(
            omissions(&*server.connector(&json!([customer_rule()]))).await,
            ["address"]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_join_on_auto_increment_key_without_foreign_key() {
    // `serial` implies AUTO_INCREMENT in MariaDB.
    let schema = "
        CREATE TABLE customer (customer_id serial PRIMARY KEY, home int);
        CREATE TABLE address (id serial PRIMARY KEY, street varchar(50));
        CREATE TABLE profile (id int PRIMARY KEY, nickname varchar(50));
        INSERT INTO customer VALUES (1, 2), (2, 1);
        INSERT INTO address VALUES (1, 'Bo'), (2, 'Una');
        INSERT INTO profile VALUES (1, 'Una'), (2, 'Bo')";
    for server in SqlFixture::start_both(schema).await {
        for invalid_rule in [
            json!({"table": "address", "where": {"id": "customerId"}}),
            json!({"table": "address", "follow": {"id": "customer"}}),
        ] {
            let connector = server.connector(&json!([customer_rule(), invalid_rule]));
            let failure = erase(&*connector, &customers_by_id(&["1"]))
                .await
                .unwrap_err();
            assert!(failure.detail.contains("other data subjects"), "{failure}");
        }
        assert_eq!(server.column_values("address", "street").await, "Bo Una");
        let shared_key =
            json!([customer_rule(), {"table": "profile", "where": {"id": "customerId"}}]);
        erase_ok(&*server.connector(&shared_key), &customers_by_id(&["1"])).await;
        assert_eq!(server.column_values("profile", "nickname").await, "Bo");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_shared_row_with_last_subject_that_references_it() {
    // Erase the two subjects who share an address in separate transactions, and in a single one.
    for (clear, batches) in [
        (json!(["street"]), vec![vec!["3"], vec!["4"]]),
        (json!([]), vec![vec!["3", "4"]]),
    ] {
        for server in SqlFixture::start_both(ADDRESS_SCHEMA).await {
            let connector = server.connector(&json!([
                customer_rule(),
                {"table": "address", "referencedBy": {"address_id": "customer"}, "clearColumns": clear},
                {"table": "directions", "follow": {"place": "address"}},
            ]));
            assert_eq!(omissions(&*connector).await, ["staff"]);
            let (_, items) = export_ok(&*connector, &customers_by_id(&["3"])[0]).await;
            assert_eq!(exported_labels(&items, "street"), ["address:Flat"]);
            assert_eq!(
                exported_labels(&items, "hint"),
                [""; 0],
                "the details of a shared row may be the other subject's"
            );

            let batch = customers_by_id(&["1", "5"]);
            let evidence = erase_ok(&*connector, &batch).await;
            assert_eq!(
                row_counts(&evidence[0]),
                ["address 1", "customer 1", "directions 1"]
            );
            assert_eq!(evidence[0].get("sharedRowsKeptIn"), None);
            assert_eq!(row_counts(&evidence[1]), ["customer 1"]);
            assert_eq!(evidence[1]["sharedRowsKeptIn"], json!(["address"]));
            assert_absent(&*connector, &batch, &evidence).await;

            for batch in &batches {
                assert_eq!(
                    server.column_values("address", "street").await,
                    "Bo Flat Office"
                );
                assert_eq!(server.column_values("directions", "hint").await, "Bo Flat");
                erase_ok(&*connector, &customers_by_id(batch)).await;
            }
            assert_eq!(server.column_values("address", "street").await, "Bo Office");
            assert_eq!(server.column_values("directions", "hint").await, "Bo");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_erasures_do_not_both_keep_a_shared_row() {
    let pairs = (1..=20).map(|n| format!("INSERT INTO address VALUES ({n}, 'Flat'); INSERT INTO customer VALUES ({n}, {n}), ({}, {n})", n + 100));
    let tables = &ADDRESS_SCHEMA[..ADDRESS_SCHEMA.find("CREATE TABLE staff").unwrap()];
    let schema = format!("{tables}{}", pairs.collect::<Vec<_>>().join(";"));
    let rules =
        json!([customer_rule(), {"table": "address", "referencedBy": {"address_id": "customer"}}]);
    for server in SqlFixture::start_both(&schema).await {
        let (first, second) = (server.connector(&rules), server.connector(&rules));
        // Retry after a lock timeout on a loaded machine, as a worker would.
        let erase_with_retry = async |connector: &dyn Connector, id: i32| {
            let subject = customers_by_id(&[&id.to_string()]);
            crate::servers::wait_until("the erasure succeeds", async || {
                erase(connector, &subject)
                    .await
                    .is_ok_and(|results| results[0].is_ok())
            })
            .await;
        };
        for n in 1..=20 {
            tokio::join!(
                Box::pin(erase_with_retry(&*first, n)),
                Box::pin(erase_with_retry(&*second, n + 100))
            );
        }
        assert_eq!(server.column_values("address", "street").await, "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_rejects_referenced_by_if_foreign_keys_may_be_hidden() {
    let mariadb = MariaDbFixture::with_schema(&[], ADDRESS_SCHEMA).await;
    let restrict_grants = "REVOKE ALL ON shop.* FROM worker; GRANT SELECT, DELETE ON shop.customer TO worker; GRANT SELECT, UPDATE ON shop.address TO worker";
    mariadb.server.execute(restrict_grants).await;
    let server = SqlFixture::MariaDb(Box::new(mariadb));
    let address = json!({"table": "address", "referencedBy": {"address_id": "customer"}, "clearColumns": ["street"]});
    let failure = erase(
        &*server.connector(&json!([customer_rule(), address])),
        &customers_by_id(&["5"]),
    )
    .await
    .unwrap_err();
    assert!(
        failure.detail.ends_with("GRANT REFERENCES ON `shop`.*"),
        "{failure}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_reports_unlisted_table_that_blocks_deletion() {
    let server = SqlFixture::MariaDb(Box::new(
        MariaDbFixture::with_schema(&[], ADDRESS_SCHEMA).await,
    ));
    let mut rules = vec![json!({"table": "address", "where": {"street": "street"}})];
    let connector = server.connector(&json!(rules));
    assert_eq!(
        omissions(&*connector).await,
        ["customer", "directions", "staff"]
    );
    rules.push(json!({"table": "directions", "follow": {"place": "address"}}));
    let connector = server.connector(&json!(rules));
    assert_eq!(omissions(&*connector).await, ["customer", "staff"]);
}

const FORUM_SCHEMA: &str = "
    CREATE TABLE users (id int PRIMARY KEY, email varchar(50), label varchar(50));
    CREATE TABLE posts (id int PRIMARY KEY, author int, label varchar(50), FOREIGN KEY (author) REFERENCES users (id) ON DELETE CASCADE);
    CREATE TABLE attachments (id int PRIMARY KEY, post int, label varchar(50), FOREIGN KEY (post) REFERENCES posts (id) ON DELETE CASCADE);
    CREATE TABLE comments (id int PRIMARY KEY, author int, post int, label varchar(50),
      FOREIGN KEY (author) REFERENCES users (id) ON DELETE CASCADE, FOREIGN KEY (post) REFERENCES posts (id) ON DELETE CASCADE);
    INSERT INTO users VALUES (1, 'u@x.y', 'una'), (2, 'b@x.y', 'bo');
    INSERT INTO posts VALUES (1, 2, 'bo'), (2, 1, 'una');
    INSERT INTO attachments VALUES (1, 1, 'bo'), (2, 2, 'una');
    INSERT INTO comments VALUES (1, 1, 2, 'una-on-una'), (2, 2, 2, 'bo-on-una'), (3, 1, 1, 'una-on-bo'), (4, 2, 1, 'bo-on-bo')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_foreign_keys_to_anonymized_row() {
    for server in SqlFixture::start_both(FORUM_SCHEMA).await {
        let users =
            json!({"table": "users", "where": {"id": "customerId"}, "clearColumns": ["email"]});
        let connector = server.connector(&json!([users]));
        assert_eq!(omissions(&*connector).await, ["comments", "posts"]);
        // A listed table can still have a key that no rule covers.
        let posts = json!({"table": "posts", "follow": {"author": "users"}});
        let comments =
            |column: &str, table: &str| json!({"table": "comments", "follow": {column: table}});
        let rules = json!([users, posts, comments("post", "posts")]);
        assert_eq!(
            omissions(&*server.connector(&rules)).await,
            ["comments.author"]
        );
        // The cascade would delete other people's comments on the data subject's posts.
        let own = comments("author", "users");
        let rules = json!([users, posts, own]);
        assert_eq!(
            omissions(&*server.connector(&rules)).await,
            ["comments.post"]
        );
        let rules = json!([users, posts, own, comments("post", "posts")]);
        assert_eq!(omissions(&*server.connector(&rules)).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_own_rows_of_cascading_tables_once_and_reports_omissions() {
    for server in SqlFixture::start_both(FORUM_SCHEMA).await {
        let by_id = json!({"table": "users", "where": {"id": "customerId"}});
        let by_email = json!({"table": "users", "where": {"email": "email"}});
        let posts = json!({"table": "posts", "follow": {"author": "users"}});
        let una = identifiers(&[("customerId", "1"), ("email", "u@x.y")]);
        for rules in [json!([by_id]), json!([by_id, by_email, posts])] {
            let (evidence, items) = export_ok(&*server.connector(&rules), &una).await;
            let expected = [
                "attachments:una",
                "comments:una-on-bo",
                "comments:una-on-una",
                "posts:una",
                "users:una",
            ];
            assert_eq!(exported_labels(&items, "label"), expected, "{rules}");
            assert_eq!(
                row_counts(&evidence),
                ["attachments 1", "comments 2", "posts 1", "users 1"]
            );
            assert_eq!(evidence["partlyExportedTables"], json!(["comments"]));
        }

        server.restrict_to_users().await;
        let connector = server.connector(&json!([by_id]));
        let (evidence, items) = export_ok(&*connector, &una).await;
        assert_eq!(exported_labels(&items, "label"), ["users:una"]);
        assert_eq!(
            evidence["unreadableTables"],
            json!(["attachments", "comments", "posts"])
        );
        let findings = connector.check().await.unwrap();
        assert!(
            findings
                .iter()
                .any(|f| f.detail.starts_with("exports omit posts")),
            "{findings:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seller_export_omits_buyers_orders() {
    let schema = "
        CREATE TABLE users (id int PRIMARY KEY);
        CREATE TABLE orders (id int PRIMARY KEY, buyer int, seller int, label varchar(50),
          FOREIGN KEY (buyer) REFERENCES users (id) ON DELETE CASCADE, FOREIGN KEY (seller) REFERENCES users (id) ON DELETE CASCADE);
        INSERT INTO users VALUES (1), (2);
        INSERT INTO orders VALUES (1, 1, NULL, 'alone'), (2, 1, 2, 'bought'), (3, 2, 1, 'sold')";
    let users = json!({"table": "users", "where": {"id": "customerId"}});
    let orders = json!({"table": "orders", "follow": {"buyer": "users"}});
    let una = identifiers(&[("customerId", "1")]);
    for server in SqlFixture::start_both(schema).await {
        for (rules, expected) in [
            (json!([users]), vec!["orders:alone"]),
            (
                json!([users, orders]),
                vec!["orders:alone", "orders:bought"],
            ),
        ] {
            let (evidence, items) = export_ok(&*server.connector(&rules), &una).await;
            assert_eq!(exported_labels(&items, "label"), expected, "{rules}");
            assert_eq!(evidence["partlyExportedTables"], json!(["orders"]));
        }
    }
}

/// The Pagila sample database declares the foreign keys of `payment` on its partitions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_partition_foreign_key_to_parent_table() {
    let server = SqlFixture::PostgreSql(Box::new(
        postgres_with_schema(
            "CREATE TABLE users (id int PRIMARY KEY, email text); \
             CREATE TABLE payment (payer int, at int) PARTITION BY RANGE (at); \
             CREATE TABLE payment_1 PARTITION OF payment (FOREIGN KEY (payer) REFERENCES users) FOR VALUES FROM (0) TO (9); \
             CREATE TABLE visit (visitor int REFERENCES users, day int) PARTITION BY RANGE (day); \
             CREATE TABLE visit_1 PARTITION OF visit FOR VALUES FROM (0) TO (9)",
        )
        .await,
    ));
    let users = json!({"table": "users", "where": {"id": "customerId"}, "clearColumns": ["email"]});
    assert_eq!(
        omissions(&*server.connector(&json!([users]))).await,
        ["payment", "visit"]
    );
    let rules = json!([users, {"table": "payment", "follow": {"payer": "users"}}, {"table": "visit", "follow": {"visitor": "users"}}]);
    assert_eq!(omissions(&*server.connector(&rules)).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_join_against_partition_foreign_key_to_unlisted_table() {
    let server = SqlFixture::PostgreSql(Box::new(
        postgres_with_schema(
            "CREATE TABLE customer (customer_id int PRIMARY KEY); \
             CREATE TABLE rental (id int PRIMARY KEY); \
             CREATE TABLE payment (rental_id int, day int, payer text) PARTITION BY RANGE (day); \
             CREATE TABLE payment_1 PARTITION OF payment (FOREIGN KEY (rental_id) REFERENCES rental) FOR VALUES FROM (0) TO (9); \
             INSERT INTO customer VALUES (1); INSERT INTO rental VALUES (1); INSERT INTO payment VALUES (1, 1, 'Bo')",
        )
        .await,
    ));
    let payment = json!({"table": "payment", "follow": {"rental_id": "customer"}});
    let connector = server.connector(&json!([customer_rule(), payment]));
    let failure = erase(&*connector, &customers_by_id(&["1"]))
        .await
        .unwrap_err();
    assert!(
        failure.detail.contains("refers to rental, not to customer"),
        "{failure}"
    );
    assert_eq!(server.column_values("payment", "payer").await, "Bo");
}
