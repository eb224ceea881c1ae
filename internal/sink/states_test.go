package sink

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/committest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// stateCase is a sink in one state, as an operator would find it.
type stateCase struct {
	name  string
	state string // state of the queue
	ok    bool   // whether the sink is ok
	// wantText is a part of the message that says what is wrong and what to do. It is "" if nothing
	// is wrong.
	wantText string
	change   func(*config.Sink)       // changes the settings
	prepare  func(w *fixture)         // runs before the sink starts; the default pushes five records
	then     func(*fixture, *process) // if set, runs after the start
	until    func(*fixture, *process) bool
}

// rejecting makes the bucket reject one kind of request with an error.
func rejecting(op string, status int, code string, more ...fakes3.Rule) func(w *fixture) {
	return func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.s3.Script(append(more, fakes3.Rule{Op: op, Status: status, Code: code})...)
	}
}

// leaderless makes a KV batch fail with "no leader" if pick returns true for it.
func leaderless(pick func(ops []sinkapi.Op) bool) func(w *fixture) {
	return func(w *fixture) {
		w.broker.push("orders", "p", 5)
		w.broker.kv.Script(func(ops []sinkapi.Op) committest.Fault {
			if pick(ops) {
				return committest.NotLeader
			}
			return committest.None
		})
	}
}

func writes(key string) func(ops []sinkapi.Op) bool {
	return func(ops []sinkapi.Op) bool {
		last := ops[len(ops)-1]
		return last.Kind == sinkapi.OpPut && last.Key == key
	}
}

func failing(_ *fixture, l *process) bool { return l.queue("orders").LastError != nil }

func unhealthy(_ *fixture, l *process) bool {
	return !l.report().Health.OK
}

const otherLease = `{"instance":"node-2@h","incarnation":"b","sinceMs":1}`

// healthyStates returns the states of a sink that needs no help.
func healthyStates() []stateCase {
	large := func(c *config.Sink) { c.TargetBytes, c.MaxWindow = 1<<30, time.Hour }
	hold := func(op string) func(*fixture) {
		return func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.s3.Script(fakes3.Rule{Op: op, Times: 1, Hold: make(chan struct{})})
		}
	}

	return []stateCase{
		{name: "a window fills", state: "filling", ok: true, change: large,
			until: func(_ *fixture, l *process) bool { return l.queue("orders").BufferedBytes != 0 }},
		{name: "nothing is left to do", state: "filling", ok: true, until: func(w *fixture, l *process) bool {
			return l.k("orders") == 1 && w.runningPipelines(l) == 0
		}},
		{name: "a window waits until its intent is applied here", state: "intent", ok: true,
			prepare: func(w *fixture) { w.broker.push("orders", "p", 5); w.broker.behind = true }},
		{name: "a window is uploaded", state: "upload", ok: true, prepare: hold("put")},
		{name: "held by another node", state: "held", ok: true, prepare: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.broker.kv.Put(leaseKey, otherLease, time.Hour)
		}},
		{name: "the queue does not exist", state: "missing", ok: true, prepare: func(*fixture) {}},
		{name: "drained", state: "drained", ok: true, then: func(w *fixture, l *process) {
			w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
			l.stop()
		}},
		{
			name: "memory closed the window", state: "filling", ok: true,
			change: func(c *config.Sink) { large(c); c.MemoryBytes = 1 << 20 }, prepare: func(w *fixture) {
				for range 15_000 {
					w.broker.push("orders", "p", 1)
				}
			}, until: func(w *fixture, l *process) bool { return l.k("orders") == 1 && w.runningPipelines(l) == 0 },
		},
		{
			name: "records went away", state: "filling", ok: true,
			change: func(c *config.Sink) { c.MaxWindow = time.Minute }, prepare: func(*fixture) {},
			then: func(w *fixture, l *process) {
				w.waitFor(time.Minute, "missing", hasState(l, "orders", "missing"))
				w.broker.push("orders", "p", 5)
				w.waitFor(time.Minute, "claimed", hasState(l, "orders", "filling"))
				w.broker.trim("orders")
				w.broker.push("orders", "p", 2)
			}, until: func(w *fixture, l *process) bool { return l.k("orders") == 1 && w.runningPipelines(l) == 0 },
		},
		{name: "a window is redone", state: "filling", ok: true, prepare: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			l := w.start(func(c *config.Sink) { c.CrashAt = "after_upload" })
			<-l.ended
		}, until: func(_ *fixture, l *process) bool { return l.k("orders") == 1 }},
	}
}

