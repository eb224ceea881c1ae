package kafka

import (
	"cmp"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/envelope"
	"queen/broker/service"
	"queen/stages/record"
)

// wanted is one partition that a request names.
type wanted struct {
	topic     string
	partition int32
	position  int64 // the offset of a Fetch, or the timestamp of a ListOffsets
	maxBytes  int32
	failure
}

// checkWanted sets the failure of each partition that cannot be read, and returns the topics.
func (c *conn) checkWanted(call *service.Call, partitions []wanted) (map[string]topic, error) {
	names := make([]string, len(partitions))
	for i, w := range partitions {
		names[i] = w.topic
	}
	topics, err := c.lookUpTopics(call, service.AccessReadOnly, names)
	if err == nil { // looking at a queue that shows no records must not make it a topic
		markTopics(call, topics, func(t topic) bool { return t.counts.Numbered > 0 })
	}
	for i, w := range partitions {
		partitions[i].failure = topics[w.topic].check(w.partition)
	}
	return topics, err
}

// translateRead is like translate, for the error of a read. A consumer either stops or retries, so
// it never passes a record that it could not read.
func (c *conn) translateRead(call *service.Call, err error) failure {
	switch {
	case err == nil:
		return failure{}
	case errors.Is(err, service.ErrNoQueue):
		return failure{code: kerr.UnknownTopicOrPartition}
	case errors.Is(err, service.ErrOutOfRange):
		return failure{code: kerr.OffsetOutOfRange}
	}
	return c.translate(call, err, kerr.NotLeaderForPartition)
}

// fetchResponse is a response whose records are in a pooled buffer.
type fetchResponse struct {
	*kmsg.FetchResponse
	buffer []byte
}

// maxSize returns an upper bound of the bytes in the response's frame.
func (r *fetchResponse) maxSize() int {
	const fieldBytes = 48 // the fixed fields of the response, of a topic or of a partition
	size := fieldBytes
	for _, t := range r.Topics {
		size += fieldBytes + len(t.Topic)
		for _, p := range t.Partitions {
			size += fieldBytes + len(p.RecordBatches)
		}
	}
	return size
}

// fetch answers a Fetch. It never opens a fetch session, so each request names all its partitions.
func (c *conn) fetch(call *service.Call, req *kmsg.FetchRequest) (kmsg.Response, error) {
	if req.SessionID != 0 && req.SessionEpoch > 0 {
		resp := req.ResponseKind().(*kmsg.FetchResponse)
		resp.ErrorCode = kerr.FetchSessionIDNotFound.Code
		return resp, nil
	}

	var partitions []wanted
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			partitions = append(partitions, wanted{
				topic:     t.Topic,
				partition: p.Partition,
				position:  p.FetchOffset,
				maxBytes:  p.PartitionMaxBytes,
			})
		}
	}

	topics, err := c.checkWanted(call, partitions)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		if t.counts.Hidden > 0 {
			c.server.opts.PartialFetch(t.queue.ID)
		}
	}

	wait := time.Duration(req.MaxWaitMillis) * time.Millisecond
	for i, w := range partitions {
		if w.failed() {
			wait = 0
			continue
		}
		// A refused partition waits like an empty one, because clients fetch again without a pause.
		partitions[i].failure = c.checkFetch(call, topics[w.topic])
	}

	start := c.server.opts.Now()
	resp, changed := c.readPartitions(call, req, topics, partitions, wait)
	if changed && len(resp.buffer) == 0 {
		// The wait may have ended for a record that the client does not get, such as an encrypted one.
		resp, _ = c.readPartitions(call, req, topics, partitions, wait-c.server.opts.Now().Sub(start))
	}
	return resp, nil
}

// minEmptyBatchVersion is the first version of Fetch that may get an emptyBatch. kafka-python 2.0 uses the
// version before it, and handles such a batch as badly as a refusal (refusal.go).
const minEmptyBatchVersion = 5

