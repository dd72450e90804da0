//! A weighted group of interchangeable backends and the algorithms that pick from it. Randomness, load and
//! eligibility are passed in. Picking does not allocate.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::{feedback::Answers, method::LbAlgorithm, ring::HashRing};

/// Maximum number of draws for an eligible backend. A pick then falls back to a linear scan.
pub(super) const MAX_RANDOM_DRAWS: usize = 4;

/// The number of distinct values of a random fraction.
const FRACTION_STEPS: usize = 1 << 30;

/// The golden ratio as a fraction of 2^64. Weighted round-robin multiplies its counter by this value, which
/// spreads consecutive picks evenly over the backends.
const GOLDEN_RATIO_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A non-empty group of backends with the same priority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Tier {
    members: Vec<WeightedBackend>,
    /// Running totals of the members' weights. Empty if all weights are equal.
    cumulative_weights: Vec<usize>,
    ring: Option<HashRing>,
}

/// A backend and its weight in a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WeightedBackend {
    /// Index into the picker's backends.
    pub(super) backend_index: usize,
    /// The effective weight, which is at least 1.
    pub(super) weight: u32,
    /// The hash of the backend's address, which is the same in every sidecar.
    pub(super) address_hash: u64,
}

/// The inputs to one pick. `eligible`, `load` and `latency` take indices into the picker's backends.
pub(super) struct PickContext<'a, E, L, R> {
    pub(super) algorithm: LbAlgorithm,
    pub(super) hash: Option<u64>,
    pub(super) round_robin_counter: &'a AtomicUsize,
    pub(super) eligible: E,
    /// Returns a backend's number of requests or connections in flight.
    pub(super) load: L,
    /// Returns a backend's latency estimate, which is at least 1.
    pub(super) latency: &'a dyn Fn(usize) -> u64,
    /// Returns what has been learned about a backend.
    pub(super) answers: &'a dyn Fn(usize) -> &'a Answers,
    /// Returns a random number below its argument.
    pub(super) random: R,
}

impl Tier {
    /// Returns `None` if `members` is empty.
    pub(super) fn new(members: Vec<WeightedBackend>, algorithm: LbAlgorithm) -> Option<Self> {
        let first = members.first()?.weight;
        let mut cumulative_weights = Vec::new();
        if members.iter().any(|member| member.weight != first) {
            cumulative_weights.extend(members.iter().scan(0, |sum, member| {
                *sum += member.weight as usize;
                Some(*sum)
            }));
        }
        let ring = (algorithm == LbAlgorithm::RingHash).then(|| {
            HashRing::new(
                &members.iter().map(|member| (member.address_hash, member.weight)).collect::<Vec<_>>(),
            )
        });
        Some(Self { members, cumulative_weights, ring })
    }

    pub(super) fn backends(&self) -> impl ExactSizeIterator<Item = usize> + Clone {
        self.members.iter().map(|member| member.backend_index)
    }

    pub(super) fn total_weight(&self) -> f64 {
        self.members.iter().map(|member| f64::from(member.weight)).sum()
    }

    /// Returns each backend with its fraction of the tier's total weight.
    pub(super) fn weight_shares(&self) -> impl Iterator<Item = (usize, f64)> {
        let sum = self.total_weight();
        self.members.iter().map(move |member| (member.backend_index, f64::from(member.weight) / sum))
    }

