//! Words the email with a code for the portal. Anyone can cause it, so it contains nothing that the
//! visitor typed, and does not reveal whether the recipient is a customer.

use crate::{CustomTemplates, PlaceholderValue, Placeholders};

pub(crate) const TEMPLATE_NAME: &str = "code";

pub(crate) fn placeholders(code: &str, link: &str) -> Placeholders {
    let text = |value: &str| Some(PlaceholderValue::Text(value.to_owned()));
    Placeholders::from([("code", text(code)), ("link", text(link))])
}

/// Renders the custom template in `language`, or else the default text.
#[must_use]
pub fn render(templates: &CustomTemplates, language: &str, code: &str, portal_url: &str) -> String {
    let names = [TEMPLATE_NAME.to_owned()];
    let custom = templates.render(language, &names, &placeholders(code, portal_url));
    custom.unwrap_or_else(|| {
        format!(
            "Hello,\n\nYour code is {code}\n\nEnter it within 15 minutes at {portal_url}, in the browser in which you asked for it. Do not \
             share it with anyone.\n\nIf you did not ask for a code, you can ignore this message.\n\nSincerely,\n{}",
            templates.signature()
        )
    })
}
