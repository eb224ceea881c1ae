package api

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/base/fields"
	"queen/internal/base/jsontext"
	"queen/internal/sinkstate"
)

// parsedConfigure is a valid request to configure a queue.
type parsedConfigure struct {
	command.Configure
	strict bool
	// ignoredOff says that keepProtection has removed encryptionEnabled=false from the options.
	ignoredOff bool
}

// handleConfigure serves POST /api/v1/configure. It creates a queue or changes its options, and
// returns all options of the queue.
func (s *server) handleConfigure(w http.ResponseWriter, r *Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	req, err := parseConfigure(body)
	if err != nil {
		return err
	}

	req.Tenant = r.Call.Tenant()
	if err := s.keepProtection(r, req); err != nil {
		return err
	}
	if req.strict {
		if err := s.checkStrictly(r, req); err != nil {
			return err
		}
	}

	old, existed := s.sinkOptions(req)
	meta, err := r.Call.Configure(&req.Configure)
	if err != nil {
		s.logIfOutcomeUnknown(r, err, req.Queue, "queue may have been configured")
		return err
	}
	r.LogChange().Str("queue", meta.Name).Dict("options", service.NonDefaultOptions(meta)).Msg("queue configured")

	warnings := s.optionWarnings(meta)
	if req.ignoredOff && meta.EncryptionEnabled() {
		warnings = append(warnings, "encryption stays on: only an administrator can turn it off, with "+
			"`queen queue configure` or with \"strict\": true")
	}
	if warning := s.defaultRetentionWarning(req); warning != "" && !req.strict {
		warnings = append(warnings, warning)
	}
	for _, warning := range warnings {
		r.Logger().Warn().Str("queue", meta.Name).Str("problem", string(warning)).Msg("ineffective queue option")
	}

	if warning := r.Call.HistoryWarning(&req.Configure, meta); warning != "" {
		warnings = append(warnings, protocol.Text(warning))
	}
	if warning := s.pauseWarning(req); warning != "" {
		warnings = append(warnings, warning)
	}
	if days := meta.SinkOptions().TableDays; old.TableDays > 0 && (days == 0 || days > old.TableDays) {
		warnings = append(warnings,
			protocol.Text(fmt.Sprintf("sinkTableDays was %d, and the days that were dropped do not "+
				"return. A lifecycle rule for that value would now delete objects that the table lists: "+
				"replace the rule today, with `queen lake lifecycle`", old.TableDays)))
	}
	if existed && meta.SinkOptions().Format != old.Format {
		warnings = append(warnings, "if the queue gets both JSONL and Parquet objects, the views of `queen lake ddl` "+
			"for Trino and Athena fail: use its Iceberg table or another engine. "+
			"After a change to JSONL, print the views of other engines again")
	}

	return WriteJSON(w, http.StatusOK, protocol.ConfigureResponse{
		Configured: true,
		QueueID:    s.queueUUID(meta),
		Queue:      protocol.Text(meta.Name),
		Namespace:  protocol.Text(meta.Namespace),
		Task:       protocol.Text(meta.Task),
		Storage:    "segments",
		Options:    encodeOptions(meta),
		Warnings:   warnings,
	})
}

// keepProtection changes a request so that it cannot end the protection of records by accident.
//
// create() of the public clients sends encryptionEnabled=false unless the application has chosen
// true, and without JWT every client is an administrator. So that value counts only in an
// administrator's strict request. It is removed from any other request, even if this node sees no
// encrypted queue, because another request may turn encryption on first.
func (s *server) keepProtection(r *Request, req *parsedConfigure) error {
	turnsOff := func(o command.Option) bool { return o.Number == command.OptEncryptionEnabled && !o.Bool }
	mayTurnOff := req.strict && r.Client.Allows(service.AccessAdmin)
	req.ignoredOff = !mayTurnOff && slices.ContainsFunc(req.Options, turnsOff)
	if req.ignoredOff {
		req.Options = slices.DeleteFunc(req.Options, turnsOff)
	}

	if req.Mode == command.Merge {
		return nil
	}
	return s.readCurrent(r, func(rd *state.Reader) (err error) {
		req.Configure, err = rd.ReplaceAsMerge(req.Configure)
		return err
	})
}

