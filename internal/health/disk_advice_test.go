package health

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"queen/broker/api"
	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
	"queen/upload/s3client"
)

// The tests in this file do what the advice for a full disk says, and compare the result with its promises.

// follow runs a command of the advice, with the request that `queen` would send.
func (n *testNode) follow(line string) {
	n.t.Helper()
	args := strings.Fields(line)
	if args[0] == "delete" && args[2] == "--no-wait" {
		n.do("DELETE", "/api/v1/resources/queues/"+args[1]+"?wait=false", "")
		return
	}

	var fields []string
	for _, option := range args[2:] {
		name, value, _ := strings.Cut(option, "=")
		if value == "" {
			value = "null"
		}
		fields = append(fields, fmt.Sprintf("%q:%s", name, value))
	}
	n.do("POST", "/api/v1/configure",
		fmt.Sprintf(`{"queue":%q,"strict":true,"options":{%s}}`, args[1], strings.Join(fields, ",")))
}

// advisedCommands returns the commands of some advice that change a queue, without "queen queue".
func advisedCommands(advice string) (commands []string) {
	for _, match := range regexp.MustCompile("`queen queue ((configure|delete) .*?)`").FindAllStringSubmatch(advice, -1) {
		commands = append(commands, match[1])
	}
	return commands
}

// statedBytes returns the size that follows some words in a text.
func (n *testNode) statedBytes(text, words string) float64 {
	n.t.Helper()
	match := regexp.MustCompile(words + ` ([\d.]+) ([kM])B`).FindStringSubmatch(text)
	if match == nil {
		n.t.Fatalf("no size after %q in\n%s", words, text)
	}
	size, err := strconv.ParseFloat(match[1], 64)
	n.must(err)
	return size * map[string]float64{"k": 1e3, "M": 1e6}[match[2]]
}

func (n *testNode) segmentBytes() float64 { return float64(n.disk.sizeOf("/data/segments")) }

// options returns the options that are set for the queue q.
func (n *testNode) options(tenant record.TenantID) (options string) {
	n.t.Helper()
	n.must(n.broker.State().Read(func(rd *state.Reader) error {
		q, _ := rd.Queue(tenant, "q")
		options = fmt.Sprint(q.Options)
		return nil
	}))
	return options
}

// failUploads lets the sink open a window, which it cannot finish.
func (m *mirroredNode) failUploads() {
	m.store.Script(fakes3.Rule{Op: "put", Status: http.StatusServiceUnavailable, Code: "ServiceUnavailable"})
}

// fillQueue is fill. It returns the number of the new records, and the size of each.
func (m *mirroredNode) fillQueue() (records int64, size float64) {
	before := m.pushed
	m.fill(time.Second)
	records = m.pushed - before
	return records, m.segmentBytes() / float64(records)
}

// lastResort returns the commands of the advice's last resort.
func lastResort(advice string) []string {
	_, offer, _ := strings.Cut(advice, "As a last resort")
	return advisedCommands(offer)
}

// emptyQueue runs the first command of the last resort, and waits for the space that the advice promises.
func (m *mirroredNode) emptyQueue(advice string) (restore []string) {
	m.t.Helper()
	commands := lastResort(advice)
	want := m.segmentBytes() - 0.95*m.statedBytes(advice, "free about") // the figure is rounded
	m.follow(commands[0])
	m.await("the promised space is free", 4*time.Minute, func() bool { return m.segmentBytes() <= want })
	return commands[1:]
}

// expectLoss checks that the advice has stated a loss of this size, apart from rounding.
func (n *testNode) expectLoss(advice string, lost float64) {
	n.t.Helper()
	if stated := n.statedBytes(advice, "the lake loses up to"); lost > 1.005*stated || lost < 0.88*stated {
		n.t.Errorf("the lake has lost %.0f bytes, and the advice was: %s", lost, advice)
	}
}

