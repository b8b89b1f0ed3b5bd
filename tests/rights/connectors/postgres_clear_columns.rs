//! Tests PostgreSQL rules that keep rows and overwrite the data subject's values (`clearColumns`
//! and `clearWith`).

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Presence;
use domicile::requests::model::Identifiers;

use super::postgres::{postgres_with_schema, row_counts, rule};
use super::suite::{assert_absent, erase, erase_ok, identifiers, probe};

fn subject_with_id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

fn clear_with_rule(table: &str, replacements: &[(&str, &str)]) -> TableErasure {
    let columns: Vec<&str> = replacements.iter().map(|(column, _)| *column).collect();
    TableErasure {
        clear_with: replacements
            .iter()
            .map(|(column_name, value)| ((*column_name).to_owned(), (*value).to_owned()))
            .collect(),
        ..rule(table, "customer", "id", &columns)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_replacement_values_to_not_null_columns() {
    let fixture = postgres_with_schema(
        "CREATE TABLE invoice (id int, customer text, name text NOT NULL, mail varchar(30) NOT NULL UNIQUE, \
           born date NOT NULL, note text); \
         INSERT INTO invoice SELECT n, CASE WHEN n < 4 THEN 'eva' ELSE 'bob' END, 'Name', n || '@x.y', '2000-02-02', 'Note' \
           FROM generate_series(1, 5) AS n",
    )
    .await;
    let mut invoice = clear_with_rule(
        "invoice",
        &[
            ("name", "it's [gone]"),
            ("mail", "gone+{random}@x"),
            ("born", "1900-01-01"),
        ],
    );
    invoice.clear_columns.push("note".into());
    let connector = fixture.connector_for_rules(vec![invoice]);
    let evidence = erase_ok(&*connector, &[subject_with_id("eva")]).await;
    assert_eq!(row_counts(&evidence[0]), ["invoice 3"]);
    assert_absent(&*connector, &[subject_with_id("eva")], &evidence).await;
    let cleared_sql = "SELECT count(*) || ' ' || count(DISTINCT mail) || ' ' || count(note) FROM invoice \
                WHERE name = 'it''s [gone]' AND mail LIKE 'gone+________________@x' AND born = '1900-01-01'";
    assert_eq!(fixture.server.query_value(cleared_sql).await, "3 3 0");
    let untouched_sql =
        "SELECT count(*) FROM invoice WHERE name = 'Name' AND customer = 'bob' AND note = 'Note'";
    assert_eq!(fixture.server.query_value(untouched_sql).await, "2");
    // Replacement values are not personal data, so a second erasure finds nothing. Any value that
    // is written afterwards counts as personal data again.
    let repeated = erase_ok(&*connector, &[subject_with_id("eva")]).await;
    assert_eq!(repeated[0].found(), Some(false));
    for assignment in [
        "name = 'Eva'",
        "mail = 'gone+eva@x'",
        "born = '2000-02-02'",
        "note = ''",
    ] {
        fixture
            .server
            .execute(&format!("UPDATE invoice SET {assignment} WHERE id = 1"))
            .await;
        let presences = probe(&*connector, &[subject_with_id("eva")], &[])
            .await
            .unwrap();
        assert_eq!(presences, [Ok(Presence::Present)], "{assignment}");
        let evidence = erase_ok(&*connector, &[subject_with_id("eva")]).await;
        assert_absent(&*connector, &[subject_with_id("eva")], &evidence).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_invalid_replacement_values() {
    let fixture = postgres_with_schema(
        "CREATE TABLE invoice (customer text, born date NOT NULL); INSERT INTO invoice VALUES ('eva', '2000-02-02')",
    )
    .await;
    let connector =
        fixture.connector_for_rules(vec![clear_with_rule("invoice", &[("born", "erased")])]);
    let results = erase(&*connector, &[subject_with_id("eva")]).await.unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert!(
        failure
            .detail
            .contains("each clearWith value has the column's type"),
        "{failure}"
    );
    // A relative date changes over time, so a later probe could not recognize it as the replacement
    // value.
    let connector =
        fixture.connector_for_rules(vec![clear_with_rule("invoice", &[("born", "today")])]);
    let failure = erase(&*connector, &[subject_with_id("eva")])
        .await
        .unwrap_err();
    assert!(
        failure
            .detail
            .contains("clearWith writes today into invoice.born"),
        "{failure}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enum_columns_are_set_to_a_label() {
    // The worker has no USAGE on the schema of the types.
    let fixture = postgres_with_schema(
        "CREATE SCHEMA types; CREATE TYPE types.state AS ENUM ('active', 'deleted', 'it''s gone'); \
         CREATE DOMAIN types.inner_state AS types.state NOT NULL; CREATE DOMAIN types.outer_state AS types.inner_state; \
         CREATE TABLE account (customer text, alias text, status types.state NOT NULL, plan types.outer_state); \
         INSERT INTO account VALUES ('eva', 'e', 'active', 'active'), ('bob', 'b', 'active', 'active')",
    )
    .await;
    let by_customer = clear_with_rule("account", &[("status", "deleted"), ("plan", "it's gone")]);
    let by_alias = TableErasure {
        columns: [("alias".to_owned(), "id".to_owned())].into(),
        ..by_customer.clone()
    };
    let rows_sql = "SELECT string_agg(concat_ws(' ', customer, status, plan), ', ' ORDER BY customer) FROM account";
    // Two rules for one table produce a different statement.
    for rules in [vec![by_customer.clone()], vec![by_customer, by_alias]] {
        let connector = fixture.connector_for_rules(rules);
        let presences = probe(&*connector, &[subject_with_id("eva")], &[])
            .await
            .unwrap();
        assert_eq!(presences, [Ok(Presence::Present)]);
        let evidence = erase_ok(&*connector, &[subject_with_id("eva")]).await;
        assert_absent(&*connector, &[subject_with_id("eva")], &evidence).await;
        assert_eq!(
            fixture.server.query_value(rows_sql).await,
            "bob active active, eva deleted it's gone"
        );
        fixture
            .server
            .execute("UPDATE account SET plan = 'active'")
            .await;
    }
    let connector =
        fixture.connector_for_rules(vec![clear_with_rule("account", &[("status", "Deleted")])]);
    assert_eq!(
        erase(&*connector, &[subject_with_id("bob")])
            .await
            .unwrap_err()
            .detail,
        "clearWith sets account.status to \"Deleted\", which is not a label of its enum: add the label, or use one of \
         [\"active\", \"deleted\", \"it's gone\"]"
    );
}
