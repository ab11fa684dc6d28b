//! Parses the command line and the environment as Go's `flag` package does.
//!
//! * `-x` and `--x` are the same. A value follows after `=` or as the next argument, but a boolean's value
//!   only after `=`. If a flag is given twice, the last value wins. Parsing stops at the first argument that
//!   is not a flag.
//! * A flag that is not on the command line is read from `ETCD_<NAME>`, unless that variable is empty.
//!   Setting both is a fatal error, and scripts rely on that. An unknown `ETCD_*` variable causes only a
//!   warning, because platforms set variables with this prefix, too.
//! * With `--config-file` (or `ETCD_CONFIG_FILE`), a file replaces both the flags and the variables
//!   ([`mod@file`]), except for the few flags that etcd's configuration file can't set.
//!
//! The parser does not log. It returns its messages as [`Note`]s, because the flags it parses configure the
//! log.

mod file;
mod help;
mod hints;
mod misnamed;
mod removed;
mod unused;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};

use diagnostics::secrets::{file_name_without_key, masked};
use logging::fields;
use serde_json::{Value, json};
use settings::{Gate, Gates};
use thiserror::Error;
use tracing::{info, warn};
pub use unused::{Reason, Unused};

pub use help::{USAGE, help};
pub use settings::flags::{FLAGS, Flag, Flags, Support, ValueKind, parse_time, without_url_extras};

use crate::misread;
use crate::root_password::{PASSWORD, PASSWORD_FILE};
use file::Setting;
use removed::Replacement;
use types::text;

#[derive(Debug)]
pub enum Invocation {
    Help,
    Version,
    Serve(Box<Settings>),
    /// `check-config`: print the effective settings without starting a server.
    Check(Box<Settings>, OutputFormat),
}

/// The output format of `check-config`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFormat {
    /// The settings that were given, and a verdict.
    Table,
    /// All settings, and a verdict.
    FullTable,
    /// All settings.
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingSource {
    Flag,
    /// The environment variable with this name.
    Variable(String),
    /// This line of the configuration file.
    Line(usize),
}

/// A value that was set explicitly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    pub source: SettingSource,
    /// The value as it would be written on the command line.
    pub text: String,
}

/// The values of all flags, and how they were set.
#[derive(Debug, Default)]
pub struct Settings {
    pub flags: Flags,
    /// Explicitly set values, by the flags' field names.
    pub given: BTreeMap<&'static str, Given>,
    /// Path of the configuration file, if there is one.
    pub file: Option<String>,
    /// Messages from the parser, to be logged once logging is set up.
    pub notes: Vec<Note>,
    pub unused: Vec<Unused>,
    /// The names of the environment variables that configure the removed v2 discovery or v2 proxy. They are
    /// an error only for a member without data.
    removed_bootstrap_variables: Vec<String>,
}

impl Settings {
    /// Returns an error message if a variable for v2 discovery or the v2 proxy prevents bootstrapping. A
    /// member that has data can start regardless.
    pub fn bootstrap_problem(&self) -> Option<String> {
        let bootstrap_fields = ["initial_cluster", "discovery_endpoints", "discovery_srv"];
        let knows_members = bootstrap_fields.iter().any(|field| self.is_given(field));
        let prevents_start = |name: &&String| *name != "ETCD_DISCOVERY" || !knows_members;
        match self.removed_bootstrap_variables.iter().find(prevents_start)?.as_str() {
            name @ "ETCD_PROXY" => Some(format!(
                "{name} configures a v2 proxy, which no longer exists; unset it to start a member, or start \
                 `etcd grpc-proxy`"
            )),
            name => Some(format!(
                "{name} configures a v2 discovery service, which is no longer supported; unset it, and list \
                 the members with --initial-cluster, --discovery-endpoints or --discovery-srv"
            )),
        }
    }

    /// Whether the flag was set explicitly. `field` is its name in `Flags`, with underscores.
    pub fn is_given(&self, field: &str) -> bool {
        self.given.contains_key(field)
    }

    /// Returns the value and source of a flag that was set explicitly. `field` is its name in `Flags`.
    pub fn given(&self, field: &str) -> Option<&Given> {
        self.given.get(field)
    }
}

