//! Decodes protobuf messages by the rules of etcd members.
//!
//! The proposing member has decoded the request and encoded it again. So every field that the proposer knows
//! is well-formed and present once. The fields that it does not know follow, exactly as the client sent them.
//! prost rejects three things that can occur in those fields:
//!
//! * A known field with another wire type. etcd 3.7 treats it as unknown.
//! * An unknown field whose number is too large, or a group whose end tag has another group's number. etcd up
//!   to 3.6 skips them.
//! * Transactions nested more than 50 levels deep.
//!
//! So prost decodes first: a message that it accepts has the same meaning for Go. Only a message that prost
//! rejects is read field by field.

use std::borrow::Cow;

use bytes::Bytes;
use prost::{Message, encode_length_delimiter};
use proto::authpb::{Role, User};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{RequestOp, TxnRequest};

// Field numbers in a `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
/// The field number of a transaction in an `InternalRaftRequest`.
pub(crate) const TXN: u32 = 6;

// Field numbers in a `RequestOp`.
const REQUEST_RANGE: u32 = 1;
const REQUEST_PUT: u32 = 2;
const REQUEST_DELETE_RANGE: u32 = 3;
const REQUEST_TXN: u32 = 4;

// Field numbers of the nested messages in a `User` and in a `Role`.
const USER_OPTIONS: u32 = 4;
const ROLE_PERMISSION: u32 = 2;

/// Decodes a message with at most one level of nested messages. On failure, returns a description of the
/// problem. Not for repeated messages with a client's unknown fields, because it would split each of them.
pub(crate) fn read<M: Message + Default>(data: &Bytes) -> Result<M, String> {
    M::decode(data.clone()).or_else(|error| decode_by_fields(data).ok_or_else(|| error.to_string()))
}

/// Decodes a transaction of any nesting depth.
pub(crate) fn read_txn(data: &Bytes) -> Result<TxnRequest, String> {
    TxnRequest::decode(data.clone())
        .or_else(|error| decode_txn_by_fields(data).ok_or_else(|| error.to_string()))
}

/// Decodes a row of the table `authUsers`, and drops its unknown fields.
pub fn read_user(row: &Bytes) -> Result<User, String> {
    read_row(row, USER_OPTIONS, |user: &mut User, options| user.options = Some(options))
}

/// Decodes a row of the table `authRoles`, and drops its unknown fields.
pub fn read_role(row: &Bytes) -> Result<Role, String> {
    read_row(row, ROLE_PERMISSION, |role: &mut Role, permission| role.key_permission.push(permission))
}

/// Decodes a stored row. etcd copies the messages in field `nested` from requests, with their unknown fields.
/// Nothing else is skipped, because a row may be damaged.
fn read_row<M: Message + Default, N: Message + Default>(
    row: &Bytes,
    nested: u32,
    add_nested: fn(&mut M, N),
) -> Result<M, String> {
    let by_fields = || {
        let mut message = M::default();
        for field in Fields(row) {
            let field = field?;
            match field.value.filter(|_| field.number == nested) {
                Some(value) => add_nested(&mut message, decode_by_fields(value)?),
                None => message.merge(field.whole).ok()?,
            }
        }
        Some(message)
    };
    M::decode(row.clone()).or_else(|error| by_fields().ok_or_else(|| error.to_string()))
}

/// Nesting depth of the transaction in a log entry; 0 for any other request.
pub(crate) fn txn_depth(entry: &[u8]) -> usize {
    let is_op = |number| number == SUCCESS || number == FAILURE;
    let add_nested = |txn, level: &mut Vec<_>| {
        for op in values(txn, is_op) {
            values(op, |number| number == REQUEST_TXN).for_each(|nested| level.push(nested));
        }
    };

    let (mut depth, mut level) = (0, Vec::new());
    for txn in values(entry, |number| number == TXN) {
        depth = 1;
        add_nested(txn, &mut level);
    }

    while !level.is_empty() {
        depth += 1;
        for txn in std::mem::take(&mut level) {
            add_nested(txn, &mut level);
        }
    }
    depth
}