    /// Picks an eligible backend, if there is one. While most backends are eligible, this takes constant
    /// time, apart from a binary search for unequal weights and the full scan of `LeastLoaded`.
    pub(super) fn pick<E, L, R>(&self, context: &mut PickContext<'_, E, L, R>) -> Option<usize>
    where
        E: Fn(usize) -> bool,
        L: Fn(usize) -> u64,
        R: FnMut(usize) -> usize,
    {
        let position = match (context.algorithm, context.hash) {
            (LbAlgorithm::RingHash, Some(hash)) => self.pick_by_hash(hash, context),
            (
                LbAlgorithm::PowerOfTwoChoices
                | LbAlgorithm::Adaptive
                | LbAlgorithm::PeakEwma
                | LbAlgorithm::RingHash,
                _,
            ) => self.pick_power_of_two(context),
            (LbAlgorithm::LeastLoaded, _) => self.pick_least_loaded(context),
            (LbAlgorithm::RoundRobin, _) => self.pick_round_robin(context),
            (LbAlgorithm::Random, _) => self.pick_random(context),
        };
        position.map(|position| self.members[position].backend_index)
    }

    fn pick_by_hash<E: Fn(usize) -> bool, L, R>(
        &self,
        hash: u64,
        context: &PickContext<'_, E, L, R>,
    ) -> Option<usize> {
        let eligible = |position: usize| (context.eligible)(self.members[position].backend_index);
        let from_ring = self.ring.as_ref().and_then(|ring| ring.pick(hash, eligible));
        from_ring.or_else(|| {
            let mut random = fastrand::Rng::with_seed(hash);
            draw(self.eligible_weights(&context.eligible), |bound| random.usize(..bound))
        })
    }

    /// Compares two random backends. Only the first is drawn by weight, so that a pair comes up in proportion
    /// to its total weight.
    fn pick_power_of_two<E: Fn(usize) -> bool, L: Fn(usize) -> u64, R: FnMut(usize) -> usize>(
        &self,
        context: &mut PickContext<'_, E, L, R>,
    ) -> Option<usize> {
        let first = self.pick_random(context)?;
        let Some(second) = self.pick_other(first, context) else { return Some(first) };
        let answers = |position: usize| (context.answers)(self.members[position].backend_index);
        let handicap = answers(second).handicap();
        let load = |position: usize| (context.load)(self.members[position].backend_index);
        let latency = |position: usize| match context.algorithm {
            LbAlgorithm::PeakEwma => (context.latency)(self.members[position].backend_index),
            _ => 1,
        };
        if self.members[first].weight == self.members[second].weight {
            let cost = |position| match context.algorithm {
                LbAlgorithm::Adaptive => (load(position) + 1) as f32 - answers(position).lingering.discount(),
                _ => latency(position).saturating_mul(load(position) + 1) as f32,
            };
            return Some(if cost(first) <= cost(second) * handicap { first } else { second });
        }
        if handicap > 1.0 && (context.random)(FRACTION_STEPS) as f32 * handicap > FRACTION_STEPS as f32 {
            return Some(first);
        }
        let pair = [first, second]
            .map(|position| (position, f64::from(self.members[position].weight) / latency(position) as f64));
        pick_below_share(pair.into_iter(), load, &mut context.random).or(Some(first))
    }

    fn pick_least_loaded<E: Fn(usize) -> bool, L: Fn(usize) -> u64, R: FnMut(usize) -> usize>(
        &self,
        context: &mut PickContext<'_, E, L, R>,
    ) -> Option<usize> {
        let load = |position: usize| (context.load)(self.members[position].backend_index);
        pick_below_share(self.eligible_weights(&context.eligible), load, &mut context.random)
            .or_else(|| self.pick_random(context))
    }

    /// Skips the turns of ineligible members, so that their traffic is spread over all the others.
    fn pick_round_robin<E: Fn(usize) -> bool, L, R: FnMut(usize) -> usize>(
        &self,
        context: &mut PickContext<'_, E, L, R>,
    ) -> Option<usize> {
        for _ in 0..self.members.len() {
            let counter = context.round_robin_counter.fetch_add(1, Ordering::Relaxed);
            let position = match self.cumulative_weights.last() {
                None => counter % self.members.len(),
                Some(&sum) => {
                    let fraction = u128::from((counter as u64).wrapping_mul(GOLDEN_RATIO_MULTIPLIER));
                    self.member_at_cumulative_weight(((fraction * sum as u128) >> 64) as usize)
                }
            };
            if (context.eligible)(self.members[position].backend_index) {
                return Some(position);
            }
        }
        self.pick_random(context)
    }

    /// Draws an eligible member by weight.
    fn pick_random<E: Fn(usize) -> bool, L, R: FnMut(usize) -> usize>(
        &self,
        context: &mut PickContext<'_, E, L, R>,
    ) -> Option<usize> {
        for _ in 0..MAX_RANDOM_DRAWS {
            let position = match self.cumulative_weights.last() {
                None => (context.random)(self.members.len()),
                Some(&sum) => self.member_at_cumulative_weight((context.random)(sum)),
            };
            if (context.eligible)(self.members[position].backend_index) {
                return Some(position);
            }
        }
        draw(self.eligible_weights(&context.eligible), &mut context.random)
    }

    /// Draws an eligible member other than `first`, regardless of weight.
    fn pick_other<E: Fn(usize) -> bool, L, R: FnMut(usize) -> usize>(
        &self,
        first: usize,
        context: &mut PickContext<'_, E, L, R>,
    ) -> Option<usize> {
        let count = self.members.len();
        if count == 1 {
            return None;
        }
        for _ in 0..MAX_RANDOM_DRAWS {
            let position = (first + 1 + (context.random)(count - 1)) % count;
            if (context.eligible)(self.members[position].backend_index) {
                return Some(position);
            }
        }
        let others = self.eligible_weights(&context.eligible).filter(|(position, _)| *position != first);
        draw(others.map(|(position, _)| (position, 1.0)), &mut context.random)
    }

    /// Returns the position and the weight of each eligible member.
    fn eligible_weights(
        &self,
        eligible: &impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = (usize, f64)> + Clone {
        let members =
            self.members.iter().enumerate().filter(move |(_, member)| eligible(member.backend_index));
        members.map(|(position, member)| (position, f64::from(member.weight)))
    }

    /// Returns the member whose range of the cumulative weights contains `offset`.
    fn member_at_cumulative_weight(&self, offset: usize) -> usize {
        self.cumulative_weights.partition_point(|sum| *sum <= offset).min(self.members.len() - 1)
    }
}

/// Picks a position whose load is below its weighted share of the total, counting the new request. With equal
/// weights, that is the least loaded one. May return `None` if other threads change the loads meanwhile.
///
/// Shares are rarely whole numbers, and any fixed rounding either starves or floods a light backend. So a backend
/// whose share is 0.04 requests gets one request for 4% of the time. The odds are those of Sampford's sampling
/// with unequal probabilities, multiplied by the backend's new load, because its requests end at that rate.
fn pick_below_share(
    weights: impl Iterator<Item = (usize, f64)> + Clone,
    load: impl Fn(usize) -> u64,
    random: impl FnMut(usize) -> usize,
) -> Option<usize> {
    let mut total_weight = 0.0;
    let mut total_load = 1;
    for (position, weight) in weights.clone() {
        total_weight += weight;
        total_load += load(position);
    }
    let deficits = weights.map(|(position, weight)| {
        (position, weight * total_load as f64 / total_weight - load(position) as f64)
    });
    let mut largest_deficit = 0.0;
    let mut total_excess = 0.0;
    for (_, deficit) in deficits.clone() {
        largest_deficit = deficit.max(largest_deficit);
        total_excess -= deficit.min(0.0);
    }
    let odds = |position, deficit: f64| {
        if largest_deficit.max(deficit) >= 1.0 {
            return f64::from(deficit >= largest_deficit);
        }
        (load(position) + 1) as f64 * deficit * (1.0 + total_excess / (1.0 - deficit))
    };
    draw(deficits.map(|(position, deficit)| (position, odds(position, deficit))), random)
}

/// Draws a position in proportion to its odds, by reservoir sampling. Returns `None` if no odds are positive.
fn draw(odds: impl Iterator<Item = (usize, f64)>, mut random: impl FnMut(usize) -> usize) -> Option<usize> {
    let mut total = 0.0;
    let mut drawn = None;
    for (position, odds) in odds.filter(|(_, odds)| *odds > 0.0) {
        total += odds;
        if random(FRACTION_STEPS) as f64 * total < odds * FRACTION_STEPS as f64 {
            drawn = Some(position);
        }
    }
    drawn
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ALL_ALGORITHMS: [LbAlgorithm; 7] = [
        LbAlgorithm::Adaptive,
        LbAlgorithm::PowerOfTwoChoices,
        LbAlgorithm::LeastLoaded,
        LbAlgorithm::PeakEwma,
        LbAlgorithm::RoundRobin,
        LbAlgorithm::Random,
        LbAlgorithm::RingHash,
    ];

    fn tier(weights: &[u32], algorithm: LbAlgorithm) -> Tier {
        let members = weights.iter().zip(0..).map(|(&weight, backend)| WeightedBackend {
            backend_index: backend,
            weight,
            address_hash: crate::balance::hash::stable_hash(format!("10.0.0.{backend}:80").as_bytes()),
        });
        Tier::new(members.collect(), algorithm).unwrap()
    }

    /// Picks `count` times, each with a different hash, and returns the number of picks per backend.
    fn count_picks(
        weights: &[u32],
        algorithm: LbAlgorithm,
        count: u64,
        eligible: impl Fn(usize) -> bool,
        load: impl Fn(usize) -> u64,
    ) -> Vec<u64> {
        let tier = tier(weights, algorithm);
        let counter = AtomicUsize::new(0);
        let answers = Answers::default();
        let mut random = fastrand::Rng::with_seed(7);
        let mut hits = vec![0; weights.len()];
        for key in 0..count {
            let picked = tier.pick(&mut PickContext {
                algorithm,
                hash: Some(crate::balance::hash::stable_hash(&key.to_le_bytes())),
                round_robin_counter: &counter,
                eligible: &eligible,
                load: &load,
                latency: &|_| 1,
                answers: &|_| &answers,
                random: |below| random.usize(..below),
            });
            if let Some(picked) = picked {
                hits[picked] += 1;
            }
        }
        hits
    }

    #[test]
    fn idle_backends_get_weighted_share() {
        for algorithm in ALL_ALGORITHMS {
            for weights in [&[1, 1, 1, 1][..], &[100, 100], &[3, 1], &[1, 2, 4, 1], &[7]] {
                let sum: u32 = weights.iter().sum();
                let count = 4_000 * u64::from(sum.min(40));
                let slack = if algorithm == LbAlgorithm::RingHash { 35 } else { 10 };
                for (hits, weight) in
                    count_picks(weights, algorithm, count, |_| true, |_| 0).iter().zip(weights)
                {
                    let fair = count * u64::from(*weight) / u64::from(sum);
                    let range = fair * (100 - slack) / 100..=fair * (100 + slack) / 100;
                    assert!(range.contains(hits), "{algorithm:?} {weights:?}: {hits} for {fair}");
                }
            }
        }
    }

    #[test]
    fn round_robin_is_even_over_short_windows() {
        assert_eq!(count_picks(&[1, 1, 1], LbAlgorithm::RoundRobin, 3, |_| true, |_| 0), [1, 1, 1]);
        for window in [4, 8, 40, 100] {
            let hits = count_picks(&[3, 1], LbAlgorithm::RoundRobin, window, |_| true, |_| 0);
            assert!(hits[0].abs_diff(window * 3 / 4) <= 1, "{hits:?} of {window}");
        }
    }

    #[test]
    fn in_flight_requests_follow_weights() {
        for (algorithm, slack) in [(LbAlgorithm::PowerOfTwoChoices, 10), (LbAlgorithm::LeastLoaded, 1)] {
            let tier = tier(&[3, 1, 1], algorithm);
            let counter = AtomicUsize::new(0);
            let mut random = fastrand::Rng::with_seed(3);
            let answers = Answers::default();
            let mut in_flight = [0u64; 3];
            for _ in 0..500 {
                let picked = tier.pick(&mut PickContext {
                    algorithm,
                    hash: None,
                    round_robin_counter: &counter,
                    eligible: |_| true,
                    load: |index: usize| in_flight[index],
                    latency: &|_| 1,
                    answers: &|_| &answers,
                    random: |below| random.usize(..below),
                });
                in_flight[picked.unwrap()] += 1;
            }
            for (in_flight, fair) in in_flight.iter().zip([300, 100, 100]) {
                assert!(in_flight.abs_diff(fair) <= slack, "{algorithm:?}: {in_flight} for {fair}");
            }
        }
    }

    #[test]
    fn least_loaded_breaks_ties_evenly() {
        let hits = count_picks(
            &[1, 1, 1, 1],
            LbAlgorithm::LeastLoaded,
            4_000,
            |_| true,
            |index| u64::from(index == 3),
        );
        assert!(hits[..3].iter().all(|hits| (1_000..1_700).contains(hits)) && hits[3] == 0, "{hits:?}");
    }

    proptest! {
        #[test]
        fn power_of_two_skips_backend_that_has_its_share(a in 0u64..50, b in 0u64..50, v in 1u32..9, w in 1u32..9) {
            let hits = count_picks(&[v, w], LbAlgorithm::PowerOfTwoChoices, 20, |_| true, |index| [a, b][index]);
            let has_share = |load, weight| load * u64::from(v + w) >= (a + b + 1) * u64::from(weight);
            if has_share(a, v) { prop_assert_eq!(hits[0], 0); }
            if has_share(b, w) { prop_assert_eq!(hits[1], 0); }
        }

        #[test]
        fn busiest_backend_is_never_picked(mut loads in prop::collection::vec(0u64..50, 2..20)) {
            loads[0] = 100;
            for algorithm in [LbAlgorithm::PowerOfTwoChoices, LbAlgorithm::LeastLoaded, LbAlgorithm::PeakEwma] {
                let hits = count_picks(&vec![1; loads.len()], algorithm, 50, |_| true, |index| loads[index]);
                prop_assert_eq!(hits[0], 0);
            }
        }

        #[test]
        fn picks_eligible_backend_whenever_one_exists(
            members in prop::collection::vec((1u32..1_000, any::<bool>()), 1..20),
        ) {
            let weights: Vec<_> = members.iter().map(|(weight, _)| *weight).collect();
            let any = members.iter().any(|(_, eligible)| *eligible);
            for algorithm in ALL_ALGORITHMS {
                let hits = count_picks(&weights, algorithm, 10, |index| members[index].1, |index| index as u64);
                prop_assert_eq!(hits.iter().sum::<u64>(), if any { 10 } else { 0 });
                prop_assert!(hits.iter().zip(&members).all(|(hits, (_, eligible))| *hits == 0 || *eligible));
            }
        }
    }
}
