package health

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const smallDiskRoom = 1 << 20

// fill makes the disk small, and pushes until it is full. Each pause ends a window.
func (m *mirroredNode) fill(pause time.Duration) {
	m.t.Helper()
	m.disk.room.Store(smallDiskRoom)
	for range 200 {
		w := m.tryPush(32 << 10)
		if w.Code == http.StatusInsufficientStorage {
			m.expectTexts(w.Body.String(), "`queen status`")
			return
		}
		time.Sleep(pause)
	}
	m.t.Fatal("no push got 507")
}

func (m *mirroredNode) awaitSpace(limit time.Duration) {
	m.t.Helper()
	m.await("pushes resume", limit, func() bool { return m.tryPush(10).Code == http.StatusCreated })
}

func (n *testNode) fullDiskProblem() Problem {
	n.t.Helper()
	time.Sleep(6 * time.Second)
	problems := n.overview(operatorRequest()).Problems
	i := slices.IndexFunc(problems, func(p Problem) bool { return p.Cause == CauseDiskFull })
	if i < 0 {
		n.t.Fatalf("the problems are %+v", problems)
	}
	return problems[i]
}

func TestPushesResumeOnceTheSinkHasCaughtUp(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.startSink()
		m.configure(oneSecondOfRetention)
		m.failBucket()
		m.fill(time.Second)
		time.Sleep(outlastWait)
		p := m.fullDiskProblem()
		m.expectTexts(p.Detail, ` MB in queue "q"`)
		m.expectTexts(p.Advice, "Pushes are rejected", "First, repair the sink", "Second, enlarge", "last resort")
		if seen := m.overview(ConsoleRequest{Tenant: otherTenant}); strings.Contains(fmt.Sprint(seen), `"q"`) {
			m.t.Errorf("another tenant sees %+v", seen)
		}

		m.store.ClearRules()
		m.awaitSpace(3 * time.Minute)
		if lost := m.awaitLake(); lost > 0 {
			m.t.Errorf("%d records are lost", lost)
		}
	})
}

func TestNamedHoldKeepsNoMirroredRecordsOfABurst(t *testing.T) {
	runMirrored(t, func(m *mirroredNode) {
		m.startSink()
		m.configure(oneSecondOfRetention + `,"retentionSinkHold":"default"`)
		m.fill(50 * time.Millisecond)
		m.awaitSpace(time.Minute)
		if lost := m.awaitLake(); lost > 0 {
			m.t.Errorf("%d records are lost", lost)
		}
	})
}

func TestDiskAdviceDependsOnWhatRetentionCouldFree(t *testing.T) {
	const retention = `"retentionEnabled":true,"retentionSeconds":3600,`
	for name, c := range map[string]struct {
		options      string
		isMirrored   bool
		foreignBytes int64
		want         bool // the advice is for unmirrored records
	}{
		"unmirrored":            {options: `"leaseTime":7`, want: true},
		"mirrored":              {options: `"leaseTime":7`, isMirrored: true},
		"other files":           {options: `"leaseTime":7`, foreignBytes: 1 << 20},
		"paused":                {options: `"sinkEnabled":false`},
		"paused with a hold":    {options: retention + `"retentionSinkHold":"s","sinkEnabled":false`, want: true},
		"hold of a former sink": {options: retention + `"retentionSinkHold":"old","sinkEnabled":false`, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startNode(t)
				n.register(testRegistration())
				n.do("POST", "/api/v1/configure", `{"queue":"q",`+c.options+`}`)
				n.push("q", 20)
				if c.isMirrored {
					n.mirrorAll("q")
				}
				n.disk.used.Store(c.foreignBytes)
				n.disk.room.Store(1)

				p := n.fullDiskProblem()
				isForUnmirrored := strings.Contains(p.Advice, "retentionSinkHoldMaxSeconds=60")
				if isForUnmirrored != c.want || strings.Contains(p.Advice, freeDiskAdvice) == c.want {
					t.Errorf("%s %s", p.Detail, p.Advice)
				}
			})
		})
	}
}

func TestFullDiskNamesOnlyTheLargestUnmirroredQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		for i := range maxMeasuredQueues + 1 {
			n.push(fmt.Sprint("small", i), 1)
		}
		n.push("$(large)", 9)
		n.push("medium", 5)
		n.disk.room.Store(1)

		p := n.fullDiskProblem()
		names := regexp.MustCompile(`in queue "(.*?)"`).FindAllStringSubmatch(p.Detail, -1)
		if len(names) != maxProblemQueues || names[0][1] != "$(large)" || names[1][1] != "medium" {
			t.Error(p.Detail)
		}
		n.expectTexts(p.Advice, "`queen queue configure QUEUE retentionEnabled=true")
	})
}
