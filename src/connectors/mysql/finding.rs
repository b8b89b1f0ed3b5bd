//! Builds the queries that find data subjects' rows, and attributes each row to its data subjects.
//!
//! A rule with `follow` is joined to the tables of other rules, until a table with an identifier
//! column is reached. Each row is returned with the values that it matched on. Attribution uses
//! these values, and not the server's notion of equality.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use mysql_async::Value;

use super::clearing::{Clear, Piece};
use super::erasing::these;
use super::quote;
use super::rules::{Column, Rule};
use domicile_erasure::halving::BatchItem;

/// The values that one rule's identifier columns may hold for a batch of data subjects.
#[derive(Default)]
struct Source {
    /// For each column, the candidate values of all data subjects.
    values: Vec<Vec<String>>,
    /// Each combination of column values, with the indexes of the data subjects that it belongs to.
    people: HashMap<Vec<String>, Vec<usize>>,
    /// The indexes of the data subjects whose identifiers the column types cannot hold.
    cant: BTreeSet<usize>,
}

/// Rows by their [`row_key_string`]: the values of the primary key, and the indexes of the data
/// subjects that they belong to.
pub type KeyedRows = BTreeMap<String, (Vec<Value>, BTreeSet<usize>)>;

/// Formats the values of a row's primary key as one string.
#[must_use]
pub fn row_name(key: &[Value]) -> String {
    let values: Vec<String> = key.iter().map(|value| value.as_sql(true)).collect();
    values.join(" ")
}

/// The values and keys by which the rules search for a batch of data subjects.
pub struct Asked {
    by_rule: Vec<Source>,
    /// The rows of `referencedBy` rules, by the rule's index: see [`super::shared_rows`].
    pub collected: HashMap<usize, KeyedRows>,
}

impl Asked {
    /// Builds the criteria for `batch`. Data subjects are identified by their index in it.
    #[must_use]
    pub fn new(rules: &[Rule], people: &[BatchItem<'_>]) -> Self {
        let by_rule = rules.iter().map(|rule| {
            let mut source = Source {
                values: vec![Vec::new(); rule.columns.len()],
                ..Source::default()
            };
            for (number, person) in people.iter().enumerate() {
                let all = combinations(&rule.columns, person);
                let given = |column: &Column| person.subject.identifiers.has(&column.identifier);
                if all.is_empty() && rule.columns.iter().all(given) {
                    source.cant.insert(number);
                }
                for one in all {
                    for (values, value) in source.values.iter_mut().zip(&one) {
                        values.push(value.clone());
                    }
                    source.people.entry(one).or_default().push(number);
                }
            }
            for values in &mut source.values {
                values.sort_unstable();
                values.dedup();
            }
            source
        });
        Self {
            by_rule: by_rule.collect(),
            collected: HashMap::new(),
        }
    }

    /// Returns whether a rule's column types cannot hold a data subject's identifiers.
    #[must_use]
    pub fn cant_hold(&self, rule: usize, person: usize) -> bool {
        let source = self.by_rule.get(rule);
        source.is_some_and(|source| source.cant.contains(&person))
    }
}

/// Returns the Cartesian product of a data subject's candidate values for `columns`. Without
/// columns, that is one empty combination.
fn combinations(columns: &[Column], person: &BatchItem<'_>) -> Vec<Vec<String>> {
    let mut all = vec![Vec::with_capacity(columns.len())];
    for column in columns {
        let identifiers = person.subject.identifiers.values(&column.identifier);
        let values: BTreeSet<String> = identifiers
            .iter()
            .flat_map(|identifier| column.comparing.values(identifier))
            .collect();
        all = all
            .into_iter()
            .flat_map(|row| {
                values.iter().map(move |value| {
                    let mut row = row.clone();
                    row.push(value.clone());
                    row
                })
            })
            .collect();
    }
    all
}

/// A rule, with one choice of rules for each of its joins.
#[derive(Clone)]
struct Tree {
    rule: usize,
    /// One subtree for each of the rule's joins.
    branches: Vec<Tree>,
    /// Whether the rule's rows are looked up by the keys in [`SearchCriteria::collected`] instead
    /// of by its joins.
    collected: bool,
}

/// Returns every join tree for the rule at `rule_index`. The recursion ends because joins between
/// rules are acyclic.
fn trees(rules: &[Rule], asked: &Asked, rule: usize) -> Vec<Tree> {
    if !asked.collected.contains_key(&rule) {
        return joined_trees(rules, asked, rule);
    }
    vec![Tree {
        rule,
        branches: Vec::new(),
        collected: true,
    }]
}

fn joined_trees(rules: &[Rule], asked: &Asked, rule: usize) -> Vec<Tree> {
    let mut all = vec![Vec::new()];
    for way in rules.get(rule).into_iter().flat_map(|rule| &rule.follows) {
        let branches = way.rules.iter().flat_map(|at| trees(rules, asked, *at));
        let branches: Vec<Tree> = branches.collect();
        all = all
            .into_iter()
            .flat_map(|before: Vec<Tree>| {
                branches.iter().map(move |branch| {
                    let mut all = before.clone();
                    all.push(branch.clone());
                    all
                })
            })
            .collect();
    }
    let all = all.into_iter().map(|branches| Tree {
        rule,
        branches,
        collected: false,
    });
    all.collect()
}

/// A query for rows of the table with the alias `t0`.
pub struct Search<'r> {
    rules: &'r [Rule],
    asked: &'r Asked,
    tables: Vec<String>,
    conditions: Vec<String>,
    parameters: Vec<Value>,
    /// The expressions for the values that a row matched on.
    selected: Vec<String>,
    /// The indexes of the rules that contribute to `match_expressions`, in order.
    sources: Vec<usize>,
    /// The source rules that are looked up by their collected keys.
    collected: BTreeSet<usize>,
}

