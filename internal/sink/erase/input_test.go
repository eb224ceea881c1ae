package erase

import (
	"bytes"
	"compress/flate"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

func TestLargestInputFitsIntoOneBatch(t *testing.T) {
	rounds.Slow(t)
	random := rand.New(rand.NewPCG(1, 2))
	named := make(record.Runs, sinkstate.MaxErasedRecords)
	ts := record.Micros(1_800_000_000_000_000)
	for i := range named { // single pushes of a month, to 100,000 partitions
		ts += 1 + record.Micros(random.IntN(5_000_000))
		offset := random.Int64N(1_000_000)
		partition := "customer-" + strconv.Itoa(random.IntN(100_000))
		named[i] = record.Run{Partition: partition, TS: ts, From: offset, To: offset}
	}

	in, err := encodeInput(named)
	if err != nil {
		t.Fatal(err)
	}
	plain, err := io.ReadAll(flate.NewReader(bytes.NewReader(slices.Concat(in.pieces...))))
	if err != nil || !slices.Equal(decodeInput(plain), named) {
		t.Errorf("the %d pieces have other records: %v", len(in.pieces), err)
	}
}
