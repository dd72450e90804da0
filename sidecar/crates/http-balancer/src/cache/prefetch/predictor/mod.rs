//! Predicts the next reads of immutable objects: the next files of a listing, the next ranges of a file, and
//! [Parquet columns](columns). Performs no I/O.
//!
//! Each rule waits for a *run* of [`MIN_RUN`] files, ranges or row groups that were read in order, and then stays
//! [`WINDOW_FACTOR`] times as many ahead. A [`Plan`] limits the bytes that go unused.

mod column_use;
mod columns;
mod dataset;
mod plan;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::{
        Bound::{Excluded, Unbounded},
        Range,
    },
    sync::Arc,
    time::{Duration, Instant},
};

pub(super) use self::dataset::total_length;
use self::{
    dataset::{Dataset, DatasetId, File, Reads, dataset_id},
    plan::Plan,
};
use super::footer::Footer;
use crate::cache::request::RequestedRange;

const MIN_RUN: usize = 3;
const WINDOW_FACTOR: usize = 3;
/// The most files, ranges or row groups by which predictions are ahead.
const MAX_WINDOW: usize = 64;
const MAX_RUN: usize = MAX_WINDOW.div_ceil(WINDOW_FACTOR);
/// The number of names that are searched for a file's neighbors, since other datasets may share its folder.
const MAX_SEARCHED_NAMES: usize = 8 * MAX_WINDOW;

/// Listings may take three quarters of this, which is about 40,000 names.
const MAX_MEMORY_BYTES: usize = 8 << 20;
/// An idle dataset or file is forgotten after this time, so that a later pass is predicted again.
const LIFETIME: Duration = Duration::from_secs(300);
/// A file that is read again within this time belongs to the same pass.
const MIN_PASS_TIME: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

/// An object's host, followed by its canonical path.
pub(in crate::cache) type Name = Arc<[u8]>;

pub(in crate::cache) enum Event {
    /// A client has listed these files, with their sizes, under a prefix that is written like a [`Name`].
    Listed { prefix: Vec<u8>, files: Vec<(Name, u64)> },
    /// A client has sent a GET, or without a `range` a HEAD. The event is repeated with the `size` once it is answered.
    Read { name: Name, range: Option<RequestedRange>, size: Option<u64> },
    /// The bytes of a [`Part::Tail`] have arrived.
    Footer { name: Name, footer: Footer },
    /// Another prediction has arrived, which leaves room for the next.
    Arrived(Name),
    /// A prediction was refused, or cannot be served from the cache.
    Failed(Name),
}

#[derive(Debug, Clone, Copy, Default)]
pub(in crate::cache) struct Limits {
    pub(in crate::cache) requests: usize,
    /// How far predictions may be ahead of a client.
    pub(in crate::cache) bytes: u64,
    /// Whether objects may be requested that no client has read yet.
    pub(in crate::cache) allows_other_objects: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cache) struct Prediction {
    pub(in crate::cache) name: Name,
    pub(in crate::cache) size: u64,
    pub(in crate::cache) part: Part,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cache) enum Part {
    Head,
    Whole,
    Range(Range<u64>),
    /// This many bytes at the end, which an [`Event::Footer`] must describe.
    Tail(u64),
}

#[derive(Default)]
pub(in crate::cache) struct Predictor {
    /// In the order of S3's listings.
    files: BTreeMap<Name, File>,
    datasets: HashMap<DatasetId, Dataset>,
    /// Grows with each event, and is recounted by a sweep.
    memory_bytes: usize,
    swept_at: Option<Instant>,
}

impl Prediction {
    pub(in crate::cache) fn range(&self) -> Range<u64> {
        match &self.part {
            Part::Head => 0..0,
            Part::Whole => 0..self.size,
            Part::Range(range) => range.clone(),
            Part::Tail(length) => self.size - length..self.size,
        }
    }
}

impl Predictor {
    /// Returns the requests to send, most urgent first.
    pub(in crate::cache) fn apply(&mut self, event: Event, limits: Limits, now: Instant) -> Vec<Prediction> {
        self.sweep(now);
        let predictions = match event {
            Event::Listed { prefix, files } => {
                files.into_iter().for_each(|(name, size)| self.add_listed(&prefix, name, size, now));
                None
            }
            Event::Read { name, range, size } => self.on_read(&name, range, size, limits, now),
            Event::Footer { name, footer } => self.on_footer(&name, footer, limits, now),
            Event::Arrived(name) => self.start_plan(&name, limits, now).map(|(_, mut plan)| {
                self.plan_columns(&name, &(0..0), &mut plan);
                plan.predictions
            }),
            Event::Failed(name) => {
                self.entry(&name, now).into_iter().for_each(|(_, dataset)| dataset.failed_at = Some(now));
                None
            }
        };
        let predictions = predictions.unwrap_or_default();
        for prediction in &predictions {
            if let Some((file, dataset)) = self.entry(&prediction.name, now) {
                dataset.unused_bytes += file.record_prediction(prediction, now);
            }
        }
        self.memory_bytes += (predictions.len() + 1) * dataset::EVENT_MEMORY_BYTES;
        predictions
    }

