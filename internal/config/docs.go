package config

import (
	"fmt"
	"strings"
)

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

func (o Option) describe() string {
	if len(o.Aliases) > 0 {
		return "(" + o.Description + "; also " + strings.Join(o.Aliases, ", ") + ")"
	}
	return "(" + o.Description + ")"
}
