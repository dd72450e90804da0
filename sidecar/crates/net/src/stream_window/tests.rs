use std::{collections::BTreeMap, time::Duration};

use http2::{DecodedHead, Event, PseudoHeaders, Settings};

use super::*;

const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
const MIB: usize = 1 << 20;

/// A client that downloads from a distant server, under the default memory limit.
struct Link {
    client: Connection,
    server: Connection,
    windows: ConnectionWindows,
    /// By the stream's ID on the wire.
    downloads: BTreeMap<u32, Download>,
    now: Instant,
}

struct Download {
    stream: StreamId,
    window: StreamWindow,
    server_stream: Option<StreamId>,
    unsent: usize,
    /// The reader pauses after this many more bytes.
    readable: usize,
    has_backlog: bool,
}

impl Link {
    fn new() -> Self {
        let settings = Settings {
            initial_stream_window: MAX_INITIAL_SIZE as u32,
            max_stream_window: 12 << 20,
            connection_window: 24 << 20,
            ..Settings::with_max_streams(10_000)
        };
        let now = Instant::now();
        let client = Connection::client(settings, now);
        let windows = ConnectionWindows::with_budget(&client, Box::leak(Box::new(Budget::new(128 * MIB))));
        let server = Connection::server(settings, now);
        let mut link = Self { client, server, windows, downloads: BTreeMap::new(), now };
        link.server.set_max_queued_data(24 << 20);
        link.round_trip();
        link
    }

    /// Requests `size` bytes for a reader that stops after `readable`, on a stream that stays open.
    fn request(&mut self, size: usize, readable: usize) -> u32 {
        let pseudo = PseudoHeaders {
            method: b"GET",
            scheme: b"http",
            authority: b"a",
            path: b"/",
            protocol: b"",
            never_indexed: false,
        };
        let stream = self.client.send_request(&pseudo, |_| {}, true).unwrap();
        let mut window = StreamWindow::default();
        self.windows.expect_data(&mut window, &mut self.client, stream);
        let download =
            Download { stream, window, server_stream: None, unsent: size, readable, has_backlog: false };
        self.downloads.insert(stream.wire_id(), download);
        stream.wire_id()
    }

    /// Returns the round trips until all readers have stopped.
    fn run(&mut self) -> usize {
        let is_done = |link: &Self| link.downloads.values().all(|download| download.readable == 0);
        let round_trips = (1..1000).find(|_| {
            self.round_trip();
            is_done(self)
        });
        round_trips.unwrap()
    }

    /// Returns the round trips of a whole reply.
    fn call(&mut self, size: usize) -> usize {
        let id = self.request(size, size);
        let round_trips = self.run();
        let mut download = self.downloads.remove(&id).unwrap();
        self.windows.close(&mut download.window);
        self.client.release_stream(download.stream, http2::Reason::CANCEL);
        round_trips
    }

    /// Lets time pass. Like a real driver, the client does nothing unless its connection has asked for a tick.
    fn rest(&mut self) {
        self.round_trip();
        for _ in 0..=IDLE_SWEEPS {
            self.now += IDLE_PERIOD;
            if self.client.deadline() <= self.now {
                self.round_trip();
            }
        }
    }

    fn round_trip(&mut self) {
        self.now += ONE_WAY_DELAY;
        self.run_server();
        self.now += ONE_WAY_DELAY;
        self.run_client();
    }

    fn run_server(&mut self) {
        self.server.tick(self.now).unwrap();
        let mut input = self.client.output();
        while let Some(event) = self.server.receive(&mut input, &mut DecodedHead::default()).unwrap() {
            if let Event::Head { stream, .. } = event {
                self.server.send_response(stream, 200, |_| {}, false);
                self.downloads.get_mut(&stream.wire_id()).unwrap().server_stream = Some(stream);
            }
        }
        self.client.consume_output(self.client.output().len());
        for Download { server_stream, unsent, .. } in self.downloads.values_mut() {
            while let sent @ 1.. =
                self.server.send_data(server_stream.unwrap(), &[0; 16_000][..(*unsent).min(16_000)], false)
            {
                *unsent -= sent;
            }
        }
    }

    fn run_client(&mut self) {
        self.client.tick(self.now).unwrap();
        let mut input = self.server.output();
        while let Some(event) = self.client.receive(&mut input, &mut DecodedHead::default()).unwrap() {
            if let Event::Data { stream, data, .. } = event {
                let download = self.downloads.get_mut(&stream.wire_id()).unwrap();
                let count = data.len().min(download.readable);
                download.readable -= count;
                download.has_backlog = count < data.len();
                self.windows.release(&mut download.window, &mut self.client, stream, count);
            }
        }
        self.server.consume_output(self.server.output().len());
        let streams =
            self.downloads.values_mut().map(|download| (&mut download.window, download.has_backlog));
        self.windows.update(&mut self.client, || streams);
    }
}

