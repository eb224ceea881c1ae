package broker

import (
	"errors"
	"strings"
	"testing"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestOpenWindowBounds(t *testing.T) {
	const base = "s3:lake:orders:"
	const iso, isoMicros = "2026-11-29T10:00:00.000005Z", record.Micros(1795946400000005)
	intent := func(k, end string) string { return `{"k":` + k + `,"tStart":3,"tEnd":` + end + `,"new":[1]}` }
	tests := []struct {
		name    string
		k       uint64
		entries map[string]string
		from    record.Micros
		end     record.Micros
		err     string // "" = none; "no intent" = ErrNoIntent
	}{
		{
			name:    "first window, latest",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900"), "start": `{"start":"latest","t":17}`},
			from:    17,
			end:     900,
		},
		{
			name:    "first window, earliest",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900"), "start": `{"start":"earliest"}`},
			from:    record.Beginning,
			end:     900,
		},
		{
			name: "next window",
			k:    8,
			entries: map[string]string{
				"intent":    intent("8", "1795946400000006"),
				"committed": `{"k":7,"tEnd":"` + iso + `"}`,
				"start":     `{"start":"earliest"}`,
			},
			from: isoMicros,
			end:  1795946400000006,
		},
		{
			name:    "pointer with an integer",
			k:       8,
			entries: map[string]string{"intent": intent("8", "901"), "committed": `{"k":7,"tEnd":900}`},
			from:    900,
			end:     901,
		},
		{
			name:    "nothing applied",
			k:       1,
			entries: map[string]string{},
			err:     "no intent",
		},
		{
			name:    "intent of an earlier window",
			k:       8,
			entries: map[string]string{"intent": intent("7", "900"), "committed": `{"k":7,"tEnd":800}`},
			err:     "no intent",
		},
		{
			name:    "intent of a later window",
			k:       8,
			entries: map[string]string{"intent": intent("9", "900"), "committed": `{"k":7,"tEnd":800}`},
			err:     "no intent",
		},
		{
			name:    "already committed",
			k:       8,
			entries: map[string]string{"intent": intent("8", "900"), "committed": `{"k":8,"tEnd":900}`},
			err:     "no intent",
		},
		{
			name:    "pointer too far behind",
			k:       8,
			entries: map[string]string{"intent": intent("8", "900"), "committed": `{"k":6,"tEnd":700}`},
			err:     "no intent",
		},
		{
			name:    "a later window without pointer",
			k:       8,
			entries: map[string]string{"intent": intent("8", "900"), "start": `{"start":"earliest"}`},
			err:     "no intent",
		},
		{
			name:    "first window with a pointer",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900"), "committed": `{"k":1,"tEnd":900}`},
			err:     "no intent",
		},
		{
			name:    "intent without a bound",
			k:       1,
			entries: map[string]string{"intent": `{"k":1}`, "start": `{"start":"earliest"}`},
			err:     "no intent",
		},
		{
			name:    "no start entry",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900")},
			err:     "s3:lake:orders:start is missing",
		},
		{
			name:    "start entry without a time",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900"), "start": `{"start":"latest"}`},
			err:     "s3:lake:orders:start: t is missing",
		},
		{
			name:    "corrupt pointer",
			k:       2,
			entries: map[string]string{"intent": intent("2", "900"), "committed": `{"k":1,"tEnd":"soon"}`},
			err:     "s3:lake:orders:committed: time",
		},
		{
			name:    "pointer to window 0",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900"), "committed": `{"k":0,"tEnd":0}`},
			err:     "counted from 1",
		},
		{
			name:    "malformed intent counts as absent",
			k:       1,
			entries: map[string]string{"intent": `17`, "start": `{"start":"earliest"}`},
			err:     "no intent",
		},
		{
			name:    "earliest with a timestamp",
			k:       1,
			entries: map[string]string{"intent": intent("1", "900"), "start": `{"start":"earliest","t":5}`},
			err:     "neither earliest nor latest",
		},
		{
			name:    "end before the start",
			k:       2,
			entries: map[string]string{"intent": intent("2", "900"), "committed": `{"k":1,"tEnd":1000}`},
			err:     "before its start",
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			from, end, err := openWindowBounds(func(key string) ([]byte, error) {
				name, ok := strings.CutPrefix(key, base)
				if !ok {
					t.Fatalf("key %q", key)
				}
				if text, ok := tt.entries[name]; ok {
					return []byte(text), nil
				}
				return nil, nil
			}, base, tt.k)

			switch {
			case tt.err == "no intent":
				if !errors.Is(err, sinkapi.ErrNoIntent) {
					t.Errorf("error %v, want ErrNoIntent", err)
				}
			case tt.err != "":
				if err == nil || !strings.Contains(err.Error(), tt.err) || errors.Is(err, sinkapi.ErrNoIntent) {
					t.Errorf("error %v, want %q", err, tt.err)
				}
			case err != nil || from != tt.from || end != tt.end:
				t.Errorf("[%d, %d), %v, want [%d, %d)", from, end, err, tt.from, tt.end)
			}
		})
	}
}
