//! Tests the erasure of related rows in PostgreSQL: foreign keys with every referential action,
//! cycles, `follow` rules, triggers, and tables with several rules.

use std::time::Duration;

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{ConnectorLimits, FailureReason, Presence};
use domicile::requests::model::{Identifiers, Severity};

use super::postgres::{PostgresFixture, postgres_with_schema, row_counts, rule, target};
use super::suite::{
    TEST_LIMITS, TargetFixture, assert_absent, erase, erase_ok, identifiers, probe,
};
use crate::servers::wait_until;

fn subject_with_id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

/// Builds a rule for the rows of `table` that refer to the subject's rows in `parent`.
fn follow_rule(table: &str, column: &str, parent: &str) -> TableErasure {
    TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), parent.to_owned())].into(),
        ..TableErasure::default()
    }
}

/// Erases subject 1 and asserts that subject 2 remains. Each subject must have one row in the table
/// of every rule.
async fn assert_erases_only_first_subject(fixture: &PostgresFixture, rules: Vec<TableErasure>) {
    let (table_count, before) = (rules.len(), fixture.dump_contents().await.len());
    let connector = fixture.connector_for_rules(rules);
    let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
    assert_eq!(row_counts(&evidence[0]).len(), table_count, "{evidence:?}");
    assert_absent(&*connector, &[subject_with_id("1")], &evidence).await;
    let remaining = fixture.dump_contents().await;
    assert_eq!(remaining.len(), before - table_count, "{remaining:?}");
    assert!(
        remaining.iter().all(|line| !line.contains("Eva")),
        "{remaining:?}"
    );
    let presences = probe(&*connector, &[subject_with_id("2")], &[])
        .await
        .unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

/// Both rows of a foreign key cycle are deleted, for every `ON DELETE` action and either order of
/// the rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_foreign_key_cycle_with_any_on_delete_action() {
    let fixture = postgres_with_schema("").await;
    for action in [
        "NO ACTION",
        "RESTRICT",
        "CASCADE",
        "SET NULL",
        "SET DEFAULT",
        "NO ACTION DEFERRABLE INITIALLY DEFERRED",
    ] {
        fixture.server
            .execute(&format!(
                "DROP TABLE IF EXISTS buyer, purchase CASCADE; \
                 CREATE TABLE buyer (id int PRIMARY KEY, name text, main int); \
                 CREATE TABLE purchase (id int PRIMARY KEY, buyer int REFERENCES buyer ON DELETE {action}, name text); \
                 ALTER TABLE buyer ADD FOREIGN KEY (main) REFERENCES purchase; \
                 INSERT INTO buyer VALUES (1, 'Eva'), (2, 'Bob'); \
                 INSERT INTO purchase VALUES (11, 1, 'Eva'), (12, 2, 'Bob'); UPDATE buyer SET main = id + 10; \
                 GRANT SELECT, DELETE ON buyer, purchase TO \"rights-w-worker\""
            ))
            .await;
        let rules = [
            rule("buyer", "id", "id", &[]),
            rule("purchase", "buyer", "id", &[]),
        ];
        assert_erases_only_first_subject(&fixture, rules.to_vec()).await;
        fixture
            .server
            .execute(
                "ALTER TABLE buyer DISABLE TRIGGER ALL; INSERT INTO buyer VALUES (1, 'Eva', 11); \
                 INSERT INTO purchase VALUES (11, 1, 'Eva'); ALTER TABLE buyer ENABLE TRIGGER ALL",
            )
            .await;
        assert_erases_only_first_subject(&fixture, rules.into_iter().rev().collect()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_blocking_reference_from_another_subject() {
    let fixture = postgres_with_schema(
        "CREATE TABLE self (id int PRIMARY KEY, boss int REFERENCES self); INSERT INTO self VALUES (1, 1), (2, 1)",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("self", "id", "id", &[])]);
    let results = erase(&*connector, &[subject_with_id("1"), subject_with_id("3")])
        .await
        .unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert!(
        failure.reason == FailureReason::Refused && failure.detail.contains("public.self"),
        "{failure}"
    );
    assert!(!failure.maybe_applied);
    assert!(results[1].is_ok());
    let evidence = erase_ok(&*connector, &[subject_with_id("1"), subject_with_id("2")]).await;
    assert_eq!(
        evidence
            .iter()
            .map(PostgresFixture::removed_count)
            .sum::<u64>(),
        2
    );
}

const BOOKING_SCHEMA: &str = "CREATE TABLE client (id int PRIMARY KEY, name text); \
    CREATE TABLE booking (id int PRIMARY KEY, client int REFERENCES client, name text); \
    CREATE TABLE ticket (id int PRIMARY KEY, booking int REFERENCES booking ON DELETE SET NULL, name text); \
    CREATE TABLE seat (ticket int, name text); \
    INSERT INTO client VALUES (1, 'Eva'), (2, 'Bob'); INSERT INTO booking VALUES (11, 1, 'Eva'), (12, 2, 'Bob'); \
    INSERT INTO ticket VALUES (21, 11, 'Eva'), (22, 12, 'Bob'); INSERT INTO seat VALUES (21, 'Eva'), (22, 'Bob')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_rows_reachable_only_by_join() {
    let fixture = postgres_with_schema(BOOKING_SCHEMA).await;
    // `seat` has no foreign key, so its rule joins on the primary key of `ticket`.
    let rules = vec![
        follow_rule("seat", "ticket", "ticket"),
        rule("client", "id", "id", &[]),
        rule("booking", "client", "id", &[]),
        follow_rule("ticket", "booking", "public.booking"),
    ];
    assert_erases_only_first_subject(&fixture, rules).await;
}

/// A kept row is still followed to its child rows, even if an earlier erasure already cleared it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_cleared_row_to_child_rows() {
    let fixture = postgres_with_schema(BOOKING_SCHEMA).await;
    let booking = rule("booking", "client", "id", &["name"]);
    let connector =
        fixture.connector_for_rules(vec![booking, follow_rule("ticket", "booking", "booking")]);
    let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
    assert_eq!(row_counts(&evidence[0]), ["booking 1", "ticket 1"]);
    assert_absent(&*connector, &[subject_with_id("1")], &evidence).await;
    fixture
        .server
        .execute("INSERT INTO ticket VALUES (23, 11, 'Eva')")
        .await;
    let presences = probe(&*connector, &[subject_with_id("1")], &evidence)
        .await
        .unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
    assert_eq!(row_counts(&evidence[0]), ["ticket 1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follow_requires_all_columns_of_composite_key() {
    let fixture = postgres_with_schema(
        "CREATE TABLE sale (shop int, id int, client int, name text, PRIMARY KEY (shop, id)) PARTITION BY LIST (shop); \
         CREATE TABLE sale_1 PARTITION OF sale FOR VALUES IN (1); \
         CREATE TABLE sale_2 PARTITION OF sale FOR VALUES IN (2); \
         CREATE TABLE line (shop int, sale int, name text, FOREIGN KEY (shop, sale) REFERENCES sale); \
         INSERT INTO sale VALUES (1, 7, 1, 'Eva'), (2, 7, 2, 'Bob'); INSERT INTO line VALUES (1, 7, 'Eva'), (2, 7, 'Bob')",
    )
    .await;
    let sale = rule("sale", "client", "id", &[]);
    let connector =
        fixture.connector_for_rules(vec![sale.clone(), follow_rule("line", "sale", "sale")]);
    let failure = erase(&*connector, &[subject_with_id("1")])
        .await
        .unwrap_err();
    assert!(
        failure.detail.contains("key (shop, sale) in `follow`"),
        "{failure}"
    );
    let mut composite_rule = follow_rule("line", "sale", "sale");
    composite_rule.follow.insert("shop".into(), "sale".into());
    assert_erases_only_first_subject(&fixture, vec![sale, composite_rule]).await;
}

/// Booking IDs overlap with the IDs of other clients, so a join to the wrong table would erase
/// their rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_follow_to_table_that_key_does_not_reference() {
    let fixture = postgres_with_schema(BOOKING_SCHEMA).await;
    fixture
        .server
        .execute("UPDATE booking SET client = 3 - client; INSERT INTO client VALUES (11, 'Cyd')")
        .await;
    let before = fixture.dump_contents().await;
    let connector = fixture.connector_for_rules(vec![
        rule("client", "id", "id", &[]),
        rule("booking", "client", "id", &[]),
        follow_rule("ticket", "booking", "client"),
    ]);
    let failure = erase(&*connector, &[subject_with_id("11")])
        .await
        .unwrap_err();
    assert!(
        failure
            .detail
            .contains("ticket.booking refers to booking, not to client"),
        "{failure}"
    );
    assert_eq!(fixture.dump_contents().await, before);
}

/// The rules that the coverage scan suggests remove references to the subject from other subjects'
/// rows, and keep those rows and their children.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_rules_only_clear_references_in_other_subjects_rows() {
    let fixture = postgres_with_schema(
        "CREATE TABLE buyer (id int PRIMARY KEY, name text); CREATE TABLE seller (id int PRIMARY KEY, name text); \
         CREATE TABLE purchase (id int PRIMARY KEY, buyer int REFERENCES buyer, seller int REFERENCES seller, \
           again int REFERENCES purchase ON DELETE RESTRICT); \
         CREATE TABLE line (purchase int REFERENCES purchase, name text); \
         INSERT INTO buyer VALUES (1, 'Eva'), (2, 'Bob'); INSERT INTO seller VALUES (7, 'Sue'), (8, 'Tom'); \
         INSERT INTO purchase VALUES (11, 1, 7, NULL), (12, 2, 7, 11), (13, 2, 8, 12); \
         INSERT INTO line VALUES (11, 'Tea'), (12, 'Cup'), (13, 'Pot')",
    )
    .await;
    let mut rules = vec![
        rule("buyer", "id", "buyerId", &[]),
        rule("seller", "id", "sellerId", &[]),
        rule("purchase", "buyer", "buyerId", &[]),
        follow_rule("line", "purchase", "purchase"),
    ];
    let errors = async |rules: &[TableErasure]| -> Vec<String> {
        let findings = fixture
            .connector_for_rules(rules.to_vec())
            .check()
            .await
            .unwrap();
        let errors = findings
            .into_iter()
            .filter(|f| f.severity == Severity::Blocking);
        errors.map(|f| f.detail).collect()
    };
    let subject_with_ids =
        |buyer: &str, seller: &str| identifiers(&[("buyerId", buyer), ("sellerId", seller)]);
    let results = erase(
        &*fixture.connector_for_rules(rules.clone()),
        &[subject_with_ids("0", "7")],
    )
    .await
    .unwrap();
    assert_eq!(
        results[0].as_ref().unwrap_err().reason,
        FailureReason::Refused
    );
    let details = errors(&rules).await;
    assert_eq!(details.len(), 2, "{details:?}");
    for (column, table) in [("again", "purchase"), ("seller", "seller")] {
        let advice = format!("follow: {{{column}: {table}}} and clearColumns: [{column}]");
        assert!(
            details.iter().any(|detail| detail.contains(&advice)),
            "{advice}: {details:?}"
        );
        let mut clear_reference = follow_rule("purchase", column, table);
        clear_reference.clear_columns = vec![column.to_owned()];
        rules.push(clear_reference);
    }
    assert_eq!(errors(&rules).await, [""; 0]);
    let connector = fixture.connector_for_rules(rules);
    let remaining_sql = "SELECT string_agg(concat_ws('-', p.id, p.seller, p.again, l.name), ' ' ORDER BY p.id) \
                FROM purchase AS p JOIN line AS l ON l.purchase = p.id";
    for (subject, expected) in [
        (subject_with_ids("0", "7"), "11-Tea 12-11-Cup 13-8-12-Pot"),
        (subject_with_ids("1", "0"), "12-Cup 13-8-12-Pot"),
    ] {
        let subjects = [subject];
        let evidence = erase_ok(&*connector, &subjects).await;
        assert_absent(&*connector, &subjects, &evidence).await;
        assert_eq!(fixture.server.query_value(remaining_sql).await, expected);
    }
}

