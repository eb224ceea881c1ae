package kafka

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"reflect"
	"slices"
	"testing"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/kafka/envelope"
	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// encodeFrame returns the part of a request's frame that follows the API key.
func encodeFrame(req kmsg.Request) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("test")).AppendRequest(nil, req, 1)[6:]
}

// FuzzRequest checks that decoding a request takes limited memory, and that parseProduce agrees
// with kmsg.
func FuzzRequest(f *testing.F) {
	for _, t := range requestTypes() {
		for _, version := range []int16{t.min, t.max, t.max + 1} {
			req := t.key.Request()
			req.SetVersion(version)
			produce, ok := req.(*kmsg.ProduceRequest)
			if ok {
				partitions := []kmsg.ProduceRequestTopicPartition{{Partition: 1, Records: exampleBatch()}}
				produce.Topics = []kmsg.ProduceRequestTopic{{Topic: "orders", Partitions: partitions}}
			}
			f.Add(t.key.Int16(), encodeFrame(req))
		}
	}

	c := &conn{server: NewServer(Options{})}
	f.Fuzz(func(t *testing.T, key int16, frame []byte) {
		var produce *produceRequest
		var err error
		hostile.Bounded(t, len(frame), decodeFactor, func() {
			r := &request{}
			r.header, r.rest, err = parseHeader(key, frame)
			switch {
			case err != nil:
			case key == kmsg.Produce.Int16():
				produce, err = parseProduce(r)
			default:
				_, _, err = c.decode(r.header, r.rest)
			}
		})
		if err != nil && !errors.Is(err, errMalformed) {
			t.Fatalf("unexpected error: %v", err)
		}

		if produce != nil {
			compareProduce(t, produce)
		}
	})
}

// compareProduce checks that kmsg finds the same batches in a request, if kmsg accepts it.
func compareProduce(t *testing.T, p *produceRequest) {
	reference := kmsg.ProduceRequest{Version: p.version}
	if reference.ReadFrom(p.rest) != nil {
		return
	}
	var got, want []string
	for _, b := range p.batches {
		got = append(got, fmt.Sprintf("%q %d %x", b.topic, b.partition, b.raw))
	}
	for _, topic := range reference.Topics {
		for _, partition := range topic.Partitions {
			want = append(want, fmt.Sprintf("%q %d %x", topic.Topic, partition.Partition, partition.Records))
		}
	}
	if !slices.Equal(got, want) || p.acks != reference.Acks {
		t.Errorf("got acks %d and %v, want acks %d and %v", p.acks, got, reference.Acks, want)
	}
}

// A crafted request has many elements that are small on the wire, but large once they are decoded.
// The fuzzer does not find such requests, because it prefers small inputs.
func TestCraftedRequestTakesLimitedMemory(t *testing.T) {
	var tags, oneTag kmsg.Tags
	oneTag.Set(9, nil)
	for key := range uint32(maxEntries) {
		tags.Set(key, nil)
	}

	withTags := func(n int) kmsg.Request {
		topics := slices.Repeat([]kmsg.MetadataRequestTopic{{UnknownTags: oneTag}}, n)
		return &kmsg.MetadataRequest{Version: 9, Topics: topics}
	}
	fetch := func(topics, partitions int) kmsg.Request {
		topic := kmsg.FetchRequestTopic{Partitions: make([]kmsg.FetchRequestTopicPartition, partitions)}
		return &kmsg.FetchRequest{Version: 12, Topics: slices.Repeat([]kmsg.FetchRequestTopic{topic}, topics)}
	}

	c := &conn{server: NewServer(Options{})}
	for name, test := range map[string]struct {
		req      kmsg.Request
		rejected bool
	}{
		"many tags":           {req: &kmsg.MetadataRequest{Version: 9, UnknownTags: tags}},
		"topics with a tag":   {req: withTags(maxEntries)},
		"too many topics":     {req: withTags(maxEntries + 1), rejected: true},
		"empty topics":        {req: fetch(maxEntries, 0)},
		"too many empty ones": {req: fetch(maxEntries+1, 0), rejected: true},
		"a partition each":    {req: fetch(maxEntries, 1)},
		"too many partitions": {req: fetch(2, maxEntries/2+1), rejected: true},
		"new topics": {
			req: &kmsg.CreateTopicsRequest{Version: 6, Topics: make([]kmsg.CreateTopicsRequestTopic, maxEntries)},
		},
		"too many filters": {
			req:      &kmsg.ListGroupsRequest{Version: 5, TypesFilter: make([]string, 100_000)},
			rejected: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			body := test.req.AppendTo(nil)
			factor := decodeFactor
			if test.rejected {
				factor = 1
			}

			var err error
			hostile.Bounded(t, len(body), factor, func() {
				_, _, err = c.decode(header{key: test.req.Key(), version: test.req.GetVersion()}, body)
			})
			if (err != nil) != test.rejected {
				t.Errorf("error %v", err)
			}
		})
	}
}

