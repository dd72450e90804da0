use super::*;

const MIB: u64 = 1 << 20;
const LATENCY: Duration = Duration::from_millis(30);

struct Origin {
    pace: Arc<OriginPace>,
    now: Instant,
    latency: Duration,
    connection_rate: f64,
    link_rate: f64,
    is_bounded: bool,
}

impl Origin {
    fn new(latency: Duration, connection_rate: f64, link_rate: f64) -> Self {
        let pace = Arc::<OriginPace>::default();
        pace.record_latency(latency);
        Self { pace, now: Instant::now(), latency, connection_rate, link_rate, is_bounded: false }
    }

    fn s3() -> Self {
        Self::new(LATENCY, 80e6, 1e9)
    }

    /// Returns the number of requests.
    fn read(&mut self, bytes: u64, is_complete: bool) -> u64 {
        let pieces = self.pace.choose_pieces(bytes, self.is_bounded, false, self.now);
        let timing = self.pace.time_range(self.now, bytes, pieces > 1);
        let rate = (self.connection_rate * pieces as f64).min(self.link_rate);
        self.now += self.latency + Duration::from_secs_f64(bytes as f64 / rate);
        timing.finish(is_complete, self.now);
        pieces
    }

    fn count_splits(&mut self, reads: usize) -> usize {
        (0..reads).filter(|_| self.read(16 * MIB, true) > 1).count()
    }
}

#[test]
fn pieces_follow_the_length() {
    let mut origin = Origin::s3();
    assert_eq!(
        [12; 4].map(|length| origin.read(length * MIB, true)),
        [6, 6, 6, 1],
        "the fourth measures one connection"
    );
    assert_eq!([1, 3, 4, 12, 50, 65].map(|length| origin.read(length * MIB, true)), [1, 1, 2, 6, 8, 1]);
}

#[test]
fn splits_only_where_it_pays() {
    assert_eq!(Origin::s3().count_splits(200), 199);
    assert_eq!(Origin::new(Duration::from_millis(2), 80e6, 1e9).count_splits(200), 0, "nearby");
    assert_eq!(Origin::new(LATENCY, 5e9, 5e9).count_splits(200), 3, "one connection is fast");
    assert!(Origin::new(LATENCY, 80e6, 80e6).count_splits(200) <= 8, "the link is full");
}

#[test]
fn splitting_resumes_when_the_link_has_room() {
    let mut origin = Origin::new(LATENCY, 80e6, 80e6);
    origin.count_splits(20);
    origin.link_rate = 1e9;
    assert!(origin.count_splits(200) >= 200 - TRIAL_INTERVAL as usize);
}

#[test]
fn throttling_pauses_splits() {
    let mut origin = Origin::s3();
    origin.count_splits(4);
    origin.pace.record_status(503, origin.now);
    assert_eq!(origin.count_splits(20), 0);
    origin.now += THROTTLING_PAUSE;
    assert_eq!(origin.count_splits(20), 20);
}

#[test]
fn first_large_range_is_split_if_it_ends_within_the_object() {
    let mut origin = Origin { is_bounded: true, ..Origin::s3() };
    assert_eq!([false, false].map(|is_complete| origin.read(50 * MIB, is_complete)), [8, 1]);
}

#[test]
fn client_that_hangs_up_gets_one_split() {
    let mut origin = Origin::s3();
    assert_eq!(origin.read(50 * MIB, false), 1);
    let mut origin = Origin::s3();
    assert_eq!(
        [false, false, true, false, true, true, true].map(|is_complete| origin.read(8 * MIB, is_complete)),
        [4, 1, 1, 1, 1, 1, 4]
    );
}
