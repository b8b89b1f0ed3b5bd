//! `kubectl domicile slow STORE`: shows the SQL statements with the highest total execution time on
//! one instance of a store (a replicated PostgreSQL cluster), from `pg_stat_statements`.
//!
//! Literals and comments are removed from every statement before it is shown.

use std::fmt::Write as _;

use anyhow::bail;
use jiff::SignedDuration;
use kube::Client;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ClusterArgs;
use super::durations::format_duration;
use super::lookup::get_store;
use super::output::{OutputArgs, OutputFormat, print_text};
use super::postgres_query::{InstanceArgs, query_json};
use super::sql_redaction;
use super::text_table::format_table;

/// The database in which the instance manager (the process that runs PostgreSQL in each pod)
/// exposes the statistics functions.
pub const STATS_DATABASE: &str = "postgres";

/// Checks that `pg_stat_statements` is loaded and that its functions are installed.
pub const STATS_AVAILABILITY_SQL: &str = "SELECT json_build_object( \
    'library_loaded', current_setting('shared_preload_libraries') LIKE '%pg_stat_statements%', \
    'function_installed', to_regprocedure('domicile.pg_stat_statements(boolean)') IS NOT NULL)";

/// Selects the ten statements with the highest total execution time across all databases. Their
/// text is cut to 2000 characters.
pub const TOP_STATEMENTS_SQL: &str = "WITH counted AS MATERIALIZED (SELECT * FROM domicile.pg_stat_statements(true)), \
    slowest AS (SELECT pg_get_userbyid(c.userid) AS role, d.datname AS database, c.calls, c.rows, c.total_exec_time AS milliseconds, \
        left(c.query, 2000) AS text \
      FROM counted c LEFT JOIN pg_database d ON d.oid = c.dbid ORDER BY c.total_exec_time DESC LIMIT 10) \
    SELECT json_build_object( \
      'since', (SELECT to_char(stats_reset AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') \
        FROM domicile.pg_stat_statements_info()), \
      'milliseconds', (SELECT coalesce(sum(total_exec_time), 0) FROM counted), \
      'slowest', (SELECT coalesce(json_agg(s ORDER BY s.milliseconds DESC), '[]') FROM slowest s))";

const MAX_STATEMENT_CHARS: usize = 120;

/// The command line of `slow`.
#[derive(Debug, clap::Args)]
pub struct SlowCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    target: InstanceArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl SlowCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let text = run(
            client,
            &namespace,
            &self.store,
            &self.target,
            &self.cluster,
            self.output.format,
        )
        .await?;
        print_text(&text)
    }
}

/// The result of [`STATS_AVAILABILITY_SQL`].
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct StatsAvailability {
    library_loaded: bool,
    function_installed: bool,
}

/// The result of [`TOP_STATEMENTS_SQL`].
#[derive(Clone, Debug, Deserialize)]
pub struct StatementStats {
    /// Time of the last statistics reset.
    since: String,
    /// Total execution time of all statements, including those not in `slowest`.
    milliseconds: f64,
    slowest: Vec<Statement>,
}

/// One row of `pg_stat_statements`. `milliseconds` is the total execution time of all calls, and
/// `text` is not redacted yet.
#[derive(Clone, Debug, Deserialize)]
struct Statement {
    role: String,
    database: Option<String>,
    calls: i64,
    rows: i64,
    milliseconds: f64,
    text: Option<String>,
}

/// Queries the statement statistics of a store and renders them.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    target: &InstanceArgs,
    cluster: &ClusterArgs,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
    let availability: StatsAvailability = query_json(
        &store,
        namespace,
        target,
        STATS_DATABASE,
        STATS_AVAILABILITY_SQL,
        cluster,
    )
    .await?;
    ensure_available(name, availability)?;
    let stats: StatementStats = query_json(
        &store,
        namespace,
        target,
        STATS_DATABASE,
        TOP_STATEMENTS_SQL,
        cluster,
    )
    .await?;
    Ok(format.render(|| render(name, &stats), || to_json(name, &stats)))
}

/// Fails with a remedy if statement statistics are not available.
pub fn ensure_available(store: &str, availability: StatsAvailability) -> anyhow::Result<()> {
    if !availability.library_loaded {
        bail!(
            "store {store} does not collect statement statistics because its image lacks pg_stat_statements; set spec.postgres.image to \
             an image that includes it (some distributions ship it in the postgresql-contrib package)"
        );
    }
    if !availability.function_installed {
        bail!(
            "the statement statistics of store {store} are not available yet; try again in a minute, and check the primary's logs if \
             this persists"
        );
    }
    Ok(())
}