// kvStates returns the states that are caused by the broker: by its KV entries, sink leases or log.
func kvStates() []stateCase {
	return []stateCase{
		{
			name: "no leader when it is claimed", state: "claiming", ok: true, wantText: "no leader",
			prepare: leaderless(func(ops []sinkapi.Op) bool { return ops[0].Key == leaseKey }), until: failing,
		},
		{name: "no leader when its entries are read", state: "restoring", ok: true, wantText: "no leader",
			prepare: leaderless(writes("s3:default:orders:start")), until: failing},
		{
			name: "no leader when the pointer moves", state: "commit", ok: true, wantText: "no leader",
			prepare: leaderless(writes(committedKey)), until: failing,
		},
		{name: "fenced", state: "fenced", ok: true, wantText: "held by node-2@h", prepare: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.s3.Script(fakes3.Rule{Op: "put", Times: 1, Hold: make(chan struct{})})
		}, then: func(w *fixture, l *process) {
			w.waitFor(time.Minute, "the upload", hasState(l, "orders", "upload"))
			w.broker.kv.Put(leaseKey, otherLease, time.Hour)
		}},
		{
			name: "taken by another node while nothing was to do", state: "held", ok: true,
			wantText: "held by node-2@h",
			then: func(w *fixture, l *process) {
				w.waitFor(time.Minute, "window 1", func() bool {
					return l.k("orders") == 1 && w.runningPipelines(l) == 0
				})
				w.broker.kv.Put(leaseKey, otherLease, time.Hour)
			},
		},
		{
			name: "a duplicate instance name", state: "fenced", ok: true,
			wantText: "give each its own QUEEN_S3_INSTANCE",
			then: func(w *fixture, l *process) {
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.broker.kv.Put(leaseKey, strings.Replace(otherLease, "node-2@h", "node-1@h", 1), time.Hour)
			},
		},
		{name: "an intent of a newer build", state: "failed", wantText: "orc", prepare: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.broker.kv.Put("s3:default:orders:start", `{"start":"earliest"}`, 0)
			w.broker.kv.Put("s3:default:orders:intent",
				`{"k":1,"tStart":0,"tEnd":946684900000000,"at":"x","format":"orc","compression":"zstd","layout":"merged","align":"hour"}`, 0)
		}},
		{
			name: "an earlier incarnation is in the bucket", state: "failed",
			wantText: "use another QUEEN_S3_PREFIX",
			prepare: func(w *fixture) {
				w.broker.push("orders", "p", 5)
				l := w.start(nil)
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				l.stop()
				w.broker.kv = committest.New(time.Now)
			},
		},
		{
			name: "a name that is too long", state: "failed", wantText: "too long",
			change: func(c *config.Sink) {
				c.Queues = []string{longName}
			},
			prepare: func(w *fixture) { w.broker.push(longName, "p", 1) },
		},
		{name: "data that cannot be read", state: "failed", wantText: "segment 3", prepare: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.broker.readErr = fmt.Errorf("segment 3: %w", record.ErrCorrupt)
		}},
		{name: "a panic", state: "crashed", wantText: "in the log", prepare: func(w *fixture) {
			w.broker.push("orders", "p", 5)
			w.broker.panics = true
		}},
		{
			name: "discovery fails", state: "filling", wantText: "the log is closed",
			then: func(w *fixture, l *process) {
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.broker.mu.Lock()
				w.broker.pollErr = errors.New("the log is closed")
				w.broker.mu.Unlock()
			}, until: unhealthy,
		},
	}
}

var longName = strings.Repeat("é", 60)

