//! Tests the validation of `RightsWorkflow` objects.

use serde_json::{Value, json};

use super::{RIGHTS_WORKFLOW, accepted, changed, parsed, refusals, refused};

#[test]
fn a_target_has_exactly_the_block_of_its_type() {
    let w = RIGHTS_WORKFLOW;
    for (i, kind) in [
        "PostgreSQL",
        "Redis",
        "OpenSearch",
        "NATS",
        "Kafka",
        "S3",
        "Webhook",
        "MySQL",
        "MongoDB",
    ]
    .iter()
    .enumerate()
    {
        let target = parsed(w)["spec"]["targets"][i].clone();
        assert_eq!(target["type"], *kind);
        let block = kind.to_lowercase();
        let says = format!(
            "is of type {kind}: set the field {block} and remove the fields for other target types"
        );
        let mut without = target.clone();
        without.as_object_mut().expect("an object").remove(&block);
        without["region"] = json!("us-west");
        refused(w, &format!("/spec/targets/{i}"), &without, &says);

        let other = if i == 1 { 3 } else { 1 };
        let other = parsed(w)["spec"]["targets"][other].clone();
        let other_block = other["type"].as_str().expect("a type").to_lowercase();
        let mut with_both = target;
        with_both[&other_block] = other[&other_block].clone();
        refused(w, &format!("/spec/targets/{i}"), &with_both, &says);
    }
}

#[test]
fn a_target_says_where_it_is_unless_its_store_does() {
    let w = RIGHTS_WORKFLOW;
    refused(
        w,
        "/spec/targets/1/region",
        &Value::Null,
        "target sessions needs a region",
    );
    refused(
        w,
        "/spec/targets/0/region",
        &json!("us-west"),
        "target accounts takes its regions from its store",
    );
    refused(
        w,
        "/spec/targets/1/region",
        &json!("us-east"),
        "a target is in a region without a worker pool",
    );
    let url = json!({"secretKeyRef": {"name": "accounts", "key": "url"}});
    refused(
        w,
        "/spec/targets/0/postgresql/urlFrom",
        &url,
        "exactly one of storeRef and urlFrom",
    );
    let elsewhere = json!({"name": "accounts", "type": "PostgreSQL", "region": "us-west",
        "postgresql": {"urlFrom": url, "erase": [{"table": "customer", "where": {"id": "customerId"}}]}});
    accepted(w, "/spec/targets/0", &elsewhere);
}

#[test]
fn every_identifier_that_is_used_is_declared() {
    let w = RIGHTS_WORKFLOW;
    for (at, value, says) in [
        (
            "0/postgresql/erase/1/where/customer_id",
            "customer",
            "the where field of a PostgreSQL or MySQL",
        ),
        (
            "7/mysql/erase/0/where/Id",
            "customer",
            "the where field of a PostgreSQL or MySQL",
        ),
        (
            "2/opensearch/erase/0/where/id",
            "customer",
            "the where field of an OpenSearch or MongoDB",
        ),
        (
            "8/mongodb/erase/0/where/id",
            "customer",
            "the where field of an OpenSearch or MongoDB",
        ),
        (
            "1/redis/keys/1",
            "mail:{mail}",
            "a key pattern of a Redis target",
        ),
        (
            "1/redis/keys/1",
            "a:{email}:{email}:{email}:{mail}",
            "a key pattern of a Redis target",
        ),
        (
            "1/redis/keys/1",
            "{mail}:{email}",
            "a key pattern of a Redis target",
        ),
        (
            "3/nats/subjects/0",
            "orders.{customer}",
            "a subject pattern of a NATS target",
        ),
        (
            "4/kafka/topics/0/key",
            "{customer}",
            "a key pattern of a Kafka target",
        ),
        (
            "5/s3/prefixes/0",
            "uploads/{customer}/",
            "a prefix or object pattern of an S3 target",
        ),
        (
            "5/s3/objects/0",
            "avatars/{customer}",
            "a prefix or object pattern of an S3 target",
        ),
        (
            "6/webhook/identifiers/0",
            "phone",
            "a Webhook target lists an undeclared identifier",
        ),
    ] {
        refused(w, &format!("/spec/targets/{at}"), &json!(value), says);
    }
    accepted(
        w,
        "/spec/targets/1/redis/keys/1",
        &json!("{email}:{customerId}:{email}:{customerId}"),
    );
}

