package status

import (
	"bytes"
	"encoding/json"
	"maps"
	"time"

	"queen/stages/record"
)

// Report is the `s3` object of GET /status. Here and in the types below, fields are in alphabetical
// order, and timestamps are ISO 8601 in UTC with six fractional digits.
type Report struct {
	ControlPlane ControlPlane `json:"controlPlane"`
	Mode         string       `json:"mode"`
	Phase        Phase        `json:"phase"` // never PhaseBackoff
	Sinks        []SinkReport `json:"sinks"`
	Threads      int          `json:"threads"`
}

// Mode is the only value of Report.Mode.
const Mode = "in-process"

// ControlPlane has the error of the last attempt to read the tenants' settings.
type ControlPlane struct {
	Error NullString `json:"error"`
}

// SinkReport describes one sink on this node.
type SinkReport struct {
	Align            string     `json:"align"`
	BackoffMs        int64      `json:"backoffMs"` // delay before the restart, in PhaseBackoff
	Bucket           Bucket     `json:"bucket"`
	Cluster          NullString `json:"cluster"`
	Compression      string     `json:"compression"`
	CompressionLevel int        `json:"compressionLevel"` // 0 if the codec has none
	Error            NullString `json:"error"`
	FetchConcurrency int        `json:"fetchConcurrency"` // workers per window, as limited by cores and memory
	// FetchOverride replaces QUEEN_S3_FETCH_CONCURRENCY. It is absent unless an administrator set it.
	FetchOverride int `json:"fetchConcurrencyOverride,omitempty"`
	// FetchUnderPushes is the lower fetch concurrency that applies while pushes arrive.
	FetchUnderPushes int             `json:"fetchConcurrencyUnderPushes"`
	Format           string          `json:"format"`
	Glue             *GlueReport     `json:"glue,omitempty"` // set with QUEEN_S3_GLUE_DATABASE
	Health           Health          `json:"health"`
	Instance         string          `json:"instance"`
	LastExit         NullString      `json:"lastExit"` // the last panic, at most 512 characters
	Layout           string          `json:"layout"`
	Link             *LinkReport     `json:"link,omitempty"` // set while the link to the bucket is saturated
	Memory           Memory          `json:"memory"`
	OK               bool            `json:"ok"` // healthy, and the bucket is not down
	Phase            Phase           `json:"phase"`
	Placement        Placement       `json:"placement"`
	Queues           []QueueReport   `json:"queues"` // sorted by name
	Restarts         int             `json:"restarts"`
	Running          bool            `json:"running"`
	Sink             string          `json:"sink"`
	Source           string          `json:"source"`
	Tenant           record.TenantID `json:"tenant"`
	UptimeMs         int64           `json:"uptimeMs"` // 0 unless running
	Version          string          `json:"version"`

	// MissingFiles describes a deleted file of each Iceberg table that lists one, by queue.
	MissingFiles map[string]string `json:"-"`
	// OverdueFiles has the key of a compacted file that `queen lake gc` should have removed, by queue.
	OverdueFiles map[string]string `json:"-"`
}

// Bucket describes the bucket and the result of its last probe.
type Bucket struct {
	CheckedAt NullString `json:"checkedAt"`
	// EncryptionError is set if the store has not confirmed the requested encryption of the last PUT.
	EncryptionError string `json:"encryptionError,omitempty"`

	Endpoint  string     `json:"endpoint"`
	Error     NullString `json:"error"`
	Name      string     `json:"name"`
	Prefix    string     `json:"prefix"`
	Reachable *bool      `json:"reachable"` // nil before the first probe
	Region    string     `json:"region"`

	Err error `json:"-"` // the Go error whose text is in Error
}

// LinkReport describes a link to the bucket whose speed has limited the uploads within the last minute.
type LinkReport struct {
	BytesPerSecond float64 `json:"bytesPerSecond"` // what the link carries, averaged over a minute
}

// Memory describes the budget that all sinks of the process share.
type Memory struct {
	BufferedBytes int64 `json:"bufferedBytes"`
	LimitBytes    int64 `json:"limitBytes"`
}

// Placement describes how the sink's queues are spread over the nodes.
type Placement struct {
	GivingBack NullString `json:"givingBack"` // the queue that is being handed off
	Held       int        `json:"held"`
	Nodes      int        `json:"nodes"`
	Queues     int        `json:"queues"`
	Share      int        `json:"share"`
}

