package broker

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/encryption"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/testutil/encryptiontest"
)

// pushSealed pushes payloads into one partition, sealed with a key.
func pushSealed(t testing.TB, b *Broker, k *encryption.Key, queue string, payloads ...string) *state.PushResult {
	t.Helper()
	tenant, err := tenantID(record.DefaultTenant)
	if err != nil {
		t.Fatal(err)
	}
	a := command.PushAppend{Partition: "p", Flags: record.FlagEncrypted, Count: len(payloads)}
	for i, p := range payloads {
		stored := k.Seal(nil, []byte(p), [encryption.IVBytes]byte{byte(i)}, new(encryption.Work))
		a.Block = segment.AppendMessage(a.Block, segment.Message{ID: [16]byte{15: byte(i)}, Payload: stored})
	}
	p := command.Push{
		Tenant: tenant, Queues: []command.PushQueue{{Name: queue}}, Appends: []command.PushAppend{a},
		Key: uint64(k.Fingerprint()),
	}
	answer, err := b.Propose(t.Context(), command.KindPush, p.Append(nil))
	if err != nil {
		t.Fatal(err)
	}
	return answer.(*state.PushResult)
}

// payloads reads a queue as the sink does, and puts "!" in front of payloads that could not be
// opened.
func payloads(t testing.TB, b *Broker, queue string) (out []string) {
	t.Helper()
	info, ok := b.Queues(record.DefaultTenant, "lake").Find(queue)
	if !ok {
		t.Fatalf("no queue %q", queue)
	}
	log := b.Log(record.DefaultTenant)
	for h, err := range log.Headers(t.Context(), info.ID, record.Beginning, log.SafeTime()+1) {
		if err != nil {
			t.Fatal(err)
		}
		list := segment.Pick(info.ID, []record.Header{h})
		err := log.Bodies(t.Context(), &list, list.Appends, func(_ int, body record.Body) error {
			for r, err := range body.Records() {
				if err != nil {
					return err
				}
				out = append(out, map[bool]string{true: "!"}[r.Encrypted]+string(r.Payload))
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return out
}

// After a restart, sealed payloads are readable only with the key that sealed the queue. The disk
// holds no plain text.
func TestSealedRestart(t *testing.T) {
	dir := t.TempDir()
	key := encryptiontest.Key(t, encryptiontest.Text)
	with := func(k *encryption.Key) Options {
		o := options(t, dir)
		o.Key = k
		return o
	}
	b := start(t, with(key))
	pushSealed(t, b, key, "orders", `{"secret":"hunter2"}`, `"hunter2"`)
	if r := pushSealed(t, b, encryptiontest.Key(t, encryptiontest.Other), "orders", `"of another"`); !r.Stale {
		t.Errorf("another key sealed into the queue: %+v", r)
	}
	mustPush(t, b, "plain", "p", 0, 1)
	if err := b.state.Flush(); err != nil {
		t.Fatal(err)
	}
	for _, k := range []*encryption.Key{key, nil, encryptiontest.Key(t, encryptiontest.Other), key} {
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
		b = start(t, with(k))
		got := strings.Join(payloads(t, b, "orders"), "|")
		if opened := k == key; opened != (got == `{"secret":"hunter2"}|"hunter2"`) ||
			!opened && !strings.HasPrefix(got, `!{"encrypted":"`) {
			t.Errorf("with key %v: %s", k, got)
		}
		for queue, want := range map[string]string{"orders": key.String(), "plain": ""} {
			if info, _ := b.Queues(record.DefaultTenant, "lake").Find(queue); info.Key != want {
				t.Errorf("with key %v: queue %s has key %q, want %q", k, queue, info.Key, want)
			}
		}
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	secret := []byte("hunter2")
	grep(t, dir, secret)
}

// grep fails the test for each file below a folder that contains some bytes.
func grep(t testing.TB, dir string, secret []byte) {
	t.Helper()
	files := 0
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		files++
		data, err := os.ReadFile(path)
		if bytes.Contains(data, secret) {
			t.Errorf("%s holds %q", path, secret)
		}
		return err
	})
	if err != nil || files < 5 {
		t.Errorf("%d files, %v", files, err)
	}
}