// sinkOptions returns the sink options that a queue has before a request, and whether the queue exists.
func (s *server) sinkOptions(req *parsedConfigure) (options sinkstate.QueueOptions, exists bool) {
	// Read fails only if the state is closed or has failed, which is reported elsewhere.
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
		_, exists = rd.Queue(req.Tenant, req.Queue)
		options, err = rd.SinkOptions(req.Tenant, req.Queue)
		return err
	})
	return options, exists
}

// pauseWarning says that records wait, if a request about sinkEnabled has left its queue paused. Otherwise it
// returns "".
func (s *server) pauseWarning(req *parsedConfigure) (warning protocol.Text) {
	if !slices.ContainsFunc(req.Options, func(o command.Option) bool { return o.Number == command.OptSinkEnabled }) {
		return ""
	}

	// Read fails only if the state is closed or has failed, which is reported elsewhere.
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		sinks, err := rd.Registrations(req.Tenant)
		for _, sink := range sinks {
			if relation, _ := rd.Relation(req.Tenant, sink.Name, req.Queue); relation == sinkstate.Paused {
				warning = protocol.Text("the queue is paused: its unmirrored records wait on disk for the sink. " +
					sinkstate.PauseRemedies(req.Tenant, sink.Name, req.Queue))
			}
		}
		return err
	})
	return warning
}

// defaultRetentionWarning returns a warning if a request has left a queue without the default age
// by sending retentionSeconds=0, and otherwise "". The Python client sends that 0 unless the
// application has chosen an age. The 0 still wins, because ignoring it could remove records that
// the application meant to keep.
func (s *server) defaultRetentionWarning(req *parsedConfigure) protocol.Text {
	if !slices.Contains(req.Options, command.Option{Number: command.OptRetentionSeconds, Type: command.TypeInt}) {
		return ""
	}

	var defaults state.DefaultRetention
	// Read fails only if the state is closed or has failed, which is reported elsewhere.
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
		defaults, err = rd.DefaultRetention()
		return err
	})

	if defaults.Seconds == 0 {
		return ""
	}
	return protocol.Text(fmt.Sprintf(
		"retentionSeconds=0 replaces the default of %d, so no record is removed for its age: "+
			"send another value, or leave the option out when you create the queue", defaults.Seconds))
}

// checkStrictly returns an error if the options of a request have state.QueueConfig.StrictProblems.
func (s *server) checkStrictly(r *Request, req *parsedConfigure) error {
	var before, after *state.QueueConfig
	exists := false
	err := s.readCurrent(r, func(rd *state.Reader) (err error) {
		_, exists = rd.Queue(req.Tenant, req.Queue)
		if before, err = rd.PreviewConfigure(command.Configure{Tenant: req.Tenant, Queue: req.Queue}); err != nil {
			return err
		}
		after, err = rd.PreviewConfigure(req.Configure)
		return err
	})
	if err != nil {
		return err
	}

	if req.ignoredOff && before.EncryptionEnabled() {
		return service.NewError(protocol.CodeForbidden,
			"encryptionEnabled=false needs admin access. Nothing was changed")
	}

	// This fails only if the state is closed or has failed, which is reported elsewhere.
	sinks, _ := s.opts.Broker.State().Registrations(req.Tenant)
	var reasons []string
	ofRetention := false
	for _, p := range before.StrictProblems(after, req.Options, s.shared.Key.Fingerprint(), sinks) {
		reasons = append(reasons, p.Text)
		ofRetention = ofRetention || p.OfRetention
	}
	if len(reasons) == 0 {
		return nil
	}

	text := strings.Join(reasons, "; ")
	// A reason may name the default retention, which the user has not asked for.
	inherited := before.Int(command.OptRetentionSeconds)
	if !exists && ofRetention && inherited > 0 && inherited == after.Int(command.OptRetentionSeconds) {
		text += fmt.Sprintf(". retentionSeconds=%d is the default for new queues, and retentionSeconds=0 leaves it out",
			inherited)
	}
	return BadRequestf("%s. Nothing was changed", text)
}