// bucketStates returns the states that are caused by the bucket.
func bucketStates() []stateCase {
	return []stateCase{
		{
			name: "the store is busy", state: "filling", ok: true, wantText: "retrying at a lower rate",
			change: func(c *config.Sink) { c.MaxWindow = time.Minute },
			// The small PUTs of the probes get through.
			prepare: rejecting("put", 503, "SlowDown", fakes3.Rule{Op: "put", Key: "probe"}), until: failing,
		},
		{
			name: "the store is busy, for long", state: "upload", wantText: "retrying at a lower rate",
			prepare: rejecting("put", 503, "SlowDown"),
			until:   func(w *fixture, l *process) bool { return unhealthy(w, l) && failing(w, l) },
		},
		{
			name: "no permission to write", state: "failed", wantText: "the access key needs s3:PutObject",
			prepare: rejecting("put", 403, "AccessDenied"),
		},
		{
			name: "no bucket at startup", state: "claiming", wantText: "create it or correct its name",
			prepare: rejecting("", 404, "NoSuchBucket"), until: failingBucket,
		},
		{
			name: "another region", state: "claiming",
			wantText: "the bucket is in region eu-west-1, requests are signed for us-east-1", until: failingBucket,
			prepare: rejecting("head", 200, "", fakes3.Rule{
				Op: "head", Status: 301, Header: map[string][]string{"X-Amz-Bucket-Region": {"eu-west-1"}},
			}),
		},
		{
			name: "no response at startup", state: "claiming", wantText: "endpoint http://fakes3.test",
			prepare: func(w *fixture) { w.broker.push("orders", "p", 5); w.s3.SetBlackhole(true) },
			until:   failingBucket,
		},
		{
			name: "permission is revoked", state: "filling", wantText: "the access key needs s3:GetObject",
			then: func(w *fixture, l *process) {
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.s3.Script(fakes3.Rule{Op: "head", Status: 403},
					fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied"})
			}, until: failingBucket,
		},
		{
			name: "the store takes requests and never responds", state: "intent", wantText: "http://fakes3.test",
			then: func(w *fixture, l *process) {
				w.waitFor(time.Minute, "window 1", func() bool { return l.k("orders") == 1 })
				w.s3.Script(fakes3.Rule{Hold: make(chan struct{})})
				w.broker.push("orders", "p", 5)
			}, until: func(w *fixture, l *process) bool {
				return unhealthy(w, l) && failingBucket(w, l) && hasState(l, "orders", "intent")()
			},
		},
	}
}

func failingBucket(_ *fixture, l *process) bool {
	return reachableIs(l.report().Bucket, false)
}

// TestEveryStateIsReported renders the status and the log lines of each state into one golden file,
// which is easy to review. Values that differ from run to run are replaced with placeholders. For
// each state, the test also checks the types of all fields, and which fields may be null.
func TestEveryStateIsReported(t *testing.T) {
	rounds.Slow(t)
	var all strings.Builder
	for _, p := range append(append(healthyStates(), kvStates()...), bucketStates()...) {
		t.Run(p.name, func(t *testing.T) {
			withFixture(t, func(w *fixture) { all.WriteString(w.renderState(p)) })
		})
	}
	golden(t, "states.txt", all.String())
}

func (w *fixture) renderState(p stateCase) string {
	w.t.Helper()
	if p.prepare == nil {
		p.prepare = func(w *fixture) { w.broker.push("orders", "p", 5) }
	}
	p.prepare(w)

	before := w.logs.Len()
	l := w.start(p.change)
	defer l.killAndWait()
	if p.then != nil {
		p.then(w, l)
	}

	name := l.s.queues.all()[0].name
	w.waitFor(10*time.Minute, p.name, func() bool {
		return hasState(l, name, p.state)() && (p.until == nil || p.until(w, l))
	})
	synctest.Wait()
	report := l.report()
	st := l.queue(name)
	checkReport(w.t, l.s.Status())

	text := fmt.Sprintf("== %s\n", p.name)
	for _, part := range []struct {
		name string
		of   any
	}{
		{"ok", report.OK}, {"health", report.Health},
		{"bucket", map[string]any{"reachable": report.Bucket.Reachable,
			"error": report.Bucket.Error}}, {"queue", st},
	} {
		text += fmt.Sprintf("%-7s%s\n", part.name, asJSON(w.t, part.of))
	}
	text += w.renderLog(before)

	if report.OK != p.ok || !strings.Contains(text, p.wantText) {
		w.t.Errorf("ok %v, says %q:\n%s", report.OK, p.wantText, text)
	}
	return text + "\n"
}

// renderLog returns each warning or error in the log once, and the lines about memory and redone
// uploads.
func (w *fixture) renderLog(from int) (text string) {
	for line := range strings.Lines(w.logs.String()[from:]) {
		var fields map[string]any
		if err := json.Unmarshal([]byte(line), &fields); err != nil {
			w.t.Fatal(err)
		}
		message := fmt.Sprint(fields["message"])
		if fields["level"] == "info" && !strings.Contains(message, "memory budget") &&
			!strings.Contains(message, "redone") {
			continue
		}
		delete(fields, "stack")
		line = "log    " + asJSON(w.t, fields) + "\n"
		if !strings.Contains(text, line) {
			text += line
		}
	}
	return text
}

var volatileValues = regexp.MustCompile(`"(at|tEnd|completeThrough|safeTime|checkedAt)":"2[^"]*"|"(lagSeconds|payloadMBPerSecond|staleMs|left_out)":[0-9][0-9.e-]*|number [0-9]+`)

// asJSON returns a value as JSON, with placeholders for the values that differ from run to run.
func asJSON(t *testing.T, v any) string {
	t.Helper()
	text, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return volatileValues.ReplaceAllStringFunc(string(text), func(s string) string {
		name, rest, _ := strings.Cut(s, ":")
		if strings.HasPrefix(rest, `"`) {
			return name + `:"(a time)"`
		}
		return name + ":(a number)"
	})
}
