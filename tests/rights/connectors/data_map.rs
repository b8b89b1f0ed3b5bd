//! Tests the omissions of SQL targets and their data maps.

use domicile::connectors::target_check::{TargetChecker, TargetContext};
use serde_json::json;

use super::sql_fixture::{SqlFixture, summarize};
use super::suite::{assert_absent, erase_ok, export_ok, identifiers};

const SHOP: &str = "CREATE TABLE lookup_plan (id int PRIMARY KEY, label text);
    CREATE TABLE users (id int PRIMARY KEY, email varchar(99), linkedin text, latitude float, logins int, plan_id int REFERENCES lookup_plan (id));
    CREATE TABLE cart (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users (id), label text);
    CREATE TABLE cart_item (id int PRIMARY KEY, cart_id int REFERENCES cart (id) ON DELETE CASCADE, label text);
    CREATE TABLE review (id int PRIMARY KEY, user_id int REFERENCES users (id), body text, written date);
    CREATE TABLE invoice (id int PRIMARY KEY, user_id int REFERENCES users (id), street text);
    CREATE TABLE versions (id int PRIMARY KEY, item_id int, item_type varchar(9));
    CREATE TABLE zz9 (a text)";
const SHOP_RULES: &str = "erase:
- {table: users, where: {id: userId}, clearColumns: [email]}
- {table: users, where: {id: userId}, clearColumns: [latitude]}
- {table: cart, follow: {user_id: users}}
- {table: review, follow: {user_id: users}, clearColumns: [user_id, body]}
- {table: versions, follow: {item_id: users}, only: {item_type: User}}
retain: [{table: invoice, where: {user_id: userId}, basis: tax law}]
";
const SHOP_MAP: &str = "dataMap:
- {table: 'lookup_*', subjectData: None}
- {table: users, columns: [plan_id, added_later], subjectData: None}
- {table: users, columns: [linkedin], subjectData: Retained, because: fraud}
- {table: review, columns: [written], subjectData: None}
- {table: review, subjectData: None}
- {table: versions, subjectData: None}
- {table: zz9, subjectData: Possible}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_the_map_does_not_declare_is_an_omission() {
    for fixture in SqlFixture::both(SHOP).await {
        // Only the review loses its link to the data subject.
        assert_eq!(
            fixture.findings(&format!("{SHOP_RULES}dataMap: []")).await,
            "lookup_plan review.written! users.linkedin users.plan_id versions zz9"
        );
        let rules = format!("{SHOP_RULES}{SHOP_MAP}");
        assert_eq!(
            fixture.findings(&rules).await,
            "lookup_*=NobodyInIt users.linkedin=KeptKnowingly zz9=PossibleData"
        );

        // An entry for a whole table hides neither a new column in kept rows nor a new foreign key.
        let migration = "ALTER TABLE users ADD added_later text; ALTER TABLE cart ADD note text; ALTER TABLE review ADD title text;
            CREATE TABLE lookup_tag (id int PRIMARY KEY, cart_id int REFERENCES cart (id) ON DELETE SET NULL);
            CREATE TABLE cart_log (cart_id int); CREATE TABLE visit (user_id int)";
        fixture.execute(migration).await;
        assert_eq!(
            fixture.findings(&rules).await,
            "cart_log! lookup_*=NobodyInIt lookup_tag.cart_id! review.title! users.linkedin=KeptKnowingly visit zz9=PossibleData"
        );

        // The map cannot accept a rule that erases too much.
        let unfiltered = rules.replace(", only: {item_type: User}", "")
            + "\n- {table: versions, columns: [item_id], subjectData: Possible}";
        assert!(
            fixture
                .findings(&unfiltered)
                .await
                .contains(" versions.item_id! ")
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn target_without_a_map_has_an_empty_map() {
    let schema = "CREATE TABLE customer (id int PRIMARY KEY, name text); CREATE TABLE newsletter (email varchar(99) PRIMARY KEY);
        CREATE TABLE ticket (id int PRIMARY KEY, requester_email text, body text); CREATE TABLE audit_log (id int PRIMARY KEY, payload json)";
    let rules = "erase: [{table: customer, where: {id: customerId}}, {table: newsletter, where: {email: email}}]";
    for fixture in SqlFixture::both(schema).await {
        assert_eq!(fixture.findings(rules).await, "audit_log ticket");
        let context = TargetContext {
            target: &fixture.target(rules).0,
            resolution: None,
            all_targets: &[],
        };
        let findings = fixture.check(context).await;
        let audit_log = findings.iter().find(|f| f.name() == "audit_log").unwrap();
        assert!(audit_log.detail.contains("discover STORE --update FILE"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_key_between_the_tables_of_two_workflows_blocks_erasures() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY); CREATE TABLE staff (id int PRIMARY KEY); CREATE TABLE vendor (id int PRIMARY KEY);
        CREATE TABLE ticket (id int PRIMARY KEY, user_id int REFERENCES users (id) ON DELETE CASCADE,
            staff_id int REFERENCES staff (id) ON DELETE SET NULL)";
    for fixture in SqlFixture::both(schema).await {
        for (own, prefix, other, is_blocked) in [
            ("users", "", "ticket", true),
            ("ticket", "", "users", true),
            ("ticket", "*.", "users", true),
            ("ticket", "elsewhere.", "users", false),
            ("users", "", "staff", true),
            ("users", "", "vendor", false),
        ] {
            let (target, _) =
                fixture.target(&format!("erase: [{{table: {own}, where: {{id: userId}}}}]"));
            let context = TargetContext {
                target: &target,
                resolution: None,
                all_targets: &[],
            };
            let mut checker = TargetChecker::default();
            let digest = domicile::requests::workflow_file::table_digest(other);
            checker.neighbor_tables.insert(format!("{prefix}{digest}"));
            let connector = fixture.connector(&target);
            let findings = checker.check(&*connector, context, None).await.unwrap();
            let finding = findings
                .iter()
                .find(|f| f.name() == "cascade between workflows");
            assert_eq!(finding.is_some(), is_blocked, "{own} {other}");
            assert!(finding.is_none_or(|f| f.blocks_erasure && !f.matches_acceptance(f.name())));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cascade_is_no_omission_but_both_workflows_read_the_same_server_id() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY); CREATE TABLE ticket (id int PRIMARY KEY, user_id int)";
    let key =
        "ALTER TABLE ticket ADD FOREIGN KEY (user_id) REFERENCES users (id) ON DELETE CASCADE";
    let rules = |table: &str| format!("erase: [{{table: {table}, where: {{id: userId}}}}]");
    for fixture in SqlFixture::both(schema).await {
        fixture.execute(key).await;
        assert_eq!(fixture.findings(&rules("users")).await, "");
        let mut ids = Vec::new();
        for table in ["users", "ticket"] {
            let (target, _) = fixture.target(&rules(table));
            let context = TargetContext {
                target: &target,
                resolution: None,
                all_targets: &[],
            };
            let (connector, mut checker) = (fixture.connector(&target), TargetChecker::default());
            let version = connector.read_version().await.unwrap();
            let check = checker.check(&*connector, context, version.as_ref());
            check.await.unwrap();
            ids.push(checker.server_id.unwrap());
        }
        assert_eq!(ids[0], ids[1]);
        assert!(!fixture.url().contains(&ids[0]), "{ids:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_the_table_that_a_mysql_trigger_fills() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, nick text); CREATE TABLE `Old Rows` (what text);
        CREATE TRIGGER keep AFTER DELETE ON users FOR EACH ROW INSERT IGNORE INTO `Old Rows` VALUES (OLD.nick)";
    let (fixture, rules) = (
        SqlFixture::mariadb(schema).await,
        "erase: [{table: users, where: {id: userId}}]",
    );
    let context = TargetContext {
        target: &fixture.target(rules).0,
        resolution: None,
        all_targets: &[],
    };
    let is_blind = async || {
        fixture
            .check(context)
            .await
            .iter()
            .any(|finding| finding.detail.contains("cannot see triggers"))
    };
    let is_mariadb = fixture
        .query_value("SELECT VERSION()")
        .await
        .contains("MariaDB");
    assert_eq!(is_blind().await, !is_mariadb);
    if is_mariadb {
        assert_eq!(
            fixture.findings(rules).await,
            "Old Rows tables filled by trigger keep of users"
        );
    }
    fixture.execute("GRANT TRIGGER ON shop.* TO worker").await;
    assert_eq!(fixture.findings(rules).await, "Old Rows");
    let findings = fixture.check(context).await;
    let is_filled = |detail: &str| detail.contains("trigger keep on users writes to Old Rows");
    assert!(findings.iter().any(|finding| is_filled(&finding.detail)));
    assert!(!is_blind().await);
}

#[tokio::test]
async fn tables_of_an_import_need_no_declaration() {
    let fixture = SqlFixture::postgresql("CREATE TABLE users (id int PRIMARY KEY)").await;
    let import = include_str!("../../../src/instance/import/source.sql");
    fixture.execute(import).await;
    let rules = "erase: [{table: users, where: {id: userId}}]";
    assert_eq!(fixture.findings(rules).await, "");
}

#[tokio::test]
async fn postgres_key_that_is_not_enforced_cascades_to_nothing() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY); CREATE TABLE note (owner int CONSTRAINT k REFERENCES users ON DELETE CASCADE)";
    let (fixture, rules) = (
        SqlFixture::postgresql(schema).await,
        "erase: [{table: users, where: {id: userId}}]",
    );
    assert_eq!(fixture.findings(rules).await, "");
    let has_not_enforced = fixture
        .query_value("SELECT current_setting('server_version_num')::int >= 180000")
        .await
        == "t";
    let sql = if has_not_enforced {
        "ALTER TABLE note ALTER CONSTRAINT k NOT ENFORCED"
    } else {
        "ALTER TABLE users DISABLE TRIGGER ALL"
    };
    fixture.execute(sql).await;
    assert_eq!(fixture.findings(rules).await, "note! note.owner");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_finding_for_a_table_still_blocks_erasures() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, nick text); CREATE TABLE zone (id int PRIMARY KEY, user_id int REFERENCES users (id));
        CREATE TABLE note (a int REFERENCES users (id), b int REFERENCES zone (id) ON DELETE SET NULL)";
    let rules = "erase: [{table: users, where: {id: userId}, clearColumns: [nick]}, {table: zone, follow: {user_id: users}}]";
    for fixture in SqlFixture::both(schema).await {
        assert_eq!(fixture.findings(rules).await, "note! note.a note.b!");
    }
}

#[tokio::test]
async fn targets_on_one_store_do_not_report_each_others_tables() {
    let fixture = SqlFixture::postgresql("CREATE TABLE users (email text); CREATE TABLE leads (email text); CREATE TABLE rest (email text)").await;
    let mut targets = ["users", "leads"].map(|table| {
        let rules = format!("erase: [{{table: {table}, where: {{email: email}}}}]");
        fixture.target(&rules).0
    });
    targets[1].name = "marketing".into();
    let context = TargetContext {
        target: &targets[0],
        resolution: None,
        all_targets: &targets,
    };
    assert_eq!(summarize(&fixture.check(context).await), "rest");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: creates 1,000 tables"]
async fn large_schemas_are_checked_exported_and_erased() {
    for fixture in SqlFixture::both(
        "CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1), (2)",
    )
    .await
    {
        if let SqlFixture::PostgreSql(_) = fixture {
            fixture
                .execute("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC")
                .await;
        }
        let (mut rules, mut statements) = (
            vec![json!({"table": "users", "where": {"id": "userId"}})],
            Vec::new(),
        );
        for n in 0..1023 {
            let (table, parent) = (
                format!("t{n}"),
                if n % 2 == 0 {
                    "users".into()
                } else {
                    format!("t{}", n - 1)
                },
            );
            statements.push(format!(
                "CREATE TABLE {table} (id int PRIMARY KEY, parent int REFERENCES {parent} (id), editor int REFERENCES users (id), note text);
                 INSERT INTO {table} VALUES (1, 1, 2, 'a'), (2, 2, 1, 'b')"
            ));
            rules.push(json!({"table": table, "follow": {"parent": parent}}));
            rules.push(
                json!({"table": table, "follow": {"editor": "users"}, "clearColumns": ["editor"]}),
            );
        }
        for chunk in statements.chunks(50) {
            fixture.execute(&chunk.join(";")).await;
        }
        let rules = json!({"erase": rules, "dataMap": []}).to_string();
        assert_eq!(fixture.findings(&rules).await, "");
        let (connector, subjects) = (
            fixture.connector(&fixture.target(&rules).0),
            [identifiers(&[("userId", "1")])],
        );
        assert!(export_ok(&*connector, &subjects[0]).await.1.len() >= 1024);
        let evidence = erase_ok(&*connector, &subjects).await;
        assert_absent(&*connector, &subjects, &evidence).await;
        assert_eq!(
            fixture
                .query_value("SELECT concat(count(*), min(note), count(editor)) FROM t1021")
                .await,
            "1b0"
        );
    }
}

#[tokio::test]
async fn none_for_a_table_hides_no_personal_column_or_link_that_a_migration_adds() {
    let fixture = SqlFixture::postgresql(&format!("{SHOP}; ALTER TABLE versions ADD phone text, ADD cart_id int, ADD size int; ALTER TABLE users ADD nhs bigint UNIQUE")).await;
    assert_eq!(
        fixture.findings(&format!("{SHOP_RULES}{SHOP_MAP}")).await,
        "lookup_*=NobodyInIt users.linkedin=KeptKnowingly users.nhs versions.cart_id! versions.phone zz9=PossibleData"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_waits_while_an_unmapped_table_may_hold_user_names() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, handle varchar(9) UNIQUE); CREATE TABLE edit (who varchar(9));
        CREATE TABLE visit (user_id int, path text); CREATE TABLE country (name text)";
    let scoped = schema.replace(" UNIQUE", ", site int, UNIQUE (site, handle)");
    for fixture in SqlFixture::both(schema)
        .await
        .into_iter()
        .chain([SqlFixture::postgresql(&scoped).await])
    {
        assert_eq!(
            fixture
                .findings("{erase: [{table: users, where: {id: userId}}], dataMap: []}")
                .await,
            "country edit! visit"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_rule_clears_a_row_whose_link_the_first_one_clears() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1);
        CREATE TABLE orders (id int PRIMARY KEY, user_id int REFERENCES users (id), name text, street text); INSERT INTO orders VALUES (1, 1, 'a', 'b')";
    let rules = "{dataMap: [], erase: [{table: users, where: {id: userId}}, {table: orders, where: {user_id: userId}, clearColumns: [user_id, name]},
        {table: orders, where: {user_id: userId}, clearColumns: [street]}]}";
    for fixture in SqlFixture::both(schema).await {
        assert_eq!(fixture.findings(rules).await, "");
        erase_ok(
            &*fixture.connector(&fixture.target(rules).0),
            &[identifiers(&[("userId", "1")])],
        )
        .await;
        assert_eq!(
            fixture
                .query_value("SELECT concat_ws(' ', id, user_id, name, street) FROM orders")
                .await,
            "1"
        );
    }
}
