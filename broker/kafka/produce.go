package kafka

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/command"
	"queen/broker/kafka/envelope"
	"queen/broker/service"
	"queen/broker/state/dedup"
)

const (
	// Requests are merged into one push until their records have maxMergedBytes. The last request
	// may add several MiB, and the push should still fit the 8 MiB buffers that the broker reuses.
	maxMergedBytes = 2 << 20
	// batchMemory is the memory in bytes of a batch without its records, with its response.
	batchMemory = 768
	// maxPushes limits the pushes with which store looks for the batches that cause an error. The
	// first batch is always reached, so each retry of a producer makes progress.
	maxPushes = 64
)

// retryLater makes a producer send a batch again. The code says that this attempt stored nothing.
var retryLater = kerr.NotEnoughReplicas

// produceMemory estimates the memory in bytes that converting a request of size bytes takes.
func produceMemory(size int) int { return min(4*size, maxQueuedBytes) }

// batch is the records that one request has for one partition.
type batch struct {
	topic     string
	partition int32
	raw       []byte
	header    kmsg.RecordBatch

	// The converted records are produceRequest.data[start:end].
	start, end int
	records    service.Batch
	hash       uint64 // see producer.Batch
	mayRepair  bool   // envelope.MayRepair is true for one of the values
	decoding   decodeResult

	failure       // once it is set, the batch is not stored
	offset  int64 // of the first record, after the push
}

// answerProduce answers a Produce request, together with the requests that are queued behind it
// (invariant 4). Those are Produce requests too: see maxQueued.
func (c *conn) answerProduce(first *request) error {
	taken := []*request{first}
	defer func() {
		for _, r := range taken {
			c.finish(r)
		}
	}()

	var merged []*produceRequest
	var invalid error // the requests before a malformed request are still answered
	for size := 0; ; {
		r := taken[len(taken)-1]
		c.clientID = r.clientID
		p, err := c.convert(r)
		if err != nil {
			c.countClosed(err)
			invalid = err
			break
		}

		merged = append(merged, p)
		size += len(p.data)
		if size >= maxMergedBytes || len(c.queue) == 0 {
			break
		}
		taken = append(taken, <-c.queue)
	}

	c.awaitSchemas(merged)
	for len(merged) > 0 { // decoded values can make the requests too large for one push
		n := 0
		for size := 0; n < len(merged) && size < maxMergedBytes; n++ {
			c.addDecodedValues(merged[n])
			size += len(merged[n].rewritten)
		}
		if err := c.storeAndRespond(merged[:n]); err != nil {
			return err
		}

		for _, r := range taken[:n] {
			c.finish(r)
		}
		merged = merged[n:]
		taken = taken[n:]
	}
	return invalid
}

func (c *conn) storeAndRespond(merged []*produceRequest) error {
	var batches []*batch
	for _, p := range merged {
		for _, b := range p.batches {
			if b.failed() {
				c.refusals.note(b)
			} else {
				batches = append(batches, b)
			}
		}
	}

	err := c.store(merged[0].call, batches, new(maxPushes))
	for _, p := range merged {
		c.reportRefused(p)
	}
	if err != nil {
		return err
	}
	c.recordDecoding(batches)
	return c.respond(merged)
}

// convert parses a request, and converts its records to payloads. A batch that cannot be stored
// gets a failure. After an error, nothing of the request may be stored.
func (c *conn) convert(r *request) (*produceRequest, error) {
	p, err := parseProduce(r)
	if err != nil {
		return nil, err
	}
	if err := r.call.Reserve(len(p.batches) * batchMemory); err != nil {
		return nil, err
	}
	if err := c.checkBatches(p); err != nil {
		return nil, err
	}

	var exhausted failure // set once the request has reached a limit
	for _, b := range p.batches {
		if b.failed() {
			continue
		}
		b.failure = exhausted
		if b.failed() {
			continue
		}

		err := p.convertBatch(b)
		switch {
		case err == nil:
			continue
		case errors.Is(err, errMalformed):
			return nil, err
		case errors.Is(err, errTooLarge):
			b.failure = failure{code: kerr.MessageTooLarge, text: err.Error()}
		default:
			b.failure = c.translate(r.call, err, retryLater)
		}

		if b.code == kerr.PolicyViolation { // the decompression has failed
			return nil, malformed("%s", b.text)
		}
		exhausted = failure{code: retryLater, text: b.text}
		if b.start > 0 { // the batch may fit without the earlier batches
			b.failure = exhausted
		}
	}

	for _, b := range p.batches {
		if !b.failed() {
			b.records.Data = p.data[b.start:b.end]
		}
	}
	return p, nil
}

