//! What an erasure does to each table of a target, as workers publish it for the desk.

use domicile_api::rights_targets::SubjectData;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TableEffect {
    Deleted,
    Anonymized,
    /// Other people's rows lose their reference to the data subject.
    Unlinked,
    Retained,
    ErasedSeparately,
    /// The table may hold data that nothing erases.
    NotErased,
    NoSubjectData,
    /// Neither a rule nor a data map accounts for the table.
    #[default]
    #[serde(other)]
    Unmapped,
}

impl From<SubjectData> for TableEffect {
    fn from(declared: SubjectData) -> Self {
        match declared {
            SubjectData::None => Self::NoSubjectData,
            SubjectData::Retained => Self::Retained,
            SubjectData::ErasedSeparately => Self::ErasedSeparately,
            SubjectData::Possible => Self::NotErased,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MappedTable {
    pub name: String,
    pub effect: TableEffect,
    /// The identifiers by which rules search the table.
    pub identifiers: Vec<String>,
    /// The tables from whose rows an erasure reaches this one's.
    pub sources: Vec<String>,
    pub cleared: Vec<String>,
    pub remaining: Vec<RemainingData>,
}

/// Data of a data subject that is known to outlast an erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemainingData {
    /// Empty for whole rows.
    pub columns: Vec<String>,
    pub effect: TableEffect,
    pub because: Option<String>,
}
