package sink

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/pipenet"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload/s3client"
)

var pinKey = path.Dir(hintKey) + "/glue-version.text"

func withGlue(c *config.Sink) {
	withIceberg(c)
	c.GlueDatabase, c.GlueEndpoint = "db", "http://glue.test"
}

// fakeGlue has the tables of one database. Like AWS, and unlike moto, it rejects a stale VersionId.
type fakeGlue struct {
	w      *fixture
	net    *pipenet.Net
	dialed atomic.Value // the address of the last connection

	mu        sync.Mutex
	tables    map[string]s3client.GlueTable
	requests  []string // host and action
	intercept func(action string, w http.ResponseWriter, r *http.Request) (handled bool)
}

// startGlue starts a Glue that runs until the end of the test.
func (w *fixture) startGlue() *fakeGlue {
	w.glue = &fakeGlue{w: w, net: new(pipenet.Net), tables: map[string]s3client.GlueTable{}}
	listener, err := w.glue.net.Listen("glue")
	if err != nil {
		w.t.Fatal(err)
	}
	server := &http.Server{Handler: w.glue}
	go func() { _ = server.Serve(listener) }()
	w.t.Cleanup(func() { server.Close() })
	return w.glue
}

func (g *fakeGlue) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Name, VersionID string
		TableInput      s3client.GlueTable
		SkipArchive     bool
	}
	if json.NewDecoder(r.Body).Decode(&request) != nil {
		return
	}

	action := strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AWSGlue.")
	g.mu.Lock()
	g.requests = append(g.requests, r.Host+" "+action)
	intercept := g.intercept
	g.mu.Unlock()
	if intercept != nil && intercept(action, w, r) {
		return
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	table := request.TableInput
	old, exists := g.tables[request.Name+table.Name]
	switch {
	case !strings.Contains(r.Header.Get("Authorization"), "/us-east-1/glue/aws4_request") || table.VersionID != "":
		glueError(w, "InvalidInputException", "")
	case action != "CreateTable" && !exists:
		glueError(w, "EntityNotFoundException", "")
	case action == "GetTable":
		_ = json.NewEncoder(w).Encode(map[string]any{"Table": old})
	case action == "CreateTable" && exists:
		glueError(w, "AlreadyExistsException", "")
	case action == "UpdateTable" && request.VersionID != "" && request.VersionID != old.VersionID:
		glueError(w, "ConcurrentModificationException", "")
	case action == "UpdateTable" && !request.SkipArchive:
		glueError(w, "ResourceNumberLimitExceededException", "")
	default:
		n, _ := strconv.Atoi(old.VersionID)
		table.VersionID = strconv.Itoa(n + 1)
		g.tables[table.Name] = table
		if pin := g.w.pin(); table.Name == "orders" && (pin == 0 || pin > versionIn(table)) {
			g.w.t.Errorf("Glue names version %d, and the pin is %d", versionIn(table), pin)
		}
	}
}

func glueError(w http.ResponseWriter, code, message string) {
	w.WriteHeader(http.StatusBadRequest)
	_ = json.NewEncoder(w).Encode(map[string]string{"__type": code, "message": message})
}

func (g *fakeGlue) setIntercept(f func(action string, w http.ResponseWriter, r *http.Request) bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.intercept = f
}

func (g *fakeGlue) get(name string) s3client.GlueTable {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.tables[name]
}

// set replaces the table orders, as another program would.
func (g *fakeGlue) set(parameters map[string]string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tables["orders"] = s3client.GlueTable{
		Name: "orders", Description: "ours", Parameters: parameters, VersionID: "100",
	}
}

func (g *fakeGlue) sent() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.Join(g.requests, ", ")
}

func versionIn(t s3client.GlueTable) (version int64) {
	_, _ = fmt.Sscanf(path.Base(t.Parameters["metadata_location"]), "v%d", &version)
	return version
}

func metadataURL(version int) string {
	return fmt.Sprintf("s3://lake/%s/v%d.metadata.json", path.Dir(hintKey), version)
}

func (w *fixture) pin() int64 {
	text, _ := w.s3.Object(pinKey)
	version, _ := strconv.ParseInt(string(text), 10, 64)
	return version
}

// waitForGlue waits until Glue and the pin name this version of orders, and the status says so.
func (l *process) waitForGlue(version int64) {
	l.w.t.Helper()
	l.w.waitFor(5*time.Minute, fmt.Sprint("version ", version, " in Glue"), func() bool {
		isCurrent := *l.report().Glue == status.GlueReport{Database: "db"}
		return isCurrent && versionIn(l.w.glue.get("orders")) == version && l.w.pin() == version
	})
}

