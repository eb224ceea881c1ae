package service

import (
	"bytes"
	"crypto/rand"
	"errors"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/uuid"
)

// TestIDsAreIncreasingUUIDv7 checks that ids are UUIDv7, always increase, and contain the
// milliseconds of the clock.
func TestIDsAreIncreasingUUIDv7(t *testing.T) {
	at := time.UnixMilli(1_790_000_000_123)
	m := &idGenerator{now: func() time.Time { return at }, rand: rand.Reader}
	var last [16]byte

	for round, step := range []time.Duration{0, 0, time.Millisecond, -time.Hour, 2 * time.Second} {
		at = at.Add(step)
		ids, err := m.generate(5000) // more than the 4096 that fit one millisecond
		if err != nil {
			t.Fatal(err)
		}
		for i := range 5000 {
			id := ids.at(i, i)
			if bytes.Compare(id[:], last[:]) <= 0 {
				t.Fatalf("round %d: id %d is not above the one before", round, i)
			}
			last = id
		}

		u := uuid.UUID(ids.at(0, 0))
		if u.Version() != 7 || u.Variant() != uuid.RFC4122 {
			t.Fatalf("%v is version %d variant %v", u, u.Version(), u.Variant())
		}
	}

	if sec, nsec := uuid.UUID(last).Time().UnixTime(); sec*1000+nsec/1e6 < at.UnixMilli() {
		t.Errorf("the last id has timestamp %d.%d", sec, nsec)
	}

	m.rand = iotest.ErrReader(errors.New("no entropy"))
	if _, err := m.generate(1); err == nil {
		t.Error("no error without random bytes")
	}
}