/// Purchases are kept with the buyer cleared. The erasure deletes deliveries of the subject's
/// purchases, but not those of the subject's sales.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_deliveries_of_purchases_that_subject_only_sold() {
    let fixture = postgres_with_schema(
        "CREATE TABLE person (id int PRIMARY KEY, name text); \
         CREATE TABLE purchase (id int PRIMARY KEY, buyer int, seller int REFERENCES person); \
         CREATE TABLE delivery (purchase int REFERENCES purchase, name text); \
         INSERT INTO person VALUES (1, 'Eva'), (2, 'Bob'); INSERT INTO purchase VALUES (11, 1, 2), (12, 2, 1); \
         INSERT INTO delivery VALUES (11, 'Eva'), (12, 'Bob')",
    )
    .await;
    let mut seller_rule = follow_rule("purchase", "seller", "person");
    seller_rule.clear_columns = vec!["seller".to_owned()];
    let connector = fixture.connector_for_rules(vec![
        rule("person", "id", "id", &[]),
        rule("purchase", "buyer", "id", &["buyer"]),
        seller_rule,
        follow_rule("delivery", "purchase", "purchase"),
    ]);
    let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
    assert_absent(&*connector, &[subject_with_id("1")], &evidence).await;
    let remaining_sql = "SELECT string_agg(name, ' ') FROM delivery";
    assert_eq!(fixture.server.query_value(remaining_sql).await, "Bob");
}

