//! Tests drafted rules by running them as a worker does, and tests the drift check.

use std::path::Path;

use domicile::api::RightsWorkflow;
use domicile::api::rights_targets::TableErasure;

use domicile::erasure::discovery::{self, Draft, DraftOptions, Topic, WorkflowSettings};
use domicile::erasure::{Connector as _, ConnectorLimits, PostgreSqlConnector, Subject};
use domicile::requests::model::Severity;
use kube::CustomResourceExt as _;
use kube_cel::{Validator, compile_schema};

use super::postgres::{PostgresFixture, WORKER_ROLE, postgres_with_schema, target};
use super::sql_fixture::to_settings;
use super::suite::{TargetFixture, assert_absent, erase_ok, identifiers};

fn build_connector(fixture: &PostgresFixture, rules: &[TableErasure]) -> PostgreSqlConnector {
    let store = fixture.database(&[&fixture.server.address]);
    let target = target("app", Some(store.clone()), rules.to_vec());
    let (tls, credentials) = (fixture.tls_dir.path(), Path::new("/nonexistent"));
    PostgreSqlConnector::new(
        &target,
        Some(&store),
        rules,
        tls,
        credentials,
        WORKER_ROLE,
        ConnectorLimits::default(),
    )
}

async fn draft(fixture: &PostgresFixture, subject: &str) -> Result<Draft, discovery::DraftError> {
    let options = DraftOptions {
        subject: Some(subject),

        ..DraftOptions::default()
    };
    discovery::draft(&build_connector(fixture, &[]), options).await
}

fn list_tables(draft: &Draft, active: bool) -> String {
    let entries = draft
        .erase
        .iter()
        .filter(|entry| draft.is_active(entry.topic) == active);
    let mut tables: Vec<&str> = entries.map(|entry| entry.item.table.as_str()).collect();
    tables.sort_unstable();
    tables.dedup();
    tables.join(" ")
}

fn parse_rules(yaml: &str) -> Vec<TableErasure> {
    serde_json::from_value(to_settings(yaml)["erase"].take()).unwrap()
}

/// Returns the active and guessed rules, after checking that the YAML holds exactly those.
fn uncomment_all(draft: &Draft) -> Vec<TableErasure> {
    let yaml = draft.to_yaml(&WorkflowSettings::default());
    assert_eq!(parse_rules(&yaml), draft.rules(), "{yaml}");
    let rules = Vec::from_iter(draft.erase.iter().map(|entry| entry.item.clone()));
    assert_eq!(
        parse_rules(&yaml.replace("  # - {table:", "  - {table:")),
        rules,
        "{yaml}"
    );
    rules
}

/// Runs the drafted lookup for Eva's address, and asserts that it finds only user 1.
async fn assert_resolves_eva(fixture: &PostgresFixture, draft: &Draft, active: bool) {
    let yaml = draft.to_yaml(&WorkflowSettings::default());
    let parse = |yaml: &str| serde_yaml::from_str::<RightsWorkflow>(yaml).unwrap().spec;
    assert_eq!(parse(&yaml).resolve.is_some(), active, "{yaml}");
    assert_eq!(yaml.contains("DECIDE: With this lookup"), !active, "{yaml}");
    let spec = parse(&yaml.replace("# resolve:", "resolve:"));
    assert_eq!(spec.identifiers, ["userId", "email"]);
    let lookup = spec.resolve.unwrap();
    assert_eq!(lookup.target, spec.targets[0].name);
    let eva = identifiers(&[("email", "eva@x")]);
    let subjects = [Subject { identifiers: &eva }];
    let connector = build_connector(fixture, &draft.rules());
    let mut found = connector.resolve(&lookup, &subjects).await.unwrap();
    assert_eq!(found.remove(0).unwrap(), [identifiers(&[("userId", "1")])]);
}

