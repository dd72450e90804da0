package parquet

import "encoding/binary"

// The types of Thrift's compact protocol.
const (
	typeInt32  = 5
	typeInt64  = 6
	typeBinary = 8
	typeList   = 9
	typeStruct = 12
)

// value is an encoded Thrift value.
type value struct {
	kind  byte
	bytes []byte
}

// fields is a struct. Its IDs must be at most 15.
type fields map[byte]value

func i32(n int64) value { return value{typeInt32, binary.AppendVarint(nil, n)} }
func i64(n int64) value { return value{typeInt64, binary.AppendVarint(nil, n)} }

func text(s string) value {
	return value{typeBinary, append(binary.AppendUvarint(nil, uint64(len(s))), s...)}
}

func list(elements ...value) value { return listClaiming(uint64(len(elements)), elements...) }

// listClaiming needs at least one element.
func listClaiming(length uint64, elements ...value) value {
	encoded := []byte{byte(min(length, 15))<<4 | elements[0].kind}
	if length >= 15 {
		encoded = binary.AppendUvarint(encoded, length)
	}
	for _, element := range elements {
		encoded = append(encoded, element.bytes...)
	}
	return value{typeList, encoded}
}

func record(f fields) value {
	var encoded []byte
	var previous byte
	for id := range byte(16) {
		if field, found := f[id]; found {
			encoded = append(append(encoded, (id-previous)<<4|field.kind), field.bytes...)
			previous = id
		}
	}
	return value{typeStruct, append(encoded, 0)}
}