/// If a trigger keeps a row while its parent is deleted, no later erasure or probe could find that
/// row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolls_back_if_trigger_would_orphan_followed_row() {
    let fixture = postgres_with_schema(&format!(
        "{BOOKING_SCHEMA}; CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
         CREATE TRIGGER keep BEFORE DELETE ON ticket FOR EACH ROW WHEN (OLD.id = 21) EXECUTE FUNCTION keep()"
    ))
    .await;
    let mut rules = vec![
        rule("client", "id", "id", &[]),
        rule("booking", "client", "id", &[]),
        follow_rule("ticket", "booking", "booking"),
    ];
    for _ in 0..2 {
        let before = fixture.dump_contents().await;
        let connector = fixture.connector_for_rules(rules.clone());
        let results = erase(&*connector, &[subject_with_id("1"), subject_with_id("3")])
            .await
            .unwrap();
        let failure = results[0].as_ref().unwrap_err();
        assert_eq!(failure.reason, FailureReason::StillThere);
        assert!(
            failure.detail.contains("rows of ticket were not erased"),
            "{failure}"
        );
        assert!(results[1].is_ok(), "other subjects are unaffected");
        assert_eq!(
            fixture.dump_contents().await,
            before,
            "the erasure is atomic"
        );
        // Repeat with two rules for the table.
        rules.push(rule("ticket", "name", "id", &[]));
    }
    fixture.server.execute("DROP TRIGGER keep ON ticket").await;
    let connector = fixture.connector_for_rules(rules);
    let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
    assert_eq!(
        row_counts(&evidence[0]),
        ["booking 1", "client 1", "ticket 1"]
    );
    assert_absent(&*connector, &[subject_with_id("1")], &evidence).await;
}

