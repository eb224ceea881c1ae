package kafka

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/service"
	"queen/stages/record"
)

// maxLoggedTopics is how many topics get a warning for the same reason within logInterval.
const maxLoggedTopics = 20

// topicLog limits the warnings whose remedy names a topic. With one line for each reason, as in Server.warn, a
// client that asks all the time would keep every other topic out of the log. The zero value is ready to use.
type topicLog struct {
	mu     sync.Mutex
	recent map[string][]loggedTopic // by reason
}

type loggedTopic struct {
	tenant record.TenantID
	name   string
	at     time.Time
}

// allow reports whether a warning may be logged, and then counts it.
func (l *topicLog) allow(reason string, next loggedTopic) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recent == nil {
		l.recent = map[string][]loggedTopic{}
	}

	isOld := func(t loggedTopic) bool { return next.at.Sub(t.at) >= logInterval }
	isSame := func(t loggedTopic) bool { return t.tenant == next.tenant && t.name == next.name }
	recent := slices.DeleteFunc(l.recent[reason], isOld)
	allowed := len(recent) < maxLoggedTopics && !slices.ContainsFunc(recent, isSame)
	if allowed {
		recent = append(recent, next)
	}
	l.recent[reason] = recent
	return allowed
}

// warnOfTopic is like Server.warn, but counts each topic by itself, and names the client and the topic. The
// topic's name must be valid, which limits its length.
func (c *conn) warnOfTopic(call *service.Call, reason, topic string) *zerolog.Event {
	level := zerolog.DebugLevel
	if c.server.topicLog.allow(reason, loggedTopic{tenant: call.Tenant(), name: topic, at: c.server.opts.Now()}) {
		level = zerolog.WarnLevel
	}
	return call.Log().WithLevel(level).Str("client_id", c.clientID).Str("topic", topic)
}

// commandArgument returns a valid topic name as the first argument of a printed command. Such a name has no
// character that a shell would interpret, but it can look like a flag.
func commandArgument(topic string) string {
	if strings.HasPrefix(topic, "-") {
		return "-- " + topic
	}
	return topic
}
