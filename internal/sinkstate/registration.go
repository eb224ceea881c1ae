package sinkstate

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A sink may take minutes or days to reach a queue, because its bucket is down or the sink is
// disabled. Retention and deletes go on meanwhile. So a sink is registered in the log as soon as it
// is configured, before it touches its bucket. From then on the sink "covers" its queues, even
// queues that do not exist yet. In a covered queue, retention waits for the sink, and any record
// that is removed before the sink has read it is listed as lost.

// Registration is what the log knows about a configured sink (docs/reference/formats.md section 8).
// It binds the sink's name to one lake: see Binder.
type Registration struct {
	Name     string `json:"name"`
	Endpoint string `json:"endpoint"`
	Lake     string `json:"lake"` // s3://bucket/prefix
	// Wait is the allowed lag, in microseconds: the status reports an older record that the lake
	// lacks. Retention also waits this long for the sink once a record has reached a queue's limit.
	Wait       record.Micros `json:"wait"`
	Selections []Selection   `json:"selections"` // oldest first
	// Iceberg means that the covered queues must be published as tables. Like a selected queue, it
	// stays registered when a node starts without it.
	Iceberg bool `json:"iceberg,omitempty"`
	// TableInterval is how long a committed window may wait for its table's next version, in
	// microseconds.
	TableInterval record.Micros `json:"tableInterval,omitempty"`
	// SnapshotAge is how long a table keeps a snapshot that is no longer current, in microseconds.
	SnapshotAge record.Micros `json:"snapshotAge,omitempty"`
	// Glue is the database of AWS Glue that must have the tables, or "". It stays registered like Iceberg.
	Glue string `json:"glue,omitempty"`
	// Markers is when hour markers were registered for the covered queues, or 0. Like Iceberg, they
	// stay registered when a node starts without them.
	Markers record.Micros `json:"markers,omitempty"`
	// Endpoints, unless it is empty, replaces Endpoint as the list of endpoints that a node may use
	// without a check. Each has served the lake's newest manifest, and has been in use since.
	Endpoints []string `json:"endpoints,omitempty"`
}

// Selection is a set of queues that were added to a sink at the same time.
type Selection struct {
	All    bool          `json:"all,omitempty"`    // every queue of the tenant
	Queues []string      `json:"queues,omitempty"` // selectors (see Selects)
	Start  string        `json:"start"`            // earliest or latest
	Since  record.Micros `json:"since"`            // on the log clock, in microseconds since the epoch
	// Default means that the start is earliest only because none was set. A queue that an older selection
	// includes then keeps its start.
	Default bool `json:"default,omitempty"`
}

// Names returns the selected queues as QUEEN_S3_QUEUES spells them.
func (s Selection) Names() []string {
	if s.All {
		return append([]string{AllQueues}, s.Queues...)
	}
	return s.Queues
}

func (s Selection) selects(queue string) Selected {
	how := HowSelected(s.Queues, queue)
	if s.All {
		return max(how, ByPattern)
	}
	return how
}

// Coverage says when a sink began to cover one queue, and where mirroring of the queue starts.
type Coverage struct {
	Since record.Micros // when the queue was first selected, or its sinkEnabled last changed
	Start record.Micros // where mirroring starts: Since, or record.Beginning for earliest
	// Default means that Start is record.Beginning only because no start was set.
	Default bool
}

// Widens reports whether the records that an earlier start has skipped are to be mirrored after all.
func (c Coverage) Widens() bool { return c.Start == record.Beginning && !c.Default }

// union returns the older coverage. Its start changes only if the newer one is an explicit earliest.
func (c Coverage) union(other Coverage) Coverage {
	older, newer := c, other
	if cmp.Or(cmp.Compare(other.Since, c.Since), cmp.Compare(other.Start, c.Start)) < 0 {
		older, newer = other, c
	}
	if newer.Widens() {
		return Coverage{Since: older.Since, Start: record.Beginning}
	}
	return older
}

