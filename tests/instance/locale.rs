//! Tests the locale of new stores.

use crate::fixture::Fixture;

#[tokio::test]
async fn trigram_and_full_text_search_handle_non_ascii_names() {
    // Only PostgreSQL 17 and later use the builtin provider, whose locale does not set the character type.
    let fixture = Fixture::new(1, "Preferred").on_postgres_17();
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.sql_in("app", "CREATE EXTENSION pg_trgm")
        .await
        .unwrap();
    for (sql, expected) in [
        ("SELECT similarity('Иванов', 'иванов')", "1"),
        ("SELECT similarity('Νίκη', 'νίκη')", "1"),
        ("SELECT cardinality(show_trgm('Müller'))", "7"),
        (
            "SELECT to_tsvector('simple', 'Übung') @@ to_tsquery('simple', 'übung')",
            "t",
        ),
        // Sorting must stay independent of the image's C library. Declared databases are copies of template0.
        (
            "SELECT DISTINCT datlocprovider, datctype FROM pg_database",
            "b|C.UTF-8",
        ),
    ] {
        assert_eq!(
            node.sql_in("app", sql).await.as_deref(),
            Ok(expected),
            "{sql}"
        );
    }
}
