//! Tests the erasure of related rows in PostgreSQL: foreign keys with every referential action,
//! cycles, `follow` rules, triggers, and tables with several rules.

use std::time::Duration;

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{ConnectorLimits, Presence, FailureReason};
use domicile::ledger::model::{Identifiers, Severity};

use super::postgres::{Postgres, rule, taken, target, world};
use super::suite::{LIMITS, World, erase, erased, identifiers, probe, proven};
use crate::servers::until;

fn id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

/// Builds a rule for the rows of `table` that refer to the subject's rows in `parent`.
fn following(table: &str, column: &str, followed: &str) -> TableErasure {
    TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), followed.to_owned())].into(),
        ..TableErasure::default()
    }
}

/// Erases subject 1 and asserts that subject 2 remains. Each subject must have one row in the table
/// of every rule.
async fn one_of_two(w: &Postgres, rules: Vec<TableErasure>) {
    let (tables, before) = (rules.len(), w.everything().await.len());
    let c = w.by(rules);
    let evidence = erased(&*c, &[id("1")]).await;
    assert_eq!(taken(&evidence[0]).len(), tables, "{evidence:?}");
    proven(&*c, &[id("1")], &evidence).await;
    let left = w.everything().await;
    assert_eq!(left.len(), before - tables, "{left:?}");
    assert!(left.iter().all(|l| !l.contains("Eva")), "{left:?}");
    let seen = probe(&*c, &[id("2")], &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
}

/// Both rows of a foreign key cycle are deleted, for every `ON DELETE` action and either order of
/// the rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_every_kind_in_circles() {
    let w = world("").await;
    for action in [
        "NO ACTION",
        "RESTRICT",
        "CASCADE",
        "SET NULL",
        "SET DEFAULT",
        "NO ACTION DEFERRABLE INITIALLY DEFERRED",
    ] {
        w.server
            .sql(&format!(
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
        one_of_two(&w, rules.to_vec()).await;
        w.server
            .sql(
                "ALTER TABLE buyer DISABLE TRIGGER ALL; INSERT INTO buyer VALUES (1, 'Eva', 11); \
                 INSERT INTO purchase VALUES (11, 1, 'Eva'); ALTER TABLE buyer ENABLE TRIGGER ALL",
            )
            .await;
        one_of_two(&w, rules.into_iter().rev().collect()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_of_somebody_else_that_refers_is_said() {
    let w = world(
        "CREATE TABLE self (id int PRIMARY KEY, boss int REFERENCES self); INSERT INTO self VALUES (1, 1), (2, 1)",
    )
    .await;
    let c = w.by(vec![rule("self", "id", "id", &[])]);
    let answers = erase(&*c, &[id("1"), id("3")]).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert!(
        failure.reason == FailureReason::Refused && failure.detail.contains("public.self"),
        "{failure}"
    );
    assert!(!failure.maybe_applied);
    assert!(answers[1].is_ok());
    let evidence = erased(&*c, &[id("1"), id("2")]).await;
    assert_eq!(evidence.iter().map(Postgres::removed).sum::<u64>(), 2);
}

const JOURNEYS: &str = "CREATE TABLE client (id int PRIMARY KEY, name text); \
    CREATE TABLE booking (id int PRIMARY KEY, client int REFERENCES client, name text); \
    CREATE TABLE ticket (id int PRIMARY KEY, booking int REFERENCES booking ON DELETE SET NULL, name text); \
    CREATE TABLE seat (ticket int, name text); \
    INSERT INTO client VALUES (1, 'Eva'), (2, 'Bob'); INSERT INTO booking VALUES (11, 1, 'Eva'), (12, 2, 'Bob'); \
    INSERT INTO ticket VALUES (21, 11, 'Eva'), (22, 12, 'Bob'); INSERT INTO seat VALUES (21, 'Eva'), (22, 'Bob')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_only_a_join_leads_to() {
    let w = world(JOURNEYS).await;
    // `seat` has no foreign key, so its rule joins on the primary key of `ticket`.
    let rules = vec![
        following("seat", "ticket", "ticket"),
        rule("client", "id", "id", &[]),
        rule("booking", "client", "id", &[]),
        following("ticket", "booking", "public.booking"),
    ];
    one_of_two(&w, rules).await;
}

/// A kept row is still followed to its child rows, even if an earlier erasure already cleared it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_kept_still_leads_to_what_goes() {
    let w = world(JOURNEYS).await;
    let booking = rule("booking", "client", "id", &["name"]);
    let c = w.by(vec![booking, following("ticket", "booking", "booking")]);
    let evidence = erased(&*c, &[id("1")]).await;
    assert_eq!(taken(&evidence[0]), ["booking 1", "ticket 1"]);
    proven(&*c, &[id("1")], &evidence).await;
    w.server
        .sql("INSERT INTO ticket VALUES (23, 11, 'Eva')")
        .await;
    let seen = probe(&*c, &[id("1")], &evidence).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    let evidence = erased(&*c, &[id("1")]).await;
    assert_eq!(taken(&evidence[0]), ["ticket 1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_of_two_columns_leads_to_nobody_else() {
    let w = world(
        "CREATE TABLE sale (shop int, id int, client int, name text, PRIMARY KEY (shop, id)) PARTITION BY LIST (shop); \
         CREATE TABLE sale_1 PARTITION OF sale FOR VALUES IN (1); \
         CREATE TABLE sale_2 PARTITION OF sale FOR VALUES IN (2); \
         CREATE TABLE line (shop int, sale int, name text, FOREIGN KEY (shop, sale) REFERENCES sale); \
         INSERT INTO sale VALUES (1, 7, 1, 'Eva'), (2, 7, 2, 'Bob'); INSERT INTO line VALUES (1, 7, 'Eva'), (2, 7, 'Bob')",
    )
    .await;
    let sale = rule("sale", "client", "id", &[]);
    let c = w.by(vec![sale.clone(), following("line", "sale", "sale")]);
    let failure = erase(&*c, &[id("1")]).await.unwrap_err();
    assert!(
        failure.detail.contains("key (shop, sale) in `follow`"),
        "{failure}"
    );
    let mut both = following("line", "sale", "sale");
    both.follow.insert("shop".into(), "sale".into());
    one_of_two(&w, vec![sale, both]).await;
}

/// Booking IDs overlap with the IDs of other clients, so a join to the wrong table would erase
/// their rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_followed_to_where_it_leads() {
    let w = world(JOURNEYS).await;
    w.server
        .sql("UPDATE booking SET client = 3 - client; INSERT INTO client VALUES (11, 'Cyd')")
        .await;
    let before = w.everything().await;
    let c = w.by(vec![
        rule("client", "id", "id", &[]),
        rule("booking", "client", "id", &[]),
        following("ticket", "booking", "client"),
    ]);
    let failure = erase(&*c, &[id("11")]).await.unwrap_err();
    assert!(
        failure
            .detail
            .contains("ticket.booking refers to booking, not to client"),
        "{failure}"
    );
    assert_eq!(w.everything().await, before);
}

/// The rules that the coverage scan suggests remove references to the subject from other subjects'
/// rows, and keep those rows and their children.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_of_others_only_let_go() {
    let w = world(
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
        following("line", "purchase", "purchase"),
    ];
    let fails = async |rules: &[TableErasure]| -> Vec<String> {
        let findings = w.by(rules.to_vec()).check().await.unwrap();
        let fails = findings.into_iter().filter(|f| f.severity == Severity::Blocking);
        fails.map(|f| f.detail).collect()
    };
    let person =
        |buyer: &str, seller: &str| identifiers(&[("buyerId", buyer), ("sellerId", seller)]);
    let answers = erase(&*w.by(rules.clone()), &[person("0", "7")])
        .await
        .unwrap();
    assert_eq!(answers[0].as_ref().unwrap_err().reason, FailureReason::Refused);
    let told = fails(&rules).await;
    assert_eq!(told.len(), 2, "{told:?}");
    for (column, table) in [("again", "purchase"), ("seller", "seller")] {
        let advice = format!("follow: {{{column}: {table}}} and clearColumns: [{column}]");
        assert!(
            told.iter().any(|t| t.contains(&advice)),
            "{advice}: {told:?}"
        );
        let mut others = following("purchase", column, table);
        others.clear_columns = vec![column.to_owned()];
        rules.push(others);
    }
    assert_eq!(fails(&rules).await, [""; 0]);
    let c = w.by(rules);
    let left = "SELECT string_agg(concat_ws('-', p.id, p.seller, p.again, l.name), ' ' ORDER BY p.id) \
                FROM purchase AS p JOIN line AS l ON l.purchase = p.id";
    for (one, expected) in [
        (person("0", "7"), "11-Tea 12-11-Cup 13-8-12-Pot"),
        (person("1", "0"), "12-Cup 13-8-12-Pot"),
    ] {
        let people = [one];
        let evidence = erased(&*c, &people).await;
        proven(&*c, &people, &evidence).await;
        assert_eq!(w.server.value(left).await, expected);
    }
}

/// Purchases are kept with the buyer cleared. The erasure deletes deliveries of the subject's
/// purchases, but not those of the subject's sales.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seller_has_no_deliveries() {
    let w = world(
        "CREATE TABLE person (id int PRIMARY KEY, name text); \
         CREATE TABLE purchase (id int PRIMARY KEY, buyer int, seller int REFERENCES person); \
         CREATE TABLE delivery (purchase int REFERENCES purchase, name text); \
         INSERT INTO person VALUES (1, 'Eva'), (2, 'Bob'); INSERT INTO purchase VALUES (11, 1, 2), (12, 2, 1); \
         INSERT INTO delivery VALUES (11, 'Eva'), (12, 'Bob')",
    )
    .await;
    let mut sold = following("purchase", "seller", "person");
    sold.clear_columns = vec!["seller".to_owned()];
    let c = w.by(vec![
        rule("person", "id", "id", &[]),
        rule("purchase", "buyer", "id", &["buyer"]),
        sold,
        following("delivery", "purchase", "purchase"),
    ]);
    let evidence = erased(&*c, &[id("1")]).await;
    proven(&*c, &[id("1")], &evidence).await;
    let left = "SELECT string_agg(name, ' ') FROM delivery";
    assert_eq!(w.server.value(left).await, "Bob");
}

/// If a trigger keeps a row while its parent is deleted, no later erasure or probe could find that
/// row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_nothing_would_lead_to_any_more_isnt_left_behind() {
    let w = world(&format!(
        "{JOURNEYS}; CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
         CREATE TRIGGER keep BEFORE DELETE ON ticket FOR EACH ROW WHEN (OLD.id = 21) EXECUTE FUNCTION keep()"
    ))
    .await;
    let mut rules = vec![
        rule("client", "id", "id", &[]),
        rule("booking", "client", "id", &[]),
        following("ticket", "booking", "booking"),
    ];
    for _ in 0..2 {
        let before = w.everything().await;
        let c = w.by(rules.clone());
        let answers = erase(&*c, &[id("1"), id("3")]).await.unwrap();
        let failure = answers[0].as_ref().unwrap_err();
        assert_eq!(failure.reason, FailureReason::StillThere);
        assert!(
            failure.detail.contains("rows of ticket were not erased"),
            "{failure}"
        );
        assert!(answers[1].is_ok(), "other subjects are unaffected");
        assert_eq!(w.everything().await, before, "the erasure is atomic");
        // Repeat with two rules for the table.
        rules.push(rule("ticket", "name", "id", &[]));
    }
    w.server.sql("DROP TRIGGER keep ON ticket").await;
    let c = w.by(rules);
    let evidence = erased(&*c, &[id("1")]).await;
    assert_eq!(taken(&evidence[0]), ["booking 1", "client 1", "ticket 1"]);
    proven(&*c, &[id("1")], &evidence).await;
}

/// Another session updates a row while the erasure waits for its lock. The row still belongs to the
/// subject, and skipping it would make it unreachable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_followed_row_that_is_changed_meanwhile_goes_all_the_same() {
    let w = world(JOURNEYS).await;
    let rules = vec![
        rule("booking", "client", "id", &[]),
        following("ticket", "booking", "booking"),
        rule("ticket", "name", "id", &[]),
    ];
    let limits = ConnectorLimits {
        lock: Duration::from_secs(20),
        response: Duration::from_secs(30),
        ..LIMITS
    };
    let database = w.database(&[&w.server.address]);
    let c = w.of(&target("app", Some(database), rules), limits);
    let mut admin = w.server.admin().await;
    let change = admin.transaction().await.unwrap();
    let written = "UPDATE ticket SET name = 'Eve' WHERE id = 21";
    change.batch_execute(written).await.unwrap();
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    let people = [id("1")];
    let (evidence, ()) = tokio::join!(erased(&*c, &people), async {
        until("the erasure waits for the lock", async || {
            w.server.value(waits).await == "1"
        })
        .await;
        change.commit().await.unwrap();
    });
    assert_eq!(taken(&evidence[0]), ["booking 1", "ticket 1"]);
    proven(&*c, &people, &evidence).await;
    let tickets = "SELECT string_agg(id::text, ' ') FROM ticket";
    assert_eq!(w.server.value(tickets).await, "22");
}

