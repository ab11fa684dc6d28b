//! Tests of the documentation: its commands run, errors that clients see and warnings that require action are
//! explained, links are valid, and the tests and files that it names exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use docs_tests::members::{Member, start, yaml};
use docs_tests::page::{Block, ELSEWHERE, Kind, blocks};
use docs_tests::programs::Programs;
use docs_tests::{needs, read, repository, sandbox};
use libtest_mimic::{Failed, Trial};
use pulldown_cmark::{Event, Options, Parser, Tag};
use regex::Regex;

type Told = Result<(), Failed>;

/// Pages that are for whatever `etcdctl` a reader has: their commands are run with etcd's own, too.
const FOR_ANY_TOOL: [&str; 2] = ["docs/reference/ports.md", "docs/zh-TW/ports.md"];

/// `lacks` says why the commands can't run on this machine, if so.
pub(crate) fn trials(
    programs: &'static Result<Programs, String>,
    lacks: &Option<String>,
) -> Result<Vec<Trial>, String> {
    let others: &'static Result<Programs, String> =
        Box::leak(Box::new(programs.as_ref().map_err(Clone::clone).and_then(Programs::with_etcds_tools)));
    let mut trials = vec![
        Trial::test("every_error_is_explained_in_both_languages", every_error),
        Trial::test("warnings_that_require_action_are_explained_in_both_languages", warnings),
        Trial::test("log_messages_on_the_pages_are_in_the_sources", explained_messages),
        Trial::test("what_is_run_elsewhere_takes_another_machine", elsewhere),
        Trial::test("pages_show_no_scaffolding_of_tests", scaffolding),
        Trial::test("every_page_is_in_the_summary", summary),
        Trial::test("figures_in_the_readme_are_those_of_the_performance_page", readme_figures),
        Trial::test("every_link_leads_somewhere", links),
        Trial::test("etcdctl_docs_prints_every_page_and_section_that_is_referred_to", move || {
            references(programs.as_ref().map_err(Failed::from)?)
        }),
        Trial::test("every_test_and_file_that_is_named_is_there", names),
        Trial::test("code_on_the_pages_is_from_tested_programs", program_code),
    ];
    for page in pages()? {
        let Some(name) = trial_name(&page)? else {
            continue;
        };

        if FOR_ANY_TOOL.contains(&&*shown(&page)) {
            let (name, page) = (format!("{name} with etcd's own tools"), page.clone());
            let run = move || run(others.as_ref().map_err(Failed::from)?, &page);
            trials.push(needs::trial_with_etcd(&name, run));
        }
        let starts_etcds = read(&shown(&page)).is_ok_and(|text| text.contains("go-etcd"));
        let run = move || run(programs.as_ref().map_err(Failed::from)?, &page);
        trials.push(if starts_etcds {
            needs::trial_with_etcd(&name, run)
        } else {
            needs::trial(&name, lacks.clone(), run)
        });
    }
    Ok(trials)
}

/// The name of the trial that runs a page's commands, or `None` if none can run here. The name counts the
/// blocks that are left out, so that "ok" claims no more than was run.
fn trial_name(page: &Path) -> Result<Option<String>, String> {
    let name = format!("the_commands_of {}", shown(page));
    let blocks = page_blocks(page).map_err(|error| format!("{name}: {error}"))?;
    let left_out = blocks.iter().filter(|block| block.kind == Kind::Elsewhere).count();

    Ok(match left_out {
        _ if left_out == blocks.len() => None,
        0 => Some(name),
        _ => Some(format!("{name} except {left_out} of {} blocks", blocks.len())),
    })
}

/// Every page for users.
pub(crate) fn pages() -> Result<Vec<PathBuf>, String> {
    let mut pages = files("docs", "md")?;
    pages.push(repository("README.md"));
    pages.sort();
    Ok(pages)
}

/// Every file of Markdown that is ours.
fn texts() -> Result<Vec<PathBuf>, String> {
    let mut texts = Vec::new();
    for folder in ["docs", "deploy", "crates"] {
        texts.extend(files(folder, "md")?);
    }
    let top = ["README", "ARCHITECTURE", "STYLE", "CHANGELOG", "CONTRIBUTING", "SECURITY"];
    texts.extend(top.map(|name| repository(&format!("{name}.md"))));
    Ok(texts)
}

