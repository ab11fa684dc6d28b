//! Reads the settings of the resolver from the files of the system.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use resolv_conf::Config;

use super::Dns;
use super::servers::HEAD_START;
use crate::parse_address;

const PORT: u16 = 53;

/// The maximum number of name servers taken from `resolv.conf`. Further ones are ignored, as in other
/// resolvers.
const SERVERS_MAX: usize = 3;

/// The upper limits of the options `attempts` and `timeout`, as in the C library.
const ATTEMPTS_MAX: u32 = 5;
const TIMEOUT_SECS_MAX: u32 = 30;

static HOSTS: SystemFile = SystemFile::new("/etc/hosts");
static RESOLV: SystemFile = SystemFile::new("/etc/resolv.conf");
static NSSWITCH: SystemFile = SystemFile::new("/etc/nsswitch.conf");

impl Dns {
    /// Reads the current settings from `/etc/hosts`, `/etc/resolv.conf` and `/etc/nsswitch.conf`.
    pub fn system() -> Self {
        let mut dns = Dns::new(HOSTS.read(), &RESOLV.read());
        dns.is_before_hosts = is_dns_first(&NSSWITCH.read());
        if dns.search.is_empty() {
            // The default search domain is the domain of the machine's host name, as in other resolvers.
            dns.search.extend(Config::new().get_system_domain());
        }
        dns
    }

    /// Builds the settings from the contents of `/etc/hosts` and `/etc/resolv.conf`. A missing file is the
    /// same as an empty one. If no name server is listed, localhost is used.
    pub fn new(hosts: String, resolv: &str) -> Self {
        // Lines with errors are ignored.
        let (config, _) = Config::parse_with_errors(resolv.as_bytes());
        let search = config.get_last_search_or_domain().map(|domain| domain.trim_matches('.').to_owned());
        // Parse name servers and the TCP option by hand. Unlike Go, the library accepts neither interface
        // names like `br-lan` nor the BSD spellings of `use-vc`.
        let servers = values(resolv, "nameserver").filter_map(|mut words| parse_address(words.next()?, PORT));
        let mut servers: Vec<_> = servers.take(SERVERS_MAX).collect();
        if servers.is_empty() {
            servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), PORT));
            servers.push(SocketAddr::new(Ipv6Addr::LOCALHOST.into(), PORT));
        }
        let mut options = values(resolv, "options").flatten();
        Dns {
            hosts,
            is_before_hosts: false,
            servers,
            attempts: config.attempts.clamp(1, ATTEMPTS_MAX) as usize,
            timeout: Duration::from_secs(config.timeout.clamp(1, TIMEOUT_SECS_MAX).into()),
            head_start: HEAD_START,
            uses_tcp: options.any(|option| matches!(option, "use-vc" | "usevc" | "tcp")),
            is_sequential: config.single_request || config.single_request_reopen,
            search: search.filter(|domain| !domain.is_empty()).collect(),
            ndots: config.ndots as usize,
        }
    }

    /// Settings with a single name server, an empty hosts file and no search list.
    pub fn at(server: SocketAddr) -> Self {
        Dns { servers: vec![server], ..Dns::new(String::new(), "") }
    }
}

/// For each line of `resolv.conf` that begins with `keyword`, returns the remaining words.
fn values<'a>(resolv: &'a str, keyword: &'a str) -> impl Iterator<Item = impl Iterator<Item = &'a str>> {
    resolv.lines().filter_map(move |line| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        (words.next()? == keyword).then_some(words)
    })
}

/// Whether `nsswitch.conf` lists `dns` before `files` (the hosts file). As in Go, if `dns` is not listed, any
/// other source, such as `resolve`, counts as `dns`.
fn is_dns_first(nsswitch: &str) -> bool {
    let sources = nsswitch
        .lines()
        .filter_map(|line| line.split('#').next()?.split_once(':'))
        .filter(|(database, _)| database.trim() == "hosts");
    let sources = sources.flat_map(|(_, sources)| {
        sources.split(|letter: char| letter.is_whitespace() || matches!(letter, '[' | ']'))
    });
    let sources: Vec<_> = sources.filter(|source| !source.is_empty()).collect();
    let position = |name| sources.iter().position(|source| *source == name);
    !sources.is_empty() && position("files").is_none_or(|files| position("dns").unwrap_or(0) < files)
}

struct SystemFile {
    path: &'static str,
    /// Whether the last read failed. This keeps the warning from being logged for every lookup.
    is_unreadable: AtomicBool,
}

impl SystemFile {
    const fn new(path: &'static str) -> Self {
        SystemFile { path, is_unreadable: AtomicBool::new(false) }
    }

    /// Reads the file. An unreadable file counts as empty, and the error is logged once unless the file is
    /// simply absent.
    fn read(&self) -> String {
        let content = fs::read(self.path);
        let is_link = || fs::symlink_metadata(self.path).is_ok();
        let error = content.as_ref().err().filter(|error| error.kind() != ErrorKind::NotFound || is_link());
        let was_unreadable = self.is_unreadable.swap(error.is_some(), Relaxed);
        if let Some(error) = error.filter(|_| !was_unreadable) {
            tracing::warn!(path = self.path, %error, "cannot read a file for name lookups");
        }
        String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nsswitch_decides_between_dns_and_hosts_file() {
        for (nsswitch, expected) in [
            ("", false),
            ("hosts:", false),
            ("passwd: dns files\n#hosts: dns\nhosts: files dns", false),
            ("hosts:\tdns files # comment\r\n", true),
            ("hosts: dns[!UNAVAIL=return]files", true),
            ("hosts: dns", true),
            ("hosts: mymachines resolve [!UNAVAIL=return] files myhostname dns", false),
            ("hosts: resolve files", true),
            ("hosts: files resolve", false),
        ] {
            assert_eq!(is_dns_first(nsswitch), expected, "{nsswitch}");
        }
    }

    #[test]
    fn unreadable_resolver_file_is_told_from_an_absent_one() {
        for (path, is_unreadable) in [("/", true), ("/no-such-file", false)] {
            let file = SystemFile::new(path);
            assert_eq!((file.read().len(), file.is_unreadable.into_inner()), (0, is_unreadable));
        }
    }
}
