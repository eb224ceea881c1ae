package raftlog

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"time"

	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// repairingMetaStore is a meta store of raft-wal that repairs the latest log file before raft-wal
// v0.4.2 opens it. After a power loss, or a close at the wrong moment, raft-wal leaves two problems
// that make a log unusable:
//
//   - The batch that fills a file ends with the file's index (an index frame), which seals the
//     file. raft-wal begins the next file only after it has acknowledged that batch. If the process
//     stops in between, the file is sealed but the meta store lists the file as unsealed, and every
//     later append fails.
//   - The remains of a torn batch follow the last intact batch. An index frame in these remains
//     makes the file look sealed. Other leftover bytes may be mistaken for frames, once a shorter
//     batch has overwritten the start of the remains.
//
// So Load reads the latest file once. If the last intact batch seals the file, Load records that in
// the meta store. Load also overwrites everything after that batch with zeros.
//
// Two findings mean corruption, not a torn write: a batch with a wrong checksum that is followed by
// an intact batch, and a log that ends before the last acknowledged index (tailMarker). Corruption
// gives an error that names the file, and nothing is changed, because a repair would drop
// acknowledged entries.
type repairingMetaStore struct {
	types.MetaStore
	files  types.VFS
	marker *tailMarker
}

var _ types.MetaStore = repairingMetaStore{}

// Load reads the metadata and repairs the latest file.
func (r repairingMetaStore) Load(dir string) (types.PersistentState, error) {
	s, err := r.MetaStore.Load(dir)
	if err != nil {
		return s, err
	}

	end := uint64(0) // the last entry before the latest file
	for _, f := range s.Segments {
		if f.SealTime.IsZero() {
			break
		}
		if err := r.checkSealed(dir, f); err != nil {
			return s, err
		}
		end = f.MaxIndex
	}

	if n := len(s.Segments); n == 0 || !s.Segments[n-1].SealTime.IsZero() {
		return s, r.marker.check(dir, end)
	}
	return r.repair(dir, s, end)
}

// checkSealed verifies the header of a sealed file. raft-wal does so too, but its errors do not
// name the file. The entries are verified one by one when they are read (checksum.go).
func (r repairingMetaStore) checkSealed(dir string, info types.SegmentInfo) error {
	name := segmentPath(dir, info)
	f, err := r.files.OpenReader(dir, segment.FileName(info))
	if err != nil {
		return fmt.Errorf("open raft log: %w", err)
	}

	head := make([]byte, walHeaderLen)
	_, err = f.ReadAt(head, 0)
	if err == nil && string(head) != string(encodeWALHeader(info)) {
		err = fmt.Errorf("%w: header does not match the meta file, restore the directory from a backup",
			types.ErrCorrupt)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("raft log file %s: %w", name, err)
	}
	return nil
}

// repair repairs the latest file. end is the last entry before that file.
func (r repairingMetaStore) repair(dir string, s types.PersistentState, end uint64) (types.PersistentState, error) {
	last := &s.Segments[len(s.Segments)-1]
	name := segmentPath(dir, *last)
	f, err := r.files.OpenWriter(dir, segment.FileName(*last))
	if errors.Is(err, os.ErrNotExist) {
		return s, r.marker.check(name+" is missing", end) // if the marker allows it, raft-wal creates the file
	}
	if err != nil {
		return s, fmt.Errorf("open raft log: %w", err)
	}

	tail, err := scanTail(f)
	if err == nil && tail.entries > 0 {
		end = last.BaseIndex + tail.entries - 1
	}
	if err == nil {
		err = r.marker.check(fmt.Sprintf("at byte %d", tail.end), end)
	}
	if err == nil {
		err = zeroFrom(f, tail.end)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return s, fmt.Errorf("raft log file %s: %w", name, err)
	}

	if tail.indexStart == 0 {
		return s, nil
	}
	last.SealTime = time.Unix(0, 1) // raft-wal only checks whether it is zero
	last.MaxIndex = end
	last.IndexStart = tail.indexStart

	next := types.SegmentInfo{
		ID:         s.NextSegmentID,
		BaseIndex:  last.MaxIndex + 1,
		MinIndex:   last.MaxIndex + 1,
		SizeLimit:  last.SizeLimit,
		Codec:      last.Codec,
		CreateTime: last.SealTime,
	}
	s.NextSegmentID++
	s.Segments = append(s.Segments, next)
	return s, r.CommitState(s)
}