func (s Selection) coverage() Coverage {
	if s.Start == "earliest" {
		return Coverage{Since: s.Since, Start: record.Beginning, Default: s.Default}
	}
	return Coverage{Since: s.Since, Start: s.Since}
}

// Coverage returns the sink's Coverage of a queue with the given options. ok is false if the queue
// is not covered. With sinkEnabled=true, every registered sink covers the queue from its first record.
func (r Registration) Coverage(queue string, o QueueOptions) (c Coverage, ok bool) {
	c = Coverage{Since: math.MaxInt64, Start: math.MaxInt64}
	for _, s := range r.Selections {
		if o.Mirrored(s.selects(queue)) {
			c = c.union(s.coverage())
			ok = true
		}
	}
	if !ok {
		return Coverage{}, false
	}

	if o.Enabled != nil {
		c = Coverage{Since: c.Since, Start: record.Beginning}
	}
	c.Since = max(c.Since, o.Since)
	return c, true
}

// Covering returns the names of the sinks that cover a queue.
func (rs Registrations) Covering(queue string, o QueueOptions) (names []string) {
	for _, r := range rs {
		if _, covered := r.Coverage(queue, o); covered {
			names = append(names, r.Name)
		}
	}
	return names
}

// AwaitsChoice reports whether a pattern of the sink would cover a queue but for its ByNameOnly, and
// no administrator has set sinkEnabled yet.
func (r Registration) AwaitsChoice(queue string, o QueueOptions) bool {
	if !o.ByNameOnly || o.Enabled != nil {
		return false
	}
	_, covered := r.Coverage(queue, o)
	_, matches := r.Coverage(queue, QueueOptions{})
	return matches && !covered
}

// Location returns the lake that the sink is bound to.
func (r Registration) Location() sinkapi.Location {
	return sinkapi.Location{Endpoint: r.Endpoint, Lake: r.Lake}
}

// Accepts reports whether a node with this sink name and location may mirror.
func (r Registration) Accepts(name string, l sinkapi.Location) bool {
	return name == r.Name && l.Lake == r.Lake && slices.Contains(r.KnownEndpoints(), l.Endpoint)
}

// KnownEndpoints returns the endpoints that a node may use without a check.
func (r Registration) KnownEndpoints() []string {
	if len(r.Endpoints) == 0 {
		return []string{r.Endpoint}
	}
	return r.Endpoints
}

// RefuseName returns the error for a sink with another name and the same lake.
func (r Registration) RefuseName() Refusal {
	return Refusef("%s belongs to sink %q: use that name, or a new prefix", r.Lake, r.Name)
}

// Selectors returns the queues that a sink's settings select, as Selection.Names does.
func Selectors(s sinkapi.SinkSpec) []string { return Selection{All: s.All, Queues: s.Queues}.Names() }

// Registrations are the sinks of one tenant, sorted by name. No two have the same name or the same
// Lake. The methods never modify the receiver.
type Registrations []Registration

// Find returns the registration of a sink.
func (rs Registrations) Find(sink string) (Registration, bool) {
	i := slices.IndexFunc(rs, func(r Registration) bool { return r.Name == sink })
	if i < 0 {
		return Registration{}, false
	}
	return rs[i], true
}

// FindLake returns the registration of the sink that is bound to a lake, given as s3://bucket/prefix.
func (rs Registrations) FindLake(lake string) (Registration, bool) {
	i := slices.IndexFunc(rs, func(r Registration) bool { return r.Lake == lake })
	if i < 0 {
		return Registration{}, false
	}
	return rs[i], true
}

// Match returns the registration that a node's settings refer to: the one with the same name, or
// else the one with the same lake. Settings with another name and another lake describe another sink.
func (rs Registrations) Match(spec sinkapi.SinkSpec) (Registration, bool) {
	if r, found := rs.Find(spec.Name); found {
		return r, true
	}
	return rs.FindLake(spec.Lake)
}

