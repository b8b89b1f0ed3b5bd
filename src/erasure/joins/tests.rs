//! Tests which joins are rejected as contradicting the keys, which undeclared joins are accepted,
//! and the related coverage findings.

use serde_json::{Value, json};

use super::*;
use crate::coverage::{self, ColumnsByTable};
use crate::rule_graph::{KeyConstraint, OnDelete};
use domicile_requests::model::Severity;

fn resolve_rules(keys: &str, rules: &Value) -> Result<Vec<RuleJoins>, JoinError> {
    with_graph(keys, rules, resolve)
}

/// Builds the graph of `rules` and of keys written as `table.column` (a primary key) or
/// `table.column>parent.column`. `+` after a primary key makes its last column auto-increment, and
/// `!` after a foreign key makes it `ON DELETE CASCADE`.
fn with_graph<T>(keys: &str, rules: &Value, inspect: impl FnOnce(&RuleGraph<'_>) -> T) -> T {
    let table_id = |name: &str| {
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
        let (child, parent) = key
            .split_once('>')
            .map_or((key, None), |(a, b)| (a, Some(column(b))));
        let (table_name, columns) = column(child.trim_end_matches('+'));
        KeyConstraint {
            auto_increment: Vec::from_iter(
                columns.last().filter(|_| child.ends_with('+')).cloned(),
            ),
            table: table_id(&table_name),
            table_name,
            on_delete,
            columns,
            parent_name: parent.clone().unwrap_or_default().0,
            refers_to: parent.map(|(name, columns)| (table_id(&name), columns)),
            ..KeyConstraint::default()
        }
    });
    let keys: Vec<KeyConstraint> = keys.collect();
    let rules: Vec<TableErasure> = serde_json::from_value(rules.clone()).unwrap();
    let listed = rules.iter().map(|rule| TableRule {
        rule,
        table: table_id(&rule.table),
    });
    inspect(&RuleGraph::new(listed.collect(), &keys, "public"))
}

fn with_customer(rule: &Value) -> Value {
    json!([{"table": "customer", "where": {"id": "customerId"}}, rule])
}

#[test]
fn rejects_joins_between_keys_of_different_entities() {
    let follow = |table, column: &str| json!({"table": table, "follow": {column: "customer"}});
    let matching = |table, column: &str| json!({"table": table, "where": {column: "customerId"}});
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
            matching("address", "id"),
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
        (
            ticket,
            matching("ticket", "id"),
            "identifies rows of ticket",
        ),
        (
            ticket,
            matching("ticket", "booking"),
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
            matching("address", "address_id"),
            "identifies rows of address",
        ),
        (
            "address.id+",
            follow("address", "id"),
            "key of address itself",
        ),
        (
            "address.id+",
            matching("address", "id"),
            "identifies rows of address",
        ),
        (
            "address.tenant,id+",
            matching("address", "id"),
            "identifies rows of address",
        ),
    ] {
        let error =
            resolve_rules(&format!("customer.id+ {keys}"), &with_customer(&rule)).unwrap_err();
        assert!(
            error.message.contains(expected),
            "{rule}: {}",
            error.message
        );
        assert_eq!(error.contradicting_rules, [1], "{rule}");
    }
}

#[test]
fn accepts_undeclared_joins_that_no_key_contradicts() {
    let follow = |column: &str| json!({"table": "profile", "follow": {column: "customer"}});
    let matching = |column: &str| json!({"table": "profile", "where": {column: "customerId"}});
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
        for rule in [follow(column), matching(column)] {
            let result = resolve_rules(&format!("customer.id {keys}"), &with_customer(&rule));
            assert!(result.is_ok(), "{keys}: {rule}: {result:?}");
        }
    }
    let by_email = json!([
        {"table": "customer", "where": {"email": "email"}},
        {"table": "subscriber", "where": {"address": "email"}},
    ]);
    let natural_keys = "customer.email subscriber.address delivery.to>subscriber.address";
    assert!(resolve_rules(natural_keys, &by_email).is_ok());
}

#[test]
fn accepts_auto_increment_keys_in_archives_and_shards() {
    for tables in [
        ["customer", "customers_archive"],
        ["customer", "deleted_customers"],
        ["customer", "customer_history_2024"],
        ["customers", "customers_eu"],
        ["customers_eu", "customers_us"],
    ] {
        let keys = tables.map(|table| format!("{table}.id+")).join(" ");
        let rules = tables.map(|table| json!({"table": table, "where": {"id": "customerId"}}));
        let result = resolve_rules(&keys, &json!(rules));
        assert!(result.is_ok(), "{keys}: {result:?}");
    }
}