/// Runs the active rules, and asserts that they remove `Eva` and change no row without that name.
async fn assert_erases_only_eva(
    fixture: &PostgresFixture,
    draft: &Draft,
    subject: &[(&str, &str)],
) {
    let connector = build_connector(fixture, &draft.rules());
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity != Severity::Blocking),
        "{findings:#?}"
    );
    let before = fixture.dump_contents().await;
    let subjects = [identifiers(subject)];
    let evidence = erase_ok(&connector, &subjects).await;
    assert_absent(&connector, &subjects, &evidence).await;
    let after = fixture.dump_contents().await;
    assert!(
        before.difference(&after).all(|row| row.contains("Eva")),
        "{after:#?}"
    );
    assert!(after.iter().all(|row| !row.contains("Eva")), "{after:#?}");
}

#[tokio::test]
async fn active_rules_change_no_row_of_another_subject() {
    let fixture = postgres_with_schema(
        "CREATE TABLE addresses (id int PRIMARY KEY, street text);
         CREATE DOMAIN short AS varchar(4) NOT NULL;
         CREATE TABLE users (id int PRIMARY KEY, email text NOT NULL UNIQUE, name short, password text NOT NULL,
           phone text NOT NULL CHECK (phone ~ '^[0-9]+$'), username text UNIQUE, address_id int REFERENCES addresses,
           manager_id int REFERENCES users ON DELETE CASCADE);
         CREATE TABLE mentions (target text REFERENCES users (username) ON UPDATE CASCADE);
         CREATE TABLE carts (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users, label text);
         CREATE TABLE cart_items (cart_id int NOT NULL REFERENCES carts, label text);
         CREATE TABLE posts (id int PRIMARY KEY, author_id int NOT NULL REFERENCES users);
         CREATE TABLE comments (post_id int REFERENCES posts ON DELETE CASCADE, user_id int NOT NULL REFERENCES users, body text);
         CREATE TABLE polls (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users, ip text);
         CREATE TABLE answers (poll_id int REFERENCES polls ON DELETE CASCADE, guest_email text);
         CREATE TABLE tickets (assignee_id int REFERENCES users ON DELETE SET NULL);
         CREATE TABLE friendships (user_id int NOT NULL REFERENCES users, friend_id int NOT NULL REFERENCES users);
         CREATE TABLE teams (id int PRIMARY KEY, owner_id int NOT NULL REFERENCES users);
         CREATE TABLE customers (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users);
         CREATE TABLE sales (user_id int NOT NULL REFERENCES users, customer_id int REFERENCES customers);
         CREATE TABLE invoices (user_id int NOT NULL REFERENCES users);
         CREATE TABLE files (owner_id int NOT NULL, scope text) PARTITION BY LIST (scope);
         CREATE TABLE user_files PARTITION OF files (FOREIGN KEY (owner_id) REFERENCES users) FOR VALUES IN ('user');
         CREATE TABLE team_files PARTITION OF files DEFAULT;
         CREATE TABLE trips (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users) PARTITION BY RANGE (id);
         CREATE TABLE old_trips PARTITION OF trips DEFAULT;
         CREATE TABLE seats (trip_id int REFERENCES old_trips ON DELETE CASCADE, user_id int NOT NULL REFERENCES users);
         CREATE TABLE likes (user_id int NOT NULL REFERENCES users);
         CREATE FUNCTION purge() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM tickets; RETURN OLD; END';
         CREATE TRIGGER purge AFTER DELETE ON likes FOR EACH ROW EXECUTE FUNCTION purge();
         INSERT INTO addresses VALUES (1, 'shared');
         INSERT INTO users VALUES (1, 'Eva@x', 'Eva', 'Eva', '1', 'e', 1, NULL), (2, 'Bob@x', 'Bob', 'Bob', '2', 'b', 1, 1);
         INSERT INTO mentions VALUES ('e');
         INSERT INTO carts VALUES (2, 1, 'Eva'), (1, 2, 'Bob'); INSERT INTO cart_items VALUES (2, 'Eva'), (1, 'Bob');
         INSERT INTO posts VALUES (1, 1), (2, 2); INSERT INTO comments VALUES (1, 2, 'Bob'), (2, 1, 'Eva');
         INSERT INTO polls VALUES (1, 1, 'Eva'); INSERT INTO answers VALUES (1, 'Bob@x');
         INSERT INTO tickets VALUES (1); INSERT INTO friendships VALUES (2, 1); INSERT INTO files VALUES (1, 'team');
         INSERT INTO trips VALUES (1, 1); INSERT INTO seats VALUES (1, 2); INSERT INTO likes VALUES (1)",
    )
    .await;
    let draft = draft(&fixture, "users").await.unwrap();
    assert_eq!(
        list_tables(&draft, true),
        "cart_items carts comments polls seats users"
    );
    assert_eq!(
        list_tables(&draft, false),
        "addresses friendships mentions sales tickets users"
    );
    assert_eq!(draft.rules()[0].clear_with["password"], "{random}");
    let yaml = draft.to_yaml(&WorkflowSettings::default());
    for entry in [
        "users, columns: [phone, username]",
        "answers",
        "files",
        "posts",
    ] {
        assert!(
            yaml.contains(&format!("{{table: {entry}, subjectData: Possible}}")),
            "{entry}: {yaml}"
        );
    }
    uncomment_all(&draft);
    assert_resolves_eva(&fixture, &draft, true).await;
    assert_erases_only_eva(&fixture, &draft, &[("userId", "1")]).await;

    let crd = serde_json::to_value(RightsWorkflow::crd()).unwrap();
    let schema = compile_schema(&crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
    for store in [None, Some("shop".to_owned())] {
        let yaml = draft.to_yaml(&WorkflowSettings {
            store,
            ..WorkflowSettings::default()
        });
        let workflow: RightsWorkflow = serde_yaml::from_str(&yaml).unwrap();
        Validator::new()
            .validate_compiled(&schema, &serde_json::to_value(workflow).unwrap(), None)
            .unwrap();
    }
}

#[tokio::test]
async fn guesses_from_names_run_when_uncommented() {
    let fixture = postgres_with_schema(
        r#"CREATE TABLE app_users (id serial PRIMARY KEY, manager_email text UNIQUE, mail text);
         CREATE TABLE app_orders (id serial PRIMARY KEY, "userId" int NOT NULL, label text);
         CREATE TABLE app_parcels (order_id int, street text);
         CREATE TABLE devices (userid text, label text);
         CREATE TABLE tasks (assigned_to_id int);
         CREATE TABLE versions (item_id int, item_type text, label text);
         CREATE TABLE newsletter (email text);
         CREATE TABLE products (id int PRIMARY KEY, name text, description text, max_per_user int, sort_by text, email_template text);
         INSERT INTO app_users VALUES (1, NULL, 'Eva@x'); INSERT INTO app_orders VALUES (2, 1, 'Eva'), (1, 2, 'Bob');
         INSERT INTO app_parcels VALUES (2, 'Eva'), (1, 'Bob'); INSERT INTO devices VALUES ('1', 'Eva'), ('2', 'Bob');
         INSERT INTO versions VALUES (1, 'User', 'Eva'), (1, 'Product', 'Pen'); INSERT INTO newsletter VALUES ('Eva@x')"#,
    )
    .await;
    let error = draft(&fixture, "user").await.unwrap_err().to_string();
    assert!(
        error.ends_with("Likely tables: app_users, newsletter"),
        "{error}"
    );
    let error = draft(&fixture, "newsletter").await.unwrap_err().to_string();
    assert!(error.contains("has no primary key"), "{error}");
    let mut draft = draft(&fixture, "app_users").await.unwrap();
    assert_eq!(list_tables(&draft, true), "app_users");
    assert_eq!(
        list_tables(&draft, false),
        "app_orders app_parcels devices newsletter tasks versions"
    );
    assert_resolves_eva(&fixture, &draft, false).await;
    assert!(
        uncomment_all(&draft)
            .iter()
            .any(|rule| rule.clear_columns == ["assigned_to_id"])
    );
    for entry in &mut draft.erase {
        entry.topic = Topic::OwnRows;
    }
    assert_erases_only_eva(&fixture, &draft, &[("userId", "1"), ("email", "eva@x")]).await;
}

#[tokio::test]
async fn draft_keeps_names_as_text_in_a_rules_file() {
    let fixture = postgres_with_schema(
        "CREATE TABLE \"no\" (id int PRIMARY KEY, \"name: #1\" text);
         CREATE TABLE \"a.\"\"b}\\\u{2028}\" (no_id int NOT NULL REFERENCES \"no\");
         CREATE TABLE \"b\nkind: Pod\u{1b}\" (no_id int NOT NULL REFERENCES \"no\");
         DO 'BEGIN FOR n IN 1..64 LOOP EXECUTE format(''CREATE TABLE t%s (no_id int NOT NULL REFERENCES no)'', n); END LOOP; END';
         INSERT INTO \"no\" VALUES (1, 'Eva')",
    )
    .await;
    let draft = draft(&fixture, "no").await.unwrap();
    assert_eq!((draft.rules().len(), draft.decisions()), (66, 0));
    assert_eq!(uncomment_all(&draft).len(), 66);
    assert!(
        !draft
            .to_yaml(&WorkflowSettings::default())
            .contains(['\u{1b}', '\u{2028}'])
    );
    assert_erases_only_eva(&fixture, &draft, &[("noId", "1")]).await;
}

#[tokio::test]
async fn draft_does_not_confuse_ids_of_different_tenants() {
    let fixture = postgres_with_schema(
        "CREATE TABLE members (tenant_id int, id int, name text, PRIMARY KEY (tenant_id, id));
         CREATE TABLE badges (tenant_id int, member_id int NOT NULL, label text, FOREIGN KEY (tenant_id, member_id) REFERENCES members);
         INSERT INTO members VALUES (1, 1, 'Eva'), (2, 1, 'Bob'); INSERT INTO badges VALUES (1, 1, 'Eva'), (2, 1, 'Bob')",
    )
    .await;
    let by_column = draft(&fixture, "members").await.unwrap();
    assert!(
        by_column
            .rules()
            .iter()
            .all(|rule| rule.clear_columns.is_empty())
    );
    assert_erases_only_eva(
        &fixture,
        &by_column,
        &[("tenantId", "1"), ("memberId", "1")],
    )
    .await;

    for (schema, name) in [("t_a", "Bob"), ("t_b", "Eva")] {
        let sql = format!(
            "CREATE SCHEMA {schema}; SET search_path = {schema};
             CREATE TABLE users (id serial PRIMARY KEY, email text UNIQUE);
             CREATE TABLE notes (user_id int NOT NULL REFERENCES users, body text);
             CREATE TABLE visits (user_id int, ip inet);
             INSERT INTO users VALUES (1, '{name}@x'); INSERT INTO notes VALUES (1, '{name}');
             GRANT USAGE ON SCHEMA {schema} TO PUBLIC; GRANT ALL ON users, notes TO PUBLIC"
        );
        fixture.server.execute(&sql).await;
    }
    let single = draft(&fixture, "t_a.users").await.unwrap();
    assert!(
        uncomment_all(&single)
            .iter()
            .all(|rule| rule.table != "t_b.visits")
    );
    let by_schema = draft(&fixture, "t_*.users").await.unwrap();
    assert_eq!(list_tables(&by_schema, true), "t_*.notes t_*.users");
    let yaml = by_schema.to_yaml(&WorkflowSettings::default());
    assert!(!yaml.contains("resolve:"), "{yaml}");

    assert_erases_only_eva(&fixture, &by_schema, &[("email", "Eva@x")]).await;
    fixture
        .server
        .execute("ALTER TABLE t_b.visits ADD FOREIGN KEY (user_id) REFERENCES t_b.users")
        .await;
    let error = draft(&fixture, "t_*.users").await.unwrap_err().to_string();
    assert!(error.contains("schemas t_a and t_b differ"), "{error}");
}