/// Another session updates a row while the erasure waits for its lock. The row still belongs to the
/// subject, and skipping it would make it unreachable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_followed_row_that_is_updated_concurrently() {
    let fixture = postgres_with_schema(BOOKING_SCHEMA).await;
    let rules = vec![
        rule("booking", "client", "id", &[]),
        follow_rule("ticket", "booking", "booking"),
        rule("ticket", "name", "id", &[]),
    ];
    let limits = ConnectorLimits {
        lock: Duration::from_secs(60),
        ..TEST_LIMITS
    };
    let database = fixture.database(&[&fixture.server.address]);
    let connector = fixture.connector_for_target(&target("app", Some(database), rules), limits);
    let mut admin = fixture.server.connect_as_superuser().await;
    let transaction = admin.transaction().await.unwrap();
    let update_sql = "UPDATE ticket SET name = 'Eve' WHERE id = 21";
    transaction.batch_execute(update_sql).await.unwrap();
    let lock_waiters_sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    let subjects = [subject_with_id("1")];
    let (evidence, ()) = tokio::join!(erase_ok(&*connector, &subjects), async {
        wait_until("the erasure waits for the lock", async || {
            fixture.server.query_value(lock_waiters_sql).await == "1"
        })
        .await;
        transaction.commit().await.unwrap();
    });
    assert_eq!(row_counts(&evidence[0]), ["booking 1", "ticket 1"]);
    assert_absent(&*connector, &subjects, &evidence).await;
    let tickets_sql = "SELECT string_agg(id::text, ' ') FROM ticket";
    assert_eq!(fixture.server.query_value(tickets_sql).await, "22");
}

