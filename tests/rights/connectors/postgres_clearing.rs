//! Tests PostgreSQL rules that keep rows and overwrite the data subject's values (`clearColumns`
//! and `clearWith`).

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Presence;
use domicile::ledger::model::Identifiers;

use super::postgres::{rule, taken, world};
use super::suite::{erase, erased, identifiers, probe, proven};

fn id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

fn with(table: &str, written: &[(&str, &str)]) -> TableErasure {
    let columns: Vec<&str> = written.iter().map(|(column, _)| *column).collect();
    TableErasure {
        clear_with: written
            .iter()
            .map(|(c, w)| ((*c).to_owned(), (*w).to_owned()))
            .collect(),
        ..rule(table, "customer", "id", &columns)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_may_not_be_null_becomes_nobodys() {
    let w = world(
        "CREATE TABLE invoice (id int, customer text, name text NOT NULL, mail varchar(30) NOT NULL UNIQUE, \
           born date NOT NULL, note text); \
         INSERT INTO invoice SELECT n, CASE WHEN n < 4 THEN 'eva' ELSE 'bob' END, 'Name', n || '@x.y', '2000-02-02', 'Note' \
           FROM generate_series(1, 5) AS n",
    )
    .await;
    let mut invoice = with(
        "invoice",
        &[
            ("name", "it's [gone]"),
            ("mail", "gone+{random}@x"),
            ("born", "1900-01-01"),
        ],
    );
    invoice.clear_columns.push("note".into());
    let c = w.by(vec![invoice]);
    let evidence = erased(&*c, &[id("eva")]).await;
    assert_eq!(taken(&evidence[0]), ["invoice 3"]);
    proven(&*c, &[id("eva")], &evidence).await;
    let gone = "SELECT count(*) || ' ' || count(DISTINCT mail) || ' ' || count(note) FROM invoice \
                WHERE name = 'it''s [gone]' AND mail LIKE 'gone+________________@x' AND born = '1900-01-01'";
    assert_eq!(w.server.value(gone).await, "3 3 0");
    let others =
        "SELECT count(*) FROM invoice WHERE name = 'Name' AND customer = 'bob' AND note = 'Note'";
    assert_eq!(w.server.value(others).await, "2");
    // Replacement values are not personal data, so a second erasure finds nothing. Any value that
    // is written afterwards counts as personal data again.
    let again = erased(&*c, &[id("eva")]).await;
    assert_eq!(again[0].found(), Some(false));
    for change in [
        "name = 'Eva'",
        "mail = 'gone+eva@x'",
        "born = '2000-02-02'",
        "note = ''",
    ] {
        w.server
            .sql(&format!("UPDATE invoice SET {change} WHERE id = 1"))
            .await;
        let seen = probe(&*c, &[id("eva")], &[]).await.unwrap();
        assert_eq!(seen, [Ok(Presence::Present)], "{change}");
        let evidence = erased(&*c, &[id("eva")]).await;
        proven(&*c, &[id("eva")], &evidence).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_doesnt_fit_is_said() {
    let w = world(
        "CREATE TABLE invoice (customer text, born date NOT NULL); INSERT INTO invoice VALUES ('eva', '2000-02-02')",
    )
    .await;
    let c = w.by(vec![with("invoice", &[("born", "erased")])]);
    let answers = erase(&*c, &[id("eva")]).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert!(
        failure
            .detail
            .contains("each clearWith value has the column's type"),
        "{failure}"
    );
    // A relative date changes over time, so a later probe could not recognize it as the replacement
    // value.
    let c = w.by(vec![with("invoice", &[("born", "today")])]);
    let failure = erase(&*c, &[id("eva")]).await.unwrap_err();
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
    let w = world(
        "CREATE SCHEMA types; CREATE TYPE types.state AS ENUM ('active', 'deleted', 'it''s gone'); \
         CREATE DOMAIN types.inner_state AS types.state NOT NULL; CREATE DOMAIN types.outer_state AS types.inner_state; \
         CREATE TABLE account (customer text, alias text, status types.state NOT NULL, plan types.outer_state); \
         INSERT INTO account VALUES ('eva', 'e', 'active', 'active'), ('bob', 'b', 'active', 'active')",
    )
    .await;
    let by_customer = with("account", &[("status", "deleted"), ("plan", "it's gone")]);
    let by_alias = TableErasure {
        columns: [("alias".to_owned(), "id".to_owned())].into(),
        ..by_customer.clone()
    };
    let rows = "SELECT string_agg(concat_ws(' ', customer, status, plan), ', ' ORDER BY customer) FROM account";
    // Two rules for one table produce a different statement.
    for rules in [vec![by_customer.clone()], vec![by_customer, by_alias]] {
        let c = w.by(rules);
        let seen = probe(&*c, &[id("eva")], &[]).await.unwrap();
        assert_eq!(seen, [Ok(Presence::Present)]);
        let evidence = erased(&*c, &[id("eva")]).await;
        proven(&*c, &[id("eva")], &evidence).await;
        assert_eq!(
            w.server.value(rows).await,
            "bob active active, eva deleted it's gone"
        );
        w.server.sql("UPDATE account SET plan = 'active'").await;
    }
    let c = w.by(vec![with("account", &[("status", "Deleted")])]);
    assert_eq!(
        erase(&*c, &[id("bob")]).await.unwrap_err().detail,
        "clearWith sets account.status to \"Deleted\", which is not a label of its enum: add the label, or use one of \
         [\"active\", \"deleted\", \"it's gone\"]"
    );
}
