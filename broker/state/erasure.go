package state

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/broker/state/timer"
	"queen/stages/record"
)

// This file has the state's part of an erasure, which takes removed payloads off a node's disk
// (broker/erasure.go). Nothing in this file affects the result of a command.

// Erasure says when this node last finished an erasure.
type Erasure struct {
	Time    record.Micros // the log clock; 0 if there was no erasure
	Applied uint64
}

// LastErasure returns what SetLastErasure has stored.
func (r *Reader) LastErasure() (Erasure, error) {
	value, err := get(dbOf(r.s), []byte{tableErasure})
	if err != nil || value == nil {
		return Erasure{}, err
	}
	fields := newValueReader(value)
	if err := fields.Err(); err != nil {
		return Erasure{}, fmt.Errorf("erasure entry: %w", err)
	}
	return Erasure{Time: record.Micros(fields.I64()), Applied: fields.U64()}, fields.End()
}

// SetLastErasure stores e on this node. The next flush makes it durable.
func (s *State) SetLastErasure(e Erasure) error {
	value := binary.BigEndian.AppendUint64([]byte{formatVersion}, uint64(e.Time))
	value = binary.BigEndian.AppendUint64(value, e.Applied)
	return s.Read(func(*Reader) error { return dbOf(s).Set([]byte{tableErasure}, value, pebble.NoSync) })
}

// payloadTables returns the tables whose values come from clients.
func payloadTables() []byte {
	return []byte{consume.LetterTable, consume.LetterRecordTable, timer.Table, kv.Table}
}

// CompactPayloads rewrites the files of pebble that have deleted dead letters, timers or KV entries.
// It must not run concurrently with Close.
func (s *State) CompactPayloads(ctx context.Context) error {
	if err := s.Flush(); err != nil {
		return err
	}
	var errs []error
	for _, table := range payloadTables() {
		errs = append(errs, dbOf(s).Compact(ctx, []byte{table}, []byte{table + 1}, false))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("compact deleted entries: %w", wrapCorruption(err))
	}
	return nil
}
