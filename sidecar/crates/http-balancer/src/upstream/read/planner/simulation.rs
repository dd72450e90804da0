//! Runs the planner against a model of a disk, an origin and a client. Cases and time come from a seed.

use std::time::Duration;

use fastrand::Rng;

use super::*;

const MIB: u64 = 1 << 20;
const TICK: Duration = Duration::from_millis(10);

#[derive(Debug, Clone)]
struct Case {
    size: u64,
    range: Range<u64>,
    cached: Vec<Range<u64>>,
    can_choose_range: bool,
    /// Bytes per tick, on each connection.
    origin_rate: u64,
    client_rate: u64,
    latency_ticks: u64,
    /// The client hangs up after this many bytes.
    wanted_bytes: u64,
    /// The origin refuses new requests in these ticks.
    refusal: Range<u64>,
    pieces: Option<u64>,
}

#[derive(Debug, Default)]
struct Outcome {
    ticks: u64,
    requests: u64,
    origin_bytes: u64,
    /// The most bytes that the client has read while an open response was left unread.
    max_neglect_bytes: u64,
}

/// Sorted spans that do not touch.
struct Disk(Vec<Range<u64>>);

struct Connection {
    id: ResponseId,
    rest: Range<u64>,
    /// `None` once it is accepted.
    answer_tick: Option<u64>,
    /// The bytes that it can still deliver in this tick.
    budget: u64,
    client_position_at_last_read: u64,
}

struct Simulation {
    case: Case,
    planner: ReadPlanner,
    disk: Disk,
    connections: Vec<Connection>,
    started_at: Instant,
    outcome: Outcome,
}

impl Disk {
    fn insert(&mut self, mut new: Range<u64>) {
        for touching in
            self.0.extract_if(.., |span| span.start <= new.end && new.start <= span.end).collect::<Vec<_>>()
        {
            new = new.start.min(touching.start)..new.end.max(touching.end);
        }
        self.0.insert(self.0.partition_point(|span| span.start < new.start), new);
    }
}

impl Spans for Disk {
    fn find_span(&self, range: Range<u64>, _: SpanKind) -> Option<Range<u64>> {
        self.0
            .iter()
            .map(|span| span.start.max(range.start)..span.end.min(range.end))
            .find(|span| !span.is_empty())
    }
}

impl Case {
    /// A prompt client reads a whole object that is not cached, in about 13 s per connection.
    fn cold(size: u64) -> Self {
        Self {
            size,
            range: 0..size,
            cached: Vec::new(),
            can_choose_range: true,
            origin_rate: size / 1300,
            client_rate: size,
            latency_ticks: 3,
            wanted_bytes: size,
            refusal: 0..0,
            pieces: None,
        }
    }

    fn generate(rng: &mut Rng) -> Self {
        let size = rng.u64(MIB..MIB << rng.clone().u32(1..11));
        let random_range = |rng: &mut Rng, max_len: u64| {
            let start = rng.u64(..size);
            start..size.min(start + rng.u64(1..=max_len))
        };
        let range = if rng.bool() { 0..size } else { random_range(rng, size) };
        let span_count = [0, 1, 3, 30][rng.usize(..4)];
        let origin_rate = size / rng.u64(20..200);
        let refusal_start = rng.u64(..60);
        Self {
            size,
            cached: (0..span_count).map(|_| random_range(rng, size / span_count)).collect(),
            can_choose_range: rng.u8(..4) > 0,
            origin_rate,
            client_rate: [origin_rate / 2, origin_rate * 3, size][rng.usize(..3)],
            latency_ticks: rng.u64(..10),
            wanted_bytes: if rng.u8(..4) == 0 { rng.u64(1..=size) } else { size },
            refusal: refusal_start..[refusal_start, refusal_start + 20, u64::MAX][rng.usize(..3)],
            pieces: (rng.u8(..4) == 0)
                .then(|| rng.u64(2..=8))
                .filter(|pieces| range.end - range.start > pieces * MIB),
            range,
        }
    }

    fn run(&self) -> Outcome {
        let mut simulation = Simulation::start(self.clone());
        let end = self.range.end.min(self.range.start + self.wanted_bytes);
        while simulation.planner.position() < end {
            simulation.tick(end);
            assert!(simulation.outcome.ticks < 100_000, "the read hangs: {self:?}");
        }
        simulation.outcome
    }
}

