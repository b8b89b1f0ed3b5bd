//! Determines heuristically which tables a function or trigger body reads and writes. The coverage
//! scan (a periodic check of a database's erasure rules) uses this to find triggers that copy
//! personal data to other tables, or that would fail under the role of the worker that erases.
//!
//! The source is tokenized, not parsed. Comments are skipped, and string literals are scanned like
//! code, because functions build statements from strings. A name counts only if the catalog has
//! such a table, so wrong guesses are rare and harmless. The source text, which may contain
//! personal data, is not retained after the scan.

use std::collections::{BTreeSet, HashSet};

use serde::Deserialize;

/// A function's definition from `pg_proc`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct FunctionDefinition {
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
    reason = "each flag is a separate privilege"
)]
pub struct ReferencedTable {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// The table's name, as written in a workflow.
    pub full_name: String,
    /// Whether the worker's role has `USAGE` on the table's schema.
    #[serde(rename = "usable")]
    pub has_schema_usage: bool,
    pub may_select: bool,
    pub may_insert: bool,
    pub may_update: bool,
    pub may_delete: bool,
}

/// An operation that a function performs on a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TableOperation {
    /// `INSERT` or `MERGE`.
    Insert,
    Update,
    Delete,
    Select,
}

impl TableOperation {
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
    pub fn is_allowed(self, table: &ReferencedTable) -> bool {
        table.has_schema_usage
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
pub struct ObjectName {
    /// If unset, the name is resolved through the search path.
    pub schema: Option<String>,
    pub name: String,
}

/// The references that a function body contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceReferences {
    /// Possible table names, each with its operation. The tables may not exist.
    pub tables: BTreeSet<(TableOperation, ObjectName)>,
    /// Possible function calls. The functions may not exist.
    pub calls: BTreeSet<ObjectName>,
    /// Whether an `INSERT` or `DELETE` builds its table name dynamically, so that the table is
    /// unknown.
    pub has_dynamic_table: bool,
    /// Whether an `EXECUTE` may write to a table that the body does not name in full.
    pub has_unresolved_execute: bool,
    /// Whether the body contains `RETURN NULL`, with which a trigger skips a change.
    pub returns_null: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// A double-quoted name, which is case-sensitive and never a keyword.
    Quoted(String),
    Symbol(char),
}

impl Token {
    fn is_keyword(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word == keyword)
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Symbol(_) => None,
        }
    }
}

fn tokenize(text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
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
            (quote @ ('"' | '`'), _) => {
                let mut name = String::new();
                while let Some(c) = rest.next() {
                    if c == quote && rest.next_if_eq(&quote).is_none() {
                        break;
                    }
                    name.push(c);
                }
                tokens.push(Token::Quoted(name));
            }
            (c, _) if c.is_alphabetic() || c == '_' => {
                let mut word = String::from(c);
                while let Some(c) = rest.next_if(|c| c.is_alphanumeric() || ['_', '$'].contains(c))
                {
                    word.push(c);
                }
                tokens.push(Token::Word(word.to_lowercase()));
            }
            // Treat single quotes as whitespace, so that string contents are scanned as code.
            (c, _) if c.is_whitespace() || c == '\'' => {}
            (c, _) => tokens.push(Token::Symbol(c)),
        }
    }
    tokens
}

/// Parses the optionally qualified name that starts at `position`, and returns it with its length
/// in tokens.
fn parse_name_at(tokens: &[Token], position: usize) -> Option<(ObjectName, usize)> {
    let first = tokens.get(position)?.name()?.to_owned();
    let is_dot = |position: usize| tokens.get(position) == Some(&Token::Symbol('.'));
    if !is_dot(position + 1) {
        let name = ObjectName {
            schema: None,
            name: first,
        };
        return Some((name, 1));
    }
    let second = tokens.get(position + 2)?.name()?.to_owned();
    let name = ObjectName {
        schema: Some(first),
        name: second,
    };
    (!is_dot(position + 3)).then_some((name, 3))
}

