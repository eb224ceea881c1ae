package service

import (
	"strings"
	"testing"

	"queen/broker/state"
)

func TestLimitOfATenantIsNeverNegative(t *testing.T) {
	l := &creationLimiter{limit: state.Counts{Queues: 10, Partitions: 10}}
	have := usage{total: state.Counts{Queues: 1, Partitions: 50}, own: &state.Counts{}}
	err := l.check(have, state.Counts{Partitions: 1})
	if err == nil || !strings.Contains(err.Error(), "the limit is 0:") {
		t.Errorf("got %v, want a limit of 0", err)
	}
}
