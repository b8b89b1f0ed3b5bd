//! Drafts the erasure rules and the data map of a PostgreSQL or MySQL database, or what existing ones lack.
//!
//! A proposal is *active* only if foreign keys show that it changes nothing but the data subject's own rows, or if the
//! user accepts all proposals. The others are answers to questions, which the draft comments out under `DECIDE`.
//!
//! - `subject`, `sample`, `column_profile`, `value_links`, `compound_keys`: gather the `evidence`. Only `sample` performs I/O.
//! - `ownership`, `certainty`, `open_questions`: whose rows a table holds, and whether keys prove it or the user must say
//! - `planner`, `anonymization`, `map_entries`, `account_lookup`, `existing_rules`: the proposals
//! - `topics`, `yaml`: group and format them

mod account_lookup;
mod anonymization;
mod certainty;
mod column_profile;
mod compound_keys;
mod evidence;
mod existing_rules;
mod map_entries;
mod open_questions;
mod ownership;
mod planner;
mod sample;
mod subject;
mod topics;
mod value_links;
mod yaml;

use std::collections::BTreeSet;
use std::fmt;

use self::account_lookup::AccountLookup;
use self::evidence::Evidence;
use self::existing_rules::ExistingRules;
use self::map_entries::EntryPlanner;
use self::open_questions::StatedOwners;
use self::ownership::Ownership;
use self::sample::Sampler;
use self::subject::{SubjectTable, collapse_tenants};
pub use self::topics::Topic;
pub use self::yaml::WorkflowSettings;
use crate::connector::Connector;
use crate::data_map::declarations::Declarations;
use crate::reach::{BoundRules, Reach};
use crate::schema::MAX_KEY_COLUMNS;
use crate::target_check::TargetContext;
use domicile_api::rights_targets::{DataMapEntry, RulesFile, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;
use domicile_shared::target_error::TargetError;

#[derive(Clone, Copy, Default)]
pub struct DraftOptions<'a> {
    /// The table of data subjects, whose name can have a schema pattern. Without one, the error lists the likely tables.
    pub subject: Option<&'a str>,
    /// The target to update, and the identifiers of its workflow.
    pub existing: Option<(TargetContext<'a>, &'a [String])>,
    /// The names of that target's accepted omissions.
    pub accepted: &'a [String],
    /// The user's answers, as `TABLE=COLUMN` or `TABLE=none`.
    pub owners: &'a [String],
    pub accepts_all: bool,
    /// Off by default, because the caller may be outside the data's permitted regions.
    pub samples_rows: bool,
}

/// The proposals for one database.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The identifiers that the rules and the lookup use, including the guesses.
    pub identifiers: Vec<String>,
    pub erase: Vec<Proposal<TableErasure>>,
    pub data_map: Vec<Proposal<DataMapEntry>>,
    lookup: Option<AccountLookup>,
    accepts_all: bool,
    is_mysql: bool,
    tables: usize,
    sampled_tables: usize,
}

#[derive(Clone, Debug)]
pub struct Proposal<T> {
    pub topic: Topic,
    /// The evidence that the topic does not already give.
    pub note: String,
    pub item: T,
}

impl Draft {
    #[must_use]
    pub fn is_active(&self, topic: Topic) -> bool {
        self.accepts_all && topic != Topic::Owners || !topic.is_question()
    }

    /// Returns the active rules.
    #[must_use]
    pub fn rules(&self) -> Vec<TableErasure> {
        self.erase
            .iter()
            .filter(|p| self.is_active(p.topic))
            .map(|p| p.item.clone())
            .collect()
    }

    /// Returns the number of questions that the user must answer.
    #[must_use]
    pub fn decisions(&self) -> usize {
        let topics = BTreeSet::from_iter(
            self.erase
                .iter()
                .map(|p| p.topic)
                .chain(self.data_map.iter().map(|p| p.topic)),
        );
        topics
            .into_iter()
            .filter(|topic| !self.is_active(*topic))
            .count()
            + self
                .lookup
                .iter()
                .filter(|lookup| !lookup.is_certain && !self.accepts_all)
                .count()
    }
}

/// The cause and the remedy if no draft is possible.
#[derive(Debug)]
pub struct DraftError(String);

impl fmt::Display for DraftError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "failed to draft rules: {}", yaml::escape(&self.0))
    }
}

impl std::error::Error for DraftError {}

impl From<TargetError> for DraftError {
    fn from(error: TargetError) -> Self {
        Self(error.detail)
    }
}

