package jsonl

import (
	"slices"

	"queen/encode/extract"
	"queen/encode/rows"
	"queen/encode/shape"
	"queen/stages"
	"queen/stages/typed"
)

// A JSONL object has no typed columns, so the views compute them from the payloads. A value that a
// column rejects or rounds then changes a sum, as it does in Parquet. To report such values, the
// encoder extracts the columns as Parquet would, and keeps only the counts.

// Checks reports whether Encode checks the payloads against these columns. Automatic columns that
// remain from Parquet windows are no reason to parse payloads. Beside a declared column they are
// checked too, because a value that one column accepts may be no mismatch in another.
func Checks(columns []typed.LakeColumn) bool {
	return slices.ContainsFunc(columns, func(c typed.LakeColumn) bool { return !c.Automatic })
}

// pathNameMemory is what an extractor needs for one name in the path of a column, in bytes.
const pathNameMemory = 1 << 10

// ColumnMemory is how many bytes the check of the columns adds to Format.Memory.
func ColumnMemory(columns []typed.LakeColumn, workers int) int64 {
	if !Checks(columns) {
		return 0
	}

	perWorker := int64(shape.Memory)
	for _, c := range columns {
		perWorker += int64(len(c.Path)+1) * pathNameMemory // a Kafka record adds a name
	}
	return int64(workers) * perWorker
}

// checker counts the rejected and the rounded values in the payloads of one worker.
type checker struct {
	columns []typed.LakeColumn

	// These fields are nil until the first payload, because a small object leaves most workers idle.
	extractor   *extract.Extractor
	mismatches  []int64
	neededScale []uint8
}

func (c *checker) check(payload []byte) {
	if c.extractor == nil {
		c.extractor = extract.New(c.columns)
		c.mismatches = make([]int64, len(c.columns))
		c.neededScale = make([]uint8, len(c.columns))
	}

	values := c.extractor.Extract(payload)
	for i := range values {
		v := &values[i]
		if v.State == extract.Mismatch {
			c.mismatches[v.Column]++
		} else if v.NeededScale > c.neededScale[v.Column] {
			c.neededScale[v.Column] = v.NeededScale
		}
	}

	// An extractor refers to the last object that it has read, so each worker could keep a large record.
	if len(payload) > rows.BufferBytes {
		c.extractor.Extract([]byte("{}"))
	}
}

// addTo adds the results to stats, whose Mismatches and Findings have an element for each column.
func (c *checker) addTo(stats *stages.Stats) {
	for i, n := range c.mismatches {
		stats.Mismatches[i] += n
		stats.Findings[i].Merge(typed.Findings{NeededScale: int(c.neededScale[i]), IsSplit: c.extractor.TakeSplit(i)})
	}
}
