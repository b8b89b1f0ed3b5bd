//! Tests for withholding values from exports and for recognizing secrets.

use serde_json::json;

use super::*;
use domicile_erasure::secret_names::is_secret_name;
use domicile_requests::model::Identifiers;

fn strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn table(schema: &str, table: &str, columns: &[&str], exported: bool) -> TableColumns {
    TableColumns {
        schema: schema.into(),
        table: table.into(),
        columns: strings(columns),
        exported,
        partition_of: Vec::new(),
    }
}

fn catalog() -> Vec<TableColumns> {
    vec![
        table("public", "customer", &["id", "ssn", "address"], true),
        table("public", "address", &["street"], true),
        table("archive", "customer", &["password"], false),
        table("eu", "a.b", &["c.d"], false),
    ]
}

fn messages() -> Layout {
    Layout::Messages(strings(&["eu.orders"]), &["json", "headers"])
}

fn redacted(layout: &Layout, entry: &str, collection: &str, record: &Value) -> Value {
    let entries = strings(&[entry]);
    let selectors = resolve(&entries, layout, &catalog()).unwrap();
    let cursors = cursors(&selectors, layout, collection);
    Redactor::new(*layout == Layout::Keys).redact_record(record, &cursors)
}

fn marker() -> Value {
    json!({"withheld": true})
}

#[test]
fn withholds_column_with_or_without_schema() {
    let row = json!({"id": 1, "ssn": "s"});
    for entry in [
        "customer.ssn",
        "public.customer.ssn",
        "*.ssn",
        "*.customer.ssn",
    ] {
        for collection in ["customer", "public.customer", "\"public\".\"customer\""] {
            let row = redacted(&Layout::Tables, entry, collection, &row);
            assert_eq!(
                row,
                json!({"id": 1, "ssn": marker()}),
                "{entry} {collection}"
            );
        }
    }
    assert_eq!(
        redacted(&Layout::Tables, "customer.ssn", "address", &row),
        row
    );
    let quoted = redacted(
        &Layout::Tables,
        r#"eu."a.b"."c.d""#,
        r#"eu."a.b""#,
        &json!({"c.d": 1}),
    );
    assert_eq!(quoted, json!({"c.d": marker()}));
}

#[test]
fn catalog_distinguishes_schema_from_nested_field() {
    let (entry, row) = ("customer.address.street", json!({"street": "s"}));
    assert_eq!(redacted(&Layout::Tables, entry, "address", &row), row);
    let customer = redacted(&Layout::Tables, entry, "customer", &json!({"address": row}));
    assert_eq!(customer, json!({"address": {"street": marker()}}));
}