/// Drafts the rules that erase one data subject, and a map of everything else.
pub async fn draft(
    connector: &dyn Connector,

    options: DraftOptions<'_>,
) -> Result<Draft, DraftError> {
    let schema = connector.read_schema().await?;
    let context = options.existing.map(|(context, _)| context);
    let rules = context
        .and_then(|context| context.target.system.sql_rules())
        .unwrap_or_default();
    let bound = context.map_or_else(
        || BoundRules::new(&schema, &[], &[], None),
        |context| context.bind(&schema, &rules),
    );
    let existing = ExistingRules {
        written: &rules.erase,
        accepted: options.accepted,
        reach: Reach::new(&schema, &bound),
        declarations: Declarations::new(&schema, rules.data_map.as_deref().unwrap_or_default()),
    };
    let known = existing
        .reach
        .subject_table()
        .map(|table| existing.reach.name(table));
    let name = options.subject.or(known.as_deref());
    let collapsed = name
        .and_then(SchemaPattern::split)
        .map(|(pattern, _)| collapse_tenants(&schema, pattern))
        .transpose()?;
    let planned = collapsed.as_ref().unwrap_or(&schema);
    let subject = SubjectTable::find(planned, name, &rules.erase)?;

    let reader = if options.samples_rows {
        Some(connector.open_reader("").await?)
    } else {
        None
    };
    let mut sampler = Sampler::new(&schema, reader);
    let sample = sampler.profile_tables(planned, &subject).await?;
    let mut candidates = value_links::list_candidates(planned, subject.table, &sample);
    sampler.test_links(&mut candidates, &sample).await?;
    let mut evidence = Evidence {
        schema: planned,
        subject,
        links: value_links::select(&candidates),
        sample,
    };
    let stated = open_questions::parse_answers(planned, options.owners)?;
    for link in open_questions::list_stated_links(&evidence, &stated) {
        evidence.links.add(link);
    }
    plan(&evidence, &existing, stated, rules.clone(), options)
}

fn plan<'a>(
    evidence: &Evidence<'a>,
    existing: &ExistingRules<'_>,
    mut stated: StatedOwners<'a>,
    mut rules: RulesFile,
    options: DraftOptions<'_>,
) -> Result<Draft, DraftError> {
    let (schema, decided) = (
        existing.reach.schema,
        existing.select_tables(|table| existing.is_decided(table)),
    );
    // The details of retained rows are likely retained too, so they get no rule.
    let is_kept =
        |oid| existing.reach.retained.has_own_rows(oid) && oid != evidence.subject.table.oid;
    let erased = existing
        .select_tables(|table| existing.reach.graph.has_own_rows(table.oid) && !is_kept(table.oid));
    let guessed = Ownership::new(evidence, &erased, &decided, stated.clone());
    guessed.check_stated()?;
    let questions = open_questions::select(evidence, &guessed);
    stated.extend(questions.iter().map(|question| (question.table.oid, None)));
    let ownership = Ownership::new(evidence, &erased, &decided, stated);
    let deleted = existing.select_tables(|table| existing.reach.deletes_from(table.oid));
    let is_allowed = |rule: &TableErasure| {
        options.existing.is_none_or(|(_, names)| {
            rule.columns.values().all(|name| names.contains(name))
                && !existing.overrides(evidence, rule)
        })
    };
    let mut erase = planner::propose_rules(
        evidence,
        &ownership,
        deleted,
        options.accepts_all,
        is_allowed,
    )?;
    erase.extend(existing.clear_new_columns(evidence));
    erase.sort_by_key(|proposal| proposal.topic);

    let lookup =
        account_lookup::propose(evidence, &ownership).filter(|_| options.existing.is_none());
    rules
        .erase
        .extend(erase.iter().map(|proposal| proposal.item.clone()));
    let bound = match options.existing {
        Some((context, _)) => context.bind(schema, &rules),
        None => BoundRules::new(
            schema,
            &rules.erase,
            &[],
            lookup.as_ref().map(|lookup| &lookup.resolution),
        ),
    };
    let mut data_map = EntryPlanner {
        evidence,
        ownership: &ownership,
        reach: &Reach::new(schema, &bound),
        declarations: &existing.declarations,
        accepted: options.accepted,
    }
    .propose();
    for question in questions {
        question.replace_entries(&mut data_map);
    }
    // A list that has only comments is null, to which `--update` could not add.
    if rules
        .data_map
        .as_ref()
        .is_none_or(|entries| entries.is_empty() && !data_map.is_empty())
    {
        data_map.push(map_entries::to_proposal(
            Topic::OtherSubjects,
            evidence.subject.table,
            Vec::new(),
            "",
        ));
    }
    data_map.sort_by_key(|proposal| proposal.topic);

    let identifiers = rules
        .erase
        .iter()
        .flat_map(|rule| rule.columns.values())
        .chain(
            lookup
                .iter()
                .flat_map(|lookup| lookup.resolution.columns.values()),
        );
    let mut seen = BTreeSet::new();
    Ok(Draft {
        identifiers: identifiers
            .filter(|name| seen.insert(*name))
            .cloned()
            .collect(),
        accepts_all: options.accepts_all,
        is_mysql: schema.is_mysql,
        tables: evidence.schema.tables.len(),
        sampled_tables: evidence.sample.tables(),
        erase,
        data_map,
        lookup,
    })
}