// Add registers a sink at the time now. Queues that were covered before stay covered, because other
// nodes may still run with earlier settings. A queue that is covered already keeps its Since, and
// its start changes only if spec.Start is earliest.
//
// If spec matches a registration, that registration gets the queues, but keeps its name and its
// lake. So no record is skipped while the two differ, whichever of them turns out to be right.
func (rs Registrations) Add(spec sinkapi.SinkSpec, now record.Micros) Registrations {
	r, covered := rs.configure(spec, now)
	maps.Copy(covered, covered.selectedBy(spec, now))
	r.Selections = covered.selections()
	return rs.without(r.Name).with(r)
}

// Replace is like Add, but the result has only this sink, and covers only the queues that spec
// selects. Use Replace for settings that supersede all earlier settings.
func (rs Registrations) Replace(spec sinkapi.SinkSpec, now record.Micros) Registrations {
	r, covered := rs.configure(spec, now)
	r.Selections = covered.selectedBy(spec, now).selections()
	r.Iceberg = spec.Iceberg
	if !spec.Markers {
		r.Markers = 0
	}
	return Registrations{r}
}

// configure returns the registration that matches spec, or a new one, with the settings of spec
// other than the queues. covered is what the registration has covered so far.
func (rs Registrations) configure(spec sinkapi.SinkSpec, now record.Micros) (r Registration, covered coverageByQueue) {
	r, found := rs.Match(spec)
	if !found {
		r = Registration{Name: spec.Name, Endpoint: spec.Endpoint, Lake: spec.Lake}
	}

	if r.Accepts(spec.Name, spec.Location()) { // other settings mirror nothing
		r.Wait = spec.Wait
		if spec.Iceberg {
			r.TableInterval = spec.TableInterval
			r.SnapshotAge = spec.SnapshotAge
		}
	}
	r.Iceberg = r.Iceberg || spec.Iceberg
	r.Glue = cmp.Or(spec.Glue, r.Glue)
	if spec.Markers {
		r.Markers = cmp.Or(r.Markers, now)
	}

	covered = coverageByQueue{}
	covered.addAll(r)
	return r, covered
}

// WithoutDefaults returns the registrations in the form for cluster versions below 11, whose builds
// would read Selection.Default as an explicit earliest. Such a selection becomes earliest. But a pattern
// such as * would then widen a stored latest for "orders", so it becomes latest, and skips is true.
func (rs Registrations) WithoutDefaults() (_ Registrations, skips bool) {
	for _, r := range rs {
		if !slices.ContainsFunc(r.Selections, func(s Selection) bool { return s.Default }) {
			continue
		}

		covered := coverageByQueue{}
		covered.addAll(r)
		for key, c := range covered {
			if c.Default && IsPattern(key) && r.overlapsLatest(key) {
				c.Start = c.Since
				skips = true
			}
			c.Default = false
			covered[key] = c
		}
		r.Selections = covered.selections()
		rs = rs.without(r.Name).with(r)
	}
	return rs, skips
}

// overlapsLatest reports whether a pattern may select a queue that a selection starts at latest.
func (r Registration) overlapsLatest(pattern string) bool {
	overlaps := func(key string) bool {
		if IsPattern(key) {
			return overlap(WithoutExclusions(pattern), WithoutExclusions(key))
		}
		return Selects(pattern, key)
	}
	return slices.ContainsFunc(r.Selections, func(s Selection) bool {
		return s.Start != "earliest" && slices.ContainsFunc(s.Names(), overlaps)
	})
}

// Rebind gives a registered sink another name or location. It returns a Refusal if another sink has
// that name or that lake.
func (rs Registrations) Rebind(sink, name string, to sinkapi.Location) (Registrations, error) {
	r, _ := rs.Find(sink)
	others := rs.without(sink)
	if other, taken := others.Match(sinkapi.SinkSpec{Name: name, Lake: to.Lake}); taken {
		return nil, other.RefuseName()
	}
	r.Endpoints = nil
	r.Name = name
	r.Endpoint = to.Endpoint
	r.Lake = to.Lake
	return others.with(r), nil
}

