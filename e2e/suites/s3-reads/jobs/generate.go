package jobs

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"sidecar.io/e2e/suites/s3-reads/origin"
	"sidecar.io/e2e/suites/s3-reads/parquet"
	"sidecar.io/e2e/suites/s3-reads/scenario"
)

const (
	kib int64 = 1 << 10
	mib int64 = 1 << 20

	// A cache holds back after a 503, so only the last of every three waves of jobs is throttled.
	waveLength = 50
	// settleTime is the age at which a cache stores an object.
	settleTime = 2200 * time.Millisecond
)

type generator struct {
	*rand.Rand
	Job
	throttles bool
}

// Generate returns a job that depends only on the seed and its number.
func Generate(seed uint64, number int) Job {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, uint64(number))), throttles: number/waveLength%3 == 2}
	g.Job = Job{
		Number:    number,
		Plot:      pick(g, Ranges, Loader, Loader, Loader, Scan, Scan, Query, Query, Uploads, Uploads),
		Layout:    pick(g, scenario.Disk, scenario.Disk, scenario.Disk, scenario.Disk, scenario.Member, scenario.Reader, scenario.Bucket, scenario.Tiered),
		Entry:     g.IntN(2),
		Listener:  pick(g, AsPod, AsPod, ForAll, FillKey),
		Dialect:   pick(g, origin.AWS, origin.AWS, origin.AWS, pick(g, origin.Dialects...)),
		Immutable: g.percent(85),
		SDK:       scenario.Shape{SignsRange: g.percent(70), ChecksumMode: g.percent(30), AppendMD5: g.percent(15), LikeGo: g.percent(15)},
	}
	g.HasFillKey = g.Listener == FillKey && g.percent(50)
	switch g.Plot {
	case Ranges:
		g.ranges()
	case Loader:
		g.loader()
	case Scan:
		g.scan()
	case Query:
		g.query()
	case Uploads:
		g.uploads()
	}
	return g.Job
}

func (g *generator) percent(chance int) bool       { return g.IntN(100) < chance }
func (g *generator) between(low, high int64) int64 { return low + g.Int64N(high-low+1) }
func (g *generator) add(steps ...Step)             { g.Steps = append(g.Steps, steps...) }
func pick[T any](g *generator, values ...T) T      { return values[g.IntN(len(values))] }
func closed(offset, length int64) string           { return fmt.Sprintf("bytes=%d-%d", offset, offset+length-1) }

func (g *generator) recipe(size int64) origin.Recipe {
	return origin.Recipe{Seed: g.Uint64(), Size: size}
}

// nextVersion often keeps the size, so that only the ETag tells the versions apart.
func (g *generator) nextVersion(file int) origin.Recipe {
	var size int64
	if f := g.Files[file]; f.Table != nil {
		size = f.Table.Size()
	} else if f.Recipe != nil {
		size = f.Recipe.Size
	}
	return g.recipe(pick(g, size, size, g.between(size/2, size+size/4+1)))
}

func (g *generator) addObject(name string, size int64) {
	recipe := g.recipe(size)
	g.Files = append(g.Files, File{Name: name, Recipe: &recipe})
}

// pause lets a prediction begin, or also end.
func (g *generator) pause() time.Duration { return pick(g, 0, 0, latency/4, latency, 4*latency) }

func (g *generator) list() {
	g.add(Step{Action: List, Query: pick(g, "list-type=2&", "list-type=2&", "list-type=2&", "") + pick(g, "", "encoding-type=url&") +
		pick(g, "", "delimiter=%2F&") + pick(g, "max-keys=1000", "max-keys=1000", "max-keys=5")})
}

func (g *generator) ranges() {
	g.Immutable = g.percent(25)
	g.Layout = pick(g, scenario.Disk, g.Layout)
	size := pick(g, g.between(5*mib, 10*mib), g.between(5*mib, 10*mib), g.between(10*mib, 16*mib), g.between(16*mib, 36*mib))
	g.addObject("model.bin", size)
	if g.percent(15) {
		g.add(Step{Action: Get, Range: closed(g.between(0, size-1), g.between(1, 2*mib))})
	}
	for range g.between(1, 3) {
		length := pick(g, 4*mib, g.between(4*mib, min(size, 32*mib)), g.between(4*mib, min(size, 16*mib)), min(size, 32*mib))
		offset := pick(g, 0, g.between(0, size-length), size-length)
		if g.percent(10) {
			// This range ends beyond the object.
			offset = size - g.between(1, length)
		}
		read := Step{Action: Get, Range: closed(offset, length), Pinned: g.percent(30), HangsUp: g.percent(10), After: int(g.between(1, 3))}
		switch {
		case g.throttles && g.percent(60):
			read.During = Throttle
		case g.percent(25):
			read.During, read.Object = Overwrite, g.nextVersion(0)
		case g.percent(20):
			g.add(Step{Action: Get, Range: closed(g.between(0, size-4*mib), 4*mib)})
			read.Along = true
		}
		g.add(read)
		if g.percent(20) {
			g.intrude(0, read.Range)
		}
	}
}

