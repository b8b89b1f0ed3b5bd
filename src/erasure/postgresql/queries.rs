//! Generates the SQL statements that erase and probe a batch of data subjects by all rules of a
//! target. [`export`] generates the statements for exports.
//!
//! All tables are changed by a single statement, which sees each of them as it was before the
//! statement. Deleting a parent row therefore does not hide its child rows, and foreign keys, even
//! circular ones, are checked only at the end. Names are quoted, and identifier values are passed
//! as parameters.

pub mod export;

use std::fmt::Write as _;

use super::catalogue::split;
use super::clearing::Clear;
use super::following::Follow;
use super::rules::{Column, Rule};
use super::statements::quote;

/// The built-in equality operator, independent of the search path.
const IS: &str = "OPERATOR(pg_catalog.=)";

/// Assigns statement parameters to rules. Rules that search for the same values share a *source*, a
/// set of array parameters that is sent once.
#[derive(Clone)]
pub struct Layout<'r> {
    /// For each source, the number of its first parameter and its columns. The first parameter
    /// holds the subjects' batch positions, and is followed by one parameter for each column.
    pub sources: Vec<(usize, &'r [Column])>,
    /// For each rule, the index of its source. `None` if the rule finds rows only through joins.
    of: Vec<Option<usize>>,
    /// The rules that the statement applies, or all rules if unset. The tables of other rules are
    /// read only for joins.
    group: Option<&'r [usize]>,
}

impl<'r> Layout<'r> {
    #[must_use]
    pub fn new(rules: &'r [Rule]) -> Self {
        let (mut sources, mut next): (Vec<(usize, &[Column])>, usize) = (Vec::new(), 1);
        let of = rules.iter().map(|rule| {
            if rule.columns.is_empty() {
                return None;
            }
            let known = sources
                .iter()
                .position(|(_, s)| ask_alike(s, &rule.columns));
            Some(known.unwrap_or_else(|| {
                sources.push((next, &rule.columns));
                next += 1 + rule.columns.len();
                sources.len() - 1
            }))
        });
        let of = of.collect();
        Self {
            sources,
            of,
            group: None,
        }
    }

    /// Returns a layout with the same parameters, for a statement that applies only the rules in
    /// `group`.
    #[must_use]
    pub fn for_group(&self, group: &'r [usize]) -> Self {
        Self {
            group: Some(group),
            ..self.clone()
        }
    }

    fn applies(&self, rule: usize) -> bool {
        self.group.is_none_or(|group| group.contains(&rule))
    }

    /// Returns the index of a rule's source in [`ParameterLayout::sources`].
    #[must_use]
    pub fn source(&self, rule: usize) -> Option<usize> {
        self.of.get(rule).copied().flatten()
    }
}

/// Returns whether two column lists search for the same values, regardless of the column names.
fn ask_alike(some: &[Column], others: &[Column]) -> bool {
    let alike =
        |(a, b): (&Column, &Column)| a.identifier == b.identifier && a.comparing == b.comparing;
    some.len() == others.len() && some.iter().zip(others).all(alike)
}

/// The SQL fragments that select a rule's rows for the data subjects in a batch.
struct Match {
    /// The `FROM` items, which pair each subject's batch position with identifier values or parent
    /// keys.
    from: String,
    /// Conditions between the `FROM` items.
    joined: Vec<String>,
    /// Conditions on the table row `t`.
    rows: Vec<String>,
    /// The expression for the subject's batch position.
    person: String,
}

impl Match {
    fn all(&self) -> String {
        let all: Vec<&str> = self
            .joined
            .iter()
            .chain(&self.rows)
            .map(String::as_str)
            .collect();
        all.join(" AND ")
    }
}

/// Builds a statement and its common table expressions (CTEs).
struct Writer<'r> {
    rules: &'r [Rule],
    layout: &'r Layout<'r>,
    /// The CTEs, each as `name AS (…)`. A CTE may refer to earlier ones.
    parts: Vec<String>,
    /// The CTEs that select parent rows, with their names, for reuse.
    followed: Vec<(Followed, String)>,
}

/// Identifies a CTE of parent rows by its rule indexes and referenced columns.
type Followed = (Vec<usize>, Vec<String>);