/// The files below a folder of the repository whose names end this way.
fn files(folder: &str, extension: &str) -> Result<Vec<PathBuf>, String> {
    let mut found = Vec::new();
    let mut folders = vec![repository(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).map_err(|error| error.to_string())? {
            let path = entry.map_err(|error| error.to_string())?.path();
            if path.extension().is_some_and(|found| found == extension) {
                found.push(path);
            } else if path.is_dir() {
                folders.push(path);
            }
        }
    }
    Ok(found)
}

/// A page's name in the repository.
pub(crate) fn shown(page: &Path) -> String {
    let root = repository("");
    page.trim_prefix(root).display().to_string()
}

pub(crate) fn page_blocks(page: &Path) -> Result<Vec<Block>, String> {
    let text = fs::read_to_string(page).map_err(|error| error.to_string())?;
    blocks(&text)
}

fn run(programs: &Programs, page: &Path) -> Told {
    let blocks = page_blocks(page)?;

    // The page about ports is about the members of Compose.
    let prelude = if page.ends_with("ports.md") {
        start(&Member::of_compose(&yaml(&read("deploy/compose/docker-compose.yml")?)?))
    } else {
        String::new()
    };
    Ok(sandbox::run(programs, &prelude, &blocks)?)
}

/// A block may only be left out for a program that a test can't have.
fn elsewhere() -> Told {
    for page in pages()? {
        for block in page_blocks(&page)?.iter().filter(|block| block.kind == Kind::Elsewhere) {
            let mut words = block.commands.split_whitespace();
            let needs_another =
                words.any(|word| ELSEWHERE.contains(&word.rsplit('/').next().unwrap_or_default()));
            assert!(needs_another, "{} line {}: run it here", shown(&page), block.line);
        }
    }
    Ok(())
}

/// Readers type what they see, so the harness does the waiting and the filtering.
fn scaffolding() -> Told {
    let scaffolding = Regex::new(r"/dev/null|\|\| true|\buntil |\bsleep |\| *(grep|cut|awk|sed|head)\b")?;
    let mut found = Vec::new();
    for page in pages()? {
        let blocks = page_blocks(&page)?;
        let visible = blocks.iter().filter(|block| block.kind != Kind::Hidden);
        let bad = visible.filter(|block| scaffolding.is_match(&block.commands));
        found.extend(bad.map(|block| format!("{} line {}", shown(&page), block.line)));
    }
    assert!(found.is_empty(), "scaffolding in:\n{}", found.join("\n"));
    Ok(())
}

/// The page that explains errors and warnings.
const TROUBLESHOOTING: [&str; 2] = ["docs/reference/messages.md", "docs/zh-TW/messages.md"];

/// Warnings and errors of the log that the pages leave out, because they say what to do, or the server
/// recovers without help.
const NO_ACTION: &str = include_str!("../no_action.txt");

fn every_error() -> Told {
    let source = read("crates/core/types/src/error.rs")?;
    let row = Regex::new(r#"\w+: \w+,\s+"([^"]+)";"#).expect("a pattern");
    let texts: Vec<_> = row.captures_iter(&source).map(|found| found[1].to_owned()).collect();
    assert!(texts.len() > 60, "the table was not found");
    for page in TROUBLESHOOTING {
        let page_text = read(page)?;
        for text in &texts {
            assert!(page_text.contains(&format!("`{text}`")), "{page} does not explain {text:?}");
        }
    }
    Ok(())
}

/// A warning or an error in the log.
struct LogLine {
    /// The last text among the arguments of the macro.
    message: String,
    has_cure: bool,
}

/// The calls of `warn!` and `error!` in a source file.
fn said(source: &str) -> Vec<LogLine> {
    let begin = Regex::new(r"\b(?:warn|error)!\(").expect("a pattern");
    let text = Regex::new(r#""((?:[^"\\]|\\(?s:.))*)""#).expect("a pattern");
    let broken = Regex::new(r"\\\n\s*").expect("a pattern");
    let cure = Regex::new(r"(^|,)\s*[%?]?cure\s*[=,]").expect("a pattern");
    let line = |start: usize| {
        let body = arguments(&source[start..]);
        let found = text.captures_iter(body).last()?;
        let message = broken.replace_all(&found[1], "").into_owned();
        Some(LogLine { message, has_cure: cure.is_match(body) })
    };
    begin.find_iter(source).filter_map(|found| line(found.end())).collect()
}

/// The arguments of a macro, up to the parenthesis that closes it.
fn arguments(source: &str) -> &str {
    let (mut depth, mut is_text, mut is_escaped) = (1, false, false);
    for (place, character) in source.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_text = !is_text,
            '(' if !is_text => depth += 1,
            ')' if !is_text => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return &source[..place];
        }
    }
    source
}