/// A `BEFORE DELETE` trigger decrements a counter in the parent row, or deletes the child rows.
/// Either conflicts with a statement that deletes both rows, if the trigger reaches the other row
/// first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_triggers_that_modify_rows_being_erased() {
    let schema = "DROP TABLE IF EXISTS parent, child; CREATE TABLE parent (id int PRIMARY KEY, name text, children int); \
         CREATE TABLE child (id int, parent int REFERENCES parent, name text); \
         INSERT INTO parent VALUES (1, 'Eva', 1), (2, 'Bob', 1); INSERT INTO child VALUES (11, 1, 'Eva'), (12, 2, 'Bob'); \
         GRANT SELECT, UPDATE, DELETE ON parent, child TO \"rights-w-worker\"";
    let fixture = postgres_with_schema(
        "CREATE FUNCTION count_down() RETURNS trigger LANGUAGE plpgsql AS \
           'BEGIN UPDATE parent SET children = children - 1 WHERE id = OLD.parent; RETURN OLD; END'; \
         CREATE FUNCTION cascade() RETURNS trigger LANGUAGE plpgsql AS \
           'BEGIN DELETE FROM child WHERE parent = OLD.id; RETURN OLD; END'",
    )
    .await;
    let rules = [
        rule("parent", "id", "id", &[]),
        rule("child", "parent", "id", &[]),
    ];
    let counter_trigger =
        "CREATE TRIGGER c BEFORE DELETE ON child FOR EACH ROW EXECUTE FUNCTION count_down()";
    let cascade_trigger =
        "CREATE TRIGGER c BEFORE DELETE ON parent FOR EACH ROW EXECUTE FUNCTION cascade()";
    for ordered_rules in [rules.to_vec(), rules.iter().rev().cloned().collect()] {
        fixture
            .server
            .execute(&format!("{schema}; {counter_trigger}"))
            .await;
        assert_erases_only_first_subject(&fixture, ordered_rules.clone()).await;
        fixture
            .server
            .execute(&format!("{schema}; {cascade_trigger}"))
            .await;
        let connector = fixture.connector_for_rules(ordered_rules);
        let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
        assert_eq!(evidence[0].found(), Some(true));
        assert_absent(&*connector, &[subject_with_id("1")], &evidence).await;
        assert_eq!(fixture.dump_contents().await.len(), 2);
    }
    fixture
        .server
        .execute(&format!("{schema}; {counter_trigger}; {cascade_trigger}"))
        .await;
    let results = erase(
        &*fixture.connector_for_rules(rules.to_vec()),
        &[subject_with_id("1")],
    )
    .await
    .unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert!(failure.detail.contains("AFTER trigger"), "{failure}");
    assert_eq!(
        fixture.dump_contents().await.len(),
        4,
        "the erasure is atomic"
    );
}

