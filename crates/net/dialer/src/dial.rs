//! Opens connections, and tries several addresses if necessary.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use rustix::net::sockopt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use crate::addresses;

/// The delay before the next address is tried in parallel with the previous one, as in Go.
const HEAD_START: Duration = Duration::from_millis(300);

/// Both the idle time and the probe interval of TCP keepalive, as in Go. A connection that only waits, such
/// as that of a watch, would otherwise never learn that the other machine has lost power.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// The number of unanswered probes that end a connection, as in Go.
const KEEPALIVE_PROBES: u32 = 9;

/// Connects to a host. If the host doesn't respond, only the operating system's timeout ends the attempt.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_from(None, host, port).await
}

/// Connects to a host. `from` is the local address to use, if any.
pub async fn connect_from(from: Option<IpAddr>, host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(from, &addresses(host, port).await?).await
}

/// Connects to whichever of `addresses` responds first, with staggered attempts. `from` is the local address
/// to use, if any.
pub fn connect_any(from: Option<IpAddr>, addresses: &[SocketAddr]) -> BoxFuture<'_, io::Result<TcpStream>> {
    Box::pin(async move {
        let usable = addresses
            .iter()
            .copied()
            .filter(|to| from.is_none_or(|from| from.is_ipv4() == to.is_ipv4()))
            .collect();
        let attempts = alternate(usable).into_iter().map(|to| connect_one(from, to));
        race(attempts, HEAD_START).await.unwrap_or_else(|| Err(io::ErrorKind::AddrNotAvailable.into()))
    })
}

async fn connect_one(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = match to {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(from) = from {
        socket.bind((from, 0).into())?;
    }
    let stream = socket.connect(to).await?;

    // The connection is usable without the options, which some sandboxes lack.
    let _ = set_options(&stream);
    Ok(stream)
}

/// Sets the options that Go gives every TCP connection.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

/// Reorders addresses to alternate between IPv4 and IPv6, beginning with the family of the first one. The
/// order within each family is kept.
fn alternate(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (first, second): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == first_is_v4);
    let mut second = second.into_iter();
    let mut mixed = Vec::new();
    for address in first {
        mixed.push(address);
        mixed.extend(second.next());
    }
    mixed.extend(second);
    mixed
}

/// Runs `attempts` with staggered starts. The next attempt starts when a running one fails or `head_start`
/// has passed; earlier attempts keep running. Returns the first success, else the first error, or `None` if
/// there are no attempts.
pub(crate) async fn race<T, E, A>(
    attempts: impl IntoIterator<Item = A>,
    head_start: Duration,
) -> Option<Result<T, E>>
where
    A: Future<Output = Result<T, E>>,
{
    let mut attempts = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failed = None;
    loop {
        running.extend(attempts.next());
        let outcome = tokio::select! {
            outcome = running.next() => outcome,
            () = sleep(head_start) => continue,
        };
        match outcome {
            Some(Ok(done)) => return Some(Ok(done)),
            Some(Err(error)) => failed = failed.or(Some(error)),
            None => return failed.map(Err),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::net::Ipv4Addr;

    use futures_util::future::Either;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn race_starts_the_next_attempt_after_a_failure() {
        let long = Duration::from_hours(1);
        let race =
            async |attempts: &[Result<i32, i32>]| race(attempts.iter().copied().map(ready), long).await;
        assert_eq!(race(&[Err(1), Ok(2), Ok(3)]).await, Some(Ok(2)));
        assert_eq!(race(&[Err(1), Err(2)]).await, Some(Err(1)), "the first failure is told");
        assert_eq!(race(&[]).await, None);
    }

    #[tokio::test]
    async fn race_starts_the_next_attempt_after_the_head_start() {
        let attempts = [Either::Left(pending()), Either::Right(ready(Ok::<_, ()>(2)))];
        assert_eq!(race(attempts, Duration::ZERO).await, Some(Ok(2)));
    }

    #[tokio::test]
    async fn connection_uses_the_first_address_that_can_be_reached() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let live = listener.local_addr().unwrap();
        let dead = SocketAddr::new([127, 0, 0, 2].into(), live.port());
        let other: SocketAddr = "[::1]:1".parse().unwrap();
        let from = Some([127, 0, 0, 3].into());
        for (from, addresses) in [(None, vec![dead, live]), (from, vec![other, dead, live])] {
            let near = connect_any(from, &addresses).await.unwrap();
            assert_eq!(near.peer_addr().unwrap(), live);
            let (_, far) = listener.accept().await.unwrap();
            assert!(from.is_none_or(|from| from == far.ip()), "{far}");
        }
        let refused = connect_any(None, &[dead]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        for (from, addresses) in [(from, &[other][..]), (None, &[])] {
            let nowhere = connect_any(from, addresses).await.unwrap_err();
            assert_eq!(nowhere.kind(), io::ErrorKind::AddrNotAvailable);
        }
    }

    #[tokio::test]
    async fn connection_to_a_name_looks_it_up() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        connect("localhost", port).await.unwrap();
        let unknown = connect("nobody.invalid.", port).await.unwrap_err();
        assert_eq!(unknown.kind(), io::ErrorKind::NotFound);
        assert_eq!(unknown.to_string(), "lookup nobody.invalid.: no such host");
    }

    #[test]
    fn connection_attempts_alternate_between_families() {
        let addresses =
            |texts: &[&str]| -> Vec<SocketAddr> { texts.iter().map(|text| text.parse().unwrap()).collect() };
        for (found, tried) in [
            (&["[::1]:1", "[::2]:1", "1.1.1.1:1"][..], &["[::1]:1", "1.1.1.1:1", "[::2]:1"][..]),
            (&["1.1.1.1:1", "[::1]:1", "[::2]:1"], &["1.1.1.1:1", "[::1]:1", "[::2]:1"]),
            (&["1.1.1.1:1", "2.2.2.2:1"], &["1.1.1.1:1", "2.2.2.2:1"]),
            (&[], &[]),
        ] {
            assert_eq!(alternate(addresses(found)), addresses(tried));
        }
    }

    #[tokio::test]
    async fn connection_has_tcp_keepalive_and_no_delay() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let stream = connect_any(None, &[listener.local_addr().unwrap()]).await.unwrap();

        assert!(stream.nodelay().unwrap());
        assert_eq!(sockopt::socket_keepalive(&stream), Ok(true));
        assert_eq!(sockopt::tcp_keepidle(&stream), Ok(KEEPALIVE));
        assert_eq!(sockopt::tcp_keepintvl(&stream), Ok(KEEPALIVE));
    }
}
