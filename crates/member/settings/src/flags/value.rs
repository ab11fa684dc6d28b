//! Types of flag values, parsed as Go parses them.

use std::path::PathBuf;
use std::time::Duration;

use prefix_usage::quota::Rules;
use types::go::{self, NumberError};

use crate::{ClusterState, Gates, NameSet, Url, UserPrefixes};

/// The type of a flag's value, which decides how the value is written in a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// On the command line, the flag without a value means `true`.
    Bool,
    Number,
    /// In a configuration file, an integer is a number of nanoseconds.
    Duration,
    Text,
    /// Text. In a configuration file, an empty string means the default.
    TextOrDefault,
    /// Comma-separated text, or a list in a configuration file.
    List,
}

/// A type that a flag's value can have.
pub(crate) trait Value: Sized + PartialEq {
    const KIND: ValueKind;

    /// Parses the value as the user wrote it. The returned error completes the message
    /// `invalid value "x" for flag -y: …`.
    fn parse(text: &str) -> Result<Self, String>;

    /// Merges in the `later` value of a repeated flag. By default, `later` replaces the earlier value.
    fn merge(&mut self, later: Self) {
        *self = later;
    }

    /// Parses the items of a list in a configuration file.
    fn parse_items(items: Vec<String>) -> Result<Self, String> {
        Self::parse(&items.join(","))
    }
}

impl Value for bool {
    const KIND: ValueKind = ValueKind::Bool;

    fn parse(text: &str) -> Result<Self, String> {
        go::parse_bool(text).ok_or_else(|| "parse error".into())
    }
}

impl Value for String {
    const KIND: ValueKind = ValueKind::Text;

    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

/// Returns the path that a flag names, or `None` if the flag is empty. Templates set unneeded flags to an
/// empty string.
pub fn file(name: &str) -> Option<PathBuf> {
    (!name.is_empty()).then(|| name.into())
}

fn number_error(error: NumberError) -> String {
    match error {
        NumberError::Syntax => "parse error".into(),
        NumberError::Range => "value out of range".into(),
    }
}

impl Value for u64 {
    const KIND: ValueKind = ValueKind::Number;

    fn parse(text: &str) -> Result<Self, String> {
        go::parse_uint(text).map_err(number_error)
    }
}

impl Value for i64 {
    const KIND: ValueKind = ValueKind::Number;

    fn parse(text: &str) -> Result<Self, String> {
        go::parse_int(text).map_err(number_error)
    }
}

/// etcd parses its only `u32` flag with its own code, so the error messages differ from those of the other
/// numbers.
impl Value for u32 {
    const KIND: ValueKind = ValueKind::Number;

    fn parse(text: &str) -> Result<Self, String> {
        let number = go::parse_uint(text).and_then(|n| u32::try_from(n).map_err(|_| NumberError::Range));
        number.map_err(|error| {
            let problem = match error {
                NumberError::Syntax => "invalid syntax",
                NumberError::Range => "value out of range",
            };
            format!("strconv.ParseUint: parsing {text:?}: {problem}")
        })
    }
}

impl Value for Duration {
    const KIND: ValueKind = ValueKind::Duration;

    fn parse(text: &str) -> Result<Self, String> {
        parse_time(text).map_err(|_| "parse error".into())
    }
}

/// Parses a duration. A negative one counts as 0, as it does in most of etcd's flags.
pub fn parse_time(text: &str) -> Result<Duration, String> {
    match text.strip_prefix('-').map(go::parse_duration) {
        Some(Ok(_)) => Ok(Duration::ZERO),
        _ => go::parse_duration(text),
    }
}

/// Returns `None` for a zero duration, which flags use to switch something off or to select their default.
pub fn positive(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

/// The value of `--compact-when-full`. `None` switches it off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptHistory(pub Option<Duration>);

impl Value for KeptHistory {
    const KIND: ValueKind = ValueKind::Duration;

    fn parse(text: &str) -> Result<Self, String> {
        let time = positive(Duration::parse(text)?);
        // In a configuration file, a number without a unit means nanoseconds.
        if text.starts_with('-') || time.is_some_and(|time| time < Duration::from_secs(1)) {
            return Err("it must be 0, or at least 1s".into());
        }
        Ok(KeptHistory(time))
    }
}

impl Value for Vec<String> {
    const KIND: ValueKind = ValueKind::List;

    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect())
    }

    /// Keeps the items as they are, because an item of a YAML list may contain commas.
    fn parse_items(items: Vec<String>) -> Result<Self, String> {
        Ok(items)
    }
}

impl Value for Vec<Url> {
    const KIND: ValueKind = ValueKind::TextOrDefault;

