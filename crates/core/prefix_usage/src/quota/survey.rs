//! Counts all prefixes that have a quota, in one pass over the keys. Unlike a census, a survey never merges
//! prefixes. Its memory is bounded because the keys come in order, so that few prefixes are unfinished.

use super::bounds::{Bounds, bucket_of};
use super::counts::{Count, Counts};
use super::rules::Quota;

pub struct Survey<'a> {
    bounds: &'a Bounds,
    /// The counter of each bucket when the survey began.
    written: Vec<u64>,
    /// The size of the largest prefix in each bucket.
    largest: Vec<u64>,
    /// The prefixes that may get more keys. They are nested, so there is at most one for each rule.
    unfinished: Vec<(Vec<u8>, Count)>,
    finished: Counts,
}

impl<'a> Survey<'a> {
    /// Call this before choosing the revision at which the keys are read.
    pub fn begin(bounds: &'a Bounds) -> Self {
        let written = bounds.written_by_bucket();
        let largest = vec![0; written.len()];
        Survey { bounds, written, largest, unfinished: Vec::new(), finished: Counts::default() }
    }

    /// Adds the `bytes` of the next keys, which count toward `quota`.
    pub fn add(&mut self, quota: Quota<'_>, bytes: u64) {
        let is_passed =
            |prefix: &[u8]| !quota.prefix.starts_with(prefix) && !prefix.starts_with(quota.prefix);
        self.finish_prefixes(is_passed);

        match self.unfinished.iter_mut().find(|(prefix, _)| prefix == quota.prefix) {
            Some((_, count)) => count.bytes += bytes,
            None => {
                let written = self.written[bucket_of(quota.prefix)];
                let count = Count { bytes, quota_bytes: quota.bytes, written };
                self.unfinished.push((quota.prefix.to_vec(), count));
            }
        }
    }

    /// Lowers the bounds, and replaces the `counts` that are older than the survey.
    pub fn finish(mut self, counts: &mut Counts) {
        self.finish_prefixes(|_| true);
        self.bounds.lower(&self.written, &self.largest);

        for (prefix, count) in counts.iter() {
            if count.written >= self.written[bucket_of(prefix)] {
                self.finished.insert(prefix.to_vec(), count);
            }
        }
        *counts = self.finished;
    }

    fn finish_prefixes(&mut self, is_passed: impl Fn(&[u8]) -> bool) {
        for (prefix, count) in self.unfinished.extract_if(.., |(prefix, _)| is_passed(prefix)) {
            let largest = &mut self.largest[bucket_of(&prefix)];
            *largest = count.bytes.max(*largest);
            self.finished.insert(prefix, count);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::quota::Rules;
    use crate::quota::counts::COUNTS_KEPT;

    fn sizes(rules: &Rules, keys: &BTreeMap<String, u64>) -> BTreeMap<Vec<u8>, u64> {
        let mut sizes = BTreeMap::new();
        for (key, bytes) in keys {
            *sizes.entry(rules.find(key.as_bytes()).unwrap().prefix.to_vec()).or_default() += bytes;
        }
        sizes
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// The changes of each round arrive while its survey runs. A change without a size is a deletion.
        #[test]
        fn prefix_survey_is_exact_and_bounds_cover_concurrent_writes(
            rounds in vec(vec(("/[ab/]{0,5}", proptest::option::of(1..60u64)), 0..60), 4),
        ) {
            let rules = Rules::parse("/=100,/*/=100,/a=100,/*/b/=100,/b/*/=100").unwrap();
            let bounds = Bounds::default();
            let mut counts = Counts::default();
            let mut keys = BTreeMap::<String, u64>::new();
            for changes in rounds {
                let mut survey = Survey::begin(&bounds);
                for (key, bytes) in &keys {
                    survey.add(rules.find(key.as_bytes()).unwrap(), *bytes);
                }
                let surveyed = sizes(&rules, &keys);

                for (key, bytes) in changes {
                    bounds.add_change(rules.find(key.as_bytes()).unwrap().prefix, bytes.unwrap_or(1));
                    match bytes {
                        Some(bytes) => keys.insert(key, bytes),
                        None => keys.remove(&key),
                    };
                }
                survey.finish(&mut counts);

                let counted = counts.iter().map(|(prefix, count)| (prefix.to_vec(), count.bytes));
                prop_assert_eq!(BTreeMap::from_iter(counted), surveyed);
                for (prefix, bytes) in sizes(&rules, &keys) {
                    prop_assert!(bounds.bytes_max(&prefix) >= bytes);
                    let holding = counts.get(&prefix).filter(|it| it.still_holds(bounds.written(&prefix)));
                    prop_assert!(holding.is_none_or(|count| count.is_full() == (bytes > 100)));
                }
            }
        }
    }

    #[test]
    fn prefix_survey_finds_the_full_one_among_many_directories_in_bounded_memory() {
        let bounds = Bounds::default();
        let mut survey = Survey::begin(&bounds);
        for number in 0..100_000 {
            let bytes = if number == 777 { 101 } else { 90 };
            survey.add(Quota { prefix: format!("/{number:06}/").as_bytes(), bytes: 100 }, bytes);
            assert_eq!(survey.unfinished.len(), 1);
        }
        let mut counts = Counts::default();
        survey.finish(&mut counts);

        assert!(counts.iter().count() < 2 * COUNTS_KEPT);
        assert_eq!(counts.fullest(1)[0].0, b"/000777/");
        assert_eq!(bounds.bytes_max(b"/000777/"), 101);
        assert_eq!(bounds.bytes_max(b"/000778/"), 90, "prefixes in one bucket are not added up");
    }

    #[test]
    fn prefix_survey_of_a_replaced_store_proves_nothing() {
        let bounds = Bounds::default();
        let survey = Survey::begin(&bounds);
        bounds.add_unknown_changes();
        survey.finish(&mut Counts::default());
        assert!(bounds.bytes_max(b"/a/") > 1 << 40);
    }
}
