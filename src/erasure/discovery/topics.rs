//! The groups in which a draft lists its proposals, in the order of the draft.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Subject,
    OwnRows,
    UncertainOwner,
    UndeclaredLink,
    Polymorphic,
    JsonFields,
    Financial,
    DependentRows,
    Addresses,
    Parts,
    JointRows,
    References,
    NewColumns,
    OtherSubjects,
    Owners,
    Mentions,
    OtherRoles,
    KeptContent,
    RelatedTables,
    UnlinkedTables,
    KeptColumns,
    Keys,
    CleanTables,
}

impl Topic {
    /// Returns whether the user must decide, because keys alone do not settle it.
    #[must_use]
    pub fn is_question(self) -> bool {
        !matches!(self, Self::Subject | Self::OwnRows | Self::OtherSubjects)
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Subject => "The data subject's row.",
            Self::OwnRows => {
                "Foreign keys, or your answers, show that these rows belong to the data subject alone."
            }
            Self::UncertainOwner => {
                "Are these the data subject's rows? The foreign key is optional or names a role, or others have a part in them."
            }
            Self::UndeclaredLink => {
                "Do these columns lead to the data subject's own rows? No foreign key confirms it."
            }
            Self::Polymorphic => {
                "Does the type in `only` stand for the followed table? Without a sample, its spelling is a guess."
            }
            Self::JsonFields => {
                "Do these JSON fields name the owner of their row? Each rule needs an index, which the workers' coverage scan suggests."
            }
            Self::JointRows => {
                "Several data subjects can refer to one of these rows, for example as its authors. Should it be anonymized with the last one?"
            }
            Self::OtherRoles => {
                "The rules erase these columns for one role only. If they say nothing about the people in other roles, declare None."
            }
            Self::Financial => {
                "May these records be erased? If the law requires you to keep them, move them to `retain`."
            }
            Self::DependentRows => {
                "Do these rows go with their parent? Each rule needs the rule for the table that it follows."
            }
            Self::Addresses => {
                "Is a row with the data subject's address theirs? With these rules, every request needs an email address."
            }
            Self::Parts => {
                "Do these rows describe the data subject whose row refers to them? Workers keep a row that others still refer to."
            }
            Self::References => {
                "Should these references to the data subject's rows be removed from other rows?"
            }
            Self::NewColumns => "Should these columns be cleared too?",
            Self::OtherSubjects => "The rows that no rule selects are other people's.",
            Self::Owners => {
                "Do these rows belong to the person whom a column leads to? Only you can tell: run discover again with one --owner for each table."
            }
            Self::Mentions => {
                "Sampled values name data subjects here, in rows that their erasure may not reach. Add a rule if you can."
            }
            Self::KeptContent => {
                "These columns remain in anonymized rows, because they are keys or have no safe replacement. Can they hold personal data?"
            }
            Self::RelatedTables => {
                "These tables are linked to the data subject's rows, but appear to be shared. If the listed columns say nothing about data subjects, declare None."
            }
            Self::UnlinkedTables => {
                "These tables have no link to the data subject's rows. If the listed columns say nothing about data subjects, declare None."
            }
            Self::KeptColumns => {
                "Are these times, categories and keys harmless in anonymized rows?"
            }
            Self::Keys => {
                "Do these foreign keys connect the data subject's rows only with shared rows, or with other people's?"
            }
            Self::CleanTables => {
                "Are these tables free of the data subjects' data? They appear to hold only numbers, times, keys and labels."
            }
        }
    }
}