func exampleBatch() []byte {
	var w batchWriter
	w.begin()
	w.add(0, &envelope.Message{Timestamp: 1798249336793, Key: []byte("k"), Value: []byte(`{"total":42}`)})
	w.add(1, &envelope.Message{Timestamp: -1, Headers: []byte("\x02h\x01"), HeaderCount: 1})
	return w.finish()
}

// describe returns the content of a message. It distinguishes null from empty.
func describe(m *envelope.Message) string {
	text := fmt.Sprintf("%d %#v %#v", m.Timestamp, m.Key, m.Value)
	in := kbin.Reader{Src: m.Headers}
	for range m.HeaderCount {
		text += fmt.Sprintf(" %#v=%#v", in.VarintBytes(), in.VarintBytes())
	}
	return text
}

// FuzzBatch checks that the records of a batch that is accepted reach a consumer unchanged.
func FuzzBatch(f *testing.F) {
	f.Add(exampleBatch())
	f.Fuzz(func(t *testing.T, input []byte) {
		raw := slices.Clone(input)
		if len(raw) >= batchHeaderBytes { // the fuzzer cannot guess the length and the checksum
			binary.BigEndian.PutUint32(raw[lengthStart-4:], uint32(len(raw)-lengthStart))
			binary.BigEndian.PutUint32(raw[crcOffset:], crc32.Checksum(raw[crcStart:], castagnoli))
		}

		decode := func(raw []byte, visit func(i int32, m *envelope.Message)) error {
			batch, err := parseBatch(raw)
			if err != nil {
				return err
			}
			return readRecords(&batch, batch.Records, func(i int32, m *envelope.Message) error {
				visit(i, m)
				return nil
			})
		}

		var err error
		hostile.Bounded(t, len(raw), 0, func() { err = decode(raw, func(int32, *envelope.Message) {}) })
		if err != nil {
			return
		}

		var produced, fetched []string
		var w batchWriter
		w.begin()
		_ = decode(raw, func(i int32, m *envelope.Message) { // has succeeded above
			produced = append(produced, describe(m))
			v, isJSON := envelope.ScanJSON(m.Value)
			payload := m.AppendEnvelope(nil, v, isJSON)
			w.add(int64(i), new(envelope.Read(payload, &record.Header{Flags: record.FlagKafka})))
		})
		err = decode(w.finish(), func(_ int32, m *envelope.Message) { fetched = append(fetched, describe(m)) })
		if err != nil || !slices.Equal(fetched, produced) {
			t.Errorf("produced %q, fetched %q, %v", produced, fetched, err)
		}
	})
}

// checkValueField checks that a query finds JSON in the field "value" if the record's value is JSON,
// and that the two differ only in white space.
func checkValueField(t *testing.T, payload, value []byte) {
	var fields struct{ Value json.RawMessage }
	_ = json.Unmarshal(payload, &fields) // the caller has validated the payload
	var got, want bytes.Buffer
	_ = json.Compact(&got, fields.Value) // writes nothing if there is no such field
	if utf8.Valid(value) && json.Valid(fmt.Appendf(nil, "[%s]", value)) {
		_ = json.Compact(&want, value)
	}
	if got.String() != want.String() {
		t.Errorf("%q has the value %q, want %q", payload, &got, &want)
	}
}

// checkSplit checks that the value and the rest of an envelope, which an HTTP consumer gets, have all its fields.
func checkSplit(t *testing.T, payload []byte, flags uint32) {
	e, ok := envelope.Parse(payload, flags)
	var want, got map[string]json.RawMessage
	if !ok || json.Unmarshal(payload, &want) != nil { // encoding/json has a lower limit for nesting
		return
	}

	rest := e.Rest()
	if err := json.Unmarshal(slices.Concat(rest[:]...), &got); err != nil {
		t.Fatalf("the rest of %q is %q: %v", payload, rest, err)
	}
	if e.JSON != nil {
		got["value"] = e.JSON
	}
	got["kafka"] = want["kafka"]
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%q gives the value %q and the rest %q", payload, e.JSON, rest)
	}
}

