package broker

import (
	"context"
	"encoding/binary"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// stubKV returns a replicatedKV that decodes each proposal into seen and returns a fixed result.
func stubKV(seen *command.KV, response any, err error) *replicatedKV {
	d := &replicatedKV{propose: func(_ context.Context, kind command.Kind, body []byte) (any, error) {
		got, decodeErr := command.DecodeKV(body)
		if kind != command.KindKV || decodeErr != nil {
			return nil, errors.Join(errors.New("not a KV command"), decodeErr)
		}
		*seen = got
		return response, err
	}}
	binary.BigEndian.PutUint64(d.tenant[8:], 1)
	return d
}

func TestBatchBecomesOneCommand(t *testing.T) {
	five := uint64(5)
	ops := []sinkapi.Op{
		{
			Kind: sinkapi.OpPut, Key: "lease", Value: []byte(`{ "a": 1.50, "b": "<x>" }`), TTL: 30 * time.Second,
			Expect: &five, Required: true,
		},
		{Kind: sinkapi.OpPutIfAbsent, Key: "start", Value: []byte(`{}`), Forever: true},
		{Kind: sinkapi.OpDelete, Key: "old", Expect: &five},
		{Kind: sinkapi.OpGet, Key: "one"},
		{Kind: sinkapi.OpGetMany, Keys: []string{"b", "a"}},
		{Kind: sinkapi.OpGetPrefix, Key: "s3:", Limit: 10},
	}
	out := &kv.Outcome{Results: []kv.Result{
		{Kind: kv.Put, Key: "lease", Applied: true, Value: []byte(`{}`), Version: 9},
		{Kind: kv.PutIfAbsent, Key: "start", Reason: "exists", Value: []byte(`1`), Version: 3},
		{Kind: kv.Delete, Key: "old", Applied: true, Value: []byte(`2`), Version: 5},
		{Kind: kv.Get, Key: "one", Found: true, Entry: kv.Entry{Key: "one", Value: []byte(`3`), Version: 4}},
		{Kind: kv.GetMany, Entries: []kv.Entry{{Key: "a", Value: []byte(`4`), Version: 6}}, Missing: []string{"b"}},
		{Kind: kv.GetPrefix, Entries: []kv.Entry{{Key: "s3:x", Value: []byte(`5`), Version: 7}}, Truncated: true},
	}}

	var seen command.KV
	got, conflict, err := stubKV(&seen, out, nil).Batch(t.Context(), ops)
	if err != nil || conflict != nil {
		t.Fatal(conflict, err)
	}

	want := []sinkapi.Result{
		{Applied: true, Entry: sinkapi.Entry{Key: "lease", Value: []byte(`{}`), Version: 9}},
		{Reason: "exists", Entry: sinkapi.Entry{Key: "start", Value: []byte(`1`), Version: 3}},
		{Applied: true}, // a delete returns no entry
		{Found: true, Entry: sinkapi.Entry{Key: "one", Value: []byte(`3`), Version: 4}},
		{Entries: []sinkapi.Entry{{Key: "a", Value: []byte(`4`), Version: 6}}},
		{Entries: []sinkapi.Entry{{Key: "s3:x", Value: []byte(`5`), Version: 7}}, More: true},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("results\n%+v, want\n%+v", got, want)
	}

	first := seen.Ops[0]
	if len(seen.Ops) != 6 || first.NS != "queen-s3" || string(first.Value) != `{"a":1.50,"b":"<x>"}` ||
		first.TTL != 30_000_000 || *first.Expect != 5 || !first.Required {
		t.Errorf("command %+v", seen.Ops)
	}
	if seen.Tenant[15] != 1 {
		t.Errorf("tenant %s", seen.Tenant)
	}
}

func TestBatchReportsConflict(t *testing.T) {
	var seen command.KV
	out := &kv.Outcome{Conflict: &kv.Conflict{FailedIndex: 1, Reason: "version", Version: 8, Value: []byte(`{}`)}}
	got, conflict, err := stubKV(&seen, out, nil).Batch(t.Context(), []sinkapi.Op{
		{Kind: sinkapi.OpGet, Key: "a"}, {Kind: sinkapi.OpGet, Key: "b"},
	})
	want := sinkapi.Conflict{Index: 1, Reason: "version", Version: 8, Value: []byte(`{}`)}
	if got != nil || err != nil || conflict == nil || !reflect.DeepEqual(*conflict, want) {
		t.Errorf("results %v, conflict %+v, %v", got, conflict, err)
	}
}

func TestBatchErrors(t *testing.T) {
	var seen command.KV
	ok := []sinkapi.Op{{Kind: sinkapi.OpGet, Key: "a"}}
	_, _, err := stubKV(&seen, nil, sinkapi.ErrOutcomeUnknown).Batch(t.Context(), ok)
	if !errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("got %v, want ErrOutcomeUnknown", err)
	}
	if _, _, err := stubKV(&seen, "what", nil).Batch(t.Context(), ok); !errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		t.Errorf("result of the wrong type: got %v, want ErrOutcomeUnknown", err)
	}

	bad := map[string]sinkapi.Op{
		"unknown kind":  {Kind: "append", Key: "a"},
		"whole seconds": {Kind: sinkapi.OpPut, Key: "a", Value: []byte(`1`), TTL: 1500 * time.Millisecond},
		"value of":      {Kind: sinkapi.OpPut, Key: "a", Value: []byte(`{`), Forever: true},
		"kv batch":      {Kind: sinkapi.OpPut, Key: "a", Value: []byte(`1`)}, // neither a TTL nor forever
	}
	for want, op := range bad {
		seen = command.KV{}
		_, _, err := stubKV(&seen, nil, nil).Batch(t.Context(), []sinkapi.Op{op})
		if err == nil || errors.Is(err, sinkapi.ErrOutcomeUnknown) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
		if len(seen.Ops) != 0 {
			t.Errorf("%s: was proposed", want)
		}
	}
}