// SetEndpoints changes the endpoints of a sink, unless its location or its endpoints have changed
// since the caller has seen the registration.
func (rs Registrations) SetEndpoints(seen Registration, endpoints []string) Registrations {
	r, found := rs.Find(seen.Name)
	if !found || r.Location() != seen.Location() || !slices.Equal(r.Endpoints, seen.Endpoints) {
		return rs
	}
	r.Endpoints = endpoints
	return rs.without(r.Name).with(r)
}

// Remove unregisters a sink. If queue is not empty, Remove takes only that selector out of the sink's
// selections. found is false if there is nothing to remove.
func (rs Registrations) Remove(sink, queue string) (rest Registrations, found bool) {
	r, found := rs.Find(sink)
	if !found {
		return rs, false
	}
	rest = rs.without(sink)
	if queue == "" {
		return rest, true
	}

	covered := coverageByQueue{}
	covered.addAll(r)
	_, found = covered[queue]
	delete(covered, queue)
	r.Selections = covered.selections()

	if len(r.Selections) == 0 {
		return rest, found
	}
	return rest.with(r), found
}

// RemoveOutputs ends the registration of req.Outputs. Glue ends with the tables. found is false if the
// sink lacks one of those outputs.
func (rs Registrations) RemoveOutputs(req UnregisterRequest) (rest Registrations, found bool) {
	r, found := rs.Find(req.Sink)
	if !found || (req.Tables && !r.Iceberg) || (req.Markers && r.Markers == 0) || (req.Glue && r.Glue == "") {
		return rs, false
	}

	if req.Tables {
		r.Iceberg = false
	}
	if req.Markers {
		r.Markers = 0
	}
	if req.Tables || req.Glue {
		r.Glue = ""
	}
	return rs.without(req.Sink).with(r), true
}

// Covers reports whether the registration that matches spec covers the queues, tables and markers of
// spec.
func (rs Registrations) Covers(spec sinkapi.SinkSpec) bool {
	r, _ := rs.Match(spec)
	if (spec.Iceberg && !r.Iceberg) || (spec.Markers && r.Markers == 0) || (spec.Glue != "" && r.Glue == "") {
		return false
	}
	covered := coverageByQueue{}
	covered.addAll(r)
	patterns := patternsOf(maps.Keys(covered))
	return !slices.ContainsFunc(Selectors(spec), func(key string) bool {
		_, known := covered[key]
		return !known && !AnyIncludes(patterns, key)
	})
}

func (rs Registrations) without(sink string) Registrations {
	return slices.DeleteFunc(slices.Clone(rs), func(r Registration) bool { return r.Name == sink })
}

func (rs Registrations) with(r Registration) Registrations {
	byName := func(a, b Registration) int { return cmp.Compare(a.Name, b.Name) }
	return slices.SortedFunc(slices.Values(append(slices.Clip(rs), r)), byName)
}

// coverageByQueue is a list of selections in a form that is easy to change. Its keys are selectors.
type coverageByQueue map[string]Coverage

// patternsOf leaves out the names, of which a sink may have thousands.
func patternsOf(selectors iter.Seq[string]) []string {
	return slices.DeleteFunc(slices.Collect(selectors), func(s string) bool { return !IsPattern(s) })
}

func (m coverageByQueue) addAll(r Registration) {
	for _, s := range r.Selections {
		for _, key := range s.Names() {
			m[key] = m.widen(key, s.coverage())
		}
	}
}

// widen returns the union of c and m[key], or c if m lacks the key.
func (m coverageByQueue) widen(key string, c Coverage) Coverage {
	if known, ok := m[key]; ok {
		return c.union(known)
	}
	return c
}

