//! The wording and the template names that depend on the purposes of an opt-out.

use domicile_api::rights_targets::OptOutPurpose;

const KIND_SUFFIX: &str = "-opt-out";

fn is_default(purposes: &[OptOutPurpose]) -> bool {
    purposes.is_empty() || purposes == OptOutPurpose::DEFAULT
}

/// Returns the phrase that follows "stop" or "stopped". `conjunction` is "and" or "or".
pub(super) fn describe_uses(purposes: &[OptOutPurpose], conjunction: &str) -> String {
    if is_default(purposes) {
        return format!("selling {conjunction} sharing your personal data");
    }
    let uses = purposes.iter().map(|purpose| match purpose {
        OptOutPurpose::Sale => "selling your personal data",
        OptOutPurpose::Advertising => "using or sharing your personal data for targeted advertising",
        OptOutPurpose::Profiling => "using your personal data for profiling",
        OptOutPurpose::Sensitive => "using or disclosing your sensitive personal information beyond the limited purposes that the law permits",
        OptOutPurpose::Marketing => "using your personal data for direct marketing",
        OptOutPurpose::Processing => "processing your personal data, apart from storing it",
    });
    Vec::from_iter(uses).join(", and ")
}

/// Appends the purposes to the name of an opt-out template, because the template with the plain name
/// is about sale and sharing.
pub(super) fn qualify_template_name(name: &mut String, purposes: &[OptOutPurpose]) {
    if name.ends_with(KIND_SUFFIX) && !is_default(purposes) {
        name.extend(purposes.iter().flat_map(|purpose| ["-", purpose.as_str()]));
    }
}

/// Reverses [`qualify_template_name`].
pub(super) fn unqualified_template_name(name: &str) -> &str {
    let stripped = OptOutPurpose::ALL.iter().rev().fold(name, |name, purpose| {
        name.strip_suffix(&format!("-{}", purpose.as_str()))
            .unwrap_or(name)
    });
    if stripped.ends_with(KIND_SUFFIX) {
        stripped
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OptOutPurpose::{Advertising, Sale, Sensitive};

    #[test]
    fn only_default_purposes_use_the_plain_template() {
        for (plain, purposes, expected) in [
            ("answer-opt-out", [Sale, Advertising], "answer-opt-out"),
            (
                "answer-opt-out",
                [Sale, Sensitive],
                "answer-opt-out-sale-sensitive",
            ),
            ("receipt", [Sale, Sensitive], "receipt"),
        ] {
            let mut name = plain.to_owned();
            qualify_template_name(&mut name, &purposes);
            assert_eq!(name, expected);
            assert_eq!(unqualified_template_name(&name), plain);
        }
        assert_eq!(unqualified_template_name("receipt-sale"), "receipt-sale");
    }
}
