//! Tests the validation of `RightsWorkflow` objects.

use serde_json::{Value, json};

use super::{
    RIGHTS_WORKFLOW, assert_accepted, assert_rejected, parse_yaml, validation_errors, with_field,
};

#[test]
fn target_requires_exactly_the_block_of_its_type() {
    let sample = RIGHTS_WORKFLOW;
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
        let target = parse_yaml(sample)["spec"]["targets"][i].clone();
        assert_eq!(target["type"], *kind);
        let block = kind.to_lowercase();
        let expected = format!(
            "is of type {kind}: set the field {block} and remove the fields for other target types"
        );
        let mut without_block = target.clone();
        without_block
            .as_object_mut()
            .expect("an object")
            .remove(&block);
        without_block["region"] = json!("us-west");
        assert_rejected(
            sample,
            &format!("/spec/targets/{i}"),
            &without_block,
            &expected,
        );

        let other = if i == 1 { 3 } else { 1 };
        let other = parse_yaml(sample)["spec"]["targets"][other].clone();
        let other_block = other["type"].as_str().expect("a type").to_lowercase();
        let mut with_both = target;
        with_both[&other_block] = other[&other_block].clone();
        assert_rejected(sample, &format!("/spec/targets/{i}"), &with_both, &expected);
    }
}

#[test]
fn manual_target_has_no_region() {
    let mut target = json!({"name": "vendor", "type": "Manual"});
    assert_rejected(
        RIGHTS_WORKFLOW,
        "/spec/targets/1",
        &target,
        "manual is required",
    );
    target["manual"] = json!({"kinds": ["opt-out"], "identifiers": ["customerId"]});
    assert_accepted(RIGHTS_WORKFLOW, "/spec/targets/1", &target);
    target["region"] = json!("us-west");
    assert_rejected(RIGHTS_WORKFLOW, "/spec/targets/1", &target, "remove region");
}

#[test]
fn mail_has_exactly_one_sender() {
    let mail = |from: &str| json!({"region": "us-west", "from": from, "urlFrom": {"secretKeyRef": {"name": "smtp", "key": "url"}}});
    for from in [
        "privacy@example.com",
        "Müller Privacy <privacy@example.com>",
    ] {
        assert_accepted(RIGHTS_WORKFLOW, "/spec/mail", &mail(from));
    }
    for from in [
        "privacy",
        "a@example.com, b@example.com",
        "A\r\nBcc: <a@example.com>",
    ] {
        assert_rejected(RIGHTS_WORKFLOW, "/spec/mail", &mail(from), "invalid sender");
    }
}

#[test]
fn portal_that_cannot_work_is_rejected() {
    let portal = json!({"url": "https://rights.example.com/", "otherMethods": "Call us.", "autoApprove": ["access"], "trustedProxies": ["fd00::/8"]});
    let url = json!({"secretKeyRef": {"name": "smtp", "key": "url"}});
    let mut spec = parse_yaml(RIGHTS_WORKFLOW)["spec"].take();
    spec["portal"] = portal;
    spec.as_object_mut().expect("an object").remove("mail");
    assert_rejected(RIGHTS_WORKFLOW, "/spec", &spec, "add spec.mail");
    spec["mail"] = json!({"region": "us-west", "from": "a@example.com", "urlFrom": url});
    assert_accepted(RIGHTS_WORKFLOW, "/spec", &spec);
    for (field, value, expected) in [
        ("url", json!("https://example.com/rights"), "url has a path"),
        ("otherMethods", json!(" "), "otherMethods is blank"),
        ("trustedProxies", json!(["10.0.0.1"]), "not a CIDR range"),
        (
            "autoApprove",
            json!(["correction"]),
            "only deletion and access",
        ),
    ] {
        let mut spec = spec.clone();
        spec["portal"][field] = value;
        assert_rejected(RIGHTS_WORKFLOW, "/spec", &spec, expected);
    }
    spec["portal"] =
        json!({"url": "https://example.com/rights", "otherMethods": "Call us.", "replicas": 0});
    assert_accepted(RIGHTS_WORKFLOW, "/spec", &spec);
}

