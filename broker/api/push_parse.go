package api

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/google/uuid"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/internal/base/fields"
	"queen/internal/base/jsontext"
)

// pushRequest parses the JSON of a push. The zero value is ready for use.
type pushRequest struct {
	service.Push

	// queueText and partitionText are the raw names of the previous item. Consecutive items usually
	// go to the same partition.
	queueText, partitionText []byte

	cursor jsontext.Cursor
}

func spanOf(v jsontext.Value) service.Span {
	return service.Span{Offset: v.Offset, Size: uint32(len(v.Text))}
}

// estimatedItemSize is a lower estimate of the size of an item in a push, in bytes.
const estimatedItemSize = 256

// examplePush is shown to a client whose body does not have the shape of a push.
const examplePush = `{"items":[{"queue":"orders","payload":{"id":1}}]}`

// parse validates and splits the body of a push in one pass. p must be new or reset. Every error is
// an *Error.
func (p *pushRequest) parse(body []byte) error {
	p.Body = body
	p.Items = slices.Grow(p.Items, min(len(body)/estimatedItemSize+1, service.MaxPushRecords))
	c := &p.cursor
	c.Reset(body)

	seen := false
	var itemErr error
	top := fields.Set{Known: []string{"items"}}
	err := top.Read(c, func(int) error {
		seen = true
		return c.Array(func(int) error {
			itemErr = p.parseItem(c, producerField)
			return itemErr
		})
	})
	if err == nil {
		err = c.End()
	}
	if err == nil && !seen {
		err = &jsontext.Error{Offset: 0, Reason: "items is missing"}
	}

	if err != nil && itemErr == nil { // the body may be an array of records, or JSON lines
		return service.Errorf(protocol.CodeBadBody, "%s: send one object, such as %s", badBody(err).Text, examplePush)
	}
	return asBadBody(err)
}

// reset prepares the request for another body, and reports whether it is worth reusing. No
// reference to the old body remains.
func (p *pushRequest) reset() bool {
	p.queueText = nil
	p.partitionText = nil
	p.cursor.Reset(nil)
	return p.Reset()
}

// producerField is set by the broker. The public clients expect an item's own value to be ignored.
const producerField = "producerSub"

// itemFields are the known fields of an item.
type itemFields struct {
	queue, partition, payload, tx, trace jsontext.Value
}

// lookup replaces fields.Set.Read, with which a push would take 8% longer to parse.
func (f *itemFields) lookup(name jsontext.Name) *jsontext.Value {
	text, ok := name.Text()
	if !ok {
		return nil
	}

	switch string(text) {
	case "queue":
		return &f.queue
	case "partition":
		return &f.partition
	case "payload":
		return &f.payload
	case "transactionId":
		return &f.tx
	case "traceId":
		return &f.trace
	}
	return nil
}

// parseItem adds the next value as a record. The item may also have the ignored fields.
func (p *pushRequest) parseItem(c *jsontext.Cursor, ignored ...string) error {
	if len(p.Items) == service.MaxPushRecords {
		return service.TooManyRecordsError()
	}

	var f itemFields
	_, start := c.Peek()
	err := c.Object(func(name jsontext.Name) error {
		v, err := c.Value()
		if err != nil {
			return err
		}

		to := f.lookup(name)
		if to == nil {
			known := []string{"queue", "partition", "payload", "transactionId", "traceId"}
			set := fields.Set{Known: known, Ignored: ignored}
			return set.CheckUnknown(name, v)
		}
		if to.Text != nil {
			return &jsontext.Error{Offset: int(name.Offset), Reason: string(name.Raw) + " is given twice"}
		}
		*to = v
		return nil
	})
	if err != nil {
		return err
	}
	if f.payload.Text == nil {
		return &jsontext.Error{Offset: start, Reason: "payload is missing in item " + strconv.Itoa(len(p.Items))}
	}

	queue, partition, same, err := p.parseNames(&f, start)
	if err != nil {
		return err
	}

	it := service.PushItem{Payload: spanOf(f.payload)}
	tx, err := parseString(f.tx, "transactionId")
	if err != nil {
		return err
	}
	if len(tx) > service.MaxTransactionID {
		return service.Errorf(protocol.CodeBadRequest, "transactionId of item %d has %d bytes, at most %d are allowed",
			len(p.Items), len(tx), service.MaxTransactionID)
	}

	if len(tx)+2 == len(f.tx.Text) { // the ID has no escapes
		it.TxID = service.Span{Offset: f.tx.Offset + 1, Size: uint32(len(tx))}
	} else if len(tx) > 0 {
		it.TxID = p.Keep(tx)
	}
	if id, ok := parseTraceID(f.trace); ok {
		it.Trace = p.Keep(id[:])
	}

	if same {
		it.Group = p.Items[len(p.Items)-1].Group
	} else if it.Group, err = p.GroupOf(queue, partition); err != nil {
		return err
	}
	p.queueText = f.queue.Text
	p.partitionText = f.partition.Text

	// Grow to the estimated total: repeated doubling would allocate several times as much.
	if done := c.Offset(); len(p.Items) == cap(p.Items) {
		p.Items = slices.Grow(p.Items, min(len(p.Items)*(len(p.Body)-done)/done+1, service.MaxPushRecords-len(p.Items)))
	}
	p.Add(&it, f.payload.HasLineBreaks)
	return nil
}

// parseNames decodes the queue and the partition of an item that starts at this byte of the body.
// If both names equal those of the previous item, they are not decoded and same is true.
func (p *pushRequest) parseNames(f *itemFields, start int) (queue, partition []byte, same bool, err error) {
	if len(p.Items) > 0 && bytes.Equal(f.queue.Text, p.queueText) && bytes.Equal(f.partition.Text, p.partitionText) {
		return nil, nil, true, nil
	}

	if queue, err = parseString(f.queue, "queue"); err != nil {
		return nil, nil, false, err
	}
	if len(queue) == 0 {
		return nil, nil, false, &jsontext.Error{
			Offset: start,
			Reason: "queue is missing in item " + strconv.Itoa(len(p.Items)),
		}
	}

	partition, err = parseString(f.partition, "partition")
	return queue, partition, false, err
}

// addMessage adds a record that is not in a request body, with the transaction id and trace of m.
func (p *pushRequest) addMessage(queue, partition string, m segment.Message, payload jsontext.Value) error {
	group, err := p.GroupOf([]byte(queue), []byte(partition))
	if err != nil {
		return err
	}
	it := service.PushItem{
		Payload: p.Keep(payload.Text),
		TxID:    p.Keep(m.TxID),
		Trace:   p.Keep(m.Trace),
		Group:   group,
	}
	p.Add(&it, payload.HasLineBreaks)
	return nil
}

// parseString decodes a string field. Absent and null count as empty.
func parseString(v jsontext.Value, name string) ([]byte, error) {
	if v.Absent() {
		return nil, nil
	}
	if v.Kind() != jsontext.String {
		return nil, &jsontext.Error{Offset: int(v.Offset), Reason: name + " must be a string"}
	}
	b, err := v.Unquote()
	if err != nil {
		return nil, &jsontext.Error{Offset: int(v.Offset), Reason: name + " has an unpaired surrogate"}
	}
	return b, nil
}

// parseTraceID parses a trace id, which is a UUID or the 32 digits of W3C Trace Context. Any other
// value is ignored, because some public clients send it unchecked.
func parseTraceID(v jsontext.Value) (id [16]byte, ok bool) {
	if v.Kind() != jsontext.String {
		return id, false
	}
	id, err := uuid.ParseBytes(v.Text[1 : len(v.Text)-1])
	return id, err == nil
}
