//! Converts BSON documents to JSON export records.
//!
//! BSON types without a JSON equivalent get a readable form. Long strings and binary values are
//! exported as separate files.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mongodb::bson::{Binary, Bson, Document, spec::BinarySubtype};
use serde_json::{Value, json};

use domicile_erasure::plain::{CHUNK_SIZE, file_reference, parse_json_lossless};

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

type Files = Vec<ValueFile>;

/// Converts the document with this number in the export. Files are named after the number, because `_id` may be withheld.
#[must_use]
pub fn record(collection: &str, number: u64, document: Document) -> (Value, Files) {
    let mut files = Files::new();
    let record = fields(document, &format!("{collection}/{number}"), &mut files);
    (record, files)
}

fn fields(document: Document, at: &str, files: &mut Files) -> Value {
    let fields = document.into_iter().map(|(name, value)| {
        let before = files.len();
        let value = of(value, &format!("{at}/{name}"), files);
        for file in files.iter_mut().skip(before) {
            file.field.insert(0, name.clone());
        }
        (name, value)
    });
    Value::Object(fields.collect())
}

fn of(value: Bson, at: &str, files: &mut Files) -> Value {
    match value {
        Bson::Document(document) => fields(document, at, files),
        Bson::Array(all) => {
            let all = all.into_iter().enumerate();
            all.map(|(n, value)| of(value, &format!("{at}/{n}"), files))
                .collect()
        }
        Bson::Null | Bson::Undefined => Value::Null,
        Bson::Boolean(yes) => yes.into(),
        Bson::Int32(number) => number.into(),
        Bson::Int64(number) => number.into(),
        // JSON cannot represent infinity or NaN.
        Bson::Double(number) if number.is_finite() => number.into(),
        Bson::Decimal128(number) => {
            let text = number.to_string();
            parse_json_lossless(&text).unwrap_or_else(|| text.into())
        }
        Bson::String(text) if text.len() > CHUNK_SIZE => apart(text.into_bytes(), at, files),
        Bson::String(text) | Bson::Symbol(text) | Bson::JavaScriptCode(text) => text.into(),
        Bson::DateTime(time) => match time.try_to_rfc3339_string() {
            Ok(text) => text.into(),
            Err(_) => json!({"millisecondsSince1970": time.timestamp_millis()}),
        },
        Bson::ObjectId(id) => id.to_hex().into(),
        Bson::Binary(binary) => bytes(binary, at, files),
        other => other.to_string().into(),
    }
}

fn bytes(binary: Binary, at: &str, files: &mut Files) -> Value {
    if binary.subtype == BinarySubtype::Uuid
        && let Ok(uuid) = binary.to_uuid()
    {
        return uuid.to_string().into();
    }
    if binary.bytes.len() > CHUNK_SIZE {
        return apart(binary.bytes, at, files);
    }
    json!({"base64": BASE64_STANDARD.encode(&binary.bytes)})
}

fn apart(bytes: Vec<u8>, at: &str, files: &mut Files) -> Value {
    files.push(ValueFile {
        name: at.to_owned(),
        field: Vec::new(),
        bytes,
    });
    file_reference(at)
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
    fn a_document_is_readable() {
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
        assert_eq!(record("orders", 1, document), (expected, Vec::new()));
    }

    #[test]
    fn what_is_long_is_a_file() {
        let (photo, story) = (vec![7; CHUNK_SIZE + 1], "é".repeat(CHUNK_SIZE));
        let pages = [doc! {"story": &story}];
        let document = doc! {"_id": "a", "photo": binary(photo.clone()), "pages": pages};
        let (value, files) = record("people", 7, document);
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
