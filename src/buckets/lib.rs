//! A client for buckets in S3-compatible object stores. Domicile uses it for backups, and to erase
//! or export a person's objects.
//!
//! - `client`: request signing and retries
//! - `conditional_write`: compare-and-swap on an object
//! - `object_id`: keys, prefixes and version IDs
//! - `objects`: listing and deleting object versions and incomplete multipart uploads
//! - `response`, `error`, `region`, `xml`: parsing the responses of different vendors
//! - [`http`], [`tls`]: the HTTP client and the TLS error mapping, also used for other systems
//!
//! This crate does not know what the objects are used for. Its errors never contain object keys or
//! text from the server.

pub mod http;
pub mod tls;

mod client;
mod conditional_write;
mod error;
mod object_id;
mod objects;
mod region;
mod response;
mod xml;

pub use client::{ObjectStoreClient, S3Request};
pub use error::{S3Error, is_not_found_code, is_retryable_code};
pub use object_id::{ObjectPath, ObjectVersion};
pub use objects::{ListCursor, MultipartUpload, VersionEntry, VersionPage};
pub use region::parse_bucket_location;
pub use rusty_s3::Method;
pub use xml::XmlElement;
