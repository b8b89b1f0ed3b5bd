//! Parses and matches wildcards in the PostgreSQL schema of a table name, as in `tenant_*.contact`.
//! One erasure rule can then cover a database with one schema per tenant.
//!
//! The pattern is part of the table name, and not a separate field, so that an older release fails
//! visibly. Such a release reports the name as a missing table, but would silently ignore an
//! unknown field.

const WILDCARD: char = '*';

/// An unquoted schema name with at least one `*`, which matches any text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemaPattern<'a>(&'a str);

impl<'a> SchemaPattern<'a> {
    /// Splits a name into its schema pattern and the text after the dot. Returns `None` for an ordinary name.
    #[must_use]
    pub fn split(name: &'a str) -> Option<(Self, &'a str)> {
        let (schema, rest) = name.split_once('.')?;
        (!schema.starts_with('"') && schema.contains(WILDCARD)).then_some((Self(schema), rest))
    }

    /// Returns the pattern as written in the rule.
    #[must_use]
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns whether the pattern is `*` alone.
    #[must_use]
    pub fn matches_any(self) -> bool {
        self.0 == "*"
    }

    /// Returns whether the pattern matches a schema. No pattern matches the system schemas of
    /// PostgreSQL or Domicile.
    #[must_use]
    pub fn matches(self, schema: &str) -> bool {
        !is_system_schema(schema) && matches_wildcards(self.0, schema)
    }

    /// Returns whether a schema name can match both patterns. Only their ends can conflict, because
    /// a wildcard matches the middle of the other pattern.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        let is_literal = |(a, b): &(char, char)| *a != WILDCARD && *b != WILDCARD;
        let (a, b) = (self.0.chars(), other.0.chars());
        let prefixes = a.clone().zip(b.clone()).take_while(is_literal);
        let suffixes = a.rev().zip(b.rev()).take_while(is_literal);
        prefixes.chain(suffixes).all(|(a, b)| a == b)
    }
}

/// Returns whether `text` matches `pattern`, in which `*` stands for any text.
#[must_use]
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split(WILDCARD);
    let (Some(prefix), Some(suffix)) = (parts.next(), parts.next_back()) else {
        return pattern == text;
    };
    let middle = text
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_suffix(suffix));
    middle
        .and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

/// Returns whether a schema belongs to PostgreSQL or Domicile, so that no rule may reach it.
#[must_use]
pub fn is_system_schema(schema: &str) -> bool {
    schema.starts_with("pg_")
        || ["information_schema", "domicile", "domicile_import"].contains(&schema)
}

/// Expands to the SQL condition that the `pg_namespace` row `n` is no [system schema](is_system_schema).
#[macro_export]
macro_rules! is_user_schema_sql {
    () => {
        "n.nspname !~ '^(pg_|(information_schema|domicile|domicile_import)$)'"
    };
}

/// Returns `SCHEMA.REST`, where `rest` is the text after the dot, such as a table name. The schema
/// is quoted where necessary, so the result is never a pattern.
#[must_use]
pub fn qualify(schema: &str, rest: &str) -> String {
    if schema.contains(['.', '"', WILDCARD]) {
        format!("\"{}\".{rest}", schema.replace('"', "\"\""))
    } else {
        format!("{schema}.{rest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table_name;

    #[test]
    fn wildcard_matches_any_text_except_system_schemas() {
        for (name, schema, matches) in [
            ("tenant_*.a", "tenant_12", true),
            ("tenant_*.a", "tenantX12", false),
            ("tenant_*.a", "Tenant_12", false),
            ("t*t.a", "t", false),
            ("*_eu_*_live.a", "x_eu_y_live", true),
            ("*_eu_*_live.a", "x_eu_live", false),
            ("*.a", "public", true),
            ("*.a", "pg_temp_3", false),
            ("*.a", "domicile", false),
        ] {
            let (pattern, _) = SchemaPattern::split(name).unwrap();
            assert_eq!(pattern.matches(schema), matches, "{name} {schema}");
        }
    }

    #[test]
    fn quoted_schemas_and_table_names_are_literal() {
        for name in ["a*", "s.a*", r#""t*".a"#, r#""a*.b""#] {
            assert_eq!(SchemaPattern::split(name), None, "{name}");
        }
        for schema in ["t1", "t*", "a.b", "a\"b"] {
            let name = qualify(schema, "a");
            assert_eq!(SchemaPattern::split(&name), None);
            assert_eq!(table_name::split(&name), (Some(schema.into()), "a".into()));
        }
    }
}
