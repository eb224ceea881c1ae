package broker

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state"
	"queen/internal/testutil/encryptiontest"
	"queen/stages/record"
)

// pushEncrypted pushes payloads into one partition, encrypted with a key.
func pushEncrypted(t testing.TB, b *Broker, k *encryption.Key, queue string, payloads ...string) *state.PushResult {
	t.Helper()

	a := command.PushAppend{Partition: "p", Flags: record.FlagEncrypted, Count: len(payloads)}
	for i, p := range payloads {
		stored := k.Encrypt(nil, []byte(p), [encryption.IVBytes]byte{byte(i)}, new(encryption.Scratch))
		a.Block = segment.AppendMessage(a.Block, segment.Message{ID: [16]byte{15: byte(i)}, Payload: stored})
	}
	p := command.Push{
		Tenant: record.DefaultTenant, Queues: []command.PushQueue{{Name: queue}}, Appends: []command.PushAppend{a},
		Key: uint64(k.Fingerprint()),
	}

	response, err := b.Propose(t.Context(), command.KindPush, p.Append(nil))
	if err != nil {
		t.Fatal(err)
	}
	return response.(*state.PushResult)
}

// readPayloads reads a queue as the sink does, and puts "!" in front of payloads that could not be
// decrypted.
func readPayloads(t testing.TB, b *Broker, queue string) (out []string) {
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

		list := segment.NewListing(info.ID, []record.Header{h})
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

// After a restart, encrypted payloads are readable only with the queue's key. The disk holds no
// plaintext.
func TestEncryptedPayloadsNeedTheKeyAfterRestart(t *testing.T) {
	dir := t.TempDir()
	key := encryptiontest.Key(t, encryptiontest.KeyHex)
	with := func(k *encryption.Key) Options {
		opts := diskOptions(t, dir)
		opts.Key = k
		return opts
	}

	b := startBroker(t, with(key))
	pushEncrypted(t, b, key, "orders", `{"secret":"hunter2"}`, `"hunter2"`)
	if r := pushEncrypted(t, b, encryptiontest.Key(t, encryptiontest.OtherKeyHex), "orders", `"of another"`); !r.Stale {
		t.Errorf("push with another key was accepted: %+v", r)
	}
	mustPush(t, b, "plain", "p", 0, 1)
	if err := b.state.Flush(); err != nil {
		t.Fatal(err)
	}

	for _, k := range []*encryption.Key{key, nil, encryptiontest.Key(t, encryptiontest.OtherKeyHex), key} {
		if err := b.Close(); err != nil {
			t.Fatal(err)
		}
		b = startBroker(t, with(k))
		got := strings.Join(readPayloads(t, b, "orders"), "|")
		if decrypted := k == key; decrypted != (got == `{"secret":"hunter2"}|"hunter2"`) ||
			(!decrypted && !strings.HasPrefix(got, `!{"encrypted":"`)) {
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
	requireNotOnDisk(t, dir, secret)
}

// requireNotOnDisk fails the test for each file under dir that contains secret.
func requireNotOnDisk(t testing.TB, dir string, secret []byte) {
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