// QueueReport describes one queue. The counts cover only what this process has done.
type QueueReport struct {
	BufferedBytes   int64      `json:"bufferedBytes"` // in the open window, uncompressed
	Bytes           int64      `json:"bytes"`         // in committed objects, compressed
	CompleteThrough NullString `json:"completeThrough"`
	HeldBy          NullString `json:"heldBy"` // the owner, if it is another node
	// Iceberg describes the queue's table. It is set if this node publishes the table, or if the
	// table is behind and the queue has no owner.
	Iceberg    *TableReport `json:"iceberg,omitempty"`
	K          uint64       `json:"k"`          // the last committed window
	LagSeconds *float64     `json:"lagSeconds"` // seconds by which the lake trails the log
	LastError  *LastError   `json:"lastError"`
	// Mismatches counts, by typed column, the values that became NULL because they did not
	// fit. A column without mismatches is left out. The field is absent if the last window has
	// no typed columns.
	Mismatches map[string]int64 `json:"mismatches,omitzero"`

	Name       string `json:"name"`
	OwnedHere  bool   `json:"ownedHere"`
	Partitions int    `json:"partitions"`
	// PayloadMBPerSecond is how fast this node commits payload to the lake, in 10^6 bytes before
	// compression.
	PayloadMBPerSecond float64 `json:"payloadMBPerSecond"`
	// PayloadBytes is the payload that this process has committed. RecordOverhead is that of its last
	// Encoding, or 0. Package health needs both for the size of a backfill.
	PayloadBytes   int64   `json:"-"`
	RecordOverhead float64 `json:"-"`

	Records          int64      `json:"records"`
	RecordsLost      int64      `json:"recordsLost"`
	Redo             bool       `json:"redo"`
	SafeTime         NullString `json:"safeTime"`
	State            State      `json:"state"`
	TEnd             NullString `json:"tEnd"` // the end of window K
	WindowsCommitted int64      `json:"windowsCommitted"`

	Reason Reason `json:"-"` // why the queue is unhealthy; "" if it is healthy
	Stuck  error  `json:"-"` // set while the store does not accept the next window; see windowProgress
}

// LastError is the most recent error of a queue. The error stays visible after the queue has
// recovered. It is cleared only when an operator resumes a stopped queue after the lake's last
// window.
type LastError struct {
	At      string `json:"at"`
	Message string `json:"message"`

	Err       error `json:"-"` // the Go error whose text is in Message
	LakeAhead bool  `json:"-"` // the bucket has windows that the broker has not committed
	Recovered bool  `json:"-"` // a window was committed after the error
}

// NullString is a string that is null in JSON when it is empty.
type NullString string

// MarshalJSON implements json.Marshaler. It leaves HTML escaping to the caller's encoder.
func (s NullString) MarshalJSON() ([]byte, error) {
	if s == "" {
		return []byte("null"), nil
	}
	var buf bytes.Buffer
	encoder := json.NewEncoder(&buf)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(string(s))
	return buf.Bytes(), err
}

// Report returns the current status. It fills in placement.Held.
func (r *Reporter) Report(placement Placement) Report {
	cfg := r.opts.Config
	concurrency := r.opts.Concurrency()
	r.mu.Lock()
	sink := SinkReport{
		Align:            cfg.Align,
		BackoffMs:        r.restartDelay.Milliseconds(),
		Bucket:           Bucket{Endpoint: cfg.Endpoint, Name: cfg.Bucket, Prefix: cfg.Prefix, Region: cfg.Region},
		Compression:      cfg.Codec(),
		CompressionLevel: r.opts.Level,
		FetchConcurrency: concurrency.Effective,
		FetchOverride:    concurrency.Override,
		FetchUnderPushes: concurrency.UnderPushes,
		Format:           cfg.Format,
		Instance:         cfg.Instance,
		LastExit:         NullString(r.lastExit),
		Layout:           cfg.Layout,
		Phase:            r.phase,
		Placement:        placement,
		Queues:           make([]QueueReport, 0, placement.Queues),
		Restarts:         r.opts.Carryover.restarts,
		Running:          r.phase == PhaseRunning,
		Sink:             cfg.Name,
		Source:           "env",
		Tenant:           cfg.Tenant,
		Version:          r.opts.Version,
	}

	if sink.Running {
		sink.UptimeMs = r.opts.Now().Sub(r.started).Milliseconds()
	}
	if !r.probedAt.IsZero() {
		sink.Bucket.CheckedAt = timestamp(record.MicrosOf(r.probedAt))
		sink.Bucket.Reachable = new(r.probeErr == nil)
	}
	if r.refusal != nil {
		sink.Error = NullString(r.refusal.Error())
	}
	if r.encryptionErr != nil {
		sink.Bucket.EncryptionError = r.encryptionErr.Error()
	}
	if r.probeErr != nil {
		sink.Bucket.Error = NullString(r.probeErr.Error())
		sink.Bucket.Err = r.probeErr
	}
	sink.MissingFiles = maps.Clone(r.missingFiles)
	sink.OverdueFiles = r.overdueFiles
	r.mu.Unlock()

	sink.Glue = r.opts.Glue()
	sink.Link = r.opts.Link()
	sink.Memory = Memory{BufferedBytes: r.opts.Budget.Used(), LimitBytes: cfg.MemoryBytes}

	health := r.newHealthCheck()
	var mismatches mismatchLimit
	for queue := range r.opts.Queues {
		q := queue.snapshot()
		q.Mismatches = mismatches.take(q.stats.mismatches)
		q.Iceberg = queue.tableReport(q)
		q.Reason = health.reason(q)
		sink.Queues = append(sink.Queues, q.QueueReport)
		if q.OwnedHere {
			sink.Placement.Held++
		}
		health.add(q)
	}

	sink.Health = health.verdict
	sink.OK = sink.Health.OK && sink.Bucket.Error == ""

	report := Report{Mode: Mode, Phase: sink.Phase, Sinks: []SinkReport{sink}, Threads: cfg.Threads}
	if report.Phase == PhaseBackoff {
		report.Phase = PhaseRunning
	}
	return report
}

func timestamp(m record.Micros) NullString {
	if m == record.Beginning {
		return ""
	}
	return NullString(m.ISO())
}

// seconds converts d to seconds by way of whole microseconds. The result prints as 2.595 where
// Duration.Seconds gives 2.5949999999999998.
func seconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1e6 }