/// A letter belongs to both its sender and its recipient, including when they are the same subject
/// or are erased in the same batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applies_every_rule_that_matches_a_row() {
    let fixture = postgres_with_schema(
        "CREATE TABLE letter (id int, sender text, sender_name text, recipient text, recipient_name text, draft text); \
         INSERT INTO letter VALUES (1, 'eva', 'Eva', 'eva', 'Eva', NULL), (2, 'eva', 'Eva', 'bob', 'Bob', NULL), \
           (3, 'bob', 'Bob', 'cyd', 'Cyd', NULL), (4, 'cyd', 'Cyd', 'cyd', 'Cyd', NULL), (5, 'cyd', 'Cyd', 'bob', 'Bob', 'eva')",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![
        rule("letter", "sender", "id", &["sender_name", "sender"]),
        rule(
            "letter",
            "recipient",
            "id",
            &["recipient_name", "recipient"],
        ),
        rule("letter", "draft", "id", &[]),
    ]);
    let subjects = [subject_with_id("eva"), subject_with_id("bob")];
    let evidence = erase_ok(&*connector, &subjects).await;
    // Letter 5 is deleted as Eva's draft, although Bob was its recipient.
    assert_eq!(row_counts(&evidence[0]), ["letter 4"]);
    assert_eq!(row_counts(&evidence[1]), ["letter 3"]);
    assert_absent(&*connector, &subjects, &evidence).await;
    let remaining_sql = "SELECT string_agg(id || ':' || coalesce(sender_name, '') || '>' || coalesce(recipient_name, ''), ' ' ORDER BY id) \
                FROM letter";
    assert_eq!(
        fixture.server.query_value(remaining_sql).await,
        "1:> 2:> 3:>Cyd 4:Cyd>Cyd"
    );
    let repeated = erase_ok(&*connector, &subjects).await;
    assert!(
        repeated.iter().all(|e| e.found() == Some(false)),
        "{repeated:?}"
    );
}

/// Another session assigns a row to a different owner while the erasure waits for its lock. The row
/// no longer belongs to the subject.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_row_that_is_reassigned_concurrently() {
    let fixture = postgres_with_schema(
        "CREATE TABLE note (id int, owner text, name text); INSERT INTO note VALUES (1, 'eva', 'Eva'), (2, 'eva', 'Eva'); \
         CREATE TABLE letter (id int, owner text, sender text, name text); \
         INSERT INTO letter VALUES (1, 'eva', 'bob', 'Eva'), (2, 'bob', 'eva', 'Eva'), (3, 'eva', 'eva', 'Eva')",
    )
    .await;
    let limits = ConnectorLimits {
        lock: Duration::from_secs(60),
        ..TEST_LIMITS
    };
    // Test a single rule, and two rules of which one keeps its rows.
    let single_rule = vec![rule("note", "owner", "id", &[])];
    let two_rules = vec![
        rule("letter", "owner", "id", &[]),
        rule("letter", "sender", "id", &["name"]),
    ];
    for (rules, reassign_sql, remaining_sql) in [
        (
            single_rule,
            "UPDATE note SET owner = 'bob' WHERE id = 1",
            "SELECT string_agg(id || name, ' ' ORDER BY id) FROM note",
        ),
        (
            two_rules,
            "UPDATE letter SET owner = 'bob' WHERE id = 1; UPDATE letter SET sender = 'bob' WHERE id = 2",
            "SELECT string_agg(id || name, ' ' ORDER BY id) FROM letter",
        ),
    ] {
        let database = fixture.database(&[&fixture.server.address]);
        let connector = fixture.connector_for_target(&target("app", Some(database), rules), limits);
        let mut admin = fixture.server.connect_as_superuser().await;
        let transaction = admin.transaction().await.unwrap();
        transaction.batch_execute(reassign_sql).await.unwrap();
        let lock_waiters_sql =
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        let subjects = [subject_with_id("eva")];
        let (evidence, ()) = tokio::join!(erase_ok(&*connector, &subjects), async {
            wait_until("the erasure waits for the lock", async || {
                fixture.server.query_value(lock_waiters_sql).await == "1"
            })
            .await;
            transaction.commit().await.unwrap();
        });
        assert_absent(&*connector, &subjects, &evidence).await;
        let expected = if remaining_sql.ends_with("note") {
            "1Eva"
        } else {
            "1Eva 2Eva"
        };
        assert_eq!(fixture.server.query_value(remaining_sql).await, expected);
    }
}
