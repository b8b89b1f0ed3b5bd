//! Tests that every kind of SQL rule matches an email address in any letter case, and nothing else, on
//! PostgreSQL and MariaDB.

use domicile::api::rights_targets::OptOutPurpose;
use domicile::connectors::FailureReason;
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::model::Identifiers;

use super::sql_fixture::SqlFixture;
use super::suite::{as_subjects, assert_absent, erase_ok, export_ok, identifiers};

/// No rule or column name reveals that `login` holds addresses.
const SCHEMA: &str = "CREATE TABLE member (id int PRIMARY KEY, login varchar(20) UNIQUE, no_sale int);
    CREATE TABLE letter (id int PRIMARY KEY, login varchar(20), FOREIGN KEY (login) REFERENCES member (login));
    CREATE TABLE message (id int PRIMARY KEY, sender varchar(20), recipient varchar(20));
    CREATE TABLE invoice (id int PRIMARY KEY, login varchar(20));
    INSERT INTO member VALUES (1, 'a@x.y', 0), (2, 'B@x.y', 0), (4, 'Cy', 0), (8, 'da@x.y', 0);
    INSERT INTO letter SELECT id, login FROM member; INSERT INTO invoice SELECT id, login FROM member;
    INSERT INTO message VALUES (1, 'e@x.y', 'F@x.y')";
const RULES: &str = "
    erase: [{table: member, where: {login: login}}, {table: letter, follow: {login: member}}]
    retain: [{table: invoice, where: {login: login}, basis: tax}]
    optOut: [{purposes: [sale], table: member, where: {login: login}, set: {no_sale: '1'}}]
    resolve: {target: shop, table: member, where: {login: login}, yields: {customerId: id}}";

fn logins<const N: usize>(values: [&str; N]) -> [Identifiers; N] {
    values.map(|value| identifiers(&[("login", value)]))
}

/// Adds a MariaDB server on which the columns are case-sensitive.
async fn start_servers() -> [SqlFixture; 3] {
    let binary = SCHEMA.replace("varchar(20)", "varchar(20) COLLATE utf8mb4_bin");
    let ([postgresql, mariadb], binary) =
        tokio::join!(SqlFixture::both(SCHEMA), SqlFixture::mariadb(&binary));
    [postgresql, mariadb, binary]
}

async fn id_sum(app: &SqlFixture, rows: &str) -> String {
    app.query_value(&format!("SELECT CONCAT(sum(id)) FROM {rows}"))
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_matches_in_any_case_in_every_kind_of_rule() {
    // The name in the same batch remains case-sensitive.
    let people = logins(["A@X.y", "b@x.y", "cy"]);
    let subjects = as_subjects(&people);
    for app in start_servers().await {
        let (target, resolution) = app.target(RULES);
        let (connector, resolution) = (app.connector(&target), resolution.unwrap());

        let accounts = connector.resolve(&resolution, &subjects).await.unwrap();
        let counts: Vec<usize> = accounts.into_iter().map(|a| a.unwrap().len()).collect();
        assert_eq!(counts, [1, 1, 0]);

        for person in &people[..2] {
            let (_, items) = export_ok(&*connector, person).await;
            assert_eq!(items.len(), 3, "{items:?}");
        }

        let opt_outs = connector.opt_out(&subjects, &[OptOutPurpose::Sale]).await;
        assert!(opt_outs.unwrap().iter().all(Result::is_ok));
        assert_eq!(id_sum(&app, "member WHERE no_sale = 1").await, "3");

        let evidence = erase_ok(&*connector, &people).await;
        assert_absent(&*connector, &people, &evidence).await;
        let retained = evidence.iter().map(|e| e.get("retained").is_some());
        assert_eq!(retained.collect::<Vec<_>>(), [true, true, false]);
        assert_eq!(id_sum(&app, "member").await, "12");
        assert_eq!(id_sum(&app, "letter").await, "12");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_protects_an_address_in_any_case_and_exact_rule_keeps_the_case() {
    for app in start_servers().await {
        let (target, _) = app.target(
            "erase: [{table: message, where: {sender: login}}, {table: message, where: {recipient: login}}]",
        );
        let (held, sender) = (logins(["f@X.y"]), logins(["e@x.y"]));
        let guards = ErasureGuards {
            held: &held,
            ..ErasureGuards::default()
        };
        let connector = app.connector(&target);
        let subjects = as_subjects(&sender);
        let mut results = connector.erase_guarded(&subjects, guards).await.unwrap();
        let error = results.remove(0).unwrap_err();
        assert_eq!(error.reason, FailureReason::LegalHold);

        let (target, _) = app.target(
            "erase: [{table: invoice, where: {login: login}, compare: [{column: login, like: Exact}]}]",
        );
        erase_ok(&*app.connector(&target), &logins(["A@x.y", "B@x.y"])).await;
        assert_eq!(id_sum(&app, "invoice").await, "13");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_advises_what_a_search_in_any_case_needs() {
    let rules = "erase: [{table: member, where: {login: login}}]";
    let advice = async |app: &SqlFixture| -> Option<String> {
        let findings = app.connector(&app.target(rules).0).check().await.unwrap();
        let mut details = findings.into_iter().map(|finding| finding.detail);
        details.find(|detail| detail.contains("scans all of"))
    };
    let [postgresql, mariadb, binary] = start_servers().await;
    assert_eq!(advice(&mariadb).await, None);
    assert!(
        advice(&binary)
            .await
            .unwrap()
            .contains("collation of login")
    );

    let rows =
        "INSERT INTO member SELECT n, n || '@x.y' FROM generate_series(10, 12000) AS n; ANALYZE";
    postgresql.execute(rows).await;
    let detail = advice(&postgresql).await.unwrap();
    let (_, statement) = detail.split_once("run: ").unwrap();
    assert!(statement.ends_with("(lower(btrim(\"login\")))"), "{detail}");
    postgresql.execute(statement).await;
    assert_eq!(advice(&postgresql).await, None);
}