/// Returns the queries that find a rule's rows, omitting those that cannot match any row.
#[must_use]
pub fn searches<'r>(rules: &'r [Rule], asked: &'r Asked, rule: usize) -> Vec<Search<'r>> {
    searches_of(rules, asked, trees(rules, asked, rule))
}

/// Like [`rule_queries`], but also finds the rule's rows that other data subjects share.
#[must_use]
pub fn searches_with_shared<'r>(
    rules: &'r [Rule],
    asked: &'r Asked,
    rule: usize,
) -> Vec<Search<'r>> {
    searches_of(rules, asked, joined_trees(rules, asked, rule))
}

fn searches_of<'r>(rules: &'r [Rule], asked: &'r Asked, trees: Vec<Tree>) -> Vec<Search<'r>> {
    let searches = trees.into_iter().filter_map(|tree| {
        let mut search = Search {
            rules,
            asked,
            tables: Vec::new(),
            conditions: Vec::new(),
            parameters: Vec::new(),
            selected: Vec::new(),
            sources: Vec::new(),
            collected: BTreeSet::new(),
        };
        search.add(&tree)?;
        Some(search)
    });
    searches.collect()
}

impl Search<'_> {
    /// Adds a tree's table and its joined tables, and returns the table's alias. Returns `None` if
    /// no row can match.
    fn add(&mut self, tree: &Tree) -> Option<String> {
        let (rules, asked) = (self.rules, self.asked);
        let rule = rules.get(tree.rule)?;
        let name = format!("t{}", self.tables.len());
        self.tables.push(format!("{} AS {name}", rule.table));
        if tree.collected {
            let rows = asked
                .collected
                .get(&tree.rule)
                .filter(|rows| !rows.is_empty())?;
            let keys: Vec<&[Value]> = rows.values().map(|(key, _)| key.as_slice()).collect();
            let (condition, parameters) = these(&rule.key, &keys, &format!("{name}."));
            self.conditions.push(format!("({condition})"));
            self.parameters.extend(parameters);
            self.selected.extend(rule.selected_key(&name));
            self.sources.push(tree.rule);
            self.collected.insert(tree.rule);
            return Some(name);
        }
        for key in &rule.exclusions.null_keys {
            // A foreign key refers to nothing as soon as one of its columns is NULL.
            let nulls: Vec<String> = key
                .iter()
                .map(|c| format!("{name}.{} IS NULL", quote(c)))
                .collect();
            self.conditions.push(format!("({})", nulls.join(" OR ")));
        }
        if !rule.columns.is_empty() {
            let source = asked.by_rule.get(tree.rule)?;
            if source.people.is_empty() {
                return None;
            }
            for (column, values) in rule.columns.iter().zip(&source.values) {
                let at = format!("{name}.{}", quote(&column.name));
                let (condition, parameters) = column.comparing.condition(&at, values);
                self.conditions.push(condition);
                self.parameters.extend(parameters);
                self.selected.push(column.comparing.kind.selected(&at));
            }
            self.sources.push(tree.rule);
        }
        for only in &rule.only {
            let (condition, parameters) = only.condition(&name);
            self.conditions.push(condition);
            self.parameters.extend(parameters);
        }
        for (way, branch) in rule.follows.iter().zip(&tree.branches) {
            let other = self.add(branch)?;
            for (column, referenced) in &way.column_pairs {
                let (column, referenced) = (quote(column), quote(referenced));
                self.conditions
                    .push(format!("{name}.{column} = {other}.{referenced}"));
            }
        }
        Some(name)
    }

    /// Returns whether indexes lead to the rows, so that no full table scan is needed.
    #[must_use]
    pub fn has_index(&self) -> bool {
        let serves = |column: &Column| column.indexed && column.comparing.is_plain();
        let sources = self
            .sources
            .iter()
            .filter(|at| !self.collected.contains(at));
        let mut sources = sources.filter_map(|at| self.rules.get(*at));
        sources.all(|rule| rule.columns.iter().any(serves))
    }

    /// Returns the SQL that follows `SELECT`, which selects `extra_columns` and then the values
    /// that the row matched on.
    ///
    /// If `cleared` is not empty, selects only rows in which one of these columns has not been
    /// cleared yet.
    #[must_use]
    pub fn select(&self, more: &[String], left: &[Clear]) -> Piece {
        let columns: Vec<&str> = more
            .iter()
            .chain(&self.selected)
            .map(String::as_str)
            .collect();
        let (tables, conditions) = (self.tables.join(", "), self.conditions.join(" AND "));
        let mut sql = format!("{} FROM {tables} WHERE {conditions}", columns.join(", "));
        let mut parameters = self.parameters.clone();
        if !left.is_empty() {
            let (left, more): (Vec<String>, Vec<Vec<Value>>) =
                left.iter().map(|clear| clear.is_left("t0")).unzip();
            sql.push_str(&format!(" AND ({})", left.join(" OR ")));
            parameters.extend(more.into_iter().flatten());
        }
        (sql, parameters)
    }

    /// Returns the indexes of the data subjects that own a row with these match values.
    #[must_use]
    pub fn people(&self, found_by: &[Value]) -> Vec<usize> {
        let mut values = found_by.iter();
        let mut people: Option<Vec<usize>> = None;
        for at in &self.sources {
            let here = self.people_of_source(*at, &mut values);
            people = Some(match people {
                None => here,
                Some(before) => before.into_iter().filter(|p| here.contains(p)).collect(),
            });
        }
        people.unwrap_or_default()
    }

    /// Consumes the match values of the rule at `index`, and returns the data subjects that they
    /// belong to.
    fn people_of_source(&self, at: usize, values: &mut std::slice::Iter<'_, Value>) -> Vec<usize> {
        let Some(rule) = self.rules.get(at) else {
            return Vec::new();
        };
        if self.collected.contains(&at) {
            let key: Vec<Value> = values.take(rule.key.len()).cloned().collect();
            let row = self
                .asked
                .collected
                .get(&at)
                .and_then(|rows| rows.get(&row_name(&key)));
            return row
                .into_iter()
                .flat_map(|(_, people)| people)
                .copied()
                .collect();
        }
        let held: Vec<Option<String>> = rule
            .columns
            .iter()
            .zip(values)
            .map(|(c, v)| c.comparing.held(v))
            .collect();
        let held: Option<Vec<String>> = held.into_iter().collect();
        let people = held.and_then(|held| self.asked.by_rule.get(at)?.people.get(&held));
        people.cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::columns::{Comparing, Kind};
    use super::*;
    use domicile_erasure::connector::Subject;
    use domicile_erasure::joins::Join;
    use domicile_ledger::model::Identifiers;

    fn rule(table: &str, columns: &[&str], follows: &[(&[usize], &str)]) -> Rule {
        let text = Kind::Text {
            charset: "utf8mb4".into(),
            collation: "utf8mb4_general_ci".into(),
        };
        let columns = columns.iter().map(|name| Column {
            name: (*name).to_owned(),
            identifier: (*name).to_owned(),
            comparing: Comparing::new(text.clone(), None).unwrap(),
            indexed: true,
        });
        let follows = follows.iter().map(|(rules, column)| Join {
            rules: rules.to_vec(),
            column_pairs: vec![((*column).to_owned(), "id".to_owned())],
        });
        Rule {
            name: table.into(),
            table: table.into(),
            columns: columns.collect(),
            follows: follows.collect(),
            ..Rule::default()
        }
    }

    fn bytes(text: &str) -> Value {
        Value::Bytes(text.as_bytes().to_vec())
    }

    #[test]
    fn a_row_is_whose_values_it_has() {
        let rules = [
            rule("customer", &["mail"], &[]),
            rule("ticket", &["site"], &[(&[0], "of")]),
        ];
        let of = |mail: &str, site: &str| Identifiers::from_iter([("mail", mail), ("site", site)]);
        let identifiers = [of("Ada", "a"), of("ada", "a"), of("Bob", "b")];
        let people = identifiers
            .iter()
            .enumerate()
            .map(|(place, identifiers)| BatchItem {
                index: place,
                subject: Subject { identifiers },
            });
        let people: Vec<BatchItem<'_>> = people.collect();
        let asked = Asked::new(&rules, &people);
        let search = searches(&rules, &asked, 1).remove(0);
        let (sql, parameters) = search.select(&["t0.`id`".into()], &[]);
        assert!(
            sql.contains("FROM ticket AS t0, customer AS t1 WHERE"),
            "{sql}"
        );
        assert!(sql.ends_with("t0.`of` = t1.`id`"), "{sql}");
        assert_eq!(parameters.len(), 16);
        // The rule's own column comes before the joined one.
        assert_eq!(search.people(&[bytes("a"), bytes("Ada")]), [0]);
        assert_eq!(search.people(&[bytes("a"), bytes("ada")]), [1]);
        for nobody in [["a", "ADA"], ["b", "Ada"], ["A", "Ada"]] {
            assert!(search.people(&nobody.map(bytes)).is_empty());
        }
    }

    #[test]
    fn every_rule_that_leads_to_a_table_is_tried() {
        let rules = [
            rule("customer", &["mail"], &[]),
            rule("customer", &["site"], &[]),
            rule("ticket", &[], &[(&[0, 1], "of"), (&[0], "by")]),
        ];
        let identifiers = Identifiers::from_iter([("mail", "a"), ("site", "b")]);
        let subject = Subject {
            identifiers: &identifiers,
        };
        let asked = Asked::new(&rules, &[BatchItem { index: 0, subject }]);
        assert_eq!(searches(&rules, &asked, 2).len(), 2);
    }
}