/// All warnings and errors that the product logs.
fn log_lines() -> Result<Vec<LogLine>, Failed> {
    let is_test =
        |path: &Path| path.ends_with("tests.rs") || path.components().any(|part| part.as_os_str() == "tests");
    let mut lines = Vec::new();
    for path in files("crates", "rs")?.iter().filter(|path| !is_test(path)) {
        let source = fs::read_to_string(path)?;
        let code = source.split("#[cfg(test)]").next().unwrap_or_default();
        lines.extend(said(code));
    }
    assert!(lines.len() > 60, "the sources were not found");
    Ok(lines)
}

/// A line with the field `cure` explains itself, and needs no row.
fn warnings() -> Told {
    let lines = log_lines()?;
    let is_logged = |listed: &str| lines.iter().any(|line| line.message == listed);
    let needless: Vec<&str> = NO_ACTION.lines().filter(|listed| !is_logged(listed)).collect();
    assert!(needless.is_empty(), "not in the sources:\n{}", needless.join("\n"));

    let without_cure = lines.into_iter().filter(|line| !line.has_cure);
    let messages: BTreeSet<String> = without_cure.map(|line| line.message).collect();
    let needs_action = |message: &&String| !NO_ACTION.lines().any(|line| line == *message);
    let mut missing: Vec<String> = Vec::new();
    for page in TROUBLESHOOTING {
        let text = read(page)?;
        let is_missing =
            |message: &&String| sentence(message).is_some_and(|sentence| !text.contains(sentence));
        let found = messages.iter().filter(needs_action).filter(is_missing);
        missing.extend(found.map(|message| format!("{page}: {message}")));
    }
    assert!(missing.is_empty(), "not explained:\n{}", missing.join("\n"));
    Ok(())
}

/// The first column of the tables headed `msg`. An ellipsis there stands for the parts that vary.
fn explained_messages() -> Told {
    let messages: Vec<String> = log_lines()?.into_iter().map(|line| line.message).collect();
    let quoted = Regex::new("`([^`]+)`").expect("a pattern");
    let mut unknown = Vec::new();
    for page in TROUBLESHOOTING {
        let text = read(page)?;
        assert!(text.contains("\n\n| msg |"), "{page}: the tables were not found");

        let tables = text.split("\n\n").filter(|part| part.starts_with("| msg |"));
        let cells = tables.flat_map(|table| table.lines().skip(2).filter_map(|row| row.split(" | ").next()));
        for found in cells.flat_map(|cell| quoted.captures_iter(cell)) {
            let is_part = |message: &String| found[1].split('…').all(|part| message.contains(part));
            if !messages.iter().any(is_part) {
                unknown.push(format!("{page}: {}", &found[1]));
            }
        }
    }
    assert!(unknown.is_empty(), "not in the sources:\n{}", unknown.join("\n"));
    Ok(())
}

/// The longest part of a message that is the same each time; what is all made up elsewhere has none.
fn sentence(message: &str) -> Option<&str> {
    let parts = message.split(['{', '}']).step_by(2).map(str::trim);
    let part = parts.max_by_key(|part| part.len())?;
    let sentence = part.split_inclusive(". ").next()?.trim();
    (sentence.len() >= 6).then_some(sentence)
}

