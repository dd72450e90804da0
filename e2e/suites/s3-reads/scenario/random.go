package scenario

import "math/rand/v2"

const (
	kib int64 = 1 << 10
	mib int64 = 1 << 20
)

// boundaries are sizes at which the cache changes its behavior: small ranges, extents, pieces and blocks, and the
// stripes of the testbed's group.
var boundaries = []int64{64 * kib, 256 * kib, mib, 2 * mib, 4 * mib, 8 * mib, 16 * mib}

type random struct{ *rand.Rand }

func (r random) percent(chance int) bool { return r.IntN(100) < chance }

// between includes both ends.
func (r random) between(low, high int64) int64 { return low + r.Int64N(max(high-low, 0)+1) }

// pick chooses uniformly, so a value that is listed twice is twice as likely.
func pick[T any](r random, values ...T) T { return values[r.IntN(len(values))] }

// size returns mostly small sizes, because the cost of a case is in its bytes.
func (r random) size() int64 {
	switch n := r.IntN(100); {
	case n < 3:
		return pick[int64](r, 0, 1, 15, 16, 17)
	case n < 52:
		return r.between(1, 64*kib)
	case n < 78:
		return r.between(64*kib, mib)
	case n < 84:
		return pick(r, boundaries[:5]...) + pick[int64](r, -16, -1, 0, 1)
	case n < 94:
		return r.between(mib, 4*mib)
	case n < 99:
		return r.between(4*mib, 10*mib)
	}
	return r.largeSize()
}

// largeSize returns a size that is read in blocks, and mostly in several stripes.
func (r random) largeSize() int64 {
	return pick(r, 16*mib, 16*mib+1, r.between(16*mib, 24*mib), r.between(16*mib, 24*mib), r.between(32*mib, 40*mib))
}

// position returns an offset below the limit, or 0. It favors both ends and the multiples of the boundaries.
func (r random) position(limit int64) int64 {
	position := r.between(0, limit-1)
	switch n := r.IntN(10); {
	case n == 0:
		position = r.between(0, 16)
	case n == 1:
		position = limit - r.between(1, 16)
	case n < 5:
		if step := pick(r, boundaries...); step < limit {
			position = max(step, position/step*step) + r.between(-1, 1)
		}
	}
	return max(0, min(position, limit-1))
}