/// Why the command line or a setting is refused.
#[derive(Debug, Error)]
pub enum FlagError {
    /// The command line can't be parsed: exit code 2, with the usage text.
    #[error("{0}")]
    Usage(String),
    /// A setting is invalid: exit code 1. `notes` holds the messages collected before the error.
    #[error("{problem}")]
    Invalid { problem: String, notes: Vec<Note> },
    /// A flag and its variable are both set: exit code 1.
    #[error(
        "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
         environment variable or disable flag))"
    )]
    Conflict { flag: String, env: String },
}

/// A message about the settings. It is logged once the log is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A variable has set a flag.
    EnvUsed { name: String, value: String },
    /// A variable with the prefix `ETCD_` is unknown.
    EnvUnknown { name: String },
    /// A variable resembles one that has an effect.
    EnvMisnamed { name: String, cure: String },
    /// The value of a variable has `syntax`, such as quotation marks, which counts as part of it.
    EnvShellSyntax { name: String, syntax: &'static str },
    /// A variable such as `ETCD_VERSION` names a flag that can't be set from the environment.
    EnvSpecial { name: String },
    /// A setting of an earlier release was mapped to its replacement.
    Renamed { old: RemovedSetting, new: String },
    /// A setting of an earlier release was ignored.
    Dropped { old: RemovedSetting },
    /// A configuration file was read. `ignored` lists the flags and variables that have no effect because of
    /// the file.
    Loaded { path: String, ignored: Vec<String> },
    /// A flag or variable is ignored, and the configuration file does not give its `key` the same value.
    Shadowed { name: String, key: String },
    /// The configuration file has an unknown key.
    KeyUnknown {
        path: String,
        line: usize,
        key: String,
        /// Advice for the operator, such as the key that was probably meant.
        hint: String,
    },
    /// A key in the configuration file is ignored because it appears again later.
    KeyOverridden { path: String, line: usize, key: String },
    /// The configuration file has settings in a second YAML document, which are ignored.
    LaterDocument { path: String, line: usize },
}

/// A setting that only earlier etcd releases had. The variant says where it was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovedSetting {
    /// A command-line flag, including its leading dashes.
    Flag(String),
    /// The name of an environment variable.
    Variable(String),
    /// A key in the configuration file.
    Key { path: String, line: usize, key: String },
}

impl RemovedSetting {
    /// Returns the error with which `--strict-flags` refuses this setting.
    fn refusal(&self) -> FlagError {
        let place = match self {
            RemovedSetting::Flag(flag) => return undefined(flag.trim_start_matches('-')),
            RemovedSetting::Variable(name) => format!("the variable {name}"),
            RemovedSetting::Key { path, line, key } => format!("{path}: line {line}: the key {key}"),
        };
        FlagError::Usage(format!("{place} is of an earlier release, which --strict-flags refuses"))
    }

    /// If this setting named the CA of a port, returns the settings that require certificates today.
    fn settings_for_ca(&self) -> Option<&'static str> {
        match self {
            RemovedSetting::Variable(name) => match name.as_str() {
                "ETCD_CA_FILE" => Some("ETCD_TRUSTED_CA_FILE and ETCD_CLIENT_CERT_AUTH=true"),
                "ETCD_PEER_CA_FILE" => Some("ETCD_PEER_TRUSTED_CA_FILE and ETCD_PEER_CLIENT_CERT_AUTH=true"),
                _ => None,
            },
            RemovedSetting::Key { key, .. } => match removed::replacement(key)? {
                Replacement::TrustedCa("") => {
                    Some("trusted-ca-file and client-cert-auth in the group client-transport-security")
                }
                Replacement::TrustedCa(_) => {
                    Some("trusted-ca-file and client-cert-auth in the group peer-transport-security")
                }
                _ => None,
            },
            RemovedSetting::Flag(_) => None,
        }
    }

    /// Returns the parts of the warning about this setting: its kind, how to remove it, and where it was set.
    fn describe(&self) -> (&'static str, &'static str, Value) {
        match self {
            RemovedSetting::Flag(flag) => ("flag", "remove it", json!({ "flag": flag })),
            RemovedSetting::Variable(name) => {
                ("variable", "unset it", json!({ "environment-variable": name }))
            }
            RemovedSetting::Key { path, line, key } => {
                let place = json!({ "path": path, "line": line, "key": key });
                ("key", "remove it", place)
            }
        }
    }
}