/// The README's table repeats rows of the page on performance, so a new measurement has to change both.
fn readme_figures() -> Told {
    let (readme, performance) = (read("README.md")?, read("docs/reference/performance.md")?);

    let header = Regex::new(r"\| (etcd [\d.]+) \| (Keelson [\d.]+) \|")?;
    let (_, releases) = header.captures(&readme).ok_or("the table was not found")?.extract::<2>();
    for release in releases {
        assert!(performance.contains(&format!("**{release}**")), "the figures are not those of {release}");
    }

    let row = Regex::new(r"(?m)^\| \[.*performance\.md#.*( \| .+ \| .+ \|)$")?;
    let rows = Vec::from_iter(row.captures_iter(&readme));
    assert_eq!(rows.len(), 3);
    for row in rows {
        assert!(performance.contains(&row[1]), "the page on performance has other figures: {}", &row[0]);
    }
    Ok(())
}

/// Every page of `docs` is in the summary, so that links also work in the rendered manual.
fn summary() -> Told {
    let summary = read("docs/SUMMARY.md")?;
    let design_notes =
        read("docs/internals/index.md")?.replace("](", "](internals/").replace("internals/../", "");
    let contents = summary + &design_notes;
    let is_missing = |name: &String| !contents.contains(&format!("({name})"));
    let names = files("docs", "md")?.into_iter().map(|page| shown(&page));
    let names = names.filter_map(|name| Some(name.strip_prefix("docs/")?.to_owned()));
    let missing: Vec<String> = names.filter(|name| name != "SUMMARY.md").filter(is_missing).collect();
    assert!(missing.is_empty(), "in no summary: {missing:?}");
    Ok(())
}

/// A link leads to a file of the repository, and behind `#` to a heading in it.
fn links() -> Told {
    let mut dead = Vec::new();
    for text in texts()? {
        let page = fs::read_to_string(&text)?;
        for link in targets(&page).filter(|link| !link.contains("://")) {
            let (path, heading) = link.split_once('#').unwrap_or((&link, ""));
            let target = match path {
                "" => text.clone(),
                path => text.with_file_name("").join(path),
            };
            let leads = target.exists() && (heading.is_empty() || headings(&target)?.contains(heading));
            if !leads {
                dead.push(format!("{}: {link}", shown(&text)));
            }
        }
    }
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
    Ok(())
}

/// The sections that the programs and deployment files of the previous release refer to.
const RELEASED_REFERENCES: &str = include_str!("../released_references.txt");

/// Messages, alerts and deployment files refer to the manual, and `etcdctl docs` has to find each reference.
fn references(programs: &Programs) -> Told {
    let mut sources = files("crates", "rs")?;
    // The unit tests of the command make up pages.
    sources.retain(|path| !shown(path).starts_with("crates/tools/etcdctl/src/manual"));
    sources.extend(files("crates", "js")?);
    for extension in ["yml", "yaml", "tpl", "txt", "json", "env", "service"] {
        sources.extend(files("deploy", extension)?);
    }
    sources.extend(pages()?);

    let continued_string = Regex::new(r"\\\n\s*")?;
    let reference = Regex::new(r"[^/[:word:]](?-u)(docs/[\w/-]+\.md(?:#[\w-]+)?)")?;
    let mut references: BTreeSet<String> = RELEASED_REFERENCES.lines().map(str::to_owned).collect();
    for source in sources {
        let text = fs::read_to_string(source)?;
        let text = continued_string.replace_all(&text, "");
        references.extend(reference.captures_iter(&text).map(|found| found[1].to_owned()));
    }
    references.remove("docs/SUMMARY.md");
    assert!(references.len() > 50, "the sources were not found");

    let mut unresolved = Vec::new();
    for reference in references {
        let output = Command::new(programs.path().join("etcdctl")).args(["docs", &reference]).output()?;
        if !output.status.success() || output.stdout.starts_with(b"No page has this name") {
            unresolved.push(reference);
        }
    }
    assert!(unresolved.is_empty(), "etcdctl docs does not find:\n{}", unresolved.join("\n"));
    Ok(())
}

fn targets(page: &str) -> impl Iterator<Item = String> {
    Parser::new_ext(page, Options::ENABLE_TABLES).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => Some(dest_url.into_string()),
        _ => None,
    })
}