    fn add_listed(&mut self, prefix: &[u8], name: Name, size: u64, now: Instant) {
        let dataset = dataset_id(prefix, &name);
        if self.memory_bytes < MAX_MEMORY_BYTES / 4 * 3 {
            self.add_file(&name, dataset, size, now);
        }
        self.files
            .get_mut(&name)
            .into_iter()
            .for_each(|file| (file.dataset, file.is_listed) = (dataset, true));
        self.entry(&name, now);
    }

    /// Adds a file, or starts it afresh if its size has changed.
    fn add_file(&mut self, name: &Name, dataset: DatasetId, size: u64, now: Instant) {
        let file = self.files.entry(Arc::clone(name)).or_insert_with(|| {
            self.memory_bytes += name.len() + dataset::FILE_MEMORY_BYTES;
            File { dataset, size, is_listed: false, reads: None }
        });
        if file.size != size {
            (file.size, file.reads) = (size, None);
        }
        self.entry(name, now);
    }

    /// Returns a known file and its dataset, which then counts as used.
    fn entry(&mut self, name: &[u8], now: Instant) -> Option<(&mut File, &mut Dataset)> {
        let file = self.files.get_mut(name)?;
        let dataset = self.datasets.entry(file.dataset).or_insert_with(|| {
            self.memory_bytes += size_of::<Dataset>();
            Dataset::default()
        });
        dataset.used_at = Some(now);
        Some((file, dataset))
    }

    fn on_read(
        &mut self,
        name: &Name,
        requested: Option<RequestedRange>,
        size: Option<u64>,
        limits: Limits,
        now: Instant,
    ) -> Option<Vec<Prediction>> {
        match size {
            Some(size) => self.add_file(name, dataset_id(name, name), size, now),
            None => self.forget_earlier_pass(name, now),
        }
        let (file, dataset) = self.entry(name, now)?;
        let range = file.record_read(requested, dataset, now)?;
        file.reads.as_mut()?.is_answered = size.is_some();
        self.move_cursor(name, &range, limits, now);
        let (file, mut plan) = self.start_plan(name, limits, now)?;
        let reads = file.reads.as_ref()?;
        if reads.is_opened || requested.is_none() && plan.dataset.is_parquet == Some(true) {
            plan.add_own_footer(name, file, size.is_some());
        }
        if file.is_read_whole() {
            self.plan_next_files(name, file.size, File::is_read_whole, Plan::add_whole, &mut plan);
        } else if reads.is_opened && plan.dataset.is_parquet != Some(false) {
            self.plan_columns(name, &range, &mut plan);
        } else if size.is_some() && !range.is_empty() {
            // A client that sends many ranges at once has sent them all by the time of the first answer.
            plan_next_ranges(name, file, &range, &mut plan);
        }
        if reads.is_opened && range.end == file.size {
            self.plan_next_files(name, plan.dataset.tail_bytes, File::is_opened, Plan::add_tail, &mut plan);
        }
        Some(plan.predictions)
    }

    /// Lets a dataset be predicted again if the cache has lost a file of its last pass.
    fn forget_earlier_pass(&mut self, missed: &Name, now: Instant) {
        let is_old = |reads: &Reads| reads.used_at.is_some_and(|time| now >= time + MIN_PASS_TIME);
        let is_earlier = |file: &File| file.is_read_whole() && file.reads.as_deref().is_some_and(is_old);
        let Some(&File { dataset, .. }) = self.files.get(missed).filter(|file| is_earlier(file)) else {
            return;
        };
        let files = self.files.values_mut().filter(|file| file.dataset == dataset && is_earlier(file));
        files.for_each(|file| file.reads = None);
    }

    fn on_footer(
        &mut self,
        name: &Name,
        footer: Footer,
        limits: Limits,
        now: Instant,
    ) -> Option<Vec<Prediction>> {
        self.memory_bytes += footer.memory_bytes();
        let (file, dataset) = self.entry(name, now)?;
        let last_read = file.record_footer(footer, dataset, now);
        self.move_cursor(name, &last_read, limits, now);
        let (file, mut plan) = self.start_plan(name, limits, now)?;
        plan.add_own_footer(name, file, true);
        self.plan_columns(name, &last_read, &mut plan);
        Some(plan.predictions)
    }

