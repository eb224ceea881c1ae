// Package logline creates the process logger and formats its output, either as `time LEVEL
// component: message key=value` or as one JSON object per line. Programs parse these lines,
// so the format is defined only here.
//
// Other packages receive a zerolog.Logger whose component is set by Named.
package logline

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf16"

	"github.com/rs/zerolog"
)

// Component is the field that names the source of a line, such as boot, broker, or queen-s3 for the
// sink.
const Component = "component"

// The messages by which "queen bench" follows the broker that it has started.
const (
	Listening       = "listening"
	QueueRestored   = "queue restored"
	WindowCommitted = "window committed"
)

// timeLayout formats timestamps in UTC with milliseconds.
const timeLayout = "2006-01-02T15:04:05.000Z"

// New returns the logger of a process, at level info. Each line is one Write to w. If asJSON is
// set, the lines are JSON.
func New(w io.Writer, asJSON bool, now func() time.Time) zerolog.Logger {
	if !asJSON {
		w = &textWriter{out: w}
	}
	return zerolog.New(zerolog.SyncWriter(w)).Level(zerolog.InfoLevel).Hook(timestampHook{now: now})
}

// Named returns the logger of a component.
func Named(log zerolog.Logger, component string) zerolog.Logger {
	return log.With().Str(Component, component).Logger()
}

// Audit starts a line that says who has changed what. The line has the level info, but is written at
// every log level.
func Audit(log *zerolog.Logger) *zerolog.Event {
	return new(log.Level(zerolog.InfoLevel)).Info()
}

// timestampHook puts the time of the injected clock into every event.
type timestampHook struct{ now func() time.Time }

var _ zerolog.Hook = timestampHook{}

// Run implements zerolog.Hook.
func (s timestampHook) Run(e *zerolog.Event, _ zerolog.Level, _ string) {
	e.Str(zerolog.TimestampFieldName, s.now().UTC().Format(timeLayout))
}

// textWriter converts zerolog's JSON events to text lines. Fields keep the order in which they were
// added, which log parsers rely on; zerolog.ConsoleWriter would sort them.
type textWriter struct {
	out  io.Writer
	line bytes.Buffer
	mu   sync.Mutex
}

var _ io.Writer = (*textWriter)(nil)

// Write converts event, one JSON object, to a text line. Input that is not a JSON object is written
// unchanged, so that it is not lost.
func (w *textWriter) Write(event []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	l, err := parseEvent(event)
	if err != nil {
		return w.out.Write(event)
	}

	w.line.Reset()
	fmt.Fprintf(&w.line, "%s %s ", l.time, strings.ToUpper(l.level))
	if l.component != "" {
		fmt.Fprintf(&w.line, "%s: ", l.component)
	}
	w.line.WriteString(l.message)
	for _, pair := range l.fields {
		fmt.Fprintf(&w.line, " %s=%s", pair[0], pair[1])
	}
	w.line.WriteByte('\n')

	if _, err := w.out.Write(w.line.Bytes()); err != nil {
		return 0, err
	}
	return len(event), nil
}

type line struct {
	time, level, component, message string
	fields                          [][2]string
}

// parseEvent parses a JSON event.
func parseEvent(event []byte) (line, error) {
	l := line{level: "info"}
	dec := json.NewDecoder(bytes.NewReader(event))
	if _, err := dec.Token(); err != nil {
		return l, fmt.Errorf("log event: %w", err)
	}

	for dec.More() {
		key, err := dec.Token()
		if err != nil {
			return l, fmt.Errorf("log event: %w", err)
		}
		var raw json.RawMessage
		if err := dec.Decode(&raw); err != nil {
			return l, fmt.Errorf("log event: %w", err)
		}
		l.addField(fmt.Sprint(key), raw)
	}
	return l, nil
}

func (l *line) addField(key string, raw json.RawMessage) {
	text := string(raw)
	if raw[0] == '"' {
		if json.Unmarshal(raw, &text) != nil {
			text = string(raw)
		}
	}

	switch key {
	case zerolog.TimestampFieldName:
		l.time = text
	case zerolog.LevelFieldName:
		l.level = text
	case Component:
		l.component = text
	case zerolog.MessageFieldName:
		l.message = escapeMessage(text)
	default:
		if raw[0] == '"' {
			text = quoteValue(text)
		} else {
			text = escapeJSON(text)
		}
		l.fields = append(l.fields, [2]string{key, text})
	}
}

// quoteValue quotes a string that would not be read back as one word.
func quoteValue(text string) string {
	if text == "" || strings.ContainsFunc(text, func(r rune) bool {
		return r == ' ' || r == '"' || r == '=' || r == '\uFFFD' || isUnprintable(r)
	}) {
		return strconv.Quote(text)
	}
	return text
}

// escapeJSON escapes non-printable characters in a JSON value such as an array. Such characters can
// occur only inside the value's strings.
func escapeJSON(text string) string {
	if !strings.ContainsFunc(text, isUnprintable) {
		return text
	}

	var out strings.Builder
	for _, r := range text {
		if !isUnprintable(r) {
			out.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
	}
	return out.String()
}

func isUnprintable(r rune) bool { return !strconv.IsPrint(r) }

// escapeMessage escapes the non-printable characters of a message. Unescaped, they could start a
// forged log line or reverse the direction of the text.
func escapeMessage(text string) string {
	if !strings.ContainsFunc(text, isUnprintable) {
		return text
	}
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}
