//! The metrics of a server: parses `/metrics`, and selects series as Prometheus queries do.

use std::collections::{BTreeMap, BTreeSet};

use crate::server::Server;

/// All metrics of a server at one moment.
#[derive(Debug, Default)]
pub struct Scrape {
    /// The types of the metric families, by name.
    pub kinds: BTreeMap<String, String>,
    pub samples: Vec<Sample>,
}

/// One value of a series.
#[derive(Debug)]
pub struct Sample {
    /// The name of the family, with the suffix that series of a histogram have.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub value: f64,
}

impl Scrape {
    /// Reads the metrics from a server's port for metrics.
    pub async fn of(server: &Server) -> Result<Self, String> {
        Self::parse(&server.page("/metrics").await?)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut scrape = Scrape::default();
        for line in text.lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                let (name, kind) = family.split_once(' ').ok_or(line)?;
                scrape.kinds.insert(name.to_owned(), kind.to_owned());
            } else if !line.starts_with('#') {
                scrape.samples.push(Sample::parse(line).ok_or(line)?);
            }
        }
        Ok(scrape)
    }

    /// The samples of a family. A histogram has some with different suffixes.
    pub fn of_family(&self, name: &str) -> impl Iterator<Item = &Sample> {
        let is_histogram = self.kinds.get(name).is_some_and(|kind| kind == "histogram");
        let suffixes: &[&str] = if is_histogram { &["_bucket", "_sum", "_count"] } else { &[""] };
        self.samples.iter().filter(move |sample| {
            let suffix = sample.name.strip_prefix(name);
            suffix.is_some_and(|suffix| suffixes.contains(&suffix))
        })
    }

    /// The upper bounds of a histogram's buckets, without infinity.
    pub fn bounds(&self, name: &str) -> BTreeSet<String> {
        let bounds = self.of_family(name).filter_map(|sample| sample.labels.get("le"));
        bounds.filter(|bound| *bound != "+Inf").cloned().collect()
    }

    /// The samples that a selector matches.
    pub fn select(&self, selector: Selector) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| matches(selector, sample))
    }
}

impl Sample {
    /// Parses a line. Label values with quotation marks or line breaks are not supported, because servers
    /// have none.
    fn parse(line: &str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = match series.split_once('{') {
            None => (series, ""),
            Some((name, labels)) => (name, labels.strip_suffix("\"}")?),
        };
        let pairs = labels.split("\",").filter(|pair| !pair.is_empty());
        let labels = pairs.map(|pair| {
            let (label, value) = pair.split_once("=\"")?;
            Some((label.to_owned(), value.to_owned()))
        });
        Some(Sample {
            name: name.to_owned(),
            labels: labels.collect::<Option<_>>()?,
            value: value.replace("Inf", "inf").parse().ok()?,
        })
    }
}

/// A selector as in a Prometheus query: the name of a series, and conditions on its labels.
pub type Selector = (&'static str, &'static [Label]);

/// A condition on a label, which comes first.
#[derive(Clone, Copy, Debug)]
pub enum Label {
    /// The label exists. This is needed where a query groups by it.
    Exists(&'static str),
    Is(&'static str, &'static str),
    IsNot(&'static str, &'static str),
    IsOneOf(&'static str, &'static [&'static str]),
}

fn matches((name, conditions): Selector, sample: &Sample) -> bool {
    let value = |label: &str| sample.labels.get(label).map_or("", String::as_str);
    let holds = |condition: &Label| match *condition {
        Label::Exists(label) => !value(label).is_empty(),
        Label::Is(label, wanted) => value(label) == wanted,
        Label::IsNot(label, other) => value(label) != other,
        Label::IsOneOf(label, any) => any.contains(&value(label)),
    };
    sample.name == name && conditions.iter().all(holds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_selected_by_name_and_labels() {
        let text = "# HELP a x\n# TYPE a histogram\na_bucket{m=\"P\",le=\"0.5\"} 1\n\
                    a_bucket{m=\"P\",le=\"+Inf\"} 2\n\
                    a_sum{m=\"P\"} 0.25\na_count{m=\"P\"} 2\n# TYPE a_size gauge\na_size 3e+09\n";
        let scrape = Scrape::parse(text).unwrap();
        assert_eq!(scrape.of_family("a").count(), 4);
        assert_eq!(Vec::from_iter(scrape.bounds("a")), ["0.5"]);
        let count = |selector: Selector| scrape.select(selector).count();
        assert_eq!(count(("a_bucket", &[Label::Is("m", "P"), Label::Exists("le")])), 2);
        assert_eq!(count(("a_bucket", &[Label::IsNot("m", "P")])), 0);
        assert_eq!(count(("a_count", &[Label::IsOneOf("m", &["G", "P"])])), 1);
        assert_eq!(scrape.select(("a_size", &[])).next().unwrap().value, 3e9);
        assert!(Scrape::parse("a{b=c} 1\n").is_err());
    }
}
