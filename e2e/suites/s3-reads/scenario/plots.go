package scenario

import (
	"fmt"
	"time"
)

// storeDelay is usually enough for a sidecar to store what it has received. Nothing fails if it is not.
const storeDelay = 100 * time.Millisecond

// mixture adds reads that are independent of each other.
func (g *generator) mixture() {
	g.Plot, g.Object = "mixture", g.object(g.size())
	g.Source.Slow = g.percent(10) || g.isLarge() && g.percent(50)
	for range g.between(2, 5) {
		g.Reads = append(g.Reads, g.step())
	}
}

// patchwork caches islands of an object, and then reads across the gaps between them. Independent reads rarely do that.
func (g *generator) patchwork() {
	islands := g.between(1, 3)
	stride := g.between(mib+mib/4, 2*mib+mib/4)
	g.Plot, g.Object = "patchwork", g.object(islands*stride+g.between(1, mib))
	g.Source.Slow = g.percent(20)
	for i := range islands {
		first := i*stride + pick(g.random, 0, g.position(mib/4))
		length := pick(g.random, g.between(1, 256*kib), g.between(mib, stride), g.between(mib, stride))
		g.starts = append(g.starts, first)
		g.Reads = append(g.Reads, plainRead(Shape{Extent: Closed, Range: fmt.Sprintf("bytes=%d-%d", first, first+length-1)}))
	}
	g.Reads = append(g.Reads, g.longRead())
}

// download reads a large object, which is either cold or fully cached.
func (g *generator) download() {
	g.Plot, g.Object = "download", g.object(g.largeSize())
	g.Source.Slow = g.percent(60)
	if g.percent(40) {
		g.Reads = append(g.Reads, plainRead(Shape{Extent: Whole}))
	}
	g.Reads = append(g.Reads, g.longRead())
}

// longRead returns a read up to the end of the object, or nearly so, that meets a fault.
func (g *generator) longRead() Read {
	size := g.Object.Size
	first := pick(g.random, append(g.starts, g.position(mib))...)
	var shape Shape
	switch shape.Extent = pick(g.random, Whole, Whole, Closed, Open); shape.Extent {
	case Whole:
		first = 0
	case Closed:
		shape.Range = fmt.Sprintf("bytes=%d-%d", first, size-g.between(1, 2))
	case Open:
		shape.Range = fmt.Sprintf("bytes=%d-", first)
	}
	read := plainRead(g.withOptions(shape))
	read.Delay, read.Entry, read.Fault = storeDelay, g.IntN(2), g.fault(span{first, size - first})
	return read
}