/// A `BEFORE DELETE` trigger decrements a counter in the parent row, or deletes the child rows.
/// Either conflicts with a statement that deletes both rows, if the trigger reaches the other row
/// first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn triggers_that_change_what_goes_as_well() {
    let tables = "DROP TABLE IF EXISTS parent, child; CREATE TABLE parent (id int PRIMARY KEY, name text, children int); \
         CREATE TABLE child (id int, parent int REFERENCES parent, name text); \
         INSERT INTO parent VALUES (1, 'Eva', 1), (2, 'Bob', 1); INSERT INTO child VALUES (11, 1, 'Eva'), (12, 2, 'Bob'); \
         GRANT SELECT, UPDATE, DELETE ON parent, child TO \"rights-w-worker\"";
    let w = world(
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
    let counting =
        "CREATE TRIGGER c BEFORE DELETE ON child FOR EACH ROW EXECUTE FUNCTION count_down()";
    let cascading =
        "CREATE TRIGGER c BEFORE DELETE ON parent FOR EACH ROW EXECUTE FUNCTION cascade()";
    for order in [rules.to_vec(), rules.iter().rev().cloned().collect()] {
        w.server.sql(&format!("{tables}; {counting}")).await;
        one_of_two(&w, order.clone()).await;
        w.server.sql(&format!("{tables}; {cascading}")).await;
        let c = w.by(order);
        let evidence = erased(&*c, &[id("1")]).await;
        assert_eq!(evidence[0].found(), Some(true));
        proven(&*c, &[id("1")], &evidence).await;
        assert_eq!(w.everything().await.len(), 2);
    }
    w.server
        .sql(&format!("{tables}; {counting}; {cascading}"))
        .await;
    let answers = erase(&*w.by(rules.to_vec()), &[id("1")]).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert!(failure.detail.contains("AFTER trigger"), "{failure}");
    assert_eq!(w.everything().await.len(), 4, "the erasure is atomic");
}

