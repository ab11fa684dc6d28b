//! The files of a crate must not import each other in a large circle: none of them could be read without all
//! others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// A type and the few files that implement parts of it may refer to each other.
const CIRCLE_FILES_MAX: usize = 7;

/// The path of a module or an item within its crate. That of the crate's root is empty.
type ItemPath = Vec<String>;

#[test]
fn files_of_a_crate_form_no_large_circle() {
    let mut found = Vec::new();
    for package in super::packages() {
        let targets = package["targets"].as_array().expect("targets");
        let has_only_tests = targets.iter().all(|target| target["kind"][0] == "test");
        if has_only_tests {
            continue;
        }

        let manifest = Path::new(package["manifest_path"].as_str().expect("a path"));
        let mut sources = BTreeMap::new();
        read_modules(&manifest.with_file_name("src"), &[], &mut sources);
        assert!(!sources.is_empty(), "{manifest:?} has no sources");
        let large = circles(&sources).into_iter().filter(|circle| circle.len() > CIRCLE_FILES_MAX);
        found.extend(large.map(|circle| format!("{}: {}", package["name"], circle.join(", "))));
    }
    assert!(found.is_empty(), "move what these files share to a file of its own:\n{}", found.join("\n"));
}

#[test]
fn circles_are_found_through_groups_exports_and_paths_in_code() {
    let sources = [
        ("", "pub use a::A; pub use d::D; const LIMIT: u8 = 1;"),
        ("a", "use crate::{LIMIT, b::{self, B}};"),
        ("b", "use self::inner::Inner;"),
        ("b::inner", "fn f() { super::super::c::g() }"),
        ("c", "use crate::A as Other; use crate::D;"),
        ("d", "// crate::a\n#[cfg(test)]\nmod tests {\n use crate::a::A; }"),
    ];
    let module = |name: &str| name.split_terminator("::").map(str::to_owned).collect();
    let sources = sources.map(|(name, code)| (module(name), code.to_owned()));
    assert_eq!(Vec::from_iter(circles(&sources.into())), [["a", "b", "b::inner", "c"]]);
}

/// Reads the modules in a directory, except tests and generated code.
pub(crate) fn read_modules(dir: &Path, parent: &[String], sources: &mut BTreeMap<ItemPath, String>) {
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        let module = match &*name {
            "tests" | "generated" | "bin" => continue,
            "lib" | "main" | "mod" => parent.to_vec(),
            _ => [parent, &[name]].concat(),
        };
        if path.is_dir() {
            read_modules(&path, &module, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.insert(module, fs::read_to_string(&path).expect("text"));
        }
    }
}

/// The groups of modules in which each imports each other one, directly or not. A module may import from
/// those that contain it.
fn circles(sources: &BTreeMap<ItemPath, String>) -> BTreeSet<Vec<String>> {
    let mut exports = BTreeMap::new();
    let mut used = BTreeMap::<_, Vec<_>>::new();
    for (module, source) in sources {
        let tokens = tokens(source);
        for (path, is_export) in paths(&tokens) {
            let Some(path) = absolute(&path, module, sources) else {
                continue;
            };
            let name = path.last().cloned().unwrap_or_default();
            if is_export {
                exports.insert([module, &[name.clone()][..]].concat(), path.clone());
            }
            // An export alone only lists a name.
            if !is_export || tokens.iter().filter(|token| **token == name).count() > 1 {
                used.entry(module).or_default().push(path);
            }
        }
    }
    let imports = |module: &ItemPath| {
        let files =
            used.get(module).into_iter().flatten().map(|path| defining_module(path, sources, &exports));
        files.filter(|file| !module.starts_with(file)).collect::<Vec<_>>()
    };
    let reachable = |start: &ItemPath| {
        let (mut seen, mut next) = (BTreeSet::new(), imports(start));
        while let Some(module) = next.pop() {
            if !seen.contains(&module) {
                next.extend(imports(&module));
                seen.insert(module);
            }
        }
        seen
    };
    let reachable: BTreeMap<_, _> = sources.keys().map(|module| (module, reachable(module))).collect();
    let circle = |module: &ItemPath| {
        let both_ways = reachable[module].iter().filter(|other| reachable[other].contains(module));
        both_ways.map(|other| other.join("::")).collect::<Vec<_>>()
    };
    sources.keys().map(circle).filter(|circle| !circle.is_empty()).collect()
}

/// The words, `::` and other characters of a file, without comments and without its tests.
fn tokens(source: &str) -> Vec<&str> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut tokens = Vec::new();
    for line in code.lines() {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next().filter(|_| !rest.starts_with("//")) {
            let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
            let other = if rest.starts_with("::") { 2 } else { first.len_utf8() };
            let (token, after) = rest.split_at(if word > 0 { word } else { other });
            tokens.push(token);
            rest = after.trim_start();
        }
    }
    tokens
}

/// All paths with `::`, and whether each is in a `pub use`.
fn paths<'a>(tokens: &[&'a str]) -> Vec<(Vec<&'a str>, bool)> {
    let (mut paths, mut at) = (Vec::new(), 0);
    while at < tokens.len() {
        if tokens.get(at + 1) != Some(&"::") {
            at += 1;
            continue;
        }
        let is_export = matches!(tokens[..at], [.., "pub", "use"] | [.., "pub", "(", _, ")", "use"]);
        let mut found = Vec::new();
        read_tree(tokens, &mut at, Vec::new(), &mut found);
        paths.extend(found.into_iter().map(|path| (path, is_export)));
    }
    paths
}

/// Reads `a::b` or `a::{b, c::d}`.
fn read_tree<'a>(tokens: &[&'a str], at: &mut usize, mut path: Vec<&'a str>, found: &mut Vec<Vec<&'a str>>) {
    while let Some(&token) = tokens.get(*at) {
        *at += 1;
        if token == "{" {
            while tokens.get(*at).is_some_and(|token| *token != "}") {
                match tokens[*at] {
                    "," => *at += 1,
                    "as" => *at += 2,
                    _ => read_tree(tokens, at, path.clone(), found),
                }
            }
            *at += 1;
            return;
        }
        path.push(token);
        if tokens.get(*at) != Some(&"::") {
            return found.push(path);
        }
        *at += 1;
    }
}

/// `None` if the path does not begin in this crate.
fn absolute(path: &[&str], module: &[String], sources: &BTreeMap<ItemPath, String>) -> Option<ItemPath> {
    let mut absolute = module.to_vec();
    for (number, segment) in path.iter().enumerate() {
        match *segment {
            "crate" => absolute.clear(),
            "super" => absolute.truncate(absolute.len().saturating_sub(1)),
            "self" => {}
            name => {
                absolute.push(name.to_owned());
                if number == 0 && !sources.contains_key(&absolute) {
                    return None;
                }
            }
        }
    }
    Some(absolute)
}

fn defining_module(
    path: &[String],
    sources: &BTreeMap<ItemPath, String>,
    exports: &BTreeMap<ItemPath, ItemPath>,
) -> ItemPath {
    let length = (1..=path.len()).rfind(|length| sources.contains_key(&path[..*length])).unwrap_or(0);
    match path.get(..=length).and_then(|item| exports.get(item)) {
        Some(origin) if origin.len() > length + 1 => defining_module(origin, sources, exports),
        _ => path[..length].to_vec(),
    }
}
