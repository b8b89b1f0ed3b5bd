//! The paragraphs of the default letters to a data subject that explain how to appeal the decision
//! on a privacy request, and to which regulator to complain.

use std::collections::BTreeSet;

use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::view::RequestView;

/// Most US state laws require an appeal process. The default letters offer one under every law.
const APPEAL_PARAGRAPH: &str = "If you disagree with this decision, you can appeal it. To appeal, reply to this message with your \
    reference number and tell us why you disagree. A different member of our team will review your appeal.";

/// The right under section 164A of the Data Protection Act 2018.
const UK_CONTROLLER_COMPLAINT: &str = "Under UK law, you have the right to complain to us about how we handle your personal data. \
    To do so, reply to this message.";

/// Marks where the user must add a complaint page that [`complaint_page`] lacks.
pub(super) const PAGE_PLACEHOLDER: &str = "[add the attorney general's complaint page]";

/// Returns the paragraphs for a request that was not fulfilled in whole.
pub(super) fn describe_remedies(view: &RequestView) -> String {
    let appeal = match view.is_appeal() {
        true => "This is our final decision on your appeal.",
        false => APPEAL_PARAGRAPH,
    };
    let pages = complaint_pages(view).map(|pages| format!(" To complain online:\n{pages}"));
    format!(
        "{appeal}\n\n{}{}",
        complaint_sentence(&view.regimes),
        pages.unwrap_or_default()
    )
}

/// 11 CCR 7022 requires this offer from a business that sells or shares personal information, and
/// denies a deletion.
pub(super) fn opt_out_offer(view: &RequestView) -> &'static str {
    if view.kind == PrivacyRequestKind::Deletion
        && view.regimes.iter().any(|law| law == "us-ca-ccpa")
    {
        " If you would like to opt out of any sale or sharing of your personal data, reply to this message."
    } else {
        ""
    }
}

/// Lists the complaint pages that the denial of an appeal must provide, one per line.
pub(super) fn complaint_pages(view: &RequestView) -> Option<String> {
    let pages = Vec::from_iter(view.regimes.iter().filter_map(|id| complaint_page(id)));
    (view.is_appeal() && !pages.is_empty()).then(|| pages.join("\n"))
}

/// Returns `None` for a law without an appeal process. `docs/requests/appeals.md` states how the addresses
/// were verified.
fn complaint_page(regime: &str) -> Option<String> {
    let page = match regime {
        "us-co" => "Colorado: https://coag.gov/file-complaint/",
        "us-ct" => "Connecticut: https://portal.ct.gov/AG/Common/Complaint-Form-Landing-page",
        "us-de" => "Delaware: https://attorneygeneral.delaware.gov/fraud/cmu/complaint/",
        "us-fl" => "Florida: https://www.myfloridalegal.com/how-to-contact-us/file-a-complaint",
        "us-ia" => {
            "Iowa: https://www.iowaattorneygeneral.gov/for-consumers/file-a-consumer-complaint"
        }
        "us-in" => {
            "Indiana: https://www.in.gov/attorneygeneral/consumer-protection-division/file-a-complaint/"
        }
        "us-ky" => {
            "Kentucky: https://www.ag.ky.gov/Resources/Consumer-Resources/Consumers/Pages/Consumer-Complaints.aspx"
        }
        "us-la" => "Louisiana: https://www.ag.state.la.us/Page/ConsumerDispute",
        "us-mn" => "Minnesota: https://www.ag.state.mn.us/Office/Complaint.asp",
        "us-mt" => "Montana: https://dojmt.gov/office-of-consumer-protection/consumer-complaints/",
        "us-ne" => "Nebraska: https://protectthegoodlife.nebraska.gov/data-privacy-homepage",
        "us-nh" => {
            "New Hampshire: https://www.doj.nh.gov/citizens/consumer-protection-antitrust-bureau/consumer-complaints"
        }
        "us-nj" => "New Jersey: https://www.njconsumeraffairs.gov/Pages/Consumer-Complaints.aspx",
        "us-nv-health" => "Nevada: https://ag.nv.gov/Complaints/File_Complaint/",
        "us-ok" => {
            "Oklahoma: https://oklahoma.gov/oag/complaints-tiplines/complaints/consumer.html"
        }
        "us-or" => "Oregon: https://justice.oregon.gov/consumercomplaints/",
        "us-ri" => "Rhode Island: https://riag.ri.gov/forms/consumer-complaint",
        "us-tn" => {
            "Tennessee: https://www.tn.gov/attorneygeneral/working-for-tennessee/consumer/file-a-complaint.html"
        }
        "us-tx" => {
            "Texas: https://www.texasattorneygeneral.gov/consumer-protection/file-consumer-complaint"
        }
        "us-va" => {
            "Virginia: https://www.oag.state.va.us/consumer-protection/index.php/file-a-complaint"
        }
        "us-wa-health" => "Washington: https://www.atg.wa.gov/file-complaint",
        "us-md" => &format!("Maryland: {PAGE_PLACEHOLDER}"),
        "us-al" | "us-ca-ccpa" | "us-ca-delete-act" | "us-ut" => return None,
        state if state.starts_with("us-") => PAGE_PLACEHOLDER,
        _ => return None,
    };
    Some(format!("- {page}"))
}

/// Returns the text about complaints under the laws of a request.
pub(super) fn complaint_sentence(regimes: &[String]) -> String {
    let external = describe_external_remedies(regimes);
    match regimes.iter().any(|id| id == "uk-gdpr") {
        true => format!("{UK_CONTROLLER_COMPLAINT} {external}"),
        false => external,
    }
}

/// A request has several laws if the data subject's residence is unknown. The sentence then names
/// no single regulator.
fn describe_external_remedies(regimes: &[String]) -> String {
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
    use domicile_rules::deadlines::regimes::ALL_REGIMES;

    #[test]
    fn every_state_with_an_appeal_process_has_its_own_page() {
        let without_appeals = ["us-al", "us-ca-ccpa", "us-ca-delete-act", "us-ut"];
        for law in ALL_REGIMES.iter().filter(|law| law.id.starts_with("us-")) {
            let page = complaint_page(law.id);
            assert_eq!(
                page.is_none(),
                without_appeals.contains(&law.id),
                "{}",
                law.id
            );
            let state = law.jurisdiction.trim_end_matches(" (health data)");
            assert!(
                page.is_none_or(|page| page.starts_with(&format!("- {state}: "))),
                "{state}"
            );
        }
    }

    #[test]
    fn states_right_to_complain_to_controller_if_uk_law_applies() {
        for (regimes, expected) in [
            ("uk-gdpr", true),
            ("us-va uk-gdpr", true),
            ("eu-gdpr", false),
        ] {
            let text = complaint_sentence(&Vec::from_iter(regimes.split(' ').map(str::to_owned)));
            assert_eq!(text.contains("right to complain to us"), expected, "{text}");
        }
    }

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