/// Whether an encoded transaction has more operations than `check::txn` permits. Looks at most `levels`
/// levels deep.
pub(crate) fn has_too_many_ops(txn: &[u8], ops_max: usize, levels: usize) -> bool {
    let counts = [COMPARE, SUCCESS, FAILURE].map(|list| values(txn, |number| number == list).count());
    let Some(budget) = ops_max.checked_sub(counts.into_iter().fold(0, usize::max)) else {
        return true;
    };
    let ops = values(txn, |number| number == SUCCESS || number == FAILURE);
    let mut nested = ops.flat_map(|op| values(op, |number| number == REQUEST_TXN));
    levels > 1 && nested.any(|nested| has_too_many_ops(nested, budget, levels - 1))
}

/// Returns the values of the length-delimited fields whose number satisfies `is_wanted`. Stops at the first
/// malformed field.
fn values(message: &[u8], is_wanted: impl Fn(u32) -> bool) -> impl Iterator<Item = &[u8]> {
    let fields = Fields(message).map_while(|field| field);
    fields.filter_map(move |field| field.value.filter(|_| is_wanted(field.number)))
}

fn decode_by_fields<M: Message + Default>(data: &[u8]) -> Option<M> {
    let mut message = M::default();
    for field in Fields(data) {
        let field = field?;
        if M::decode(field.whole).is_ok() {
            message.merge(field.whole).ok()?;
        } else if let Some(value) = field.value {
            // Merge the value's parts one by one. If the field is a message, this skips only its parts with a
            // wrong wire type. If the field itself has the wrong wire type, every merge fails.
            let mut merge = |part: &[u8]| message.merge(&field.with_value(part)[..]).is_ok();
            merge(&[]);
            for part in Fields(value).map_while(|part| part) {
                merge(part.whole);
            }
        }
    }
    Some(message)
}

fn decode_txn_by_fields(data: &[u8]) -> Option<TxnRequest> {
    let mut request = TxnRequest::default();
    for field in Fields(data) {
        let Field { number, value, .. } = field?;
        match (number, value) {
            (COMPARE, Some(compare)) => request.compare.push(decode_by_fields(compare)?),
            (SUCCESS, Some(op)) => request.success.push(decode_op_by_fields(op)?),
            (FAILURE, Some(op)) => request.failure.push(decode_op_by_fields(op)?),
            _ => {}
        }
    }
    Some(request)
}

/// Decodes a `RequestOp`. If several variants of its `oneof` are present, the last one counts. Repeated
/// occurrences of the same variant are merged into one message.
fn decode_op_by_fields(data: &[u8]) -> Option<RequestOp> {
    let mut last: Option<(u32, Cow<'_, [u8]>)> = None;
    for field in Fields(data) {
        let Field { number, value, .. } = field?;
        match (&mut last, value) {
            (_, None) => {}
            (Some((same, before)), Some(value)) if *same == number => {
                before.to_mut().extend_from_slice(value)
            }
            (_, Some(value)) if (REQUEST_RANGE..=REQUEST_TXN).contains(&number) => {
                last = Some((number, value.into()));
            }
            _ => {}
        }
    }
    let request = match last {
        None => None,
        Some((REQUEST_RANGE, range)) => Some(Op::RequestRange(decode_by_fields(&range)?)),
        Some((REQUEST_PUT, put)) => Some(Op::RequestPut(decode_by_fields(&put)?)),
        Some((REQUEST_DELETE_RANGE, delete)) => Some(Op::RequestDeleteRange(decode_by_fields(&delete)?)),
        Some((_, txn)) => Some(Op::RequestTxn(decode_txn_by_fields(&txn)?)),
    };
    Some(RequestOp { request })
}

// The wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
/// Length-delimited: bytes, strings and messages.
const SIZED: u64 = 2;
const GROUP: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

/// One field of a message.
struct Field<'a> {
    /// The field number, or 0 if the number is invalid.
    number: u32,
    /// The value, if it is length-delimited.
    value: Option<&'a [u8]>,
    /// All bytes of the field.
    whole: &'a [u8],
    /// Length of the field number and wire type.
    tag_len: usize,
}

