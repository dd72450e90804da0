// Package parquet writes Parquet files with columns of uncompressed 64-bit integers, and with faults in their footers
// that a library would refuse to write. The field IDs are those of parquet.thrift in apache/parquet-format.
package parquet

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"

	"sidecar.io/e2e/suites/s3-reads/content"
)

const (
	magic = "PAR1"
	// TrailerSize covers the footer's length and the magic number.
	TrailerSize = 8

	physicalInt64 = 2
	required      = 0
	plain         = 0
	runLength     = 3
	uncompressed  = 0
	dataPage      = 0
)

// Damage is a fault in a footer. The zero value is none.
type Damage string

const (
	FlippedBits    Damage = "flipped-bits"
	TruncatedData  Damage = "truncated-footer"
	HugeLength     Damage = "huge-footer-length"
	WholeLength    Damage = "footer-length-of-file"
	ZeroLength     Damage = "zero-footer-length"
	Encrypted      Damage = "encrypted-magic"
	HugeList       Damage = "huge-list"
	HugeChildCount Damage = "huge-child-count"
	DeepNesting    Damage = "deep-nesting"
	DeepSchema     Damage = "deep-schema"
	NegativeChunks Damage = "negative-chunks"
	HugeChunks     Damage = "huge-chunks"
	MissingChunks  Damage = "missing-chunks"
)

// Damages lists all faults.
var Damages = []Damage{
	FlippedBits, TruncatedData, HugeLength, WholeLength, ZeroLength, Encrypted, HugeList, HugeChildCount, DeepNesting, DeepSchema,
	NegativeChunks, HugeChunks, MissingChunks,
}

// File describes a file.
type File struct {
	Seed               uint64
	Columns, RowGroups int
	// Rows is the number in each row group.
	Rows   int64
	Damage Damage
}

// Chunk returns the position of a column in a row group.
func (f File) Chunk(group, column int) (offset, length int64) {
	length = int64(len(f.pageHeader())) + 8*f.Rows
	return int64(len(magic)) + int64(group*f.Columns+column)*length, length
}

// FooterOffset returns where the columns end.
func (f File) FooterOffset() int64 {
	offset, _ := f.Chunk(f.RowGroups, 0)
	return offset
}

// Size returns the length of the file.
func (f File) Size() int64 { return f.FooterOffset() + int64(len(f.tail())) }

// Bytes returns the file.
func (f File) Bytes() content.Bytes {
	file := bytes.NewBufferString(magic)
	values, length := content.Seeded{Seed: f.Seed, Length: math.MaxInt64}, 8*f.Rows
	for chunk := range int64(f.RowGroups * f.Columns) {
		file.Write(f.pageHeader())
		content.Copy(file, content.Slice{Of: values, Offset: chunk * length, Length: length})
	}
	return append(file.Bytes(), f.tail()...)
}

func (f File) pageHeader() []byte {
	page := record(fields{1: i32(f.Rows), 2: i32(plain), 3: i32(runLength), 4: i32(runLength)})
	return record(fields{1: i32(dataPage), 2: i32(8 * f.Rows), 3: i32(8 * f.Rows), 5: page}).bytes
}

// tail returns the footer and the trailer.
func (f File) tail() []byte {
	footer, ending := f.footer(), magic
	random := rand.New(rand.NewPCG(f.Seed, 0))
	switch f.Damage {
	case FlippedBits:
		for range 1 + random.IntN(4) {
			footer[random.IntN(len(footer))] ^= 1 << random.IntN(8)
		}
	case TruncatedData:
		footer = footer[:1+random.IntN(len(footer)-1)]
	case Encrypted:
		ending = "PARE"
	}
	length := uint32(len(footer))
	switch f.Damage {
	case HugeLength:
		length = math.MaxUint32 >> random.IntN(3)
	case WholeLength:
		length += uint32(f.FooterOffset())
	case ZeroLength:
		length = 0
	}
	return append(binary.LittleEndian.AppendUint32(footer, length), ending...)
}

func (f File) footer() []byte {
	var groups []value
	for group := range f.RowGroups {
		groups = append(groups, f.rowGroup(group))
	}
	footer := fields{1: i32(1), 2: f.schema(), 3: i64(f.Rows * int64(f.RowGroups)), 4: list(groups...), 6: text("s3-reads")}
	switch f.Damage {
	case HugeList:
		footer[4] = listClaiming(math.MaxInt32, groups...)
	case DeepNesting:
		// A parser must skip this unknown field, in which each struct has another as its first field.
		const depth = 30000
		footer[15] = value{typeStruct, append(bytes.Repeat([]byte{1<<4 | typeStruct}, depth), make([]byte, depth+1)...)}
	}
	return record(footer).bytes
}

func (f File) schema() value {
	var elements []value
	children := int64(f.Columns)
	switch f.Damage {
	case HugeChildCount:
		children = math.MaxInt32
	case DeepSchema:
		for range 7000 {
			elements = append(elements, record(fields{3: i32(required), 4: text("g"), 5: i32(1)}))
		}
	}
	elements = append(elements, record(fields{3: i32(required), 4: text("schema"), 5: i32(children)}))
	for column := range f.Columns {
		elements = append(elements, record(fields{1: i32(physicalInt64), 3: i32(required), 4: columnName(column)}))
	}
	return list(elements...)
}

func (f File) rowGroup(group int) value {
	var chunks []value
	for column := range f.Columns {
		offset, length := f.Chunk(group, column)
		switch f.Damage {
		case NegativeChunks:
			offset, length = offset*int64(1-column%2*2), -length
		case HugeChunks:
			offset, length = max(offset, int64(column%2)*(math.MaxInt64-1)), math.MaxInt64
		}
		chunks = append(chunks, record(fields{2: i64(0), 3: record(fields{
			1: i32(physicalInt64), 2: list(i32(plain)), 3: list(columnName(column)), 4: i32(uncompressed),
			5: i64(f.Rows), 6: i64(length), 7: i64(length), 9: i64(offset),
		})}))
	}
	if f.Damage == MissingChunks {
		chunks = []value{record(fields{2: i64(0)})}
	}
	return record(fields{1: list(chunks...), 2: i64(8 * f.Rows * int64(f.Columns)), 3: i64(f.Rows)})
}

func columnName(column int) value { return text(fmt.Sprint("c", column)) }
