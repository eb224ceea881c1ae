package kafka

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fill gives every field a value, every list two elements, and every structure the given tags.
func fill(v reflect.Value, tags kmsg.Tags) {
	switch {
	case v.Type() == reflect.TypeFor[kmsg.Tags]():
		v.Set(reflect.ValueOf(tags))
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			fill(field, tags)
		}
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), tags)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fill(v.Index(0), tags)
		fill(v.Index(1), tags)
	case v.Kind() == reflect.String:
		v.SetString("abc")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(0x55)
	}
}

// This test fails if a layout does not match a version that the listener accepts.
func TestDecodingRemovesNothingButTaggedFields(t *testing.T) {
	var tags kmsg.Tags
	tags.Set(99, []byte("tag"))
	c := &conn{server: NewServer(Options{})}

	for _, kind := range requestTypes() {
		for version := kind.min; version <= kind.max && kind.key != kmsg.Produce; version++ {
			encode := func(tags kmsg.Tags) []byte {
				req := kind.key.Request()
				fill(reflect.ValueOf(req).Elem(), tags)
				req.SetVersion(version)
				if fetch, ok := req.(*kmsg.FetchRequest); ok && tags.Len() == 0 {
					clearTaggedFields(fetch)
				}
				return req.AppendTo(nil)
			}

			h := header{key: kind.key.Int16(), version: version}
			body := encode(tags)
			_, got, err := c.decode(h, body)
			if err != nil || !bytes.Equal(got.AppendTo(nil), encode(kmsg.Tags{})) {
				t.Errorf("%s version %d: %+v, %v", h.name(), version, got, err)
			}
			if _, _, err := c.decode(h, body[:max(len(body)-1, 0)]); err == nil && len(body) > 0 {
				t.Errorf("%s version %d is accepted without its last byte", h.name(), version)
			}
		}
	}
}

// clearTaggedFields resets the tagged fields that kmsg knows. Only Kafka's brokers send them.
func clearTaggedFields(req *kmsg.FetchRequest) {
	req.ClusterID = nil
	req.ReplicaState = kmsg.NewFetchRequestReplicaState()
	for _, topic := range req.Topics {
		for i := range topic.Partitions {
			topic.Partitions[i].HighWatermark = kmsg.NewFetchRequestTopicPartition().HighWatermark
		}
	}
}
