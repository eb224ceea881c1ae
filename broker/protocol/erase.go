package protocol

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"

	"queen/internal/base/jsontext"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// ErasePath takes an EraseRequest with POST. A GET with the query parameter queue changes nothing. Both return an
// EraseResponse.
const ErasePath = "/api/v1/sinks/erase"

// EraseRequest has either Records or Confirm. With Records, the queue's owner checks what an erasure would change.
// With Confirm, it carries out that erasure.
type EraseRequest struct {
	Queue   string       `json:"queue"`
	Records NamedRecords `json:"records,omitempty"`
	// TrimLog allows the erasure to remove the named records from the log, and with them all earlier records.
	TrimLog bool `json:"trimLog,omitempty"`
	// Confirm is the ID of an erasure in the state sinkstate.ErasureChecked.
	Confirm record.Micros `json:"confirm,omitempty"`
}

// EraseResponse describes the latest erasure of a queue.
type EraseResponse struct {
	Queue   string                     `json:"queue"`
	Erasure *sinkstate.ErasureProgress `json:"erasure"` // nil if the queue never had one
}

// NamedRecords names records by their partition. Each element is [ts, offset], with ts in microseconds, or
// [ts, offset, count] for that many records with one timestamp and consecutive offsets.
type NamedRecords map[string][][]int64

// NameRecords is the inverse of NamedRecords.Runs.
func NameRecords(runs record.Runs) NamedRecords {
	named := NamedRecords{}
	for _, r := range runs {
		element := []int64{int64(r.TS), r.From}
		if r.To > r.From {
			element = append(element, r.To-r.From+1)
		}
		named[r.Partition] = append(named[r.Partition], element)
	}
	return named
}

// UnmarshalJSON fails at the first element beyond sinkstate.MaxErasedRecords, and at the fourth number of an element.
// Otherwise a body could take ten times its size in memory before Runs refuses it.
func (n *NamedRecords) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		return nil
	}

	*n = NamedRecords{}
	c := jsontext.NewCursor(text)
	elements := 0
	return c.Object(func(name jsontext.Name) error {
		partition, isText := name.Text()
		if !isText {
			return errors.New("records has a partition whose name is not Unicode text")
		}

		list := (*n)[string(partition)]
		err := c.Array(func(int) error {
			elements++
			if elements > sinkstate.MaxErasedRecords {
				return fmt.Errorf("records names more than %d records: erase them in several parts",
					sinkstate.MaxErasedRecords)
			}
			element, err := readElement(c)
			list = append(list, element)
			return err
		})
		if len(list) > 0 {
			(*n)[string(partition)] = list
		}
		return err
	})
}

// readElement reads a list of up to three integers.
func readElement(c *jsontext.Cursor) ([]int64, error) {
	element := make([]int64, 0, 3)
	err := c.Array(func(int) error {
		value, err := c.Value()
		if err != nil {
			return err
		}
		number, err := strconv.ParseInt(string(value.Text), 10, 64)
		if err != nil || len(element) == cap(element) {
			return errors.New("an element of records is neither [ts, offset] nor [ts, offset, count] with integers")
		}
		element = append(element, number)
		return nil
	})
	return element, err
}

// Runs returns the named records. It fails unless there are 1 to sinkstate.MaxErasedRecords valid names.
func (n NamedRecords) Runs() (record.Runs, error) {
	var list []record.Run
	for _, partition := range slices.Sorted(maps.Keys(n)) {
		for _, element := range n[partition] {
			if len(element) == 2 {
				element = []int64{element[0], element[1], 1}
			}
			isValid := len(element) == 3 && element[0] > 0 && element[0] < math.MaxInt64 && element[1] >= 0 &&
				element[2] >= 1 && element[2] <= min(sinkstate.MaxErasedRecords, math.MaxInt64-element[1])
			if !isValid {
				return nil, fmt.Errorf("records has %v for partition %.64q: expected [ts, offset] or "+
					"[ts, offset, count], with ts in microseconds", element[:min(len(element), 4)], partition)
			}
			ts, from, count := record.Micros(element[0]), element[1], element[2]
			list = append(list, record.Run{Partition: partition, TS: ts, From: from, To: from + count - 1})
		}
	}

	runs := record.NewRuns(list)
	if records := runs.Records(); records == 0 || records > sinkstate.MaxErasedRecords {
		return nil, fmt.Errorf("records names %d records, but must name 1 to %d: erase more in several parts",
			records, sinkstate.MaxErasedRecords)
	}
	return runs, nil
}
