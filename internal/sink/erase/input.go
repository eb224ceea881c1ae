package erase

import (
	"bytes"
	"compress/flate"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// The names of the records are stored in the KV store, and not in the bucket: a refused request then leaves nothing
// behind that the sink could not delete. They are encoded as uvarints, compressed with DEFLATE, and cut into pieces.
// Each run is:
//
//	the increase of the timestamp, From, To - From, the number of the partition
//
// Partitions are numbered from 0 in the order of their first run. After that run follow the length and the bytes of the
// partition's name.

const (
	// pieceBytes fits into a KV value as a string in base64.
	pieceBytes = 48_000
	// maxPieces fit into one KV batch, together with the entry.
	maxPieces = 250
)

// input is the encoded names of an erasure's records.
type input struct {
	pieces [][]byte
	hash   string
	memory int64 // see sinkstate.Erasure
}

func encodeInput(named record.Runs) (in input, _ error) {
	var plain []byte
	var last record.Micros
	numbers := map[string]int{}
	for _, r := range named {
		number, isKnown := numbers[r.Partition]
		if !isKnown {
			number = len(numbers)
			numbers[r.Partition] = number
		}

		for _, n := range []int64{int64(r.TS - last), r.From, r.To - r.From, int64(number)} {
			plain = binary.AppendUvarint(plain, uint64(n))
		}
		if !isKnown {
			plain = append(binary.AppendUvarint(plain, uint64(len(r.Partition))), r.Partition...)
		}
		last = r.TS
	}

	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.BestSpeed) // the level is valid, and a Buffer does not fail
	_, _ = w.Write(plain)
	_ = w.Close()
	if packed.Len() > maxPieces*pieceBytes {
		return in, sinkstate.Refusef("the names of the records take %d MB even when compressed, and the limit is "+
			"%d MB: erase them in several parts", packed.Len()/1_000_000, maxPieces*pieceBytes/1_000_000)
	}

	sum := sha256.Sum256(plain)
	in.hash = hex.EncodeToString(sum[:])
	in.pieces = slices.Collect(slices.Chunk(packed.Bytes(), pieceBytes))
	in.memory = int64(len(named)*record.RunBytes + len(plain))
	return in, nil
}

func (e Entry) piecePrefix() string { return "erasure-input:" + record.EscapeName(e.Queue) + ":" }

// replacePieces returns the operations that store some pieces in place of the stored ones.
func (e Entry) replacePieces(stored int, pieces [][]byte) (ops []sinkapi.Op) {
	for i := range max(stored, len(pieces)) {
		op := sinkapi.Op{Kind: sinkapi.OpDelete, Key: fmt.Sprintf("%s%03d", e.piecePrefix(), i)}
		if i < len(pieces) {
			op.Kind = sinkapi.OpPut
			op.Value, _ = json.Marshal(pieces[i]) // bytes always have a JSON form
			op.Forever = true
		}
		ops = append(ops, op)
	}
	return ops
}

// readInput returns the records that the entry with this hash names, or errChanged.
func (e Entry) readInput(ctx context.Context, local sinkstate.LocalKV, hash string) (record.Runs, error) {
	entries, err := local.Prefix(ctx, e.piecePrefix())
	if err != nil {
		return nil, err
	}

	pieces := make([]io.Reader, len(entries))
	for i, entry := range entries {
		var piece []byte
		err = errors.Join(err, json.Unmarshal(entry.Value, &piece))
		pieces[i] = bytes.NewReader(piece)
	}
	plain, unpackErr := io.ReadAll(flate.NewReader(io.MultiReader(pieces...)))
	if sum := sha256.Sum256(plain); err != nil || unpackErr != nil || hex.EncodeToString(sum[:]) != hash {
		return nil, errChanged // another request has replaced the pieces
	}
	return decodeInput(plain), nil
}

// decodeInput decodes bytes that encodeInput has hashed.
func decodeInput(plain []byte) (named record.Runs) {
	next := func() int64 {
		n, size := binary.Uvarint(plain)
		plain = plain[size:]
		return int64(n)
	}

	var r record.Run
	var names []string
	for len(plain) > 0 {
		r.TS += record.Micros(next())
		r.From = next()
		r.To = r.From + next()
		number := int(next())
		if number == len(names) {
			length := next()
			names = append(names, string(plain[:length]))
			plain = plain[length:]
		}
		r.Partition = names[number]
		named = append(named, r)
	}
	return named
}
