//! Tests rule validation, its error messages and the erasure order.

use super::super::catalog::{CatalogRows, ForeignKeyRows};
use super::*;
use crate::rule_graph::KeyConstraint;
use domicile_api::rights_targets::{Comparison, ComparisonMode};

fn rule(table: &str, column: &str) -> TableErasure {
    TableErasure {
        table: table.into(),
        columns: [(column.to_owned(), "customerId".to_owned())].into(),
        ..TableErasure::default()
    }
}

fn follow_rule(table: &str, column: &str, followed: &str) -> TableErasure {
    TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), followed.to_owned())].into(),
        ..TableErasure::default()
    }
}

fn with_cleared_columns(rule: TableErasure, columns: &[&str]) -> TableErasure {
    TableErasure {
        clear_columns: columns.iter().map(|c| (*c).to_owned()).collect(),
        ..rule
    }
}

fn column(kind: ColumnType, type_name: &str) -> ColumnInfo {
    ColumnInfo {
        kind,
        type_name: type_name.into(),
        max_length: (type_name == "varchar(10)").then_some(10),
        nullable: true,
        generated: false,
        in_primary_key: false,
        indexed: false,
        unique_keys: Vec::new(),
    }
}

fn table(number: u32) -> TableInfo {
    let integer = ColumnType::Integer { unsigned: false };
    let text = ColumnType::Text {
        charset: "utf8mb4".into(),
        collation: "utf8mb4_general_ci".into(),
    };
    let columns = [
        (
            "id",
            ColumnInfo {
                in_primary_key: true,
                nullable: false,
                ..column(integer.clone(), "bigint")
            },
        ),
        ("parent", column(integer, "bigint")),
        ("name", column(text.clone(), "varchar(10)")),
        (
            "must",
            ColumnInfo {
                nullable: false,
                ..column(text.clone(), "text")
            },
        ),
        (
            "made",
            ColumnInfo {
                generated: true,
                ..column(text, "text")
            },
        ),
        ("weight", column(ColumnType::Other, "double")),
    ];
    TableInfo {
        id: number,
        table_type: "BASE TABLE".into(),
        engine: "InnoDB".into(),
        columns: columns
            .into_iter()
            .map(|(n, c)| (n.to_owned(), c))
            .collect(),
    }
}

fn catalog(tables: &[&str], keys: &[(u32, &str, u32)]) -> Catalog {
    let tables = tables.iter().zip(0..);
    let tables = tables.map(|(name, n)| (("shop".to_owned(), (*name).to_owned()), table(n)));
    let keys = keys.iter().map(|(from, column, to)| KeyConstraint {
        table: *from,
        columns: vec![(*column).to_owned()],
        refers_to: Some((*to, vec!["id".into()])),
        ..KeyConstraint::default()
    });
    Catalog {
        tables: tables.collect(),
        keys: keys.collect(),
    }
}

fn rejection_message(modify_table: impl FnOnce(&mut TableInfo), rule: TableErasure) -> String {
    let mut catalog_snapshot = catalog(&["t"], &[]);
    modify_table(catalog_snapshot.tables.values_mut().next().unwrap());
    resolve_rules(&[rule], &catalog_snapshot, "shop")
        .unwrap_err()
        .detail
}