impl Note {
    pub fn log(&self) {
        match self {
            Note::EnvUsed { name, value } => info!(
                "variable-name" = %name,
                "variable-value" = %value,
                "recognized and used environment variable"
            ),
            // The value is not logged: an unknown variable may contain a password.
            Note::EnvUnknown { name } => {
                warn!("environment-variable" = %name, "unrecognized environment variable")
            }
            Note::EnvMisnamed { name, cure } => {
                warn!("environment-variable" = %name, cure, "unrecognized environment variable")
            }
            Note::EnvShellSyntax { name, syntax } => warn!(
                "environment-variable" = %name,
                found = syntax,
                cure = "write only the plain value in the env file. If a directory or a password was already \
                        created with the present value, first move the data, or change the password",
                "shell syntax in the value of a variable is taken literally"
            ),
            Note::EnvSpecial { name } => warn!(key = %name, "cannot set special environment variable"),
            Note::Renamed { old, new } => {
                let (what, _, place) = old.describe();
                warn!(
                    fields = fields::json(&place),
                    replacement = %new,
                    "{what} was renamed; please use its replacement"
                )
            }
            Note::Dropped { old } => {
                let (what, hint, place) = old.describe();
                match old.settings_for_ca() {
                    Some(settings) => warn!(
                        fields = fields::json(&place),
                        cure = format!("to require certificates from this CA, set {settings}; then {hint}"),
                        "{what} was removed, and no longer makes the port require certificates"
                    ),
                    None => warn!(
                        fields = fields::json(&place),
                        "{what} was removed and has no effect; please {hint}"
                    ),
                }
            }
            Note::Loaded { path, ignored } => info!(
                path,
                ignored = fields::json(ignored),
                "loaded server configuration, other configuration command line flags and environment \
                 variables will be ignored if provided"
            ),
            Note::Shadowed { name, key } => warn!(
                setting = name,
                cure = format!("to give it effect, set {key} in the file; otherwise remove it"),
                "setting is ignored, because a configuration file is used"
            ),
            Note::KeyUnknown { path, line, key, hint } => {
                warn!(path, line, key, cure = hint, "unknown key in the configuration file is ignored")
            }
            Note::KeyOverridden { path, line, key } => {
                warn!(path, line, key, "key in the configuration file is ignored, because it is given again")
            }
            Note::LaterDocument { path, line } => warn!(
                path,
                line,
                cure = "remove the line --- above these settings",
                "second document in the configuration file is ignored"
            ),
        }
    }
}

/// Parses the arguments (without the name of the binary), the environment, and the configuration file if one
/// is named.
pub fn parse(
    args: &[String],
    env: &[(String, String)],
    read_file: impl Fn(&str) -> io::Result<String>,
) -> Result<Invocation, FlagError> {
    if args.first().is_none_or(|first| first != "check-config") {
        return parse_server(args, args, env, read_file);
    }
    let (output_format, rest) = take_output_format(&args[1..])?;
    Ok(match parse_server(&rest, args, env, read_file)? {
        Invocation::Serve(settings) => Invocation::Check(settings, output_format),
        other => other,
    })
}

/// Extracts `--all`, and `-w` with its value, from the arguments of `check-config`. The remaining arguments
/// are server flags.
pub fn take_output_format(args: &[String]) -> Result<(OutputFormat, Vec<String>), FlagError> {
    let (mut output_format, mut rest) = (OutputFormat::Table, Vec::new());
    let mut shows_all = false;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if arg == "--all" {
            shows_all = true;
            continue;
        }
        let (name, value) = arg.split_once('=').map_or((&**arg, None), |(name, value)| (name, Some(value)));
        if !matches!(name, "-w" | "--write-out") {
            rest.push(arg.clone());
            continue;
        }
        let value = value.or_else(|| args.next().map(String::as_str)).unwrap_or_default();
        output_format = match value {
            "table" => OutputFormat::Table,
            "json" => OutputFormat::Json,
            _ => {
                let problem = format!("invalid value {value:?} for {name}: write 'table' or 'json'");
                return Err(FlagError::Usage(problem));
            }
        };
    }
    if shows_all && output_format == OutputFormat::Table {
        output_format = OutputFormat::FullTable;
    }
    Ok((output_format, rest))
}

