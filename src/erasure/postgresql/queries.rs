//! The statement that erases people by all rules of a target, and the one that reads them back.
//!
//! One statement sees every table as it was before: a row that goes doesn't take along the way to those that belong to it,
//! and foreign keys are checked when the statement is over, in whichever circle they go.
//! Owns the text of both, and which parameters it takes; [`export`] has those that hand on what the rules find. Pure. Names are quoted, values are parameters.

pub mod export;

use std::fmt::Write as _;

use super::catalogue::split;
use super::clearing::Clear;
use super::following::Follow;
use super::rules::{Column, Rule};
use super::statements::quote;

/// PostgreSQL's own, whatever the search path says.
const IS: &str = "OPERATOR(pg_catalog.=)";

/// Which rules ask for the same values of people: their parameters are sent once.
#[derive(Clone)]
pub struct Layout<'r> {
    /// Columns, with the number of the first parameter. That one has the people's numbers, the next the values of the first
    /// column, and so on.
    pub sources: Vec<(usize, &'r [Column])>,
    /// By rule: its place among the sources; none: it follows others only.
    of: Vec<Option<usize>>,
    /// The rules that the statement applies; all if unset. It reads the tables of others only to follow them.
    group: Option<&'r [usize]>,
}

impl<'r> Layout<'r> {
    /// Of these rules.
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

    /// The same parameters, for a statement that applies only these rules.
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

    /// The columns that a rule's people are asked by, as [`Layout::sources`] has them.
    #[must_use]
    pub fn source(&self, rule: usize) -> Option<usize> {
        self.of.get(rule).copied().flatten()
    }
}

/// Whether the same values are looked for, though in columns of other names.
fn ask_alike(some: &[Column], others: &[Column]) -> bool {
    let alike =
        |(a, b): (&Column, &Column)| a.identifier == b.identifier && a.comparing == b.comparing;
    some.len() == others.len() && some.iter().zip(others).all(alike)
}

/// Where a rule's people come from, and which rows are theirs.
struct Match {
    /// Tables of people: their numbers, and values or keys.
    from: String,
    /// Their conditions among each other.
    joined: Vec<String>,
    /// Their conditions on a row `t`.
    rows: Vec<String>,
    /// The person's number.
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

/// A statement that is being written.
struct Writer<'r> {
    rules: &'r [Rule],
    layout: &'r Layout<'r>,
    /// `name AS (…)`, each of which may use those before it.
    parts: Vec<String>,
    /// Rows that others belong to, and the name under which they are there.
    followed: Vec<(Followed, String)>,
}

/// Rules, and the columns that are referred to.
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

    /// The rows that a rule erases.
    fn matching(&mut self, at: usize, rule: &'r Rule) -> Match {
        let mut found = self.matching_with_shared(at, rule);
        found.rows.extend(self.unshared(rule));
        found
    }

    /// The conditions that no row refers to `t` but those of the data subjects in this batch. Two subjects who share a row
    /// and are erased together must not each leave it to the other.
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

    /// The table OID and tuple ID of each row that any of these rules erases, each once.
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

    /// The rows that a rule leads to, including those that other data subjects share.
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

    /// The name of the rows that a rule follows: whose they are, and what refers to them.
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
            // Rules don't follow each other in a circle.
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

/// Which person it is, and a value per column. With several arrays, `unnest` is syntax rather than a name, and stands for
/// PostgreSQL's own; a rule without columns doesn't come here.
fn people(first: usize, columns: &[Column]) -> String {
    let mut arrays = format!("${first}::pg_catalog.int4[]");
    let mut names = "n".to_owned();
    for (i, column) in columns.iter().enumerate() {
        let _ = write!(arrays, ", ${}{}", first + 1 + i, column.comparing.cast());
        let _ = write!(names, ", c{i}");
    }
    format!("unnest({arrays}) AS s({names})")
}

/// A rule's table, with its schema.
#[must_use]
pub fn table(rule: &Rule) -> String {
    format!("{}.{}", quote(&rule.schema), quote(&rule.table))
}

/// Whether something of a row is left: all of it, or what is to be cleared.
fn is_left(rule: &Rule) -> String {
    if rule.clears.is_empty() {
        return String::new();
    }
    let left: Vec<String> = rule.clears.iter().map(Clear::is_left).collect();
    format!(" AND ({})", left.join(" OR "))
}

/// In place of a person: rows that were found by following others, and weren't erased. Whoever leaves them there, and erases
/// those that lead to them, never finds them again.
pub const MISSED: i32 = -1;

/// Erases by all rules; returns how many rows, by rule and person, [`MISSED`] among them. Rows that a rule skips as shared
/// are counted under its index plus the number of rules.
/// `backwards`: the last table first,
/// which matters to triggers that change rows of one table before rows of another go.
#[must_use]
pub fn erase(rules: &[Rule], layout: &Layout<'_>, backwards: bool) -> String {
    let mut writer = Writer::new(rules, layout);
    let mut counts = Vec::with_capacity(rules.len());
    // Asked last, since what is asked of first is erased from first.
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
        // Materialized views alone.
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

/// Erases by several rules of one table, of which some delete rows and some clear them. A statement changes a row once
/// only, so what becomes of each is decided first: whatever a rule deletes goes, and of the others all is cleared that any
/// rule clears. A row that somebody else has changed meanwhile (`x`) is left for the next time, and counts as `missed` if
/// there would be no way to it.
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
    // What is written into a column is the same by every rule.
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

/// Reads by all rules; returns the people of whom something is left, some maybe twice.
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
