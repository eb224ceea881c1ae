package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
)

// settings are environment variables.
type settings map[string]string

const (
	concurrencySetting = "QUEEN_S3_FETCH_CONCURRENCY"
	benchBucket        = "bench"
)

// connectionSettings say how to reach the user's bucket. Some are secret, so they are taken from
// the environment only, and never appear in the results.
var connectionSettings = []string{
	"QUEEN_S3_ENDPOINT", "QUEEN_S3_REGION", "QUEEN_S3_PATH_STYLE", "QUEEN_S3_SSE", "QUEEN_S3_SSE_KMS_KEY_ID",
	"QUEEN_S3_ACCESS_KEY", "QUEEN_S3_SECRET_KEY", "QUEEN_S3_SESSION_TOKEN",
	"QUEEN_S3_ACCESS_KEY_FILE", "QUEEN_S3_SECRET_KEY_FILE", "QUEEN_S3_SESSION_TOKEN_FILE",
}

// with returns a copy of s that the others override, in their order.
func (s settings) with(others ...settings) settings {
	all := settings{}
	maps.Copy(all, s)
	for _, other := range others {
		maps.Copy(all, other)
	}
	return all
}

// parse adds an argument of -set.
func (s settings) parse(arg string) error {
	name, value, ok := strings.Cut(arg, "=")
	switch {
	case !ok || !strings.HasPrefix(name, "QUEEN_S3_") && !strings.HasPrefix(name, "GO"):
		return fmt.Errorf("-set %s: expected QUEEN_S3_NAME=value, or a variable of the Go runtime", name)
	case name == "QUEEN_S3_BUCKET" || slices.Contains(connectionSettings, name):
		return fmt.Errorf("-set %s: use -bucket, with the endpoint and the keys in the environment", name)
	case name == "QUEEN_S3_MEMORY_MB":
		return fmt.Errorf("-set %s: use -memory-mb", name)
	}
	s[name] = value
	return nil
}

// list returns the settings as sorted NAME=value pairs.
func (s settings) list() []string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		pairs = append(pairs, name+"="+s[name])
	}
	return pairs
}

// environ returns the environment of this process without what configures Queen or the Go runtime,
// and with s.
func (s settings) environ() []string {
	inherited := slices.DeleteFunc(os.Environ(), func(pair string) bool {
		return strings.HasPrefix(pair, "QUEEN_") || strings.HasPrefix(pair, "JWT_") || strings.HasPrefix(pair, "GO")
	})
	return append(inherited, s.list()...)
}

// destination returns the settings that select the instant store, or else the user's bucket or the
// distant store.
func (b *bench) destination(distant bool) settings {
	switch {
	case !distant:
		return b.instant.settings()
	case b.bucket == "":
		return b.distant.settings()
	}
	s := settings{"QUEEN_S3_BUCKET": b.bucket}
	for _, name := range connectionSettings {
		s[name] = os.Getenv(name)
	}
	return s
}

// newSink returns the settings of a sink with a new name and prefix. To that sink all records are
// a backlog, so one data directory serves any number of backfills.
func (b *bench) newSink(destination settings, queues string) settings {
	b.sinks++
	name := "run-" + strconv.Itoa(b.sinks)
	return destination.with(settings{
		"QUEEN_S3_EMBEDDED":  "true",
		"QUEEN_S3_QUEUES":    queues,
		"QUEEN_S3_START":     "earliest",
		"QUEEN_S3_SINK":      name,
		"QUEEN_S3_PREFIX":    b.prefix + "/" + name,
		"QUEEN_S3_MEMORY_MB": strconv.Itoa(b.MemoryMB),
	})
}

// noWaits keeps a backfill, and above all its last window, from waiting for a timer.
var noWaits = settings{
	"QUEEN_S3_SAFE_GUARD_MS":         "0",
	"QUEEN_S3_DISCOVERY_INTERVAL_MS": "20",
	"QUEEN_S3_MAX_WINDOW_MS":         "100",
}
