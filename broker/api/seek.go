package api

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/internal/base/jsontext"
	"queen/internal/base/shell"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// MaxClockSkew is how far a client's clock may be ahead of the log clock. A seek to a time that is
// further ahead is rejected.
const MaxClockSkew = time.Minute

// handleSeek serves the routes that move a group to a time or to the end. The group moves in all
// its queues (the route /subscription), in one queue, or in one partition.
func (s *server) handleSeek(w http.ResponseWriter, r *Request, params []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	req, isEmpty, err := parseSeek(body)
	if err != nil {
		return err
	}
	req.ToEnd = req.ToEnd || (isEmpty && len(params) > 1)

	seeks, alsoKafka, err := s.groupCommands(r, params, kafkaReset)
	if err != nil {
		return err
	}
	to, err := seekTarget(req, s.opts.Broker.State().Now())
	if err != nil {
		return err
	}

	resp := protocol.SeekResponse{
		Success: true, ConsumerGroup: protocol.Text(params[0]), Updated: !req.DryRun, AlsoKafkaGroup: alsoKafka,
	}
	if to != consume.FromNow {
		resp.NewTimestamp = new(to.ISO())
	}
	if len(params) > 1 {
		resp.QueueName = new(protocol.Text(params[1]))
	} else if text := textOf(req, to); text != "" {
		resp.NewTimestamp = &text // the Rust client compares it with the text that it sent
	}

	var found []command.Group
	for _, seek := range seeks {
		seek.To = to
		preview, err := s.opts.Broker.State().PreviewSeek(r.Context(), seek)
		if err != nil {
			return err
		}

		if preview.Found {
			found = append(found, seek)
			resp.Queues = append(resp.Queues, protocol.Text(seek.Queue))
			resp.PartitionsUpdated += preview.Partitions
			resp.Skipped += preview.Skipped
			resp.Repeated += preview.Repeated
		}
		if preview.RemovedBefore != 0 {
			removed, err := s.describeRemoved(seek, preview)
			if err != nil {
				return err
			}
			resp.Removed = append(resp.Removed, removed)
		}
	}

	if !req.DryRun {
		resp.Queues, resp.PartitionsUpdated, err = s.changeGroups(r, found, "consumer group moved")
		if err != nil {
			return err
		}
	}

	resp.RowsUpdated = len(resp.Queues)
	if resp.RowsUpdated == 0 {
		return seekNotFound(params, len(seeks) > 0)
	}
	return WriteJSON(w, http.StatusOK, resp)
}

// describeRemoved describes the records between the target of a seek and the retention cutoff.
func (s *server) describeRemoved(seek command.Group, preview state.SeekPreview) (protocol.RemovedRecords, error) {
	removed := protocol.RemovedRecords{Queue: protocol.Text(seek.Queue), Before: preview.RemovedBefore.ISO()}
	if preview.Oldest != 0 {
		removed.Oldest = new(preview.Oldest.ISO())
	}

	var sinks sinkstate.Registrations
	var progress []retention.Sink // includes the sinks that have paused the queue
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		options, err := rd.SinkOptions(seek.Tenant, seek.Queue)
		if options.Excluded || err != nil { // no lake has the records
			return err
		}
		if sinks, err = rd.Registrations(seek.Tenant); err == nil {
			progress, err = rd.Sinks(seek.Tenant, seek.Queue)
		}
		return err
	})

	for _, sink := range sinks {
		if slices.ContainsFunc(progress, func(p retention.Sink) bool { return p.Name == sink.Name }) {
			removed.ReplayCommand = protocol.Text(fmt.Sprintf(
				"queen lake replay %s --queue %s --from %s --to %s --into %s",
				shell.Quote(sink.Lake), shell.Quote(seek.Queue), seek.To.ISO(), removed.Before,
				shell.Quote(seek.Queue+"-restored")))
			break
		}
	}
	return removed, err
}

// parseSeek parses the body of a seek, and reports whether the body has no fields.
func parseSeek(body []byte) (req protocol.SeekRequest, isEmpty bool, err error) {
	var timestamp jsontext.Value
	err = decodeWhole(jsontext.NewCursor(body), nil,
		field{name: "timestamp", to: &timestamp},
		field{name: "subscriptionTimestamp", to: &timestamp},
		field{name: "toEnd", to: &req.ToEnd},
		field{name: "dryRun", to: &req.DryRun})
	if !timestamp.Absent() {
		req.Timestamp = timestamp.Text
	}
	return req, !bytes.ContainsRune(body, ':'), err
}

// seekTarget returns the timestamp to seek to, or consume.FromNow for the end. now is the log clock.
//
// A group that starts in the future would skip everything that is pushed until then, and show no
// lag. So a time that is ahead by up to MaxClockSkew counts as now, and a later time is an error.
func seekTarget(req protocol.SeekRequest, now record.Micros) (record.Micros, error) {
	if req.ToEnd && req.Timestamp == nil {
		return consume.FromNow, nil
	}
	to, ok := parseTimestamp(jsontext.Value{Text: req.Timestamp})
	switch {
	case req.ToEnd || !ok:
		return 0, BadRequestf(`send either "toEnd":true or a timestamp such as "2026-10-03T06:00:00Z"`)
	case to > now+record.Micros(MaxClockSkew.Microseconds()):
		return 0, BadRequestf("the timestamp %.64s is in the future, so the group would skip messages that are "+
			"not pushed yet. It is now %s: check the time zone, or seek to the end", req.Timestamp, now.ISO())
	}
	return min(max(to, 0), now+1), nil
}

// textOf returns the request's timestamp as the client wrote it, if the client sent a string and
// that string denotes the given time. Otherwise textOf returns "". The log clock trails the client's by up to
// a tick, so a client that sends its present time gets that text back too, although target has lowered it.
func textOf(req protocol.SeekRequest, to record.Micros) string {
	timestamp := jsontext.Value{Text: req.Timestamp}
	text, err := parseString(timestamp, "timestamp")
	sent, ok := parseTimestamp(timestamp)
	if err != nil || !ok || sent < to || sent.Sub(to) > time.Second {
		return ""
	}
	return string(text)
}

// seekNotFound returns a 404 error that says whether the group or the partition was not found.
// hasGroup says whether the selected queues have the group.
func seekNotFound(params []string, hasGroup bool) error {
	switch {
	case len(params) == 1:
		return groupNotFound(params[0])
	case len(params) == 3 && hasGroup:
		return service.Errorf(protocol.CodeNotFound, "queue %.256q has no partition %.256q", params[1], params[2])
	}
	return groupNotInQueue(params[0], params[1])
}