// encodeWALHeader returns the expected header of a log file.
func encodeWALHeader(info types.SegmentInfo) []byte {
	head := binary.LittleEndian.AppendUint64(nil, walMagic)
	for _, n := range []uint64{info.BaseIndex, info.ID, info.Codec} {
		head = binary.LittleEndian.AppendUint64(head, n)
	}
	return head
}

// Frames in the files of raft-wal: a header of 8 bytes (type, 3 zeros, u32 little-endian length or
// checksum), the payload, then zeros up to a multiple of 8. The file begins with a header of 32
// bytes, which belongs to the first batch.
const (
	walMagic       = 0x58eb6b0d // the first 8 bytes of a file; their last byte is the version, 0
	walHeaderLen   = 32
	frameHeaderLen = 8
	frameEntry     = 1
	frameIndex     = 2
	frameCommit    = 3
)

// tailInfo describes the intact batches of a file.
type tailInfo struct {
	end        int64  // offset after the last intact batch; 0: there is none
	entries    uint64 // number of entries in the intact batches
	indexStart uint64 // offset of the index if the batches seal the file, else 0
}

// scanTail reads a file up to its last intact batch.
func scanTail(f io.ReaderAt) (tailInfo, error) {
	var good, current tailInfo // current includes the batch being read
	var torn bool              // a batch with a wrong checksum was found
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	in := bufio.NewReaderSize(io.NewSectionReader(f, 0, math.MaxInt64), 256<<10)

	offset, err := io.CopyN(sum, in, walHeaderLen)
	for err == nil {
		var h [frameHeaderLen]byte
		if _, err = io.ReadFull(in, h[:]); err != nil {
			break
		}

		value := binary.LittleEndian.Uint32(h[4:])
		switch h[0] {
		case frameCommit:
			offset += frameHeaderLen
			intact := sum.Sum32() == value
			if intact && torn {
				return good, fmt.Errorf("%w: checksum mismatch in the batch at byte %d, followed by intact batches: "+
					"restore the directory from a backup", types.ErrCorrupt, good.end)
			}

			torn = torn || !intact
			if intact {
				good = current
				good.end = offset
			}
			sum.Reset()
		case frameEntry, frameIndex:
			if h[0] == frameEntry {
				current.entries++
			} else {
				current.indexStart = uint64(offset) + frameHeaderLen
			}

			sum.Write(h[:])
			size := (int64(value) + frameHeaderLen - 1) / frameHeaderLen * frameHeaderLen
			var n int64
			n, err = io.CopyN(sum, in, size)
			offset += frameHeaderLen + n
		default: // zeros, or a torn frame header
			return good, nil
		}
	}

	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return good, err
	}
	return good, nil
}

// zeroFrom overwrites the file with zeros from an offset to its end, and syncs the file. Parts that
// are already zero are not written.
func zeroFrom(f types.WritableFile, from int64) error {
	buf := make([]byte, 256<<10)
	zeros := make([]byte, 256<<10)
	changed := false

	for {
		n, err := f.ReadAt(buf, from)
		if string(buf[:n]) != string(zeros[:n]) {
			if _, err := f.WriteAt(zeros[:n], from); err != nil {
				return err
			}
			changed = true
		}

		from += int64(n)
		switch {
		case errors.Is(err, io.EOF):
			if changed {
				return f.Sync()
			}
			return nil
		case err != nil:
			return err
		}
	}
}