/// A letter belongs to both its sender and its recipient, including when they are the same subject
/// or are erased in the same batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_several_rules_find() {
    let w = world(
        "CREATE TABLE letter (id int, sender text, sender_name text, recipient text, recipient_name text, draft text); \
         INSERT INTO letter VALUES (1, 'eva', 'Eva', 'eva', 'Eva', NULL), (2, 'eva', 'Eva', 'bob', 'Bob', NULL), \
           (3, 'bob', 'Bob', 'cyd', 'Cyd', NULL), (4, 'cyd', 'Cyd', 'cyd', 'Cyd', NULL), (5, 'cyd', 'Cyd', 'bob', 'Bob', 'eva')",
    )
    .await;
    let c = w.by(vec![
        rule("letter", "sender", "id", &["sender_name", "sender"]),
        rule(
            "letter",
            "recipient",
            "id",
            &["recipient_name", "recipient"],
        ),
        rule("letter", "draft", "id", &[]),
    ]);
    let people = [id("eva"), id("bob")];
    let evidence = erased(&*c, &people).await;
    // Letter 5 is deleted as Eva's draft, although Bob was its recipient.
    assert_eq!(taken(&evidence[0]), ["letter 4"]);
    assert_eq!(taken(&evidence[1]), ["letter 3"]);
    proven(&*c, &people, &evidence).await;
    let left = "SELECT string_agg(id || ':' || coalesce(sender_name, '') || '>' || coalesce(recipient_name, ''), ' ' ORDER BY id) \
                FROM letter";
    assert_eq!(w.server.value(left).await, "1:> 2:> 3:>Cyd 4:Cyd>Cyd");
    let again = erased(&*c, &people).await;
    assert!(again.iter().all(|e| e.found() == Some(false)), "{again:?}");
}