/// Parses `args`, which are the server flags within `command_line`.
fn parse_server(
    args: &[String],
    command_line: &[String],
    env: &[(String, String)],
    read_file: impl Fn(&str) -> io::Result<String>,
) -> Result<Invocation, FlagError> {
    let mut settings = Settings::default();
    let Some(rest) = settings.read_args(args)? else {
        return Ok(Invocation::Help);
    };
    if let Some(extra) = rest.first() {
        return Err(settings.invalid(hints::explain_argument(extra, command_line)));
    }
    if settings.flags.version {
        return Ok(Invocation::Version);
    }
    // These notes come first, because they may explain why a value is refused.
    let notes = misread::variables_with_shell_syntax(env);
    match settings.file_named(env) {
        Some(path) => {
            settings =
                Settings { notes, ..Settings::default() }.read_file(path, read_file, &settings, env)?;
        }
        None => {
            settings.notes.extend(notes);
            settings.read_env(env)?;
        }
    }
    settings.notes.extend(misnamed::notes(&settings.flags, env));
    settings.unused.extend(unused::variables(&settings.flags, env));
    let removed = settings.notes.iter().find_map(|note| match note {
        Note::Renamed { old, .. } | Note::Dropped { old } => Some(old),
        _ => None,
    });
    match removed.filter(|_| settings.flags.strict_flags) {
        Some(old) => Err(old.refusal()),
        None => Ok(Invocation::Serve(Box::new(settings))),
    }
}

/// Reads a configuration file. Fails if the file is longer than [`file::BYTES_MAX`].
pub fn read_file(path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(file::BYTES_MAX + 1);
    if file.read_to_end(&mut bytes)? as u64 > file::BYTES_MAX {
        Err(io::Error::other("too long for a configuration file"))
    } else {
        text::decode(&bytes)
    }
}

fn undefined(name: &str) -> FlagError {
    FlagError::Usage(hints::explain_name(name))
}

/// Known variables with the prefix `ETCD_` that do not set a flag.
const OTHER_VARIABLES: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", PASSWORD, PASSWORD_FILE];

/// What a recognized flag name refers to: a current flag, a removed one, or one that is silently ignored.
#[derive(Clone, Copy)]
enum Known {
    Flag(&'static Flag),
    Removed(Replacement),
    Ignored,
}

impl Known {
    fn find(name: &str) -> Option<Self> {
        if removed::IGNORED.contains(&name) {
            return Some(Known::Ignored);
        }
        Flag::find(name).map(Known::Flag).or_else(|| removed::replacement(name).map(Known::Removed))
    }

