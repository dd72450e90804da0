//! Tells how much counters have grown in about the last minute, at no cost to the code that increments them.

use std::{array, collections::VecDeque, time::Duration};

use tokio::time::Instant;

const LENGTH: Duration = Duration::from_secs(60);
/// Increases within this time leave the window together.
const STEP: Duration = Duration::from_secs(5);

/// The recent increases of `N` counters.
#[derive(Debug)]
pub struct MinuteWindow<const N: usize> {
    totals: [u64; N],
    /// When each step started, and the totals before it. Empty while the counters are idle.
    steps: VecDeque<(Instant, [u64; N])>,
}

impl<const N: usize> MinuteWindow<N> {
    /// Creates a window for counters that now have these totals.
    pub const fn new(totals: [u64; N]) -> Self {
        Self { totals, steps: VecDeque::new() }
    }

    /// Takes the current totals, and returns their increases. Call this every few seconds.
    pub fn update(&mut self, totals: [u64; N]) -> [u64; N] {
        if totals != self.totals && self.steps.back().is_none_or(|(start, _)| start.elapsed() >= STEP) {
            self.steps.push_back((Instant::now(), self.totals));
        }
        self.totals = totals;
        while self.steps.pop_front_if(|(start, _)| start.elapsed() >= LENGTH).is_some() {}
        let earlier = self.steps.front().map_or(totals, |(_, earlier)| *earlier);
        array::from_fn(|index| totals[index].saturating_sub(earlier[index]))
    }
}

impl<const N: usize> Default for MinuteWindow<N> {
    fn default() -> Self {
        Self::new([0; N])
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn increase_leaves_after_a_minute() {
        let mut window = MinuteWindow::new([10, 0]);
        for (totals, expected) in [([13, 0], [3, 0]), ([14, 2], [4, 2]), ([14, 2], [1, 2]), ([14, 2], [0, 0])]
        {
            assert_eq!(window.update(totals), expected);
            advance(LENGTH / 2).await;
        }
    }
}
