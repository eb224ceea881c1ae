package api

import (
	"net/http"
	"strings"
	"testing"
)

// TestChangedDoesNotBlockPushes checks that pushes can proceed while a request reads a queue's
// partitions repeatedly.
func TestChangedDoesNotBlockPushes(t *testing.T) {
	f := newFixture(t, nil)
	f.expect(t, http.StatusCreated, "POST", "/api/v1/push", manyGroups(20_000))
	entry := `{"queue":"c","since":"2100-01-01T00:00:00Z"}`
	body := `{"entries":[` + strings.Repeat(entry+",", maxFetchEntries-1) + entry + `]}`
	done := make(chan string)
	go func() { done <- f.do("POST", "/api/v1/partitions/changed", []byte(body)).Body.String() }()
	for pushes := 0; ; pushes++ {
		select {
		case resp := <-done:
			if n := strings.Count(resp, `"partitions":[],"next":null`); n != maxFetchEntries ||
				pushes < maxFetchEntries/10 {
				t.Errorf("got %d entries and %d concurrent pushes", n, pushes)
			}
			return
		default:
			f.expect(t, http.StatusCreated, "POST", "/api/v1/push", `{"items":[{"queue":"d","payload":1}]}`)
		}
	}
}