#[test]
fn rejects_unsupported_tables_and_columns() {
    let base_rule = || rule("t", "parent");
    let replacing = |column: &str, replacing: &str| TableErasure {
        clear_with: [(column.to_owned(), replacing.to_owned())].into(),
        ..with_cleared_columns(base_rule(), &[column])
    };
    let any_case = TableErasure {
        compare: vec![Comparison {
            column: "parent".into(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        }],
        ..base_rule()
    };
    let unchanged = |_: &mut TableInfo| {};
    for (message, expected) in [
        (
            rejection_message(|t| t.table_type = "VIEW".into(), base_rule()),
            "add rules for its base tables",
        ),
        (
            rejection_message(|t| t.table_type = "SYSTEM VERSIONED".into(), base_rule()),
            "history",
        ),
        (
            rejection_message(|t| t.engine = "MyISAM".into(), base_rule()),
            "ENGINE = InnoDB",
        ),
        (
            rejection_message(|t| drop(t.columns.remove("id")), base_rule()),
            "no primary key",
        ),
        (
            rejection_message(unchanged, rule("t", "nothing")),
            "no column nothing",
        ),
        (
            rejection_message(unchanged, rule("T", "parent")),
            "no table T",
        ),
        (
            rejection_message(unchanged, rule("t", "weight")),
            "of type double",
        ),
        (
            rejection_message(unchanged, any_case),
            "remove the column from `compare`",
        ),
        (
            rejection_message(unchanged, with_cleared_columns(base_rule(), &["must"])),
            "NOT NULL",
        ),
        (
            rejection_message(unchanged, with_cleared_columns(base_rule(), &["made"])),
            "is a generated column",
        ),
        (
            rejection_message(unchanged, with_cleared_columns(base_rule(), &["id"])),
            "part of the primary key",
        ),
        (
            rejection_message(unchanged, replacing("weight", "0")),
            "of type double",
        ),
        (
            rejection_message(unchanged, replacing("name", "gone-{random}")),
            "allows 10",
        ),
        (
            rejection_message(
                unchanged,
                TableErasure {
                    table: "t".into(),
                    ..TableErasure::default()
                },
            ),
            "every row",
        ),
    ] {
        assert!(message.contains(expected), "{expected}: {message}");
    }
    assert!(resolve_rules(&[replacing("must", "-")], &catalog(&["t"], &[]), "shop").is_ok());
    let no_database = resolve_rules(&[base_rule()], &Catalog::default(), "").unwrap_err();
    assert!(no_database.detail.contains("DATABASE.t"), "{no_database}");
}

#[test]
fn joined_columns_must_have_same_type() {
    let rules = [rule("a", "id"), follow_rule("b", "name", "a")];
    let error =
        resolve_rules(&rules, &catalog(&["a", "b"], &[(1, "name", 0)]), "shop").unwrap_err();
    assert!(error.detail.contains("the same type"), "{error}");
    let rules = [rule("a", "id"), follow_rule("shop.b", "parent", "shop.a")];
    assert!(resolve_rules(&rules, &catalog(&["a", "b"], &[(1, "parent", 0)]), "shop").is_ok());
}

#[test]
fn erases_referencing_tables_first() {
    let tables = ["customer", "booking", "ticket", "note"];
    let rules = [
        rule("customer", "id"),
        rule("booking", "parent"),
        follow_rule("ticket", "parent", "booking"),
        rule("note", "parent"),
        TableErasure {
            columns: [("id".to_owned(), "noteId".to_owned())].into(),
            ..rule("note", "id")
        },
    ];
    let order_with = |keys: &[(u32, &str, u32)]| {
        let catalog_snapshot = catalog(&tables, keys);
        erasure_order(
            &resolve_rules(&rules, &catalog_snapshot, "shop").unwrap(),
            &catalog_snapshot,
        )
    };
    let keys = [(1, "parent", 0), (2, "parent", 1), (0, "parent", 3)];
    assert_eq!(order_with(&keys), [vec![2], vec![1], vec![0], vec![3, 4]]);
    // With a foreign key cycle, the followed table is still erased last.
    let cycle = [(2, "parent", 1), (1, "parent", 2)];
    let order = order_with(&cycle);
    let position_of = |rule_index: usize| {
        order
            .iter()
            .position(|group| group.contains(&rule_index))
            .unwrap()
    };
    assert!(position_of(2) < position_of(1));
}

#[test]
fn catalog_orders_key_columns_and_matches_table_case() {
    use mysql_async::Value;
    let text = |t: &str| Value::from(t);
    let names = [("s".to_owned(), "a".to_owned())];
    let tables = [vec![
        text("s"),
        text("a"),
        text("BASE TABLE"),
        text("InnoDB"),
    ]];
    let part = |n: i64, column: &str, referenced: &str| {
        vec![
            text("s"),
            text("a"),
            text("k"),
            Value::Int(n),
            text(column),
            text("s"),
            text("b"),
            text(referenced),
        ]
    };
    let keys = [part(2, "y", "v"), part(1, "x", "w")];
    let catalog_snapshot = Catalog::new(
        &names,
        CatalogRows {
            tables: &tables,
            keys: &keys,
            ..CatalogRows::default()
        },
        &ForeignKeyRows::default(),
        "shop",
    );
    let key = &catalog_snapshot.keys[0];
    assert_eq!(key.columns, ["x", "y"]);
    let (to, referenced) = key.refers_to.clone().unwrap();
    assert_ne!(to, key.table);
    assert_eq!(referenced, ["w", "v"]);
    // A case-insensitive server can return a table other than the requested one.
    let other = [vec![
        text("s"),
        text("A"),
        text("BASE TABLE"),
        text("InnoDB"),
    ]];
    assert!(
        Catalog::new(
            &names,
            CatalogRows {
                tables: &other,
                ..CatalogRows::default()
            },
            &ForeignKeyRows::default(),
            "shop"
        )
        .tables
        .is_empty()
    );
}
