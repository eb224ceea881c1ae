package dedup

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"

	"queen/stages/record"
)

// A bucket holds the transaction IDs of one hour. A bucket is divided into levels of growing size,
// which are filled in order. Each level has a Bloom filter. Within a level, the IDs whose hashes
// share a prefix form a group, which is one storage entry.

// MaxEntries limits how many entries one push may read. Only entries that contain one of the push's
// IDs count. The limit allows up to 230 MB, or about a sixth of a second. A push reaches the limit
// only if it repeats at least 4,096 IDs, and the index has several million IDs.
const MaxEntries = 4096

// ErrLimit means that a search has read as many entries as it may. Find then knows only some of the
// IDs.
var ErrLimit = errors.New("dedup search reached its limit")

// Search looks up many IDs of one queue. An entry holds up to a thousand IDs, so reading an entry
// is expensive. If a producer repeats a push, one read per record would cost several times as much
// as storing the push. A Search reads each entry at most once: 256 reads for a repeated push of
// 100,000 records.
//
// Call Add for each ID, then Run, then Find. IDs may be inserted between the calls of Find, but the
// Search must not be used after Index.Store.
type Search struct {
	index       *Index
	now, window record.Micros
	oldest      uint32      // the oldest bucket within the window
	candidates  []candidate // IDs that no filter rules out
	stored      recentIDs   // the candidates that Run has found
}

type candidate struct {
	idKey
	found bool
}

// NewSearch begins a search for IDs whose age is less than window. An ID whose age equals window is
// not found.
func (x *Index) NewSearch(now, window record.Micros) Search {
	return Search{index: x, now: now, window: window, oldest: BucketOf(max(now-window, 0))}
}

// Buckets returns the number of buckets that a search has to check for each ID.
func (x *Index) Buckets(now, window record.Micros) int {
	oldest := BucketOf(max(now-window, 0))
	return len(x.buckets) - sort.Search(len(x.buckets), func(i int) bool { return x.buckets[i].number >= oldest })
}

// Find runs a Search for one ID.
func (x *Index) Find(tx Tx, p record.PartitionID, h Hash, now, window record.Micros) (Record, bool, error) {
	s := x.NewSearch(now, window)
	s.Add(p, h)
	unlimited := math.MaxInt
	if err := s.Run(tx, &unlimited); err != nil {
		return Record{}, false, err
	}
	r, found := s.Find(p, h)
	return r, found, nil
}

// Add adds an ID to the search. In most cases the filters rule the ID out, and nothing more is done
// for it.
func (s *Search) Add(p record.PartitionID, h Hash) {
	x := s.index
	key := idKey{mixed: x.shared.mixHash(p, h), partition: p, hash: h}
	for i := len(x.buckets) - 1; i >= 0 && x.buckets[i].number >= s.oldest; i-- {
		if !x.buckets[i].mayHave(key.mixed) {
			continue
		}
		_, isRecent := x.recent.find(key)
		if !isRecent {
			s.candidates = append(s.candidates, candidate{idKey: key})
		}
		return
	}
}

func (b *bucket) mayHave(mixed mixedHash) bool {
	for i := range b.levels {
		if b.levels[i].mayHave(mixed) {
			return true
		}
	}
	return false
}

func (l *level) mayHave(mixed mixedHash) bool { return l.filter == nil || l.filter.has(mixed) }

// Run reads the entries that may have the IDs, newest first. Each entry with a match decrements
// *entries, and Run returns ErrLimit when that count reaches 0. All nodes must stop at the same
// point. So entries without a match are not counted, because a node's filters decide which of those
// entries it reads.
func (s *Search) Run(tx Tx, entries *int) error {
	// A group is a prefix of mixed.high, so this sorts by group in every level.
	slices.SortFunc(s.candidates, func(a, b candidate) int { return cmp.Compare(a.mixed.high, b.mixed.high) })
	s.candidates = slices.Compact(s.candidates)

	buckets := s.index.buckets
	for i := len(buckets) - 1; i >= 0 && buckets[i].number >= s.oldest && len(s.candidates) > 0; i-- {
		b := &buckets[i]
		for k := len(b.levels) - 1; k >= 0; k-- {
			if err := s.searchLevel(tx, b.number, &b.levels[k], entries); err != nil {
				return err
			}
		}
		s.candidates = slices.DeleteFunc(s.candidates, func(c candidate) bool { return c.found })
	}
	s.candidates = nil
	return nil
}

// Find returns the newest record of an ID that was passed to Add, or that was inserted into the
// index later.
func (s *Search) Find(p record.PartitionID, h Hash) (Record, bool) {
	x := s.index
	key := idKey{mixed: x.shared.mixHash(p, h), partition: p, hash: h}
	r, found := x.recent.find(key)
	if found {
		kept := BucketOf(r.TS) >= x.buckets[0].number // false if this raft entry has just dropped the bucket
		return r, kept && s.now-r.TS < s.window
	}
	r, found = s.stored.find(key)
	return r, found && s.now-r.TS < s.window
}

func (s *Search) searchLevel(tx Tx, bucket uint32, l *level, entries *int) error {
	for rest := s.candidates; len(rest) > 0; {
		if rest[0].found || !l.mayHave(rest[0].mixed) {
			rest = rest[1:]
			continue
		}

		group := rest[0].mixed.group(l.number)
		n := sort.Search(len(rest), func(i int) bool { return rest[i].mixed.group(l.number) > group })
		key := groupKey(s.index.queue, bucket, l.number, group)
		foundBefore := len(s.stored.records)
		err := tx.Get(key, func(value []byte) error {
			if err := checkGroup(value); err != nil {
				return err
			}
			s.searchGroup(value, rest[:n])

			if len(value) <= maxGroupBytes {
				return nil
			}
			shorter := withoutCopies(value)
			if len(shorter) == len(value) {
				return nil
			}
			return tx.Rewrite(key, shorter)
		})
		if err != nil {
			return fmt.Errorf("dedup entry %x: %w", key, err)
		}

		if len(s.stored.records) > foundBefore {
			*entries--
		}
		if *entries == 0 {
			return ErrLimit
		}
		rest = rest[n:]
	}
	return nil
}

// searchGroup finds candidates in an entry. It reads backwards, because entries grow at their end.
func (s *Search) searchGroup(value []byte, candidates []candidate) {
	lowest := candidates[0].mixed.high
	span := candidates[len(candidates)-1].mixed.high - lowest
	missing := len(candidates)
	for end := len(value); end > 0 && missing > 0; end -= recordSize {
		b := value[end-recordSize : end]
		p, h := recordAt(b)
		high := s.index.shared.mixHash(p, h).high

		// Skip a record outside the candidates' range of hashes. If high < lowest, the difference
		// wraps around and also exceeds span. With one candidate, this check rejects nearly every
		// record.
		if high-lowest > span {
			continue
		}

		i := sort.Search(len(candidates), func(i int) bool { return candidates[i].mixed.high >= high })
		for ; i < len(candidates) && candidates[i].mixed.high == high; i++ {
			c := &candidates[i]
			if !c.found && c.partition == p && c.hash == h {
				s.markFound(c, decodeRecord(b))
				missing--
			}
		}
	}
}

func (s *Search) markFound(c *candidate, r Record) {
	if len(s.stored.records) == 0 { // after one duplicate, the other candidates are most likely duplicates too
		s.stored.reserve(len(s.candidates))
	}
	c.found = true
	s.stored.add(idRecord{idKey: c.idKey, record: r})
}
