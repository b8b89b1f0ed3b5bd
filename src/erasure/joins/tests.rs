//! Tests which joins are rejected as contradicting the keys, which undeclared joins are accepted,
//! and the related coverage findings.

use serde_json::{Value, json};

use super::*;
use crate::coverage::{self, TableColumns};
use crate::rule_graph::{Key, OnDelete};

fn resolved(keys: &str, rules: &Value) -> Result<Vec<RuleJoins>, JoinError> {
    with_graph(keys, rules, resolve)
}

/// Builds the graph of `rules` and of keys written as `table.column` (a primary key) or `table.column>parent.column`. `+` after a
/// primary key makes its last column auto-increment, and `!` after a foreign key makes it `ON DELETE CASCADE`.
fn with_graph<T>(keys: &str, rules: &Value, inspect: impl FnOnce(&RuleGraph<'_>) -> T) -> T {
    let number = |name: &str| {
        name.bytes()
            .fold(0_u32, |n, b| n.wrapping_mul(31).wrapping_add(b.into()))
    };
    let column = |text: &str| {
        let (table, columns) = text.rsplit_once('.').unwrap();
        (
            table.to_owned(),
            columns.split(',').map(str::to_owned).collect::<Vec<_>>(),
        )
    };
    let keys = keys.split_whitespace().map(|key| {
        let (key, on_delete) = key
            .strip_suffix('!')
            .map_or((key, OnDelete::Restrict), |key| (key, OnDelete::Cascade));
        let (own, parent) = key
            .split_once('>')
            .map_or((key, None), |(a, b)| (a, Some(column(b))));
        let (table_name, columns) = column(own.trim_end_matches('+'));
        Key {
            auto_increment: Vec::from_iter(columns.last().filter(|_| own.ends_with('+')).cloned()),
            table: number(&table_name),
            table_name,
            on_delete,
            columns,
            parent_name: parent.clone().unwrap_or_default().0,
            refers_to: parent.map(|(name, columns)| (number(&name), columns)),
            ..Key::default()
        }
    });
    let keys: Vec<Key> = keys.collect();
    let rules: Vec<TableErasure> = serde_json::from_value(rules.clone()).unwrap();
    let listed = rules.iter().map(|rule| Listed {
        rule,
        table: number(&rule.table),
    });
    inspect(&RuleGraph::new(listed.collect(), &keys, "public"))
}

fn with_customer(rule: &Value) -> Value {
    json!([{"table": "customer", "where": {"id": "customerId"}}, rule])
}

#[test]
fn joins_between_the_keys_of_different_entities_are_refused() {
    let follow = |table, column: &str| json!({"table": table, "follow": {column: "customer"}});
    let by = |table, column: &str| json!({"table": table, "where": {column: "customerId"}});
    let address = "address.id customer.home>address.id";
    let ticket = "ticket.id ticket.booking>booking.id booking.owner>customer.id";
    for (keys, rule, expected) in [
        (
            address,
            follow("address", "id"),
            "referencedBy: {home: customer}",
        ),
        (
            address,
            by("address", "id"),
            "address.id, which identifies rows of address",
        ),
        (
            ticket,
            follow("ticket", "id"),
            "id is the key of ticket itself",
        ),
        (
            ticket,
            follow("ticket", "booking"),
            "refers to booking, not to customer",
        ),
        (ticket, by("ticket", "id"), "identifies rows of ticket"),
        (
            ticket,
            by("ticket", "booking"),
            "ticket.booking, which identifies rows of booking",
        ),
        (
            "city.id address.city>city.id",
            follow("city", "id"),
            "key of city itself",
        ),
        (
            "address.address_id",
            follow("address", "address_id"),
            "key of address itself",
        ),
        (
            "address.address_id",
            by("address", "address_id"),
            "identifies rows of address",
        ),
        (
            "address.id+",
            follow("address", "id"),
            "key of address itself",
        ),
        (
            "address.id+",
            by("address", "id"),
            "identifies rows of address",
        ),
        (
            "address.tenant,id+",
            by("address", "id"),
            "identifies rows of address",
        ),
    ] {
        let error = resolved(&format!("customer.id+ {keys}"), &with_customer(&rule)).unwrap_err();
        assert!(
            error.message.contains(expected),
            "{rule}: {}",
            error.message
        );
        assert_eq!(error.contradicting, [1], "{rule}");
    }
}

#[test]
fn undeclared_joins_that_no_key_contradicts_are_accepted() {
    let follow = |column: &str| json!({"table": "profile", "follow": {column: "customer"}});
    let by = |column: &str| json!({"table": "profile", "where": {column: "customerId"}});
    for (keys, column) in [
        ("profile.id", "owner"),
        ("profile.id profile.buyer>customer.id", "seller"),
        ("profile.id", "id"),
        (
            "profile.customer_id photo.profile>profile.customer_id",
            "customer_id",
        ),
        (
            "profile.id profile.id>customer.id photo.profile>profile.id",
            "id",
        ),
        ("profile.id customer.id>profile.id", "id"),
    ] {
        for rule in [follow(column), by(column)] {
            let result = resolved(&format!("customer.id {keys}"), &with_customer(&rule));
            assert!(result.is_ok(), "{keys}: {rule}: {result:?}");
        }
    }
    let by_email = json!([
        {"table": "customer", "where": {"email": "email"}},
        {"table": "subscriber", "where": {"address": "email"}},
    ]);
    let natural_keys = "customer.email subscriber.address delivery.to>subscriber.address";
    assert!(resolved(natural_keys, &by_email).is_ok());
}

#[test]
fn archives_and_shards_may_have_an_auto_increment_key() {
    for tables in [
        ["customer", "customers_archive"],
        ["customer", "deleted_customers"],
        ["customer", "customer_history_2024"],
        ["customers", "customers_eu"],
        ["customers_eu", "customers_us"],
    ] {
        let keys = tables.map(|table| format!("{table}.id+")).join(" ");
        let rules = tables.map(|table| json!({"table": table, "where": {"id": "customerId"}}));
        let result = resolved(&keys, &json!(rules));
        assert!(result.is_ok(), "{keys}: {result:?}");
    }
}

#[test]
fn an_auto_increment_key_may_be_the_source_of_a_shared_key() {
    let by = |table, column: &str| json!({"table": table, "where": {column: "userId"}});
    let backup = json!({"table": "users_backup", "follow": {"id": "users"}});
    for (keys, rules) in [
        (
            "accounts.id+ user_settings.user_id",
            [by("accounts", "id"), by("user_settings", "user_id")],
        ),
        (
            "accounts.id+ group_users.group_id,user_id",
            [by("accounts", "id"), by("group_users", "user_id")],
        ),
        (
            "accounts.id+ users.id",
            [by("accounts", "id"), by("users", "id")],
        ),
        ("users.id+ users_backup.id+", [by("users", "id"), backup]),
    ] {
        let result = resolved(keys, &json!(rules));
        assert!(result.is_ok(), "{keys}: {result:?}");
    }
    let rules = json!([by("users", "id"), by("user_sessions", "id")]);
    assert_eq!(
        resolved("users.id+ user_sessions.id+", &rules)
            .unwrap_err()
            .contradicting,
        [1]
    );
}

#[test]
fn a_reference_that_is_matched_in_part_leads_to_no_other_rows() {
    let keys = "users.region,id orders.id orders.shop>shop.id orders.region,seller>users.region,id \
                orders.region,buyer>users.region,id line.orders>orders.id";
    let rules = json!([
        {"table": "users", "where": {"id": "userId"}},
        {"table": "orders", "where": {"shop": "shopId", "seller": "userId"}, "clearColumns": ["seller"]},
        {"table": "line", "follow": {"orders": "orders"}},
    ]);
    assert_eq!(resolved(keys, &rules).unwrap_err().contradicting, [2]);
}

#[test]
fn rows_in_which_a_reference_is_cleared_lead_to_no_other_rows() {
    let keys = "customer.id orders.id orders.buyer>customer.id orders.seller>customer.id line.orders>orders.id";
    let rules = |buyer: Value| {
        json!([
            {"table": "customer", "where": {"id": "customerId"}},
            buyer,
            {"table": "orders", "where": {"seller": "customerId"}, "clearColumns": ["seller"]},
            {"table": "line", "follow": {"orders": "orders"}},
        ])
    };
    let joins = resolved(
        keys,
        &rules(json!({"table": "orders", "where": {"buyer": "customerId"}})),
    )
    .unwrap();
    assert_eq!(joins[3].joins[0].rules, [1]);
    assert!(joins[2].clears_reference);
    let cleared =
        json!({"table": "orders", "follow": {"buyer": "customer"}, "clearColumns": ["buyer"]});
    assert_eq!(
        resolved(keys, &rules(cleared)).unwrap_err().contradicting,
        [3]
    );
}

#[test]
fn keys_in_different_schemas_are_compared_if_a_foreign_key_links_them() {
    let by_id = |table: &str| json!({"table": table, "where": {"id": "customerId"}});
    for (keys, table) in [
        ("geo.address.id customer.home>geo.address.id", "geo.address"),
        (
            "sales.ticket.id sales.ticket.owner>customer.id",
            "sales.ticket",
        ),
    ] {
        let error = resolved(
            &format!("customer.id {keys}"),
            &with_customer(&by_id(table)),
        )
        .unwrap_err();
        assert_eq!(error.contradicting, [1], "{table}: {}", error.message);
    }
    let tenants = "plan.id a.contact.id a.contact.plan>plan.id a.note.about>a.contact.id \
                   b.contact.id b.contact.plan>plan.id b.note.about>b.contact.id";
    let result = resolved(tenants, &json!([by_id("a.contact"), by_id("b.contact")]));
    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn a_cleared_column_that_may_name_the_owner_is_reported() {
    let keys = "customer.id orders.id orders.customer_id>customer.id line.orders>orders.id";
    let cleared = |clear: &[&str]| json!({"table": "orders", "where": {"customer_id": "customerId"}, "clearColumns": clear});
    let followed = json!({"table": "orders", "follow": {"customer_id": "customer"}, "clearColumns": ["customer_id"]});
    let guests = json!({"table": "orders", "where": {"email": "email"}});
    let payers = json!({"table": "orders", "where": {"payer": "customerId"}});
    for (first, second, expected) in [
        (
            cleared(&["customer_id"]),
            &guests,
            vec!["orders.customer_id"],
        ),
        (cleared(&["customer_id", "email"]), &guests, vec![]),
        (followed, &guests, vec![]),
        (cleared(&["customer_id"]), &payers, vec![]),
    ] {
        let rules = json!([
            {"table": "customer", "where": {"id": "customerId"}},
            first,
            second,
            {"table": "line", "follow": {"orders": "orders"}},
        ]);
        let findings = with_graph(keys, &rules, |graph| {
            coverage::findings(graph, &TableColumns::new())
        });
        let deferrable = findings.iter().filter(|finding| finding.deferrable);
        let names: Vec<&str> = deferrable.filter_map(|f| f.about.as_deref()).collect();
        assert_eq!(names, expected, "{rules}");
    }
}

#[test]
fn omissions_block_an_erasure_that_would_remove_the_only_link_to_their_rows() {
    let keys = "customer.id address.id customer.home>address.id note.customer>customer.id";
    for (column, expected) in [("id", vec!["address"]), ("email", vec!["note", "address"])] {
        let rules =
            json!([{"table": "customer", "where": {column: "subject"}, "clearColumns": ["email"]}]);
        let findings = with_graph(keys, &rules, |graph| {
            coverage::findings(graph, &TableColumns::new())
        });
        assert_eq!(findings.len(), 2, "{findings:?}");
        let blocking = findings.iter().filter(|finding| finding.blocks_erasure);
        let names: Vec<&str> = blocking.filter_map(|f| f.about.as_deref()).collect();
        assert_eq!(names, expected, "{rules}");
    }
}

#[test]
fn a_table_whose_name_only_ends_like_the_identifier_is_checked() {
    for (subjects, key, other, foreign_key) in [
        ("users", "id", "group_users", "group_users.member>users.id"),
        (
            "auth_user",
            "id",
            "group_users",
            "group_users.member>auth_user.id",
        ),
        ("users", "id", "admin_users", "audit.admin>admin_users.id"),
        (
            "users",
            "user_id",
            "admin_users",
            "audit.admin>admin_users.id",
        ),
    ] {
        let keys = format!("{subjects}.{key} {other}.id {foreign_key}");
        let rules = json!([
            {"table": subjects, "where": {key: "userId"}},
            {"table": other, "where": {"id": "userId"}},
        ]);
        assert_eq!(
            resolved(&keys, &rules).unwrap_err().contradicting,
            [1],
            "{keys}"
        );
    }
    let rules = json!([
        {"table": "auth_user", "where": {"id": "userId"}},
        {"table": "profile", "where": {"user_id": "userId"}},
    ]);
    let keys = "auth_user.id profile.user_id login.account>auth_user.id";
    assert!(resolved(keys, &rules).is_ok());
}

#[test]
fn a_key_to_the_owners_address_does_not_make_the_owner_a_reference() {
    let resolve_with = |column: &str, address_clears: &[&str]| {
        let keys = format!(
            "customer.id address.id orders.id address.customer_id>customer.id orders.{column}>customer.id \
             orders.address_id>address.id line.orders>orders.id"
        );
        let rules = json!([
            {"table": "customer", "where": {"id": "customerId"}},
            {"table": "address", "follow": {"customer_id": "customer"}, "clearColumns": address_clears},
            {"table": "orders", "where": {column: "customerId"}, "clearColumns": [column]},
            {"table": "line", "follow": {"orders": "orders"}},
        ]);
        resolved(&keys, &rules)
    };
    let joins = resolve_with("customer_id", &[]).unwrap();
    assert!(!joins[2].clears_reference);
    assert_eq!(joins[3].joins[0].rules, [2]);
    // In both cases the order may belong to the data subject at that address.
    for result in [
        resolve_with("seller_id", &[]),
        resolve_with("customer_id", &["customer_id"]),
    ] {
        assert_eq!(result.unwrap_err().contradicting, [3]);
    }
}

fn details(keys: &str, rules: &Value) -> String {
    let findings = with_graph(keys, rules, |graph| {
        coverage::findings(graph, &TableColumns::new())
    });
    Vec::from_iter(findings.into_iter().map(|finding| finding.detail)).join("\n")
}

#[test]
fn a_tenant_column_alone_does_not_cover_a_composite_key() {
    let keys = "staff.tenant,id staff.tenant,manager>staff.tenant,id!";
    let rules = json!([{"table": "staff", "where": {"tenant": "tenant", "id": "staffId"}}]);
    let found = details(keys, &rules);
    assert!(
        found.contains("cascades to the rows of staff")
            && found.ends_with("clearColumns: [manager]"),
        "{found}"
    );

    let keys = "customer.tenant,id note.tenant,id note.tenant,customer>customer.tenant,id";
    let with_note = |columns: Value| {
        let customer = json!({"table": "customer", "where": {"tenant": "tenant", "id": "customerId"}, "clearColumns": ["name"]});
        details(
            keys,
            &json!([customer, {"table": "note", "where": columns}]),
        )
    };
    let found = with_note(json!({"tenant": "tenant", "email": "email"}));
    assert!(
        found.starts_with("rows of note refer to customer"),
        "{found}"
    );
    assert_eq!(with_note(json!({"customer": "customerId"})), "");
}

#[test]
fn a_cascade_continues_through_rows_that_a_rule_only_anonymizes() {
    let comments = "customer.id post.id post.author>customer.id! comment.post>post.id! comment.writer>customer.id";
    let posts = |clear: &[&str]| {
        with_customer(
            &json!({"table": "post", "follow": {"author": "customer"}, "clearColumns": clear}),
        )
    };
    let report = "erasing a row of post also deletes the rows of comment";
    assert!(details(comments, &posts(&["body"])).contains(report));
    assert!(!details(comments, &posts(&["body", "author"])).contains(report));

    let referrals =
        "customer.id address.id customer.home>address.id! customer.referrer>customer.id!";
    let customers = |clear: &[&str]| {
        json!([
            {"table": "customer", "where": {"id": "customerId"}, "clearColumns": clear},
            {"table": "address", "referencedBy": {"home": "customer"}},
        ])
    };
    let report = "cascades to the rows of customer that refer to it by referrer";
    assert!(details(referrals, &customers(&["name"])).contains(report));
    assert!(!details(referrals, &customers(&["name", "home"])).contains(report));
}