#[test]
fn accepts_auto_increment_key_as_source_of_shared_key() {
    let matching = |table, column: &str| json!({"table": table, "where": {column: "userId"}});
    let backup = json!({"table": "users_backup", "follow": {"id": "users"}});
    for (keys, rules) in [
        (
            "accounts.id+ user_settings.user_id",
            [
                matching("accounts", "id"),
                matching("user_settings", "user_id"),
            ],
        ),
        (
            "accounts.id+ group_users.group_id,user_id",
            [
                matching("accounts", "id"),
                matching("group_users", "user_id"),
            ],
        ),
        (
            "accounts.id+ users.id",
            [matching("accounts", "id"), matching("users", "id")],
        ),
        (
            "users.id+ users_backup.id+",
            [matching("users", "id"), backup],
        ),
    ] {
        let result = resolve_rules(keys, &json!(rules));
        assert!(result.is_ok(), "{keys}: {result:?}");
    }
    let rules = json!([matching("users", "id"), matching("user_sessions", "id")]);
    assert_eq!(
        resolve_rules("users.id+ user_sessions.id+", &rules)
            .unwrap_err()
            .contradicting_rules,
        [1]
    );
}

#[test]
fn rejects_following_a_partly_matched_reference() {
    let keys = "users.region,id orders.id orders.shop>shop.id orders.region,seller>users.region,id \
                orders.region,buyer>users.region,id line.orders>orders.id";
    let rules = json!([
        {"table": "users", "where": {"id": "userId"}},
        {"table": "orders", "where": {"shop": "shopId", "seller": "userId"}, "clearColumns": ["seller"]},
        {"table": "line", "follow": {"orders": "orders"}},
    ]);
    assert_eq!(
        resolve_rules(keys, &rules).unwrap_err().contradicting_rules,
        [2]
    );
}

#[test]
fn does_not_follow_rows_whose_reference_is_cleared() {
    let keys = "customer.id orders.id orders.buyer>customer.id orders.seller>customer.id line.orders>orders.id";
    let rules = |buyer: Value| {
        json!([
            {"table": "customer", "where": {"id": "customerId"}},
            buyer,
            {"table": "orders", "where": {"seller": "customerId"}, "clearColumns": ["seller"]},
            {"table": "line", "follow": {"orders": "orders"}},
        ])
    };
    let joins = resolve_rules(
        keys,
        &rules(json!({"table": "orders", "where": {"buyer": "customerId"}})),
    )
    .unwrap();
    assert_eq!(joins[3].joins[0].rules, [1]);
    assert!(joins[2].clears_reference);
    let cleared =
        json!({"table": "orders", "follow": {"buyer": "customer"}, "clearColumns": ["buyer"]});
    assert_eq!(
        resolve_rules(keys, &rules(cleared))
            .unwrap_err()
            .contradicting_rules,
        [3]
    );
}

#[test]
fn compares_keys_across_schemas_linked_by_foreign_key() {
    let by_id = |table: &str| json!({"table": table, "where": {"id": "customerId"}});
    for (keys, table) in [
        ("geo.address.id customer.home>geo.address.id", "geo.address"),
        (
            "sales.ticket.id sales.ticket.owner>customer.id",
            "sales.ticket",
        ),
    ] {
        let error = resolve_rules(
            &format!("customer.id {keys}"),
            &with_customer(&by_id(table)),
        )
        .unwrap_err();
        assert_eq!(error.contradicting_rules, [1], "{table}: {}", error.message);
    }
    let tenants = "plan.id a.contact.id a.contact.plan>plan.id a.note.about>a.contact.id \
                   b.contact.id b.contact.plan>plan.id b.note.about>b.contact.id";
    let result = resolve_rules(tenants, &json!([by_id("a.contact"), by_id("b.contact")]));
    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn reports_cleared_column_that_may_identify_the_owner() {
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
            coverage::findings(graph, &ColumnsByTable::new())
        });
        let omissions = findings.iter().filter(|f| f.severity == Severity::Omission);
        let names: Vec<&str> = omissions.filter_map(|f| f.about.as_deref()).collect();
        assert_eq!(names, expected, "{rules}");
    }
}

#[test]
fn omission_blocks_erasure_that_removes_only_link_to_its_rows() {
    let keys = "customer.id address.id customer.home>address.id note.customer>customer.id";
    for (column, expected) in [("id", vec!["address"]), ("email", vec!["note", "address"])] {
        let rules =
            json!([{"table": "customer", "where": {column: "subject"}, "clearColumns": ["email"]}]);
        let findings = with_graph(keys, &rules, |graph| {
            coverage::findings(graph, &ColumnsByTable::new())
        });
        assert_eq!(findings.len(), 2, "{findings:?}");
        let blocking = findings.iter().filter(|finding| finding.blocks_erasure);
        let names: Vec<&str> = blocking.filter_map(|f| f.about.as_deref()).collect();
        assert_eq!(names, expected, "{rules}");
    }
}

#[test]
fn checks_table_whose_name_only_ends_like_the_identifier() {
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
            resolve_rules(&keys, &rules)
                .unwrap_err()
                .contradicting_rules,
            [1],
            "{keys}"
        );
    }
    let rules = json!([
        {"table": "auth_user", "where": {"id": "userId"}},
        {"table": "profile", "where": {"user_id": "userId"}},
    ]);
    let keys = "auth_user.id profile.user_id login.account>auth_user.id";
    assert!(resolve_rules(keys, &rules).is_ok());
}

