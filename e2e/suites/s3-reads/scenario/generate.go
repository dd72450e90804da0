package scenario

import (
	"fmt"
	"math/rand/v2"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
)

// Generate returns a case that depends only on the seed and its number.
func Generate(seed uint64, number int) Case {
	g := generator{random: random{rand.New(rand.NewPCG(seed, uint64(number)))}}
	g.Case = Case{
		Number:    number,
		Layout:    pick(g.random, Disk, Disk, Disk, Member, Member, Reader, Reader, Bucket, Bucket, Tiered),
		Signing:   pick(g.random, ClientSigns, ClientSigns, SidecarSigns, FillKey),
		Source:    Source{Dialect: origin.AWS, Versioned: g.percent(15)},
		Immutable: g.percent(20),
	}
	if g.percent(40) {
		g.Source.Dialect = pick(g.random, origin.Dialects...)
	}
	switch n := g.IntN(100); {
	case n < 10:
		g.patchwork()
	case n < 14:
		g.download()
	default:
		g.mixture()
	}
	// The last read shows whether the others left wrong bytes in the cache.
	if g.percent(40) {
		g.Reads = append(g.Reads, plainRead(Shape{Extent: Whole}))
	}
	return g.Case
}

type generator struct {
	random
	Case
	// starts holds the offsets at which reads have started, because clients return to them.
	starts []int64
}

func (g *generator) isLarge() bool { return g.Object.Size > 4*mib }

func (g *generator) object(size int64) origin.Recipe {
	recipe := origin.Recipe{Seed: g.Uint64(), Size: size}
	if g.percent(30) {
		recipe.PartSize = max(1, recipe.Size/g.between(1, 4)+g.between(0, 1))
	}
	// Compressed bodies are held in memory.
	if transcodes := g.Source.Dialect == origin.GCS || g.Source.Dialect == origin.R2; recipe.Size <= 2*mib {
		recipe.Gzip = g.percent(3) || transcodes && g.percent(30)
		if transcodes && g.percent(50) {
			recipe.ContentType = "text/csv"
		}
	}
	return recipe
}

// nextVersion often keeps the size, so that only the ETag tells the versions apart.
func (g *generator) nextVersion() origin.Recipe {
	recipe := g.Object
	recipe.Seed = g.Uint64()
	if g.percent(40) {
		recipe.Size = g.between(recipe.Size/2, recipe.Size+recipe.Size/4)
	}
	return recipe
}

func (g *generator) step() Read {
	read, span := g.read()
	if len(g.Reads) > 0 {
		read.Delay = pick(g.random, 0, 5*time.Millisecond, 30*time.Millisecond, 100*time.Millisecond)
		if g.percent(8) {
			recipe := g.nextVersion()
			read.Before.Overwrite = &recipe
		} else {
			read.Before.Delete = g.percent(1)
		}
	}
	if read.Caller == Allowed && (g.percent(30) || g.isLarge() && g.percent(40)) {
		read.Fault = g.fault(span)
	}
	return read
}

// span is the part of the first version that a read asks for.
type span struct{ offset, length int64 }

func (g *generator) read() (Read, span) {
	shape := Shape{Extent: pick(g.random, Whole, Whole, Whole, Closed, Closed, Closed, Closed, Open, Open, Open, Suffix, Part)}
	if g.percent(4) {
		shape.Extent = pick(g.random, Unsatisfiable, Ignored)
	}
	span := g.selectBytes(&shape)
	shape.Head = g.percent(6)
	read := plainRead(g.withOptions(shape))
	read.Caller, read.Entry = g.caller(), g.IntN(2)
	if g.percent(15) {
		read.Pause = pick(g.random, time.Millisecond, 10*time.Millisecond, 50*time.Millisecond)
	}
	if g.percent(15) || shape.Extent == Open && g.percent(30) {
		read.HangUpAt = g.position(span.length)
	}
	return read, span
}

func plainRead(shape Shape) Read {
	return Read{Caller: Allowed, Shape: shape, HangUpAt: Never, Fault: Fault{Kind: NoFault}}
}

func (g *generator) caller() Caller {
	switch {
	case g.Signing == SidecarSigns || len(g.Reads) == 0 || g.percent(92):
		return Allowed
	case g.Immutable:
		// Without revalidation, the sidecar cannot know that a key which it has seen is wrong or has expired.
		return pick(g.random, Denied, Anonymous)
	}
	return pick(g.random, Denied, Anonymous, WrongSecret, Expired)
}