func TestLastResortFreesAndLosesWhatItSays(t *testing.T) {
	const week = `"retentionEnabled":true,"retentionSeconds":604000`
	for name, c := range map[string]struct {
		options      string
		skipsRecords bool
		opensWindow  bool
	}{
		"no retention":         {options: `"leaseTime":7`},
		"expired":              {options: oneSecondOfRetention},
		"open window":          {options: oneSecondOfRetention, opensWindow: true},
		"limit":                {options: week + `,"retentionSinkHoldMaxSeconds":700000,"retentionBytes":1`},
		"retention is off":     {options: `"retentionEnabled":false,"retentionSeconds":3600`},
		"completed":            {options: `"retentionEnabled":true,"completedRetentionSeconds":3600`},
		"completed and age":    {options: week + `,"completedRetentionSeconds":86400`},
		"completed is off":     {options: `"completedRetentionSeconds":3600`},
		"hold":                 {options: week + `,"retentionSinkHold":"default"`},
		"maximum wait":         {options: `"maxWaitTimeSeconds":3600`},
		"history":              {options: week + `,"sinkHistoryDays":30`},
		"history after latest": {options: `"sinkHistoryDays":30`, skipsRecords: true},
	} {
		t.Run(name, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				if c.skipsRecords {
					m.push("q", 1)
				}
				m.startSink()
				m.do("POST", "/api/v1/configure", `{"queue":"q","options":{`+c.options+`}}`)
				options := m.options(record.DefaultTenant)
				m.pushWindows(1)
				m.awaitLake()
				if c.opensWindow {
					m.failUploads()
				} else {
					m.failBucket()
				}
				_, size := m.fillQueue()
				time.Sleep(30 * time.Second)

				advice := m.fullDiskProblem().Advice
				m.expectTexts(advice, "Consumers lose every stored record", "allowed lag", "new records expire too")
				for _, command := range m.emptyQueue(advice) {
					m.follow(command)
				}
				if got := m.options(record.DefaultTenant); got != options {
					m.t.Errorf("the options were %s, and are %s after: %s", options, got, advice)
				}

				m.awaitSpace(time.Minute)
				m.store.ClearRules()
				m.expectLoss(advice, float64(m.awaitLake())*size)
			}, "QUEEN_S3_START=latest")
		})
	}
}

func TestLastResortForATenant(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		handler, err := api.New(api.Options{
			Service: m.service, Broker: m.broker, Security: api.Security{TrustTenantHeader: true},
		})
		m.must(err)
		m.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.Header.Set(record.TenantHeader, otherTenant.String())
			handler.ServeHTTP(w, r)
		})
		m.must(m.broker.RegisterSink(m.t.Context(), otherTenant, m.cfg.Spec()))
		m.push("other", 1)
		records, size := m.fillQueue()
		options := m.options(otherTenant)

		advice := m.fullDiskProblem().Advice
		m.expectTexts(advice, `queue "q" of tenant `+otherTenant.String(), "with an API key of the tenant")
		m.follow(m.emptyQueue(advice)[0])
		m.expectLoss(advice, float64(records)*size)
		sinks, err := m.broker.State().Registrations(otherTenant)
		m.must(err)
		backlogs, err := m.broker.State().Backlogs(otherTenant, sinks[0]) // of "other" and "q"
		if err != nil || backlogs[0].Owed() == retention.Forever || m.options(otherTenant) != options {
			m.t.Errorf("the sink owes %+v (%v), and the options are %s", backlogs, err, m.options(otherTenant))
		}
	})
}

func TestLastResortCountsWhatAPausedQueueOrAnEmptiedLakeLoses(t *testing.T) {
	for _, name := range []string{"paused", "emptied"} {
		t.Run(name, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				m.startSink()
				m.pushWindows(1)
				m.awaitLake()
				if name == "paused" {
					m.configure(`"sinkEnabled":false`)
				}
				records, size := m.fillQueue()
				if name == "emptied" {
					m.awaitLake()
					span := sinkstate.Span{From: 1, To: m.broker.State().Now()}
					emptied := sinkstate.Emptied{Sink: m.cfg.Name, Queue: "q", K: 1, Span: span, Windows: 1}
					entry, err := json.Marshal(emptied)
					m.putSinkEntry(sinkstate.EmptiedKey(m.cfg.Name, "q"), entry, err)
				}

				advice := m.fullDiskProblem().Advice
				m.follow(m.emptyQueue(advice)[0])
				m.expectLoss(advice, float64(records)*size)
			})
		})
	}
}

func TestLastResortIsADeleteIfTheOptionsRejectAShortRetention(t *testing.T) {
	for reason, change := range map[string]func(*mirroredNode){
		"delayedProcessing=5": func(m *mirroredNode) { m.configure(`"delayedProcessing":5`) },
		"cleanup.policy=compact": func(m *mirroredNode) {
			topic := &command.TopicChange{Topic: command.Topic{Partitions: 1, KeepsAll: true}}
			configure := command.Configure{Tenant: record.DefaultTenant, Queue: "q", Topic: topic}
			_, err := m.broker.Propose(m.t.Context(), command.KindConfigure, configure.Append(nil))
			m.must(err)
		},
	} {
		t.Run(reason, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				m.register(m.cfg.Spec())
				change(m)
				_, size := m.fillQueue()

				advice := m.fullDiskProblem().Advice
				m.expectTexts(advice, reason, "`queen queue delete q --no-wait`")
				m.emptyQueue(advice)
				m.startSink()
				m.expectLoss(advice, float64(m.awaitLake())*size)
			})
		})
	}
}

