//! Tests opt-outs on PostgreSQL, MariaDB and the example webhook, and corrections at the webhook.

use domicile::api::rights_targets::OptOutPurpose::{Advertising, Marketing, Profiling, Sale};
use domicile::connectors::{Connector, FailureReason, SubjectResults};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{CorrectionValues, Severity};
use domicile::requests::workflow_file::{System, Target};
use serde_json::{Value, from_value, json};

use super::mysql::{self, MariaDbFixture};
use super::postgres::{self, postgres_with_schema, rule};
use super::suite::{TEST_LIMITS, TargetFixture as _, as_subjects, identifiers};
use super::webhook::{self, WebhookFixture};

/// The flag of `b` is NULL, `c` has already opted out, `d` violates a constraint, a trigger resets
/// the flag of `e`, and `f` makes no request.
const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY, email varchar(9), no_sale boolean, mail varchar(3), \
        CHECK (email <> 'd' OR NOT no_sale)); \
    INSERT INTO customer VALUES (1, 'a', false, 'on'), (2, 'b', NULL, NULL), (3, 'c', true, 'on'), (4, 'd', false, 'on'), \
        (5, 'e', false, 'on'), (6, 'f', false, 'on')";

fn with_rules(mut target: Target, rules: Value) -> Target {
    if let System::PostgreSql { erase, opt_out, .. } | System::MySql { erase, opt_out, .. } =
        &mut target.system
    {
        let by_email = json!({"table": "customer", "where": {"email": "email"}, "compare": [{"column": "email", "like": "AnyCase"}]});
        *erase = vec![
            rule("customer", "id", "customerId", &[]),
            from_value(by_email).unwrap(),
        ];
        *opt_out = from_value(rules).unwrap();
    }
    target
}

fn opt_out_rule(purpose: &str, table: &str, set: &Value) -> Value {
    json!({"purposes": [purpose], "table": table, "where": {"email": "email"}, "set": set})
}

async fn blocking_findings(connector: &dyn Connector) -> String {
    let findings = connector.check().await.unwrap().into_iter();
    findings
        .filter(|f| f.severity == Severity::Blocking)
        .map(|f| f.detail)
        .collect()
}

fn found(results: SubjectResults<Evidence>) -> Vec<Result<bool, FailureReason>> {
    results
        .into_iter()
        .map(|result| result.map(|e| e.found().unwrap()).map_err(|e| e.reason))
        .collect()
}