// The local view returns entries as this node has applied them, with their remaining TTL.
func TestLocalKVReturnsAppliedEntries(t *testing.T) {
	b := startBroker(t, diskOptions(t, t.TempDir()))
	store, local := b.KV(record.DefaultTenant), b.LocalKV(record.DefaultTenant)

	put := func(key string, ttl time.Duration) {
		t.Helper()
		_, conflict, err := store.Batch(t.Context(), []sinkapi.Op{
			{Kind: sinkapi.OpPut, Key: key, Value: []byte(`{"a":1}`), TTL: ttl, Forever: ttl == 0},
		})
		if err != nil || conflict != nil {
			t.Fatal(conflict, err)
		}
	}

	put("s3:a", 30*time.Second)
	put("s3:b", 0)
	put("t", 0)
	entries, err := local.Entries(t.Context(), []string{"s3:b", "none", "s3:a"})
	if err != nil || len(entries) != 2 || entries[0].Key != "s3:b" || entries[0].TTL >= 0 ||
		entries[1].TTL <= 20*time.Second ||
		entries[1].TTL > 30*time.Second || string(entries[1].Value) != `{"a":1}` || entries[1].Version == 0 {
		t.Errorf("%+v, %v", entries, err)
	}

	entries, err = local.Prefix(t.Context(), "s3:")
	if err != nil || len(entries) != 2 || entries[0].Key != "s3:a" || entries[1].Key != "s3:b" {
		t.Errorf("%+v, %v", entries, err)
	}

	results, _, err := store.Batch(t.Context(), []sinkapi.Op{
		{Kind: sinkapi.OpGetPrefix, Key: "s3:", Limit: 10, After: "s3:a"},
	})
	if err != nil || len(results) != 1 || len(results[0].Entries) != 1 || results[0].Entries[0].Key != "s3:b" {
		t.Errorf("after a key: %+v, %v", results, err)
	}
}
