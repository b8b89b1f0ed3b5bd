//! Tests `parentKey`, `keyScope`, `keyPattern` and `jsonPath` on PostgreSQL and MariaDB.

use super::sql_fixture::SqlFixture;
use super::suite::{assert_absent, erase, erase_ok, identifiers};

/// Erases user 1, and asserts that each table keeps exactly its rows with an ID of 100 or more, of which it has one.
async fn assert_erases(app: &SqlFixture, rules: &str, tables: &[&str]) {
    let connector = app.connector(
        &app.target(&format!(
            "erase: [{{table: users, where: {{id: userId}}}}, {rules}]"
        ))
        .0,
    );
    let subjects = [identifiers(&[
        ("userId", "1"),
        ("email", "eVa@example.com"),
    ])];
    assert_absent(
        &*connector,
        &subjects,
        &erase_ok(&*connector, &subjects).await,
    )
    .await;
    for table in tables {
        assert_eq!(
            app.query_value(&format!("SELECT sum(id) FROM {table}"))
                .await,
            "100",
            "{table}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_fields_lead_to_rows_whose_account_is_gone() {
    let schema = r#"CREATE TABLE users (id int PRIMARY KEY); CREATE TABLE event (id int PRIMARY KEY, payload json);
        INSERT INTO event VALUES (1, '{"user": 1}'), (2, '{"to": "Eva@Example.com"}'), (100, '{"user": "1x", "re": {"to": "eva@example.com"}}')"#;
    let rules = "{table: event, follow: {payload: users}, jsonPath: user},
        {table: event, where: {payload: email}, jsonPath: to, compare: [{column: payload, like: AnyCase}]}";
    let apps = SqlFixture::both(schema).await;
    apps[0].execute(r#"INSERT INTO event VALUES (3, '{"text": "\u0000 \ud83d \ude00 \ud83d\ude00 \\u0000", "user": 1}')"#).await;
    for app in &apps {
        assert_erases(app, rules, &["event"]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parent_key_spares_empty_references_and_rows_with_another_owner() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name varchar(9) UNIQUE, home int, shop int); CREATE TABLE edit (id int PRIMARY KEY, who varchar(9));
        CREATE TABLE address (id int PRIMARY KEY, owner int);
        INSERT INTO users VALUES (1, '', 1, 100); INSERT INTO edit VALUES (100, ''); INSERT INTO address VALUES (1, NULL), (2, 1), (100, 2)";
    let rules = "{table: edit, follow: {who: users}, parentKey: name}, {table: address, follow: {owner: users}},
        {table: address, referencedBy: {home: users}, parentKey: id}, {table: address, referencedBy: {shop: users}, parentKey: id}";
    for app in SqlFixture::both(schema).await {
        assert_erases(&app, rules, &["edit", "address"]).await;
        let findings = app
            .findings(
                "erase: [{table: users, where: {id: userId}}, {table: edit, follow: {who: users}}]",
            )
            .await;
        assert!(
            findings.contains("edit.who is of type varchar"),
            "{findings}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parent_key_is_refused_if_the_child_ignores_case() {
    let app = SqlFixture::postgresql("CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE users (id int PRIMARY KEY, name text UNIQUE); CREATE TABLE edit (who text COLLATE any_case)").await;
    let findings = app.findings("erase: [{table: users, where: {id: userId}}, {table: edit, follow: {who: users}, parentKey: name}]").await;
    assert!(
        findings.contains("edit.who has another collation"),
        "{findings}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_pattern_matches_the_whole_key_and_its_surroundings_exactly() {
    let schema = r#"CREATE TABLE users (id int PRIMARY KEY, name varchar(9) UNIQUE); INSERT INTO users VALUES (1, 'ann');
        CREATE TABLE roster (id int PRIMARY KEY, jid varchar(40)); CREATE TABLE job (id int PRIMARY KEY, args json);
        CREATE TABLE cache (name varchar(20) PRIMARY KEY, id int);
        INSERT INTO roster VALUES (1, 'ann@a.de'), (2, 'ann@a.de/phone/2'), (10, 'joann@a.de'), (11, 'ann@a.de.org'), (12, 'ann@axde'),
          (13, 'bob@a.de/ann@a.de'), (14, 'Ann@a.de'), (15, 'ann'), (25, NULL);
        INSERT INTO job VALUES (1, '{"by": "gid://shop/User/1"}'), (40, '{"by": "gid://shop/Post/1"}'), (60, '{"by": "gid://shop/User/1/2"}');
        INSERT INTO cache VALUES ('ü?:1', 1), ('ü?:11', 10), ('ü?:1x', 20), ('ü?:', 30), (':1', 15), ('ü?:1.0', 25)"#;
    let rules =
        "{table: roster, follow: {jid: users}, parentKey: name, keyPattern: '{key}@a.de/*'},
        {table: job, follow: {args: users}, jsonPath: by, keyPattern: 'gid://shop/User/{key}'},
        {table: cache, follow: {name: users}, keyPattern: 'ü?:{key}'}";
    for app in SqlFixture::both(schema).await {
        assert_erases(&app, rules, &["roster", "job", "cache"]).await;
        let (target, _) = app.target("erase: [{table: users, where: {id: userId}}, {table: roster, follow: {jid: users}, parentKey: name, keyPattern: '{key}/*'}]");
        let error = erase(&*app.connector(&target), &[identifiers(&[("userId", "1")])])
            .await
            .unwrap_err();
        assert!(error.detail.contains("can contain a slash"), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_scope_spares_the_namesake_in_another_tenant() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, realm varchar(9), name varchar(9), UNIQUE (realm, name));
        CREATE TABLE login (id int PRIMARY KEY, realm varchar(9), who varchar(9));
        INSERT INTO users VALUES (1, '', 'ann'), (100, 'b', 'ann'); INSERT INTO login SELECT * FROM users";
    let rule = |scope| {
        format!("{{table: login, follow: {{who: users}}, parentKey: name, keyScope: [{scope}]}}")
    };
    for app in SqlFixture::both(schema).await {
        let findings = app
            .findings(&format!(
                "erase: [{{table: users, where: {{id: userId}}}}, {}]",
                rule("realm, id")
            ))
            .await;
        assert!(
            findings.contains("users has no unique column name"),
            "{findings}"
        );
        assert_erases(&app, &rule("realm"), &["users", "login"]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_pattern_finds_a_key_that_its_parent_stores_differently() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name varchar(9) UNIQUE); CREATE TABLE roster (id int PRIMARY KEY, jid varchar(40));
        INSERT INTO users VALUES (1, 'jörg'); INSERT INTO roster VALUES (1, 'jörg@a.de'), (100, 'jorg@a.de')";
    let rules = "{identifiers: [name], erase: [{table: users, where: {name: name}}, {table: roster, follow: {jid: users}, parentKey: name, keyPattern: '{key}@a.de'}]}";
    let changes = [
        (
            "CREATE EXTENSION citext; ALTER TABLE users ALTER name TYPE citext",
            "Jörg",
        ),
        ("ALTER TABLE users CONVERT TO CHARACTER SET latin1", "jörg"),
    ];
    for (app, (change, name)) in SqlFixture::both(schema).await.iter().zip(changes) {
        app.execute(change).await;
        erase_ok(
            &*app.connector(&app.target(rules).0),
            &[identifiers(&[("name", name)])],
        )
        .await;
        assert_eq!(app.query_value("SELECT sum(id) FROM roster").await, "100");
    }
}
