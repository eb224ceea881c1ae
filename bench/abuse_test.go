package main

import (
	"slices"
	"testing"
)

func TestEveryRouteNeedsAnAbuseCase(t *testing.T) {
	cases := new(abuser).cases()
	if missing := routesWithoutCase(cases); len(missing) > 0 {
		t.Errorf("add cases for these routes to abuse_cases.go: %v", missing)
	}
	cases = slices.DeleteFunc(cases, func(c abuseCase) bool { return c.request == "GET /livez" })
	if missing := routesWithoutCase(cases); !slices.Contains(missing, "GET /livez") {
		t.Errorf("a route without a case is not reported: %v", missing)
	}
}
