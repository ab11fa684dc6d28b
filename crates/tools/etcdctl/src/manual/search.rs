//! Finds the sections of the manual that best answer a question.
//!
//! The text of a section is scored by BM25: a rare word counts more than a common one, and a short section
//! ranks above a long one that mentions the word as often. A match in one of the section's *titles* counts
//! extra. The titles are its heading, the [symptoms](mod@symptoms) that link to it, and those of its
//! [messages](super::messages) that the query quotes. Finally, guides and runbooks are preferred to the
//! reference.

use std::collections::{BTreeMap, BTreeSet};

use super::messages::{is_quoted, messages_by_section};
use super::symptoms::{self, symptoms};
use super::terms::{phrase, synonyms, terms};
use super::{Page, Section};

/// Further words of a query are ignored, because each word takes a pass over all sections.
const WORDS_MAX: usize = 32;

/// A shorter word must match exactly, so that "add" does not find "address".
const PREFIX_LEN_MIN: usize = 5;

/// BM25's usual parameters: how quickly repetitions stop counting, and how much a section's length matters.
const SATURATION: f64 = 1.2;
const LENGTH_WEIGHT: f64 = 0.75;

/// A word in a title counts up to this many times as much as the best possible match in the text.
const TITLE_WEIGHT: f64 = 2.0;

/// A synonym counts this much, relative to the word that was typed.
const SYNONYM_WEIGHT: f64 = 0.7;

/// The factor for a section that contains the query verbatim, or explains a message that the query quotes.
const PHRASE_FACTOR: f64 = 2.0;

/// The factor for each further section of one page, so that one page does not fill the top of the list.
const REPETITION_FACTOR: f64 = 0.75;

/// The factors for pages that are less likely than a guide or a runbook to answer a question.
const PAGE_FACTORS: [(&str, f64); 7] = [
    ("docs/developing/", 0.9),
    ("docs/reference/", 0.65),
    // This page matches many words, but only leads to the answers.
    (symptoms::PATH, 0.4),
    ("docs/internals/", 0.4),
    ("docs/formats/", 0.4),
    ("ARCHITECTURE", 0.4),
    ("CHANGELOG", 0.4),
];

/// The guides for one platform, each with the words that name the platform. These guides repeat the general
/// tasks, so they are preferred only if the query names their platform.
const PLATFORMS: [(&str, &str); 6] = [
    ("operating/docker", "docker compose swarm container bitnami image"),
    ("operating/kubernetes", "kubernetes k8s helm pod pvc argo"),
    ("operating/takeover", "bitnami apisix milvus mayastor"),
    ("operating/kubeadm", "kubeadm kube apiserver kubernetes k8s"),
    ("operating/zeabur", "zeabur"),
    ("operating/patroni", "patroni postgres postgresql spilo"),
];
const NAMED_PLATFORM_FACTOR: f64 = 1.3;
const OTHER_PLATFORM_FACTOR: f64 = 0.6;

/// The factor for a translated page if the query is in English.
const TRANSLATION_FACTOR: f64 = 0.3;

pub struct Index<'a> {
    entries: Vec<Entry<'a>>,
    average_len: f64,
}

pub struct Entry<'a> {
    pub page: &'a Page,
    pub section: Section,
    /// The terms of the section's text and of its page's title.
    text: Counts,
    titles: Vec<Counts>,
    messages: Vec<String>,
}

/// How often each term occurs in a text.
struct Counts {
    by_term: BTreeMap<String, usize>,
    len: usize,
}

/// A word of the query: its own term and its synonyms, each with the score of a perfect match.
struct Word(Vec<(String, f64)>);

impl<'a> Index<'a> {
    pub fn new(pages: &'a [Page]) -> Self {
        let symptoms =
            pages.iter().find(|page| page.path == symptoms::PATH).map(symptoms).unwrap_or_default();
        let mut entries = Vec::new();
        for page in pages {
            for (section, messages) in page.sections().into_iter().zip(messages_by_section(page)) {
                let reference = page.reference(&section);
                let linking = symptoms.iter().filter(|symptom| symptom.references.contains(&reference));
                let mut titles = vec![Counts::of(&section.heading)];
                titles.extend(linking.map(|symptom| Counts::of(&symptom.description)));
                let text = Counts::of(&format!("{} {}", page.title, section.text));
                entries.push(Entry { page, section, text, titles, messages });
            }
        }
        let average_len = entries.iter().map(|it| it.text.len).sum::<usize>() as f64 / entries.len() as f64;
        Self { entries, average_len }
    }

    /// Returns the sections that match any word of the query, with the best match first.
    pub fn search(&self, query: &str) -> Vec<&Entry<'a>> {
        let query = query.to_lowercase();
        let typed: BTreeSet<String> = terms(&query).into_iter().take(WORDS_MAX).collect();
        let words: Vec<Word> = typed.iter().map(|term| self.word(term)).collect();
        let query_phrase = phrase(&query);