// publish mirrors one more window, and waits until the table has it.
func (l *process) publish() {
	l.w.t.Helper()
	l.mirror(1)
	l.waitForTable(int64(l.k("orders")))
}

func (l *process) waitForGlueError(text string) {
	l.w.t.Helper()
	l.w.waitFor(5*time.Minute, text, func() bool { return strings.Contains(string(l.report().Glue.LastError), text) })
}

func TestGlueFollowsTheTable(t *testing.T) {
	withFixture(t, func(w *fixture) {
		glue := w.startGlue()
		w.broker.push("Orders", "p", 1) // in lower case, its name would be that of orders
		l := w.start(func(c *config.Sink) { withGlue(c); c.Queues = []string{"orders", "Orders"} })
		defer l.stop()
		l.publish()
		l.waitForGlue(1)
		other := sinkstate.TableName("Orders")
		w.waitFor(time.Minute, other, func() bool { return versionIn(glue.get(other)) == 1 })

		glue.set(map[string]string{"metadata_location": metadataURL(1), "team": "data"})
		columns := []typed.Column{
			{Name: "Total", Type: typed.Double, Path: []string{"t"}},
			{Name: "tax", Type: typed.Decimal(18, 2), Path: []string{"tax"}},
			{Name: "due", Type: typed.Date, Path: []string{"due"}},
		}
		w.broker.mu.Lock()
		w.broker.queue("orders").info.Columns = columns
		w.broker.mu.Unlock()
		l.publish()
		l.waitForGlue(2)
		want := "{orders ours  EXTERNAL_TABLE map[metadata_location:" + metadataURL(2) +
			" table_type:ICEBERG team:data] {s3://lake/" +
			sinkstate.TableRoot("queen", record.DefaultTenant, "orders") +
			" [{partition string } {offset bigint } {transaction_id string } {ts timestamp } {payload string } " +
			"{total double } {tax decimal(18,2) } {due date }]} 101}"
		if got := fmt.Sprint(glue.get("orders")); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}

		before := glue.sent()
		elapse(20 * time.Minute)
		if after := glue.sent(); after != before {
			t.Errorf("idle tables have sent %s", after[len(before):])
		}
		glue.mu.Lock()
		clear(glue.tables)
		glue.mu.Unlock()
		elapse(glueCheckInterval)
		l.waitForGlue(2)
	})
}

func TestGlueCommentsHaveTheWholeSentencesThatFit(t *testing.T) {
	withFixture(t, func(w *fixture) {
		glue := w.startGlue()
		l := w.start(withGlue)
		defer l.stop()
		l.publish()

		name := strings.Repeat("n", 25)
		w.broker.mu.Lock()
		w.broker.queue("orders").info.Columns = []typed.Column{
			{Name: name, Type: typed.Long, Path: []string{"n"}},
			{Name: name + "2", Type: typed.String, Path: []string{"n"}},
		}
		w.broker.mu.Unlock()
		l.publish()
		l.waitForGlue(2)

		got := glue.get("orders").StorageDescriptor.Columns[5].Comment
		if len(got) > s3client.MaxGlueComment || !strings.HasSuffix(got, `AS DOUBLE), "`+name+`").`) {
			t.Errorf("the comment is %q", got)
		}
	})
}

