//! The configuration file (`--config-file`), in YAML, which includes JSON.
//!
//! The file replaces all other flags and the environment. Whatever etcd accepts has the same meaning here:
//! keys are the flags' names, some of them in groups; durations are integers in nanoseconds; words such as
//! `yes` and `off` are booleans where one is expected, as in YAML 1.1; a key without a value keeps its
//! default; of a key or group that is given twice, only the last counts. Some values that etcd refuses are
//! accepted as well: a number or a duration as in a flag (`5s`), unquoted text that looks like a number, a
//! list instead of comma-separated text, and the reverse.
//!
//! An error names the line and the key, and says what to write instead. An unknown key, which etcd silently
//! ignores, causes a warning that suggests the most similar known key.

use std::collections::{HashMap, HashSet};

use granit_parser::{Event, Parser, ScalarStyle};
use settings::flags::{FLAGS, Flag, ValueKind};
use thiserror::Error;
use types::go;

use super::hints;

/// The size limit of a configuration file. Real files are a few kilobytes.
pub const BYTES_MAX: u64 = 1 << 20;
/// Deepest nesting of lists and groups. etcd's settings need four levels.
const DEPTH_MAX: usize = 16;
/// The maximum number of values in a file. A value that an alias (`*name`) repeats counts each time.
const VALUES_MAX: usize = 100_000;
/// A known key is suggested for an unknown key only if their edit distance is at most `TYPOS_MAX`.
const TYPOS_MAX: usize = 3;

/// Keys that contain a group of settings.
const GROUPS: [&str; 7] = [
    "client-transport-security",
    "peer-transport-security",
    "socket-options",
    "discovery-config",
    "discovery-config.client",
    "discovery-config.client.secure",
    "discovery-config.client.auth",
];

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {what}")]
pub struct Problem {
    /// Line number, from 1.
    pub line: usize,
    /// The error and how to fix it, prefixed with the key if there is one.
    pub what: String,
}

/// A setting in the file.
#[derive(Debug)]
pub struct Entry {
    /// Key, with dots between the groups and the setting.
    pub key: String,
    pub line: usize,
    value: Value,
}

#[derive(Clone, Debug)]
enum Value {
    /// Text in quotes or in a block.
    Text(String),
    /// Text without quotes.
    Unquoted(String),
    List(Vec<Value>),
    Group(Vec<(Key, Value)>),
}

#[derive(Clone, Debug)]
pub struct Key {
    pub line: usize,
    pub name: String,
}

pub struct Document {
    /// The settings, in the order of the file.
    pub entries: Vec<Entry>,
    /// Settings that have no effect, because their keys are given again later.
    pub overridden: Vec<Entry>,
    /// The line of the first value in a later YAML document. As in etcd, only the first document counts.
    pub later_document: Option<usize>,
    /// The settings in later documents.
    pub later_entries: Vec<Entry>,
}

/// A value from the file, converted to a form that a flag's parser accepts.
pub enum Setting {
    Text(String),
    /// Items of a list, which may contain commas.
    Items(Vec<String>),
}

impl Setting {
    /// The value as it is written on the command line.
    pub fn text(&self) -> String {
        match self {
            Setting::Text(text) => text.clone(),
            Setting::Items(items) => items.join(","),
        }
    }
}

pub fn read(text: &str) -> Result<Document, Problem> {
    read_yaml(text).map_err(|error| no_break_space(text).unwrap_or(error))
}

/// Reports a no-break space in an indentation or after a colon, as in text copied from a web page. YAML does
/// not treat it as whitespace.
fn no_break_space(text: &str) -> Option<Problem> {
    let is_affected = |line: &str| {
        let code = line.split('#').next().unwrap_or_default();
        code.trim_ascii_start().starts_with('\u{a0}') || code.contains(":\u{a0}")
    };
    let line = text.lines().position(is_affected)? + 1;
    Some(problem(line, "invalid YAML: it has a no-break space (U+00A0); type a normal one".into()))
}

fn read_yaml(text: &str) -> Result<Document, Problem> {
    let (mut entries, mut loader) = (Vec::new(), Loader::default());
    match loader.load(text)? {
        Value::Group(members) => flatten("", members, &mut entries)?,
        Value::Unquoted(word) if is_null(&word) => {}
        _ => {
            return Err(problem(1, "the file contains no settings; write 'key: value' on each line".into()));
        }
    }
    let Loader { overridden, later_document, later_entries, .. } = loader;
    Ok(Document { entries, overridden, later_document, later_entries })
}