#[test]
fn warm_connection_needs_one_round_trip() {
    for size in [300_000, MIB + 5, 2_000_000] {
        let mut link = Link::new();
        assert!(link.call(size) > 1);
        assert_eq!(link.call(size), 1, "{size}");
        link.rest();
        link.call(100);
        assert_eq!(link.call(size), 1, "{size}");
    }
}

#[test]
fn nearby_peer_that_answers_slowly_gets_only_the_window_that_it_needs() {
    for is_nearby in [false, true] {
        let mut link = Link::new();
        link.windows.is_peer_nearby = is_nearby;
        let id = link.request(20 * MIB, 128 * 1024);
        (0..4).for_each(|_| link.round_trip());
        let sent = 20 * MIB - link.downloads[&id].unsent;
        let growth = link.client.window_growth(link.downloads[&id].stream) as usize;
        assert_eq!(growth <= MIB, is_nearby, "grew by {growth} after {sent} bytes");
    }
}

#[test]
fn first_download_skips_the_small_windows_unless_the_budget_is_in_use() {
    for (reserved_mib, round_trips) in [(0, 2), (12, 4)] {
        let mut link = Link::new();
        let mut others = link.windows.budget.reservation();
        others.set(reserved_mib * MIB);
        assert_eq!(link.call(3 * MIB), round_trips, "{reserved_mib}");
    }
}

#[test]
fn warm_call_needs_one_round_trip_beside_a_download_and_a_watch() {
    let mut link = Link::new();
    let mut download = link.windows.budget.reservation();
    download.set(18 * MIB);
    link.call(MIB);
    link.request(1, 1);
    link.run();
    link.rest();
    assert_eq!([link.call(MIB), link.call(MIB)], [1, 1]);
}

#[test]
fn small_calls_stop_getting_large_windows() {
    let mut link = Link::new();
    link.call(MIB);
    for _ in 0..WARM_STARTS {
        link.call(100);
    }
    link.request(100, 100);
    assert_eq!(link.windows.budget.reserved(), 0);
}

#[test]
fn quiet_streams_slow_no_other() {
    let calls = |link: &mut Link| [link.call(2 * MIB), link.call(2 * MIB)];
    let when_new = calls(&mut Link::new());
    for seed in 0..3 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut link = Link::new();
        for _ in 0..20 {
            for _ in 0..50 {
                let size = if random.bool() { random.usize(1..120_000) } else { 1 };
                link.request(size, size);
            }
            link.run();
            if random.bool() {
                link.rest();
            }
        }
        link.rest();
        assert_eq!(link.windows.budget.reserved(), 0, "seed {seed}");
        assert_eq!(link.client.initial_window() as usize, MAX_INITIAL_SIZE, "seed {seed}");
        assert_eq!(calls(&mut link), when_new, "seed {seed}");
    }
}

#[test]
fn paused_streams_stay_reserved_and_slow_no_other() {
    const MESSAGE: usize = 513 * 1024;
    let mut link = Link::new();
    assert_eq!(link.call(MESSAGE), 2);
    for _ in 0..24 {
        link.request(usize::MAX, 300_000);
        link.run();
    }
    link.rest();
    let mut growths = link.downloads.values().map(|download| download.window.growth.as_ref().unwrap());
    assert!(growths.all(|growth| !growth.has_lapsed && growth.reservation.bytes() > 0));
    assert!(link.call(MESSAGE) <= 2);
}

#[test]
fn window_grows_for_fast_reader_and_returns_when_idle() {
    let mut link = Link::new();
    let id = link.request(16 * MIB, 16 * MIB);
    let round_trips = link.run();
    assert!(round_trips <= 6, "{round_trips}");
    for is_idle in [false, true] {
        for _ in 0..3 {
            link.downloads.get_mut(&id).unwrap().window.reclaim_if_idle(&mut link.client);
            link.round_trip();
        }
        assert_eq!(link.downloads[&id].window.growth.as_ref().unwrap().reservation.size() == 0, is_idle);
        link.rest();
    }
}

#[test]
fn multiplexed_stream_is_as_fast_and_is_charged_in_full_only_with_a_backlog() {
    for seed in 0..10 {
        let size = fastrand::Rng::with_seed(seed).usize(2 * MIB..32 * MIB);
        for has_backlog in [false, true] {
            let [plain, multiplexed] = [false, true].map(|is_multiplexed| {
                let mut link = Link::new();
                let id = link.request(size + usize::from(has_backlog) * MIB, size);
                if is_multiplexed {
                    link.downloads.get_mut(&id).unwrap().window.set_multiplexed();
                }
                let round_trips = link.run();
                if has_backlog {
                    link.rest();
                }
                (round_trips, link.windows.budget.reserved())
            });
            assert!(plain.1 > MAX_PREFERRED_SIZE, "seed {seed}");
            let reserved = if has_backlog { plain.1 } else { MAX_PREFERRED_SIZE };
            assert_eq!(multiplexed, (plain.0, reserved), "seed {seed}");
        }
    }
}