    fn is_bool(self) -> bool {
        match self {
            Known::Flag(flag) => flag.is_bool(),
            Known::Removed(replacement) => replacement.is_bool(),
            Known::Ignored => true,
        }
    }
}

impl Settings {
    /// Parses `args` up to the first argument that is not a flag. Returns the remaining arguments, or `None`
    /// if help is requested.
    fn read_args<'a>(&mut self, args: &'a [String]) -> Result<Option<&'a [String]>, FlagError> {
        let mut rest = args;
        while let Some((arg, tail)) = rest.split_first() {
            let Some(name) = arg.strip_prefix('-').filter(|name| !name.is_empty()) else {
                break;
            };
            rest = tail;
            if name == "-" {
                break;
            }
            let name = name.trim_prefix('-');
            if name.starts_with(['-', '=']) {
                return Err(FlagError::Usage(format!("bad flag syntax: {arg}")));
            }
            let (name, value) = match name.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (name, None),
            };
            let known = match Known::find(name) {
                Some(known) => known,
                None if matches!(name, "h" | "help") => return Ok(None),
                None => return Err(undefined(name)),
            };
            let value = match value {
                Some(value) => value,
                None if known.is_bool() => "true",
                None => rest
                    .split_off_first()
                    .ok_or_else(|| FlagError::Usage(format!("flag needs an argument: -{name}")))?
                    .as_str(),
            };
            self.set(name, known, value, &SettingSource::Flag)
                .map_err(|problem| Self::usage(name, known, value, &problem))?;
        }
        Ok(Some(rest))
    }

    fn usage(name: &str, known: Known, value: &str, problem: &str) -> FlagError {
        match known {
            Known::Removed(Replacement::Only(_)) => undefined(name),
            _ if known.is_bool() => {
                FlagError::Usage(format!("invalid boolean value {value:?} for -{name}: {problem}"))
            }
            _ => {
                let value = masked(name, value);
                FlagError::Usage(format!("invalid value {value:?} for flag -{name}: {problem}"))
            }
        }
    }

    /// Reads the `ETCD_*` variables. A variable for a flag that is also on the command line is an error.
    fn read_env(&mut self, env: &[(String, String)]) -> Result<(), FlagError> {
        let on_command_line = self.given.clone();
        for (name, value) in env {
            let Some(flag) = name.strip_prefix("ETCD_") else {
                continue;
            };
            if name == "ETCD_VERSION" {
                self.note(Note::EnvSpecial { name: name.clone() });
                continue;
            }
            let flag = flag.to_lowercase().replace('_', "-");
            let known = Known::find(&flag).filter(|_| *name == name.to_uppercase());
            match known {
                Some(Known::Flag(known)) if on_command_line.contains_key(known.field) => {
                    return Err(FlagError::Conflict { flag, env: name.clone() });
                }
                Some(Known::Ignored) => {}
                Some(_) if value.is_empty() => {}
                Some(Known::Removed(Replacement::Flag(known))) if self.is_given(known.field) => {
                    let old = RemovedSetting::Variable(name.clone());
                    self.note(Note::Dropped { old });
                }
                Some(known) => {
                    let set = self.set(&flag, known, value, &SettingSource::Variable(name.clone()));
                    let (name, value) = (name.clone(), masked(&flag, value));
                    match (set, known) {
                        (Ok(()), _) => self.note(Note::EnvUsed { name, value }),
                        // etcd no longer reads this variable, so an invalid value must not prevent a start.
                        (Err(_), Known::Removed(_)) => {
                            self.note(Note::Dropped { old: RemovedSetting::Variable(name) })
                        }
                        (Err(problem), _) => {
                            return Err(
                                self.invalid(format!("invalid value {value:?} for {name}: {problem}"))
                            );
                        }
                    }
                }
                None if OTHER_VARIABLES.contains(&name.as_str()) => {}
                None if misnamed::counterpart(name).is_some() => {}
                None => self.note(Note::EnvUnknown { name: name.clone() }),
            }
        }
        Ok(())
    }

    fn set(&mut self, name: &str, known: Known, value: &str, source: &SettingSource) -> Result<(), String> {
        match known {
            Known::Flag(flag) => self.set_flag(flag, value, source),
            Known::Ignored => Ok(()),
            Known::Removed(replacement) => self.set_removed(name, replacement, value, source),
        }
    }

    fn set_flag(&mut self, flag: &'static Flag, value: &str, source: &SettingSource) -> Result<(), String> {
        let value = file_name_without_key(flag.field, value);
        (flag.set)(&mut self.flags, value).map_err(|problem| hints::explain_value(flag, value, &problem))?;
        self.record(flag, value.to_owned(), source);
        Ok(())
    }

    fn record(&mut self, flag: &'static Flag, text: String, source: &SettingSource) {
        let source = source.clone();
        self.given.insert(flag.field, Given { source, text });
    }

    fn set_removed(
        &mut self,
        name: &str,
        replacement: Replacement,
        value: &str,
        source: &SettingSource,
    ) -> Result<(), String> {
        let old = match source {
            SettingSource::Variable(variable) => RemovedSetting::Variable(variable.clone()),
            _ => RemovedSetting::Flag(format!("--{name}")),
        };
        match replacement {
            Replacement::Flag(flag) => {
                self.set_flag(flag, value, source)?;
                let new = format!("--{}", flag.name());
                self.note(Note::Renamed { old, new });
            }
            // etcd has long ignored the variables, and some client programs use the same names.
            Replacement::TrustedCa(prefix) if !value.is_empty() && *source == SettingSource::Flag => {
                let new = self.set_trusted_ca(prefix, value, source)?;
                self.note(Note::Renamed { old, new });
            }
            Replacement::Gate(gate) => {
                let on = types::go::parse_bool(value).ok_or("parse error; write true or false")?;
                match source {
                    SettingSource::Flag => self.flags.feature_gates.set(gate, on),
                    _ => self.set_gate_default(gate, on),
                }
                let new = format!("--feature-gates={}={on}", gate.name());
                self.note(Note::Renamed { old, new });
            }
            Replacement::Only(allowed) if value != allowed => match source {
                // The variable may be left over from the member's bootstrap, so it is an error only if the
                // member has no data.
                SettingSource::Variable(variable) => {
                    self.removed_bootstrap_variables.push(variable.clone());
                    self.note(Note::Dropped { old });
                }
                _ => return Err("the feature was removed".into()),
            },
            Replacement::TrustedCa(_)
            | Replacement::Dropped
            | Replacement::DroppedSwitch
            | Replacement::Only(_) => {
                self.note(Note::Dropped { old });
            }
        }
        Ok(())
    }

    /// Sets a feature gate unless `--feature-gates` already sets it. etcd ignores removed variables and keys,
    /// so they must not override `--feature-gates`.
    fn set_gate_default(&mut self, gate: Gate, on: bool) {
        let mut gates = Gates::default();
        gates.set(gate, on);
        gates.extend(std::mem::take(&mut self.flags.feature_gates));
        self.flags.feature_gates = gates;
    }

    /// Translates the removed `--ca-file` or `--peer-ca-file` into two flags: one trusts the CA, the other
    /// requires certificates signed by that CA. Returns the names of both flags.
    fn set_trusted_ca(&mut self, prefix: &str, file: &str, source: &SettingSource) -> Result<String, String> {
        let mut new = Vec::new();
        for (name, value) in [("trusted-ca-file", file), ("client-cert-auth", "true")] {
            let flag = Flag::find(&format!("{prefix}{name}")).ok_or("there is no such flag")?;
            if !self.is_given(flag.field) {
                self.set_flag(flag, value, source)?;
            }
            new.push(format!("--{}", flag.name()));
        }
        Ok(new.join(" and "))
    }

    /// Path of the configuration file that the command line or the environment names.
    fn file_named(&self, env: &[(String, String)]) -> Option<String> {
        let by_env = || env.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
        let named = match self.flags.config_file.as_str() {
            "" => by_env().map_or("", |(_, path)| path),
            path => path,
        };
        (!named.is_empty()).then(|| named.to_owned())
    }

    /// Reads the settings from a configuration file. The command line (`beside`) and the environment then
    /// apply only to flags that etcd's configuration file can't set.
    fn read_file(
        mut self,
        path: String,
        read: impl Fn(&str) -> io::Result<String>,
        beside: &Settings,
        env: &[(String, String)],
    ) -> Result<Self, FlagError> {
        let text =
            read(&path).map_err(|error| self.invalid(format!("open {path}: {error} (--config-file)")))?;
        self.set_entries(&path, &text).map_err(|problem| self.invalid(format!("{path}: {problem}")))?;
        let ignored = self.set_beside_file(beside, env).map_err(|problem| self.invalid(problem))?;
        self.file = Some(path.clone());
        self.note(Note::Loaded { path, ignored });
        Ok(self)
    }

    /// Applies the flags and variables that still take effect alongside a configuration file. Returns the
    /// names of the others, which are ignored.
    fn set_beside_file(
        &mut self,
        beside: &Settings,
        env: &[(String, String)],
    ) -> Result<Vec<String>, String> {
        let flags = FLAGS.iter().filter_map(|flag| {
            let given = beside.given(flag.field)?;
            Some((flag, format!("--{}", flag.name()), given.clone()))
        });
        let variables = env.iter().filter_map(|(name, value)| {
            let flag = FLAGS.iter().find(|flag| *name == flag.variable())?;
            let source = SettingSource::Variable(name.clone());
            let text = value.clone();
            (!text.is_empty()).then(|| (flag, name.clone(), Given { source, text }))
        });
        let mut ignored = Vec::new();
        let is_file = |flag: &Flag| flag.field == "config_file";
        for (flag, name, given) in flags.chain(variables).filter(|(flag, ..)| !is_file(flag)) {
            match flag.extra_keys() {
                [_, ..] if !self.is_given(flag.field) => self
                    .set_flag(flag, &given.text, &given.source)
                    .map_err(|problem| format!("invalid value {:?} for {name}: {problem}", given.text))?,
                _ => {
                    self.note_if_shadowed(flag, &name, &given.text);
                    ignored.push(name);
                }
            }
        }
        Ok(ignored)
    }

    /// Warns about an ignored flag or variable, unless it is empty, or the setting has its value anyway.
    fn note_if_shadowed(&mut self, flag: &Flag, name: &str, text: &str) {
        let Some(key) = flag.key().or_else(|| flag.extra_keys().first().map(ToString::to_string)) else {
            return;
        };
        let mut wanted = Flags::default();
        let is_valid = (flag.set)(&mut wanted, text).is_ok();
        let [archive, used_archive] =
            [text, &self.flags.archive_url].map(|url| url.trim().trim_end_matches('/'));
        let is_same_archive = flag.field == "archive_url" && archive == used_archive;
        if text.is_empty() || is_same_archive || is_valid && !(flag.differs)(&wanted, &self.flags) {
            return;
        }
        self.note(Note::Shadowed { name: name.to_owned(), key });
        if !file::is_off(text) {
            self.unused.push(Unused { name: name.to_owned(), reason: Reason::Replaced });
        }
    }

    fn set_entries(&mut self, path: &str, text: &str) -> Result<(), file::Problem> {
        let document = file::read(text)?;
        for entry in &document.overridden {
            let (line, key) = (entry.line, entry.key.clone());
            self.note(Note::KeyOverridden { path: path.to_owned(), line, key });
            self.list_as_unused(path, entry, "is overridden by a later line");
        }
        if let Some(line) = document.later_document {
            self.note(Note::LaterDocument { path: path.to_owned(), line });
        }
        for entry in &document.later_entries {
            self.list_as_unused(path, entry, "is ignored after a line ---");
        }
        for entry in &document.entries {
            if let Some(flag) = entry.flag() {
                self.set_from_file(flag, entry)?;
                continue;
            }
            if removed::replacement(&entry.key).is_none() {
                self.list_as_unused(path, entry, "is unknown");
            }
            let (path, line, key) = (path.to_owned(), entry.line, entry.key.clone());
            let note = match removed::replacement(&key) {
                Some(replacement) => {
                    let old = RemovedSetting::Key { path, line, key };
                    match self.set_removed_from_file(replacement, entry) {
                        Some(new) => Note::Renamed { old, new },
                        None => Note::Dropped { old },
                    }
                }
                None => Note::KeyUnknown { path, line, key, hint: entry.hint() },
            };
            self.note(note);
        }
        Ok(())
    }

    fn list_as_unused(&mut self, path: &str, entry: &file::Entry, problem: &str) {
        for file::Key { line, name } in entry.keys_that_are_on() {
            self.unused
                .push(Unused { name, reason: Reason::Key(format!("in line {line} of {path} {problem}")) });
        }
    }

    fn set_from_file(&mut self, flag: &'static Flag, entry: &file::Entry) -> Result<(), file::Problem> {
        let Some(setting) = entry.setting(flag.kind)? else {
            return Ok(());
        };
        let text = setting.text();
        // etcd does not validate these two keys in a configuration file, and old files still have values from
        // earlier releases.
        if !matches!(flag.field, "v2_deprecation" | "discovery_fallback") {
            let set = match setting {
                Setting::Text(text) => (flag.set)(&mut self.flags, file_name_without_key(flag.field, &text)),
                Setting::Items(items) => (flag.set_items)(&mut self.flags, items),
            };
            set.map_err(|problem| entry.refused(flag, &text, &problem))?;
        }
        self.record(flag, text, &SettingSource::Line(entry.line));
        Ok(())
    }

    /// Sets the replacement of a removed key, and returns the replacement's name. Returns `None` if the key's
    /// value is invalid or the replacement is already set. Neither is an error, because etcd ignores removed
    /// keys.
    fn set_removed_from_file(&mut self, replacement: Replacement, entry: &file::Entry) -> Option<String> {
        let text = |kind| Some(entry.setting(kind).ok()??.text());
        match replacement {
            Replacement::Flag(flag) if !self.is_given(flag.field) => {
                self.set_from_file(flag, entry).ok()?;
                Some(flag.name())
            }
            Replacement::Gate(gate) => {
                let on = types::go::parse_bool(&text(ValueKind::Bool)?)?;
                self.set_gate_default(gate, on);
                Some(format!("feature-gates: {}={on}", gate.name()))
            }
            Replacement::Flag(_)
            | Replacement::TrustedCa(_)
            | Replacement::Dropped
            | Replacement::DroppedSwitch
            | Replacement::Only(_) => None,
        }
    }

    fn note(&mut self, note: Note) {
        self.notes.push(note);
    }

    fn invalid(&mut self, problem: String) -> FlagError {
        FlagError::Invalid { problem, notes: std::mem::take(&mut self.notes) }
    }
}

#[cfg(test)]
mod page;
#[cfg(test)]
mod tests;