fn problem(line: usize, what: String) -> Problem {
    Problem { line, what }
}

/// Converts nested groups to a flat list. The recursion is shallow, because only the known groups are
/// entered.
fn flatten(group: &str, members: Vec<(Key, Value)>, entries: &mut Vec<Entry>) -> Result<(), Problem> {
    for (Key { line, name }, value) in members {
        let path = if group.is_empty() { name } else { format!("{group}.{name}") };
        let is_group = GROUPS.iter().find(|group| group.eq_ignore_ascii_case(&path));
        match (is_group, value) {
            (_, Value::Unquoted(word)) if is_null(&word) => {}
            (Some(group), Value::Group(members)) => flatten(group, members, entries)?,
            (Some(group), _) => {
                let what = format!("{group}: this is a group of settings; write them below it, indented");
                return Err(problem(line, what));
            }
            (None, value) => entries.push(Entry { key: path, line, value }),
        }
    }
    Ok(())
}

impl Entry {
    /// The flag that this key sets.
    pub fn flag(&self) -> Option<&'static Flag> {
        let is_meant = |key: &str| key.eq_ignore_ascii_case(&self.key);
        FLAGS.iter().find(|flag| {
            let own = || flag.extra_keys().iter().any(|key| is_meant(key));
            flag.key().is_some_and(|key| is_meant(&key)) || own()
        })
    }

    /// Returns this key and all keys below it, except those whose values only turn settings off.
    pub fn keys_that_are_on(&self) -> Vec<Key> {
        let mut keys = Vec::new();
        if self.value.is_on(&self.key, &mut keys) {
            keys.push(Key { line: self.line, name: self.key.clone() });
        }
        keys
    }

    /// Converts the entry's value for a flag of type `kind`. Returns `None` if the flag's default applies.
    pub fn setting(&self, kind: ValueKind) -> Result<Option<Setting>, Problem> {
        let text = match (&self.value, kind) {
            (Value::Text(text) | Value::Unquoted(text), ValueKind::TextOrDefault) if text.is_empty() => {
                return Ok(None);
            }
            (Value::Text(text), _) => text.clone(),
            (Value::Unquoted(word), kind) => plain(word, kind),
            (Value::List(items), ValueKind::List | ValueKind::Text | ValueKind::TextOrDefault) => {
                let items = items.iter().map(|item| match item {
                    Value::Text(text) | Value::Unquoted(text) => Ok(text.clone()),
                    _ => Err(self.problem("all items of the list must be text")),
                });
                return Ok(Some(Setting::Items(items.collect::<Result<_, _>>()?)));
            }
            (Value::Group(_), ValueKind::Text | ValueKind::TextOrDefault) => {
                return Err(self.problem("a single value is expected; put it in single quotes, '{...}'"));
            }
            _ => {
                let hint = self.flag().and_then(hints::own_example).unwrap_or(hint(kind));
                return Err(self.problem(&format!("a single value is expected; {hint}")));
            }
        };
        Ok(Some(Setting::Text(text)))
    }

    /// The error for a value that the flag does not accept.
    pub fn refused(&self, flag: &Flag, value: &str, problem: &str) -> Problem {
        let general = hints::own_example(flag).unwrap_or(hint(flag.kind));
        let hint = hints::for_unit(flag, value).unwrap_or_else(|| general.into());
        let value = diagnostics::secrets::masked(&flag.name(), value);
        self.problem(&format!("invalid value {value:?}: {problem}; {hint}"))
    }

    /// Returns an error with this setting's line and key.
    pub fn problem(&self, what: &str) -> Problem {
        problem(self.line, format!("{}: {what}", self.key))
    }

    /// Returns advice for an unknown key, such as the key that was probably meant.
    pub fn hint(&self) -> String {
        match (Flag::find(&self.key), self.nearest()) {
            (Some(flag), None) => format!("it can only be set by --{}, not in a file", flag.name()),
            (_, Some(key)) => format!("did you mean {key:?}?"),
            (None, None) => "remove it".into(),
        }
    }

    /// Returns the key that was probably meant: the key of the flag that the last dotted part of `self.key`
    /// names, or else the most similar known key.
    fn nearest(&self) -> Option<String> {
        let flag = self.key.rsplit('.').next().and_then(Flag::find);
        let distance = |key: &str| strsim::damerau_levenshtein(key, &self.key);
        let similar = || {
            FLAGS
                .iter()
                .filter_map(Flag::key)
                .map(|key| (distance(&key), key))
                .filter(|(typos, _)| *typos <= TYPOS_MAX)
                .min()
                .map(|(_, key)| key)
        };
        let key = |flag: &Flag| flag.key().or_else(|| flag.extra_keys().first().map(ToString::to_string));
        flag.map_or_else(similar, key)
    }
}