impl<'r> Writer<'r> {
    fn new(rules: &'r [Rule], layout: &'r Layout<'r>) -> Self {
        Self {
            rules,
            layout,
            parts: Vec::new(),
            followed: Vec::new(),
        }
    }

    /// Returns the selection of the rows that a rule erases.
    fn matching(&mut self, at: usize, rule: &'r Rule) -> Match {
        let mut found = self.matching_with_shared(at, rule);
        found.rows.extend(self.unshared(rule));
        found
    }

    /// Returns the conditions that only rows of the data subjects in this batch refer to `t`. If
    /// two subjects who share a row are erased together, the row must not be kept for either of
    /// them.
    fn unshared(&mut self, rule: &Rule) -> Vec<String> {
        let mut conditions = Vec::with_capacity(rule.referrers.len());
        for referrer in &rule.referrers {
            let links = referrer.join.links.iter().map(|link| {
                format!(
                    "t.{} {} r.{}",
                    quote(&link.column),
                    link.equals,
                    quote(&link.referenced)
                )
            });
            let mut refers: Vec<String> = links.collect();
            if !referrer.join.rules.is_empty() {
                let own = self.rows(&referrer.join.rules);
                let name = format!("o{}", self.parts.len());
                self.parts.push(format!("{name} AS MATERIALIZED ({own})"));
                refers.push(format!(
                    "NOT EXISTS (SELECT FROM {name} AS o WHERE o.o {IS} r.tableoid AND o.c {IS} r.ctid)"
                ));
            }
            let (schema, table) = split(&referrer.name);
            conditions.push(format!(
                "NOT EXISTS (SELECT FROM {}.{} AS r WHERE {})",
                quote(&schema),
                quote(&table),
                refers.join(" AND ")
            ));
        }
        conditions
    }

    /// Returns a query for the table OID and tuple ID of each distinct row that any of these rules
    /// erases.
    fn rows(&mut self, places: &[usize]) -> String {
        self.rows_by(places, Self::matching)
    }