/// Renders the statistics as text.
#[must_use]
pub fn render(store: &str, stats: &StatementStats) -> String {
    let since = &stats.since;
    if stats.slowest.is_empty() {
        return format!("store {store} has executed no statements since {since}\n");
    }
    let total = format_millis(stats.milliseconds);
    let mut out = String::new();
    let _ = writeln!(
        out,
        "top statements in store {store} by execution time; all statements took a total of {total} since {since}\n"
    );
    let header = [
        "SHARE",
        "TOTAL",
        "CALLS",
        "MEAN",
        "ROWS",
        "ROLE",
        "DATABASE",
        "STATEMENT",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    for statement in &stats.slowest {
        let text = statement.text.as_deref().unwrap_or_default();
        rows.push([
            format_percent(statement.milliseconds, stats.milliseconds),
            format_millis(statement.milliseconds),
            statement.calls.to_string(),
            format_millis(mean_millis(statement.milliseconds, statement.calls)),
            statement.rows.to_string(),
            statement.role.clone(),
            statement.database.clone().unwrap_or_else(|| "-".to_owned()),
            sql_redaction::redact_statement(text, MAX_STATEMENT_CHARS),
        ]);
    }
    out.push_str(&format_table(&rows));
    out
}

/// Returns the statistics as JSON. Statements are redacted and truncated exactly as in the text
/// output.
#[must_use]
pub fn to_json(store: &str, stats: &StatementStats) -> Value {
    let statements = stats.slowest.iter().map(|statement| {
        json!({
            "totalMilliseconds": statement.milliseconds,
            "meanMilliseconds": mean_millis(statement.milliseconds, statement.calls),
            "calls": statement.calls,
            "rows": statement.rows,
            "role": statement.role,
            "database": statement.database,
            "statement": sql_redaction::redact_statement(statement.text.as_deref().unwrap_or_default(), MAX_STATEMENT_CHARS),
        })
    });
    let statements: Vec<Value> = statements.collect();
    json!({ "store": store, "since": stats.since, "totalMilliseconds": stats.milliseconds, "statements": statements })
}

#[allow(
    clippy::cast_precision_loss,
    reason = "only three significant digits are shown"
)]
fn mean_millis(milliseconds: f64, calls: i64) -> f64 {
    milliseconds / calls.max(1) as f64
}

fn format_percent(part: f64, total: f64) -> String {
    match 100.0 * part / total {
        percent if percent >= 1.0 => format!("{percent:.0} %"),
        _ => "<1 %".to_owned(),
    }
}

fn format_millis(milliseconds: f64) -> String {
    match milliseconds {
        ms if ms < 10.0 => format!("{ms:.2} ms"),
        ms if ms < 1000.0 => format!("{ms:.0} ms"),
        ms if ms < 10_000.0 => format!("{:.1} s", ms / 1000.0),
        ms => {
            let duration = SignedDuration::try_from_secs_f64(ms / 1000.0);
            format_duration(duration.unwrap_or(SignedDuration::MAX))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_top_statements() {
        let statement = |milliseconds: f64, calls: i64, text: &str| json!({"role": "app", "database": "app", "calls": calls, "rows": calls, "milliseconds": milliseconds, "text": text});
        let stats = json!({"since": "2026-12-24T11:02:10Z", "milliseconds": 800_000.0, "slowest": [
            statement(720_000.0, 9000, "UPDATE loan\n  SET due = $1 WHERE id = $2"),
            statement(1234.5, 1, "SELECT 'Kanarkey' /* for Kanarkey */"),
        ]});
        let text = render("books", &serde_json::from_value(stats).unwrap());
        assert_eq!(
            text,
            "top statements in store books by execution time; all statements took a total of 13 min since 2026-12-24T11:02:10Z\n\n\
            \x20 SHARE  TOTAL   CALLS  MEAN   ROWS  ROLE  DATABASE  STATEMENT\n\
            \x20 90 %   12 min  9000   80 ms  9000  app   app       UPDATE loan SET due = $1 WHERE id = $2\n\
            \x20 <1 %   1.2 s   1      1.2 s  1     app   app       SELECT …\n"
        );
        let empty = json!({"since": "2026-12-24T11:02:10Z", "milliseconds": 0, "slowest": []});
        let text = render("books", &serde_json::from_value(empty).unwrap());
        assert_eq!(
            text,
            "store books has executed no statements since 2026-12-24T11:02:10Z\n"
        );
    }

    #[test]
    fn unavailable_statistics_error_includes_remedy() {
        let check = |library_loaded, function_installed| {
            ensure_available(
                "books",
                StatsAvailability {
                    library_loaded,
                    function_installed,
                },
            )
        };
        assert!(check(true, true).is_ok());
        let error = check(false, false).unwrap_err().to_string();
        assert!(error.contains("set spec.postgres.image"), "{error}");
        let error = check(true, false).unwrap_err().to_string();
        assert!(error.contains("try again"), "{error}");
    }

    #[test]
    fn json_has_numbers_and_no_literals_or_comments() {
        let stats = json!({"since": "2026-12-24T11:02:10Z", "milliseconds": 40.0, "slowest": [
            {"role": "app", "database": "app", "calls": 4, "rows": 8, "milliseconds": 10.0, "text": "SELECT 'Kanarkey' /* for Kanarkey */"},
        ]});
        assert_eq!(
            to_json("books", &serde_json::from_value(stats).unwrap()),
            json!({"store": "books", "since": "2026-12-24T11:02:10Z", "totalMilliseconds": 40.0, "statements": [{
                "totalMilliseconds": 10.0, "meanMilliseconds": 2.5, "calls": 4, "rows": 8, "role": "app", "database": "app",
                "statement": "SELECT …",
            }]})
        );
    }
}
