//! Listening sockets, and their TLS settings.

use std::io;
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};

/// Connections that may wait in the kernel until they are accepted. The kernel has another limit of its own.
pub const BACKLOG: i32 = 4096;

/// Time without data on a TCP connection after which the kernel probes whether the other side still exists.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// Data that waits in the kernel until a slow link or a slow client takes it. With the system's own limit of several
/// megabytes, the server would see no progress for minutes, and short responses would wait as long.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 512 << 10;

/// A connected socket of any kind, with or without TLS. Behind a pointer, so that the code that serves connections is
/// compiled once.
pub type AnySocket = Box<dyn Connected>;

pub trait Connected: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connected for S {}

/// Clones share the socket, which is closed with the last one.
#[derive(Clone)]
pub struct Listener {
    pub socket: Arc<BoundSocket>,
    pub security: Security,
}

/// Whether a listener accepts connections with TLS, without, or both.
#[derive(Clone, Default)]
pub struct Security {
    pub plain: bool,
    /// If connections without TLS are accepted too, the first byte of a connection decides.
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

/// A Unix socket. Its file is removed when this is dropped.
pub struct UnixSocket {
    pub(crate) listener: UnixListener,
    path: PathBuf,
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // If the file stays, the next server removes it.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl BoundSocket {
    pub fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<BoundSocket> {
        if !address.ip().is_unspecified() {
            return listen(address, reuse_port);
        }
        // All addresses of the machine, IPv4 and IPv6. If this fails, the machine may have no IPv6.
        let all = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port());
        match listen(all, reuse_port) {
            Err(error) if address.is_ipv4() && error.kind() != io::ErrorKind::AddrInUse => {
                listen(address, reuse_port)
            }
            bound => bound,
        }
    }

    /// Unlike [`bind_tcp`](Self::bind_tcp), this takes `0.0.0.0` for IPv4 alone.
    pub fn bind_tcp_as_given(address: SocketAddr) -> io::Result<BoundSocket> {
        listen(address, false)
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
            // For files that are no stale sockets, and if the metadata can't be read, `bind` returns the error.
            _ => {}
        }
        let listener = UnixListener::bind(&path)?;
        listener.set_nonblocking(true)?;
        Ok(BoundSocket::Unix(UnixSocket { listener, path }))
    }

    /// Has TCP connections refused until they are accepted again. The port stays bound. Only Linux can do that; elsewhere,
    /// clients wait.
    pub fn refuse(&self) {
        if let BoundSocket::Tcp(socket) = self {
            let _ = SockRef::from(socket).shutdown(Shutdown::Read);
        }
    }

    /// The IP address with the port, or the path.
    pub fn address(&self) -> io::Result<String> {
        match self {
            BoundSocket::Tcp(listener) => Ok(listener.local_addr()?.to_string()),
            BoundSocket::Unix(socket) => Ok(socket.path.display().to_string()),
        }
    }
}

fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<BoundSocket> {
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
    // Some sandboxes lack this option.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE))?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(BoundSocket::Tcp(socket.into()))
}