#[test]
fn mail_headers_cannot_replace_or_inject_standard_headers() {
    let mail = |name: &str, value: &str| {
        let url = json!({"secretKeyRef": {"name": "smtp", "key": "url"}});
        json!({"region": "us-west", "from": "a@example.com", "urlFrom": url, "headers": [{"name": name, "value": value}]})
    };
    assert_accepted(
        RIGHTS_WORKFLOW,
        "/spec/mail",
        &mail("X-Options", r#"{"a": 1}"#),
    );
    for (name, value) in [
        ("Bcc", "b@example.com"),
        ("Message-ID", "<a@example.com>"),
        ("X-A: 1\r\nBcc", "b@example.com"),
        ("X-A", "1\r\nBcc: b@example.com"),
    ] {
        assert_rejected(RIGHTS_WORKFLOW, "/spec/mail", &mail(name, value), "headers");
    }
}

#[test]
fn target_requires_region_unless_it_references_store() {
    let sample = RIGHTS_WORKFLOW;
    assert_rejected(
        sample,
        "/spec/targets/1/region",
        &Value::Null,
        "target sessions needs a region",
    );
    assert_rejected(
        sample,
        "/spec/targets/0/region",
        &json!("us-west"),
        "target accounts takes its regions from its store",
    );
    assert_rejected(
        sample,
        "/spec/targets/1/region",
        &json!("us-east"),
        "a target is in a region without a worker pool",
    );
    let url = json!({"secretKeyRef": {"name": "accounts", "key": "url"}});
    assert_rejected(
        sample,
        "/spec/targets/0/postgresql/urlFrom",
        &url,
        "exactly one of storeRef and urlFrom",
    );
    let external_target = json!({"name": "accounts", "type": "PostgreSQL", "region": "us-west",
        "postgresql": {"urlFrom": url, "erase": [{"table": "customer", "where": {"id": "customerId"}}]}});
    assert_accepted(sample, "/spec/targets/0", &external_target);
}

#[test]
fn rejects_undeclared_identifiers() {
    let sample = RIGHTS_WORKFLOW;
    for (pointer, value, expected) in [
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
        assert_rejected(
            sample,
            &format!("/spec/targets/{pointer}"),
            &json!(value),
            expected,
        );
    }
    assert_accepted(
        sample,
        "/spec/targets/1/redis/keys/1",
        &json!("{email}:{customerId}:{email}:{customerId}"),
    );
}

#[test]
fn treats_doubled_braces_as_literals() {
    let sample = RIGHTS_WORKFLOW;
    for (pointer, key) in [
        ("1/redis/keys/1", "{{user:{customerId}}}:cart"),
        ("1/redis/keys/1", "*{{{customerId}}}*"),
        ("1/redis/keys/1", "{{a}}{email}{{{customerId}}}"),
        ("4/kafka/topics/0/key", "{{\"id\":{customerId}}}"),
        (
            "4/kafka/topics/0/key",
            "{{\"a\":{{\"b\":{customerId}}},\"c\":{email}}}",
        ),
    ] {
        assert_accepted(sample, &format!("/spec/targets/{pointer}"), &json!(key));
    }
    for (pointer, key, expected) in [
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
        assert_rejected(
            sample,
            &format!("/spec/targets/{pointer}"),
            &json!(key),
            expected,
        );
    }
}

#[test]
fn rejects_rules_that_could_match_several_subjects() {
    let sample = RIGHTS_WORKFLOW;
    for (pointer, value, expected) in [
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
        assert_rejected(
            sample,
            &format!("/spec/targets/{pointer}"),
            &value,
            expected,
        );
    }
}

#[test]
fn withhold_entry_must_be_field_or_wildcard() {
    let pointer = "/spec/targets/0/withhold";
    let valid = json!([
        "*",
        "customer.ssn",
        "*.a.*.größe",
        r#"shop."eu.orders"."a""b""#
    ]);
    assert_accepted(RIGHTS_WORKFLOW, pointer, &valid);
    for entry in [
        "ssn",
        "customer.",
        "customer..ssn",
        "\"customer.ssn",
        "gr\u{FFFD}n.pin",
    ] {
        let errors =
            validation_errors(&with_field(RIGHTS_WORKFLOW, pointer, &json!([entry])), None);
        assert!(!errors.is_empty(), "{entry}");
    }
}

#[test]
fn accepts_unusual_collection_index_and_field_names() {
    let sample = RIGHTS_WORKFLOW;
    for (pointer, value) in [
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
        assert_accepted(sample, &format!("/spec/targets/{pointer}"), &value);
    }
}

#[test]
fn replacement_values_need_cleared_columns_and_valid_text() {
    let pointer = "/spec/targets/0/postgresql/erase/1/clearWith";
    assert_accepted(RIGHTS_WORKFLOW, pointer, &json!({"name": "gelöscht"}));
    let unlisted = "not listed in clearColumns";
    for (pointer, value, expected) in [
        (pointer, json!({"name": "a", "city": "b"}), unlisted),
        (pointer, json!({"name": "gel\u{FFFD}scht"}), "FFFD"),
        // This rule has no `clearColumns`, and would delete the rows.
        (
            "/spec/targets/0/postgresql/erase/0/clearWith",
            json!({"name": "a"}),
            unlisted,
        ),
    ] {
        assert_rejected(RIGHTS_WORKFLOW, pointer, &value, expected);
    }
}

/// The regexes for key patterns accept any word, and leave this check to the rules of the spec.
#[test]
fn placeholder_must_be_an_identifier() {
    for list in [
        "1/redis/keys/0",
        "3/nats/subjects/0",
        "4/kafka/topics/0/key",
        "5/s3/prefixes/0",
        "5/s3/objects/0",
    ] {
        for key in ["a/{Email}/", "a/{_}/", "a/{email}/{1}/"] {
            let pointer = format!("/spec/targets/{list}");
            assert_rejected(RIGHTS_WORKFLOW, &pointer, &json!(key), "spec.identifiers");
        }
    }
}

#[test]
fn take_out_rule_must_match_on_its_array() {
    let sample = RIGHTS_WORKFLOW;
    let (mongodb_rule, opensearch_rule) = (
        "/spec/targets/8/mongodb/erase/0",
        "/spec/targets/2/opensearch/erase/0",
    );
    let take_out_rule = |name: &str, field: &str| json!({name: "chat", "where": {field: "email"}, "takeOut": "members", "only": {"type": 1}});
    for (pointer, name) in [(mongodb_rule, "collection"), (opensearch_rule, "index")] {
        for field in ["members", "members.email"] {
            assert_accepted(sample, pointer, &take_out_rule(name, field));
        }
        for field in ["membership", "member", "authors.members"] {
            assert_rejected(
                sample,
                pointer,
                &take_out_rule(name, field),
                "must match on the array in takeOut",
            );
        }
    }
    let mut both = take_out_rule("collection", "members");
    both["clearFields"] = json!(["title"]);
    assert_rejected(
        sample,
        mongodb_rule,
        &both,
        "takeOut and clearFields cannot be combined",
    );
}

#[test]
fn rejects_invalid_workflow_specs() {
    let sample = RIGHTS_WORKFLOW;
    for (pointer, value, expected) in [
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
        assert_rejected(sample, pointer, &value, expected);
    }
    let mut without_selectors = parse_yaml(sample)["spec"]["targets"][5]["s3"].clone();
    without_selectors["prefixes"] = json!([]);
    without_selectors["objects"] = json!([]);
    assert_rejected(
        sample,
        "/spec/targets/5/s3",
        &without_selectors,
        "must select the data subject's objects",
    );

    let mut pools = parse_yaml(sample)["spec"]["workers"]["pools"].clone();
    pools
        .as_array_mut()
        .expect("a list")
        .push(json!({"region": "us-west", "max": 1}));
    assert_rejected(sample, "/spec/workers/pools", &pools, "is there twice");

    let mut gdpr_only = with_field(sample, "/spec/regimes", &json!(["eu-gdpr"]));
    gdpr_only["spec"]["retention"]["closedRequestsMonths"] = json!(12);
    assert_eq!(validation_errors(&gdpr_only, None), Vec::<String>::new());
}
