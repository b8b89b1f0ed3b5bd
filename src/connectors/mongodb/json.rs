//! Converts MongoDB's BSON documents to the JSON records of an export (the ZIP file that answers a
//! data subject's access request).
//!
//! BSON types without a JSON equivalent get a readable form. Long strings and binary values are
//! exported as separate files.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mongodb::bson::{Binary, Bson, Document, spec::BinarySubtype};
use serde_json::{Value, json};

use domicile_erasure::export_values::{CHUNK_SIZE, file_reference, parse_json_lossless};

/// A long value that is exported as a file.
#[derive(Debug, PartialEq, Eq)]
pub struct ValueFile {
    /// The name by which the record refers to the file.
    pub name: String,
    /// The value's path in the document, without array indexes.
    pub field: Vec<String>,
    /// The value.
    pub bytes: Vec<u8>,
}

type ValueFiles = Vec<ValueFile>;

/// Converts the document with this number in the export. Files are named after the number, because
/// `_id` may be withheld.
#[must_use]
pub fn to_export_record(collection: &str, number: u64, document: Document) -> (Value, ValueFiles) {
    let mut files = ValueFiles::new();
    let record = document_to_json(document, &format!("{collection}/{number}"), &mut files);
    (record, files)
}

fn document_to_json(document: Document, path: &str, files: &mut ValueFiles) -> Value {
    let fields = document.into_iter().map(|(name, value)| {
        let first_new_file = files.len();
        let value = value_to_json(value, &format!("{path}/{name}"), files);
        for file in files.iter_mut().skip(first_new_file) {
            file.field.insert(0, name.clone());
        }
        (name, value)
    });
    Value::Object(fields.collect())
}

fn value_to_json(value: Bson, path: &str, files: &mut ValueFiles) -> Value {
    match value {
        Bson::Document(document) => document_to_json(document, path, files),
        Bson::Array(items) => {
            let items = items.into_iter().enumerate();
            items
                .map(|(n, value)| value_to_json(value, &format!("{path}/{n}"), files))
                .collect()
        }
        Bson::Null | Bson::Undefined => Value::Null,
        Bson::Boolean(boolean) => boolean.into(),
        Bson::Int32(number) => number.into(),
        Bson::Int64(number) => number.into(),
        // JSON cannot represent infinity or NaN.
        Bson::Double(number) if number.is_finite() => number.into(),
        Bson::Decimal128(number) => {
            let text = number.to_string();
            parse_json_lossless(&text).unwrap_or_else(|| text.into())
        }
        Bson::String(text) if text.len() > CHUNK_SIZE => {
            move_to_file(text.into_bytes(), path, files)
        }
        Bson::String(text) | Bson::Symbol(text) | Bson::JavaScriptCode(text) => text.into(),
        Bson::DateTime(time) => match time.try_to_rfc3339_string() {
            Ok(text) => text.into(),
            Err(_) => json!({"millisecondsSince1970": time.timestamp_millis()}),
        },
        Bson::ObjectId(id) => id.to_hex().into(),
        Bson::Binary(binary) => binary_to_json(binary, path, files),
        other => other.to_string().into(),
    }
}

fn binary_to_json(binary: Binary, path: &str, files: &mut ValueFiles) -> Value {
    if binary.subtype == BinarySubtype::Uuid
        && let Ok(uuid) = binary.to_uuid()
    {
        return uuid.to_string().into();
    }
    if binary.bytes.len() > CHUNK_SIZE {
        return move_to_file(binary.bytes, path, files);
    }
    json!({"base64": BASE64_STANDARD.encode(&binary.bytes)})
}

fn move_to_file(bytes: Vec<u8>, path: &str, files: &mut ValueFiles) -> Value {
    files.push(ValueFile {
        name: path.to_owned(),
        field: Vec::new(),
        bytes,
    });
    file_reference(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::{DateTime, Decimal128, Uuid, doc, oid::ObjectId};

    fn binary(bytes: Vec<u8>) -> Binary {
        let subtype = BinarySubtype::Generic;
        Binary { subtype, bytes }
    }

    #[test]
    fn converts_bson_types_to_readable_json() {
        let id = ObjectId::parse_str("507f1f77bcf86cd799439011").unwrap();
        let uuid = "550e8400-e29b-41d4-a716-446655440000";
        let document = doc! {
            "_id": id, "uuid": Uuid::parse_str(uuid).unwrap(), "at": DateTime::from_millis(0), "n": 7_i64, "price": 1.5,
            "none": null, "tags": ["a", true], "photo": binary(b"abc".to_vec()), "lost": f64::NAN,
            "exact": "12.50".parse::<Decimal128>().unwrap(),
        };
        let expected = json!({
            "_id": "507f1f77bcf86cd799439011", "uuid": uuid, "at": "1970-01-01T00:00:00Z", "n": 7, "price": 1.5,
            "none": null, "tags": ["a", true], "photo": {"base64": "YWJj"}, "lost": "NaN", "exact": 12.5,
        });
        assert_eq!(
            to_export_record("orders", 1, document),
            (expected, Vec::new())
        );
    }

    #[test]
    fn exports_long_values_as_files() {
        let (photo, story) = (vec![7; CHUNK_SIZE + 1], "é".repeat(CHUNK_SIZE));
        let pages = [doc! {"story": &story}];
        let document = doc! {"_id": "a", "photo": binary(photo.clone()), "pages": pages};
        let (value, files) = to_export_record("people", 7, document);
        let expected = json!({
            "_id": "a", "photo": {"file": "people/7/photo"}, "pages": [{"story": {"file": "people/7/pages/0/story"}}],
        });
        assert_eq!(value, expected);
        let file = |name: &str, field: &[&str], bytes| ValueFile {
            name: name.into(),
            field: field.iter().map(|name| (*name).to_owned()).collect(),
            bytes,
        };
        let expected = [
            file("people/7/photo", &["photo"], photo),
            file(
                "people/7/pages/0/story",
                &["pages", "story"],
                story.into_bytes(),
            ),
        ];
        assert_eq!(files, expected);
    }
}