/// The anchors of a page: the explicit ones, and its headings without punctuation, in lower case and with
/// dashes.
fn headings(page: &Path) -> Result<BTreeSet<String>, Failed> {
    let page = fs::read_to_string(page)?;
    let headings = page.lines().filter_map(|line| line.strip_prefix('#'));
    let as_linked = |heading: &str| -> String {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|kept| kept.is_alphanumeric() || " -_".contains(*kept));
        kept.map(|kept| if kept == ' ' { '-' } else { kept }).collect()
    };
    let explicit = page.lines().filter_map(|line| line.strip_prefix("<a id=\"")?.split('"').next());
    Ok(headings.map(as_linked).chain(explicit.map(str::to_owned)).collect())
}

/// Rust, Go and Python on a page are excerpts of sources, examples or documentation that other tests compile.
fn program_code() -> Told {
    /// The lines without indentation, comment marks, and the lines that rustdoc hides.
    fn bare(code: &str) -> String {
        let lines = code.lines().map(|line| line.trim_start_matches("//!").trim_start_matches("///").trim());
        let visible = lines.filter(|line| !line.starts_with("# "));
        visible.collect::<Vec<_>>().join("\n")
    }

    let mut sources = String::new();
    for (folder, extension) in [
        ("crates/core/state_machine/src", "rs"),
        ("crates/member/grpc_api/src", "rs"),
        ("crates/net/client/examples", "rs"),
        ("crates/tools/keelson", "rs"),
        ("testing/suites/clients/fixture", "py"),
        ("testing/suites/clients/go/fixture", "go"),
        ("testing/suites/clients/go/registry", "go"),
        ("testing/suites/clients/registry", "py"),
    ] {
        for file in files(folder, extension)? {
            sources += &bare(&fs::read_to_string(file)?);
        }
    }

    let block = Regex::new("(?s)```(?:rust|go|python)\n(.*?)```").expect("a pattern");
    let mut count = 0;
    for page in pages()? {
        for found in block.captures_iter(&fs::read_to_string(&page)?) {
            let (page, code) = (shown(&page), &found[1]);
            assert!(sources.contains(&bare(code)), "{page}: not in a tested program:\n{code}");
            count += 1;
        }
    }
    assert!(count > 0, "no code was found");
    Ok(())
}

/// A test's name has four words or more; what begins with a program's name is a metric. A script's name is
/// its file's.
fn names() -> Told {
    let mut known = BTreeSet::new();
    let word = Regex::new("[a-z0-9_]+").expect("a pattern");
    let sources = [files("crates", "rs")?, files("testing", "rs")?, files("xtask", "rs")?];
    for source in sources.into_iter().flatten() {
        let source = fs::read_to_string(source)?;
        known.extend(word.find_iter(&source).map(|word| word.as_str().to_owned()));
    }
    for script in files("testing/conformance/scripts", "txt")? {
        known.extend(script.file_stem().map(|name| name.to_string_lossy().into_owned()));
    }
    let named =
        Regex::new("`(?:([a-z0-9]+(?:_[a-z0-9]+){3,})|((?:crates|deploy|docs|testing)/[A-Za-z0-9_./-]+))`")
            .expect("a pattern");
    let is_metric =
        |name: &str| ["etcd_", "grpc_", "process_"].iter().any(|program| name.starts_with(program));
    let mut missing = Vec::new();
    // The style guide names tests that are examples.
    let texts = texts()?.into_iter().filter(|text| !text.ends_with("STYLE.md"));
    for text in texts {
        for found in named.captures_iter(&fs::read_to_string(&text)?) {
            let is_there = match (found.get(1), found.get(2)) {
                (Some(name), _) => is_metric(name.as_str()) || known.contains(name.as_str()),
                (_, Some(path)) => repository(path.as_str()).exists(),
                (None, None) => true,
            };
            if !is_there {
                missing.push(format!("{}: {}", shown(&text), &found[0]));
            }
        }
    }
    assert!(missing.is_empty(), "not there:\n{}", missing.join("\n"));
    Ok(())
}