// FuzzEnvelope checks that an envelope is a valid payload, and gives the record back. Bits 0 to 2
// of nulls make the key, the value and the header's value null, and bit 3 leaves the headers out.
func FuzzEnvelope(f *testing.F) {
	f.Add(int64(1798249336793), []byte("k"), []byte(`{"total":42}`), []byte("h"), []byte("1"), uint8(0))
	for _, key := range []string{"k", "", `a","value":1`, `a\`, "\xff"} {
		for _, value := range []string{`{"total":{}}`, `"}"`, "text", "\xff", "{}\r\n", " 1\n", "[\n1]", "\x00~"} {
			f.Add(int64(1798249336793), []byte(key), []byte(value), []byte{}, []byte{}, uint8(8))
			f.Add(int64(-5), []byte(key), []byte(value), []byte{}, []byte{}, uint8(9))
		}
	}
	for _, unit := range []string{"\n", "\x00", "\x1b", `"\\",`} { // MaxEnvelopeSize measures large values
		large := bytes.Repeat([]byte(unit), 5000)
		f.Add(int64(1), large, fmt.Appendf(nil, "[%s1]", large), []byte{}, large, uint8(0))
		f.Add(int64(1), []byte{}, fmt.Appendf(nil, " [%s1]", large), []byte{}, []byte{}, uint8(9))
		f.Add(int64(1), []byte{}, fmt.Appendf(nil, "1%s", large), []byte{}, []byte{}, uint8(9))
	}
	f.Add(int64(0), []byte(""), []byte(record.EnvelopePrefix+`1,"suffix":"\n","value":1}`), []byte{}, []byte{}, uint8(9))
	f.Add(int64(0), []byte(""), []byte(record.EnvelopePrefix+`1 , "value" : [1] ,"key":"k"}`), []byte{}, []byte{}, uint8(9))
	f.Add(int64(-1), []byte("\xff"), []byte("{\n}"), []byte(""), []byte("\x00"), uint8(4))
	f.Add(int64(0), []byte(""), []byte(record.EnvelopePrefix+`1,"headers":[{"name":"h"}],"text":""}`),
		[]byte("\xff"), []byte(""), uint8(1))

	f.Fuzz(func(t *testing.T, timestamp int64, key, value, headerName, headerValue []byte, nulls uint8) {
		field := func(b []byte, bit uint8) []byte {
			if nulls&(1<<bit) != 0 {
				return nil
			}
			return append([]byte{}, b...)
		}

		header := kbin.AppendVarintBytes(kbin.AppendVarintString(nil, string(headerName)), field(headerValue, 2))
		m := &envelope.Message{
			Timestamp:   timestamp,
			Key:         field(key, 0),
			Value:       field(value, 1),
			Headers:     bytes.Repeat(header, 2),
			HeaderCount: 2,
		}
		if nulls&8 != 0 {
			m.Headers = nil
			m.HeaderCount = 0
		}

		v, isJSON := envelope.ScanJSON(m.Value)
		payload := m.AppendEnvelope(nil, v, isJSON)
		if !json.Valid(payload) || !utf8.Valid(payload) || bytes.ContainsAny(payload, "\r\n") {
			t.Fatalf("%q is not JSON on one line", payload)
		}
		if bound := m.MaxEnvelopeSize(v, isJSON); len(payload) > bound {
			t.Errorf("%q has more than %d bytes", payload, bound)
		}

		for _, flags := range []uint32{0, record.FlagKafka} {
			if got := describe(new(envelope.Read(payload, &record.Header{Flags: flags}))); got != describe(m) {
				t.Errorf("%s\ngives %s\nwant  %s", payload, got, describe(m))
			}
			checkSplit(t, payload, flags)
		}
		checkValueField(t, payload, m.Value)
		if json.Valid(value) && utf8.Valid(value) {
			checkSplit(t, value, 0)
		}

		// Over HTTP, anybody can push a payload that only looks like an envelope.
		var w batchWriter
		w.begin()
		w.add(0, new(envelope.Read(value, &record.Header{})))
		batch, err := parseBatch(w.finish())
		if err == nil {
			err = readRecords(&batch, batch.Records, func(int32, *envelope.Message) error { return nil })
		}
		if err != nil {
			t.Errorf("the payload %q gives an invalid batch: %v", value, err)
		}
	})
}
