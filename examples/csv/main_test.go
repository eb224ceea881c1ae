package main

import (
	"bytes"
	"encoding/csv"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"queen/commit"
	"queen/internal/testutil/fakes3"
	"queen/upload/s3client"
)

// The second run of the program fails after it has uploaded a data object, and before the manifest.
// The third run repeats that window, and then writes the new record. The fourth must write nothing.
func TestEveryRecordIsWrittenOnceDespiteAFailedRun(t *testing.T) {
	server := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "secret"})
	defer server.Close()
	bucket := s3client.Options{
		Endpoint:  server.Endpoint(),
		Dial:      server.Dial,
		Region:    "us-east-1",
		Bucket:    "lake",
		AccessKey: "key",
		SecretKey: "secret",
		PathStyle: true,
		Attempts:  1,
	}

	dir := t.TempDir()
	large := `{"order":2,"note":"` + strings.Repeat("x", 100_000) + `"}`
	payloads := []string{`{"order":1,"note":"a, b"}`, large, `{"total":42.50}`, `{"customer":"ada"}`}
	runWith := func(lines []string, out io.Writer) error {
		input := strings.Join(lines, "\n\n") // blank lines are skipped
		return run(t.Context(), dir, bucket, strings.NewReader(input), out)
	}

	var out strings.Builder
	if err := runWith(payloads[:2], &out); err != nil || !strings.HasPrefix(out.String(), "uploaded window 1: ") {
		t.Fatalf("the first run printed %q and returned %v", out.String(), err)
	}

	server.Script(fakes3.Rule{Op: "put", Key: "*.json", Status: http.StatusForbidden, Code: "AccessDenied"})
	if err := runWith(payloads[2:3], io.Discard); err == nil {
		t.Fatal("the second run succeeded without a manifest")
	}

	server.ClearRules()
	if err := runWith(payloads[3:], io.Discard); err != nil {
		t.Fatal(err)
	}

	dir = t.TempDir() // this broker does not know the lake's windows
	if err := runWith([]string{`"new"`}, io.Discard); !errors.Is(err, commit.ErrLakeAhead) {
		t.Errorf("a run with a new data directory returned %v", err)
	}

	var got, typed []string
	for _, key := range slices.Sorted(slices.Values(server.Keys())) {
		if !strings.HasSuffix(key, ".csv") {
			continue
		}

		object, _ := server.Object(key)
		rows, err := csv.NewReader(bytes.NewReader(object)).ReadAll()
		if err != nil {
			t.Fatalf("%s: %v", key, err)
		}
		for _, row := range rows[1:] {
			got = append(got, row[4])
			typed = append(typed, row[5:]...)
		}
	}

	if !slices.Equal(got, payloads) {
		t.Errorf("the bucket has %.50q, want %.50q", got, payloads)
	}
	if want := []string{"", "", "", "", "", "42.5", "ada", ""}; !slices.Equal(typed, want) {
		t.Errorf("the columns have %q, want %q", typed, want)
	}
}