func TestLastResortTurnsRetentionOffIfTheOptionsCannotBeSetAgain(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.register(m.cfg.Spec())
		m.do("POST", "/api/v1/configure", `{"queue":"q","retentionEnabled":true}`)
		m.fillQueue()

		advice := m.fullDiskProblem().Advice
		m.expectTexts(advice, "cannot be set again (retentionEnabled=true has no effect")
		m.follow(m.emptyQueue(advice)[0])
		if options := m.options(record.DefaultTenant); options != "[]" {
			m.t.Errorf("the options are %s", options)
		}
	})
}

func TestLastResortIsNotOfferedAgainDuringItsWait(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.register(m.cfg.Spec())
		m.fillQueue()
		m.follow(advisedCommands(m.fullDiskProblem().Advice)[0])

		advice := m.fullDiskProblem().Advice
		if !strings.Contains(advice, `Retention is emptying queue "q"`) || len(advisedCommands(advice)) > 0 {
			m.t.Error(advice)
		}
	})
}

// fillSmallQueues fills the disk with queues that have one record each.
func (m *mirroredNode) fillSmallQueues() {
	payload := make([]byte, 16<<10)
	for i := range 8 {
		_, _ = io.ReadFull(m.random, payload)
		m.do("POST", "/api/v1/push", fmt.Sprintf(`{"items":[{"queue":"q%d","payload":"%x"}]}`, i, payload))
		m.pushed++
	}
	m.disk.room.Store(int64(m.segmentBytes()) - 1)
}

func TestAdviceFreesTheOnlyFileOfASmallQueue(t *testing.T) {
	t.Run("unmirrored", func(t *testing.T) {
		runMirrored(t, func(m *mirroredNode) {
			m.register(m.cfg.Spec())
			m.fillSmallQueues()
			size := m.segmentBytes() / float64(m.pushed)

			advice := m.fullDiskProblem().Advice
			m.emptyQueue(advice)
			m.startSink()
			m.expectLoss(advice, float64(m.awaitLake())*size)
		})
	})
	t.Run("mirrored", func(t *testing.T) {
		runMirrored(t, func(m *mirroredNode) {
			m.startSink()
			m.fillSmallQueues()
			m.awaitLake()
			full := m.segmentBytes()

			command := advisedCommands(m.fullDiskProblem().Advice)[0]
			m.follow(strings.NewReplacer("QUEUE", "q0", "SECONDS", "5").Replace(command))
			m.await("the file is deleted", time.Minute, func() bool { return m.segmentBytes() < 0.9*full })
			if lost := m.awaitLake(); lost > 0 {
				m.t.Errorf("%d records are lost", lost)
			}
		})
	})
}

func TestOpenWindowsAreNamedAndNotOffered(t *testing.T) {
	for _, name := range []string{"existing", "deleted", "deleted and unregistered"} {
		t.Run(name, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				m.startSink()
				m.pushWindows(1)
				m.awaitLake()
				m.failUploads()
				m.tryPush(16 << 10)
				time.Sleep(outlastWait)
				m.tryPush(16 << 10) // is in the file of the open window, but not in that window
				m.stopSink()

				label := `in queue "q"`
				if name != "existing" {
					m.follow("delete q --no-wait")
					label = `in the deleted queue "q"`
				}
				if name == "deleted and unregistered" {
					_, err := m.broker.UnregisterSink(m.t.Context(), record.DefaultTenant, m.cfg.Name, "")
					m.must(err)
				}
				m.disk.room.Store(1 << 10)

				p := m.fullDiskProblem()
				_, windows, _ := strings.Cut(p.Detail, "Open windows")
				m.expectTexts(windows, label)
				if !strings.Contains(p.Advice, "Only a running sink frees") || len(advisedCommands(p.Advice)) > 0 {
					m.t.Error(p.Advice)
				}

				m.store.ClearRules()
				m.startSink()
				if name == "existing" {
					m.configure(oneSecondOfRetention)
				}
				m.await("the file is deleted", 3*time.Minute, func() bool { return m.segmentBytes() < 1<<10 })
			})
		})
	}
}

// Status and Bucket make the node's sink visible to its monitor.
func (m *mirroredNode) Status(record.TenantID) status.Report {
	if s := m.sink.Load(); s != nil {
		return s.Status()
	}
	return status.Report{}
}

func (m *mirroredNode) Bucket(record.TenantID) (*config.Sink, *s3client.Client) { return m.cfg, nil }

