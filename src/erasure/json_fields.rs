//! Builds the SQL expressions for the text of the field in a rule's `jsonPath`. Performs no I/O.

use postgres_protocol::escape::escape_literal;

/// NUL and unpaired surrogates. They are valid JSON, but one in anybody's row would make PostgreSQL fail the statement.
const UNREADABLE_ESCAPES: &str =
    r"\\u0000|\\ud[89ab][0-9a-f]{2}(?!\\ud[c-f])|(?<![^\\]\\ud[89ab]..)\\ud[c-f][0-9a-f]{2}";

/// Returns the expression for a PostgreSQL column, unless its type cannot hold JSON. It can be indexed.
pub fn postgresql_sql(column: &str, type_name: &str, path: &str) -> Option<String> {
    let readable = format!(
        "pg_catalog.regexp_replace({column}::pg_catalog.text, {}, {}, 'gi')::pg_catalog.json",
        escape_literal(UNREADABLE_ESCAPES),
        escape_literal(r"\\u0001")
    );
    let document = match type_name {
        "jsonb" => column.to_owned(),
        "json" => readable,
        "text" | "varchar" => format!(
            "CASE WHEN {column} OPERATOR(pg_catalog.~) '^[[:space:]]*[{{]' THEN {readable} END"
        ),
        _ => return None,
    };
    Some(format!(
        "({document} OPERATOR(pg_catalog.#>>) {})",
        escape_literal(&format!("{{\"{}\"}}", path.replace('.', "\",\"")))
    ))
}

/// Returns the expression for a MySQL column. It is binary, so that no collation widens a comparison.
pub fn mysql_sql(column: &str, path: &str) -> String {
    let (document, path) = (
        format!("CONVERT({column} USING utf8mb4)"),
        hex::encode(format!("$.\"{}\"", path.replace('.', "\".\""))),
    );
    // JSON's null would otherwise match a user with that name.
    let field =
        format!("JSON_EXTRACT(IF(JSON_VALID({document}), {document}, NULL), _utf8mb4 X'{path}')");
    format!("IF(JSON_TYPE({field}) = 'NULL', NULL, CAST(JSON_UNQUOTE({field}) AS BINARY))")
}
