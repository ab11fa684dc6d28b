//! Decodes messages, including transactions that are nested too deeply for prost.
//!
//! prost stops at 100 levels of messages, which are 50 levels of transactions. Its only alternative is no
//! limit at all, with which a request could overflow the stack. So this module descends into nested
//! transactions itself, and leaves all other fields to prost.

use std::any::Any;
use std::fmt;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key};

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{RequestOp, ResponseOp, TxnRequest, TxnResponse};

/// The maximum depth of a transaction, where one without nested transactions has depth 1. etcd counts each
/// nested transaction as an operation, so this is the most that its default of 128 operations permits.
pub const TXN_DEPTH_MAX: usize = 129;

/// The field number of a nested transaction, in both a `RequestOp` and a `ResponseOp`.
const NESTED_TXN: u32 = 4;

/// Why a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// A transaction is deeper than [`TXN_DEPTH_MAX`].
    TooDeep,
    /// The bytes are not a message of this type.
    Malformed(prost::DecodeError),
}

impl From<prost::DecodeError> for DecodeError {
    fn from(error: prost::DecodeError) -> Self {
        DecodeError::Malformed(error)
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecodeError::TooDeep => write!(formatter, "more than {TXN_DEPTH_MAX} nested transactions"),
            DecodeError::Malformed(error) => error.fmt(formatter),
        }
    }
}

impl std::error::Error for DecodeError {}

/// Decodes a request or response of any type. The result is that of [`Message::decode`], except that
/// transactions may have up to [`TXN_DEPTH_MAX`] levels.
///
/// # Errors
/// The message is malformed or too deep.
pub fn decode<M: Message + Default + 'static>(data: Bytes) -> Result<M, DecodeError> {
    let mut message = M::default();
    let any: &mut dyn Any = &mut message;
    if let Some(request) = any.downcast_mut::<TxnRequest>() {
        merge_txn(request, data, 1)?;
    } else if let Some(response) = any.downcast_mut::<TxnResponse>() {
        merge_txn(response, data, 1)?;
    } else {
        message.merge(data)?;
    }
    Ok(message)
}

/// The request or the response of a transaction.
trait Txn: Message + Default {
    type Op: Message + Default;

    /// Returns the list of operations with this field number, if there is one.
    fn ops(&mut self, number: u32) -> Option<&mut Vec<Self::Op>>;

    /// Removes and returns the transaction in `op`, if it holds one.
    fn take_from(op: &mut Self::Op) -> Option<Self>;

    fn into_op(self) -> Self::Op;
}

impl Txn for TxnRequest {
    type Op = RequestOp;

    fn ops(&mut self, number: u32) -> Option<&mut Vec<RequestOp>> {
        match number {
            2 => Some(&mut self.success),
            3 => Some(&mut self.failure),
            _ => None,
        }
    }

    fn take_from(op: &mut RequestOp) -> Option<Self> {
        match op.request.take()? {
            Request::RequestTxn(txn) => Some(txn),
            _ => None,
        }
    }

    fn into_op(self) -> RequestOp {
        RequestOp { request: Some(Request::RequestTxn(self)) }
    }
}

impl Txn for TxnResponse {
    type Op = ResponseOp;

    fn ops(&mut self, number: u32) -> Option<&mut Vec<ResponseOp>> {
        (number == 3).then_some(&mut self.responses)
    }

    fn take_from(op: &mut ResponseOp) -> Option<Self> {
        match op.response.take()? {
            Response::ResponseTxn(txn) => Some(txn),
            _ => None,
        }
    }

    fn into_op(self) -> ResponseOp {
        ResponseOp { response: Some(Response::ResponseTxn(self)) }
    }
}

fn merge_txn<T: Txn>(txn: &mut T, mut data: Bytes, depth: usize) -> Result<(), DecodeError> {
    if depth > TXN_DEPTH_MAX {
        return Err(DecodeError::TooDeep);
    }
    while !data.is_empty() {
        let (number, wire_type) = decode_key(&mut data)?;
        match txn.ops(number) {
            Some(ops) => ops.push(decode_op::<T>(take_message(wire_type, &mut data)?, depth)?),
            None => txn.merge_field(number, wire_type, &mut data, DecodeContext::default())?,
        }
    }
    Ok(())
}

/// Decodes an operation of a transaction at level `depth`.
fn decode_op<T: Txn>(mut data: Bytes, depth: usize) -> Result<T::Op, DecodeError> {
    let mut op = T::Op::default();
    while !data.is_empty() {
        let (number, wire_type) = decode_key(&mut data)?;
        if number == NESTED_TXN {
            // In protobuf, a repeated occurrence of a message is merged into the previous one.
            let mut nested = T::take_from(&mut op).unwrap_or_default();
            merge_txn(&mut nested, take_message(wire_type, &mut data)?, depth + 1)?;
            op = nested.into_op();
        } else {
            op.merge_field(number, wire_type, &mut data, DecodeContext::default())?;
        }
    }
    Ok(op)
}

/// Removes an embedded message from the front of `data`, and returns it still encoded.
fn take_message(wire_type: WireType, data: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut message = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut message, data, DecodeContext::default())?;
    Ok(message)
}