func TestOpenWindowsAreNamedBeforeTheyAreOverdue(t *testing.T) {
	for _, name := range []string{"failing", "off"} {
		t.Run(name, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				if name == "failing" {
					m.close()
					m.open(m.wal, func(*testNode) Sinks { return m })
				}
				m.startSink()
				m.configure(oneSecondOfRetention)
				m.pushWindows(1)
				m.awaitLake()
				m.failUploads()
				m.tryPush(16 << 10)
				time.Sleep(10 * time.Second)
				if name == "off" {
					m.stopSink()
				}
				m.disk.room.Store(1 << 10)

				p := m.fullDiskProblem()
				m.expectTexts(p.Detail, "Open windows", `in queue "q"`)
				if !strings.Contains(p.Advice, "repair the sink") || len(advisedCommands(p.Advice)) > 0 {
					m.t.Error(p.Advice)
				}

				m.store.ClearRules()
				if name == "off" {
					m.startSink()
				}
				m.await("the file is deleted", 3*time.Minute, func() bool { return m.segmentBytes() < 1<<10 })
			})
		})
	}
}

func TestAdviceForAFullDiskRevivesNoLimit(t *testing.T) {
	limits := []string{"retentionBytes=1", "completedRetentionSeconds=1", "retentionSinkHoldMaxSeconds=60"}
	for _, limit := range limits {
		t.Run(limit, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				queues := []string{"q0", "q1", "q2", "q3", "q4", "q5"} // one more than the advice names
				for i, queue := range queues {
					m.follow("configure " + queue + " retentionEnabled=true retentionSeconds=9999 " + limit)
					m.follow("configure " + queue + " retentionEnabled=false")
					for range 4 * (len(queues) - i) {
						m.push(queue, 1)
						time.Sleep(time.Second)
					}
				}
				m.disk.room.Store(1)

				commands := advisedCommands(m.fullDiskProblem().Advice)[1:]
				if len(commands) != len(queues) {
					m.t.Fatalf("the commands are %q", commands)
				}
				if seen := m.overview(ConsoleRequest{Tenant: otherTenant}); strings.Contains(fmt.Sprint(seen), "q0") {
					m.t.Errorf("another tenant sees %+v", seen)
				}
				for _, command := range commands {
					m.follow(strings.NewReplacer("QUEUE", "q5", "SECONDS", "86400").Replace(command))
				}

				for _, queue := range queues {
					m.expectLogStart(0, queue, 0)
					m.must(m.broker.State().Read(func(rd *state.Reader) error {
						q, _ := rd.Queue(record.DefaultTenant, queue)
						if len(q.Options) != 2 || q.Limits().Seconds != 86400 {
							m.t.Errorf("queue %s has the options %v", queue, q.Options)
						}
						return nil
					}))
				}
			})
		})
	}
}

func TestLastResortStatesWhenAPausedQueueLosesARecord(t *testing.T) {
	for options, age := range map[string]time.Duration{
		`"leaseTime":7`:       124 * time.Second, // the limit and the allowed lag, as in an outage
		`"sinkHistoryDays":3`: 125 * time.Second,
		`"retentionEnabled":true,"retentionSeconds":3600,"retentionSinkHold":"default"`: 124 * time.Second,
	} {
		t.Run(options, func(t *testing.T) {
			runMirrored(t, func(m *mirroredNode) {
				m.startSink()
				m.configure(options)
				m.pushWindows(1)
				m.awaitLake()
				m.configure(`"sinkEnabled":false`)
				time.Sleep(30 * time.Second) // the sink notices the pause
				m.fill(0)

				advice := m.fullDiskProblem().Advice // the records are now 6 s old
				m.expectTexts(advice, fmt.Sprintf("stays until it is %v old", age))
				m.follow(lastResort(advice)[0])
				m.expectTexts(m.fullDiskProblem().Advice, fmt.Sprintf("when they are %v old", age))
				time.Sleep(age - 17*time.Second)
				if m.segmentBytes() < smallDiskRoom/2 {
					m.t.Error("the records are gone 5 s early")
				}
				m.await("the records are gone", 20*time.Second, func() bool { return m.segmentBytes() < 1<<10 })
			})
		})
	}
}

func TestAdviceForAFullDiskBeginsWithTheConfirmation(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.register(m.cfg.Spec())
		m.fillQueue()
		m.restoreBackup()
		m.disk.room.Store(1 << 10)

		advice := m.fullDiskProblem().Advice
		m.expectTexts(advice, "retention frees nothing, until the cluster is confirmed")
		_, err := m.broker.Confirm(m.t.Context(), protocol.AnswerOriginalStopped)
		m.must(err)
		m.emptyQueue(advice)
	})
}
