//! Tests on PostgreSQL and MariaDB that an erasure reaches no other data subject through a cascade or a part of
//! a key, and the account lookups that rules and keys show.

use domicile::connectors::FailureReason;
use domicile::erasure::accounts::ambiguity::AccountGuard;
use domicile::erasure::accounts::derive_lookups;
use domicile::erasure::guards::ErasureGuards;
use domicile::erasure::target_check::{TargetChecker, TargetContext};
use domicile::requests::resolution::derived::{AccountKey, DerivedLookup};
use domicile::requests::workflow_file::Workflow;
use serde_json::{Value, from_value, json};

use super::sql_fixture::SqlFixture;
use super::suite::{as_subjects, erase_ok, export_ok, identifiers};

const BY_ID: &str = "{table: customer, where: {id: customerId}}";

/// Returns a table with the columns `buyer` and `seller`, which refer to customers with these actions.
fn trades(name: &str, buyer: &str, seller: &str) -> String {
    format!(
        "CREATE TABLE {name} (id int PRIMARY KEY, buyer int, seller int, \
           FOREIGN KEY (buyer) REFERENCES customer (id) ON DELETE {buyer}, \
           FOREIGN KEY (seller) REFERENCES customer (id) ON DELETE {seller})"
    )
}

/// Erases one customer while customer 1 is held, and returns the reason and the text of a failure.
async fn erase_beside_hold(
    fixture: &SqlFixture,
    rules: &str,
    id: &str,
) -> Result<(), (FailureReason, String)> {
    let connector = fixture.connector(&fixture.target(rules).0);
    let guards = ErasureGuards {
        held: &[identifiers(&[("customerId", "1")])],
        ..ErasureGuards::default()
    };
    let subjects = [identifiers(&[("customerId", id)])];
    let results = connector
        .erase_guarded(&as_subjects(&subjects), guards)
        .await;
    let result = results.and_then(|mut results| results.remove(0));
    result.map(drop).map_err(|e| (e.reason, e.detail))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_protects_rows_that_foreign_keys_would_delete_or_unlink() {
    let schema = format!(
        "CREATE TABLE customer (id int PRIMARY KEY, referrer int, FOREIGN KEY (referrer) REFERENCES customer (id) ON DELETE SET NULL); \
         {}; {}; {}; {}; {}; \
         CREATE TABLE cart (id int PRIMARY KEY, owner int, FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE); \
         CREATE TABLE gift (cart int, giver int, FOREIGN KEY (cart) REFERENCES cart (id) ON DELETE CASCADE, \
           FOREIGN KEY (giver) REFERENCES customer (id) ON DELETE CASCADE); \
         INSERT INTO customer (id) VALUES (2), (3), (4), (5), (6), (7), (8), (9), (10); INSERT INTO customer VALUES (1, 8); \
         INSERT INTO orders VALUES (1, 1, 2), (2, 9, 10); INSERT INTO bid VALUES (1, 1, 3); INSERT INTO offer VALUES (1, 1, 4); \
         INSERT INTO rating VALUES (1, 1, 5); INSERT INTO listed VALUES (1, 1, 6); \
         INSERT INTO cart VALUES (1, 1); INSERT INTO gift VALUES (1, 7)",
        trades("orders", "CASCADE", "CASCADE"),
        trades("bid", "CASCADE", "SET NULL"),
        trades("offer", "SET NULL", "CASCADE"),
        trades("rating", "SET NULL", "SET NULL"),
        trades("listed", "CASCADE", "CASCADE"),
    );
    let rules = &format!("erase: [{BY_ID}, {{table: listed, where: {{seller: customerId}}}}]");
    for fixture in SqlFixture::both(&schema).await {
        let tables = [
            "orders", "bid", "offer", "rating", "listed", "gift", "customer",
        ];
        for (id, table) in (2..).zip(tables) {
            let result = erase_beside_hold(&fixture, rules, &id.to_string()).await;
            let (reason, detail) = result.expect_err(table);
            assert_eq!(reason, FailureReason::LegalHold, "{detail}");
            assert!(detail.contains(&format!("rows of {table} ")), "{detail}");
        }
        erase_beside_hold(&fixture, rules, "10").await.unwrap();
        let orders = "SELECT CONCAT(sum(id), '') FROM orders";
        assert_eq!(fixture.query_value(orders).await, "1");

        if let SqlFixture::PostgreSql(_) = fixture {
            let hide = "ALTER TABLE rating ENABLE ROW LEVEL SECURITY";
            fixture.execute(hide).await;
            let (_, detail) = erase_beside_hold(&fixture, rules, "9").await.unwrap_err();
            assert!(detail.contains("may protect rows of rating"), "{detail}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_protects_rows_that_a_cycle_of_foreign_keys_reaches() {
    let cascade = |table: &str, column: &str, parent: &str| {
        format!(
            "ALTER TABLE {table} ADD FOREIGN KEY ({column}) REFERENCES {parent} (id) ON DELETE CASCADE"
        )
    };
    // Nobody wrote post 2 or album 2, so only the cycles lead to the rows after them. The photos and albums
    // refer to each other in a ring.
    let schema = format!(
        "CREATE TABLE customer (id int PRIMARY KEY); CREATE TABLE post (id int PRIMARY KEY, author int, parent int); \
         CREATE TABLE vote (id int PRIMARY KEY, post int, voter int); \
         CREATE TABLE album (id uuid PRIMARY KEY, owner int, cover varchar(9)); \
         CREATE TABLE photo (id varchar(9) PRIMARY KEY, album uuid, author int); \
         INSERT INTO customer VALUES (1), (2), (3), (4), (5), (6); \
         INSERT INTO post VALUES (1, 1, NULL), (2, NULL, 1), (3, 2, 2), (4, 6, NULL), (5, 5, 4), (6, NULL, 2); \
         INSERT INTO vote VALUES (1, 6, 3), (2, 4, 5); \
         INSERT INTO album VALUES ('{ONE}', 1, NULL), ('{TWO}', NULL, 'é'); \
         INSERT INTO photo VALUES ('é', '{ONE}', NULL), ('b', '{TWO}', 4), ('c', '{TWO}', NULL); \
         UPDATE album SET cover = 'c' WHERE owner = 1; {}",
        [
            cascade("post", "author", "customer"),
            cascade("post", "parent", "post"),
            cascade("vote", "post", "post"),
            cascade("vote", "voter", "customer"),
            cascade("album", "owner", "customer"),
            cascade("album", "cover", "photo"),
            cascade("photo", "album", "album"),
            cascade("photo", "author", "customer"),
        ]
        .join("; "),
        ONE = "00000000-0000-4000-8000-000000000001",
        TWO = "00000000-0000-4000-8000-000000000002",
    );
    let listed =
        ", {table: post, where: {author: customerId}}, {table: vote, follow: {post: post}}";
    for fixture in SqlFixture::both(&schema).await {
        for listed in ["", listed] {
            let rules = &format!("erase: [{BY_ID}{listed}]");
            for (id, table) in [("2", "post"), ("3", "vote"), ("4", "photo")] {
                let result = erase_beside_hold(&fixture, rules, id).await;
                let (reason, detail) = result.expect_err(table);
                assert_eq!(reason, FailureReason::LegalHold, "{detail}");
                assert!(detail.contains(&format!("rows of {table} ")), "{detail}");
            }
            erase_beside_hold(&fixture, rules, "5").await.unwrap();
        }
        let posts = "SELECT CONCAT(sum(id), '') FROM post";
        assert_eq!(fixture.query_value(posts).await, "16");

        if !matches!(fixture, SqlFixture::PostgreSql(_)) {
            let binary_keys = format!(
                "CREATE TABLE note (id binary(2) PRIMARY KEY, author int, parent binary(2)); INSERT INTO note VALUES \
                 (x'ff00', 1, NULL), (x'c328', NULL, x'ff00'), (x'0001', 6, x'c328'); {}; {}",
                cascade("note", "author", "customer"),
                cascade("note", "parent", "note")
            );
            fixture.execute(&binary_keys).await;
            let result = erase_beside_hold(&fixture, &format!("erase: [{BY_ID}]"), "6").await;
            assert_eq!(result.unwrap_err().0, FailureReason::LegalHold);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cascade_into_shared_rows_blocks_until_a_rule_or_the_map_decides() {
    let schema = format!(
        "CREATE TABLE customer (id int PRIMARY KEY); {}",
        trades("orders", "CASCADE", "CASCADE")
    );
    let unlink = ", {table: orders, follow: {seller: customer}, clearColumns: [seller]}";
    let declare = "{table: orders, columns: [buyer], subjectData: None}";
    for fixture in SqlFixture::both(&schema).await {
        for (rule, entry, expected) in [
            ("", "", "orders.buyer! orders.seller!"),
            (
                "",
                "{table: orders, subjectData: None}",
                "orders.buyer! orders.seller!",
            ),
            ("", declare, "orders.seller!"),
            (unlink, declare, ""),
        ] {
            let rules = format!("{{erase: [{BY_ID}{rule}], dataMap: [{entry}]}}");
            assert_eq!(fixture.findings(&rules).await, expected, "{rules}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_on_a_part_of_an_accounts_key_blocks_erasures() {
    let schema = "CREATE TABLE customer (tenant_id int, id int, PRIMARY KEY (tenant_id, id)); \
        CREATE TABLE orders (tenant_id int, customer_id int, n int, PRIMARY KEY (tenant_id, customer_id, n)); \
        CREATE TABLE account (id int, created_at date, PRIMARY KEY (id, created_at)); \
        CREATE TABLE account_history (id int, revision int, PRIMARY KEY (id, revision)); \
        CREATE TABLE account_badge (tenant_id int, id int, PRIMARY KEY (tenant_id, id)); \
        CREATE TABLE event (org int, customer_id int); \
        CREATE TABLE seat (id int, tenant_id int, PRIMARY KEY (id, tenant_id)); \
        CREATE TABLE login (account_id int, n int, PRIMARY KEY (account_id, n))";
    let beside_account = |table| {
        format!(
            "{{table: account, where: {{id: accountId}}}}, {{table: {table}, where: {{id: accountId}}}}"
        )
    };
    let whole = "{table: customer, where: {tenant_id: tenantId, id: customerId}}";
    for fixture in SqlFixture::both(schema).await {
        for (rules, expected) in [
            (BY_ID.to_owned(), "partial key of customer"),
            (format!("{whole}, {{table: event, where: {{customer_id: customerId}}}}"), "partial key of event"),
            (format!("{whole}, {{table: event, where: {{org: tenantId, customer_id: customerId}}}}"), ""),
            (
                "{table: customer, where: {id: customerId}, only: {tenant_id: '1'}}, {table: event, where: {customer_id: customerId}}".into(),
                "partial key of event",
            ),
            (beside_account("account_badge"), "partial key of account_badge"),
            (beside_account("seat"), "partial key of seat"),
            ("{table: customer, where: {id: customerId}, only: {tenant_id: '1'}}".into(), ""),
            (format!("{whole}, {{table: orders, where: {{customer_id: customerId}}}}"), "partial key of orders"),
            (format!("{whole}, {{table: orders, where: {{tenant_id: tenantId, customer_id: customerId}}}}"), ""),
            (
                "{table: account_history, where: {id: accountId}}, {table: account, where: {id: accountId}}, \
                 {table: login, where: {account_id: accountId}}".into(),
                "",
            ),
        ] {
            // No declaration of the column or of the table hides the omission.
            let map = "[{table: '*', subjectData: None}, {table: customer, columns: [id], subjectData: None}]";
            let findings = fixture.findings(&format!("{{erase: [{rules}], dataMap: {map}}}")).await;
            let partial = findings.find("partial key").map(|at| &findings[at..]);
            let name = partial.and_then(|rest| rest.split_once('!'));
            assert_eq!(name.map_or("", |(name, _)| name), expected, "{findings}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_are_derived_for_the_table_of_accounts_only() {
    let schema = "CREATE TABLE customer (id int PRIMARY KEY, email varchar(40)); \
        CREATE TABLE newsletter (id int PRIMARY KEY, customer_id int, email varchar(40)); \
        INSERT INTO customer VALUES (3, 'family@mail.example'), (4, 'family@mail.example')";
    let by_email = |table| format!("{{table: {table}, where: {{email: email}}}}");
    let in_customers = |id: &str| json!([["customer", {"email": "email"}, {id: "id"}]]);
    let key = AccountKey {
        target: "shop",
        table: "customer",
    };
    let key = key.name("id");
    for fixture in SqlFixture::both(schema).await {
        for (rules, expected) in [
            (
                format!("{BY_ID}, {}", by_email("customer")),
                in_customers("customerId"),
            ),
            (
                format!("{BY_ID}, {}", by_email("newsletter")),
                in_customers("customerId"),
            ),
            (by_email("customer"), in_customers(&key)),
            (
                format!(
                    "{}, {{table: newsletter, where: {{customer_id: customerId}}}}",
                    by_email("newsletter")
                ),
                json!([]),
            ),
        ] {
            let (target, _) = fixture.target(&format!("erase: [{rules}]"));
            let derived = DerivedLookup::for_targets(std::slice::from_ref(&target)).unwrap();
            let schema = fixture.connector(&target).read_schema().await.unwrap();
            let lookups = derive_lookups(&schema, target.table_rules(), &derived).unwrap();
            let lookups = lookups
                .iter()
                .map(|l| json!([l.table, l.columns, l.yields]));
            assert_eq!(lookups.collect::<Value>(), expected, "{rules}");
        }

        // These are the identifiers of a request after staff have selected customer 4.
        let selected = [from_value(json!({"email": [], &key: "4"})).unwrap()];
        let (target, _) = fixture.target(&format!("erase: [{}]", by_email("customer")));
        let connector = fixture.connector(&target);
        assert_eq!(export_ok(&*connector, &selected[0]).await.1.len(), 1);
        erase_ok(&*connector, &selected).await;
        let remaining = "SELECT CONCAT(sum(id), '') FROM customer";
        assert_eq!(fixture.query_value(remaining).await, "3");
    }
}

/// Returns `x` for each of `requests` that selects several accounts, and `-` for any other. `settings` are
/// those of the workflow.
async fn mark_ambiguous(
    fixture: &SqlFixture,
    rules: &str,
    settings: Value,
    requests: Value,
) -> String {
    let (target, _) = fixture.target(&format!("erase: [{rules}]"));
    let connector = fixture.connector(&target);
    let context = TargetContext {
        target: &target,
        resolution: None,
        all_targets: &[],
    };
    let mut checker = TargetChecker::default();
    checker.check(&*connector, context, None).await.unwrap();
    let mut workflow = json!({
        "revision": 1, "name": "w", "namespace": "n", "regimes": ["eu-gdpr"], "identifiers": ["customerId", "email"],
        "promptnessSeconds": 10, "closedRequestsMonths": 24, "nobodyFound": {"requests": "Close", "lists": "Close"},
        "ledger": {"hosts": ["localhost"], "port": 1, "name": "ledger"}, "targets": [],
    });
    json_patch::merge(&mut workflow, &settings);
    let workflow: Workflow = from_value(workflow).unwrap();
    let guard = AccountGuard {
        rules: &checker.accounts,
        workflow: &workflow,
        target: "shop",
    };
    let requests: Vec<_> = from_value(requests).unwrap();
    let errors = guard.check(&*connector, &as_subjects(&requests)).await;
    let marks = errors.unwrap().into_iter().map(|error| match error {
        Some(error) => {
            assert_eq!(error.reason, FailureReason::Identifier);
            assert!(error.detail.contains("select several accounts"), "{error}");
            'x'
        }
        None => '-',
    });
    marks.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identifiers_of_several_accounts_are_refused_where_no_lookup_checks_them() {
    let schema = "CREATE TABLE customer (id int PRIMARY KEY, email varchar(40), card int); \
        INSERT INTO customer VALUES (1, 'ana@mail.example', 10), (2, 'ben@mail.example', 10), \
          (3, 'family@mail.example', 30), (4, 'family@mail.example', 40)";
    let rules = &format!("{BY_ID}, {{table: customer, where: {{email: email}}}}");
    let requests = json!([
        {"email": "Ana@mail.example", "customerId": "1"},
        {"email": "ana@mail.example", "customerId": "2"},
        {"email": "family@mail.example", "customerId": "3"},
        {"email": "family@mail.example", "customerId": ["3", "4"]},
        {"email": "nobody@mail.example", "customerId": "9"},
    ]);
    let lookup_at = |target| json!({"derivedLookup": {"target": target, "addresses": ["email"]}});
    let accepted = json!({"target": "shop", "omission": "several accounts in customer", "reason": "NoPersonalData"});
    for fixture in SqlFixture::both(schema).await {
        for (settings, expected) in [
            (lookup_at("another"), "-xx--"),
            (lookup_at("shop"), "-----"),
            (json!({"acceptedOmissions": [accepted]}), "-----"),
        ] {
            let marks = mark_ambiguous(&fixture, rules, settings, requests.clone());
            assert_eq!(marks.await, expected);
        }
        let by_card = "{table: customer, where: {card: cardId}}";
        let cards = json!([{"cardId": "10"}, {"cardId": "30"}]);
        assert_eq!(
            mark_ambiguous(&fixture, by_card, json!({}), cards).await,
            "x-"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_address_may_select_accounts_of_several_tenants() {
    let fixture = SqlFixture::postgresql(
        "CREATE SCHEMA tenant_a; CREATE SCHEMA tenant_b; \
         CREATE TABLE tenant_a.customer (id int PRIMARY KEY, email text); \
         CREATE TABLE tenant_b.customer (id int PRIMARY KEY, email text); \
         INSERT INTO tenant_a.customer VALUES (1, 'ana@mail.example'), (3, 'family@mail.example'), (4, 'family@mail.example'); \
         INSERT INTO tenant_b.customer VALUES (1, 'ben@mail.example'), (2, 'ana@mail.example'); \
         GRANT USAGE ON SCHEMA tenant_a, tenant_b TO PUBLIC; \
         GRANT SELECT, DELETE ON ALL TABLES IN SCHEMA tenant_a, tenant_b TO PUBLIC",
    )
    .await;
    for (condition, requests) in [
        (
            "id: customerId",
            json!([{"customerId": "1"}, {"customerId": "2"}]),
        ),
        (
            "email: email",
            json!([{"email": "family@mail.example"}, {"email": "ana@mail.example"}]),
        ),
    ] {
        let rule = format!("{{table: tenant_*.customer, where: {{{condition}}}}}");
        assert_eq!(
            mark_ambiguous(&fixture, &rule, json!({}), requests).await,
            "x-"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_with_another_persons_id_is_noticed_whatever_the_table_is_called() {
    let rows = "(1, 'ana@mail.example'), (2, 'ben@mail.example')";
    let schema = format!(
        "CREATE TABLE kunde (knr int PRIMARY KEY, mail varchar(40)); INSERT INTO kunde VALUES {rows}; \
         CREATE TABLE abzug (knr int, mail varchar(40)); INSERT INTO abzug VALUES {rows}, {rows}, \
           (2, 'Ben@mail.example'), (3, NULL), (NULL, 'guest@mail.example'), (4, 'old@mail.example'); \
         CREATE TABLE brief (knr int, mail varchar(40)); INSERT INTO brief VALUES \
           (1, 'ben@mail.example'), (1, 'cy@mail.example'), (3, 'ana@mail.example'), (4, 'ana@mail.example'); \
         CREATE TABLE korb (id int PRIMARY KEY); CREATE TABLE verteiler (mail varchar(40) PRIMARY KEY)"
    );
    let by_id = |table: &str| format!("{{table: {table}, where: {{knr: customerId}}}}");
    let by_email = |table: &str| format!("{{table: {table}, where: {{mail: email}}}}");
    let requests = json!([
        {"email": "Ana@mail.example", "customerId": "1"},
        {"email": "ana@mail.example", "customerId": "2"},
        {"email": "guest@mail.example", "customerId": "3"},
        {"email": "new@mail.example", "customerId": "4"},
    ]);
    let lookup_at = |target| json!({"derivedLookup": {"target": target, "addresses": ["email"]}});
    let accepted = json!({"target": "shop", "omission": "several accounts in abzug", "reason": "NoPersonalData"});
    for fixture in SqlFixture::both(&schema).await {
        if !matches!(fixture, SqlFixture::PostgreSql(_)) {
            // MySQL's connector erases only from tables with a primary key.
            for table in ["abzug", "brief"] {
                let sql = format!("ALTER TABLE {table} ADD n int AUTO_INCREMENT PRIMARY KEY");
                fixture.execute(&sql).await;
            }
        }
        for (table, settings, expected) in [
            ("kunde", lookup_at("another"), "-x--"),
            ("abzug", lookup_at("shop"), "-x--"),
            ("abzug", json!({"acceptedOmissions": [accepted]}), "----"),
            ("brief", lookup_at("shop"), "----"),
        ] {
            let rules = format!("{}, {}", by_id(table), by_email(table));
            let marks = mark_ambiguous(&fixture, &rules, settings, requests.clone());
            assert_eq!(marks.await, expected, "{table}");
        }
        for table in ["kunde", "verteiler"] {
            let cart = "{table: korb, where: {id: customerId}}";
            let rules = format!("erase: [{cart}, {}, {}]", by_id("kunde"), by_email(table));
            let (target, _) = fixture.target(&rules);
            let derived = DerivedLookup::for_targets(std::slice::from_ref(&target)).unwrap();
            let schema = fixture.connector(&target).read_schema().await.unwrap();
            let lookups = derive_lookups(&schema, target.table_rules(), &derived).unwrap();
            let lookups = lookups
                .iter()
                .map(|l| json!([l.table, l.columns, l.yields]));
            let expected = json!([["kunde", {"mail": "email"}, {"customerId": "knr"}]]);
            assert_eq!(lookups.collect::<Value>(), expected, "{rules}");
        }
    }
}
