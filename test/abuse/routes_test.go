package abuse

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"queen/broker/api"
	"queen/internal/controlplane"
	"queen/internal/node"
)

func TestEveryRouteNeedsAnAbuseCase(t *testing.T) {
	cases := new(abuser).cases()
	if missing := routesWithoutCase(cases); len(missing) > 0 {
		t.Errorf("add cases for these routes to cases_test.go: %v", missing)
	}
	cases = slices.DeleteFunc(cases, func(c abuseCase) bool { return c.request == "GET /livez" })
	if missing := routesWithoutCase(cases); !slices.Contains(missing, "GET /livez") {
		t.Errorf("a route without a case is not reported: %v", missing)
	}
}

// routesWithoutCase returns the routes of the broker and the control plane that no case reaches.
func routesWithoutCase(cases []abuseCase) []string {
	missing := map[string]bool{}
	for _, r := range node.Routes() {
		missing[r.Method+" "+r.Pattern] = true
	}
	controlPlane := http.NewServeMux()
	for _, r := range controlplane.Routes() {
		pattern := r.Method + " " + r.Pattern
		controlPlane.Handle(pattern, http.NotFoundHandler())
		missing[pattern] = true
	}

	for _, c := range cases {
		method, path, _ := strings.Cut(c.request, " ")
		req, err := http.NewRequest(method, path, nil)
		if err != nil || c.kafka != nil {
			continue
		}

		if r := api.NewRouter(node.Routes()).Find(req); r != nil {
			delete(missing, r.Method+" "+r.Pattern)
		}
		_, pattern := controlPlane.Handler(req)
		delete(missing, pattern)
	}
	return slices.Sorted(maps.Keys(missing))
}