#[test]
fn a_brace_that_is_written_twice_stands_for_itself() {
    let w = RIGHTS_WORKFLOW;
    for (at, key) in [
        ("1/redis/keys/1", "{{user:{customerId}}}:cart"),
        ("1/redis/keys/1", "*{{{customerId}}}*"),
        ("1/redis/keys/1", "{{a}}{email}{{{customerId}}}"),
        ("4/kafka/topics/0/key", "{{\"id\":{customerId}}}"),
        (
            "4/kafka/topics/0/key",
            "{{\"a\":{{\"b\":{customerId}}},\"c\":{email}}}",
        ),
    ] {
        accepted(w, &format!("/spec/targets/{at}"), &json!(key));
    }
    for (at, key, says) in [
        (
            "1/redis/keys/1",
            "{{{mail}}}",
            "a key pattern of a Redis target",
        ),
        (
            "1/redis/keys/1",
            "{{customerId}}",
            "a key must have one to four placeholders",
        ),
        (
            "1/redis/keys/1",
            "{{user:{customerId}}:cart",
            "a key must have one to four placeholders",
        ),
        ("1/redis/keys/1", "{{{customerId}*", "put a separator"),
        (
            "4/kafka/topics/0/key",
            "{{\"id\":{customer}}}",
            "a key pattern of a Kafka target",
        ),
        (
            "4/kafka/topics/0/key",
            "{{{customerId}{email}}}",
            "put a separator",
        ),
    ] {
        refused(w, &format!("/spec/targets/{at}"), &json!(key), says);
    }
}

#[test]
fn a_rule_that_would_match_more_than_one_person_is_refused() {
    let w = RIGHTS_WORKFLOW;
    for (at, value, says) in [
        ("0/postgresql/erase/0/where", json!({}), "too few"),
        (
            "0/postgresql/erase/0/where",
            json!({"a\nb": "customerId"}),
            "a column name must",
        ),
        (
            "8/mongodb/erase/0/where",
            json!({"$where": "customerId"}),
            "a field name must",
        ),
        (
            "2/opensearch/erase/0/where",
            json!({"a\nb": "customerId"}),
            "a field name must",
        ),
        (
            "5/s3/objects/0",
            json!("avatars"),
            "an object key must have one to four placeholders",
        ),
        (
            "4/kafka/topics/0/key",
            json!("customer"),
            "a key must have one to four placeholders",
        ),
        (
            "1/redis/keys/0",
            json!("session:*"),
            "a key must have one to four placeholders",
        ),
        (
            "1/redis/keys/0",
            json!("session:{customerId}:{"),
            "a key must have one to four placeholders",
        ),
        (
            "1/redis/keys/0",
            json!("session:{customerId}:?"),
            "a key must have one to four placeholders",
        ),
        (
            "1/redis/keys/0",
            json!("session:{customerId}*"),
            "put a separator",
        ),
        ("1/redis/keys/0", json!("*{customerId}"), "put a separator"),
        (
            "1/redis/keys/0",
            json!("{customerId}{email}"),
            "put a separator",
        ),
        (
            "3/nats/subjects/0",
            json!("orders.>"),
            "a NATS subject must have one to four placeholders",
        ),
        (
            "3/nats/subjects/0",
            json!("{customerId}{email}"),
            "put a separator",
        ),
        (
            "4/kafka/topics/0/key",
            json!("{customerId}{email}"),
            "put a separator",
        ),
        (
            "5/s3/prefixes/0",
            json!("uploads/{customerId}"),
            "end a prefix with a separator",
        ),
        (
            "5/s3/prefixes/0",
            json!("uploads/"),
            "a prefix must have one to four placeholders",
        ),
        (
            "5/s3/objects/0",
            json!("{customerId}{email}"),
            "put a separator",
        ),
    ] {
        refused(w, &format!("/spec/targets/{at}"), &value, says);
    }
}

#[test]
fn a_withhold_entry_names_a_field_or_everything() {
    let at = "/spec/targets/0/withhold";
    let valid = json!([
        "*",
        "customer.ssn",
        "*.a.*.größe",
        r#"shop."eu.orders"."a""b""#
    ]);
    accepted(RIGHTS_WORKFLOW, at, &valid);
    for entry in [
        "ssn",
        "customer.",
        "customer..ssn",
        "\"customer.ssn",
        "gr\u{FFFD}n.pin",
    ] {
        let found = refusals(&changed(RIGHTS_WORKFLOW, at, &json!([entry])), None);
        assert!(!found.is_empty(), "{entry}");
    }
}