/// Another session assigns a row to a different owner while the erasure waits for its lock. The row
/// no longer belongs to the subject.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_becomes_somebody_elses_meanwhile_stays() {
    let w = world(
        "CREATE TABLE note (id int, owner text, name text); INSERT INTO note VALUES (1, 'eva', 'Eva'), (2, 'eva', 'Eva'); \
         CREATE TABLE letter (id int, owner text, sender text, name text); \
         INSERT INTO letter VALUES (1, 'eva', 'bob', 'Eva'), (2, 'bob', 'eva', 'Eva'), (3, 'eva', 'eva', 'Eva')",
    )
    .await;
    let limits = ConnectorLimits {
        lock: Duration::from_secs(20),
        response: Duration::from_secs(30),
        ..LIMITS
    };
    // Test a single rule, and two rules of which one keeps its rows.
    let alone = vec![rule("note", "owner", "id", &[])];
    let together = vec![
        rule("letter", "owner", "id", &[]),
        rule("letter", "sender", "id", &["name"]),
    ];
    for (rules, given_away, left) in [
        (
            alone,
            "UPDATE note SET owner = 'bob' WHERE id = 1",
            "SELECT string_agg(id || name, ' ' ORDER BY id) FROM note",
        ),
        (
            together,
            "UPDATE letter SET owner = 'bob' WHERE id = 1; UPDATE letter SET sender = 'bob' WHERE id = 2",
            "SELECT string_agg(id || name, ' ' ORDER BY id) FROM letter",
        ),
    ] {
        let database = w.database(&[&w.server.address]);
        let c = w.of(&target("app", Some(database), rules), limits);
        let mut admin = w.server.admin().await;
        let change = admin.transaction().await.unwrap();
        change.batch_execute(given_away).await.unwrap();
        let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        let people = [id("eva")];
        let (evidence, ()) = tokio::join!(erased(&*c, &people), async {
            until("the erasure waits for the lock", async || {
                w.server.value(waits).await == "1"
            })
            .await;
            change.commit().await.unwrap();
        });
        proven(&*c, &people, &evidence).await;
        let expected = if left.ends_with("note") {
            "1Eva"
        } else {
            "1Eva 2Eva"
        };
        assert_eq!(w.server.value(left).await, expected);
    }
}