// readPartitions reads the partitions that have not failed, and returns the response for all partitions. It
// changes a partition that turns out to be refused, or whose position the client cannot move past a gap.
func (c *conn) readPartitions(
	call *service.Call, req *kmsg.FetchRequest, topics map[string]topic, partitions []wanted, wait time.Duration,
) (resp *fetchResponse, changed bool) {
	f := service.Fetch{
		Wait:     service.Wait{Timeout: wait},
		MinBytes: int64(req.MinBytes),
		MaxBytes: int64(req.MaxBytes),
		History:  true,
	}
	for _, w := range partitions {
		if w.failed() {
			continue
		}
		f.Partitions = append(f.Partitions, service.FetchPartition{
			Queue:     w.topic,
			Partition: partitionName(w.partition),
			Offset:    w.position,
			MaxBytes:  int(w.maxBytes),
		})
	}

	c.tracker.Waiting()
	// The partitions are visited in order, so their batches follow each other in one buffer.
	writer := batchWriter{grow: func(b []byte, n int) []byte {
		defer call.Recycle(b)
		// The pool rounds up. Twice the capacity would skip a size class, or exceed the largest.
		return append(call.Buffer(max(cap(b)+cap(b)/2, len(b)+n)), b...)
	}}
	batches := make([]struct{ start, end int }, len(f.Partitions))

	results, err := call.Fetch(f, func(i int, rec record.Record, h *record.Header) {
		if batches[i].end == 0 {
			batches[i].start = writer.begin()
		}
		m := envelope.Read(rec.Payload, h)
		writer.add(rec.Offset, &m)
		batches[i].end = len(writer.buf)
	})
	records := writer.finish()
	resp = &fetchResponse{FetchResponse: req.ResponseKind().(*kmsg.FetchResponse), buffer: records}

	codecOf := map[string]string{} // by topic; only for those with records
	next := 0                      // index into f.Partitions
	for i, w := range partitions {
		out := kmsg.NewFetchResponseTopicPartition()
		out.Partition = w.partition
		out.HighWatermark = -1
		out.RecordBatches = []byte{} // some clients fail on null

		if !w.failed() {
			result := service.FetchResult{Err: err}
			if err == nil {
				result = results[next]
				out.HighWatermark = result.High
				out.LastStableOffset = result.High
				out.LogStartOffset = result.Low
			}

			switch {
			case batches[next].end > 0: // an error after these records will come again
				if _, known := codecOf[w.topic]; !known {
					codecOf[w.topic] = topics[w.topic].fetchCodec(req.Version)
				}
				batch := records[batches[next].start:batches[next].end]
				out.RecordBatches = c.server.compressor.compress(call, codecOf[w.topic], batch)
			case result.SkippedTo == 0:
				w.failure = c.translateRead(call, result.Err)
			case req.Version >= minEmptyBatchVersion:
				out.RecordBatches = emptyBatch(result.SkippedTo - 1)
			default:
				partitions[i].position = result.SkippedTo
				changed = true
			}
			if w.isRefusal() {
				c.server.opts.RefusedFetch(topics[w.topic].queue.ID, w.text)
				partitions[i].failure = w.failure
				changed = true
			}
			next++
		}

		out.ErrorCode = c.fetchCode(call, w.failure)
		if w.failed() && out.ErrorCode == 0 {
			// The partition ends at the client's position, so the client has no later offset to move to.
			out.HighWatermark = w.position
			out.LastStableOffset = w.position
			out.LogStartOffset = -1
		}

		if i == 0 || w.topic != partitions[i-1].topic {
			resp.Topics = append(resp.Topics, kmsg.FetchResponseTopic{Topic: w.topic})
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, out)
	}
	return resp, changed
}

// The special timestamps of ListOffsets.
const (
	latestOffset   = -1
	earliestOffset = -2
)

// failUnknownTimestamps fails the partitions that ask for a special timestamp of a later version of
// ListOffsets, as Kafka does. librdkafka asks for the highest timestamp (-3) in any version, and would take
// "not found" for an empty partition.
func failUnknownTimestamps(partitions []wanted) {
	for i, w := range partitions {
		if w.position < earliestOffset && !w.failed() {
			partitions[i].failure = failure{code: kerr.UnsupportedVersion}
		}
	}
}

// failRepeated fails the partitions that a request names more than once, as Kafka's ListOffsets does.
func failRepeated(partitions []wanted) {
	first := make(map[wanted]int, len(partitions))
	for i, w := range partitions {
		key := wanted{topic: w.topic, partition: w.partition}
		if j, repeated := first[key]; repeated && !w.failed() {
			partitions[i].failure = failure{code: kerr.InvalidRequest}
			partitions[j].failure = partitions[i].failure
		}
		first[key] = i
	}
}

// listOffsets answers a ListOffsets. It searches the timestamps that a Fetch returns.
func (c *conn) listOffsets(call *service.Call, req *kmsg.ListOffsetsRequest) (kmsg.Response, error) {
	var partitions []wanted
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			partitions = append(partitions, wanted{topic: t.Topic, partition: p.Partition, position: p.Timestamp})
		}
	}

	err := call.CatchUp() // an old end offset could make a consumer stop early, or skip records
	if _, err := c.checkWanted(call, partitions); err != nil {
		return nil, err
	}
	failRepeated(partitions)
	failUnknownTimestamps(partitions)

	searches := make([]service.EventTimeSearch, len(partitions))
	for i, w := range partitions {
		searches[i] = service.EventTimeSearch{Queue: w.topic, Partition: partitionName(w.partition), From: -1}
		if !w.failed() {
			searches[i].From = w.position
			searches[i].History = w.position != latestOffset
		}
	}
	if err == nil {
		err = call.FindEventTimes(searches)
	}

	resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
	for i, w := range partitions {
		found := searches[i]
		if !w.failed() {
			w.failure = c.translateRead(call, cmp.Or(err, found.Err))
		}

		out := kmsg.NewListOffsetsResponseTopicPartition()
		out.Partition = w.partition
		out.ErrorCode = w.number()
		switch {
		case w.failed():
		case w.position == latestOffset:
			out.Offset = found.High
		case w.position == earliestOffset:
			out.Offset = found.Low
		case found.Found:
			out.Offset = found.Offset
			out.Timestamp = found.Time
		}

		if i == 0 || w.topic != partitions[i-1].topic {
			resp.Topics = append(resp.Topics, kmsg.ListOffsetsResponseTopic{Topic: w.topic})
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, out)
	}
	return resp, nil
}
