//! Listening sockets, and their TLS settings.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};

/// The maximum number of connections that wait in the kernel to be accepted. The kernel may apply a lower
/// limit.
pub(crate) const BACKLOG: i32 = 4096;

/// Time without data on a TCP connection after which the kernel probes whether the other side still exists.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// The limit for unsent data in the kernel's socket buffer (`TCP_NOTSENT_LOWAT`). By default the buffer holds
/// several megabytes, which a slow link or client needs minutes to drain. Meanwhile the server would see no
/// progress, and short responses would wait.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 512 << 10;

/// A connected socket of any kind, with or without TLS. It is boxed, so that the code that serves connections
/// is compiled only once.
pub type AnySocket = Box<dyn Connected>;

pub trait Connected: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connected for S {}

/// A listening socket with its TLS settings. Clones share the socket, which is closed when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Listener {
    pub socket: Arc<BoundSocket>,
    pub security: Security,
}

/// Whether a listener accepts connections with TLS, without, or both.
#[derive(Clone, Default)]
pub struct Security {
    pub plain: bool,
    /// `None` disables TLS. If `plain` is set too, a connection's first byte decides between TLS and
    /// plaintext.
    pub tls: Option<TlsAcceptor>,
}

#[derive(Clone)]
pub struct TlsAcceptor {
    pub server: tls::Server,
    /// Whether the client's address must match its certificate.
    pub checks_address: bool,
}

impl Security {
    /// Combines the settings of two URLs with the same address.
    pub fn and(self, other: Security) -> Self {
        Security { plain: self.plain || other.plain, tls: self.tls.or(other.tls) }
    }
}

pub enum BoundSocket {
    Tcp(std::net::TcpListener),
    Unix(UnixSocket),
}

/// A listening Unix socket, whose file is removed on drop.
pub struct UnixSocket {
    pub(crate) listener: UnixListener,
    path: PathBuf,
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // If removal fails, the next server that binds this path removes the file.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl BoundSocket {
    pub fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<BoundSocket> {
        listen_tcp(address, reuse_port).map(BoundSocket::Tcp)
    }

    pub fn bind_unix(path: &str) -> io::Result<BoundSocket> {
        let path = PathBuf::from(path);
        match std::fs::metadata(&path) {
            // A socket that refuses connections was left behind by a server that was killed.
            Ok(found) if found.file_type().is_socket() => match UnixStream::connect(&path) {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    std::fs::remove_file(&path)?
                }
                Err(error) => return Err(error),
                Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            },
            // If the file is not a socket, or its metadata can't be read, leave it to `bind` to report any
            // error.
            _ => {}
        }
        let listener = UnixListener::bind(&path)?;
        listener.set_nonblocking(true)?;
        Ok(BoundSocket::Unix(UnixSocket { listener, path }))
    }

    /// Makes the kernel refuse TCP connections until an accept loop calls `listen` again. The port stays
    /// bound. This works only on Linux; elsewhere, clients wait instead.
    pub fn refuse(&self) {
        if let BoundSocket::Tcp(socket) = self {
            let _ = SockRef::from(socket).shutdown(Shutdown::Read);
        }
    }

    /// Whether a connection waits in the kernel to be accepted, even one that its caller has closed again.
    /// Also returns `true` if the kernel does not tell.
    pub fn has_waiting_connection(&self) -> bool {
        let socket = match self {
            BoundSocket::Tcp(listener) => listener.as_fd(),
            BoundSocket::Unix(socket) => socket.listener.as_fd(),
        };
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut [PollFd::new(&socket, PollFlags::IN)], Some(&no_wait)) != Ok(0)
    }

    /// The bound address as text: `IP:port`, or the path of a Unix socket.
    pub fn address(&self) -> io::Result<String> {
        match self {
            BoundSocket::Tcp(listener) => Ok(listener.local_addr()?.to_string()),
            BoundSocket::Unix(socket) => Ok(socket.path.display().to_string()),
        }
    }
}

/// Returns a non-blocking listener whose connections have TCP keepalive and no delay. As in Go, `0.0.0.0` and
/// `[::]` both mean all addresses of both families.
pub fn listen_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<std::net::TcpListener> {
    if !address.ip().is_unspecified() {
        return listen(address, reuse_port);
    }
    listen_everywhere(address.port(), |address| listen(address, reuse_port))
}

/// Listens on all addresses of both IPv4 and IPv6. If that fails, the machine may lack IPv6, so this falls
/// back to IPv4.
fn listen_everywhere<T>(port: u16, listen: impl Fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match listen((Ipv6Addr::UNSPECIFIED, port).into()) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            listen((Ipv4Addr::UNSPECIFIED, port).into())
        }
        bound => bound,
    }
}

fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    // Allows a restarted server to bind its port while old connections are still in TIME_WAIT. Go always sets
    // this.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(reuse_port)?;
    // Accepted sockets inherit these options.
    socket.set_tcp_nodelay(true)?;
    // The error is ignored because some sandboxes lack this option.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE))?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn connection_that_was_not_accepted_is_noticed_after_its_caller_has_left() {
        let socket = BoundSocket::bind_tcp((Ipv4Addr::LOCALHOST, 0).into(), false).unwrap();
        assert!(!socket.has_waiting_connection());

        let BoundSocket::Tcp(listener) = &socket else { unreachable!() };
        drop(std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        // The kernel may queue the connection only after `connect` has returned.
        poll(&mut [PollFd::new(listener, PollFlags::IN)], None).unwrap();
        assert!(socket.has_waiting_connection());

        listener.accept().unwrap();
        assert!(!socket.has_waiting_connection());
    }

    #[test]
    fn wildcard_address_falls_back_to_ipv4_unless_the_port_is_taken() {
        let bound = |ipv6_error: Option<Errno>| {
            let listen = |address: SocketAddr| match ipv6_error {
                Some(error) if address.is_ipv6() => Err(error.into()),
                _ => Ok(address.to_string()),
            };
            listen_everywhere(2379, listen)
        };

        assert_eq!(bound(None).unwrap(), "[::]:2379");
        assert_eq!(bound(Some(Errno::AFNOSUPPORT)).unwrap(), "0.0.0.0:2379");
        assert_eq!(bound(Some(Errno::ADDRINUSE)).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
