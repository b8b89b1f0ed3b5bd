//! A standalone HTML page for the errors and short messages of the desk. It needs no signed-in
//! user.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};

/// A builder for a page with a heading, a few paragraphs and links.
#[derive(Template, Debug, Default)]
#[template(path = "notice.html")]
pub struct Notice {
    title: String,
    paragraphs: Vec<String>,
    code: Option<String>,
    /// The URL and text of each link.
    links: Vec<(String, String)>,
    new_tab: bool,
    show_search: bool,
}

impl Notice {
    #[must_use]
    pub fn new(title: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            ..Self::default()
        }
    }

    /// Appends a paragraph.
    #[must_use]
    pub fn paragraph(mut self, text: impl Into<String>) -> Self {
        self.paragraphs.push(text.into());
        self
    }

    /// Sets preformatted text, such as a command, to show below the paragraphs.
    #[must_use]
    pub fn code(mut self, text: impl Into<String>) -> Self {
        self.code = Some(text.into());
        self
    }

    #[must_use]
    pub fn link(mut self, url: impl Into<String>, text: impl Into<String>) -> Self {
        self.links.push((url.into(), text.into()));
        self
    }

    /// Opens the links in a new tab, so that this tab keeps its form data.
    #[must_use]
    pub fn in_new_tab(mut self) -> Self {
        self.new_tab = true;
        self
    }

    /// Adds the form that finds a privacy request by its reference number.
    #[must_use]
    pub fn with_search(mut self) -> Self {
        self.show_search = true;
        self
    }

    /// Renders the page with the given status.
    #[must_use]
    pub fn respond(&self, status: StatusCode) -> Response {
        match self.render() {
            Ok(page) => (status, Html(page)).into_response(),
            Err(e) => super::render_failed(&e),
        }
    }
}