/// `emails_where` concatenates the addresses of the customers that satisfy a condition.
async fn assert_opt_outs(
    build: impl Fn(Value) -> Box<dyn Connector>,
    emails_where: impl AsyncFn(&str) -> String,
) {
    // Only the erasure rule says that the addresses match in any case.
    let subjects =
        ["A", "b", "c", "d", "e", "unknown"].map(|email| identifiers(&[("email", email)]));
    let subjects = as_subjects(&subjects);
    for (table, set, expected) in [
        ("client", json!({"no_sale": "true"}), "no table"),
        ("customer", json!({"no_sail": "true"}), "no_sail"),
        ("customer", json!({"no_sale": "maybe"}), "customer.no_sale"),
        (
            "customer",
            json!({"mail": "never"}),
            "`set` value for customer.mail",
        ),
    ] {
        let findings = blocking_findings(&*build(json!([opt_out_rule("sale", table, &set)]))).await;
        assert!(
            findings.starts_with("optOut: ") && findings.contains(expected),
            "{expected}: {findings}"
        );
    }
    let without_values = build(json!([opt_out_rule("sale", "customer", &json!({}))]));
    without_values
        .opt_out(&subjects, &[Sale])
        .await
        .unwrap_err();

    let connector = build(json!([
        opt_out_rule("sale", "customer", &json!({"no_sale": "true"})),
        opt_out_rule("marketing", "customer", &json!({"mail": "off"})),
    ]));
    assert_eq!(blocking_findings(&*connector).await, "");
    connector
        .opt_out(&subjects, &[Profiling])
        .await
        .unwrap_err();
    let results = connector
        .opt_out(&subjects, &[Sale, Advertising])
        .await
        .unwrap();
    assert_eq!(results[1].as_ref().unwrap()["rows"], json!({"customer": 1}));
    assert_eq!(
        found(results),
        [
            Ok(true),
            Ok(true),
            Ok(true),
            Err(FailureReason::Refused),
            Err(FailureReason::StillThere),
            Ok(false)
        ]
    );
    assert_eq!(emails_where("no_sale").await, "abc");

    let results = connector.opt_out(&subjects[1..3], &[Sale, Marketing]).await;
    assert_eq!(found(results.unwrap()), [Ok(true), Ok(true)]);
    assert_eq!(emails_where("mail = 'off'").await, "bc");
    assert_eq!(emails_where("true").await, "abcdef");

    let mut exact = opt_out_rule("marketing", "customer", &json!({"mail": "no"}));
    exact["compare"] = json!([{"column": "email", "like": "Exact"}]);
    let results = build(json!([exact]))
        .opt_out(&subjects[..2], &[Marketing])
        .await
        .unwrap();
    let missed = &results[0].as_ref().unwrap_err().detail;
    assert!(missed.contains("use the same `compare`"), "{missed}");
    assert_eq!(found(results), [Err(FailureReason::StillThere), Ok(true)]);
    assert_eq!(emails_where("mail = 'no'").await, "b");

    // A rule with another identifier inherits nothing, so it is stricter too.
    let mut by_contact = opt_out_rule("sale", "customer", &json!({"no_sale": "true"}));
    by_contact["where"] = json!({"email": "contact"});
    let subjects = ["F", "e"].map(|email| identifiers(&[("contact", email)]));
    let results = build(json!([by_contact]))
        .opt_out(&as_subjects(&subjects), &[Sale])
        .await;
    for (result, cause) in results.unwrap().into_iter().zip(["`compare`", "trigger"]) {
        let detail = result.unwrap_err().detail;
        assert!(detail.contains(cause), "{detail}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_sets_and_verifies_flags_of_requested_purposes() {
    let fixture = postgres_with_schema(SCHEMA).await;
    // A store counts calls of `domicile.replayed` as erasures, so an opt-out must make none.
    let setup = "DROP FUNCTION domicile.replayed; \
        CREATE FUNCTION reset_flag() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.no_sale := false; RETURN NEW; END'; \
        CREATE TRIGGER reset_flag BEFORE UPDATE ON customer FOR EACH ROW WHEN (NEW.id = 5) EXECUTE FUNCTION reset_flag()";
    fixture.server.execute(setup).await;
    let target = postgres::target(
        "app",
        Some(fixture.database(&[&fixture.server.address])),
        Vec::new(),
    );
    let build =
        |rules| fixture.connector_for_target(&with_rules(target.clone(), rules), TEST_LIMITS);
    assert_opt_outs(build, async |condition| {
        fixture
            .server
            .query_value(&format!(
                "SELECT string_agg(email, '' ORDER BY id) FROM customer WHERE {condition}"
            ))
            .await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_sets_and_verifies_flags_of_requested_purposes() {
    let fixture = MariaDbFixture::with_schema(&[], SCHEMA).await;
    let trigger = "CREATE TRIGGER reset_flag BEFORE UPDATE ON customer FOR EACH ROW SET NEW.no_sale = NEW.no_sale AND NEW.id <> 5";
    fixture.server.execute(trigger).await;
    let build =
        |rules| fixture.connector_for_target(&with_rules(mysql::target("shop", Vec::new()), rules));
    assert_opt_outs(build, async |condition| {
        fixture
            .server
            .query_column(&format!(
                "SELECT email FROM customer WHERE {condition} ORDER BY id"
            ))
            .await
            .concat()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn example_webhook_applies_opt_outs_and_corrections() {
    let fixture = WebhookFixture::new().await;
    fixture.sql(
        "CREATE TABLE opt_out (email, purpose, PRIMARY KEY (email, purpose))",
        &[],
    );
    fixture.sql("ALTER TABLE subscriber ADD name", &[]);
    fixture.sql(
        "INSERT INTO subscriber VALUES ('a', 'Adda'), ('b', 'Bo')",
        &[],
    );
    let build = |opt_out_path: &str| {
        let mut target = webhook::target(&fixture.url());
        if let System::Webhook(service) = &mut target.system {
            service.opt_out_url = Some(format!("{}/{opt_out_path}", fixture.url()));
            service.correct_url = Some(format!("{}/correct", fixture.url()));
        }
        webhook::webhook_connector(&target, fixture.credentials.path(), TEST_LIMITS)
    };
    assert!(
        blocking_findings(&*build("misspelled"))
            .await
            .contains("optOutURL")
    );
    let connector = build("opt-out");
    assert_eq!(blocking_findings(&*connector).await, "");

    let subjects = ["a", "unknown", "a"].map(|email| identifiers(&[("email", email)]));
    let subjects = as_subjects(&subjects);
    let results = connector.opt_out(&subjects, &[Sale, Marketing]).await;
    assert_eq!(found(results.unwrap()), [Ok(true), Ok(false), Ok(true)]);
    assert_eq!(
        fixture.sql("SELECT * FROM opt_out ORDER BY 2", &[]),
        [json!(["a", "marketing"]), json!(["a", "sale"])]
    );

    // Two corrections for one subject are not duplicates.
    let values = ["name", "name", "height"]
        .map(|field| CorrectionValues([(field.to_owned(), "Ada".to_owned())].into()));
    let results = connector.correct(&subjects, &values).await;
    assert_eq!(
        found(results.unwrap()),
        [Ok(true), Ok(false), Err(FailureReason::Refused)]
    );
    assert_eq!(
        fixture.sql("SELECT name FROM subscriber ORDER BY email", &[]),
        [json!(["Ada"]), json!(["Bo"])]
    );
}
