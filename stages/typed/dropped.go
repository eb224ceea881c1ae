package typed

import (
	"fmt"
	"slices"
)

// A dropped column leaves its definition behind, in the queue option `droppedColumns` and in Schema.Dropped.
// Otherwise the next record with its field would bring it back as an automatic column.

// MaxDroppedBytes limits the queue option `droppedColumns`, by SizeOfDropped. It has room for about 450 columns.
const MaxDroppedBytes = 32 << 10

// SizeOfDropped returns an upper bound for the JSON of a list of dropped columns, in bytes. Apply calls it,
// so a change needs a new cluster version.
func SizeOfDropped(dropped ...Column) (bytes int) {
	const onlyInLake = len(`"id":1000000,"since":1768208400000000,"converts":true,"automatic":true,`)
	for _, c := range dropped {
		bytes += c.Size() - onlyInLake
	}
	return bytes
}

// MergeDropped returns the dropped columns of two lists, oldest first. It leaves out those that are declared again.
// Apply calls it, so a change needs a new cluster version.
func MergeDropped(older, newer, declared []Column) (all []Column) {
	both := slices.Concat(older, newer)
	for i, c := range both {
		if !slices.ContainsFunc(both[i+1:], c.Equal) && !slices.ContainsFunc(declared, c.Equal) {
			all = append(all, c)
		}
	}
	return all
}

// StoredDropped returns the part of s.Dropped that a window stores. The dropped columns share MaxColumnBytes with
// the live ones, and the oldest are left out if they do not fit.
func (s Schema) StoredDropped() []Column {
	dropped := s.Dropped
	excess := SizeOfColumns(s.Columns) + SizeOfDropped(dropped...) - MaxColumnBytes
	for ; excess > 0 && len(dropped) > 0; dropped = dropped[1:] {
		excess -= SizeOfDropped(dropped[0])
	}
	return dropped
}

// ParseDropped is like ParseColumns, for the queue option `droppedColumns`. Several entries may have one name.
func ParseDropped(text []byte) ([]Column, error) {
	const option = "droppedColumns"
	dropped, err := parseList(option, text, MaxDroppedBytes/SizeOfDropped(Column{}))
	for i := 0; i < len(dropped) && err == nil; i++ {
		if err = dropped[i].Check(); err != nil {
			err = fmt.Errorf("%s[%d] (%.70q): %w", option, i, dropped[i].Name, err)
		}
	}
	return dropped, err
}

// AppendDropped appends an entry that was read from a bucket to a list. It fails if the entry is invalid, or if no
// window could have stored such a long list.
func AppendDropped(dropped []Column, c Column) ([]Column, error) {
	if err := c.Check(); err != nil {
		return nil, fmt.Errorf("dropped[%d] (%.70q): %w", len(dropped), c.Name, err)
	}
	if SizeOfDropped(dropped...)+SizeOfDropped(c) > MaxColumnBytes {
		return nil, fmt.Errorf("the dropped columns have more than %d bytes", MaxColumnBytes)
	}
	return append(dropped, c), nil
}
