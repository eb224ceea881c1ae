package api

import (
	"net/http"
	"strings"
	"testing"
)

// TestChangedBesidePushes checks that pushes can proceed while a request reads a queue's partitions
// again and again.
func TestChangedBesidePushes(t *testing.T) {
	f := newFixture(t, nil)
	f.ok(t, http.StatusCreated, "POST", "/api/v1/push", manyGroups(20_000))
	entry := `{"queue":"c","since":"2100-01-01T00:00:00Z"}`
	body := `{"entries":[` + strings.Repeat(entry+",", maxFetchEntries-1) + entry + `]}`
	done := make(chan string)
	go func() { done <- f.do("POST", "/api/v1/partitions/changed", []byte(body)).Body.String() }()
	for pushes := 0; ; pushes++ {
		select {
		case answer := <-done:
			if n := strings.Count(answer, `"partitions":[],"next":null`); n != maxFetchEntries ||
				pushes < maxFetchEntries/10 {
				t.Errorf("%d entries were answered, and %d pushes came through meanwhile", n, pushes)
			}
			return
		default:
			f.ok(t, http.StatusCreated, "POST", "/api/v1/push", `{"items":[{"queue":"d","payload":1}]}`)
		}
	}
}
