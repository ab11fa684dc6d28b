//! Targets for the messages of other members, and for certificates.

use bytes::Bytes;
use mvcc::Head;
use parking_lot::Mutex;
use peer::codec::{Codec, Decoder};
use proto::raftpb::Entry;
use state_machine::Machine;
use types::MemberId;

pub fn peer_stream(input: &[u8]) {
    for codec in [Codec::Message, Codec::MsgApp] {
        let mut decoder = Decoder::new(codec, MemberId(1), MemberId(2));
        decoder.push(input);
        while let Ok(Some(_)) = decoder.next_message() {}
    }
}

/// Applies entries to an empty member. Each is a byte for its type, a byte for its length, and its data.
pub fn log_entries(mut input: &[u8]) {
    let (_, store, mvcc) = crate::files::new_store();
    let mut head = Head::new(mvcc.clone());
    let mut machine = Machine::new(state_machine::Config { learners_max: 1 });
    let lessor = Mutex::new(lease::Lessor::new(lease::Config { min_ttl_secs: 1, revoke_retry_ms: 1000 }));
    for index in 1.. {
        let [kind, length, rest @ ..] = input else { return };
        let data;
        (data, input) = rest.split_at(rest.len().min(usize::from(*length)));
        let entry =
            Entry { index, term: 1, r#type: i32::from(kind % 3), data: Some(Bytes::copy_from_slice(data)) };
        if machine.apply(&mut head, &lessor, &entry, 0).is_err() {
            return;
        }
        crate::files::publish(&mut head, &store, index);
    }
}

pub fn pem(input: &[u8]) {
    let parts = tls::pem::read(input);
    parts.private_keys();
    parts.explain(tls::pem::PartKind::PrivateKey, "key".as_ref());
    let _ = types::text::decode(input);
    for certificate in parts.certificates() {
        let _ = tls::Certificate::read(&certificate).map(|certificate| certificate.name());
    }
}
