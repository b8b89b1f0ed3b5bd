//! A client for buckets in S3-compatible object stores.
//!
//! - `client`: request signing and retries
//! - `conditional_write`: compare-and-swap on an object
//! - `objects`: listing and deleting object versions and incomplete multipart uploads
//! - `response`, `error`, `region`, `xml`: parsing the responses of different vendors
//! - [`http`], [`tls`]: the HTTP client and the TLS error mapping, which other connectors also use
//!
//! This crate does not know what the objects are used for. Its errors never contain object keys or
//! text from the server.

pub mod http;
pub mod tls;

mod response;
mod conditional_write;
mod error;
mod objects;
mod region;
mod client;
mod xml;

pub use error::{S3Error, is_retryable_code, is_not_found_code};
pub use objects::{VersionEntry, ListCursor, ObjectPath, VersionPage, MultipartUpload, ObjectVersion};
pub use region::parse_bucket_location;
pub use rusty_s3::Method;
pub use client::{S3Request, ObjectStoreClient};
pub use xml::XmlElement;