fn hint(kind: ValueKind) -> &'static str {
    match kind {
        ValueKind::Bool => "write true or false",
        ValueKind::Number => "write a whole number",
        ValueKind::Duration => "write a whole number of nanoseconds, or a time such as 5s",
        ValueKind::Text | ValueKind::TextOrDefault => "write a value that the flag accepts",
        ValueKind::List => "write a list, [a, b]",
    }
}

/// Whether `value` leaves a setting turned off.
pub fn is_off(value: &str) -> bool {
    let value = value.trim();
    value == "0" || is_null(value) || boolean(value) == Some(false)
}

fn is_null(word: &str) -> bool {
    matches!(word, "" | "~" | "null" | "Null" | "NULL")
}

/// Converts an unquoted YAML value to the spelling that a flag of type `kind` accepts.
fn plain(word: &str, kind: ValueKind) -> String {
    match (kind, integer(word)) {
        (ValueKind::Bool, _) => boolean(word).map_or(word.to_owned(), |on| on.to_string()),
        (ValueKind::Number, Some(number)) => number.to_string(),
        (ValueKind::Duration, Some(nanos)) => match u64::try_from(nanos) {
            Ok(nanos) => go::duration(std::time::Duration::from_nanos(nanos)).to_string(),
            Err(_) => format!("{nanos}ns"),
        },
        _ => word.to_owned(),
    }
}

fn boolean(word: &str) -> Option<bool> {
    match word {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

/// Parses an integer as Go spells it, or a float without a fraction: `1_000`, `0x10`, `1e9`.
fn integer(word: &str) -> Option<i128> {
    /// 2^53. An `f64` represents every integer up to this value exactly.
    const FLOAT_MAX: f64 = 9_007_199_254_740_992.0;
    let digits = word.replace('_', "");
    let exact =
        go::parse_int(&digits).map(i128::from).or_else(|_| go::parse_uint(&digits).map(i128::from)).ok();
    let is_float = digits.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c));
    let float = || digits.parse::<f64>().ok().filter(|_| is_float);
    let whole = |float: &f64| float.fract() == 0.0 && float.abs() <= FLOAT_MAX;
    exact.or_else(|| float().filter(whole).map(|float| float as i128))
}

/// A list or group whose end has not been read yet.
struct Open {
    anchor: usize,
    key: Option<Key>,
    value: Value,
}

/// Whether `event` begins a value other than null, which is what an empty document has.
fn begins_value(event: &Event<'_>) -> bool {
    match event {
        Event::Scalar { value, .. } => !is_null(value),
        _ => matches!(event, Event::MappingStart { .. } | Event::SequenceStart { .. }),
    }
}

/// Builds the values of the first YAML document in a file.
#[derive(Default)]
struct Loader {
    open: Vec<Open>,
    anchors: HashMap<usize, Value>,
    values: usize,
    root: Option<Value>,
    overridden: Vec<Entry>,
    later_document: Option<usize>,
    later_entries: Vec<Entry>,
}

impl Loader {
    fn load(&mut self, text: &str) -> Result<Value, Problem> {
        let as_in_etcd = granit_parser::options! { block_scalar_eof_without_line_feed: true };
        let mut events = Parser::new_from_str_with_options(text, as_in_etcd);
        while let Some(event) = events.next() {
            let (event, span) = event.map_err(|error| {
                let what = format!(
                    "invalid YAML: {}; check the indentation, and quote values that contain ': ' or ' #'",
                    error.info()
                );
                problem(error.marker().line(), what)
            })?;
            self.take(event, span.start.line())?;
            if let Some(root) = self.root.take() {
                self.load_later(events.map_while(Result::ok).map(|(event, span)| (event, span.start.line())));
                return Ok(root);
            }
        }
        Ok(Value::Unquoted(String::new()))
    }