/// Returns whether an `EXECUTE` runs a variable, or a write whose table name has a variable part.
fn has_unresolved_execute(tokens: &[Token]) -> bool {
    const COMMANDS: [&str; 7] = [
        "select", "insert", "update", "delete", "merge", "notify", "set",
    ];
    tokens
        .split(|token| *token == Token::Symbol(';'))
        .any(|statement| {
            let Some(sql) = statement.split(|token| token.is_keyword("execute")).nth(1) else {
                return false;
            };
            let is_any = |at: usize, words: &[&str]| {
                words
                    .iter()
                    .any(|word| sql.get(at).is_some_and(|token| token.is_keyword(word)))
            };
            let mut table_positions = (0..sql.len()).filter_map(|at| {
                let is_update =
                    is_any(at, &["update"]) && !is_any(at.wrapping_sub(1), &["for", "do", "key"]);
                let at = if is_update {
                    at + 1
                } else {
                    is_any(at, &["insert", "merge", "delete"]).then_some(at + 2)?
                };
                Some(at + usize::from(is_any(at, &["only"])))
            });
            let is_variable = |at| {
                parse_name_at(sql, at).is_none_or(|(table, length)| {
                    let parts = table.schema.iter().chain([&table.name]);
                    matches!(sql.get(at + length), Some(Token::Symbol('%' | '|' | ',')))
                        || parts.into_iter().any(|part| part.contains(['%', '|']))
                })
            };
            !(0..sql.len()).any(|at| is_any(at, &COMMANDS)) || table_positions.any(is_variable)
        })
}

/// Returns whether the function with the OID `function`, or one that it may call, writes to a table that
/// cannot be identified.
#[must_use]
pub fn writes_to_unknown_table(function: u32, functions: &[FunctionDefinition]) -> bool {
    let scan = |oid| {
        scan_source(
            functions
                .iter()
                .find(|f| f.oid == oid)
                .map_or("", |f| &f.source),
        )
    };
    let called = crate::rule_graph::reachable(function, |oid| {
        let calls = scan(oid).calls;
        functions
            .iter()
            .filter(move |f| calls.iter().any(|call| call.name == f.name))
            .map(|f| f.oid)
    });
    called
        .into_iter()
        .any(|oid| scan(oid).has_unresolved_execute)
}

/// Scans a function body for references to tables and functions.
#[must_use]
pub fn scan_source(text: &str) -> SourceReferences {
    let tokens = tokenize(text);
    let mut references = SourceReferences {
        has_unresolved_execute: has_unresolved_execute(&tokens),
        ..SourceReferences::default()
    };
    // For each open parenthesis, whether it contains a query. `extract(year FROM born)` reads no
    // table.
    let mut queries = vec![false];
    let keyword_at = |position: usize, keyword: &str| {
        tokens.get(position).is_some_and(|t| t.is_keyword(keyword))
    };
    let mut position = 0;
    while let Some(token) = tokens.get(position) {
        let preceded_by = |keyword| {
            position
                .checked_sub(1)
                .is_some_and(|b| keyword_at(b, keyword))
        };
        let in_query = queries.last().copied().unwrap_or(false);
        let operation = match token {
            Token::Word(w) => match w.as_str() {
                "into"
                    if ["insert", "merge", "replace", "ignore"]
                        .into_iter()
                        .any(preceded_by) =>
                {
                    Some(TableOperation::Insert)
                }
                "update" if !preceded_by("for") && !preceded_by("do") && !preceded_by("key") => {
                    Some(TableOperation::Update)
                }
                "from" if preceded_by("delete") => Some(TableOperation::Delete),
                "from" if in_query && !preceded_by("distinct") => Some(TableOperation::Select),
                "join" if in_query => Some(TableOperation::Select),
                _ => None,
            },
            _ => None,
        };
        match token {
            Token::Symbol('(') => queries.push(false),
            Token::Symbol(')') if queries.len() > 1 => {
                queries.pop();
            }
            Token::Symbol(';') => queries = vec![false],
            t if t.is_keyword("select") => {
                if let Some(last) = queries.last_mut() {
                    *last = true;
                }
            }
            t if t.is_keyword("return") && keyword_at(position + 1, "null") => {
                references.returns_null = true;
            }
            _ => {}
        }
        position += 1;
        if let Some(operation) = operation {
            let only = usize::from(keyword_at(position, "only"));
            match parse_name_at(&tokens, position + only) {
                Some((name, length)) => {
                    references.tables.insert((operation, name));
                    position += only + length;
                }
                // `UPDATE` is excluded, because it also appears without a table, as in
                // `tg_op IN ('INSERT', 'UPDATE')`.
                None => {
                    references.has_dynamic_table |=
                        matches!(operation, TableOperation::Insert | TableOperation::Delete);
                }
            }
        } else if let Some((name, length)) = parse_name_at(&tokens, position - 1)
            && tokens.get(position - 1 + length) == Some(&Token::Symbol('('))
        {
            references.calls.insert(name);
            position += length - 1;
        }
    }
    references
}