// checkBatches parses the header of each batch, and checks the batch against its topic.
func (c *conn) checkBatches(p *produceRequest) error {
	names := make([]string, len(p.batches))
	for i, b := range p.batches {
		names[i] = b.topic
		var err error
		b.header, err = parseBatch(b.raw)
		switch {
		case errors.Is(err, errOldFormat):
			c.logUnsupported("Produce", "record formats before 2")
			b.failure = failure{code: kerr.UnsupportedForMessageFormat, text: err.Error()}
		case err != nil:
			return err
		case p.transactional || b.header.Attributes&transactionalMask != 0:
			c.logUnsupported("Produce", "transactions")
			b.failure = noTransactions
		case b.header.NumRecords > service.MaxPushRecords:
			b.failure = failure{code: kerr.MessageTooLarge, text: errTooLarge.Error()}
		}
	}

	topics, err := c.lookUpTopics(p.call, service.AccessWriteOnly, names)
	isUnknown := func(name string) bool { return topics[name].code == kerr.UnknownTopicOrPartition }
	if err == nil && !c.server.opts.Service.AutoCreates() && slices.ContainsFunc(names, isUnknown) {
		_ = p.call.CatchUp() // without a leader, the topic stays unknown, and the producer tries again
		topics, err = c.lookUpTopics(p.call, service.AccessWriteOnly, names)
	}
	if err != nil {
		return err
	}
	markTopics(p.call, topics, func(topic) bool { return true })

	for _, b := range p.batches {
		t := topics[b.topic]
		if !b.failed() {
			b.failure = t.check(b.partition)
		}
		if !b.failed() && t.queue.Topic.MaxBatchBytes > 0 && len(b.raw) > int(t.queue.Topic.MaxBatchBytes) {
			b.failure = failuref(kerr.MessageTooLarge, "the batch has %d bytes, and the topic has %s=%d",
				len(b.raw), maxMessageBytes, t.queue.Topic.MaxBatchBytes)
		}
		if !b.failed() && b.isIdempotent() && b.header.FirstSequence >= maxSequence {
			const text = "the sequence numbers are used up: start a new epoch"
			b.failure = failure{code: kerr.UnknownProducerID, text: text}
		}
	}
	return nil
}

var errTooLarge = fmt.Errorf("a batch may have %d records, and %d bytes after its conversion to JSON",
	service.MaxPushRecords, command.MaxEntry)

// convertBatch appends the transaction id and the payload of each record to p.data.
func (p *produceRequest) convertBatch(b *batch) error {
	b.start = len(p.data)
	b.records = service.Batch{Queue: b.topic, Partition: partitionName(b.partition)}

	convert := func(records []byte) (err error) {
		const typicalOverhead, minRecordBytes = 96, 7
		count := min(int(b.header.NumRecords), len(records)/minRecordBytes)
		b.records.Records = make([]service.RecordSize, 0, count)
		if p.data, err = p.call.Grow(p.data, min(len(records)+count*typicalOverhead, command.MaxEntry)); err != nil {
			return err
		}
		return readRecords(&b.header, records, func(i int32, m *envelope.Message) error { return p.addRecord(b, i, m) })
	}

	codec := codecs[b.header.Attributes&codecMask]
	if codec == "" {
		return convert(b.header.Records)
	}
	return p.call.DecompressBatch(codec, b.header.Records, convert)
}

func (p *produceRequest) addRecord(b *batch, i int32, m *envelope.Message) (err error) {
	v, isJSON := envelope.ScanJSON(m.Value)
	size := dedup.MaxProducerID + m.MaxEnvelopeSize(v, isJSON)
	if len(p.data)+size > command.MaxEntry {
		return errTooLarge
	}
	if p.data, err = p.call.Grow(p.data, size); err != nil {
		return err
	}

	start := len(p.data)
	if b.isIdempotent() {
		p.data = dedup.AppendProducerID(p.data, b.header.ProducerID, b.header.ProducerEpoch, b.header.FirstSequence+i)
	}
	payload := len(p.data)
	p.data = m.AppendEnvelope(p.data, v, isJSON)
	b.end = len(p.data)
	b.mayRepair = b.mayRepair || (!isJSON && envelope.MayRepair(m.Value))

	if b.isIdempotent() {
		const odd = 0x9e3779b97f4a7c15 // makes the hash depend on the order of the records
		b.hash = bits.RotateLeft64(b.hash, 31)*odd + xxhash.Sum64(envelope.WithoutTimestamp(p.data[payload:]))
	}

	b.records.Records = append(b.records.Records, service.RecordSize{
		TxID:    uint32(payload - start),
		Payload: uint32(b.end - payload),
	})
	return nil
}

