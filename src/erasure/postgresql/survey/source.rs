//! Determines heuristically which tables a SQL or PL/pgSQL function reads and writes.
//!
//! The source is tokenized, not parsed. Comments are skipped, and string literals are scanned like
//! code, because functions build statements from strings. A name counts only if the catalog has
//! such a table, so wrong guesses are rare and harmless. The source text, which may contain
//! personal data, is not retained after the scan.

use std::collections::{BTreeSet, HashSet};

use serde::Deserialize;

/// A function's definition from `pg_proc`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Function {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// Whether the function is `SECURITY DEFINER`.
    pub definer: bool,
    /// The function body. Empty for C and internal functions.
    pub source: String,
    /// The function's `SET` clauses, each as `name=value`.
    pub settings: Vec<String>,
}

/// A table whose name appears in a function, and the worker's privileges on it.
#[derive(Clone, Debug, Default, Deserialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an answer of the catalogue"
)]
pub struct Named {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// The table's name, as written in a workflow.
    pub full_name: String,
    /// Whether the worker's role has `USAGE` on the table's schema.
    pub usable: bool,
    pub may_select: bool,
    pub may_insert: bool,
    pub may_update: bool,
    pub may_delete: bool,
}

/// An operation that a function performs on a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Doing {
    /// `INSERT` or `MERGE`.
    Insert,
    Update,
    Delete,
    Select,
}

impl Doing {
    /// Returns the verb for a message of the form "the trigger … the table".
    #[must_use]
    pub fn verb(self) -> &'static str {
        match self {
            Self::Insert => "writes to",
            Self::Update => "updates",
            Self::Delete => "deletes from",
            Self::Select => "reads",
        }
    }

    /// Returns whether the worker's role has the privileges for this operation.
    #[must_use]
    pub fn is_allowed(self, table: &Named) -> bool {
        table.usable
            && match self {
                Self::Insert => table.may_insert,
                Self::Update => table.may_update,
                Self::Delete => table.may_delete,
                Self::Select => table.may_select,
            }
    }
}

/// The name of a table or function, as written in a function body.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// If unset, the name is resolved through the search path.
    pub schema: Option<String>,
    pub name: String,
}

/// The references that a function body contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mentions {
    /// Possible table names, each with its operation. The tables may not exist.
    pub tables: BTreeSet<(Doing, Name)>,
    /// Possible function calls. The functions may not exist.
    pub calls: BTreeSet<Name>,
    /// Whether an `INSERT` or `DELETE` builds its table name dynamically, so that the table is
    /// unknown.
    pub hidden: bool,
    /// Whether the body contains `RETURN NULL`, with which a trigger skips a change.
    pub returns_null: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// A double-quoted name, which is case-sensitive and never a keyword.
    Quoted(String),
    Sign(char),
}

impl Token {
    fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word == keyword)
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Sign(_) => None,
        }
    }
}

fn tokens(text: &str) -> Vec<Token> {
    let mut out = Vec::new();
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match (c, rest.peek()) {
            ('-', Some('-')) => while rest.next().is_some_and(|c| c != '\n') {},
            ('/', Some('*')) => {
                let mut last = ' ';
                for c in rest.by_ref() {
                    if last == '*' && c == '/' {
                        break;
                    }
                    last = c;
                }
            }
            ('"', _) => {
                let mut name = String::new();
                while let Some(c) = rest.next() {
                    if c == '"' && rest.next_if_eq(&'"').is_none() {
                        break;
                    }
                    name.push(c);
                }
                out.push(Token::Quoted(name));
            }
            (c, _) if c.is_alphabetic() || c == '_' => {
                let mut word = String::from(c);
                while let Some(c) = rest.next_if(|c| c.is_alphanumeric() || ['_', '$'].contains(c))
                {
                    word.push(c);
                }
                out.push(Token::Word(word.to_lowercase()));
            }
            // Treat single quotes as whitespace, so that string contents are scanned as code.
            (c, _) if c.is_whitespace() || c == '\'' => {}
            (c, _) => out.push(Token::Sign(c)),
        }
    }
    out
}

/// Parses the optionally qualified name that starts at `position`, and returns it with its length
/// in tokens.
fn name_at(tokens: &[Token], at: usize) -> Option<(Name, usize)> {
    let first = tokens.get(at)?.name()?.to_owned();
    let dot = |at: usize| tokens.get(at) == Some(&Token::Sign('.'));
    if !dot(at + 1) {
        let name = Name {
            schema: None,
            name: first,
        };
        return Some((name, 1));
    }
    let second = tokens.get(at + 2)?.name()?.to_owned();
    let name = Name {
        schema: Some(first),
        name: second,
    };
    (!dot(at + 3)).then_some((name, 3))
}

