//! Connections with crate `h2` as the client, and with clients that send arbitrary frames.

mod beside_h2;
mod exchange;
mod frames;