// store stores batches, as one push if possible. Each batch gets an offset or a failure. After an
// error, it is unknown what was stored. store counts pushesLeft down.
func (c *conn) store(call *service.Call, batches []*batch, pushesLeft *int) error {
	for len(batches) > 0 {
		if *pushesLeft == 0 {
			c.refuse(batches, failure{code: retryLater, text: "too many other batches were rejected: send it again"})
			break
		}

		*pushesLeft--
		push, later := c.takePush(batches)
		again, err := c.push(call, push, pushesLeft)
		if err != nil {
			return err
		}
		batches = append(again, later...)
	}
	return nil
}

// push pushes a result of takePush, and returns the batches that need another push.
func (c *conn) push(call *service.Call, batches []*batch, pushesLeft *int) (again []*batch, _ error) {
	records := make([]service.Batch, len(batches))
	for i, b := range batches {
		records[i] = b.records
	}

	results, err := call.PushBatches(records)
	if unknown, ok := errors.AsType[*service.UnknownQueueError](err); ok {
		return c.refuseTopic(batches, unknown.Queue), nil
	}
	if err != nil {
		return nil, c.handlePushError(call, batches, err, pushesLeft)
	}

	for i, b := range batches {
		b.offset = results[i].Offset
		if refusal := results[i].Refusal; refusal != nil && !c.settleRefused(call, b, refusal) {
			again = append(again, b)
			continue
		}
		c.refusals.note(b)
	}
	return again, nil
}

// handlePushError gives an offset or a failure to each batch of a push that has failed.
func (c *conn) handlePushError(call *service.Call, batches []*batch, err error, pushesLeft *int) error {
	if service.AsError(err).OutcomeUnknown() {
		return fmt.Errorf("%w: %w", service.AsError(err), err)
	}

	f := c.translate(call, err, retryLater)
	if f.code.Retriable || len(batches) == 1 {
		c.refuse(batches, f)
		return nil
	}

	// A producer gives up after this error, so only the batches that cause it may get it.
	for half := range slices.Chunk(batches, (len(batches)+1)/2) {
		if err := c.store(call, half, pushesLeft); err != nil {
			return err
		}
	}
	return nil
}

func (c *conn) refuse(batches []*batch, f failure) {
	for _, b := range batches {
		b.failure = f
		c.refusals.note(b)
	}
}

// refuseTopic refuses the batches of a topic deleted since checkBatches, and returns the others.
func (c *conn) refuseTopic(batches []*batch, topic string) (others []*batch) {
	for _, b := range batches {
		if b.topic == topic {
			c.refuse([]*batch{b}, failure{code: kerr.UnknownTopicOrPartition})
		} else {
			others = append(others, b)
		}
	}
	return others
}

// respond sends the responses to requests whose batches are stored or have failed.
func (c *conn) respond(requests []*produceRequest) (err error) {
	var frames []byte
	for _, p := range requests {
		resp := &kmsg.ProduceResponse{Version: p.version}
		for i, b := range p.batches {
			if b.failed() && p.acks == 0 {
				// Such a producer reads no response, so it can only learn from a closed connection.
				err = b.code
			}

			if i == 0 || b.topic != p.batches[i-1].topic {
				resp.Topics = append(resp.Topics, kmsg.ProduceResponseTopic{Topic: b.topic})
			}
			t := &resp.Topics[len(resp.Topics)-1]
			t.Partitions = append(t.Partitions, b.response())
		}

		if p.acks != 0 {
			frames = appendResponse(frames, p.header, resp)
		}
		p.call.Recycle(p.data)
		p.call.Recycle(p.rewritten)
		p.call.Recycle(p.body)
	}

	if len(frames) == 0 {
		return err
	}
	_, writeErr := c.socket.Write(frames)
	return errors.Join(err, writeErr)
}

func (b *batch) response() kmsg.ProduceResponseTopicPartition {
	out := kmsg.NewProduceResponseTopicPartition()
	out.Partition = b.partition
	out.BaseOffset = b.offset
	out.ErrorCode, out.ErrorMessage = b.fields()
	if b.failed() {
		out.BaseOffset = -1
	}
	if b.code == kerr.UnknownProducerID {
		out.LogStartOffset = 0 // with -1, Java repeats the batch instead of starting a new epoch
	}
	return out
}
