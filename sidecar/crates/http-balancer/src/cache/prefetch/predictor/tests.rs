//! Runs the predictor against models of clients. A read is *late* if its bytes were not predicted before it.

use fastrand::Rng;
use rangemap::RangeSet;

use super::*;
use crate::cache::prefetch::footer::{Chunk, Layout};

const KIB: u64 = 1 << 10;
const LIMITS: Limits = Limits { requests: 32, bytes: 128 << 20, allows_other_objects: true };
const COLUMNS: u64 = 8;
const FOOTER_BYTES: u64 = 3000;

/// Files with the same number of row groups. Column 0 is sorted.
#[derive(Debug, Clone, Copy)]
struct Table {
    files: u64,
    groups: u64,
    chunk_bytes: u64,
}

struct Client {
    predictor: Predictor,
    limits: Limits,
    now: Instant,
    table: Table,
    fetched: HashMap<Name, RangeSet<u64>>,
    heads: HashSet<Name>,
    reads: u64,
    late_reads: u64,
    read_bytes: u64,
    prefetches: u64,
}

fn name(file: u64) -> Name {
    format!("s3/b/t/day%3D{:05}/part.parquet", file).into_bytes().into()
}

impl Table {
    fn size(self) -> u64 {
        4 + self.groups * COLUMNS * self.chunk_bytes + FOOTER_BYTES
    }

    fn chunk(self, group: u64, column: u64) -> Range<u64> {
        let start = 4 + (group * COLUMNS + column) * self.chunk_bytes;
        start..start + self.chunk_bytes
    }

    fn footer(self, name: &Name, length: u64) -> Footer {
        let file = (0..self.files).find(|file| self::name(*file) == *name).unwrap();
        let chunk = |group, column| {
            let first = if column == 0 { (file * self.groups + group) as f64 * 10.0 } else { 0.0 };
            Chunk { column, range: self.chunk(group, column), bounds: Some([first, first + 9.0]) }
        };
        let groups = (0..self.groups).map(|group| (0..COLUMNS).map(|column| chunk(group, column)).collect());
        match length < FOOTER_BYTES {
            true => Footer::Incomplete(FOOTER_BYTES),
            false => Footer::Parsed(Layout { file_size: self.size(), groups: groups.collect() }),
        }
    }
}

impl Client {
    fn unlisted(table: Table) -> Self {
        Self {
            predictor: Predictor::default(),
            limits: LIMITS,
            now: Instant::now(),
            table,
            fetched: HashMap::new(),
            heads: HashSet::new(),
            reads: 0,
            late_reads: 0,
            read_bytes: 0,
            prefetches: 0,
        }
    }

    fn listed(table: Table) -> Self {
        let mut client = Self::unlisted(table);
        let mut files: Vec<_> = (0..table.files).map(|file| (name(file), table.size())).collect();
        files.push((b"s3/b/t/day%3D00001/part.json"[..].into(), 10));
        client.apply(Event::Listed { prefix: b"s3/b/t/".to_vec(), files });
        client
    }

    fn apply(&mut self, event: Event) {
        let predictions = self.predictor.apply(event, self.limits, self.now);
        assert!(predictions.len() <= self.limits.requests);
        for prediction in predictions {
            assert!(prediction.name.ends_with(b".parquet") && prediction.range().end <= self.table.size());
            self.prefetches += 1;
            let name = Arc::clone(&prediction.name);
            if prediction.part == Part::Head {
                assert!(self.heads.insert(name), "{prediction:?} is repeated");
                continue;
            }
            self.fetched.entry(Arc::clone(&name)).or_default().insert(prediction.range());
            if let Part::Tail(length) = prediction.part {
                self.apply(Event::Footer { footer: self.table.footer(&name, length), name });
            }
        }
    }

    fn request(&mut self, file: u64, range: Option<RequestedRange>, is_late: bool) {
        self.reads += 1;
        self.late_reads += u64::from(is_late);
        if is_late {
            self.apply(Event::Read { name: name(file), range, size: None });
        }
        self.apply(Event::Read { name: name(file), range, size: Some(self.table.size()) });
    }

