//! The paragraphs of the default letters to a data subject that explain how to appeal the decision
//! on a privacy request, and to which regulator to complain.

use std::collections::BTreeSet;

use domicile_ledger::RequestView;

/// Most US state laws require an appeal process. The default letters offer one under every law.
const APPEAL_PARAGRAPH: &str = "If you disagree with this decision, you can appeal it. To appeal, reply to this message with your \
    reference number and tell us why you disagree. A different member of our team will review your appeal.";

pub(super) fn appeal_paragraph(view: &RequestView) -> &'static str {
    if view.is_appeal() {
        "This is our final decision on your appeal."
    } else {
        APPEAL_PARAGRAPH
    }
}

/// Returns the sentence about complaints under the laws of a request.
///
/// A request has several laws if the data subject's residence is unknown. The sentence then names
/// no single regulator.
pub(super) fn complaint_sentence(regimes: &[String]) -> String {
    let regulators: BTreeSet<&str> = regimes.iter().map(|id| regulator(id)).collect();
    let recipient = match Vec::from_iter(regulators).as_slice() {
        [only] => *only,
        _ => "the data protection authority or attorney general where you live",
    };
    // Article 12(4) of the EU and UK GDPR requires the letter to mention both remedies.
    let is_gdpr = |id: &String| id == "eu-gdpr" || id == "uk-gdpr";
    if !regimes.iter().any(is_gdpr) {
        format!("You can submit a complaint to {recipient}.")
    } else if regimes.iter().all(is_gdpr) {
        format!(
            "You have the right to lodge a complaint with {recipient}, and to seek a remedy in court."
        )
    } else {
        format!(
            "You can submit a complaint to {recipient}. Depending on where you live, you may also seek a remedy in court."
        )
    }
}

/// Returns the regulator that takes complaints under the privacy law with the ID `regime`.
fn regulator(regime: &str) -> &'static str {
    match regime {
        "uk-gdpr" => "the Information Commissioner's Office (ICO)",
        "us-ca-ccpa" | "us-ca-delete-act" => {
            "the California Privacy Protection Agency or the California Attorney General"
        }
        "us-ut" => "the Utah Division of Consumer Protection",
        state if state.starts_with("us-") => "the attorney general of your state",
        _ => "the data protection authority where you live",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regulator_depends_on_laws_of_request() {
        for (regimes, expected) in [
            (
                "eu-gdpr",
                "data protection authority where you live, and to seek a remedy in court.",
            ),
            ("uk-gdpr", "(ICO), and to seek a remedy in court."),
            (
                "us-ca-ccpa us-ca-delete-act",
                "the California Attorney General.",
            ),
            ("us-va us-co", "the attorney general of your state."),
            (
                "us-va eu-gdpr",
                "or attorney general where you live. Depending on where you live, you may also seek a remedy in court.",
            ),
            ("xx-new", "the data protection authority where you live."),
        ] {
            let regimes: Vec<String> = regimes.split(' ').map(str::to_owned).collect();
            let text = complaint_sentence(&regimes);
            assert!(text.ends_with(expected), "{text}");
        }
    }
}
