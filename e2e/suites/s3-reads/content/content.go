// Package content represents the bytes of objects, which are either held in memory or computed from a seed.
package content

import (
	"bytes"
	"io"
	"math/rand/v2"
	"sync"
)

// Content is an immutable sequence of bytes.
type Content interface {
	Size() int64
	// At returns at least one byte, starting at an offset below Size. The caller must not change them.
	At(offset int64) []byte
}

// Copy writes all of the content.
func Copy(w io.Writer, c Content) error {
	for offset := int64(0); offset < c.Size(); {
		n, err := w.Write(c.At(offset))
		if err != nil {
			return err
		}
		offset += int64(n)
	}
	return nil
}

// HasPrefix reports whether the content starts with the bytes.
func HasPrefix(c Content, prefix []byte) bool {
	for offset := int64(0); len(prefix) > 0 && offset < c.Size(); {
		chunk := c.At(offset)
		n := min(len(chunk), len(prefix))
		if !bytes.Equal(chunk[:n], prefix[:n]) {
			return false
		}
		offset, prefix = offset+int64(n), prefix[n:]
	}
	return len(prefix) == 0
}

// Bytes is content in memory.
type Bytes []byte

func (b Bytes) Size() int64            { return int64(len(b)) }
func (b Bytes) At(offset int64) []byte { return b[offset:] }

// Slice is a part of other content.
type Slice struct {
	Of             Content
	Offset, Length int64
}

func (s Slice) Size() int64 { return s.Length }

func (s Slice) At(offset int64) []byte {
	chunk := s.Of.At(s.Offset + offset)
	return chunk[:min(int64(len(chunk)), s.Length-offset)]
}

// Seeded is content that takes no memory. Each block is a window on one pool of random bytes, at a position that
// depends on the seed and the block's number, so bytes from another offset or version do not pass for the right ones.
type Seeded struct {
	Seed   uint64
	Length int64
}

const (
	blockSize     = 64 << 10
	poolPositions = 1 << 20
)

var pool = sync.OnceValue(func() []byte {
	bytes := make([]byte, poolPositions+blockSize)
	rand.NewChaCha8([32]byte{}).Read(bytes)
	return bytes
})

func (s Seeded) Size() int64 { return s.Length }

func (s Seeded) At(offset int64) []byte {
	position := rand.NewPCG(s.Seed, uint64(offset/blockSize)).Uint64() % poolPositions
	chunk := pool()[position:][offset%blockSize : blockSize]
	return chunk[:min(int64(len(chunk)), s.Length-offset)]
}
