//! Values in the form in which messages contain them.

use std::borrow::Cow;

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

use crate::schema::{Field, Kind, MessageType};

pub enum Encoded<'a> {
    Number(u64),
    Bytes(Cow<'a, [u8]>),
}

/// The bytes are not a valid message.
pub struct Malformed;

impl Encoded<'_> {
    /// Whether messages leave out a field with this value, and JSON as well: it is the default, and the field does not
    /// tell that from no value.
    pub fn is_omitted(&self, field: &Field) -> bool {
        let is_default = match self {
            Encoded::Number(number) => *number == 0,
            Encoded::Bytes(bytes) => bytes.is_empty() && !matches!(field.kind, Kind::Message(_)),
        };
        is_default && !field.is_list && field.oneof.is_none()
    }

    /// Appends the field with this value to a message.
    pub fn append(&self, field: &Field, message: &mut Vec<u8>) {
        match self {
            Encoded::Number(number) => {
                encode_key(field.number, WireType::Varint, message);
                encode_varint(*number, message);
            }
            Encoded::Bytes(bytes) => {
                encode_key(field.number, WireType::LengthDelimited, message);
                encode_varint(bytes.len() as u64, message);
                message.extend_from_slice(bytes);
            }
        }
    }
}

/// Returns the known fields of a message and their values in the order of the message. Fields that are lists have one
/// entry for each element.
pub fn decode<'a, 'b>(
    kind: &'a MessageType,
    mut message: &'b [u8],
) -> Result<Vec<(&'a Field, Encoded<'b>)>, Malformed> {
    let mut values = vec![];
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).map_err(|_| Malformed)?;
        let field = kind.field_by_number(number);
        let value = decode_varint(&mut message).map_err(|_| Malformed)?;
        match wire_type {
            WireType::Varint => values.extend(field.map(|field| (field, Encoded::Number(value)))),
            WireType::LengthDelimited => {
                let len = usize::try_from(value).map_err(|_| Malformed)?;
                let (mut bytes, rest) = message.split_at_checked(len).ok_or(Malformed)?;
                message = rest;
                match field {
                    // The numbers of a list follow each other without keys.
                    Some(field) if field.is_list && field.kind.is_number() => {
                        while !bytes.is_empty() {
                            let number = decode_varint(&mut bytes).map_err(|_| Malformed)?;
                            values.push((field, Encoded::Number(number)));
                        }
                    }
                    field => values.extend(field.map(|field| (field, Encoded::Bytes(bytes.into())))),
                }
            }
            // No message of a route has fields of other types.
            _ => return Err(Malformed),
        }
    }
    Ok(values)
}