func TestGlueNeverDelaysMirroringOrTheTable(t *testing.T) {
	rounds.Slow(t)
	const token = "session-token-of-the-sink"
	for want, fault := range map[string]func(http.ResponseWriter, *http.Request){
		"deadline exceeded": func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
		"allow glue:":       func(w http.ResponseWriter, _ *http.Request) { glueError(w, "AccessDeniedException", "") },
		"database does not exist": func(w http.ResponseWriter, _ *http.Request) {
			glueError(w, "com.amazonaws.glue#EntityNotFoundException", "")
		},
		"InvalidSignatureException: token:*": func(w http.ResponseWriter, r *http.Request) {
			glueError(w, "InvalidSignatureException", "token:"+r.Header.Get("X-Amz-Security-Token"))
		},
		"longer than 256 KiB": func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 1<<20)) },
		"no VersionId":        func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"Table":{}}`) },
	} {
		t.Run(want, func(t *testing.T) {
			withFixture(t, func(w *fixture) {
				glue := w.startGlue()
				l := w.start(func(c *config.Sink) { withGlue(c); c.SessionToken = token })
				defer l.stop()
				l.publish()
				l.waitForGlue(1)

				glue.setIntercept(func(_ string, w http.ResponseWriter, r *http.Request) bool {
					fault(w, r)
					return true
				})

				began := time.Now()
				for range 4 {
					l.publish()
				}
				if took := time.Since(began); took > 4*14*time.Second || !l.report().OK {
					t.Errorf("four versions took %v: %+v", took, l.report())
				}

				l.waitForGlueError(want)
				if g := l.report().Glue; g.LagSeconds < 25 || g.TablesBehind != 1 {
					t.Errorf("%+v", g)
				}
				metrics := metricsText(t, l.s)
				if !strings.Contains(metrics, "glue_failing 1\n") || strings.Contains(metrics, "glue_lag_seconds 0\n") {
					t.Error(metrics)
				}
				if w.logged(token) > 0 || w.logged("cannot update Glue") == 0 {
					t.Error(w.logs.String())
				}

				glue.setIntercept(nil)
				l.waitForGlue(5)
			})
		})
	}
}

// The update to version 2 reaches Glue after its sender has died, and the next owner has sent version 3.
func TestLateUpdateDoesNotSetGlueBack(t *testing.T) {
	withFixture(t, func(w *fixture) {
		glue := w.startGlue()
		first := w.start(withGlue)
		first.publish()
		first.waitForGlue(1)

		held, release := make(chan struct{}), make(chan struct{})
		glue.setIntercept(func(action string, _ http.ResponseWriter, _ *http.Request) bool {
			if action == "UpdateTable" {
				glue.setIntercept(nil)
				close(held)
				<-release
			}
			return false
		})

		first.mirror(1)
		<-held
		if pin := w.pin(); pin != 1 {
			t.Errorf("the pin is %d while Glue names version 1", pin)
		}
		first.killAndWait()

		second := w.start(func(c *config.Sink) { withGlue(c); c.Instance = "node-2@h" })
		defer second.stop()
		second.waitForTable(2)
		second.publish()
		second.waitForGlue(3)

		close(release)
		elapse(time.Second)
		if version := versionIn(glue.get("orders")); version != 3 {
			t.Errorf("Glue names version %d", version)
		}
	})
}

func TestGlueReplacesOnlyOlderVersionsOfTheTable(t *testing.T) {
	rounds.Slow(t)
	for _, c := range []struct{ url, want string }{
		{url: "", want: "left alone"},
		{url: strings.Replace(metadataURL(1), "//lake/", "//other/", 1), want: "left alone"},
		{url: strings.Replace(metadataURL(1), "/v1.", "/00001-of-another-engine.", 1), want: "left alone"},
		{url: metadataURL(50), want: "run `queen lake resume`"},
	} {
		withFixture(t, func(w *fixture) {
			glue := w.startGlue()
			l := w.start(withGlue)
			defer l.stop()
			l.publish()
			l.waitForGlue(1)

			newer := strings.TrimPrefix(metadataURL(50), "s3://lake/")
			w.s3.Put(newer, []byte("{}"))
			glue.set(map[string]string{"metadata_location": c.url})
			elapse(glueCheckInterval)
			l.waitForGlueError(c.want)
			if table := glue.get("orders"); table.VersionID != "100" {
				t.Errorf("%q was replaced by %+v", c.url, table)
			}

			// This is the state after a remirror, whose table has begun again at version 1.
			w.s3.Delete(newer)
			w.s3.Put(pinKey, []byte("50"))
			glue.set(map[string]string{"metadata_location": metadataURL(50)})
			l.waitForGlue(1)
		})
	}
}

// `queen lake wait` relies on the entry, so the entry must not vouch for a table that Glue has lost.
func TestConfirmationEndsWhenGlueLacksTheTable(t *testing.T) {
	rounds.Slow(t)
	freezeAt := func(version int, code string) func(*fakeGlue) {
		return func(g *fakeGlue) {
			g.set(map[string]string{"metadata_location": metadataURL(version)})
			g.setIntercept(func(action string, w http.ResponseWriter, _ *http.Request) bool {
				if action == "UpdateTable" {
					glueError(w, code, "")
				}
				return action == "UpdateTable"
			})
		}
	}

	for want, lose := range map[string]func(*fakeGlue){
		"left alone":               func(g *fakeGlue) { g.set(nil) },
		"allow glue:":              freezeAt(1, "AccessDeniedException"),     // an older version
		"InternalServiceException": freezeAt(50, "InternalServiceException"), // a version that is gone
		"database does not exist": func(g *fakeGlue) {
			g.setIntercept(func(_ string, w http.ResponseWriter, _ *http.Request) bool {
				glueError(w, "EntityNotFoundException", "")
				return true
			})
		},
	} {
		withFixture(t, func(w *fixture) {
			glue := w.startGlue()
			confirmed := func() uint64 {
				var entry sinkstate.GlueEntry
				_ = json.Unmarshal(w.broker.kv.Get(sinkstate.GlueKey("default", "orders")).Value, &entry)
				return entry.K
			}

			l := w.start(withGlue)
			defer l.stop()
			l.publish()
			l.publish()
			l.waitForGlue(2)

			lose(glue)
			elapse(glueCheckInterval)
			l.waitForGlueError(want)
			if k := confirmed(); k != 0 {
				t.Errorf("%s: window %d is still confirmed", want, k)
			}

			glue.setIntercept(nil)
			glue.set(map[string]string{"metadata_location": metadataURL(2)})
			l.waitForGlue(2)
			if k := confirmed(); k != 2 {
				t.Errorf("%s: window %d is confirmed after the repair", want, k)
			}
		})
	}
}

func TestGlueIsNotUpdatedWithoutAPin(t *testing.T) {
	withFixture(t, func(w *fixture) {
		glue := w.startGlue()
		w.s3.Script(fakes3.Rule{Op: "put", Key: "glue-version.text", Status: 403, Code: "AccessDenied"})
		l := w.start(withGlue)
		defer l.stop()
		l.publish()
		l.waitForGlueError("glue-version.text")
		if strings.Contains(glue.sent(), "CreateTable") {
			t.Error(glue.sent())
		}
	})
}

// A deleted queue has no owner. Glue must still get its last version, and the version of a later drop.
func TestGlueFollowsTheTableOfADeletedQueue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.startGlue()
		all := func(c *config.Sink) { c.Queues, c.All = nil, true }
		l := w.start(func(c *config.Sink) { withIceberg(c); all(c) })
		l.publish()
		w.broker.drop("orders")
		w.waitFor(time.Hour, "no runner", func() bool { return len(l.report().Queues) == 0 })
		l.stop()

		l = w.start(func(c *config.Sink) { withGlue(c); all(c) })
		defer l.stop()
		l.waitForGlue(1)
		if _, err := l.s.tables.DropDays(w.t.Context(), protocol.DropRequest{Before: "2100-01-01"}); err != nil {
			t.Fatal(err)
		}
		l.waitForGlue(2)
	})
}

func TestDropSucceedsOnlyWhenGlueHasIt(t *testing.T) {
	withFixture(t, func(w *fixture) {
		glue := w.startGlue()
		l := w.start(withGlue)
		defer l.stop()
		l.publish()
		l.waitForGlue(1)

		drop := func() (failure string) {
			resp, err := l.s.tables.DropDays(w.t.Context(), protocol.DropRequest{Before: "2100-01-01"})
			if err != nil {
				t.Fatal(err)
			}
			return resp.Tables[0].Error
		}

		glue.setIntercept(func(_ string, w http.ResponseWriter, _ *http.Request) bool {
			glueError(w, "AccessDeniedException", "")
			return true
		})
		if failure := drop(); !strings.Contains(failure, "Glue may name an older version") {
			t.Errorf("while Glue refuses, the error is %q", failure)
		}

		glue.setIntercept(nil)
		if failure, version := drop(), versionIn(glue.get("orders")); failure != "" || version != 2 {
			t.Errorf("Glue names version %d, and the error is %q", version, failure)
		}
	})
}

func TestOnlyTheOwnerUpdatesGlue(t *testing.T) {
	withFixture(t, func(w *fixture) {
		glue := w.startGlue()
		owner := w.start(withGlue)
		defer owner.stop()
		owner.publish()
		other := w.start(func(c *config.Sink) {
			withGlue(c)
			c.Instance, c.GlueEndpoint = "node-2@h", "http://glue.other"
		})
		defer other.stop()
		owner.publish()
		owner.waitForGlue(2)
		other.waitForGlue(2)
		if strings.Contains(glue.sent(), "glue.other") {
			t.Error(glue.sent())
		}
	})
}

// glueHost returns the host that the sink has connected to for Glue.
func glueHost(r *settingsFixture) string {
	glue := r.startGlue()
	r.broker.push("orders", "p", 1)
	defer r.first().stop()
	elapse(10 * time.Second)
	host, _ := glue.dialed.Load().(string)
	return host
}