#[test]
fn key_to_owners_address_does_not_make_owner_a_reference() {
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
        resolve_rules(&keys, &rules)
    };
    let joins = resolve_with("customer_id", &[]).unwrap();
    assert!(!joins[2].clears_reference);
    assert_eq!(joins[3].joins[0].rules, [2]);
    // In both cases the order may belong to the data subject at that address.
    for result in [
        resolve_with("seller_id", &[]),
        resolve_with("customer_id", &["customer_id"]),
    ] {
        assert_eq!(result.unwrap_err().contradicting_rules, [3]);
    }
}

fn finding_details(keys: &str, rules: &Value) -> String {
    let findings = with_graph(keys, rules, |graph| {
        coverage::findings(graph, &ColumnsByTable::new())
    });
    Vec::from_iter(findings.into_iter().map(|finding| finding.detail)).join("\n")
}

#[test]
fn tenant_column_alone_does_not_cover_composite_key() {
    let keys = "staff.tenant,id staff.tenant,manager>staff.tenant,id!";
    let rules = json!([{"table": "staff", "where": {"tenant": "tenant", "id": "staffId"}}]);
    let details = finding_details(keys, &rules);
    assert!(
        details.contains("cascades to the rows of staff")
            && details.ends_with("clearColumns: [manager]"),
        "{details}"
    );

    let keys = "customer.tenant,id note.tenant,id note.tenant,customer>customer.tenant,id";
    let with_note = |columns: Value| {
        let customer = json!({"table": "customer", "where": {"tenant": "tenant", "id": "customerId"}, "clearColumns": ["name"]});
        finding_details(
            keys,
            &json!([customer, {"table": "note", "where": columns}]),
        )
    };
    let details = with_note(json!({"tenant": "tenant", "email": "email"}));
    assert!(
        details.starts_with("rows of note refer to customer"),
        "{details}"
    );
    assert_eq!(with_note(json!({"customer": "customerId"})), "");
}

#[test]
fn cascade_continues_through_anonymized_rows() {
    let comments = "customer.id post.id post.author>customer.id! comment.post>post.id! comment.writer>customer.id";
    let posts = |clear: &[&str]| {
        with_customer(
            &json!({"table": "post", "follow": {"author": "customer"}, "clearColumns": clear}),
        )
    };
    let report = "deleting a row of post cascades to the rows of comment";
    assert!(finding_details(comments, &posts(&["body"])).contains(report));
    assert!(!finding_details(comments, &posts(&["body", "author"])).contains(report));

    let referrals =
        "customer.id address.id customer.home>address.id! customer.referrer>customer.id!";
    let customers = |clear: &[&str]| {
        json!([
            {"table": "customer", "where": {"id": "customerId"}, "clearColumns": clear},
            {"table": "address", "referencedBy": {"home": "customer"}},
        ])
    };
    let report = "cascades to the rows of customer that refer to it by referrer";
    let details = finding_details(referrals, &customers(&["name"]));
    assert!(details.contains(report));
    // The rows remain if the address is shared, so no declaration can delete them.
    assert!(details.contains("are not erased when"), "{details}");
    assert!(!details.contains("To delete them"), "{details}");
    assert!(!finding_details(referrals, &customers(&["name", "home"])).contains(report));
}

#[test]
fn cascade_blocks_only_if_its_rows_can_involve_another_subject() {
    let rules = json!([{"table": "customer", "where": {"id": "customerId"}}]);
    for (keys, expected) in [
        (
            "cart.id cart.owner>customer.id! item.cart>cart.id! item.product>product.id",
            "",
        ),
        (
            "mail.sender>customer.id! mail.recipient>customer.id",
            "mail.sender",
        ),
        (
            "note.id note.writer>customer.id! note.reply>note.id!",
            "note.reply",
        ),
        (
            "team.id team.customer>customer.id! seat.team>team.id! seat.customer>customer.id!",
            "seat.team",
        ),
    ] {
        let findings = with_graph(&format!("customer.id {keys}"), &rules, |graph| {
            coverage::findings(graph, &ColumnsByTable::new())
        });
        let blocking = findings.iter().filter(|finding| finding.blocks_erasure);
        let names: Vec<&str> = blocking.map(|finding| finding.name()).collect();
        assert_eq!(names.join(" "), expected, "{keys}");
    }
}

#[test]
fn follow_rule_gets_a_warning_unless_another_rule_covers_the_other_subject() {
    let keys = "customer.id mail.sender>customer.id mail.recipient>customer.id";
    let follow = |column: &str| json!({"table": "mail", "follow": {column: "customer"}});
    let mut rules = with_customer(&follow("sender"));
    assert!(finding_details(keys, &rules).contains("even if recipient in those rows"));
    rules.as_array_mut().unwrap().push(follow("recipient"));
    assert_eq!(finding_details(keys, &rules), "");
}
