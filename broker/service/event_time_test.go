package service

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"queen/broker/kafka/eventtime"
	"queen/broker/segment"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// segmentLog reads records straight from the segments.
type segmentLog struct {
	sinkapi.Log
	segments *segment.Store
}

func (l segmentLog) Bodies(
	ctx context.Context, list *record.Listing, appends []record.Append, visit func(int, record.Body) error,
) error {
	return l.segments.Bodies(ctx, list, appends, visit)
}

func (b *fakeBroker) Log(record.TenantID) sinkapi.Log { return segmentLog{segments: b.segments} }

// A search that reaches a limit must not look like one that has found nothing.
func TestSearchesBeyondTheLimitsFailAndCanBeRepeated(t *testing.T) {
	call := begin(t, newService(t, nil), admin(record.DefaultTenant))
	var all []EventTimeSearch
	for i := range 5 {
		payload := []byte(eventtime.Prefix + "9}")
		sizes := []RecordSize{{Payload: uint32(len(payload))}}
		batch := Batch{Queue: "q", Partition: fmt.Sprint(i), Data: payload, Records: sizes}
		if _, err := call.PushBatches([]Batch{batch}); err != nil {
			t.Fatal(err)
		}
		all = append(all, EventTimeSearch{Queue: "q", Partition: batch.Partition, From: 1})
	}

	for _, limits := range []timeFinder{
		{call: call, indexReads: 1, bytes: 1 << 20},
		{call: call, indexReads: 9, bytes: 1},
	} {
		for done := range all {
			searches := slices.Clone(all[done:])
			if err := new(limits).find(searches); err != nil {
				t.Fatal(err)
			}
			if e := searches[0]; e.Err != nil || !e.Found || e.Time != 9 {
				t.Errorf("the first search gives %+v", e)
			}
			for _, e := range searches[1:] {
				if e.Err == nil || !AsError(e.Err).Retriable() {
					t.Errorf("a search beyond the limit gives %+v", e)
				}
			}
		}
	}
}