// optionWarnings describes the options of a queue that do not do what they say on this node.
func (s *server) optionWarnings(meta *state.QueueConfig) (warnings []protocol.Text) {
	// This fails only if the state is closed or has failed, which is reported elsewhere.
	sinks, _ := s.opts.Broker.State().Registrations(meta.Tenant)
	for _, p := range meta.OptionProblems(s.shared.Key.Fingerprint(), sinks) {
		warnings = append(warnings, protocol.Text(p.Text))
	}
	return warnings
}

// queueUUID returns the id of a queue as users see it.
func (s *server) queueUUID(meta *state.QueueConfig) string {
	clusterID, _ := s.opts.Broker.State().ClusterID() // set before any queue can exist
	return state.UUID(clusterID, state.KindQueue, uint64(meta.ID))
}

// parseConfigure parses the body. Every error is an *Error.
func parseConfigure(body []byte) (*parsedConfigure, error) {
	c := jsontext.NewCursor(body)
	top, err := optionFields("queue", "mode", "strict", "options").Values(c)
	if err == nil {
		err = c.End()
	}
	if err != nil {
		return nil, badBody(err)
	}

	queue, err := parseString(top["queue"], "queue")
	if err != nil {
		return nil, badBody(err)
	}
	if len(queue) == 0 {
		return nil, badBodyAt(0, "queue is missing")
	}

	cmd := &parsedConfigure{Configure: command.Configure{Queue: string(queue)}}
	if err := service.CheckNames(cmd.Queue, ""); err != nil {
		return nil, err
	}

	mode, err := parseString(top["mode"], "mode")
	if err != nil {
		return nil, badBody(err)
	}
	switch string(mode) {
	case "", "merge":
	case "replace":
		cmd.Mode = command.Replace
	default:
		return nil, service.NewError(protocol.CodeBadRequest, `mode must be "merge" or "replace"`)
	}

	if strict := top["strict"]; !strict.Absent() {
		if strict.Kind() != jsontext.Bool {
			return nil, service.NewError(protocol.CodeBadRequest, "strict must be true or false")
		}
		cmd.strict = strict.Text[0] == 't'
	}

	options, err := optionValues(c, top)
	if err != nil {
		return nil, err
	}
	if cmd.Options, err = parseOptions(options); err != nil {
		return nil, err
	}
	return cmd, parseLabels(&cmd.Configure, top, options)
}

// optionFields returns the given names, and those of all options and labels.
func optionFields(names ...string) *fields.Set {
	for _, spec := range state.OptionSpecs() {
		names = append(names, spec.Name)
		if spec.Alias != "" {
			names = append(names, spec.Alias)
		}
	}
	return &fields.Set{Known: append(names, "namespace", "task"), NullCounts: true} // null resets an option
}

// optionValues returns the options: the fields of the object `options`, or else the top level.
func optionValues(c *jsontext.Cursor, top map[string]jsontext.Value) (map[string]jsontext.Value, error) {
	v := top["options"]
	switch {
	case v.Absent():
		return top, nil
	case v.Kind() != jsontext.Object:
		return nil, service.NewError(protocol.CodeBadRequest, "options must be an object")
	}

	for _, spec := range state.OptionSpecs() {
		for _, name := range []string{spec.Name, spec.Alias} {
			if top[name].Text != nil {
				return nil, BadRequestf("%s is next to options: move it into options", name)
			}
		}
	}

	c.Seek(int(v.Offset))
	options, err := optionFields().Values(c)
	return options, asBadBody(err)
}

// parseOptions parses all options that are present.
func parseOptions(values map[string]jsontext.Value) ([]command.Option, error) {
	var out []command.Option
	for _, spec := range state.OptionSpecs() {
		v, present := values[spec.Name]
		if !present && spec.Alias != "" {
			v, present = values[spec.Alias]
		}
		if !present {
			continue
		}

		o := command.Option{Number: spec.Number}
		if v.Kind() != jsontext.Null {
			if err := parseOption(&o, spec, v); err != nil {
				return nil, err
			}
		}
		if err := spec.Check(o); err != nil {
			return nil, service.NewError(protocol.CodeBadRequest, err.Error())
		}
		out = append(out, o)
	}
	return out, nil
}

