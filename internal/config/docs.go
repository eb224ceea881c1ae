package config

import (
	"fmt"
	"strings"
)

// Markdown is the text of docs/reference/settings.md.
func Markdown() string {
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

// Table returns the output of `queen settings --describe`: one plain-text paragraph per setting.
func Table() string {
	var b strings.Builder
	scope := Scope("")
	for _, s := range Settings() {
		if s.Scope != scope {
			scope = s.Scope
			fmt.Fprintf(&b, "%s\n%s\n\n", strings.ToUpper(scopeTitle(scope)), scopeDescription(scope))
		}
		fmt.Fprintf(&b, "  %s\n      %s\n      default %s; values %s\n",
			s.Env, s.Purpose, s.defaultText(""), s.valuesText(""))
		for _, o := range s.Options {
			fmt.Fprintf(&b, "        %s %s\n", o.Value, o.describe())
		}
		if s.Shared {
			b.WriteString("      must be the same on all nodes\n")
		}
		b.WriteString("\n")
	}
	return b.String()
}

func scopeTitle(s Scope) string {
	switch s {
	case Broker:
		return "The broker"
	case Process:
		return "The sink in this process"
	case PerSink:
		return "The sink: where it writes, and how"
	}
	return "The sink: this node"
}

func scopeDescription(s Scope) string {
	switch s {
	case Broker:
		return "These settings always apply."
	case Process:
		return "These and all following settings apply only when QUEEN_S3_EMBEDDED is true."
	case PerSink:
		return "Settings of one sink. QUEEN_S3_EMBEDDED starts it, and QUEEN_S3_QUEUES selects its queues. " +
			"With the embedded proxy, leave all of them unset to run only the sinks of tenants."
	}
	return "Shared by every sink of the node."
}

func (s *Setting) defaultText(quote string) string {
	switch {
	case s.Required:
		return "required"
	case s.DefaultDoc != "":
		return s.DefaultDoc
	case s.Default == "":
		return "unset"
	}
	return quote + s.Default + quote
}

func (s *Setting) valuesText(quote string) string {
	switch s.Kind {
	case Number:
		return fmt.Sprintf("%d to %d", s.Min, s.Max)
	case Boolean:
		return quote + "true" + quote + " or " + quote + "false" + quote
	case Choice:
		var names []string
		for _, o := range s.Options {
			names = append(names, quote+o.Value+quote)
		}
		return strings.Join(names, ", ")
	}
	if s.FromFile {
		return "text, or a path in " + quote + s.Env + fileSuffix + quote
	}
	return "text"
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

func (o Option) describe() string {
	if len(o.Aliases) > 0 {
		return "(" + o.Description + "; also " + strings.Join(o.Aliases, ", ") + ")"
	}
	return "(" + o.Description + ")"
}
