//! Counters, gauges and histograms, and families of them with labels.

use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;

use super::text::Text;
use types::go;

/// The label names and histogram buckets with which a metric is created.
#[derive(Clone, Copy)]
pub struct Spec {
    pub labels: &'static [&'static str],
    pub buckets: Buckets,
}

pub trait Metric {
    /// The metric type in Prometheus' text format, such as `counter`.
    const KIND: &'static str;

    fn new(spec: &Spec) -> Self;

    /// Writes the metric's samples. The caller must first select the metric's family with `Text::family`.
    fn write(&self, text: &mut Text);
}

/// Buckets whose upper bounds grow by a factor.
#[derive(Clone, Copy)]
pub struct Buckets {
    start: f64,
    factor: f64,
    count: usize,
}

impl Buckets {
    pub(crate) const NONE: Buckets = Buckets::exponential(0.0, 0.0, 0);

    pub(crate) const fn exponential(start: f64, factor: f64, count: usize) -> Self {
        Buckets { start, factor, count }
    }

    pub const fn or(self, other: Buckets) -> Self {
        if self.count == 0 { other } else { self }
    }

    pub(crate) fn bounds(&self) -> Vec<f64> {
        let grow = |bound: &f64| Some(bound * self.factor);
        std::iter::successors(Some(self.start), grow).take(self.count).collect()
    }
}

/// Number of threads that can count without sharing a cache line.
const SHARDS: usize = 8;

/// One value per thread, each on its own cache lines to avoid contention. With more than `SHARDS` threads,
/// several share a value.
pub struct Sharded<T>([Padded<T>; SHARDS]);

#[repr(align(64))]
struct Padded<T>(T);

impl<T> Sharded<T> {
    pub fn new(make: impl Fn() -> T) -> Self {
        Sharded(std::array::from_fn(|_| Padded(make())))
    }

    /// The value of the calling thread.
    pub fn local(&self) -> &T {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = NEXT.fetch_add(1, Relaxed) % SHARDS);
        &self.0[SHARD.with(|shard| *shard)].0
    }

    pub(crate) fn sum(&self, read: impl Fn(&T) -> u64) -> u64 {
        self.iter().map(read).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|Padded(value)| value)
    }
}

/// An optional callback that supplies a metric's value at scrape time, for values that other code stores.
type ValueFn = OnceLock<Box<dyn Fn() -> f64 + Send + Sync>>;

/// A number that only grows.
pub struct Counter {
    count: Sharded<AtomicU64>,
    value_fn: ValueFn,
}

impl Counter {
    pub fn inc(&self) {
        self.add(1);
    }

    pub fn add(&self, n: u64) {
        self.count.local().fetch_add(n, Relaxed);
    }

    /// Sets a function that returns the count when the metrics are requested. Only the first call has an
    /// effect.
    pub fn read_with(&self, read: impl Fn() -> f64 + Send + Sync + 'static) {
        let _ = self.value_fn.set(Box::new(read));
    }

    pub fn get(&self) -> u64 {
        self.count.sum(|shard| shard.load(Relaxed))
    }
}

impl Metric for Counter {
    const KIND: &'static str = "counter";

    fn new(_: &Spec) -> Self {
        Counter { count: Sharded::new(AtomicU64::default), value_fn: ValueFn::new() }
    }

    fn write(&self, text: &mut Text) {
        text.sample(self.value_fn.get().map_or_else(|| self.get() as f64, |read| read()));
    }
}

/// A number that goes up and down.
#[derive(Default)]
pub struct Gauge {
    value: AtomicI64,
    value_fn: ValueFn,
}

impl Gauge {
    pub fn set(&self, value: i64) {
        self.value.store(value, Relaxed);
    }

    /// Adds to the value. `difference` may be negative.
    pub fn add(&self, difference: i64) {
        self.value.fetch_add(difference, Relaxed);
    }

    /// Sets a function that returns the value when the metrics are requested. Only the first call has an
    /// effect.
    pub fn read_with(&self, read: impl Fn() -> f64 + Send + Sync + 'static) {
        let _ = self.value_fn.set(Box::new(read));
    }

    pub fn get(&self) -> i64 {
        self.value.load(Relaxed)
    }
}

impl Metric for Gauge {
    const KIND: &'static str = "gauge";

    fn new(_: &Spec) -> Self {
        Gauge::default()
    }

    fn write(&self, text: &mut Text) {
        text.sample(self.value_fn.get().map_or_else(|| self.get() as f64, |read| read()));
    }
}

pub struct Histogram {
    bounds: Vec<f64>,
    shards: Sharded<HistogramShard>,
}

