package dedup

import (
	"testing"

	"queen/stages/record"
)

// TestFiltersFitMemoryBudget sizes the Bloom filters for 360 million IDs an hour. With a budget of
// 2 GiB (an eighth of a 16 GiB machine), each ID must get at least 8 bits. With 512 MiB, each ID
// must still get 1.5 bits. Releasing the filters must return all their memory to the budget.
func TestFiltersFitMemoryBudget(t *testing.T) {
	const hourly, batch = 360_000_000, 16 << 10
	for memory, minBits := range map[int64]float64{2 << 30: 8, 512 << 20: 1.5} {
		shared := &Shared{FilterBudget: memory}
		x := NewIndex(1, shared)
		for hour := range uint32(4) {
			x.buckets = append(x.buckets, bucket{number: hour})
			if n := len(x.buckets); n > 2 {
				x.buckets[0].release(shared)
				x.buckets = x.buckets[1:]
			}

			b := &x.buckets[len(x.buckets)-1]
			for b.stored < hourly {
				l := x.levelFor(b, batch)
				if l.filter == nil {
					t.Fatalf("%d MiB: in hour %d, from id %d on there is no filter", memory>>20, hour, b.stored)
				}
				last := l.filter[len(l.filter)-1]
				last.capacity -= min(last.capacity, batch)
				b.stored += batch
			}

			if shared.heapBytes > maxHeapBytes+4*minMappedBytes {
				t.Errorf("%d MiB: %d bytes on the heap", memory>>20, shared.heapBytes)
			}
			if bits := float64(b.bytes()) * 8 / hourly; bits < minBits {
				t.Errorf("%d MiB: %.1f bits an id in hour %d, want %.1f", memory>>20, bits, hour, minBits)
			}
			for i := range b.levels {
				if parts := len(b.levels[i].filter); parts > 4 {
					t.Errorf("%d filters of level %d", parts, b.levels[i].number)
				}
			}
		}

		for i := range x.buckets {
			x.buckets[i].release(shared)
		}
		if shared.FilterBudget != memory || shared.heapBytes != 0 {
			t.Errorf("%d MiB: %d bytes were not released, %d on the heap",
				memory>>20, memory-shared.FilterBudget, shared.heapBytes)
		}
	}
}

// bytes returns the size of the filters for one hour of IDs.
func (b *bucket) bytes() (n int64) {
	for i := range b.levels {
		for _, f := range b.levels[i].filter {
			n += int64(len(f.blocks)) * blockBytes
		}
	}
	return n
}

// TestOffHeapFilterKeepsIDs checks that a filter outside of the Go heap starts empty and keeps what
// is added.
func TestOffHeapFilterKeepsIDs(t *testing.T) {
	const ids = 1 << 20
	shared := &Shared{heapBytes: maxHeapBytes}
	f := &bloom{probes: 8}
	if !f.allocate(shared, ids*8/blockBytes) {
		t.Fatal("no memory")
	}

	at := func(i int) mixedHash { return shared.mixHash(record.PartitionID(i), Hash{}) }
	for i := 0; i < ids; i += 2 {
		f.add(at(i))
	}

	falsePositives := 0
	for i := range ids {
		switch found := f.has(at(i)); {
		case i%2 == 0 && !found:
			t.Fatalf("id %d is lost", i)
		case i%2 == 1 && found:
			falsePositives++
		}
	}
	if falsePositives > ids/10_000 {
		t.Errorf("%d of %d lookups were false positives, in a filter that is nearly empty", falsePositives, ids/2)
	}
}