func (g *generator) loader() {
	// These names need escaping in a URL, in XML, or in both.
	suffix := pick(g, ".jpg", ".jpg", " a+b.jpg", "&<ü>.jpg", "%2F=?.jpg")
	largest := pick(g, 4*kib, 40*kib, 40*kib, 300*kib)
	for i := range g.between(8, 30) {
		name := fmt.Sprintf("%03d%s%s", i, when(i > 3 && g.percent(3), forbiddenMark), suffix)
		g.addObject(name, pick(g, g.between(0, largest), g.between(largest/2, largest)))
	}
	g.list()
	stride, heads := pick(g, 1, 1, 1, 1, 2), g.percent(15)
	end := pick(g, len(g.Files), len(g.Files), 5)
	for file := 0; file < end; file += stride {
		if heads {
			g.add(Step{Action: Head, File: file})
		}
		g.add(Step{Action: Get, File: file})
		if ahead := file + int(g.between(1, 6)); ahead < len(g.Files) && g.percent(20) {
			g.disturb(ahead, "")
		}
	}
}

func (g *generator) scan() {
	length, count := pick(g, 64*kib, 100_000, 256*kib, 256*kib, mib), g.between(6, 14)
	g.addObject("events.csv", length*count-g.between(0, length-1))
	if g.percent(50) {
		g.add(Step{Action: Head})
	}
	pinned := g.percent(25)
	for i := range pick(g, count, count, count+1, 5) {
		g.add(Step{Action: Get, Range: closed(i*length, length), Pinned: pinned})
		if i > 1 && g.percent(12) {
			g.disturb(0, closed((i+g.between(1, 2))*length, length))
		}
	}
}

func (g *generator) query() {
	columns, groups, rows := int(g.between(4, 9)), int(g.between(1, 3)), pick[int64](g, 500, 4000, 12000)
	damaged := pick(g, 0, 0, 30, 100)
	for i := range g.between(4, 8) {
		table := parquet.File{Seed: g.Uint64(), Columns: columns, RowGroups: groups, Rows: g.between(rows/2, rows)}
		if g.percent(damaged) {
			table.Damage = pick(g, parquet.Damages...)
		} else if g.percent(10) {
			table.Columns, table.RowGroups = int(g.between(1, 9)), int(g.between(1, 3))
		}
		g.Files = append(g.Files, File{Name: fmt.Sprintf("part-%03d%s.parquet", i, when(i > 1 && g.percent(3), forbiddenMark)), Table: &table})
	}
	if g.percent(85) {
		g.list()
	}
	wanted := slices.Sorted(slices.Values(g.Perm(columns)[:g.between(1, 3)]))
	style, parallel, pinned := g.IntN(4), g.percent(50), g.percent(25)
	for file, f := range g.Files {
		g.readFooter(file, style)
		along := false
		for group := range f.Table.RowGroups {
			for _, column := range wanted {
				if column < f.Table.Columns {
					g.add(Step{Action: Get, File: file, Range: closed(f.Table.Chunk(group, column)), Pinned: pinned, Along: along})
					along = parallel
				}
			}
		}
		if ahead := file + int(g.between(1, 2)); ahead < len(g.Files) && g.percent(30) {
			g.disturb(ahead, pick(g, "bytes=-8", closed(g.Files[ahead].Table.Chunk(0, wanted[0]))))
		}
	}
}

// readFooter reads the trailer and then the footer, or else a tail that usually has both.
func (g *generator) readFooter(file, style int) {
	table := g.Files[file].Table
	size, offset := table.Size(), table.FooterOffset()
	tail := min(size, pick(g, 16*kib, 64*kib))
	footer := closed(offset, size-offset-parquet.TrailerSize)
	if style == 0 {
		g.add(Step{Action: Head, File: file})
	}
	for _, span := range [][]string{
		{closed(size-parquet.TrailerSize, parquet.TrailerSize), footer}, {"bytes=-8", footer}, {closed(size-tail, tail)}, {"bytes=-65536"},
	}[style] {
		g.add(Step{Action: Get, File: file, Range: span})
	}
}

