//! Gives PostgreSQL and MySQL targets one interface to their rules, whether inline or from a file.

use serde::{Deserialize, Serialize};

use super::{
    ContentScan, DataMapEntry, OptOutRule, RetainRule, RulesSource, System, TableErasure, Target,
};

/// The content of the file that `rulesFrom` refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RulesFile {
    /// Rules that select a data subject's rows.
    pub erase: Vec<TableErasure>,
    /// Rules that record an opt-out.
    pub opt_out: Vec<OptOutRule>,
    /// Rules for rows that are exported but not erased.
    pub retain: Vec<RetainRule>,
    /// The data map. An empty map differs from none: it declares nothing.
    pub data_map: Option<Vec<DataMapEntry>>,
}

impl RulesFile {
    /// The size limit of a file, which is also that of a ConfigMap.
    pub const MAX_BYTES: usize = 1 << 20;
    /// The number of erasure rules that a file can have.
    pub const MAX_RULES: usize = 2048;
    /// The number of erasure rules that fit into the workflow itself.
    pub const MAX_INLINE_RULES: usize = 64;
    /// The number of data map entries that fit into the workflow itself.
    pub const MAX_INLINE_ENTRIES: usize = 256;
    /// The lists of a file, each with its maximum length.
    pub const LISTS: [(&str, usize); 4] = [
        ("erase", Self::MAX_RULES),
        ("optOut", 64),
        ("retain", 256),
        ("dataMap", 8192),
    ];
}

impl Target {
    /// Returns the `rulesFrom` of a SQL target.
    #[must_use]
    pub fn rules_source(&self) -> Option<&RulesSource> {
        let postgresql = self.postgresql.iter().flat_map(|t| &t.rules_from);
        postgresql
            .chain(self.mysql.iter().flat_map(|t| &t.rules_from))
            .next()
    }

    /// Returns the `contentScan` of a SQL target.
    #[must_use]
    pub fn content_scan(&self) -> Option<&ContentScan> {
        let postgresql = self.postgresql.iter().flat_map(|t| &t.content_scan);
        postgresql
            .chain(self.mysql.iter().flat_map(|t| &t.content_scan))
            .next()
    }

    /// Replaces the rules of a SQL target.
    pub fn set_rules(&mut self, file: RulesFile) {
        let lists = (file.erase, file.opt_out, file.retain, file.data_map);
        if let Some(t) = &mut self.postgresql {
            (t.erase, t.opt_out, t.retain, t.data_map) = lists;
        } else if let Some(t) = &mut self.mysql {
            (t.erase, t.opt_out, t.retain, t.data_map) = lists;
        }
    }
}

impl<Store> System<Store> {
    /// Returns a copy of the rules of a SQL database.
    #[must_use]
    pub fn sql_rules(&self) -> Option<RulesFile> {
        match self {
            Self::PostgreSql { erase, .. } | Self::MySql { erase, .. } => Some(RulesFile {
                erase: erase.clone(),
                opt_out: self.opt_out_rules().to_vec(),
                retain: self.retain_rules().to_vec(),
                data_map: self.data_map().map(<[_]>::to_vec),
            }),
            _ => None,
        }
    }

    /// Returns the data map of a SQL database, if it has one.
    #[must_use]
    pub fn data_map(&self) -> Option<&[DataMapEntry]> {
        match self {
            Self::PostgreSql { data_map, .. } | Self::MySql { data_map, .. } => data_map.as_deref(),
            _ => None,
        }
    }

    /// Returns the settings of the content scan, if it is enabled.
    #[must_use]
    pub fn content_scan(&self) -> Option<&ContentScan> {
        match self {
            Self::PostgreSql { content_scan, .. } | Self::MySql { content_scan, .. } => {
                content_scan.as_deref()
            }
            _ => None,
        }
    }

    /// Returns the schema of unqualified table names. It is empty for MySQL, whose default database only
    /// the target's URL names.
    #[must_use]
    pub fn default_schema(&self) -> &'static str {
        match self {
            Self::PostgreSql { .. } => "public",
            _ => "",
        }
    }
}
