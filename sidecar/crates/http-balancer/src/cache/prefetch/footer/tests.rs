use fastrand::Rng;

use super::*;

/// Written by pyarrow: two row groups of the sorted `id` and of `name`.
const FILE: &[u8] = include_bytes!("two-groups.parquet");

#[test]
fn finds_chunks_and_their_bounds() {
    let Footer::Parsed(layout) = Footer::parse(FILE, FILE.len() as u64) else { panic!("no layout") };
    let chunks: Vec<_> = layout.chunks().collect();
    assert_eq!(
        chunks.iter().map(|chunk| chunk.range.clone()).collect::<Vec<_>>(),
        [4..109, 109..176, 176..281, 281..346]
    );
    assert_eq!([chunks[0].bounds, chunks[2].bounds], [Some([-2.0, -1.0]), Some([0.0, 1.0])]);
    assert!(chunks[0].column == chunks[2].column && chunks[0].column != chunks[1].column);
    assert!(chunks[1].bounds.is_some_and(|[min, max]| min < max));
}

#[test]
fn short_tail_names_the_footers_length() {
    let size = FILE.len() as u64;
    let Footer::Incomplete(length) = Footer::parse(&FILE[FILE.len() - 8..], size) else {
        panic!("no length")
    };
    assert!(matches!(Footer::parse(&FILE[(size - length) as usize..], size), Footer::Parsed(_)));
    assert!(matches!(Footer::parse(b"\xff\xff\xff\x00PAR1", u64::MAX), Footer::Absent));
    assert!(matches!(Footer::parse(b"PAR1", 4), Footer::Absent));
}

#[test]
fn damaged_footer_never_names_bytes_outside_the_file() {
    let mut rng = Rng::with_seed(1);
    let mut rejected = 0;
    for _ in 0..5000 {
        let mut file = FILE.to_vec();
        (0..rng.usize(1..6)).for_each(|_| file[rng.usize(..FILE.len())] = rng.u8(..));
        match Footer::parse(&file, FILE.len() as u64) {
            Footer::Parsed(layout) => {
                assert!(layout.chunks().all(|chunk| chunk.range.end <= FILE.len() as u64))
            }
            _ => rejected += 1,
        }
    }
    assert!(rejected > 1000, "{rejected}");
}
