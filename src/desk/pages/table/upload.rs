//! Reads the multipart form of the import page and enforces its size limits.
//!
//! A body whose declared length exceeds the limit is not read. Errors never quote the content.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use domicile_table::grid::BYTES_MAX;
use multer::{Constraints, Multipart, SizeLimit};
use tokio::time::timeout;

use super::ADDRESS;
use crate::pages::notice::Notice;

/// The maximum file size after Base64 encoding, plus room for the encryption overhead.
const CARRIED_MAX: u64 = (BYTES_MAX as u64 / 3 + 1) * 4 + (1 << 20);
/// The limit for each of the other fields.
const FIELD_MAX: u64 = 64 << 10;
pub const MOST: u64 = CARRIED_MAX + (4 << 20);
/// Long enough for a slow connection.
const ARRIVAL: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Sent {
    /// A newly uploaded file.
    pub(super) file: Option<Bytes>,
    /// The encrypted payload from the previous page.
    pub(super) carried: Option<Bytes>,
    /// All other fields, as name and value.
    pub(super) fields: Vec<(String, String)>,
}

impl Sent {
    /// Returns the first non-empty value of a field.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let mut fields = self.fields.iter();
        let (_, value) = fields.find(|(n, value)| n == name && !value.is_empty())?;
        Some(value)
    }
}

/// Reads the form, or returns an error page.
pub(super) async fn read(request: Request) -> Result<Sent, Box<Response>> {
    let headers = request.headers();
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let length = text(header::CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
    if length.is_some_and(|length| length > MOST) {
        return Err(too_large());
    }
    let boundary = text(header::CONTENT_TYPE).and_then(|kind| multer::parse_boundary(kind).ok());
    let Some(boundary) = boundary else {
        return Err(broken());
    };
    let sizes = SizeLimit::new()
        .whole_stream(MOST)
        .per_field(FIELD_MAX)
        .for_field("file", BYTES_MAX as u64)
        .for_field("carried", CARRIED_MAX);
    let constraints = Constraints::new().size_limit(sizes);
    let body = request.into_body().into_data_stream();
    let parts = Multipart::with_constraints(body, boundary, constraints);
    match timeout(ARRIVAL, all(parts)).await {
        Ok(Ok(sent)) => Ok(sent),
        Ok(Err(
            multer::Error::FieldSizeExceeded { .. } | multer::Error::StreamSizeExceeded { .. },
        )) => Err(too_large()),
        Ok(Err(_)) | Err(_) => Err(broken()),
    }
}

async fn all(mut parts: Multipart<'_>) -> multer::Result<Sent> {
    let mut sent = Sent::default();
    while let Some(field) = parts.next_field().await? {
        let name = field.name().unwrap_or_default().to_owned();
        match &*name {
            // Browsers send an empty file if the user selected none.
            "file" => sent.file = Some(field.bytes().await?).filter(|file| !file.is_empty()),
            "carried" => sent.carried = Some(field.bytes().await?),
            _ => sent.fields.push((name, field.text().await?)),
        }
    }
    Ok(sent)
}

fn too_large() -> Box<Response> {
    let why = format!(
        "The maximum file size is {} MiB. Split the spreadsheet and import each part, or remove the columns that are not needed.",
        BYTES_MAX >> 20
    );
    refuse("The file is too large", why, StatusCode::PAYLOAD_TOO_LARGE)
}

fn broken() -> Box<Response> {
    let why = "The upload was interrupted or timed out. No requests were submitted. Upload the file again.";
    refuse("Upload failed", why, StatusCode::BAD_REQUEST)
}

fn refuse(title: &str, why: impl Into<String>, status: StatusCode) -> Box<Response> {
    let notice = Notice::new(title).says(why).link(ADDRESS, "Back");
    Box::new(notice.answer(status))
}
