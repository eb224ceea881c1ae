package config

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// unsupportedVars lists variables that have no effect in Queen. They belong to Queen MQ, whose
// API Queen implements. Setting such a variable logs a warning, so that the operator does not rely
// on it.
func unsupportedVars() []string {
	return []string{
		"PARTITION_CLEANUP_DAYS", "POP_DEFAULT_TIMEOUT_MS", "RETENTION_INTERVAL",
		"QUEEN_CONSUME_CHECKPOINT_MS", "QUEEN_CONSUME_FAST", "QUEEN_POP_AUTOPILOT",
		"QUEEN_QLOG_LANES", "QUEEN_QLOG_SHARDS",
		"QUEEN_QLOG_ZSTD_LEVEL", "QUEEN_RAFT_APPLY_SHARDS", "QUEEN_RAFT_APPLY_SKIP", "QUEEN_RAFT_BATCH_MAX_BYTES",
		"QUEEN_RAFT_BATCH_MAX_CMDS", "QUEEN_RAFT_CLIENT_OFFLOAD",
		"QUEEN_RAFT_DISK_HIGH_PCT", "QUEEN_RAFT_DISK_LOW_PCT", "QUEEN_RAFT_DURABLE_EVERY_BYTES",
		"QUEEN_RAFT_DURABLE_EVERY_MS", "QUEEN_RAFT_ELECTION_MS", "QUEEN_RAFT_ENTRY_MAX_BYTES",
		"QUEEN_RAFT_FWD_STREAMS", "QUEEN_RAFT_GROUPS", "QUEEN_RAFT_IDLE_UNLOAD_S", "QUEEN_RAFT_LANES",
		"QUEEN_RAFT_LEADER_LEASE_MS", "QUEEN_RAFT_MAX_CLOCK_SKEW_MS",
		"QUEEN_RAFT_PIPELINE", "QUEEN_RAFT_PROMOTE_MAX_LAG", "QUEEN_RAFT_PURGE_HOLD_S", "QUEEN_RAFT_READY_LAG_ENTRIES",
		"QUEEN_RAFT_READY_LAG_MS", "QUEEN_RAFT_READY_QUORUM_MS", "QUEEN_RAFT_REPLICATOR",
		"QUEEN_RAFT_REQUEST_ID_WINDOW_S", "QUEEN_RAFT_RETENTION_SCAN_PER_S", "QUEEN_RAFT_SEAL_AGE_S",
		"QUEEN_RAFT_SEGMENT_BYTES", "QUEEN_RAFT_TIMER_TICK_MS", "QUEEN_RAFT_TRACE_RETENTION_S",
		"QUEEN_RAFT_TXN_WINDOW_MIN_S", "QUEEN_STMT_TIMEOUT_MS", "QUEEN_TENANT_GROUPS",
	}
}

// unsupportedPrefixes lists prefixes of unsupported variables.
func unsupportedPrefixes() []string { return []string{"QUEEN_RAFT_ADMIT_", "QUEEN_RAFT_SCRUB_"} }

// obsoleteVars lists settings for running the sink as a separate process, which Queen does not do.
// They are ignored, with one warning for all of them.
func obsoleteVars() []string { return []string{"QUEEN_S3_LISTEN", "QUEEN_S3_LOG_FORMAT"} }

// kubernetesVar matches the variables that Kubernetes sets in every pod for a Service named queen
// or queen-<something>. The exception is <service>_PORT, which isKubernetesVar recognizes by its
// value.
var kubernetesVar = regexp.MustCompile(
	`^QUEEN_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)$`)

// isKubernetesVar reports whether Kubernetes set a variable, in which case no warning is needed.
// QUEEN_PORT may come from Kubernetes, or from a user who meant PORT. The value tells the two
// apart, because Kubernetes sets a URL such as tcp://10.0.0.1:6632.
func isKubernetesVar(name, value string) bool {
	return kubernetesVar.MatchString(name) || (strings.HasSuffix(name, "_PORT") && strings.Contains(value, "://"))
}

// warnings returns one message for each variable that has no effect.
func warnings(env environment) []string {
	known := map[string]bool{
		brokerVar: true, proxyVar: true, tokenVar: true, tokenVar + fileSuffix: true, roleVar: true, caFileVar: true,
		runAsVar: true, "QUEEN_S3_PARTITIONS": true,
	}
	for _, s := range Settings() {
		known[s.Env] = true
		if s.FromFile {
			known[s.Env+fileSuffix] = true
		}
	}

	var out, obsolete []string
	for _, name := range slices.Sorted(maps.Keys(env)) {
		switch {
		case slices.Contains(obsoleteVars(), name):
			obsolete = append(obsolete, name)
		case known[name], isKubernetesVar(name, env[name]):
		case isUnsupported(name):
			out = append(out, oneLine(name)+" is not supported by this build, and is ignored")
		case hasOwnPrefix(name):
			line := oneLine(name) + " is not a setting, and is ignored"
			if near := closestSetting(name); near != "" {
				line += "; did you mean " + near + "?"
			}
			out = append(out, line)
		}
	}

	if len(obsolete) > 0 {
		out = append(out, strings.Join(obsolete, " and ")+" belonged to the standalone sink: ignored")
	}
	return append(out, envFileWarnings(env)...)
}