impl Field<'_> {
    /// The same field with another length-delimited value.
    fn with_value(&self, value: &[u8]) -> Vec<u8> {
        let mut whole = self.whole[..self.tag_len].to_vec();
        encode_length_delimiter(value.len(), &mut whole).expect("a vector grows");
        whole.extend_from_slice(value);
        whole
    }
}

/// Iterates over the fields of a message, and yields `None` for bytes that are not a field.
struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Option<Field<'a>>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() { None } else { Some(self.split_first()) }
    }
}

impl<'a> Fields<'a> {
    #[inline]
    fn split_first(&mut self) -> Option<Field<'a>> {
        let mut at = 0;
        let tag = varint(self.0, &mut at)?;
        let tag_len = at;
        let is_sized = tag & 7 == SIZED;
        let len = if is_sized {
            usize::try_from(varint(self.0, &mut at)?).ok()?.checked_add(at)?
        } else {
            field_len(self.0)?
        };
        let whole = self.0.split_off(..len)?;
        Some(Field {
            number: u32::try_from(tag >> 3).unwrap_or(0),
            value: is_sized.then(|| &whole[at..]),
            whole,
            tag_len,
        })
    }
}

/// Returns the length in bytes of the first field in `data`. Groups are matched by nesting depth only, not by
/// field number.
fn field_len(data: &[u8]) -> Option<usize> {
    let (mut at, mut groups) = (0, 0usize);
    loop {
        let tag = varint(data, &mut at)?;
        let skip = match tag & 7 {
            VARINT => varint(data, &mut at).map(|_| 0)?,
            FIXED_64 => 8,
            SIZED => usize::try_from(varint(data, &mut at)?).ok()?,
            GROUP => {
                groups += 1;
                0
            }
            GROUP_END => {
                groups = groups.checked_sub(1)?;
                0
            }
            FIXED_32 => 4,
            _ => return None,
        };

        at = at.checked_add(skip).filter(|at| *at <= data.len())?;
        if groups == 0 {
            return Some(at);
        }
    }
}

