package openapi

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"queen/broker/api"
	"queen/broker/service"
	"queen/internal/controlplane"
	"queen/internal/node"
)

const descriptionFile = "../../docs/reference/openapi.yaml"

// security lists the alternative ways to authorize an operation. Each alternative maps a security
// scheme to the required access levels.
type security []map[string][]string

func TestOperationsMatchRouteTables(t *testing.T) {
	want := map[string]security{}
	parameter := regexp.MustCompile(`[:*](\w+)`)
	for _, r := range node.Routes() {
		name := r.Method + " " + parameter.ReplaceAllString(r.Pattern, "{$1}")
		switch {
		case r.Access == service.AccessPublic:
			want[name] = security{}
		case r.Scope == api.ScopeNode:
			want[name] = security{{"operatorToken": {string(r.Access)}}}
		default:
			want[name] = security{{"token": {string(r.Access)}}}
		}
	}
	for _, r := range controlplane.Routes() {
		want[r.Method+" "+r.Pattern] = security{{"controlPlaneToken": {}}}
	}

	var description struct {
		Paths map[string]map[string]yaml.Node
	}
	if err := yaml.Unmarshal([]byte(readDescription(t)), &description); err != nil {
		t.Fatal(err)
	}

	got := map[string]security{}
	for path, item := range description.Paths {
		for method, node := range item {
			if method == "parameters" || method == "servers" {
				continue
			}
			var operation struct{ Security security }
			if err := node.Decode(&operation); err != nil {
				t.Fatalf("%s %s: %v", method, path, err)
			}
			got[strings.ToUpper(method)+" "+path] = operation.Security
		}
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("edit the paths of docs/reference/openapi.yaml (-route tables +file):\n%s", diff)
	}
}

// Except for a GET that only reads, a route rejects the query parameters that its table lacks.
func TestQueryParametersMatchRouteTables(t *testing.T) {
	want := map[string][]string{}
	parameter := regexp.MustCompile(`[:*](\w+)`)
	for _, r := range node.Routes() {
		want[r.Method+" "+parameter.ReplaceAllString(r.Pattern, "{$1}")] = r.Query
	}
	for _, r := range controlplane.Routes() {
		want[r.Method+" "+r.Pattern] = r.Query
	}

	type declared struct {
		Name, In string
		Ref      string `yaml:"$ref"`
	}
	var description struct {
		Paths      map[string]map[string]yaml.Node
		Components struct{ Parameters map[string]declared }
	}
	if err := yaml.Unmarshal([]byte(readDescription(t)), &description); err != nil {
		t.Fatal(err)
	}

	for name, query := range want {
		method, path, _ := strings.Cut(name, " ")
		if method == "GET" && len(query) == 0 {
			continue
		}

		var shared []declared
		var operation struct{ Parameters []declared }
		item := description.Paths[path]
		node := item[strings.ToLower(method)]
		if err := errors.Join(new(item["parameters"]).Decode(&shared), node.Decode(&operation)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		var got []string
		for _, p := range append(shared, operation.Parameters...) {
			if p.Ref != "" {
				p = description.Components.Parameters[strings.TrimPrefix(p.Ref, "#/components/parameters/")]
			}
			if p.In == "query" {
				got = append(got, p.Name)
			}
		}
		if !slices.Equal(got, query) {
			t.Errorf("%s takes %v, but docs/reference/openapi.yaml lists %v", name, query, got)
		}
	}
}

func readDescription(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(descriptionFile)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestReferenceNamesEveryRoute(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/api.md")
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)

	var routes []string
	for _, r := range node.Routes() {
		routes = append(routes, r.Method+" "+r.Pattern)
	}
	for _, r := range controlplane.Routes() {
		routes = append(routes, r.Method+" "+r.Pattern)
	}
	for _, r := range routes {
		if !strings.Contains(page, "`"+r+"`") {
			t.Errorf("the page does not name %s", r)
		}
	}
	for _, r := range regexp.MustCompile("`((?:GET|POST|PUT|PATCH|DELETE) [^`]*)`").FindAllStringSubmatch(page, -1) {
		if !slices.Contains(routes, r[1]) {
			t.Errorf("the page names %s, which is not a route", r[1])
		}
	}
}
