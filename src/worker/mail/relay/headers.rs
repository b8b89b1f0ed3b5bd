//! Adds the headers with which a sender instructs its relay: those in `spec.mail.headers`, and
//! SendGrid's.

use std::sync::Once;

use anyhow::Context as _;
use domicile_api::rights_mail::SENDGRID_HEADER;
use domicile_requests::notices::SENDGRID_MESSAGE_ID_ARGUMENT;
use domicile_requests::workflow_file::Mail;
use lettre::Message;
use lettre::message::header::{HeaderName, HeaderValue};
use serde_json::json;
use tracing::warn;

pub(super) struct RelayHeaders {
    custom: Vec<HeaderValue>,
    is_sendgrid: bool,
}

impl RelayHeaders {
    pub(super) fn new(mail: &Mail, relay_host: &str) -> anyhow::Result<Self> {
        static WARNING: Once = Once::new();
        // The URL parser does not normalize the host of an `smtp` URL.
        let host = relay_host.trim_end_matches('.').to_ascii_lowercase();
        let is_sendgrid = mail.sendgrid.is_some() || host.ends_with(".sendgrid.net");
        if is_sendgrid && mail.sendgrid.is_none() {
            WARNING.call_once(|| {
                warn!("letters that SendGrid fails to deliver still count as sent; set up its Event Webhook and spec.mail.sendgrid");
            });
        }
        let custom = mail.headers.iter().map(|header| {
            let name = HeaderName::new_from_ascii(header.name.clone());
            name.map(|name| HeaderValue::new(name, header.value.clone()))
        });
        Ok(Self {
            custom: custom
                .collect::<Result<_, _>>()
                .context("spec.mail.headers has an invalid name")?,
            is_sendgrid,
        })
    }

    pub(super) fn add_to(&self, mut message: Message) -> Message {
        let headers = message.headers_mut();
        for header in &self.custom {
            headers.insert_raw(header.clone());
        }
        if self.is_sendgrid {
            // Without the filter, SendGrid accepts and then drops email to an address that has
            // unsubscribed, bounced or reported spam.
            let options = json!({
                "filters": {"bypass_list_management": {"settings": {"enable": 1}}},
                "unique_args": {SENDGRID_MESSAGE_ID_ARGUMENT: headers.get_raw("Message-ID")},
            });
            let name = HeaderName::new_from_ascii_str(SENDGRID_HEADER);
            headers.insert_raw(HeaderValue::new(name, options.to_string()));
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn format_email(headers: &Value, relay_host: &str) -> String {
        let mail = json!({"region": "a", "from": "", "emailIdentifier": "", "headers": headers});
        let headers = RelayHeaders::new(&serde_json::from_value(mail).unwrap(), relay_host);
        let message = Message::builder()
            .from("privacy@example.com".parse().unwrap())
            .to("ada@example.org".parse().unwrap())
            .body(String::new());
        String::from_utf8(headers.unwrap().add_to(message.unwrap()).formatted()).unwrap()
    }

    #[test]
    fn sendgrid_is_recognized_by_its_host() {
        for (host, expected) in [
            ("smtp.sendgrid.net", true),
            ("SMTP.EU.SendGrid.net.", true),
            ("smtp.notsendgrid.net", false),
            ("smtp.sendgrid.net.example", false),
        ] {
            let email = format_email(&json!([]), host);
            assert_eq!(email.contains("bypass_list_management"), expected, "{host}");
        }
    }

    #[test]
    fn value_cannot_start_another_header() {
        let headers = json!([{"name": "X-Tag", "value": "a\r\nBcc: eve@example.org"}]);
        let email = format_email(&headers, "relay.example");
        assert!(
            email.contains("\r\nX-Tag: ") && !email.contains("\nBcc"),
            "{email}"
        );
    }
}
