package config

import (
	"slices"
	"strings"
)

// ExitCode is the exit code for a missing or invalid setting (EX_CONFIG).
const ExitCode = 78

// Error reports a missing or invalid setting, in one line that names the variable. Sink settings
// are only read when the sink is enabled, so their errors have the prefix QUEEN_S3_EMBEDDED=true.
type Error struct {
	Sink     bool     // the setting belongs to the sink, which is enabled
	Message  string   // without the prefix
	Settings []string // the variables that are wrong, or that do not fit together
}

func (e *Error) Error() string {
	if e.Sink {
		return "QUEEN_S3_EMBEDDED=true: " + e.Message
	}
	return e.Message
}

// Errors holds all errors of an environment. Its text has one line for each.
type Errors []*Error

func (e Errors) Error() string {
	var lines []string
	for _, err := range e {
		lines = append(lines, err.Error())
	}
	return strings.Join(lines, "\n")
}

// Unwrap lets errors.As find an *Error.
func (e Errors) Unwrap() []error {
	var errs []error
	for _, err := range e {
		errs = append(errs, err)
	}
	return errs
}

// Concern reports whether any error is about a variable for which match returns true.
func (e Errors) Concern(match func(name string) bool) bool {
	return slices.ContainsFunc(e, func(err *Error) bool { return slices.ContainsFunc(err.Settings, match) })
}

// loader reads settings into a Config, and collects every error, so that one run shows them all.
//
// An error must not cause further errors. With QUEEN_S3_FORMAT=parqet, it would mislead to add that
// Iceberg needs Parquet. So each setting is first parsed by itself. A rule about several settings
// then counts only if all of them could be parsed.
type loader struct {
	c        Config
	env      environment
	errs     Errors
	rejected []string // the variables that have no usable value
	inSink   bool     // see Error.Sink
}

// err returns the Errors, or nil if there are none.
func (l *loader) err() error {
	if len(l.errs) == 0 {
		return nil
	}
	return l.errs
}

// usable reports whether none of the variables was rejected.
func (l *loader) usable(names ...string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return slices.Contains(l.rejected, name) })
}

// rule records err, the result of a rule about the named variables, unless one of them was rejected.
func (l *loader) rule(err error, names ...string) {
	if err != nil && l.usable(names...) {
		l.errs = append(l.errs, &Error{Sink: l.inSink, Message: err.Error(), Settings: names})
	}
}

// reject records that a variable has no usable value, unless err is nil. Only the first error of a
// variable is kept.
func (l *loader) reject(name string, err error) {
	if err != nil {
		l.rule(err, name)
		l.rejected = append(l.rejected, name)
	}
}

// load parses the settings of a scope.
func (l *loader) load(scope Scope) {
	for _, s := range Settings() {
		if s.Scope == scope {
			l.loadSetting(&s)
		}
	}
}

func (l *loader) loadSetting(s *Setting) {
	if l.usable(s.Env) {
		l.reject(s.Env, s.load(&l.c, l.env))
	}
}