// parseOption parses a value of the option's type.
func parseOption(o *command.Option, spec state.OptionSpec, v jsontext.Value) (err error) {
	if spec.IsList() {
		if *o, err = spec.ParseList(v.Text); err != nil {
			return service.NewError(protocol.CodeBadRequest, err.Error())
		}
		return nil
	}

	o.Type = spec.Type
	switch spec.Type {
	case command.TypeBool:
		if v.Kind() != jsontext.Bool {
			return service.NewError(protocol.CodeBadRequest, spec.Name+" must be true or false")
		}
		o.Bool = v.Text[0] == 't'
	case command.TypeString:
		b, err := parseString(v, spec.Name)
		if err != nil {
			return service.NewError(protocol.CodeBadRequest, spec.Name+" must be a string")
		}
		o.Str = string(b)
	default:
		n, err := strconv.ParseInt(string(v.Text), 10, 64)
		if err != nil {
			return service.NewError(protocol.CodeBadRequest, spec.Name+" must be an integer")
		}
		o.Int = n
	}
	return nil
}

// parseLabels reads namespace and task from the top level, or else from the options. At the top
// level, null means "not set", because clients send null for an unset value. Inside the options,
// null means the default, which comes from the queue's name.
func parseLabels(cmd *command.Configure, top, options map[string]jsontext.Value) error {
	namespace, rest, _ := strings.Cut(cmd.Queue, ".")
	task, _, _ := strings.Cut(rest, ".")
	nested := !top["options"].Absent()

	for _, l := range []struct {
		name, fallback string
		to             **string
	}{
		{name: "namespace", fallback: namespace, to: &cmd.Namespace},
		{name: "task", fallback: task, to: &cmd.Task},
	} {
		v := top[l.name]
		if v.Absent() && nested {
			v = options[l.name]
			if v.Kind() == jsontext.Null {
				*l.to = &l.fallback
			}
		}
		if v.Absent() {
			continue
		}

		b, err := parseString(v, l.name)
		if err != nil {
			return service.NewError(protocol.CodeBadRequest, l.name+" must be a string")
		}
		if len(b) > command.MaxNameBytes {
			return service.Errorf(protocol.CodeNameTooLong, "%s is too long: %d bytes, at most %d",
				l.name, len(b), command.MaxNameBytes)
		}

		label := string(b)
		*l.to = &label
	}
	return nil
}

// unsetRetryDelay is what the public clients expect as the retryDelay of a queue that has not set
// the option. They also expect such a queue to retry at once, so the real default is 0.
const unsetRetryDelay = 1000

// encodeOptions returns all options of a queue with their current values. A queue without
// columns has no field `columns`, so a client can send its options back to a cluster of any
// version. An option without a default is left out unless it is set.
func encodeOptions(meta *state.QueueConfig) protocol.QueueOptions {
	b := []byte{'{'}
	for _, spec := range state.OptionSpecs() {
		noColumns := spec.Number == command.OptColumns && len(meta.Columns) == 0
		if noColumns || meta.Option(spec.Number).Type == command.TypeDefault {
			continue
		}

		b = append(jsontext.AppendQuoted(b, spec.Name), ':')
		switch o := meta.Option(spec.Number); {
		case spec.IsList():
			b = append(b, o.Str...)
		case spec.Type == command.TypeBool:
			b = appendBool(b, o.Bool)
		case spec.Type == command.TypeString:
			b = jsontext.AppendQuoted(b, o.Str)
		default:
			if spec.Number == command.OptRetryDelay && !meta.IsSet(spec.Number) {
				o.Int = unsetRetryDelay
			}
			b = appendInt(b, o.Int)
		}
		b = append(b, ',')
	}

	b = appendField(b, "namespace", meta.Namespace)
	return append(appendField(append(b, ','), "task", meta.Task), '}')
}
