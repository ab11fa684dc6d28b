//! Takes commands and variables from the guide, so that the tests run what it shows.

use docs_tests::members::text;
use docs_tests::read;
use libtest_mimic::Failed;
use regex::Regex;

use super::{GUIDE, template};

/// The text below a heading of the guide, with root's login and the list of three members filled in.
pub(super) struct Section(String);

impl Section {
    pub(super) fn read(heading: &str) -> Result<Self, Failed> {
        let guide = read(GUIDE)?;
        let section = guide.split("\n## ").find(|section| section.lines().next() == Some(heading));
        let section = section.ok_or(format!("the guide lacks the section {heading:?}"))?;

        let members = &template("cluster")?["spec"]["services"][0]["spec"]["env"]["ETCD_INITIAL_CLUSTER"];
        let section = Regex::new(r"\bMEMBERS\b")?.replace_all(section, text(&members["default"]));
        Ok(Self(section.replace("\\\n", "").replace("root:PASSWORD", "\"$root\"")))
    }

    fn commands(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(|line| line.trim_start().strip_prefix("$ "))
    }

    /// The first command that contains these words.
    pub(super) fn command(&self, words: &str) -> Result<String, Failed> {
        let found = self.commands().find(|command| command.contains(words));
        Ok(found.ok_or(format!("the guide lacks `{words}`"))?.to_owned())
    }

    /// The block of variables, as one line.
    pub(super) fn variables(&self) -> Result<String, Failed> {
        Ok(self.find("```ini([^`]+)")?.replace('\n', " "))
    }

    /// The variable with the value that a sentence gives it.
    pub(super) fn assignment(&self, variable: &str) -> Result<String, Failed> {
        self.find(&format!("`({variable}=[^`]+)`"))
    }

    /// The first group of the pattern.
    pub(super) fn find(&self, pattern: &str) -> Result<String, Failed> {
        let found = Regex::new(pattern)?.captures(&self.0).ok_or(format!("the guide lacks `{pattern}`"))?;
        Ok(found[1].to_owned())
    }
}