    fn start_plan(&self, name: &Name, limits: Limits, now: Instant) -> Option<(&File, Plan<'_>)> {
        let file = self.files.get(name).filter(|_| limits.requests > 0)?;
        let dataset = self.datasets.get(&file.dataset)?;
        let is_paused = dataset.failed_at.is_some_and(|time| now < time + FAILURE_PAUSE);
        (!is_paused).then(|| (file, Plan::new(dataset, limits)))
    }

    /// Plans the same read of the next files, if it was done to the files up to this one.
    fn plan_next_files<'a>(
        &self,
        name: &Name,
        bytes_per_file: u64,
        was_read: fn(&File) -> bool,
        add: fn(&mut Plan<'a>, &Name, &File) -> Option<()>,
        plan: &mut Plan<'a>,
    ) -> Option<()> {
        let run = 1 + self.previous_files(name).take(MAX_RUN).take_while(|(_, file)| was_read(file)).count();
        let window = plan.open_window(run, bytes_per_file);
        self.next_files(name, plan.limits).take(window).try_for_each(|(name, file)| add(plan, name, file))
    }

    /// Returns the listed files of the same dataset before this one, nearest first.
    fn previous_files(&self, name: &[u8]) -> impl Iterator<Item = (&Name, &File)> {
        self.neighbors(name, self.files.range::<[u8], _>((Unbounded, Excluded(name))).rev())
    }

    fn next_files(&self, name: &[u8], limits: Limits) -> impl Iterator<Item = (&Name, &File)> {
        let later = self.files.range::<[u8], _>((Excluded(name), Unbounded));
        self.neighbors(name, later.take_while(move |_| limits.allows_other_objects))
    }

    fn neighbors<'a>(
        &self,
        name: &[u8],
        files: impl Iterator<Item = (&'a Name, &'a File)>,
    ) -> impl Iterator<Item = (&'a Name, &'a File)> {
        let dataset = self.files.get(name).map(|file| file.dataset);
        files
            .take(MAX_SEARCHED_NAMES)
            .filter(move |(_, file)| file.is_listed && Some(file.dataset) == dataset)
    }

    /// Forgets what is idle. If the memory is full, forgets all reads.
    fn sweep(&mut self, now: Instant) {
        if self.memory_bytes <= MAX_MEMORY_BYTES
            && self.swept_at.is_some_and(|time| now < time + SWEEP_INTERVAL)
        {
            return;
        }
        self.swept_at = Some(now);
        let is_recent = |time: Instant| now < time + LIFETIME;
        self.datasets.retain(|_, dataset| dataset.used_at.is_some_and(is_recent));
        self.retain_reads(is_recent);
        if self.memory_bytes > MAX_MEMORY_BYTES / 8 * 7 {
            self.datasets
                .values_mut()
                .for_each(|dataset| *dataset = Dataset { used_at: Some(now), ..Dataset::default() });
            self.retain_reads(|_| false);
        }
    }

    fn retain_reads(&mut self, is_kept: impl Fn(Instant) -> bool) {
        self.files.retain(|_, file| {
            file.reads.take_if(|reads| !reads.used_at.is_some_and(&is_kept));
            (file.is_listed || file.reads.is_some()) && self.datasets.contains_key(&file.dataset)
        });
        let used: HashSet<_> = self.files.values().map(|file| file.dataset).collect();
        self.datasets.retain(|id, _| used.contains(id));
        let files = self.files.iter().map(|(name, file)| name.len() + file.memory_bytes());
        let datasets =
            self.datasets.values().map(|dataset| size_of::<Dataset>() + dataset.columns.memory_bytes());
        self.memory_bytes = files.chain(datasets).sum();
    }
}

/// Plans further ranges of the same length, if `range` continues earlier ones.
fn plan_next_ranges(name: &Name, file: &File, range: &Range<u64>, plan: &mut Plan<'_>) -> Option<()> {
    let length = range.end - range.start;
    let run = file.reads.as_ref()?.read.get(&range.start)?;
    let window = plan.open_window(((run.end - run.start) / length).min(MAX_RUN as u64) as usize, length);
    let starts = (run.end..file.size).step_by(usize::try_from(length).ok()?).take(window);
    starts.into_iter().try_for_each(|start| plan.add_range(name, file, start..file.size.min(start + length)))
}
