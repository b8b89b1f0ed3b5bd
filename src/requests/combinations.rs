//! Limits how many searches one privacy request can cause in a system that holds personal data.
//!
//! A rule selects a data subject's data by one or more identifiers, such as a customer ID and an
//! email address. A request can have several values for each, and the rule must search for every
//! combination of them: two customer IDs and three email addresses make six searches.

use domicile_shared::target_error::{FailureReason, TargetError};

use crate::model::Identifiers;

/// The maximum number of combinations of identifier values that one rule searches for.
const MAX_COMBINATIONS: usize = 100;

/// Fails if the values of the identifiers in `names` form too many combinations for one rule.
pub fn check_combination_limit(
    identifiers: &Identifiers,
    names: &[String],
) -> Result<(), TargetError> {
    let counts = names.iter().map(|name| identifiers.values(name).len());
    let combinations = counts.fold(1_usize, usize::saturating_mul);
    if combinations <= MAX_COMBINATIONS {
        return Ok(());
    }
    Err(TargetError::new(
        FailureReason::Identifier,
        format!(
            "the request has {combinations} combinations of {} values, and the limit is {MAX_COMBINATIONS}: split it into several \
             requests",
            names.join(" and ")
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_too_many_combinations() {
        let many = |name: &'static str, count: u32| (0..count).map(move |n| (name, n.to_string()));
        let identifiers: Identifiers = many("a", 10).chain(many("b", 11)).collect();
        let names = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        assert!(check_combination_limit(&identifiers, &names(&["a"])).is_ok());
        let failure = check_combination_limit(&identifiers, &names(&["a", "b"])).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Identifier);
        assert!(failure.detail.contains("110 combinations of a and b"));
    }
}
