//! Feeds arbitrary bytes to an HTTP/2 connection, and responds to its requests in all the ways that a server
//! can.

use std::time::Duration;

use http2::{Connection, ConnectionError, Event, FrameLimits, PREFACE, Settings, StreamId, Trailers};

/// Small, so that short inputs reach the limits.
const SETTINGS: Settings = Settings {
    streams_max: 8,
    stream_window: 100,
    connection_window: 65_535,
    header_bytes_max: 400,
    frame_limits: FrameLimits { burst: 40, per_sec: 10, ping_interval_min: None },
};
const EMPTY_SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";

pub fn frames(frames: &[u8]) {
    let mut connection = Connection::new(SETTINGS);
    if let Err(error) = serve(&mut connection, &[PREFACE, EMPTY_SETTINGS, frames].concat()) {
        connection.fail(error);
    }
    write_all(&mut connection);
    assert!(connection.unsent_bytes() == 0 || !connection.is_finished());
}

fn serve(connection: &mut Connection, mut input: &[u8]) -> Result<(), ConnectionError> {
    while let Some(event) = connection.receive(&mut input, Duration::ZERO)? {
        match event {
            Event::Request { stream, .. } => respond(connection, stream),
            Event::Data { stream, data, .. } => connection.release(stream, data.len()),
            Event::Reset { .. } => write_all(connection),
        }
    }
    Ok(())
}

/// The bits of the stream's ID select what the server does.
fn respond(connection: &mut Connection, stream: StreamId) {
    let bit = |number: u32| stream >> number & 1 == 1;
    connection.set_tag(stream, stream as usize);
    connection.send_head(stream, bit(1) && bit(2), |block| {
        block.status(200);
        block.fixed("content-type", "application/grpc");
    });
    match (bit(1), bit(2)) {
        (false, false) => connection.send_message(stream, 5, |out| out.extend([0; 5])),
        (true, false) => connection.send_data(stream, vec![0; 70_000].into()),
        _ => connection.send_parts(stream, Box::new((0..3).map(|_| vec![0; 9000].into())), 27_000),
    }
    if bit(3) {
        connection.finish(stream, Some(Trailers::Fixed(&[("grpc-status", "0")])));
    }
    if bit(4) {
        connection.discard_rest(stream);
    }
    if bit(5) {
        write_all(connection);
    }
    if bit(6) {
        connection.shut_down();
    }
}

fn write_all(connection: &mut Connection) {
    while connection.refill_output() || !connection.output().is_empty() {
        let length = connection.output().len();
        connection.output().advance(length);
    }
}
