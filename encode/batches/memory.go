package batches

import (
	"strings"

	"queen/encode/shape"
	"queen/stages/typed"
)

// CacheMemory is the size of the cache of a Builder's payload parser, in bytes.
const CacheMemory = shape.Memory

// valueBytes is the maximum size of a one-byte JSON value once it is stored in a chunk.
const valueBytes = 8

// MinWeight is the weight of a record without its strings (record.Weight).
const MinWeight = 64

// ValueShare returns how many bytes any record takes in a Builder at most, per MinWeight of its weight.
//
// The result is usually MinWeight, because a string column may copy almost the whole payload. It is
// twice that if two string columns read one field, or if one reads the field and another the object
// around it. Many short fields raise it too: the 6 bytes "a":1, take valueBytes in each column that
// reads them. Each column also takes one bit per record.
func ValueShare(columns []typed.LakeColumn) int64 {
	share := 0
	for _, isEnvelope := range []bool{false, true} {
		fields := fieldsOf(columns, isEnvelope)
		for _, f := range fields {
			share = max(share, (f.stringColumns+f.outerCopies)*MinWeight)
		}
		for excessBytes(fields, share)+(len(columns)+7)/8 > share {
			share += MinWeight / 8
		}
	}
	return int64(share)
}

// field describes a place in a payload that columns read.
type field struct {
	columns, stringColumns int
	minBytes               int // of the name and the shortest value
	outerCopies            int // the columns that hold the JSON of an object around the field
}

func fieldsOf(columns []typed.LakeColumn, isEnvelope bool) map[string]field {
	fields := make(map[string]field, len(columns))
	jsonColumns := map[string]int{}
	for _, c := range columns {
		path := c.PathIn(isEnvelope)
		if path == nil {
			continue
		}

		key := strings.Join(path, "\x00")
		f := fields[key]
		f.minBytes = len(path[len(path)-1]) + len(`"":1,`)
		f.columns++
		if c.Type == typed.String {
			f.stringColumns++
		}
		fields[key] = f
		if c.HoldsJSON() {
			jsonColumns[key]++
		}
	}

	for key, f := range fields {
		for i := range len(key) {
			if key[i] == 0 {
				f.outerCopies += jsonColumns[key[:i]]
			}
		}
		fields[key] = f
	}
	return fields
}

// excessBytes returns how many bytes the worst payload needs beyond its share. That payload
// contains only those fields whose values exceed the share of their own bytes.
func excessBytes(fields map[string]field, share int) (size int) {
	for _, f := range fields {
		size += max(0, f.columns*valueBytes+f.outerCopies*f.minBytes-f.minBytes*share/MinWeight)
	}
	return size
}