#[test]
fn collections_indices_and_their_fields_have_any_name() {
    let w = RIGHTS_WORKFLOW;
    for (at, value) in [
        ("8/mongodb/erase/0/collection", json!("Kunden 2024")),
        (
            "8/mongodb/erase/0/where",
            json!({"e-mail.größe in cm": "customerId", "名": "email"}),
        ),
        ("8/mongodb/erase/0/clearFields", json!(["first name.a b"])),
        ("2/opensearch/erase/0/index", json!("kunden-größe+1")),
        (
            "2/opensearch/erase/0/where",
            json!({"e mail.größe": "email"}),
        ),
    ] {
        accepted(w, &format!("/spec/targets/{at}"), &value);
    }
}

#[test]
fn a_person_is_taken_out_of_a_list_by_a_field_of_it() {
    let w = RIGHTS_WORKFLOW;
    let (documents, indices) = (
        "/spec/targets/8/mongodb/erase/0",
        "/spec/targets/2/opensearch/erase/0",
    );
    let by = |name: &str, field: &str| json!({name: "chat", "where": {field: "email"}, "takeOut": "members", "only": {"type": 1}});
    for (at, name) in [(documents, "collection"), (indices, "index")] {
        for field in ["members", "members.email"] {
            accepted(w, at, &by(name, field));
        }
        refused(
            w,
            at,
            &by(name, "membership"),
            "must match on the array in takeOut",
        );
    }
    let mut both = by("collection", "members");
    both["clearFields"] = json!(["title"]);
    refused(
        w,
        documents,
        &both,
        "takeOut and clearFields cannot be combined",
    );
}

#[test]
fn contradictions_in_a_workflow_are_refused() {
    let w = RIGHTS_WORKFLOW;
    for (at, value, says) in [
        ("/metadata/name", json!("9lives"), "a RightsWorkflow's name"),
        ("/spec/regimes", json!([]), "too few"),
        ("/spec/regimes", json!(["eu-gdrp"]), "is none of"),
        (
            "/spec/regimes",
            json!(["eu-gdpr", "eu-gdpr"]),
            "is there twice",
        ),
        (
            "/spec/workers/pools/0/min",
            json!(41),
            "in pool us-west, min is greater than max",
        ),
        (
            "/spec/gateway/replicas",
            json!({"min": 7}),
            "min is greater than max",
        ),
        (
            "/spec/retention/closedRequestsMonths",
            json!(12),
            "at least 24 months",
        ),
        ("/spec/targets/1/name", json!("accounts"), "is there twice"),
        (
            "/spec/targets/4/kafka/topics/0/key",
            Value::Null,
            "key is required when erasedBy is Tombstone",
        ),
        (
            "/spec/targets/4/kafka/topics/1/key",
            json!("{customerId}"),
            "key is required when erasedBy is Tombstone",
        ),
        (
            "/spec/targets/6/webhook/eraseURL",
            json!("http://newsletter.example"),
            "doesn't match",
        ),
        (
            "/spec/targets/6/webhook/eraseURL",
            json!("https://u:p@newsletter.example"),
            "doesn't match",
        ),
        (
            "/spec/targets/1/redis/urlFrom",
            json!("redis://u:p@sessions"),
            "is not of type",
        ),
    ] {
        refused(w, at, &value, says);
    }
    let mut nothing = parsed(w)["spec"]["targets"][5]["s3"].clone();
    nothing["prefixes"] = json!([]);
    nothing["objects"] = json!([]);
    refused(
        w,
        "/spec/targets/5/s3",
        &nothing,
        "must select the data subject's objects",
    );

    let mut pools = parsed(w)["spec"]["workers"]["pools"].clone();
    pools
        .as_array_mut()
        .expect("a list")
        .push(json!({"region": "us-west", "max": 1}));
    refused(w, "/spec/workers/pools", &pools, "is there twice");

    let mut european = changed(w, "/spec/regimes", &json!(["eu-gdpr"]));
    european["spec"]["retention"]["closedRequestsMonths"] = json!(12);
    assert_eq!(refusals(&european, None), Vec::<String>::new());
}