/// Scans a function body for references to tables and functions.
#[must_use]
pub fn mentions(text: &str) -> Mentions {
    let tokens = tokens(text);
    let mut seen = Mentions::default();
    // For each open parenthesis, whether it contains a query. `extract(year FROM born)` reads no
    // table.
    let mut queries = vec![false];
    let word = |at: usize, keyword: &str| tokens.get(at).is_some_and(|t| t.is(keyword));
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        let before = |keyword| at.checked_sub(1).is_some_and(|b| word(b, keyword));
        let in_query = queries.last().copied().unwrap_or(false);
        let doing = match token {
            Token::Word(w) => match w.as_str() {
                "into" if before("insert") || before("merge") => Some(Doing::Insert),
                "update" if !before("for") && !before("do") && !before("key") => {
                    Some(Doing::Update)
                }
                "from" if before("delete") => Some(Doing::Delete),
                "from" if in_query && !before("distinct") => Some(Doing::Select),
                "join" if in_query => Some(Doing::Select),
                _ => None,
            },
            _ => None,
        };
        match token {
            Token::Sign('(') => queries.push(false),
            Token::Sign(')') if queries.len() > 1 => {
                queries.pop();
            }
            Token::Sign(';') => queries = vec![false],
            t if t.is("select") => {
                if let Some(last) = queries.last_mut() {
                    *last = true;
                }
            }
            t if t.is("return") && word(at + 1, "null") => seen.returns_null = true,
            _ => {}
        }
        at += 1;
        if let Some(doing) = doing {
            let only = usize::from(word(at, "only"));
            match name_at(&tokens, at + only) {
                Some((name, length)) => {
                    seen.tables.insert((doing, name));
                    at += only + length;
                }
                // `UPDATE` is excluded, because it also appears without a table, as in
                // `tg_op IN ('INSERT', 'UPDATE')`.
                None => seen.hidden |= matches!(doing, Doing::Insert | Doing::Delete),
            }
        } else if let Some((name, length)) = name_at(&tokens, at - 1)
            && tokens.get(at - 1 + length) == Some(&Token::Sign('('))
        {
            seen.calls.insert(name);
            at += length - 1;
        }
    }
    seen
}

/// An access to a table by a trigger function, or by a function that it calls.
#[derive(Clone, Debug)]
pub struct Use<'a> {
    pub doing: Doing,
    pub table: &'a Named,
    /// The function that contains the statement.
    pub function: &'a Function,
    /// Whether the access runs with the worker's privileges, rather than under `SECURITY DEFINER`.
    pub as_worker: bool,
    /// Whether the table's name is qualified or is found on the function's search path.
    pub in_path: bool,
}

/// Returns all table accesses of a function, including those of the functions that it calls.
#[must_use]
pub fn uses<'a>(
    function: u32,
    functions: &'a [Function],
    tables: &'a [Named],
    path: &[String],
) -> Vec<Use<'a>> {
    let mut uses = Vec::new();
    let mut met = HashSet::new();
    let first = functions.iter().find(|f| f.oid == function);
    let mut open: Vec<(&Function, bool, Vec<String>)> = first
        .map(|f| (f, true, path.to_vec()))
        .into_iter()
        .collect();
    while let Some((function, as_worker, path)) = open.pop() {
        let as_worker = as_worker && !function.definer;
        if !met.insert((function.oid, as_worker)) {
            continue;
        }
        let path = own_path(function).unwrap_or(path);
        let mentions = mentions(&function.source);
        for (doing, name) in &mentions.tables {
            if let Some((table, in_path)) = table_of(name, &path, tables) {
                uses.push(Use {
                    doing: *doing,
                    table,
                    function,
                    as_worker,
                    in_path,
                });
            }
        }
        for call in &mentions.calls {
            let by_name = functions.iter().filter(|f| f.name == call.name);
            let called = by_name.filter(|f| match &call.schema {
                Some(schema) => f.schema == *schema,
                None => path.contains(&f.schema),
            });
            open.extend(called.map(|f| (f, as_worker, path.clone())));
        }
    }
    uses
}

/// Returns the search path that a function sets for itself.
fn own_path(function: &Function) -> Option<Vec<String>> {
    let set = function.settings.iter();
    let path = set.filter_map(|s| s.strip_prefix("search_path=")).next()?;
    let schemas = path.split(',').map(|s| s.trim().trim_matches('"'));
    Some(schemas.map(str::to_owned).collect())
}

/// Resolves a table name, and returns the table with whether the search path finds it. A name that
/// is not on the search path resolves only if exactly one table has it.
fn table_of<'a>(name: &Name, path: &[String], tables: &'a [Named]) -> Option<(&'a Named, bool)> {
    let mut all = tables.iter().filter(|t| t.name == name.name);
    if let Some(schema) = &name.schema {
        return all.find(|t| t.schema == *schema).map(|t| (t, true));
    }
    let all: Vec<&Named> = all.collect();
    let found = path
        .iter()
        .find_map(|schema| all.iter().find(|t| t.schema == *schema));
    match (found, all.as_slice()) {
        (Some(table), _) => Some((table, true)),
        (None, [only]) => Some((only, false)),
        _ => None,
    }
}

#[cfg(test)]
#[path = "source/tests.rs"]
mod tests;
