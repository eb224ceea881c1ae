package raftlog

import (
	"io"

	"github.com/hashicorp/go-hclog"
	"github.com/rs/zerolog"
)

// NewLogger adapts log to the logging interface of raft and raft-wal. Warnings and errors keep
// their level unless demote, which may be nil, returns true for them. Everything else is logged at
// debug level.
func NewLogger(log zerolog.Logger, demote func(message string, args []any) bool) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&logSink{log: log, demote: demote}) // a pointer, because sinks are map keys
	return l
}

type logSink struct {
	log    zerolog.Logger
	demote func(message string, args []any) bool
}

var _ hclog.SinkAdapter = (*logSink)(nil)

// Accept writes one line.
func (s *logSink) Accept(_ string, level hclog.Level, message string, args ...any) {
	outLevel := zerolog.DebugLevel
	switch {
	case s.demote != nil && s.demote(message, args):
	case level >= hclog.Error:
		outLevel = zerolog.ErrorLevel
	case level == hclog.Warn:
		outLevel = zerolog.WarnLevel
	}

	e := s.log.WithLevel(outLevel)
	if e == nil || s.log.GetLevel() > outLevel {
		return
	}

	for i := 0; i+1 < len(args); i += 2 {
		key, ok := args[i].(string)
		if !ok {
			continue
		}
		switch v := args[i+1].(type) {
		case error:
			e = e.AnErr(key, v)
		case hclog.Format:
			e = e.Interface(key, v[1:])
		default:
			e = e.Interface(key, v)
		}
	}
	e.Msg(message)
}
