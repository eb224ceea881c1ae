package segment

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/state/retention"
	"queen/stages/record"
)

// Erase overwrites the bodies of a queue's removed appends with zeros, and syncs the files. That is
// how a payload leaves a segment that has to stay for its other appends. The headers of the frames
// stay, so no position changes and the index can still be rebuilt.
//
// Snapshots share the files, so the appends must be removed in every snapshot too. Erase must not
// run concurrently with Remove or another Erase. After an error or a crash, call it again.
func (s *Store) Erase(ctx context.Context, queue record.QueueID, removed retention.Removed) error {
	s.mu.Lock()
	q := s.queues[queue]
	if q == nil {
		s.mu.Unlock()
		return nil
	}
	spans := q.erased.Removable(removed.Below, removed.Kept)
	q.erasing = removed
	s.mu.Unlock()

	view := s.View(queue)
	e := eraser{fs: s.opts.FS, dir: view.dir}
	for _, span := range spans {
		err := view.scanRange(span.From, span.To, func(seg uint32, entries []byte) (bool, error) {
			return true, errors.Join(e.eraseBodies(seg, entries), ctx.Err())
		})
		if err != nil {
			return fmt.Errorf("erase removed records of queue %d: %w", queue, errors.Join(err, e.closeFile()))
		}
	}

	if err := e.closeFile(); err != nil {
		return fmt.Errorf("erase removed records of queue %d: %w", queue, err)
	}
	q.erased = removed
	return nil
}

// eraser writes to one segment of a queue at a time.
type eraser struct {
	fs    vfs.FS
	dir   string
	seg   uint32
	file  vfs.File // of seg; may be nil
	zeros []byte
}

// eraseBodies overwrites the bodies of the frames that the index entries describe.
func (e *eraser) eraseBodies(seg uint32, entries []byte) (err error) {
	if len(entries) > 0 && seg != e.seg {
		if err := e.closeFile(); err != nil {
			return err
		}
		if e.file, err = e.fs.OpenReadWrite(e.fs.PathJoin(e.dir, segmentName(seg)), writeCategory); err != nil {
			return err
		}
		e.seg = seg
		e.zeros = make([]byte, blockLen)
	}

	for ; len(entries) > 0; entries = entries[entryLen:] {
		end := entryEnd(entries)
		for off := end - int64(bodyLen(entryFrameLen(entries))); off < end; off += blockLen {
			if _, err := e.file.WriteAt(e.zeros[:min(blockLen, end-off)], off); err != nil {
				return err
			}
		}
	}
	return nil
}

func (e *eraser) closeFile() error {
	f := e.file
	if f == nil {
		return nil
	}
	e.file = nil
	return errors.Join(f.Sync(), f.Close())
}

// wrapIfErased turns a checksum error into ErrStaleRef if the listing is so old that its first
// append has been erased. Other errors are returned unchanged.
func (s *Store) wrapIfErased(list *record.Listing, err error) error {
	if !errors.Is(err, record.ErrCorrupt) {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if q := s.queues[list.Queue]; q == nil || q.erasing.Below == 0 || q.erasing.IsLive(list.MinTS) {
		return err
	}
	return fmt.Errorf("records of queue %d have been removed: %w", list.Queue, record.ErrStaleRef)
}
