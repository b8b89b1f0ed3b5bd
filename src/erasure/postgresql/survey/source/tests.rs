//! Tests the detection of table accesses in function bodies.

use proptest::prelude::*;

use super::*;

fn written(text: &str) -> Vec<String> {
    let all = mentions(text).tables.into_iter();
    all.map(|(doing, name)| {
        let schema = name.schema.map_or_else(String::new, |s| s + ".");
        format!("{doing:?} {schema}{}", name.name)
    })
    .collect()
}

#[test]
fn statements_name_their_tables() {
    for (text, tables) in [
        (
            "insert into staff_log (before) values (to_jsonb(old))",
            vec!["Insert staff_log"],
        ),
        (
            "INSERT INTO Audit.\"Log\" VALUES (1)",
            vec!["Insert audit.Log"],
        ),
        (
            "execute 'insert into a.b select ($1).*' using old",
            vec!["Insert a.b"],
        ),
        (
            "update only t set n = n - 1 where id = old.id",
            vec!["Update t"],
        ),
        ("delete from cache where id = old.id", vec!["Delete cache"]),
        (
            "merge into t using s on true when matched then delete",
            vec!["Insert t"],
        ),
        (
            "select x into y from a join b using (id)",
            vec!["Select a", "Select b"],
        ),
        (
            "if exists (select from a) then return old; end if",
            vec!["Select a"],
        ),
        ("-- insert into a\n/* insert into b */ return old", vec![]),
        ("select extract(year from born) from a", vec!["Select a"]),
        ("if new.name is distinct from old.name then end if", vec![]),
        (
            "insert into a values (1) on conflict do update set n = 1",
            vec!["Insert a"],
        ),
        ("select 1 from a for update", vec!["Select a"]),
    ] {
        assert_eq!(written(text), tables, "{text}");
    }
}

#[test]
fn names_that_are_put_together_are_hidden() {
    for text in [
        "execute format('insert into %I.%I values ($1)', a, b)",
        "execute 'insert into log.' || tg_table_name || ' values (1)'",
    ] {
        assert!(mentions(text).hidden, "{text}");
    }
    for text in [
        "insert into a values (1)",
        "if tg_op in ('INSERT', 'UPDATE') then end if",
    ] {
        assert!(!mentions(text).hidden, "{text}");
    }
    assert!(mentions("begin return null; end").returns_null);
    assert!(!mentions("begin return old; end").returns_null);
}

fn function(oid: u32, schema: &str, name: &str, source: &str) -> Function {
    Function {
        oid,
        schema: schema.into(),
        name: name.into(),
        source: source.into(),
        ..Function::default()
    }
}

fn table(oid: u32, schema: &str, name: &str) -> Named {
    Named {
        oid,
        schema: schema.into(),
        name: name.into(),
        full_name: format!("{schema}.{name}"),
        ..Named::default()
    }
}

#[test]
fn calls_are_followed_with_whose_rights_they_run() {
    let mut functions = [
        function(1, "app", "note", "perform write(old); perform note()"),
        function(2, "app", "write", "insert into log values (1)"),
        function(3, "other", "write", "insert into wrong values (1)"),
    ];
    let tables = [table(7, "app", "log"), table(8, "app", "wrong")];
    let path = ["app".to_owned()];
    let found = uses(1, &functions, &tables, &path);
    assert_eq!(found.len(), 1);
    assert!(found[0].table.oid == 7 && found[0].as_worker && found[0].in_path);
    functions[0].definer = true;
    assert!(!uses(1, &functions, &tables, &path)[0].as_worker);
    // The schema is not on the role's search path, but only one table has this name.
    functions[0].source = "insert into log values (1)".into();
    assert!(!uses(1, &functions, &tables, &[])[0].in_path);
    functions[0].settings = vec!["search_path=\"app\", pg_temp".into()];
    assert!(uses(1, &functions, &tables, &[])[0].in_path);
    assert!(uses(9, &functions, &tables, &path).is_empty());
}

proptest! {
    #[test]
    fn any_text_can_be_read(text in "(insert into |update |from |select |[a-c.\"'(); -/*]|\\PC){0,40}") {
        let _ = mentions(&text);
    }
}