    fn parse(text: &str) -> Result<Self, String> {
        Url::parse_list(&without_url_extras(text)).map_err(|error| error.to_string())
    }
}

/// Removes user, query and fragment from the URLs of a comma-separated list, whose items may begin with
/// `name=`. etcd accepts these parts, but makes no use of them.
pub fn without_url_extras(list: &str) -> String {
    let bare = |item: &str| {
        let (start, rest) = item.split_once("://")?;
        let scheme = start.rsplit('=').next()?;
        let authority = rest.split(['?', '#']).next().filter(|text| !text.contains('/'))?;
        let address = authority.rsplit('@').next()?;
        let url = Url::parse(&format!("{scheme}://{address}")).ok()?;
        (!url.scheme().is_unix()).then(|| format!("{start}://{address}"))
    };
    list.split(',').map(|item| bare(item).unwrap_or_else(|| item.to_owned())).collect::<Vec<_>>().join(",")
}

/// Allowed origins of web pages: see [`NameSet::origins`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origins(pub NameSet);

impl Value for Origins {
    const KIND: ValueKind = ValueKind::TextOrDefault;

    fn parse(text: &str) -> Result<Self, String> {
        match NameSet::origins(text) {
            // Accept any URL with a port, as etcd does, even one that no browser sends as an origin.
            Err(_) if <Vec<Url>>::parse(text).is_ok() => Ok(Origins(NameSet::parse(text))),
            origins => origins.map(Origins),
        }
    }
}

/// Allowed host names: see [`NameSet::hosts`].
impl Value for NameSet {
    const KIND: ValueKind = ValueKind::TextOrDefault;

    fn parse(text: &str) -> Result<Self, String> {
        Ok(NameSet::hosts(text))
    }
}

/// Host names in lower case. Unlike a [`NameSet`], it has no wildcard, and an empty list has no name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostNames(pub Vec<String>);

impl Value for HostNames {
    const KIND: ValueKind = ValueKind::List;

    fn parse(text: &str) -> Result<Self, String> {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        items.map(host_name).collect::<Result<_, _>>().map(HostNames)
    }
}

/// Returns the host of `item`, which may be a whole URL, because people copy it from a browser.
fn host_name(item: &str) -> Result<String, String> {
    let url = if item.contains("://") { item.to_owned() } else { format!("http://{item}") };
    let url = url.parse::<http::Uri>().ok();
    let is_name = |host: &&str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._[:]".contains(c);
        !host.is_empty() && host.chars().all(is_allowed)
    };
    match url.as_ref().and_then(http::Uri::host).filter(is_name) {
        Some(host) => Ok(host.to_ascii_lowercase()),
        None => Err(format!(
            "{item:?} is not a host name; list whole names in ASCII, without wildcards and separated by \
             commas, such as a.example,b.example"
        )),
    }
}

impl Value for Gates {
    const KIND: ValueKind = ValueKind::Text;

    fn parse(text: &str) -> Result<Self, String> {
        Gates::parse(text)
    }

    /// A later value overrides only the gates that it names.
    fn merge(&mut self, later: Self) {
        self.extend(later);
    }
}

impl Value for Rules {
    const KIND: ValueKind = ValueKind::List;

    fn parse(text: &str) -> Result<Self, String> {
        Rules::parse(text)
    }

    fn merge(&mut self, later: Self) {
        self.extend(later);
    }
}

impl Value for UserPrefixes {
    const KIND: ValueKind = ValueKind::List;

    fn parse(text: &str) -> Result<Self, String> {
        UserPrefixes::parse(text)
    }

    fn merge(&mut self, later: Self) {
        self.extend(later);
    }
}

impl Value for ClusterState {
    const KIND: ValueKind = ValueKind::TextOrDefault;

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "new" => Ok(ClusterState::New),
            "existing" => Ok(ClusterState::Existing),
            _ => Err("invalid value".into()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscoveryFallback {
    Exit,
    Proxy,
}

impl Value for DiscoveryFallback {
    const KIND: ValueKind = ValueKind::TextOrDefault;

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "exit" => Ok(DiscoveryFallback::Exit),
            "proxy" => Ok(DiscoveryFallback::Proxy),
            _ => Err("invalid value".into()),
        }
    }
}

/// The value of `--v2-deprecation`: a stage in the removal of etcd's v2 API. Keelson always behaves as in the
/// last stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Deprecation(String);

impl Value for V2Deprecation {
    const KIND: ValueKind = ValueKind::TextOrDefault;

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "not-yet" | "write-only" | "write-only-skip-check" | "write-only-drop-data" | "gone" => {
                Ok(V2Deprecation(text.into()))
            }
            _ => Err(format!("invalid value {text:?}")),
        }
    }
}