impl Simulation {
    fn start(case: Case) -> Self {
        let mut disk = Disk(Vec::new());
        case.cached.iter().for_each(|span| disk.insert(span.clone()));
        let scope = CacheScope { end: case.range.end, earlier_bytes: 0, block_object_size: Some(case.size) };
        let mut planner = ReadPlanner::new(case.range.clone(), case.can_choose_range, Some(scope));
        case.pieces.into_iter().for_each(|pieces| planner.apply(Event::Split(pieces)));
        let mut requests = if case.can_choose_range { planner.gaps(&disk) } else { Vec::new() };
        if requests.is_empty()
            && disk.find_span(case.range.clone(), SpanKind::Stored) != Some(case.range.clone())
        {
            requests.push(case.range.clone());
        }
        let mut simulation = Self {
            case,
            planner,
            disk,
            connections: Vec::new(),
            started_at: Instant::now(),
            outcome: Outcome::default(),
        };
        requests.into_iter().for_each(|range| simulation.request(range));
        for connection in &mut simulation.connections {
            connection.answer_tick = None;
            simulation.planner.apply(Event::Accepted { id: connection.id, is_reusable: true });
        }
        simulation
    }

    fn now(&self) -> Instant {
        self.started_at + TICK * self.outcome.ticks as u32
    }

    fn request(&mut self, range: Range<u64>) {
        assert!(
            self.case.range.start <= range.start
                && range.start < range.end
                && range.end <= self.case.range.end
        );
        self.outcome.requests += 1;
        self.connections.push(Connection {
            id: self.planner.add_request(range.clone()),
            rest: range,
            answer_tick: Some(self.outcome.ticks + self.case.latency_ticks),
            budget: 0,
            client_position_at_last_read: self.planner.position(),
        });
    }

    fn tick(&mut self, end: u64) {
        self.outcome.ticks += 1;
        self.planner.apply(Event::Resumed(self.now()));
        self.answer_requests();
        self.connections.iter_mut().for_each(|connection| connection.budget = self.case.origin_rate);
        let current = self.send_to_client(end.min(self.planner.position() + self.case.client_rate));
        for index in 0..self.connections.len() {
            let Connection { id, answer_tick, .. } = self.connections[index];
            if answer_tick.is_none() && Some(id) != current {
                let offset = self.read(index, self.planner.read_limit(id));
                self.planner.apply(Event::Stored { id, offset });
            }
        }
        self.close_responses();
        while let Some(shortcut) = self.planner.next_shortcut(&self.disk, self.now()) {
            assert!(
                self.case.can_choose_range && self.connections.len() <= 2 * MAX_RESPONSES,
                "{:?}",
                self.case
            );
            let (Shortcut::Replacement(range) | Shortcut::Block(range)) = shortcut;
            self.request(range);
        }
    }

    fn answer_requests(&mut self) {
        let tick = self.outcome.ticks;
        let retry_at = (self.case.refusal.end < u64::MAX).then(|| self.now() + TICK * 10);
        self.connections.retain_mut(|connection| {
            if connection.answer_tick.take_if(|due| *due <= tick).is_none() {
                return true;
            }
            let is_accepted = !self.case.refusal.contains(&tick);
            if is_accepted {
                self.planner.apply(Event::Accepted { id: connection.id, is_reusable: true });
                connection.client_position_at_last_read = self.planner.position();
            } else {
                self.planner.apply(Event::Closed(connection.id));
                self.planner.apply(Event::ShortcutsPaused(retry_at));
            }
            is_accepted
        });
    }

    /// Returns the response that the client is being sent at the end of the tick.
    fn send_to_client(&mut self, limit: u64) -> Option<ResponseId> {
        loop {
            self.close_responses();
            let position = self.planner.position();
            match self.planner.next_step(&self.disk) {
                Step::Response { id, end } => {
                    let index = self.connections.iter().position(|connection| connection.id == id).unwrap();
                    assert!(
                        self.connections[index].rest.start == position && position < end,
                        "{:?}",
                        self.case
                    );
                    let offset = self.read(index, end.min(limit));
                    self.planner.apply(Event::Sent { source: Some(id), position: offset });
                    if offset < end {
                        self.planner
                            .apply(Event::Paused { at: self.now(), is_waiting_for_origin: offset < limit });
                        return Some(id);
                    }
                }
                Step::Cached { .. } if position == limit => return None,
                Step::Cached { span, .. } => {
                    assert_eq!(span.start, position);
                    assert_eq!(self.disk.find_span(span.clone(), SpanKind::Stored), Some(span.clone()));
                    self.planner.apply(Event::Sent { source: None, position: span.end.min(limit) });
                }
                Step::Done => return None,
                step => panic!("the read depends on {step:?}: {:?}", self.case),
            }
        }
    }

