//! Tests rule validation, its error messages and the erasure order.

use super::super::catalogue::ForeignKeyRows;
use super::*;
use domicile_api::rights_targets::{Comparison, ComparisonMode};
use domicile_erasure::rule_graph::KeyConstraint;

fn rule(table: &str, column: &str) -> TableErasure {
    TableErasure {
        table: table.into(),
        columns: [(column.to_owned(), "customerId".to_owned())].into(),
        ..TableErasure::default()
    }
}

fn following(table: &str, column: &str, followed: &str) -> TableErasure {
    TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), followed.to_owned())].into(),
        ..TableErasure::default()
    }
}

fn clearing(rule: TableErasure, columns: &[&str]) -> TableErasure {
    TableErasure {
        clear_columns: columns.iter().map(|c| (*c).to_owned()).collect(),
        ..rule
    }
}

fn column(kind: Kind, type_name: &str) -> Facts {
    Facts {
        kind,
        type_name: type_name.into(),
        longest: (type_name == "varchar(10)").then_some(10),
        nullable: true,
        generated: false,
        in_key: false,
        indexed: false,
    }
}

fn table(number: u32) -> Table {
    let integer = Kind::Integer { unsigned: false };
    let text = Kind::Text {
        charset: "utf8mb4".into(),
        collation: "utf8mb4_general_ci".into(),
    };
    let columns = [
        (
            "id",
            Facts {
                in_key: true,
                nullable: false,
                ..column(integer.clone(), "bigint")
            },
        ),
        ("parent", column(integer, "bigint")),
        ("name", column(text.clone(), "varchar(10)")),
        (
            "must",
            Facts {
                nullable: false,
                ..column(text.clone(), "text")
            },
        ),
        (
            "made",
            Facts {
                generated: true,
                ..column(text, "text")
            },
        ),
        ("weight", column(Kind::Other, "double")),
    ];
    Table {
        number,
        kind: "BASE TABLE".into(),
        engine: "InnoDB".into(),
        columns: columns
            .into_iter()
            .map(|(n, c)| (n.to_owned(), c))
            .collect(),
    }
}

fn seen(tables: &[&str], keys: &[(u32, &str, u32)]) -> Catalogue {
    let tables = tables.iter().zip(0..);
    let tables = tables.map(|(name, n)| (("shop".to_owned(), (*name).to_owned()), table(n)));
    let keys = keys.iter().map(|(from, column, to)| KeyConstraint {
        table: *from,
        columns: vec![(*column).to_owned()],
        refers_to: Some((*to, vec!["id".into()])),
        ..KeyConstraint::default()
    });
    Catalogue {
        tables: tables.collect(),
        keys: keys.collect(),
    }
}

fn refusal(change: impl FnOnce(&mut Table), rule: TableErasure) -> String {
    let mut seen = seen(&["t"], &[]);
    change(seen.tables.values_mut().next().unwrap());
    understand(&[rule], &seen, "shop").unwrap_err().detail
}

#[test]
fn what_cant_be_erased_from_is_told() {
    let by = || rule("t", "parent");
    let with = |column: &str, with: &str| TableErasure {
        clear_with: [(column.to_owned(), with.to_owned())].into(),
        ..clearing(by(), &[column])
    };
    let any_case = TableErasure {
        compare: vec![Comparison {
            column: "parent".into(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        }],
        ..by()
    };
    let none = |_: &mut Table| {};
    for (refusal, words) in [
        (
            refusal(|t| t.kind = "VIEW".into(), by()),
            "add rules for its base tables",
        ),
        (
            refusal(|t| t.kind = "SYSTEM VERSIONED".into(), by()),
            "history",
        ),
        (
            refusal(|t| t.engine = "MyISAM".into(), by()),
            "ENGINE = InnoDB",
        ),
        (
            refusal(|t| drop(t.columns.remove("id")), by()),
            "no primary key",
        ),
        (refusal(none, rule("t", "nothing")), "no column nothing"),
        (refusal(none, rule("T", "parent")), "no table T"),
        (refusal(none, rule("t", "weight")), "of type double"),
        (refusal(none, any_case), "remove the column from `compare`"),
        (refusal(none, clearing(by(), &["must"])), "NOT NULL"),
        (
            refusal(none, clearing(by(), &["made"])),
            "is a generated column",
        ),
        (
            refusal(none, clearing(by(), &["id"])),
            "part of the primary key",
        ),
        (refusal(none, with("weight", "0")), "of type double"),
        (refusal(none, with("name", "gone-{random}")), "allows 10"),
        (
            refusal(
                none,
                TableErasure {
                    table: "t".into(),
                    ..TableErasure::default()
                },
            ),
            "every row",
        ),
    ] {
        assert!(refusal.contains(words), "{words}: {refusal}");
    }
    assert!(understand(&[with("must", "-")], &seen(&["t"], &[]), "shop").is_ok());
    let nowhere = understand(&[by()], &Catalogue::default(), "").unwrap_err();
    assert!(nowhere.detail.contains("DATABASE.t"), "{nowhere}");
}

#[test]
fn types_that_are_followed_are_the_same() {
    let rules = [rule("a", "id"), following("b", "name", "a")];
    let failure = understand(&rules, &seen(&["a", "b"], &[(1, "name", 0)]), "shop").unwrap_err();
    assert!(failure.detail.contains("the same type"), "{failure}");
    let rules = [rule("a", "id"), following("shop.b", "parent", "shop.a")];
    assert!(understand(&rules, &seen(&["a", "b"], &[(1, "parent", 0)]), "shop").is_ok());
}

#[test]
fn rows_that_refer_go_first() {
    let tables = ["customer", "booking", "ticket", "note"];
    let rules = [
        rule("customer", "id"),
        rule("booking", "parent"),
        following("ticket", "parent", "booking"),
        rule("note", "parent"),
        TableErasure {
            columns: [("id".to_owned(), "noteId".to_owned())].into(),
            ..rule("note", "id")
        },
    ];
    let order_with = |keys: &[(u32, &str, u32)]| {
        let seen = seen(&tables, keys);
        order(&understand(&rules, &seen, "shop").unwrap(), &seen)
    };
    let keys = [(1, "parent", 0), (2, "parent", 1), (0, "parent", 3)];
    assert_eq!(order_with(&keys), [vec![2], vec![1], vec![0], vec![3, 4]]);
    // With a foreign key cycle, the followed table is still erased last.
    let circle = [(2, "parent", 1), (1, "parent", 2)];
    let order = order_with(&circle);
    let at = |place: usize| order.iter().position(|all| all.contains(&place)).unwrap();
    assert!(at(2) < at(1));
}

#[test]
fn keys_are_read_with_their_columns_in_order() {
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
    let seen = Catalogue::new(
        &names,
        [&tables, &[], &keys, &[]],
        &ForeignKeyRows::default(),
        "shop",
    );
    let key = &seen.keys[0];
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
        Catalogue::new(
            &names,
            [&other, &[], &[], &[]],
            &ForeignKeyRows::default(),
            "shop"
        )
        .tables
        .is_empty()
    );
}