// selectedBy returns the coverage of the queues that spec selects. The result also has every key of m
// that a pattern of spec includes, so that those queues keep their earlier start.
func (m coverageByQueue) selectedBy(spec sinkapi.SinkSpec, now record.Micros) coverageByQueue {
	keys := slices.Clone(Selectors(spec))
	wanted := patternsOf(slices.Values(keys))
	for key := range m {
		if AnyIncludes(wanted, key) {
			keys = append(keys, key)
		}
	}

	known := patternsOf(maps.Keys(m))
	selected := coverageByQueue{}
	for _, key := range keys {
		if c, stored := m[key]; stored {
			selected[key] = c
		}
		for _, pattern := range known {
			if Includes(pattern, key) {
				selected[key] = selected.widen(key, m[pattern])
			}
		}

		if spec.Start != "" {
			selected[key] = selected.widen(key, Selection{Start: spec.Start, Since: now}.coverage())
		} else if _, stored := selected[key]; !stored {
			selected[key] = Coverage{Since: now, Start: record.Beginning, Default: true}
		}
	}
	return selected
}

// selections groups the queues by their coverage.
func (m coverageByQueue) selections() (list []Selection) {
	keys := slices.SortedFunc(maps.Keys(m), func(a, b string) int {
		return cmp.Or(cmp.Compare(m[a].Since, m[b].Since), cmp.Compare(m[a].Start, m[b].Start), cmp.Compare(a, b))
	})

	for i, key := range keys {
		c := m[key]
		if i == 0 || c != m[keys[i-1]] {
			list = append(list, Selection{Start: sinkapi.StartAt(c.Start, 0).Start, Since: c.Since, Default: c.Default})
		}
		last := &list[len(list)-1]
		if key == AllQueues {
			last.All = true
		} else {
			last.Queues = append(last.Queues, key)
		}
	}
	return list
}

// DeletedQueue counts the records of a deleted queue that are not in the lake, and that no manifest
// lists as lost yet. If Kept is set, the broker keeps the records for a window that is being
// uploaded. Otherwise the records are lost, and the count includes any losses of a new queue with
// the same name.
type DeletedQueue struct {
	Sink    string        `json:"sink"`
	Queue   string        `json:"queue"`
	Records int64         `json:"records"`
	Oldest  record.Micros `json:"oldest"`         // timestamp of the oldest record, in microseconds
	Kept    bool          `json:"kept,omitempty"` // the records are in an open window, and will be mirrored
}

// UnregisterRequest ends the registration of a sink of the default tenant, or excludes a paused queue.
type UnregisterRequest struct {
	Sink string `json:"sink"`
	// Queue, if set, unregisters only this name or pattern. A paused queue with this name becomes excluded.
	Queue string `json:"queue,omitempty"`
	// Tenant is the UUID of another tenant than the default one. Queue must then name a paused queue.
	Tenant string `json:"tenant,omitempty"`
	// Tables unregisters only the sink's Iceberg tables. Queue must then be empty.
	Tables bool `json:"tables,omitempty"`
	// Markers unregisters only the sink's hour markers. Queue must then be empty.
	Markers bool `json:"markers,omitempty"`
	// Glue unregisters only the sink's database in AWS Glue. Queue must then be empty.
	Glue bool `json:"glue,omitempty"`
	// Abandon allows the request although the lake lacks records of the queues that it unregisters.
	Abandon bool `json:"abandon,omitempty"`
}

// Outputs names the outputs that the request unregisters. It is empty for a request about queues.
func (req UnregisterRequest) Outputs() (names []string) {
	if req.Tables {
		names = append(names, "Iceberg tables")
	}
	if req.Markers {
		names = append(names, "hour markers")
	}
	if req.Glue {
		names = append(names, "a Glue database")
	}
	return names
}

// Unmirrored describes the records that a lake lacks when a registration ends.
type Unmirrored struct {
	Queues int           `json:"queues"` // how many queues have such records
	Queue  string        `json:"queue"`  // the queue with the oldest record
	Oldest record.Micros `json:"oldest"` // timestamp of that record, in microseconds
}

func (u Unmirrored) String() string {
	return fmt.Sprintf("the lake lacks records of %d queue(s), the oldest from %s in queue %.256q",
		u.Queues, u.Oldest.ISO(), u.Queue)
}
