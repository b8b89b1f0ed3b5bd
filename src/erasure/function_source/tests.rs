//! Tests the detection of table accesses in function bodies.

use proptest::prelude::*;

use super::*;

fn table_references(text: &str) -> Vec<String> {
    let references = scan_source(text).tables.into_iter();
    references
        .map(|(operation, name)| {
            let schema = name.schema.map_or_else(String::new, |s| s + ".");
            format!("{operation:?} {schema}{}", name.name)
        })
        .collect()
}

#[test]
fn extracts_tables_from_statements() {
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
        assert_eq!(table_references(text), tables, "{text}");
    }
}

#[test]
fn detects_dynamic_table_names_and_return_null() {
    for text in [
        "execute format('insert into %I.%I values ($1)', a, b)",
        "execute 'insert into log.' || tg_table_name || ' values (1)'",
    ] {
        assert!(scan_source(text).has_dynamic_table, "{text}");
    }
    for text in [
        "insert into a values (1)",
        "if tg_op in ('INSERT', 'UPDATE') then end if",
    ] {
        assert!(!scan_source(text).has_dynamic_table, "{text}");
    }
    assert!(scan_source("begin return null; end").returns_null);
    assert!(!scan_source("begin return old; end").returns_null);
}

fn function(oid: u32, schema: &str, name: &str, source: &str) -> FunctionDefinition {
    FunctionDefinition {
        oid,
        schema: schema.into(),
        name: name.into(),
        source: source.into(),
        ..FunctionDefinition::default()
    }
}

fn table(oid: u32, schema: &str, name: &str) -> ReferencedTable {
    ReferencedTable {
        oid,
        schema: schema.into(),
        name: name.into(),
        full_name: format!("{schema}.{name}"),
        ..ReferencedTable::default()
    }
}

#[test]
fn follows_calls_with_their_privileges_and_search_path() {
    let mut functions = [
        function(1, "app", "note", "perform write(old); perform note()"),
        function(2, "app", "write", "insert into log values (1)"),
        function(3, "other", "write", "insert into wrong values (1)"),
    ];
    let tables = [table(7, "app", "log"), table(8, "app", "wrong")];
    let path = ["app".to_owned()];
    let accesses = table_accesses(1, &functions, &tables, &path);
    assert_eq!(accesses.len(), 1);
    assert!(accesses[0].table.oid == 7 && accesses[0].as_worker && accesses[0].in_search_path);
    functions[0].definer = true;
    assert!(!table_accesses(1, &functions, &tables, &path)[0].as_worker);
    // The schema is not on the role's search path, but only one table has this name.
    functions[0].source = "insert into log values (1)".into();
    assert!(!table_accesses(1, &functions, &tables, &[])[0].in_search_path);
    functions[0].settings = vec!["search_path=\"app\", pg_temp".into()];
    assert!(table_accesses(1, &functions, &tables, &[])[0].in_search_path);
    assert!(table_accesses(9, &functions, &tables, &path).is_empty());
}

proptest! {
    #[test]
    fn scanning_arbitrary_text_does_not_panic(text in "(insert into |update |from |select |[a-c.\"'(); -/*]|\\PC){0,40}") {
        let _ = scan_source(&text);
    }
}

#[test]
fn reports_every_execute_whose_table_is_unresolved() {
    for (body, is_unresolved) in [
        (
            "execute format('insert into history_%s select $1', year)",
            true,
        ),
        (
            "execute format('insert into \"history_%s\" select $1', year)",
            true,
        ),
        (
            "execute 'insert into history_' || year || ' values (1)'",
            true,
        ),
        ("execute concat('insert into history_', year)", true),
        ("execute format('update only %I set a = 1', name)", true),
        ("execute statement using old", true),
        (
            "execute 'insert into history values ($1) on conflict do update set a = 1'",
            false,
        ),
        (
            "if tg_op = 'UPDATE' then execute format('select 1 from %I for update', name); end if",
            false,
        ),
    ] {
        let function = |oid, name: &str, source: &str| FunctionDefinition {
            oid,
            name: name.into(),
            source: source.into(),
            ..FunctionDefinition::default()
        };
        let functions = [
            function(1, "audit", "perform archive(old)"),
            function(2, "archive", body),
        ];
        assert_eq!(
            writes_to_unknown_table(1, &functions),
            is_unresolved,
            "{body}"
        );
    }
}