/// An access to a table by a trigger function, or by a function that it calls.
#[derive(Clone, Debug)]
pub struct TableAccess<'a> {
    pub operation: TableOperation,
    pub table: &'a ReferencedTable,
    /// The function that contains the statement.
    pub function: &'a FunctionDefinition,
    /// Whether the access runs with the worker's privileges, rather than under `SECURITY DEFINER`.
    pub as_worker: bool,
    /// Whether the table's name is qualified or is found on the function's search path.
    pub in_search_path: bool,
}

/// Returns all table accesses of the function with the OID `function`, including those of the
/// functions that it calls. `path` is the session's search path.
#[must_use]
pub fn table_accesses<'a>(
    function: u32,
    functions: &'a [FunctionDefinition],
    tables: &'a [ReferencedTable],
    path: &[String],
) -> Vec<TableAccess<'a>> {
    let mut accesses = Vec::new();
    let mut visited = HashSet::new();
    let first = functions.iter().find(|f| f.oid == function);
    let mut pending: Vec<(&FunctionDefinition, bool, Vec<String>)> = first
        .map(|f| (f, true, path.to_vec()))
        .into_iter()
        .collect();
    while let Some((function, as_worker, path)) = pending.pop() {
        let as_worker = as_worker && !function.definer;
        if !visited.insert((function.oid, as_worker)) {
            continue;
        }
        let path = function_search_path(function).unwrap_or(path);
        let references = scan_source(&function.source);
        for (operation, name) in &references.tables {
            if let Some((table, in_search_path)) = resolve_table(name, &path, tables) {
                accesses.push(TableAccess {
                    operation: *operation,
                    table,
                    function,
                    as_worker,
                    in_search_path,
                });
            }
        }
        for call in &references.calls {
            let by_name = functions.iter().filter(|f| f.name == call.name);
            let called = by_name.filter(|f| match &call.schema {
                Some(schema) => f.schema == *schema,
                None => path.contains(&f.schema),
            });
            pending.extend(called.map(|f| (f, as_worker, path.clone())));
        }
    }
    accesses
}

/// Returns the search path that a function sets for itself.
fn function_search_path(function: &FunctionDefinition) -> Option<Vec<String>> {
    let settings = function.settings.iter();
    let path = settings
        .filter_map(|s| s.strip_prefix("search_path="))
        .next()?;
    let schemas = path.split(',').map(|s| s.trim().trim_matches('"'));
    Some(schemas.map(str::to_owned).collect())
}

/// Resolves a table name, and returns the table with whether the search path finds it. A name that
/// is not on the search path resolves only if exactly one table has it.
fn resolve_table<'a>(
    name: &ObjectName,
    path: &[String],
    tables: &'a [ReferencedTable],
) -> Option<(&'a ReferencedTable, bool)> {
    let mut candidates = tables.iter().filter(|t| t.name == name.name);
    if let Some(schema) = &name.schema {
        return candidates.find(|t| t.schema == *schema).map(|t| (t, true));
    }
    let candidates: Vec<&ReferencedTable> = candidates.collect();
    let found = path
        .iter()
        .find_map(|schema| candidates.iter().find(|t| t.schema == *schema));
    match (found, candidates.as_slice()) {
        (Some(table), _) => Some((table, true)),
        (None, [only]) => Some((only, false)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