/// Reads a varint of up to ten bytes, and drops the bits beyond 64.
fn varint(data: &[u8], at: &mut usize) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *data.get(*at)?;
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::*;
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    use proto::entry::{RoleGrantPermission, UserAdd};
    use proto::etcdserverpb::{Compare, PutRequest, TxnResponse};

    use super::*;

    /// Field 2^30 with the value 1. Its number is too large for prost.
    const UNKNOWN_FIELD: &[u8] = b"\x80\x80\x80\x80\x20\x01";

    /// A row with the name `a`, and a nested message that sets its first field and ends with `rest`.
    fn row(nested: u32, rest: &[u8]) -> Bytes {
        let content = [b"\x08\x01", rest].concat();
        message(vec![(1, sized(b"a".to_vec())), (nested as u8, sized(content))]).into()
    }

    #[test]
    fn stored_users_and_roles_may_have_the_unknown_fields_of_a_request() {
        let user = read_user(&row(USER_OPTIONS, UNKNOWN_FIELD)).unwrap();
        assert_eq!(user, User::decode(row(USER_OPTIONS, b"")).unwrap());
        assert!(user.options.unwrap().no_password);

        let role = read_role(&row(ROLE_PERMISSION, UNKNOWN_FIELD)).unwrap();
        assert_eq!(role, Role::decode(row(ROLE_PERMISSION, b"")).unwrap());
        assert_eq!(role.key_permission.len(), 1);
    }

    #[test]
    fn damaged_users_and_roles_are_refused() {
        let cut_off = b"\x12\x05ab";
        assert!(read_user(&row(USER_OPTIONS, cut_off)).is_err());
        assert!(read_role(&row(ROLE_PERMISSION, cut_off)).is_err());
        assert!(read_role(&Bytes::from_static(b"\xff")).is_err());
    }

    /// A wire type, and a value of it.
    type Value = (u64, Vec<u8>);

    fn sized(content: Vec<u8>) -> Value {
        (SIZED, [vec![content.len() as u8], content].concat())
    }

    fn message(fields: Vec<(u8, Value)>) -> Vec<u8> {
        let field =
            |(number, (wire_type, value)): (u8, Value)| [vec![number << 3 | wire_type as u8], value].concat();
        fields.into_iter().flat_map(field).collect()
    }

    /// Messages with fields of any type, known and unknown ones, in any order, some of them repeated.
    fn messages() -> impl Strategy<Value = Vec<u8>> {
        let value = prop_oneof![
            3 => (0..128u8).prop_map(|number| (VARINT, vec![number])),
            3 => prop::collection::vec(any::<u8>(), 0..4).prop_map(sized),
            1 => Just((FIXED_32, vec![7; 4])),
        ];
        let value = value.prop_recursive(4, 16, 3, |value| {
            let fields = prop::collection::vec((1..9u8, value), 0..4);
            fields.prop_map(|fields| sized(message(fields).into_iter().take(100).collect()))
        });
        prop::collection::vec((1..9u8, value), 0..4).prop_map(message)
    }

    /// Whether prost accepts the message. If it does, decoding field by field must give the same result.
    fn is_accepted<M: Message + Default + PartialEq + Debug>(
        data: &Bytes,
        decode_by_fields: fn(&[u8]) -> Option<M>,
    ) -> bool {
        let decoded = M::decode(data.clone()).ok();
        if decoded.is_some() {
            assert_eq!(decode_by_fields(data), decoded, "{data:?}");
        }
        decoded.is_some()
    }

    /// Whether the message has a nested transaction. In any case, `proto::decode` must agree with prost.
    fn is_nested<M: Message + Default + PartialEq + Debug + 'static>(data: &Bytes) -> bool {
        let decoded = M::decode(data.clone()).ok();
        assert_eq!(proto::decode(data.clone()).ok(), decoded, "{data:?}");
        decoded.is_some_and(|txn| format!("{txn:?}").contains("Txn(Txn"))
    }

    #[test]
    fn decoder_for_deep_transactions_agrees_with_prost() {
        let (mut runner, messages) = (TestRunner::deterministic(), messages());
        let mut generate = || messages.new_tree(&mut runner).unwrap().current();
        let short = |content: Vec<u8>| sized(content.into_iter().take(40).collect());
        let (mut requests, mut responses) = (0, 0);
        for _ in 0..10_000 {
            // An operation in which a nested transaction occurs twice, around arbitrary other fields.
            let [first, second] = [(); 2].map(|()| message(vec![(4, short(generate()))]));
            let op = [first, generate().into_iter().take(40).collect(), second].concat();
            let data = Bytes::from([generate(), message(vec![(3, sized(op))])].concat());
            requests += usize::from(is_nested::<TxnRequest>(&data));
            responses += usize::from(is_nested::<TxnResponse>(&data));
        }
        assert!(requests > 100 && responses > 100, "{requests} and {responses}");
    }

    #[test]
    fn decoding_by_fields_agrees_with_prost() {
        let (mut runner, messages) = (TestRunner::deterministic(), messages());
        let mut accepted = [0; 5];
        for _ in 0..50_000 {
            let data = Bytes::from(messages.new_tree(&mut runner).unwrap().current());
            let verdicts = [
                is_accepted::<PutRequest>(&data, decode_by_fields),
                is_accepted::<Compare>(&data, decode_by_fields),
                is_accepted::<UserAdd>(&data, decode_by_fields),
                is_accepted::<RoleGrantPermission>(&data, decode_by_fields),
                is_accepted::<TxnRequest>(&data, decode_txn_by_fields),
            ];
            for (count, verdict) in accepted.iter_mut().zip(verdicts) {
                *count += usize::from(verdict);
            }
        }
        assert!(accepted.iter().all(|count| *count > 5000), "{accepted:?}");
    }
}