// withOptions adds the signature's form, and the headers and parameters that do not select bytes.
func (g *generator) withOptions(s Shape) Shape {
	s.Presigned = g.Signing != SidecarSigns && g.percent(10)
	s.SignsRange = s.Range != "" && !s.Presigned && g.percent(65)
	s.AppendMD5 = !s.Presigned && g.percent(20)
	s.ChecksumMode = !s.Presigned && g.percent(25)
	s.AcceptsGzip = g.percent(10) || (g.Object.Gzip || g.Object.ContentType != "") && g.percent(40)
	s.OverridesType = g.percent(2)
	s.LikeGo = !s.Presigned && !s.AppendMD5 && g.percent(15)
	s.ByVersion = g.Source.Versioned && g.percent(40)
	s.OldVersion = s.ByVersion && g.percent(50)
	if g.percent(22) {
		s.Condition, s.Unquoted = "If-Match", g.percent(30)
	} else if g.percent(10) {
		s.Condition = pick(g.random, "If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "If-Range")
	}
	s.OldCondition = s.Condition != "" && g.percent(30)
	s.SignsCondition = s.Condition != "" && !s.Presigned && g.percent(65)
	return s
}

// selectBytes fills in the details of the shape's extent.
func (g *generator) selectBytes(s *Shape) span {
	size := g.Object.Size
	first := g.position(size)
	if len(g.starts) > 0 && g.percent(50) {
		first = pick(g.random, g.starts...)
	}
	selected := span{0, size}
	switch s.Extent {
	case Closed:
		// A range may end beyond the object.
		length := pick(g.random, g.position(size-first)+1, g.position(size-first)+1, max(1, size-first), size+1)
		s.Range, selected = fmt.Sprintf("bytes=%d-%d", first, first+length-1), span{first, min(length, size-first)}
	case Open:
		s.Range, selected = fmt.Sprintf("bytes=%d-", first), span{first, size - first}
	case Suffix:
		length := pick(g.random, 8, size-first, size+1)
		s.Range, selected = fmt.Sprintf("bytes=-%d", length), span{max(0, size-length), min(length, size)}
	case Unsatisfiable:
		s.Range = pick(g.random, fmt.Sprintf("bytes=%d-", size), fmt.Sprintf("bytes=%d-%d", size+1, size+100), "bytes=-0")
	case Ignored:
		s.Range = pick(g.random, fmt.Sprintf("bytes=%d-%d", first+1, first), fmt.Sprintf("bytes=0-0,%d-", first))
	case Part:
		s.PartNumber = pick(g.random, 1, 1, 2, 2, 3, 4)
		if partSize := g.Object.PartSize; partSize > 0 {
			selected = span{min(int64(s.PartNumber-1)*partSize, max(0, size-1)), partSize}
		}
	}
	g.starts = append(g.starts, selected.offset)
	return selected
}

func (g *generator) fault(span span) Fault {
	kinds := []FaultKind{
		SlowDown, SlowDown, InternalError, Overwrite, Overwrite, Delete,
		IdleClose, SecondReader, SecondReader, Reset, Close, UnreadClose,
	}
	if g.Signing != SidecarSigns {
		kinds = append(kinds, TokenExpires, TokenExpires, SignatureAges)
	}
	fault := Fault{Kind: pick(g.random, kinds...), Moment: pick(g.random, OriginAnswers, ClientReads)}
	switch fault.Kind {
	case SlowDown, InternalError:
		if g.percent(25) {
			fault.Moment = BeforeRequest
		}
		if fault.Moment == ClientReads && g.percent(50) {
			fault.For = pick(g.random, 100*time.Millisecond, 500*time.Millisecond, 2*time.Second)
		} else {
			fault.Count = pick(g.random, 1, 2)
		}
	case Overwrite:
		fault.Object = g.nextVersion()
	case IdleClose:
		fault.Moment = pick(g.random, BeforeRequest, ClientReads)
	case SecondReader:
		second, _ := g.read()
		fault.Moment, fault.Second = ClientReads, &second
	case Reset, Close:
		fault.Moment, fault.At = BeforeRequest, span.offset+g.position(span.length)
	case UnreadClose:
		fault.Moment = ClientReads
	}
	if fault.Moment == ClientReads && g.percent(60) {
		fault.At = g.position(span.length)
	} else if fault.Moment == OriginAnswers && span.length > 8*mib {
		fault.At = g.between(0, 2)
	}
	return fault
}