    /// Reads the documents after the first, up to their first error. etcd does not look at them.
    fn load_later<'a>(&mut self, events: impl Iterator<Item = (Event<'a>, usize)>) {
        let mut later = Loader::default();
        for (event, line) in events {
            if begins_value(&event) {
                self.later_document.get_or_insert(line);
            }
            if later.take(event, line).is_err() {
                return;
            }
            if let Some(Value::Group(members)) = later.root.take() {
                let entry = |(Key { line, name }, value)| Entry { key: name, line, value };
                self.later_entries.extend(members.into_iter().map(entry));
            }
        }
    }

    fn take(&mut self, event: Event<'_>, line: usize) -> Result<(), Problem> {
        match event {
            Event::Scalar { value: text, style, anchor_id, tag, .. } => {
                let is_text = tag.is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
                let value = match style {
                    ScalarStyle::Plain { .. } if !is_text => Value::Unquoted(text.into_owned()),
                    _ => Value::Text(text.into_owned()),
                };
                self.complete(anchor_id, value, line)
            }
            Event::SequenceStart { anchor_id, .. } => self.begin(anchor_id, Value::List(Vec::new()), line),
            Event::MappingStart { anchor_id, .. } => self.begin(anchor_id, Value::Group(Vec::new()), line),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => match self.open.pop() {
                Some(open) => {
                    let value = match open.value {
                        Value::Group(members) => Value::Group(self.resolve(members)),
                        list => list,
                    };
                    self.complete(open.anchor, value, line)
                }
                None => Ok(()),
            },
            Event::Alias { anchor_id, .. } => match self.anchors.get(&anchor_id).cloned() {
                Some(value) => self.complete(0, value, line),
                None => Err(problem(line, "the alias refers to a value that contains it".into())),
            },
            _ => Ok(()),
        }
    }

    /// Expands each merge key (`<<`) into the entries of the groups that it refers to, and keeps the last
    /// entry of each name. As in etcd, merged entries override those before the merge key.
    fn resolve(&mut self, members: Vec<(Key, Value)>) -> Vec<(Key, Value)> {
        let (mut names, mut resolved) = (HashSet::new(), Vec::new());
        for (key, value) in members.into_iter().rev() {
            if key.name == "<<" {
                let merged = merged(value).filter(|(key, _)| names.insert(key.name.clone()));
                resolved.extend(merged);
            } else if names.insert(key.name.clone()) {
                resolved.push((key, value));
            } else {
                let groups = self.open.iter().filter_map(|open| open.key.as_ref());
                let path = Vec::from_iter(groups.chain([&key]).map(|key| key.name.as_str()));
                self.overridden.push(Entry { key: path.join("."), line: key.line, value });
            }
        }
        resolved.reverse();
        resolved
    }

    fn begin(&mut self, anchor: usize, value: Value, line: usize) -> Result<(), Problem> {
        if self.open.len() == DEPTH_MAX {
            return Err(problem(line, format!("more than {DEPTH_MAX} nested lists and groups")));
        }
        self.open.push(Open { anchor, key: None, value });
        Ok(())
    }

    fn complete(&mut self, anchor: usize, value: Value, line: usize) -> Result<(), Problem> {
        self.values += value.count();
        if self.values > VALUES_MAX {
            return Err(problem(line, format!("more than {VALUES_MAX} values")));
        }
        if anchor > 0 {
            self.anchors.insert(anchor, value.clone());
        }
        let Some(open) = self.open.last_mut() else {
            self.root = Some(value);
            return Ok(());
        };
        match (&mut open.value, open.key.take()) {
            (Value::List(items), _) => items.push(value),
            (Value::Group(members), Some(key)) => members.push((key, value)),
            (_, _) => match value {
                Value::Text(name) | Value::Unquoted(name) => open.key = Some(Key { line, name }),
                _ => return Err(problem(line, "a key must be text".into())),
            },
        }
        Ok(())
    }
}

/// Returns the entries that a merge key (`<<: value`) adds. If `value` lists several groups, the first has
/// precedence.
fn merged(value: Value) -> impl Iterator<Item = (Key, Value)> {
    let groups = match value {
        Value::List(groups) => groups,
        group => vec![group],
    };
    groups.into_iter().flat_map(|group| match group {
        Value::Group(members) => members,
        _ => Vec::new(),
    })
}

impl Value {
    /// Whether this value of the key `path` asks for anything. Adds the keys in it that do to `keys`.
    fn is_on(&self, path: &str, keys: &mut Vec<Key>) -> bool {
        let mut is_on = false;
        match self {
            Value::Text(text) | Value::Unquoted(text) => is_on = !is_off(text),
            Value::List(items) => items.iter().for_each(|item| is_on |= item.is_on(path, keys)),
            Value::Group(members) => {
                for (Key { line, name }, value) in members {
                    let name = format!("{path}.{name}");
                    if value.is_on(&name, keys) {
                        keys.push(Key { line: *line, name });
                        is_on = true;
                    }
                }
            }
        }
        is_on
    }

