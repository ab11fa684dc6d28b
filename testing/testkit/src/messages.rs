//! Random protobuf messages with what a client may add to them: unknown fields, and known fields of another
//! wire type.

use prost::encode_length_delimiter;
use prost_reflect::{Kind, MessageDescriptor};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// Fields that no message in the log has. The last four are malformed, and only etcd up to 3.6 skips them.
const UNKNOWN: [&[u8]; 8] = [
    b"\xf8\x01\x05",
    b"\xfa\x01\x03abc",
    b"\xfd\x01....",
    b"\xfb\x01\x08\x01\xfc\x01",
    // A group that ends with another group's number, and a group that contains a field with number 0.
    b"\xfb\x01\x08\x01\xf4\x01",
    b"\xfb\x01\x00\x01\xfc\x01",
    // A field number above the largest one, and a value of more than 64 bits.
    b"\x80\x80\x80\x80\x20\x01",
    b"\xf8\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
];

/// Wire type of numbers.
const VARINT: u8 = 0;
/// Wire type of values that have a length.
pub const SIZED: u8 = 2;

/// Encodes a field.
pub fn field(number: u32, wire_type: u8, value: &[u8]) -> Vec<u8> {
    let mut field = vec![];
    encode_length_delimiter((number << 3 | u32::from(wire_type)) as usize, &mut field)
        .expect("a vector grows");
    if wire_type == SIZED {
        encode_length_delimiter(value.len(), &mut field).expect("a vector grows");
    }
    [field, value.to_vec()].concat()
}

/// Returns a random message, and the same message with unknown fields after the known ones, at each level of
/// nesting.
pub fn message(message: &MessageDescriptor, depth: usize, rng: &mut StdRng) -> [Vec<u8>; 2] {
    let mut fields: Vec<_> = message.fields().collect();
    if let Some(oneof) = message.oneofs().next() {
        let one = oneof.fields().nth(rng.random_range(0..oneof.fields().len())).expect("there is one");
        fields.retain(|field| field.containing_oneof().is_none() || *field == one);
    }
    let mut written = [vec![], vec![]];
    for known in &fields {
        for _ in 0..rng.random_range(0..=if known.is_list() { 3 } else { 1 }) {
            let (wire_type, values) = match known.kind() {
                Kind::Message(_) if depth == 0 => continue,
                Kind::Message(inner) => (SIZED, self::message(&inner, depth - 1, rng)),
                Kind::String | Kind::Bytes => {
                    let text = [&b""[..], b"a", b"b", b"c", b"\0", b"\xff"]
                        .choose(rng)
                        .expect("there are some")
                        .to_vec();
                    (SIZED, [text.clone(), text])
                }
                _ => {
                    let number = vec![rng.random_range(0..4)];
                    (VARINT, [number.clone(), number])
                }
            };
            for (written, value) in written.iter_mut().zip(values) {
                written.extend(field(known.number(), wire_type, &value));
            }
        }
    }
    for _ in 0..rng.random_range(0..3) {
        written[1].extend_from_slice(UNKNOWN.choose(rng).expect("there are some"));
    }
    for known in message.fields() {
        if rng.random_ratio(3, 4) {
            continue;
        }
        written[1].extend(match known.kind() {
            Kind::Message(_) | Kind::String | Kind::Bytes => field(known.number(), VARINT, b"\x01"),
            _ => field(
                known.number(),
                SIZED,
                [&b"\xff\xff"[..], b"\x08\x01", b""].choose(rng).expect("there are some"),
            ),
        });
    }
    written
}
