//! Reads the multipart form with which a user of the desk uploads a spreadsheet of privacy
//! requests, and enforces its size limits.
//!
//! A body whose declared length exceeds the limit is not read. Errors never quote the content.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use domicile_spreadsheet::grid::MAX_FILE_BYTES;
use multer::{Constraints, Multipart, SizeLimit};
use tokio::time::timeout;

use super::IMPORT_PATH;
use crate::pages::notice::Notice;

/// The maximum file size after Base64 encoding, plus room for the encryption overhead.
const MAX_PAYLOAD_BYTES: u64 = (MAX_FILE_BYTES as u64 / 3 + 1) * 4 + (1 << 20);
/// The limit for each of the other fields.
const MAX_FIELD_BYTES: u64 = 64 << 10;
pub const MAX_FORM_BYTES: u64 = MAX_PAYLOAD_BYTES + (4 << 20);
/// Long enough for a slow connection.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct ImportForm {
    /// A newly uploaded file.
    pub(super) file: Option<Bytes>,
    /// The encrypted spreadsheet or results from the previous page (the field `carried`).
    pub(super) payload: Option<Bytes>,
    /// All other fields, as name and value.
    pub(super) fields: Vec<(String, String)>,
}

impl ImportForm {
    /// Returns the first non-empty value of a field.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let mut fields = self.fields.iter();
        let (_, value) = fields.find(|(n, value)| n == name && !value.is_empty())?;
        Some(value)
    }
}

/// Reads the form, or returns an error page.
pub(super) async fn read_form(request: Request) -> Result<ImportForm, Box<Response>> {
    let headers = request.headers();
    let header_value = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let length = header_value(header::CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
    if length.is_some_and(|length| length > MAX_FORM_BYTES) {
        return Err(too_large());
    }
    let boundary = header_value(header::CONTENT_TYPE)
        .and_then(|content_type| multer::parse_boundary(content_type).ok());
    let Some(boundary) = boundary else {
        return Err(upload_failed());
    };
    let sizes = SizeLimit::new()
        .whole_stream(MAX_FORM_BYTES)
        .per_field(MAX_FIELD_BYTES)
        .for_field("file", MAX_FILE_BYTES as u64)
        .for_field("carried", MAX_PAYLOAD_BYTES);
    let constraints = Constraints::new().size_limit(sizes);
    let body = request.into_body().into_data_stream();
    let multipart = Multipart::with_constraints(body, boundary, constraints);
    match timeout(UPLOAD_TIMEOUT, collect_fields(multipart)).await {
        Ok(Ok(form)) => Ok(form),
        Ok(Err(
            multer::Error::FieldSizeExceeded { .. } | multer::Error::StreamSizeExceeded { .. },
        )) => Err(too_large()),
        Ok(Err(_)) | Err(_) => Err(upload_failed()),
    }
}

async fn collect_fields(mut multipart: Multipart<'_>) -> multer::Result<ImportForm> {
    let mut form = ImportForm::default();
    while let Some(field) = multipart.next_field().await? {
        let name = field.name().unwrap_or_default().to_owned();
        match &*name {
            // Browsers send an empty file if the user selected none.
            "file" => form.file = Some(field.bytes().await?).filter(|file| !file.is_empty()),
            "carried" => form.payload = Some(field.bytes().await?),
            _ => form.fields.push((name, field.text().await?)),
        }
    }
    Ok(form)
}

fn too_large() -> Box<Response> {
    let message = format!(
        "The maximum file size is {} MiB. Split the spreadsheet and import each part, or remove the columns that are not needed.",
        MAX_FILE_BYTES >> 20
    );
    error_page(
        "The file is too large",
        message,
        StatusCode::PAYLOAD_TOO_LARGE,
    )
}

fn upload_failed() -> Box<Response> {
    let message = "The upload was interrupted or timed out. No requests were submitted. Upload the file again.";
    error_page("Upload failed", message, StatusCode::BAD_REQUEST)
}

fn error_page(title: &str, message: impl Into<String>, status: StatusCode) -> Box<Response> {
    let notice = Notice::new(title)
        .paragraph(message)
        .link(IMPORT_PATH, "Back");
    Box::new(notice.respond(status))
}