// ineffectiveWarnings warns about the settings of a part of the broker that is off.
func (l *loader) ineffectiveWarnings() (out []string) {
	warn := func(part, prefix, enabler, value string) {
		ignored := l.env.settingsBehind(enabler, prefix)
		if len(ignored) > 0 {
			out = append(out, fmt.Sprintf("ignoring %s, because %s is off: set %s=%s to turn it on",
				summarize(ignored), part, enabler, value))
		}
	}

	if l.c.Sink == nil {
		warn("the sink", sinkVarPrefix, sinkSwitch, "true")
	}
	if l.c.Proxy == nil {
		warn("the proxy", "QUEEN_PROXY_", "QUEEN_PROXY_EMBEDDED", "true")
	}
	if l.c.Kafka == nil {
		warn("the Kafka listener", "QUEEN_KAFKA_", "QUEEN_KAFKA_PORT", "9092")
	}
	return out
}

// settingsBehind returns the settings that are set and have a prefix, other than enabler.
func (env environment) settingsBehind(enabler, prefix string) (names []string) {
	for _, s := range Settings() {
		isSet := env[s.Env] != "" || (s.FromFile && env[s.Env+fileSuffix] != "")
		if isSet && strings.HasPrefix(s.Env, prefix) && s.Env != enabler && !isKubernetesVar(s.Env, env[s.Env]) {
			names = append(names, s.Env)
		}
	}
	return names
}

// summarize names one or two settings, or else the first one and the number of the others.
func summarize(names []string) string {
	if len(names) > 2 {
		return fmt.Sprintf("%s and %d more settings", names[0], len(names)-1)
	}
	return enumerate(names, "and")
}

// hasOwnPrefix reports whether a variable is meant for this program.
func hasOwnPrefix(name string) bool {
	return strings.HasPrefix(name, "QUEEN_") || strings.HasPrefix(name, "JWT_")
}

func isUnsupported(name string) bool {
	return slices.Contains(unsupportedVars(), name) ||
		slices.ContainsFunc(unsupportedPrefixes(), func(p string) bool { return strings.HasPrefix(name, p) })
}

// closestSetting returns the setting with the smallest edit distance to name; table order breaks
// ties. It returns "" if more than a third of the name would change. The common prefix QUEEN_ is
// ignored. A name that only lacks _KEY, such as QUEEN_S3_SECRET, means that key.
func closestSetting(name string) string {
	if slices.ContainsFunc(Settings(), func(s Setting) bool { return s.Env == name+"_KEY" }) {
		return name + "_KEY"
	}
	name = strings.TrimPrefix(name, "QUEEN_")
	best := ""
	minDistance := len(name)/3 + 1
	for _, s := range Settings() {
		if d := editDistance(name, strings.TrimPrefix(s.Env, "QUEEN_")); d < minDistance {
			best = s.Env
			minDistance = d
		}
	}
	return best
}

// editDistance returns the Levenshtein distance between a and b, in bytes.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

// rejectPartitions rejects QUEEN_S3_PARTITIONS, a fixed list of partitions. A window must cover
// every partition that the queue has, so the sink always finds the partitions itself. The list is
// parsed only to give a precise error.
func rejectPartitions(env environment) error {
	const name = "QUEEN_S3_PARTITIONS"
	v, ok := env[name]
	if !ok {
		return nil
	}
	queues, partitions, err := countPartitions(v)
	if err != nil {
		return fmt.Errorf("%s=%s %w, and a static partition list is not supported anyway: unset it",
			name, oneLine(v), err)
	}
	return fmt.Errorf(
		"%s names %d partitions of %s, but a window can only close against what discovery reports: unset it",
		name, partitions, oneLine(strings.Join(queues, ", ")))
}

// maxRange is the maximum size of one range in a static partition list.
const maxRange = 1_000_000

// countPartitions parses a list such as "orders:0..1023,events:a,b". An item without a colon, such
// as b, belongs to the queue that was named last.
func countPartitions(v string) (queues []string, partitions int, err error) {
	for item := range strings.SplitSeq(v, ",") {
		queue, rest, ok := strings.Cut(item, ":")
		if ok {
			queue = strings.TrimSpace(queue)
			if queue == "" {
				return nil, 0, fmt.Errorf("has a list without a queue name")
			}
			queues = append(queues, queue)
			item = rest
		}
		if len(queues) == 0 {
			return nil, 0, fmt.Errorf("starts without a queue name and a colon")
		}

		n, err := countItem(strings.TrimSpace(item))
		if err != nil {
			return nil, 0, err
		}
		partitions += n
	}
	return queues, partitions, nil
}

func countItem(item string) (int, error) {
	if item == "" {
		return 0, fmt.Errorf("has an empty partition name")
	}
	first, last, ok := strings.Cut(item, "..")
	if !ok {
		return 1, nil
	}

	from, err1 := strconv.ParseUint(first, 10, 63)
	to, err2 := strconv.ParseUint(last, 10, 63)
	switch {
	case err1 != nil || err2 != nil:
		return 1, nil // a name with two dots in it
	case to < from:
		return 0, fmt.Errorf("has a range %s that runs backwards", item)
	case to-from >= maxRange:
		return 0, fmt.Errorf("has a range %s of more than %d names", item, maxRange)
	}
	return int(to-from) + 1, nil
}
