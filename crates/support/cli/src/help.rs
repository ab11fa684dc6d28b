//! Renders the help of a command, with one entry per option.
//!
//! clap's own rendering takes three to five lines per option, because it shows `[=<BOOL>]` and a default for
//! every Go-style switch.

use clap::{Arg, Command};

use crate::is_switch;
use crate::terminal::wrap;

const LINE_WIDTH: usize = 80;
/// The column at which descriptions begin. A longer name gets a line of its own.
const DESCRIPTION_COLUMN: usize = 22;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Shows only the first paragraph of each description, and examples without their purposes. Options with
    /// `hide_short_help` are only named.
    Brief,
    Full,
}

/// Renders the help of `command`, which must be built, without the options in `omitted`.
pub fn render(command: &Command, detail: Detail, omitted: &[&Arg]) -> String {
    let mut text = wrapped("", &command.get_about().map(ToString::to_string).unwrap_or_default());
    if detail == Detail::Full {
        text.push('\n');
    }
    text += &format!("{}\n", command.clone().render_usage());

    if command.has_subcommands() {
        text += "\nCommands:\n";
        for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            text += &entry(subcommand.get_name(), &about);
        }
    }

    let is_omitted = |arg: &Arg| omitted.iter().any(|it| it.get_id() == arg.get_id());
    let shown =
        command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help" && !is_omitted(it));
    let (named, described): (Vec<_>, Vec<_>) =
        shown.partition(|arg| detail == Detail::Brief && arg.is_hide_short_help_set());
    if !described.is_empty() {
        text += if detail == Detail::Full { "\nOptions:\n" } else { "\n" };
    }
    for arg in described {
        text += &entry(&syntax(arg), &description(arg, detail));
    }
    if !named.is_empty() {
        let names = named.iter().filter_map(|arg| arg.get_long()).map(|name| format!("--{name}"));
        text += &wrapped("  Also: ", &Vec::from_iter(names).join(", "));
    }

    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        text += &format!("\n{}", render_notes(&notes.to_string(), detail));
    }
    text
}

/// Wraps the paragraphs of running text. Indented paragraphs are code, and stay as they are.
fn render_notes(notes: &str, detail: Detail) -> String {
    let mut text = String::new();
    for paragraph in notes.split("\n\n") {
        let is_code = paragraph.starts_with(' ');
        if is_code && detail == Detail::Brief {
            let commands = paragraph.lines().filter(|line| !line.trim_start().starts_with('#'));
            text.extend(commands.flat_map(|line| [line, "\n"]));
            continue;
        }
        if !text.is_empty() {
            text.push('\n');
        }
        text += &if is_code { format!("{paragraph}\n") } else { wrapped("", paragraph) };
    }
    text
}

fn syntax(arg: &Arg) -> String {
    let value = arg.get_value_names().and_then(<[_]>::first).map_or("VALUE", |name| name.as_str());
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    match arg.get_long() {
        None => value.to_owned(),
        Some(long) if is_switch(arg) => format!("{short}--{long}"),
        Some(long) => format!("{short}--{long}={value}"),
    }
}

/// Describes an option. Each of its possible values gets a line.
fn description(arg: &Arg, detail: Detail) -> String {
    let help = if detail == Detail::Full { arg.get_long_help().or(arg.get_help()) } else { arg.get_help() };
    let mut text = help.map(ToString::to_string).unwrap_or_default().replace("\n\n", " ");

    let default = arg.get_default_values().first().map(|it| it.to_string_lossy()).unwrap_or_default();
    if !matches!(&*default, "" | "false" | "0") {
        text += &format!(" [default: {default}]");
    }
    if !is_switch(arg) {
        for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            let help = value.get_help().map(|help| format!(": {help}")).unwrap_or_default();
            text += &format!("\n- {}{help}", value.get_name());
        }
    }
    text
}

fn entry(name: &str, description: &str) -> String {
    let mut start = format!("  {name}  ");
    let mut text = String::new();
    if start.len() > DESCRIPTION_COLUMN {
        text = format!("  {name}\n");
        start.clear();
    }
    for line in description.split('\n') {
        text += &wrapped(&format!("{start:DESCRIPTION_COLUMN$}"), line);
        start.clear();
    }
    text
}

/// Wraps `text` into lines, of which the first begins with `start`, and the others with as many spaces.
fn wrapped(start: &str, text: &str) -> String {
    let lines = wrap(&text.replace('\n', " "), LINE_WIDTH - start.len());
    let text = start.to_owned() + &lines.join(&format!("\n{}", " ".repeat(start.len())));
    format!("{}\n", text.trim_end())
}
