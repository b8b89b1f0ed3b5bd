//! Reads the locale of a database, and renders it for `CREATE DATABASE`.

use postgres_protocol::escape::escape_literal;

use domicile_api::privacy_data_store::DatabaseLocale;

/// The [`DatabaseLocale`] of the row `d` of `pg_database`, as JSON. Its columns differ between versions.
pub const LOCALE_SQL: &str = "(SELECT jsonb_build_object('collate', j -> 'datcollate', 'ctype', j -> 'datctype', \
    CASE j ->> 'datlocprovider' WHEN 'b' THEN 'builtin' ELSE 'icu' END, coalesce(j -> 'datlocale', j -> 'daticulocale')) FROM to_jsonb(d) j)";

/// Returns the options of `CREATE DATABASE`, which require `TEMPLATE template0`.
#[must_use]
pub fn create_options(locale: &DatabaseLocale) -> String {
    let DatabaseLocale {
        collate,
        ctype,
        icu,
        builtin,
    } = locale;
    let provider = [(icu, "icu"), (builtin, "builtin"), (collate, "libc")]
        .into_iter()
        .find_map(|(field, name)| field.as_ref().and(Some(name)));
    let options = [
        ("LOCALE_PROVIDER", provider),
        ("LC_COLLATE", collate.as_deref()),
        ("LC_CTYPE", ctype.as_deref().or(collate.as_deref())),
        ("ICU_LOCALE", icu.as_deref()),
        ("BUILTIN_LOCALE", builtin.as_deref()),
    ];
    options
        .into_iter()
        .filter_map(|(name, value)| Some(format!(" {name} {}", escape_literal(value?))))
        .collect()
}

/// Returns whether a database has the `desired` locale. Spellings such as `UTF-8` and `utf8` are equal.
#[must_use]
pub fn satisfies(actual: &DatabaseLocale, desired: &DatabaseLocale) -> bool {
    let fields = |l: &DatabaseLocale| {
        [&l.collate, &l.ctype, &l.icu, &l.builtin].map(|name| {
            name.as_ref()
                .map(|name| name.to_lowercase().replace(['-', '_'], ""))
        })
    };
    let uses_libc = |l: &DatabaseLocale| l.icu.is_none() && l.builtin.is_none();
    fields(desired)
        .into_iter()
        .zip(fields(actual))
        .all(|(desired, actual)| desired.is_none() || desired == actual)
        && (desired.collate.is_none() || uses_libc(desired) == uses_libc(actual))
}