    /// Reads and stores what a connection delivers before `limit`. Returns its new offset.
    fn read(&mut self, index: usize, limit: u64) -> u64 {
        let connection = &mut self.connections[index];
        let count =
            limit.min(connection.rest.end).saturating_sub(connection.rest.start).min(connection.budget);
        let neglect_bytes = self.planner.position() - connection.client_position_at_last_read;
        if count > 0 {
            self.disk.insert(connection.rest.start..connection.rest.start + count);
            connection.rest.start += count;
            connection.budget -= count;
            connection.client_position_at_last_read = self.planner.position();
            self.outcome.origin_bytes += count;
        } else {
            self.outcome.max_neglect_bytes = self.outcome.max_neglect_bytes.max(neglect_bytes);
        }
        connection.rest.start
    }

    fn close_responses(&mut self) {
        for finished in self.connections.iter().filter(|connection| connection.rest.is_empty()) {
            self.planner.apply(Event::Closed(finished.id));
        }
        while let Some(id) = self.planner.redundant_response(&self.disk) {
            self.planner.apply(Event::Closed(id));
        }
        self.connections.retain(|connection| self.planner.has_response(connection.id));
    }
}

#[test]
fn generated_reads_never_depend_on_later_request() {
    let seed = std::env::var("SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("reproduce with SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    for _ in 0..1000 {
        let case = Case::generate(&mut rng);
        let outcome = case.run();
        let direct_ticks =
            (case.range.end - case.range.start).div_ceil(case.origin_rate.min(case.client_rate));
        assert!(outcome.ticks <= direct_ticks + 1, "slower than directly: {case:?} {outcome:?}");
        assert!(
            outcome.max_neglect_bytes <= 2 * case.client_rate,
            "a response is left unread: {case:?} {outcome:?}"
        );
    }
}

#[test]
fn cold_read_takes_third_of_direct_time() {
    for size in [16 * MIB, 30 * MIB, 256 * MIB, 300 * MIB, 2048 * MIB] {
        let case = Case::cold(size);
        let outcome = case.run();
        assert!(outcome.ticks * 3 <= size / case.origin_rate, "{size}: {outcome:?}");
        assert!(outcome.origin_bytes <= size * 21 / 20, "{size}: {outcome:?}");
        assert!(
            outcome.requests <= (size / MAX_BLOCK_BYTES).max(BLOCKS_PER_OBJECT) * 11 / 10 + 1,
            "{size}: {outcome:?}"
        );
    }
}

#[test]
fn client_that_hangs_up_costs_at_most_four_times_its_bytes() {
    for size in [16 * MIB, 300 * MIB, 2048 * MIB] {
        for wanted_bytes in (1..=60).map(|step| size * step * step / 3600) {
            let outcome = Case { wanted_bytes, ..Case::cold(size) }.run();
            assert!(outcome.origin_bytes <= 4 * wanted_bytes, "{size} {wanted_bytes}: {outcome:?}");
        }
    }
}

#[test]
fn split_range_is_downloaded_in_parallel_from_its_start() {
    for (size, pieces) in [(4 * MIB, 2), (12 * MIB, 6), (50 * MIB, 8)] {
        let case = Case { pieces: Some(pieces), ..Case::cold(size) };
        let outcome = case.run();
        assert_eq!(outcome.requests, pieces, "{size}");
        assert!(outcome.ticks <= size / case.origin_rate / pieces + 10, "{size}: {outcome:?}");
    }
}

#[test]
fn client_slower_than_one_connection_gets_one_request() {
    let cold = Case::cold(256 * MIB);
    assert_eq!(Case { client_rate: cold.origin_rate / 2, ..cold }.run().requests, 1);
}

#[test]
fn blocks_resume_after_throttling() {
    let cold = Case::cold(256 * MIB);
    let direct_ticks = cold.size / cold.origin_rate;
    let outcome = Case { refusal: 0..200, ..cold }.run();
    assert!(outcome.ticks * 2 <= direct_ticks, "{outcome:?}");
}

#[test]
fn many_gaps_share_last_request() {
    for (unit, count, last_start) in [(MIB, MAX_RESPONSES, 15), (4 * MIB, 4, 7), (10 * MIB, 2, 3)] {
        let disk = Disk((0..32).map(|number| 2 * number * unit..(2 * number + 1) * unit).collect());
        let scope = CacheScope { end: 64 * unit, earlier_bytes: 0, block_object_size: None };
        let planner = ReadPlanner::new(0..64 * unit, true, Some(scope));
        let gaps = planner.gaps(&disk);
        assert_eq!(
            (gaps.len(), &gaps[0], gaps.last()),
            (count, &(unit..2 * unit), Some(&(last_start * unit..64 * unit)))
        );
    }
}
