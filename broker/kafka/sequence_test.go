package kafka

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestRefusalOfABatchThatWentToAnotherNodeExpires(t *testing.T) {
	var now time.Time
	r := refusals{now: func() time.Time { return now }}
	refuse := func(sequence int32) (isLowest bool) {
		b := &batch{header: kmsg.RecordBatch{ProducerID: 7, FirstSequence: sequence}}
		b.code = retryLater
		r.note(b)
		return r.isLowest(b)
	}

	for range 3 {
		refuse(5)
		now = now.Add(refusalLifetime)
		if refuse(100) {
			t.Fatal("batch 100 may be stored while the producer still retries batch 5")
		}
	}

	now = now.Add(time.Second)
	if !refuse(100) {
		t.Error("batch 100 is refused forever, although batch 5 no longer comes")
	}
}
