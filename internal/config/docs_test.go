package config

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "write docs/reference/settings.md")

func TestDocsAreGenerated(t *testing.T) {
	const page = "../../docs/reference/settings.md"
	if *update {
		if err := os.WriteFile(page, []byte(markdown()), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	got, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(markdown(), string(got)); d != "" {
		t.Errorf("docs/reference/settings.md is out of date (run make generate):\n%s", d)
	}

	table := Table()
	for _, s := range Settings() {
		if !strings.Contains(table, s.Env+"\n") {
			t.Errorf("queen settings does not show %s", s.Env)
		}
	}
}

// markdown is the text of docs/reference/settings.md.
func markdown() string {
	var b strings.Builder
	b.WriteString(`# Settings

Generated from the table in internal/config by ` + "`make generate`" + `; edit that table, not this page.
` + "`queen settings --describe`" + ` prints the same information, and ` + "`queen settings`" + ` the effective values.

Every setting is an environment variable that is read once, at startup. Values are trimmed, a blank
value counts as unset, and enumerated values are case-insensitive. If settings are missing or invalid,
Queen logs one line for each and exits with code 78. An unknown ` + "`QUEEN_*`" + ` variable causes a
warning that suggests the closest name.

A setting that **must agree** needs the same value on all nodes of a cluster. If two nodes have differed
for three minutes, [the status warns](status.md#settings-differ).
`)

	scope := Scope("")
	for _, s := range Settings() {
		if s.Scope != scope {
			scope = s.Scope
			fmt.Fprintf(&b, "\n## %s\n\n%s\n\n", scopeTitle(scope), scopeDescription(scope))
			b.WriteString("| variable | default | values | must agree | description |\n|---|---|---|---|---|\n")
		}

		mustAgree := ""
		if s.Shared {
			mustAgree = "yes"
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s | %s |\n",
			s.Env, s.defaultText("`"), s.valuesText("`"), mustAgree, s.purposeText())
	}
	return b.String()
}

// purposeText is the purpose as a sentence, followed by what each value means.
func (s *Setting) purposeText() string {
	text := strings.ToUpper(s.Purpose[:1]) + s.Purpose[1:]
	var clauses []string
	for _, o := range s.Options {
		clauses = append(clauses, "`"+o.Value+"` "+o.describe())
	}
	if len(clauses) > 0 {
		text += ": " + strings.Join(clauses, ", ")
	}
	if field := s.Field(); field != "" {
		text += ". For a tenant: `" + field + "`"
	}
	if s.NotForTenants {
		text += ". Not for tenants"
	}
	return strings.ReplaceAll(text, "|", "\\|")
}
