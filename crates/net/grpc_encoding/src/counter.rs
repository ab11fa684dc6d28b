//! Counts the messages in a body.

/// Counts the gRPC messages in a body as it streams by. Each message is a flag byte, a four-byte big-endian
/// length, and that many bytes. HTTP/2 frames may split a message anywhere.
#[derive(Default)]
pub struct MessageCounter {
    /// The number of bytes of the current message's prefix that have arrived.
    prefix: u8,
    length: u32,
    /// Number of bytes of the message that are still to come.
    left: usize,
}

impl MessageCounter {
    const PREFIX: u8 = 5;

    /// Consumes the next chunk of the body. Returns the number of messages that end in `data`, and the number
    /// of payload bytes in `data`.
    #[inline]
    pub fn feed(&mut self, mut data: &[u8]) -> (u64, u64) {
        let (mut messages, mut bytes) = (0, 0);
        while let Some((first, rest)) = data.split_first() {
            if self.prefix < Self::PREFIX {
                // The flag byte is shifted in too, but the four length bytes push it out of the `u32`.
                self.length = self.length << 8 | u32::from(*first);
                self.prefix += 1;
                data = rest;
                if self.prefix < Self::PREFIX {
                    continue;
                }
                self.left = self.length as usize;
            }
            let taken = self.left.min(data.len());
            data = &data[taken..];
            self.left -= taken;
            bytes += taken as u64;
            if self.left == 0 {
                messages += 1;
                *self = MessageCounter::default();
            }
        }
        (messages, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(length: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend((length as u32).to_be_bytes());
        bytes.resize(5 + length, b'x');
        bytes
    }

    #[test]
    fn message_counter_handles_any_chunk_size() {
        let body: Vec<u8> = [message(3), message(0), message(300), message(0)].concat();
        for step in 1..body.len() {
            let mut frames = MessageCounter::default();
            let total = body.chunks(step).fold((0, 0), |(messages, bytes), piece| {
                let (more_messages, more_bytes) = frames.feed(piece);
                (messages + more_messages, bytes + more_bytes)
            });
            assert_eq!(total, (4, 303), "in pieces of {step}");
        }
    }
}
