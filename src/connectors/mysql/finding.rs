//! Statements that find people's rows.
//!
//! A rule that follows others joins their tables, up to those with an identifier. Each row brings the values along by which it was
//! found; whose it is follows from these, and not from what the server takes for equal.
//! Owns the text of these statements, and whose a row is. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use mysql_async::Value;

use super::clearing::{Clear, Piece};
use super::erasing::these;
use super::quote;
use super::rules::{Column, Rule};
use domicile_erasure::halving::Person;

/// Whom the columns of a rule may belong to.
#[derive(Default)]
struct Source {
    /// By column: what any of the people may have there.
    values: Vec<Vec<String>>,
    /// Every combination that is somebody's, and whose.
    people: HashMap<Vec<String>, Vec<usize>>,
    /// People of whom the columns can hold nothing.
    cant: BTreeSet<usize>,
}

/// Rows by their [`row_name`]: the values of the primary key, and the indexes of the data subjects that they belong to.
pub type KeyedRows = BTreeMap<String, (Vec<Value>, BTreeSet<usize>)>;

/// The values of a row's primary key as one string.
#[must_use]
pub fn row_name(key: &[Value]) -> String {
    let values: Vec<String> = key.iter().map(|value| value.as_sql(true)).collect();
    values.join(" ")
}

/// People, as the rules look for them.
pub struct Asked {
    by_rule: Vec<Source>,
    /// The rows of `referencedBy` rules, by the rule's index: see [`super::shared_rows`].
    pub collected: HashMap<usize, KeyedRows>,
}

impl Asked {
    /// These people, whose places become their numbers.
    #[must_use]
    pub fn new(rules: &[Rule], people: &[Person<'_>]) -> Self {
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

    /// Whether the columns of a rule can hold nothing of a person.
    #[must_use]
    pub fn cant_hold(&self, rule: usize, person: usize) -> bool {
        let source = self.by_rule.get(rule);
        source.is_some_and(|source| source.cant.contains(&person))
    }
}

/// Every way in which the columns may be the person's: a value for each. Of no columns there is the one without any.
fn combinations(columns: &[Column], person: &Person<'_>) -> Vec<Vec<String>> {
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

/// A rule, and those by which it finds its rows.
#[derive(Clone)]
struct Tree {
    rule: usize,
    /// One for each way that the rule follows.
    branches: Vec<Tree>,
    /// The rule's rows are looked up by the keys in [`Asked::collected`], not by its joins.
    collected: bool,
}

/// Every choice of rules by which the one at `rule` finds rows. They don't follow each other in a circle.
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

/// A statement that finds rows of `t0`.
pub struct Search<'r> {
    rules: &'r [Rule],
    asked: &'r Asked,
    tables: Vec<String>,
    conditions: Vec<String>,
    parameters: Vec<Value>,
    /// What a row is found by.
    selected: Vec<String>,
    /// The rules whose columns that are.
    sources: Vec<usize>,
    /// Those of them that are looked up by their collected keys.
    collected: BTreeSet<usize>,
}

/// All statements by which a rule finds rows, but for those that can find none.
#[must_use]
pub fn searches<'r>(rules: &'r [Rule], asked: &'r Asked, rule: usize) -> Vec<Search<'r>> {
    searches_of(rules, asked, trees(rules, asked, rule))
}

/// As [`searches`], including the rule's rows that other data subjects share.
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
    /// Adds a table, and those that lead to it. None: nobody can have a row there.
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
        for key in &rule.exclusions.unset_keys {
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
            for (column, referenced) in &way.links {
                let (column, referenced) = (quote(column), quote(referenced));
                self.conditions
                    .push(format!("{name}.{column} = {other}.{referenced}"));
            }
        }
        Some(name)
    }

    /// Whether an index leads to the rows, rather than that whole tables are read.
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

    /// Reads `more` of each row, and then what it was found by. `left`: only those of which something is left.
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

    /// Whose a row is that was found by these values.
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

    /// The data subjects that the next of `values` belong to, which the rule at `at` has selected.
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
            links: vec![((*column).to_owned(), "id".to_owned())],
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
            .map(|(place, identifiers)| Person {
                place,
                subject: Subject { identifiers },
            });
        let people: Vec<Person<'_>> = people.collect();
        let asked = Asked::new(&rules, &people);
        let search = searches(&rules, &asked, 1).remove(0);
        let (sql, parameters) = search.select(&["t0.`id`".into()], &[]);
        assert!(
            sql.contains("FROM ticket AS t0, customer AS t1 WHERE"),
            "{sql}"
        );
        assert!(sql.ends_with("t0.`of` = t1.`id`"), "{sql}");
        assert_eq!(parameters.len(), 16);
        // Its own column comes first.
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
        let asked = Asked::new(&rules, &[Person { place: 0, subject }]);
        assert_eq!(searches(&rules, &asked, 2).len(), 2);
    }
}