/// The part of a histogram that one thread updates.
struct HistogramShard {
    /// Number of values in each bucket. The last bucket has no upper bound.
    counts: Box<[AtomicU64]>,
    /// The sum of all values, as the bits of an `f64`.
    sum: AtomicU64,
}

impl HistogramShard {
    fn new(buckets: usize) -> Self {
        HistogramShard {
            counts: (0..=buckets).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0f64.to_bits()),
        }
    }
}

impl Histogram {
    /// The default bounds of Prometheus' client libraries.
    pub(super) const DEFAULT_BOUNDS: [f64; 11] =
        [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

    pub(super) fn with_bounds(bounds: Vec<f64>) -> Self {
        let shards = Sharded::new(|| HistogramShard::new(bounds.len()));
        Histogram { bounds, shards }
    }

    pub fn observe(&self, value: f64) {
        self.observe_times(value, 1);
    }

    /// Records `times` observations of the same value.
    pub fn observe_times(&self, value: f64, times: u32) {
        let shard = self.shards.local();
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        shard.counts[bucket].fetch_add(times.into(), Relaxed);
        let add = |bits| Some((f64::from_bits(bits) + value * f64::from(times)).to_bits());
        let _ = shard.sum.try_update(Relaxed, Relaxed, add);
    }

    /// Records `took` in seconds.
    pub fn observe_duration(&self, took: Duration) {
        self.observe(took.as_secs_f64());
    }
}

impl Metric for Histogram {
    const KIND: &'static str = "histogram";

    fn new(spec: &Spec) -> Self {
        Histogram::with_bounds(spec.buckets.bounds())
    }

    fn write(&self, text: &mut Text) {
        let mut count = 0;
        for (bucket, bound) in self.bounds.iter().chain([&f64::INFINITY]).enumerate() {
            count += self.shards.sum(|shard| shard.counts[bucket].load(Relaxed));
            text.with_label("le", &go::float(*bound).to_string(), |text| {
                text.sample_with_suffix("_bucket", count as f64)
            });
        }
        let sums = self.shards.iter().map(|shard| f64::from_bits(shard.sum.load(Relaxed)));
        text.sample_with_suffix("_sum", sums.sum());
        text.sample_with_suffix("_count", count as f64);
    }
}

/// Cached handles for the two series of a family with the label `success`. Each series is created when it is
/// first used.
#[derive(Default)]
pub(crate) struct BySuccess([OnceLock<Arc<Histogram>>; 2]);

impl BySuccess {
    /// Returns the series for `success`. On first use, `make` creates it from the label value, `true` or
    /// `false`.
    pub(crate) fn get(&self, success: bool, make: impl FnOnce(&str) -> Arc<Histogram>) -> &Histogram {
        let label = if success { "true" } else { "false" };
        self.0[usize::from(success)].get_or_init(|| make(label))
    }
}

/// One metric for each combination of label values that was used.
///
/// Label values must come from a small set, because series are never removed.
pub struct Family<M> {
    spec: Spec,
    series: RwLock<Vec<Series<M>>>,
}

/// The label values of a metric, and the metric.
type Series<M> = (Box<[String]>, Arc<M>);

impl<M: Metric> Family<M> {
    /// Returns the metric with the label `values`, and creates the metric on first use. `values` must be in
    /// the order in which the labels were declared.
    pub fn with(&self, values: &[&str]) -> Arc<M> {
        debug_assert_eq!(values.len(), self.spec.labels.len());
        let find = |series: &[Series<M>]| {
            series
                .iter()
                .find(|(known, _)| known.iter().zip(values).all(|(a, b)| a == b))
                .map(|(_, metric)| Arc::clone(metric))
        };
        if let Some(metric) = find(&self.series.read()) {
            return metric;
        }
        let mut series = self.series.write();
        find(&series).unwrap_or_else(|| {
            let metric = Arc::new(M::new(&self.spec));
            let values = values.iter().map(ToString::to_string).collect();
            series.push((values, metric.clone()));
            metric
        })
    }

    /// Calls `visit` for each metric, in the order of the label values.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&[String], &M)) {
        let mut series = self.series.read().clone();
        series.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for (values, metric) in series {
            visit(&values, &metric);
        }
    }

    pub fn len(&self) -> usize {
        self.series.read().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<M: Metric> Metric for Family<M> {
    const KIND: &'static str = M::KIND;

    fn new(spec: &Spec) -> Self {
        Family { spec: *spec, series: RwLock::default() }
    }

    fn write(&self, text: &mut Text) {
        self.for_each(|values, metric| {
            text.with_labels(self.spec.labels.iter().copied().zip(values.iter()), |text| metric.write(text));
        });
    }
}