    fn head(&mut self, file: u64) {
        let is_late = self.heads.insert(name(file));
        self.request(file, None, is_late);
    }

    fn read(&mut self, file: u64, range: Range<u64>) {
        let fetched = self.fetched.entry(name(file)).or_default();
        let is_late = fetched.gaps(&range).next().is_some();
        fetched.insert(range.clone());
        self.read_bytes += range.end - range.start;
        self.request(file, Some(RequestedRange::FirstToLast(range.start, Some(range.end - 1))), is_late);
    }

    fn read_files(&mut self, files: impl IntoIterator<Item = u64>) {
        files.into_iter().for_each(|file| self.read(file, 0..self.table.size()));
    }

    /// Reads like Hadoop's S3A, with ranges that are rounded to `alignment`.
    fn query(
        &mut self,
        files: &[u64],
        columns: &[u64],
        alignment: u64,
        mut is_kept: impl FnMut(u64) -> bool,
    ) {
        let table = self.table;
        for &file in files {
            self.head(file);
            self.read(file, table.size() - 8..table.size());
            self.read(file, table.size() - FOOTER_BYTES..table.size() - 8);
            for group in (0..table.groups).filter(|group| is_kept(file * table.groups + group)) {
                for range in columns.iter().map(|column| table.chunk(group, *column)) {
                    self.read(
                        file,
                        range.start / alignment * alignment..range.end.next_multiple_of(alignment),
                    );
                }
            }
        }
    }

    fn byte_ratio(&self) -> f64 {
        total_length(self.fetched.values().flat_map(|ranges| ranges.iter().cloned())) as f64
            / self.read_bytes as f64
    }
}

fn images(files: u64) -> Table {
    Table { files, groups: 1, chunk_bytes: 10 * KIB }
}

fn for_each_table(mut check: impl FnMut(Table, &mut Rng)) {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = Rng::with_seed(seed);
    for _ in 0..40 {
        let table = Table {
            files: rng.u64(30..60),
            groups: rng.u64(1..6),
            chunk_bytes: rng.u64(100 * KIB..2000 * KIB),
        };
        check(table, &mut rng);
    }
}

#[test]
fn listed_files_are_predicted_after_three() {
    for uses_head in [false, true] {
        let mut client = Client::listed(images(300));
        for file in 0..300 {
            uses_head.then(|| client.head(file));
            client.read_files([file]);
        }
        let per_file = 1 + u64::from(uses_head);
        assert_eq!((client.late_reads, client.prefetches), (3 * per_file, 297 * per_file));
    }
}

#[test]
fn client_that_stops_wastes_one_window() {
    for count in [1, 2, 3, 5, 20, 100] {
        let mut client = Client::listed(images(300));
        client.read_files(0..count);
        let window = if count < 3 { 0 } else { (3 * count).min(MAX_WINDOW as u64) };
        assert_eq!(client.fetched.len() as u64, count + window);
    }
}

#[test]
fn sample_wastes_little() {
    let mut rng = Rng::with_seed(1);
    for percent in [5, 25, 50, 75, 90] {
        let mut client = Client::listed(images(1500));
        client.read_files((0..1500).filter(|_| rng.u8(..100) < percent));
        assert!(client.byte_ratio() <= 1.15, "{percent}: {}", client.byte_ratio());
    }
}

#[test]
fn next_ranges_are_predicted_within_the_byte_limit() {
    let table = Table { files: 1, groups: 100, chunk_bytes: 128 * KIB };
    let mut client = Client::unlisted(table);
    client.limits = Limits { bytes: 10 << 20, allows_other_objects: false, ..LIMITS };
    for start in (0..50 << 20).step_by(1 << 20) {
        client.read(0, start..start + (1 << 20));
    }
    assert_eq!((client.late_reads, client.prefetches), (3, 47 + 10));
}

#[test]
fn fill_key_never_reaches_another_object() {
    let mut client = Client::listed(Table { files: 10, groups: 8, chunk_bytes: 100 * KIB });
    client.limits.allows_other_objects = false;
    client.read_files(0..4);
    client.query(&[4], &[2], 1, |_| true);
    assert_eq!(client.fetched.len(), 5);
    assert!(client.prefetches > 1);
}