    fn rows_by(
        &mut self,
        places: &[usize],
        matching: fn(&mut Self, usize, &'r Rule) -> Match,
    ) -> String {
        let all = self.rules;
        let rules = places.iter().filter_map(|at| Some((*at, all.get(*at)?)));
        let found = rules.map(|(at, rule)| {
            let found = matching(self, at, rule);
            // DISTINCT: two identifiers, or two rules of a parent table, can lead to the same row.
            format!(
                "SELECT DISTINCT t.tableoid AS o, t.ctid AS c FROM {} AS t, {} WHERE {}",
                table(rule),
                found.from,
                found.all()
            )
        });
        found.collect::<Vec<_>>().join(" UNION ")
    }

    /// Returns the selection of a rule's rows, including rows that other data subjects share.
    fn matching_with_shared(&mut self, at: usize, rule: &'r Rule) -> Match {
        let (mut from, mut joined, mut rows) = (Vec::new(), Vec::new(), Vec::new());
        let mut person: Option<String> = None;
        let source = self.layout.source(at);
        if let Some((first, columns)) = source.and_then(|s| self.layout.sources.get(s)) {
            from.push(people(*first, columns));
            person = Some("s.n".into());
            for (i, column) in rule.columns.iter().enumerate() {
                let name = format!("t.{}", quote(&column.name));
                rows.push(column.comparing.condition(&name, &format!("s.c{i}")));
            }
        }
        rows.extend(rule.only.iter().map(|only| only.condition("t")));
        for key in &rule.unset_keys {
            // A foreign key refers to nothing as soon as one of its columns is NULL.
            let nulls: Vec<String> = key
                .iter()
                .map(|c| format!("t.{} IS NULL", quote(c)))
                .collect();
            rows.push(format!("({})", nulls.join(" OR ")));
        }
        for (i, follow) in rule.follows.iter().enumerate() {
            let name = self.followed(follow);
            from.push(format!("{name} AS p{i}"));
            match &person {
                Some(person) => joined.push(format!("p{i}.n {IS} {person}")),
                None => person = Some(format!("p{i}.n")),
            }
            for (k, link) in follow.links.iter().enumerate() {
                let column = quote(&link.column);
                rows.push(format!("t.{column} {} p{i}.k{k}", link.equals));
            }
        }
        Match {
            from: from.join(", "),
            joined,
            rows,
            person: person.unwrap_or_else(|| "NULL".into()),
        }
    }

    /// Returns the name of the CTE that selects a join's parent rows, as batch positions and
    /// referenced columns. Adds the CTE on first use.
    fn followed(&mut self, follow: &Follow) -> String {
        let referenced = follow.links.iter().map(|l| l.referenced.clone());
        let wanted: Followed = (follow.rules.clone(), referenced.collect());
        if let Some((_, name)) = self.followed.iter().find(|(known, _)| *known == wanted) {
            return name.clone();
        }
        let mut selects = Vec::with_capacity(follow.rules.len());
        for at in &follow.rules {
            let Some(rule) = self.rules.get(*at) else {
                continue;
            };
            // The recursion ends because rules with cyclic joins are rejected.
            let found = self.matching(*at, rule);
            let mut keys = String::new();
            for (k, link) in follow.links.iter().enumerate() {
                // Writing to a String can't fail.
                let _ = write!(keys, ", t.{} AS k{k}", quote(&link.referenced));
            }
            selects.push(format!(
                "SELECT {} AS n{keys} FROM {} AS t, {} WHERE {}",
                found.person,
                table(rule),
                found.from,
                found.all()
            ));
        }
        let name = format!("f{}", self.followed.len());
        self.parts
            .push(format!("{name} AS ({})", selects.join(" UNION ALL ")));
        self.followed.push((wanted, name.clone()));
        name
    }

    fn finish(self, select: &str) -> String {
        if self.parts.is_empty() {
            select.to_owned()
        } else {
            format!("WITH {} {select}", self.parts.join(", "))
        }
    }
}

/// Returns the `unnest` call that yields each subject's batch position and one value for each
/// column.
///
/// With several arrays, `unnest` is SQL syntax rather than a function name, and always means the
/// built-in. There are always several, because this function is not called for a rule without
/// columns.
fn people(first: usize, columns: &[Column]) -> String {
    let mut arrays = format!("${first}::pg_catalog.int4[]");
    let mut names = "n".to_owned();
    for (i, column) in columns.iter().enumerate() {
        let _ = write!(arrays, ", ${}{}", first + 1 + i, column.comparing.cast());
        let _ = write!(names, ", c{i}");
    }
    format!("unnest({arrays}) AS s({names})")
}

/// Returns the quoted, schema-qualified name of a rule's table.
#[must_use]
pub fn table(rule: &Rule) -> String {
    format!("{}.{}", quote(&rule.schema), quote(&rule.table))
}

/// Returns an `AND` clause that selects rows with a column that is not yet cleared. Empty for a
/// rule that deletes rows.
fn is_left(rule: &Rule) -> String {
    if rule.clears.is_empty() {
        return String::new();
    }
    let left: Vec<String> = rule.clears.iter().map(Clear::is_left).collect();
    format!(" AND ({})", left.join(" OR "))
}

/// Stands in for the batch position in the count of rows that a join found but that the statement
/// did not erase. Once their parent rows are erased, such rows could never be found again.
pub const MISSED: i32 = -1;

/// Returns the statement that erases by all rules of the layout.
///
/// The statement returns row counts by rule index and batch position, including [`MISSED_ROWS`].
/// Rows that a rule skips as shared are counted under its index plus the number of rules.
/// `reverse_order` processes the last table first, which matters if a trigger modifies one table
/// before rows of another are deleted.
#[must_use]
pub fn erase(rules: &[Rule], layout: &Layout<'_>, backwards: bool) -> String {
    let mut writer = Writer::new(rules, layout);
    let mut counts = Vec::with_capacity(rules.len());
    // These checks come last, because PostgreSQL runs the data-modifying CTEs in the order in which
    // they are first read.
    let mut missed = Vec::new();
    for (at, rule) in rules.iter().enumerate().filter(|(_, r)| !r.is_view) {
        if !layout.applies(at) {
            continue;
        }
        let of_table: Vec<usize> = (0..rules.len())
            .filter(|other| rules.get(*other).is_some_and(|r| r.oid == rule.oid))
            .collect();
        let decided = |r: &Rule| !r.clears.is_empty() || !r.follows.is_empty();
        let decided = |at: &usize| rules.get(*at).is_some_and(decided);
        if of_table.len() > 1 && of_table.iter().any(decided) {
            if of_table.first() == Some(&at) {
                counts.push(erase_together(&mut writer, &of_table, &mut missed));
            }
            continue;
        }
        let found = writer.matching(at, rule);
        let (table, from, person, all) = (table(rule), &found.from, &found.person, found.all());
        if !rule.follows.is_empty() {
            missed.push(format!(
                "SELECT {at}, {MISSED}, f.n OPERATOR(pg_catalog.-) d.n FROM (SELECT pg_catalog.count(*) AS n FROM \
                 (SELECT DISTINCT t.tableoid, t.ctid FROM {table} AS t, {from} WHERE {all}{}) AS t) AS f, \
                 (SELECT pg_catalog.count(*) AS n FROM d{at}) AS d",
                is_left(rule)
            ));
        }
        let change = if rule.clears.is_empty() {
            format!("DELETE FROM {table} AS t USING {from} WHERE {all}")
        } else {
            let set: Vec<String> = rule
                .clears
                .iter()
                .map(|c| format!("{} = {}", quote(&c.column), c.new_value()))
                .collect();
            let (set, left) = (set.join(", "), is_left(rule));
            format!("UPDATE {table} AS t SET {set} FROM {from} WHERE {all}{left}")
        };
        writer
            .parts
            .push(format!("d{at} AS ({change} RETURNING {person} AS n)"));
        counts.push(format!(
            "SELECT {at}, n, pg_catalog.count(*) FROM d{at} GROUP BY n"
        ));
    }
    if backwards {
        counts.reverse();
    }
    if counts.is_empty() {
        // All rules are for materialized views.
        counts.push("SELECT 0, 0, 0::pg_catalog.int8 WHERE false".to_owned());
    }
    counts.append(&mut missed);
    for (at, rule) in rules
        .iter()
        .enumerate()
        .filter(|(at, r)| !r.referrers.is_empty() && layout.applies(*at))
    {
        let (found, unshared) = (writer.matching_with_shared(at, rule), writer.unshared(rule));
        counts.push(format!(
            "SELECT {}, {}, pg_catalog.count(*) FROM {} AS t, {} WHERE {}{} AND NOT ({}) GROUP BY 2",
            rules.len() + at,
            found.person,
            table(rule),
            found.from,
            found.all(),
            is_left(rule),
            unshared.join(" AND ")
        ));
    }
    writer.finish(&counts.join(" UNION ALL "))
}

/// Adds the CTEs for several rules of one table, of which some clear columns or use joins. Returns
/// the query for their row counts.
///
/// A statement can modify a row only once, so each row's outcome is determined first: the row is
/// deleted if any rule deletes it, and otherwise every column that any matching rule clears is
/// cleared. A row that was updated concurrently (its `xmin`, selected as `x`, differs) is left for
/// the next attempt, and is counted in `missed` if a join found it.
fn erase_together<'r>(
    writer: &mut Writer<'r>,
    places: &[usize],
    missed: &mut Vec<String>,
) -> String {
    let all = writer.rules;
    let rules: Vec<(usize, &'r Rule)> = places
        .iter()
        .filter_map(|at| Some((*at, all.get(*at)?)))
        .collect();
    let Some((first, one)) = rules.first().copied() else {
        return String::new();
    };
    let table = table(one);
    let (mut found, mut by_rule) = (Vec::new(), String::new());
    for (at, rule) in &rules {
        let m = writer.matching(*at, rule);
        found.push(format!(
            "SELECT {at} AS r, {} AS n, t.tableoid AS o, t.ctid AS c, t.xmin::pg_catalog.text AS x FROM {table} AS t, {} \
             WHERE {}{}",
            m.person,
            m.from,
            m.all(),
            is_left(rule)
        ));
        let _ = write!(by_rule, ", pg_catalog.bool_or(r {IS} {at}) AS r{at}");
    }
    let (m, h) = (format!("m{first}"), format!("h{first}"));
    writer
        .parts
        .push(format!("{m} AS ({})", found.join(" UNION ")));
    writer.parts.push(format!(
        "{h} AS (SELECT o, c, x{by_rule} FROM {m} GROUP BY o, c, x)"
    ));
    let any = |which: &[usize]| {
        let all: Vec<String> = which.iter().map(|at| format!("h.r{at}")).collect();
        format!("({})", all.join(" OR "))
    };
    let same =
        format!("t.ctid {IS} h.c AND t.tableoid {IS} h.o AND t.xmin::pg_catalog.text {IS} h.x");
    let deleting: Vec<usize> = rules
        .iter()
        .filter(|(_, r)| r.clears.is_empty())
        .map(|(at, _)| *at)
        .collect();
    let mut changed = Vec::new();
    let mut kept = String::new();
    if !deleting.is_empty() {
        let goes = any(&deleting);
        writer.parts.push(format!(
            "d{first} AS (DELETE FROM {table} AS t USING {h} AS h WHERE {same} AND {goes} RETURNING h.o, h.c)"
        ));
        changed.push(format!("SELECT o, c FROM d{first}"));
        kept = format!(" AND NOT {goes}");
    }
    // All rules of a table write the same value to a column.
    let mut clears: Vec<(&Clear, Vec<usize>)> = Vec::new();
    for (at, rule) in &rules {
        for clear in &rule.clears {
            match clears.iter_mut().find(|(c, _)| c.column == clear.column) {
                Some((_, by)) => by.push(*at),
                None => clears.push((clear, vec![*at])),
            }
        }
    }
    let set: Vec<String> = clears
        .iter()
        .map(|(clear, by)| {
            let (column, value) = (quote(&clear.column), clear.new_value());
            format!(
                "{column} = CASE WHEN {} THEN {value} ELSE t.{column} END",
                any(by)
            )
        })
        .collect();
    if !set.is_empty() {
        writer.parts.push(format!(
            "u{first} AS (UPDATE {table} AS t SET {} FROM {h} AS h WHERE {same}{kept} RETURNING h.o, h.c)",
            set.join(", ")
        ));
        changed.push(format!("SELECT o, c FROM u{first}"));
    }
    let changed = changed.join(" UNION ALL ");
    let following = rules.iter().filter(|(_, r)| !r.follows.is_empty());
    let following: Vec<usize> = following.map(|(at, _)| *at).collect();
    if !following.is_empty() {
        missed.push(format!(
            "SELECT {first}, {MISSED}, pg_catalog.count(*) FROM {h} AS h WHERE {} AND NOT EXISTS \
             (SELECT FROM ({changed}) AS w WHERE w.o {IS} h.o AND w.c {IS} h.c)",
            any(&following)
        ));
    }
    format!(
        "SELECT m.r, m.n, pg_catalog.count(*) FROM {m} AS m JOIN ({changed}) AS w ON w.o {IS} m.o AND w.c {IS} m.c \
         GROUP BY m.r, m.n"
    )
}

/// Returns the statement that probes by all rules of the layout. It selects the batch positions of
/// the subjects whose data remains, possibly with duplicates.
#[must_use]
pub fn probe(rules: &[Rule], layout: &Layout<'_>) -> String {
    let mut writer = Writer::new(rules, layout);
    let mut selects = Vec::with_capacity(rules.len());
    for (at, rule) in rules.iter().enumerate() {
        if !layout.applies(at) {
            continue;
        }
        let found = writer.matching(at, rule);
        let mut joined = found.joined.join(" AND ");
        if !joined.is_empty() {
            joined.push_str(" AND ");
        }
        selects.push(format!(
            "SELECT {} FROM {} WHERE {joined}EXISTS (SELECT FROM {} AS t WHERE {}{})",
            found.person,
            found.from,
            table(rule),
            found.rows.join(" AND "),
            is_left(rule)
        ));
    }
    writer.finish(&selects.join(" UNION ALL "))
}

#[cfg(test)]
mod tests;
