package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestRaftWithoutTLSBeyondLoopbackGetsAWarning(t *testing.T) {
	const tls = " QUEEN_RAFT_TLS_CERT=c QUEEN_RAFT_TLS_KEY=k QUEEN_RAFT_TLS_CA=a"
	for settings, want := range map[string]bool{
		"QUEEN_RAFT_JOIN=true":             true,
		"QUEEN_RAFT_JOIN=true" + tls:       false,
		"QUEEN_RAFT_LISTEN=:7400":          true,
		"QUEEN_RAFT_LISTEN=10.0.0.1:7400":  true,
		"QUEEN_RAFT_LISTEN=127.0.0.1:7400": false,
		"QUEEN_RAFT_LISTEN=[::1]:7400":     false,
		"QUEEN_RAFT_LISTEN=localhost:7400": false,
		"":                                 false,
	} {
		c, err := FromEnv(append(strings.Fields(settings), "QUEEN_RAFT_TOKEN=t"))
		if got := fmt.Sprint(c.Warnings); err != nil || strings.Contains(got, "without TLS") != want {
			t.Errorf("%s: %s, %v", settings, got, err)
		}
	}
}