        let mut scored = Vec::new();
        for entry in &self.entries {
            let quoted = entry.messages.iter().filter(|message| is_quoted(message, &query_phrase));
            let quoted: Vec<Counts> = quoted.map(|message| Counts::of(message)).collect();
            let titles = entry.titles.iter().chain(&quoted);
            let mut score = self.text_score(&entry.text, &words) + TITLE_WEIGHT * title_score(titles, &words);
            score *= page_factor(entry.page, &query, &typed);
            if score > 0.0 {
                let is_verbatim = !quoted.is_empty() || entry.section.text.to_lowercase().contains(&query);
                scored.push((entry, if is_verbatim { score * PHRASE_FACTOR } else { score }));
            }
        }
        scored.sort_by(|a, b| b.1.total_cmp(&a.1));

        let mut factors = BTreeMap::new();
        for (entry, score) in &mut scored {
            let factor = factors.entry(entry.page.path).or_insert(1.0);
            *score *= *factor;
            *factor *= REPETITION_FACTOR;
        }
        scored.sort_by(|a, b| b.1.total_cmp(&a.1));
        scored.into_iter().map(|(entry, _)| entry).collect()
    }

    fn word(&self, term: &str) -> Word {
        let rarity = self.rarity(term);
        let mut forms = vec![(term.to_owned(), rarity)];
        for synonym in synonyms(term) {
            // A rare synonym must not outweigh the word that was typed.
            let weight = SYNONYM_WEIGHT * self.rarity(&synonym).min(rarity);
            forms.push((synonym, weight));
        }
        Word(forms)
    }

    fn rarity(&self, term: &str) -> f64 {
        let containing = self.entries.iter().filter(|entry| entry.text.count(term) > 0).count();
        ((self.entries.len() + 1) as f64 / (containing as f64 + 0.5)).ln()
    }

    fn text_score(&self, text: &Counts, words: &[Word]) -> f64 {
        let relative_len = text.len as f64 / self.average_len;
        let damping = SATURATION * (1.0 - LENGTH_WEIGHT + LENGTH_WEIGHT * relative_len);
        words.iter().map(|word| word.score(text, |count| count / (count + damping))).sum()
    }
}

/// Scores the title that matches best. A title counts more the more of it the query covers, so that one
/// chance word in a long title counts little.
fn title_score<'t>(titles: impl Iterator<Item = &'t Counts>, words: &[Word]) -> f64 {
    let score = |title: &Counts| {
        let scores = words.iter().map(|word| word.score(title, |count| count.min(1.0)));
        let matched: Vec<f64> = scores.filter(|score| *score > 0.0).collect();
        let coverage = (matched.len() as f64 / title.len.max(1) as f64).min(1.0);
        matched.iter().sum::<f64>() * coverage.sqrt()
    };
    titles.map(score).fold(0.0, f64::max)
}

fn page_factor(page: &Page, query: &str, typed: &BTreeSet<String>) -> f64 {
    if let Some((_, names)) = PLATFORMS.iter().find(|(topic, _)| *topic == page.topic()) {
        let is_named = terms(names).iter().any(|name| typed.contains(name));
        return if is_named { NAMED_PLATFORM_FACTOR } else { OTHER_PLATFORM_FACTOR };
    }
    if query.is_ascii() && page.path.starts_with("docs/zh-TW/") {
        return TRANSLATION_FACTOR;
    }
    PAGE_FACTORS.iter().find(|(start, _)| page.path.starts_with(start)).map_or(1.0, |(_, factor)| *factor)
}

impl Word {
    /// Scores the form that matches best. `strength` maps its number of occurrences to the range from 0 to 1.
    fn score(&self, counts: &Counts, strength: impl Fn(f64) -> f64) -> f64 {
        self.0.iter().map(|(term, weight)| weight * strength(counts.count(term) as f64)).fold(0.0, f64::max)
    }
}

impl Counts {
    fn of(text: &str) -> Self {
        let terms = terms(text);
        let len = terms.len();
        let mut by_term = BTreeMap::new();
        for term in terms {
            *by_term.entry(term).or_default() += 1;
        }
        Self { by_term, len }
    }

    /// Also counts the terms that begin with this one, so that "defrag" finds "defragmentation", and a single
    /// Chinese character finds its pairs.
    fn count(&self, term: &str) -> usize {
        if term.is_ascii() && term.len() < PREFIX_LEN_MIN {
            return self.by_term.get(term).copied().unwrap_or(0);
        }
        let following = self.by_term.range(term.to_owned()..);
        following.take_while(|(found, _)| found.starts_with(term)).map(|(_, count)| count).sum()
    }
}

#[cfg(test)]
mod tests;
