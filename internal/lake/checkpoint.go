package lake

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"queen/stages/record"
)

// maxCheckpoint is the limit for the decompressed text of a checkpoint, in bytes.
const maxCheckpoint = 512 << 20

// maxPosition limits the JSON text of one position, in bytes, because parsing can take 16 times as
// much memory as the text, or more. A valid position is small: an escaped name has less than 3 KB.
const maxPosition = 64 << 10

// Position is what a checkpoint says about a partition.
type Position struct {
	Name    string
	Offset  int64  // of the partition's next record
	ID      string // the partition's UUID, or ""
	MaxTime *int64 // no record below Offset has a later Kafka timestamp; nil if unknown
}

// PositionFunc gets the positions of a checkpoint.
type PositionFunc func(Position) error

// ReadCheckpoint passes the positions in the checkpoint of window k to each, sorted by name, and returns the
// end of the window. The positions are valid only if there is no error. The error is a Damage if
// the checkpoint was downloaded, but is invalid (docs/reference/formats.md 7.5).
func ReadCheckpoint(ctx context.Context, store Store, key string, k uint64, each PositionFunc) (record.Micros, error) {
	body, err := store.Open(ctx, key)
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", key, err)
	}
	defer body.Close()

	var eachErr error
	stored := &hashingReader{from: body, sum: sha256.New()}
	c, err := readCheckpoint(stored, func(p Position) error {
		eachErr = each(p)
		return eachErr
	})
	if failure := errors.Join(stored.err, eachErr); failure != nil {
		return 0, fmt.Errorf("read %s: %w", key, failure)
	}
	if err != nil {
		return 0, Damagef(key, "cannot be read: %v", err)
	}
	if c.k != k {
		return 0, Damagef(key, "belongs to window %d", c.k)
	}
	return c.end, nil
}

// checkpointHeader holds the fields of a checkpoint other than its positions.
type checkpointHeader struct {
	k   uint64
	end record.Micros
}

func readCheckpoint(stored *hashingReader, each PositionFunc) (c checkpointHeader, err error) {
	plain, err := Decompress(stored, "zstd")
	if err != nil {
		return c, err
	}
	defer plain.Close()
	d := json.NewDecoder(io.LimitReader(plain, maxCheckpoint))
	if err := c.parse(d, each); err != nil {
		return c, err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return c, fmt.Errorf("trailing data after the JSON object: %w", err)
	}
	return c, nil
}

// parse reads {"k":...,"tEnd":...,"positions":[...]} field by field: there may be millions of
// positions.
func (c *checkpointHeader) parse(d *json.Decoder, each PositionFunc) error {
	if err := expectDelim(d, '{'); err != nil {
		return err
	}

	seen := map[string]bool{}
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return err
		}

		text, _ := name.(string)
		seen[text] = true
		switch text {
		case "k":
			err = d.Decode(&c.k)
		case "tEnd":
			err = d.Decode(&c.end)
		case "positions":
			err = readPositions(d, each)
		default:
			var other json.RawMessage
			err = d.Decode(&other)
		}
		if err != nil {
			return err
		}
	}

	for _, name := range []string{"k", "tEnd", "positions"} {
		if !seen[name] {
			return fmt.Errorf("it has no %s", name)
		}
	}
	return expectDelim(d, '}')
}

// readPositions reads [["name",offset,"id",maxTime],...], sorted by name.
func readPositions(d *json.Decoder, each PositionFunc) error {
	if err := expectDelim(d, '['); err != nil {
		return err
	}

	last := ""
	for n := 0; d.More(); n++ {
		var text json.RawMessage
		var entry []json.RawMessage
		var name string
		var offset int64
		if err := d.Decode(&text); err != nil {
			return err
		}
		if len(text) > maxPosition {
			return fmt.Errorf("position %d has %d bytes", n, len(text))
		}

		if err := json.Unmarshal(text, &entry); err != nil {
			return err
		}
		if len(entry) < 2 {
			return fmt.Errorf("position %d has %d elements", n, len(entry))
		}
		if err := errors.Join(json.Unmarshal(entry[0], &name), json.Unmarshal(entry[1], &offset)); err != nil {
			return fmt.Errorf("position %d: %w", n, err)
		}
		if offset < 0 || (n > 0 && name < last) {
			return fmt.Errorf("position %d, %q at %d, comes after %q", n, name, offset, last)
		}
		last = name

		p := Position{Name: name, Offset: offset}
		if len(entry) > 2 {
			_ = json.Unmarshal(entry[2], &p.ID) // a reader ignores what it does not know
		}
		if len(entry) > 3 && json.Unmarshal(entry[3], &p.MaxTime) != nil {
			p.MaxTime = nil
		}
		if err := each(p); err != nil {
			return err
		}
	}
	return expectDelim(d, ']')
}

func expectDelim(d *json.Decoder, want json.Delim) error {
	got, err := d.Token()
	if err == nil && got != want {
		err = fmt.Errorf("found %v, expected %v", got, want)
	}
	return err
}