    /// Number of values, including nested ones. The recursion is bounded: each alias adds at most
    /// [`DEPTH_MAX`] levels, and [`VALUES_MAX`] limits the total.
    fn count(&self) -> usize {
        match self {
            Value::Text(_) | Value::Unquoted(_) => 1,
            Value::List(items) => 1 + items.iter().map(Value::count).sum::<usize>(),
            Value::Group(members) => 1 + members.iter().map(|(_, value)| value.count()).sum::<usize>(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use settings::{ClusterState, Gate};

    use super::super::{FlagError, Invocation, Note, SettingSource, Settings, parse};

    fn parsed(text: &str, args: &[&str], env: &[(&str, &str)]) -> Result<Settings, FlagError> {
        let mut all = vec!["--config-file=c.yml".to_owned()];
        all.extend(args.iter().map(|arg| arg.to_string()));
        let env: Vec<_> = env.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        match parse(&all, &env, |_| Ok(text.to_owned()))? {
            Invocation::Serve(settings) => Ok(*settings),
            other => panic!("no server: {other:?}"),
        }
    }

    #[track_caller]
    fn settings(text: &str) -> Settings {
        parsed(text, &[], &[]).unwrap()
    }

    #[track_caller]
    fn refusal(text: &str) -> String {
        match parsed(text, &[], &[]) {
            Err(FlagError::Invalid { problem, .. }) => problem,
            other => panic!("it is taken: {other:?}"),
        }
    }

    fn unknown(settings: &Settings) -> Vec<(usize, &str, &str)> {
        let notes = settings.notes.iter().filter_map(|note| match note {
            Note::KeyUnknown { line, key, hint, .. } => Some((*line, key.as_str(), hint.as_str())),
            _ => None,
        });
        notes.collect()
    }

    #[test]
    fn config_file_accepts_etcds_groups_and_values() {
        let settings = settings(
            "# a member\n\
             name: m1\n\
             listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\n\
             heartbeat-interval: 200\n\
             grpc-keepalive-interval: 5000000000\n\
             pre-vote: off\n\
             log-outputs: [stderr, '/a,b']\n\
             feature-gates: LeaseCheckpoint=true,InitialCorruptCheck=true\n\
             initial-cluster-state: ''\n\
             Max-Wals: 0x10\n\
             wal-dir: ~\n\
             client-transport-security:\n  cert-file: \"c\"\n  client-cert-auth: Yes\n  allowed-cn:\n  - \
             x\n  - y\n\
             peer-transport-security: {client-cert-file: p, skip-client-san-verification: true}\n\
             socket-options:\n  reuse-port: true\n\
             discovery-config:\n  token: t\n  client:\n    endpoints: [a:1, b:1]\n    dial-timeout: 1e9\n    \
             secure: {insecure-transport: false}\n    auth: {username: u}\n",
        );
        let flags = &settings.flags;
        assert_eq!((flags.name.as_str(), flags.listen_client_urls.len()), ("m1", 2));
        assert_eq!((flags.heartbeat_interval, flags.max_wals), (200, 16));
        assert_eq!(flags.grpc_keepalive_interval, Duration::from_secs(5));
        assert_eq!(flags.log_outputs, ["stderr", "/a,b"]);
        assert_eq!(flags.initial_cluster_state, ClusterState::New);
        assert!(!flags.pre_vote && flags.feature_gates.enabled(Gate::LeaseCheckpoint));
        assert_eq!((flags.cert_file.as_str(), flags.client_cert_auth), ("c", true));
        assert_eq!(flags.client_cert_allowed_cn, ["x", "y"]);
        assert_eq!(flags.peer_client_cert_file, "p");
        assert!(flags.peer_skip_client_san_verification && flags.socket_reuse_port);
        assert_eq!((flags.discovery_token.as_str(), flags.discovery_endpoints.as_str()), ("t", "a:1,b:1"));
        assert_eq!(flags.discovery_dial_timeout, Duration::from_secs(1));
        assert!(!flags.discovery_insecure_transport && flags.discovery_user == "u");
        assert_eq!(unknown(&settings), []);
        let line = |field| settings.given(field).map(|given| given.source.clone());
        assert_eq!(line("heartbeat_interval"), Some(SettingSource::Line(4)));
        assert_eq!(line("client_cert_allowed_cn"), Some(SettingSource::Line(15)));
        assert_eq!((line("wal_dir"), line("initial_cluster_state")), (None, None));
    }

    #[test]
    fn config_file_accepts_any_value_for_ignored_flags() {
        let settings = settings("v2-deprecation: not-yet\n");
        assert!(settings.is_given("v2_deprecation"));
    }

    #[test]
    fn config_file_may_be_indented_as_etcd_permits() {
        let flags = settings(
            "client-transport-security:\n  allowed-cn: [\n    \"a\",\nb\n  ]\n\
             initial-cluster-token: \"first-\\\nsecond\"\n\
             data-dir: 'x\ny'\n\
             name:\tm1\t# a comment\n",
        )
        .flags;
        assert_eq!(flags.client_cert_allowed_cn, ["a", "b"]);
        assert_eq!(flags.initial_cluster_token, "first-second");
        assert_eq!((&*flags.data_dir, &*flags.name), ("x y", "m1"));
    }

    #[test]
    fn config_file_with_a_second_document_causes_a_warning() {
        let two = settings("name: a\n---\n# More.\nname: b\n");
        assert_eq!(two.flags.name, "a");
        assert_eq!(two.notes[0], Note::LaterDocument { path: "c.yml".into(), line: 4 });
        for text in ["---\nname: a\n", "name: a\n---\n# Nothing.\n", "name: a\n...\n"] {
            assert_matches!(settings(text).notes[..], [Note::Loaded { .. }], "{text}");
        }
    }

    #[test]
    fn config_file_key_that_is_given_twice_has_its_last_value() {
        for (text, name) in [
            ("name: a\nname: b", "b"),
            ("name: a\nname:", "default"),
            ("name: [[a]]\nname: b", "b"),
            ("name: a\n<<: {name: b}", "b"),
            ("<<: [{name: a}, {name: b}]", "a"),
            ("<<: {<<: {name: a}}", "a"),
        ] {
            assert_eq!(settings(text).flags.name, name, "{text}");
        }
        let twice = settings("socket-options: {reuse-port: true}\nsocket-options: {reuse-address: true}");
        assert!(!twice.flags.socket_reuse_port && twice.flags.socket_reuse_address);
        let (path, key) = ("c.yml".into(), "socket-options".into());
        assert_eq!(twice.notes[0], Note::KeyOverridden { path, line: 1, key });
    }

    #[test]
    fn config_file_keys_of_earlier_releases_neither_override_nor_stop_the_start() {
        let flags = settings(
            "corrupt-check-time: 1h\nexperimental-corrupt-check-time: 2h\n\
             feature-gates: InitialCorruptCheck=false\nexperimental-initial-corrupt-check: true\n\
             experimental-max-learners: many\nexperimental-enable-lease-checkpoint: maybe\n",
        )
        .flags;
        assert_eq!(flags.corrupt_check_time, Duration::from_hours(1));
        assert!(!flags.feature_gates.enabled(Gate::InitialCorruptCheck));
    }

    #[test]
    fn config_file_may_be_json() {
        let settings = settings(
            "{\n\t\"name\": \"m1\",\n\t\"max-txn-ops\": 7,\n\t\"client-transport-security\": {\"auto-tls\": \
             true},\n\t\"cipher-suites\": []\n}",
        );
        let flags = &settings.flags;
        assert_eq!((flags.name.as_str(), flags.max_txn_ops, flags.auto_tls), ("m1", 7, true));
        assert_eq!(settings.given("max_txn_ops").unwrap().source, SettingSource::Line(3));
    }

    #[test]
    fn config_file_accepts_values_as_flags_have_them() {
        let flags = settings(
            "grpc-keepalive-interval: '5s'\n\
             warning-apply-duration: 20ms\n\
             max-txn-ops: \"12\"\n\
             auto-compaction-retention: 5\n\
             name: on\n\
             log-outputs: stderr\n\
             listen-metrics-urls: ['http://127.0.0.1:1', 'http://127.0.0.1:2']\n",
        )
        .flags;
        assert_eq!(flags.grpc_keepalive_interval, Duration::from_secs(5));
        assert_eq!(flags.warning_apply_duration, Duration::from_millis(20));
        assert_eq!((flags.max_txn_ops, flags.auto_compaction_retention.as_str()), (12, "5"));
        assert_eq!((flags.name.as_str(), flags.log_outputs.len()), ("on", 1));
        assert_eq!(flags.listen_metrics_urls.len(), 2);
    }

    #[test]
    fn config_file_errors_name_line_key_and_fix() {
        for (text, problem) in [
            (
                "name: a\nheartbeat-interval: x\n",
                "line 2: heartbeat-interval: invalid value \"x\": parse error; write a whole number of \
                 milliseconds",
            ),
            (
                "grpc-keepalive-interval: 5q",
                "line 1: grpc-keepalive-interval: invalid value \"5q\": parse error; \
                 write a whole number of nanoseconds, or a time such as 5s",
            ),
            (
                "\npeer-transport-security:\n  auto-tls: maybe",
                "line 3: peer-transport-security.auto-tls: invalid value \"maybe\": parse error; write true \
                 or false",
            ),
            ("max-wals: [1]", "line 1: max-wals: a single value is expected; write a whole number"),
            ("cipher-suites: [[a]]", "line 1: cipher-suites: all items of the list must be text"),
            (
                "socket-options: 5",
                "line 1: socket-options: this is a group of settings; write them below it, indented",
            ),
            (
                "feature-gates: X=true",
                "line 1: feature-gates: invalid value \"X=true\": unrecognized feature gate: X; write a \
                 value that the flag accepts",
            ),
            (
                "name: a: b",
                "line 1: invalid YAML: mapping values are not allowed in this context; check the \
                 indentation, and quote values that contain ': ' or ' #'",
            ),
            ("- a", "line 1: the file contains no settings; write 'key: value' on each line"),
            (
                "# a\nname:\u{a0}a\ndata-dir: d",
                "line 2: invalid YAML: it has a no-break space (U+00A0); type a normal one",
            ),
            ("? [a]\n: b", "line 1: a key must be text"),
        ] {
            assert_eq!(refusal(text), format!("c.yml: {problem}"));
        }
    }

    #[test]
    fn config_file_unknown_keys_are_ignored_with_advice() {
        let settings = settings(
            "nmae: a\ncert-file: c\nclient-crl-file: r\ncolour: {a: 1}\nclient-transport-security:\n  \
             certfile: x\n  raft-read-timeout: 5s\n",
        );
        assert_eq!(
            unknown(&settings),
            [
                (1, "nmae", "did you mean \"name\"?"),
                (2, "cert-file", "did you mean \"client-transport-security.cert-file\"?"),
                (4, "colour", "remove it"),
                (
                    6,
                    "client-transport-security.certfile",
                    "did you mean \"client-transport-security.cert-file\"?"
                ),
                (7, "client-transport-security.raft-read-timeout", "did you mean \"raft-read-timeout\"?"),
            ]
        );
        assert_eq!(settings.flags.name, "default");
    }

    #[test]
    fn config_file_sets_revocation_lists_inside_and_outside_of_groups() {
        for (client, peer) in [
            ("client-crl-file: c", "peer-crl-file: p"),
            ("client-transport-security: {crl-file: c}", "peer-transport-security: {crl-file: p}"),
            (
                "client-transport-security: {client-crl-file: c}",
                "peer-transport-security: {peer-crl-file: p}",
            ),
        ] {
            let settings = settings(&format!("{client}\n{peer}\n"));
            assert_eq!(unknown(&settings), []);
            let flags = settings.flags;
            assert_eq!((flags.client_crl_file, flags.peer_crl_file), ("c".into(), "p".into()));
        }
    }

    #[test]
    fn config_file_maps_or_ignores_keys_of_earlier_releases() {
        let text = "experimental-initial-corrupt-check: true\nexperimental-corrupt-check-time: \
                    3600000000000\n\
                    proxy: 'on'\nenable-v2: true\nproxy-failure-wait: 5000\n";
        let settings = settings(text);
        assert!(settings.flags.feature_gates.enabled(Gate::InitialCorruptCheck));
        assert_eq!(settings.flags.corrupt_check_time, Duration::from_hours(1));
        let count = |is: fn(&Note) -> bool| settings.notes.iter().filter(|note| is(note)).count();
        assert_eq!(count(|note| matches!(note, Note::Renamed { .. })), 2);
        assert_eq!(count(|note| matches!(note, Note::Dropped { .. })), 3);
        let strict = parsed(&format!("{text}strict-flags: true\n"), &[], &[]);
        assert_matches!(strict, Err(FlagError::Usage(_)));
    }

    #[test]
    fn config_file_replaces_flags_and_environment() {
        let env = [("ETCD_MAX_WALS", "7"), ("ETCD_NAME", "b"), ("ETCD_FOO", "1")];
        let settings = parsed("max-txn-ops: 5", &["--name=a"], &env).unwrap();
        assert_eq!((settings.flags.name.as_str(), settings.flags.max_wals), ("default", 5));
        let ignored = vec!["--name".to_owned(), "ETCD_MAX_WALS".into(), "ETCD_NAME".into()];
        let path = "c.yml".to_owned();
        assert_eq!(settings.notes.last(), Some(&Note::Loaded { path, ignored }));
    }

    #[test]
    fn config_file_warns_of_ignored_settings_unless_it_has_their_values() {
        let env = [
            ("ETCD_ARCHIVE_URL", "file:///archive"),
            ("ETCD_NAME", "a"),
            ("ETCD_MAX_WALS", "7"),
            ("ETCD_PRE_VOTE", "true"),
            ("ETCD_DATA_DIR", ""),
        ];
        let settings = parsed("name: a\nmax-wals: 8", &["--peer-auto-tls"], &env).unwrap();
        let shadowed = settings.notes.iter().filter_map(|note| match note {
            Note::Shadowed { name, key } => Some(format!("{name} {key}")),
            _ => None,
        });
        assert_eq!(
            Vec::from_iter(shadowed),
            [
                "--peer-auto-tls peer-transport-security.auto-tls",
                "ETCD_ARCHIVE_URL archive-url",
                "ETCD_MAX_WALS max-wals"
            ]
        );
    }

    #[test]
    fn config_file_errors_have_the_example_of_the_flag() {
        for (text, example) in [
            ("compact-when-full: true", "such as 5m"),
            ("compact-when-full: [1]", "such as 5m"),
            ("prefix-quota:\n  /jobs/: 50MB", "/jobs/=50MB"),
            ("initial-users:\n  patroni: /service/", "patroni=/service/"),
            ("initial-users: ['patroni:s3cret=/a/']", "KEELSON_PASSWORD_NAME"),
        ] {
            let problem = parsed(text, &[], &[]).unwrap_err().to_string();
            assert!(problem.contains(example), "{problem}");
            assert!(!problem.contains("5s") && !problem.contains("s3cret"), "{problem}");
        }
    }

    #[test]
    fn config_file_aliases_are_resolved_and_limited() {
        let flags = settings(
            "name: &n m1\ninitial-cluster-token: *n\nsocket-options: &s {reuse-port: true}\n\
                              client-transport-security:\n  <<: {auto-tls: true, cert-file: a}\n  cert-file: \
                              b\n",
        )
        .flags;
        assert_eq!((flags.initial_cluster_token.as_str(), flags.cert_file.as_str()), ("m1", "b"));
        assert!(flags.auto_tls);
        let mut laughs = "a: &a [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for (name, one) in "bcdefg".chars().zip("abcdef".chars()) {
            laughs += &format!("{name}: &{name} [{}*{one}]\n", format!("*{one}, ").repeat(9));
        }
        assert!(refusal(&laughs).ends_with("more than 100000 values"));
        assert!(
            refusal(&("[".repeat(20) + &"]".repeat(20))).ends_with("more than 16 nested lists and groups")
        );
        assert!(refusal("a: &a [*a]").ends_with("the alias refers to a value that contains it"));
    }

    #[test]
    fn config_file_integers_have_gos_and_yamls_spellings() {
        for (word, number) in [
            ("5", Some(5)),
            ("-5", Some(-5)),
            ("1_000", Some(1000)),
            ("010", Some(8)),
            ("0b101", Some(5)),
            ("1e9", Some(1_000_000_000)),
            ("5.0", Some(5)),
            ("18446744073709551615", Some(u64::MAX.into())),
            ("1.5", None),
            ("1e300", None),
            ("inf", None),
            ("nan", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(super::integer(word), number, "{word}");
        }
    }

    /// The parser accepts or refuses any text, and never panics.
    #[test]
    fn config_file_parser_does_not_panic() {
        let whole =
            "name: [a, &x {b: 'c'}]\n<<: *x\n\"d\\x41\": |\n  e\n? f\n: - g\n%h\n---\n!!str i: !j k\n";
        for cut in (0..whole.len()).filter(|cut| whole.is_char_boundary(*cut)) {
            let _ = parsed(&whole[..cut], &[], &[]);
            let _ = parsed(&whole[cut..], &[], &[]);
            let _ = parsed(&[&whole[cut..], &whole[..cut]].concat(), &[], &[]);
        }
    }
}