// disturb does something to bytes that the client is about to read, and that the cache may have predicted.
func (g *generator) disturb(file int, span string) {
	switch n := g.IntN(100); {
	case g.throttles && n < 25:
		g.add(Step{Action: Refuse, File: file})
	case g.throttles && n < 40:
		g.add(Step{Action: Throttle, For: pick(g, 2*latency, 300*time.Millisecond)})
	case n < 20 || n >= 85:
		g.intrude(file, span)
	case n < 72:
		g.write(file, span)
	case n < 79:
		g.add(Step{Action: pick(g, Overwrite, Overwrite, Remove), File: file, Object: g.nextVersion(file), Delay: g.pause()})
	default:
		g.stall(file)
		g.add(Step{Action: Cut, Delay: g.pause()})
	}
}

// stall goes before an earlier read, which may be the one that starts the prediction.
func (g *generator) stall(file int) {
	at := max(0, len(g.Steps)-int(g.between(1, 8)))
	for g.Steps[at].Along {
		at--
	}
	g.Steps = slices.Insert(g.Steps, at, Step{Action: Stall, File: file, For: pick(g, 4*latency, 15*latency)})
}

func (g *generator) write(file int, span string) {
	if g.percent(60) {
		g.stall(file)
	}
	write := Step{Action: pick(g, Put, Put, Put, Copy, Delete, DeleteMany), File: file, Delay: g.pause()}
	if write.Action == Put {
		write.Object, write.Form = g.nextVersion(file), pick(g, Hashed, Unsigned, Chunked, Trailer, Multipart)
	}
	g.add(write)
	if g.percent(50) {
		g.add(Step{Action: Get, File: file, Range: span, Delay: g.pause()})
	}
}

func (g *generator) intrude(file int, span string) {
	if g.Listener == ForAll {
		return
	}
	for range g.between(1, 3) {
		step := Step{Action: Get, File: file, Range: span, Delay: g.pause(), Caller: pick(g, Colleague, Denied, Unknown, Anonymous, WrongSecret, Impostor)}
		if g.percent(15) {
			step.Action, step.Range = Head, ""
		}
		g.add(step)
	}
}

func (g *generator) uploads() {
	g.Immutable = g.percent(30)
	var reads []Step
	for file := range int(g.between(2, 5)) {
		if name := fmt.Sprint("output-", file); g.percent(30) {
			g.addObject(name, g.between(1, 100*kib))
			g.add(Step{Action: Get, File: file})
		} else {
			g.Files = append(g.Files, File{Name: name})
		}
		upload := g.upload(file)
		g.add(upload)
		switch again := g.upload(file); g.IntN(10) {
		case 0, 1:
			again.Object.Size = upload.Object.Size
			g.add(again)
		case 2:
			g.add(Step{Action: pick(g, Overwrite, Relabel, Remove), File: file, Object: g.recipe(upload.Object.Size)})
		case 3:
			g.add(Step{Action: pick(g, Delete, DeleteMany, Copy), File: file})
		case 4:
			g.intrude(file, "")
		}
		part := closed(g.between(0, upload.Object.Size), g.between(1, mib))
		reads = append(reads, Step{Action: Get, File: file, Range: pick(g, "", "", "", part, "bytes=-8")}, Step{Action: pick(g, Get, Head), File: file})
		if g.percent(40) {
			g.add(reads...)
			reads = nil
		}
	}
	if len(reads) > 0 {
		reads[0].Delay = pick(g, 0, settleTime)
		g.add(reads...)
	}
}

func (g *generator) upload(file int) Step {
	size := pick(g, g.between(0, 100), g.between(kib, 100*kib), g.between(kib, 100*kib), g.between(100*kib, mib), g.between(mib, 2*mib))
	step := Step{Action: Put, File: file, Object: g.recipe(size), Form: pick(g, Hashed, Unsigned, Chunked, Trailer, Multipart)}
	if step.Form == Multipart && g.percent(40) {
		step.Object.Size += partSize
	}
	if g.percent(25) {
		step.Failure = pick(g, BadDigest, Conflict, Abandoned)
		if g.throttles && g.percent(50) {
			step.Failure = Throttled
		}
	}
	return step
}