#[test]
fn nested_fields_are_withheld_in_every_encoding() {
    for (value, expected) in [
        (
            json!([{"pin": 1, "n": 2}, {"pin": null}]),
            json!([{"pin": marker(), "n": 2}, {"pin": null}]),
        ),
        (
            json!(r#"{"\u0070in": 1}"#),
            json!(r#"{"pin":{"withheld":true}}"#),
        ),
        (json!(r#"{"n": 1.50}"#), json!(r#"{"n": 1.50}"#)),
        (json!("pin: 1"), marker()),
        (json!("n: 1"), json!("n: 1")),
        (json!(format!("{}\"pin\"", "[".repeat(100_000))), marker()),
        (json!({"base64": "AA=="}), marker()),
        (json!({"file": "keys/1"}), marker()),
        (
            json!([{"name": "pin", "value": "1"}]),
            json!([{"name": "pin", "value": marker()}]),
        ),
    ] {
        let record = redacted(
            &Layout::Keys,
            "keys.value.pin",
            "keys",
            &json!({"value": value}),
        );
        assert_eq!(record["value"], expected);
    }
    let dotted = json!({"user.pin": 1, "user.name": "n"});
    let expected = json!({"user.pin": marker(), "user.name": "n"});
    assert_eq!(
        redacted(&Layout::Indices, "*.user.pin", "users-01", &dotted),
        expected
    );
}

#[test]
fn withholds_message_payload_in_every_form() {
    for form in ["text", "base64", "file"] {
        let value = if form == "text" { "pin=1" } else { "AA==" };
        let record = json!({"offset": 1, form: value});
        let record = redacted(&messages(), "eu.orders.json.pin", "eu.orders", &record);
        assert_eq!(record, json!({"offset": 1, form: marker()}));
    }
}

#[test]
fn withholds_file_that_may_contain_selected_field() {
    let entries = strings(&["users.login.pin"]);
    let layout = Layout::Collections(strings(&["users"]));
    let selectors = resolve(&entries, &layout, &[]).unwrap();
    let covered =
        |collection, field: &[&str]| covers(cursors(&selectors, &layout, collection), field);
    assert!(covered("users", &["login"]));
    assert!(covered("users", &["login", "pin"]));
    assert!(covered("users", &["login", "pin", "old"]));
    assert!(!covered("users", &["login", "photo"]));
    assert!(!covered("orders", &["login", "pin"]));
}

#[test]
fn rejects_entry_that_cannot_match() {
    for (layout, entry) in [
        (Layout::Tables, "customer.SSN"),
        (Layout::Tables, "customers.ssn"),
        (Layout::Tables, "eu.customer.ssn"),
        (Layout::Tables, "customer.password"),
        (Layout::Collections(strings(&["users"])), "user.pin"),
        (Layout::Indices, "users.pin"),
        (Layout::Keys, "keys.pin"),
        (Layout::Keys, "session.value"),
        (messages(), "eu.orders.pin"),
        (messages(), "orders.json"),
        (Layout::Objects, "*.pin"),
        (Layout::Service, "pin"),
    ] {
        let entries = strings(&[entry]);
        let failure = resolve(&entries, &layout, &catalog()).expect_err(entry);
        assert!(failure.detail.contains(entry), "{failure}");
    }
}

#[test]
fn rejects_entry_if_one_tenant_lacks_column() {
    let tenants = [
        table("a", "customer", &["id", "ssn"], true),
        table("b", "customer", &["id", "tin"], true),
    ];
    for (entry, is_accepted) in [
        ("customer.ssn", false),
        ("*.ssn", false),
        ("*.customer.ssn", false),
        ("a.customer.ssn", true),
        ("customer.id", true),
    ] {
        let entries = strings(&[entry]);
        let result = resolve(&entries, &Layout::Tables, &tenants);
        assert_eq!(result.is_ok(), is_accepted, "{entry}");
    }
}

#[test]
fn secrets_are_recognized_by_name() {
    let secrets = "password_hash encrypted_password PasswordDigest userpassword pass passwd reset_password_token apiKey API_KEY \
        ssn SSNNumber social_security_number tax_id passport_no card_number cardNumber cvv iban otp_secret Authorization";
    for name in secrets.split(' ') {
        assert!(is_secret_name(name), "{name}");
    }
    let others = "id email key shipping pinned secretary classname boarding_pass password_changed_at token_id credit_card_type \
        tax_rate card_last4 _";
    for name in others.split(' ') {
        assert!(!is_secret_name(name), "{name}");
    }
}

#[test]
fn secrets_are_counted_under_names_without_personal_data() {
    let subject: Identifiers = [("login", "Ada")].into_iter().collect();
    let mut secrets = SecretRedactor::new(&Layout::Tables, &[], &subject);
    let mut row = json!({
        "password_hash": "s3cr3t", "ssn": marker(), "pin": null, "has_password": true,
        "settings": r#"{"grace": {"api_key": "s3cr3t"}}"#,
        "a": {"token:grace@example.com": "s3cr3t"}, "b": {"token_ada": "s3cr3t"}, "c": [{"token_20417": "s3cr3t"}],
    });
    secrets.redact_record("shop.customer", &mut row);
    assert!(!row.to_string().contains("s3cr3t"), "{row}");
    assert_eq!(
        json!(secrets.counts),
        json!({"customer.a.*": 1, "customer.b.*": 1, "customer.c.*": 1, "customer.password_hash": 1, "customer.settings.*.api_key": 1})
    );
}

#[test]
fn secrets_are_withheld_beyond_the_number_that_is_named() {
    let subject = Identifiers::default();
    let mut secrets = SecretRedactor::new(&Layout::Tables, &[], &subject);
    let mut row: Value = (0..40).map(|n| (format!("token_{n}"), "s3cr3t")).collect();
    secrets.redact_record("customer", &mut row);
    assert!(!row.to_string().contains("s3cr3t"), "{row}");
    assert_eq!((secrets.counts.len(), secrets.counts["*.*"]), (31, 10));
}

#[test]
fn secret_in_a_list_of_hash_fields_is_withheld() {
    let subject = Identifiers::default();
    let mut key =
        json!({"value": [{"name": "pin", "value": "1"}, {"name": "theme", "value": "dark"}]});
    SecretRedactor::new(&Layout::Keys, &[], &subject).redact_record("keys", &mut key);
    assert_eq!(
        key["value"],
        json!([{"name": "pin", "value": marker()}, {"name": "theme", "value": "dark"}])
    );
}