#[test]
fn failure_pauses_the_dataset() {
    let mut client = Client::listed(images(100));
    client.apply(Event::Failed(name(0)));
    client.read_files(0..10);
    assert_eq!(client.prefetches, 0);
    client.now += FAILURE_PAUSE;
    client.read_files(10..100);
    assert_eq!(client.late_reads, 11);
}

#[test]
fn later_pass_is_predicted_again() {
    let mut client = Client::listed(images(100));
    client.read_files(0..100);
    for _ in 0..2 {
        client.now += LIFETIME * 2 / 3;
        client.head(0);
    }
    client.fetched.clear();
    client.late_reads = 0;
    client.read_files(2..100);
    assert_eq!(client.late_reads, 3);
}

#[test]
fn pass_is_predicted_again_once_the_cache_has_lost_a_file() {
    for (pause, late_reads) in [(MIN_PASS_TIME, 3), (Duration::ZERO, 70)] {
        let mut client = Client::listed(images(100));
        client.read_files(0..100);
        client.now += pause;
        client.fetched.retain(|file, _| *file < name(30));
        client.late_reads = 0;
        client.read_files(0..100);
        assert!(
            (late_reads - 2..=late_reads).contains(&client.late_reads),
            "{pause:?}: {}",
            client.late_reads
        );
    }
}

#[test]
fn scan_in_order_waits_only_at_its_start() {
    for_each_table(|table, rng| {
        let mut client = Client::listed(table);
        let files: Vec<_> = (0..table.files).collect();
        client.query(&files, &[2, 3, 6][..rng.usize(1..=3)], [1, 4096][rng.usize(..2)], |_| true);
        assert!(client.late_reads <= 16, "{} late: {table:?}", client.late_reads);
        assert!(client.byte_ratio() <= 1.05, "{}: {table:?}", client.byte_ratio());
    });
}

#[test]
fn scan_in_any_order_waits_once_for_each_file() {
    for_each_table(|table, rng| {
        let mut client = Client::unlisted(table);
        let mut files: Vec<_> = (0..table.files).collect();
        rng.shuffle(&mut files);
        client.query(&files, &[2, 5], 1, |_| true);
        assert!(client.late_reads <= table.files + 12, "{} late: {table:?}", client.late_reads);
        assert!(client.byte_ratio() <= 1.05, "{}: {table:?}", client.byte_ratio());
    });
}

#[test]
fn footer_that_was_read_while_no_request_was_free_is_parsed_later() {
    let table = Table { files: 12, groups: 4, chunk_bytes: 256 * KIB };
    let mut client = Client::listed(table);
    client.limits.requests = 0;
    (0..table.files).for_each(|file| client.read(file, table.size() - FOOTER_BYTES..table.size()));
    (client.limits, client.late_reads) = (LIMITS, 0);
    for (file, group) in (0..table.files).flat_map(|file| (0..table.groups).map(move |group| (file, group))) {
        client.read(file, table.chunk(group, 2));
    }
    assert!(client.late_reads <= 4, "{}", client.late_reads);
}

#[test]
fn filter_costs_at_most_three_tenths_more() {
    for_each_table(|table, rng| {
        let mut client = Client::listed(table);
        let groups = table.files * table.groups;
        let start = rng.u64(..groups / 2);
        let (run, percent) = (start..rng.u64(start + 1..groups), rng.u8(10..90));
        let is_run = rng.bool();
        let files: Vec<_> = (0..table.files).collect();
        client.query(
            &files,
            &[0, 4],
            1,
            |group| if is_run { run.contains(&group) } else { rng.u8(..100) < percent },
        );
        assert!(client.byte_ratio() <= 1.3, "{}: {table:?} {is_run} {run:?} {percent}", client.byte_ratio());
    });
}

#[test]
fn memory_stays_bounded() {
    let table = images(100_000);
    let mut client = Client::listed(table);
    assert!((30_000..60_000).contains(&client.predictor.files.len()), "{}", client.predictor.files.len());
    client.limits = Limits::default();
    client.read_files(60_000..100_000);
    client.predictor.retain_reads(|_| true);
    assert!(client.predictor.memory_bytes <= MAX_MEMORY_BYTES);
}
