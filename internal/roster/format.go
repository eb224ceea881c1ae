package roster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/klauspost/compress/zstd"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
	"queen/encode/codec"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

const format = 1

// The limits of a roster. Anyone who can write to the bucket can forge one, so they also bound the memory
// that decoding takes.
const (
	maxBytes     = 32 << 20 // with or without compression
	maxValues    = 2 << 20  // JSON values; a partition takes three, and an offset takes one
	maxQueues    = 10_000
	maxNameBytes = 100      // of a cluster
	maxTextBytes = 64 << 10 // of a queue's namespace, task and Kafka configs together
	maxWindow    = 1 << 40
)

// MaxPartitions is how many partitions a queue may have. Of a queue with more, the roster keeps only the options.
const MaxPartitions = kafkastore.MaxPartitions

// Key returns the object key of a sink's roster.
func Key(prefix, sink string) string { return prefix + "/_queen/roster/" + sink + ".json.zst" }

// roster is the content of the object (docs/reference/formats.md 7.9).
type roster struct {
	Format   int           `json:"format"`
	Cluster  string        `json:"cluster"`
	Replaced []string      `json:"replaced"`
	At       record.Micros `json:"at"`
	Since    record.Micros `json:"since"` // At of this cluster's first roster
	// Queues maps a name to an entry. Each is decoded by itself, so that an invalid one stops only its queue.
	Queues map[string]json.RawMessage `json:"queues"`
}

// entry describes one queue.
type entry struct {
	Created record.Micros `json:"created"`
	// At and Since are set if the entry is older than its roster, because the cluster could not load the queue.
	At         record.Micros              `json:"at,omitempty"`
	Since      record.Micros              `json:"since,omitempty"`
	Namespace  string                     `json:"namespace"`
	Task       string                     `json:"task"`
	Options    map[string]json.RawMessage `json:"options"`
	Topic      topic                      `json:"topic,omitzero"`
	ByNameOnly bool                       `json:"byNameOnly,omitempty"`
	// OptionsOnly means that the queue has more than MaxPartitions. The fields below are then empty.
	OptionsOnly bool `json:"optionsOnly,omitempty"`

	K           uint64                     `json:"k"` // the last committed window
	History     sinkapi.Inherited          `json:"history"`
	FirstOffset int64                      `json:"firstOffset,omitempty"` // of a new partition
	Partitions  []partition                `json:"partitions,omitempty"`
	FirstID     string                     `json:"firstId,omitempty"` // the UUID of the first partition
	Groups      map[string]map[int32]int64 `json:"groups,omitempty"`  // the offsets of Kafka groups
}

// topic is command.Topic with the names of the format.
type topic struct {
	Partitions    int32  `json:"partitions"`
	MaxBatchBytes int32  `json:"maxBatchBytes,omitempty"`
	KeepsAll      bool   `json:"keepsAll,omitempty"`
	Configs       string `json:"configs,omitempty"`
}

type partition struct {
	Name    string        `json:"name"`
	Created record.Micros `json:"created"`
	Next    int64         `json:"next"`
	Gaps    record.Gaps   `json:"gaps,omitempty"`
}

// sameContent reports whether two rosters differ only in their time.
func (r *roster) sameContent(other *roster) bool {
	sameEntry := func(a, b json.RawMessage) bool { return bytes.Equal(a, b) }
	return r.Cluster == other.Cluster && slices.Equal(r.Replaced, other.Replaced) &&
		maps.EqualFunc(r.Queues, other.Queues, sameEntry)
}

func (r *roster) encode() ([]byte, error) {
	text, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	if isTooLarge(text) || len(r.Queues) > maxQueues {
		return nil, errTooLarge
	}
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<17))
	if err != nil {
		return nil, err
	}
	return z.EncodeAll(text, nil), nil
}

var errTooLarge = fmt.Errorf("a roster may contain %d queues, %d values and %d MiB: "+
	"delete unused Kafka groups, or give fewer queues a history", maxQueues, maxValues, maxBytes>>20)

func isTooLarge(text []byte) bool {
	return len(text) > maxBytes || bytes.Count(text, []byte(",")) > maxValues
}

func decode(object io.Reader) (*roster, error) {
	plain, err := codec.NewReader("zstd", io.LimitReader(object, maxBytes))
	if err != nil {
		return nil, err
	}
	defer plain.Close()
	text, err := io.ReadAll(io.LimitReader(plain, maxBytes+1))
	if err != nil {
		return nil, err
	}
	if isTooLarge(text) {
		return nil, errors.New("it is too large")
	}

	var r roster
	err = json.Unmarshal(text, &r)
	isInvalid := func(cluster string) bool { return cluster == "" || len(cluster) > maxNameBytes }
	switch {
	case r.Format > format:
		return nil, fmt.Errorf("its format %d needs a newer version of Queen", r.Format)
	case err != nil:
		return nil, err
	case r.Format != format || r.At <= 0 || isInvalid(r.Cluster) || slices.ContainsFunc(r.Replaced, isInvalid):
		return nil, errors.New("its format, its time or the name of a cluster is invalid")
	case len(r.Queues) > maxQueues || len(r.Replaced) > state.MaxLineage:
		return nil, errors.New("it lists too many queues or clusters")
	}
	for name := range r.Queues {
		if !isQueueName(name) {
			return nil, fmt.Errorf("%.80q is not the name of a mirrored queue", name)
		}
	}
	return &r, nil
}

func isQueueName(name string) bool {
	return name != "" && upload.ValidateKeyLengths("", record.DefaultTenant, name, "merged") == nil
}

// entry decodes and checks the entry of a queue, apart from its options. Created is positive even with an error.
func (r *roster) entry(queue string) (e entry, err error) {
	e.At = r.At
	e.Since = r.Since
	if err = json.Unmarshal(r.Queues[queue], &e); err == nil {
		err = e.validate(queue)
	}
	if e.Created <= 0 {
		e.Created = r.At
	}
	return e, err
}

func (e *entry) validate(queue string) error {
	isOffset := func(offset int64) bool { return offset >= 0 && offset <= command.MaxOffset }
	switch {
	case e.Created <= 0 || e.Created > e.At || e.Since <= 0 || e.Since > e.At || !isOffset(e.FirstOffset):
		return errors.New("a time or the first offset is out of range")
	case len(e.Partitions) > MaxPartitions || e.Topic.Partitions > MaxPartitions:
		return fmt.Errorf("there are more than %d partitions", MaxPartitions)
	case len(e.Groups) > 2*kafkastore.MaxSubscriptions: // concurrent commits can exceed that limit
		return errors.New("there are too many groups")
	case len(e.Namespace)+len(e.Task)+len(e.Topic.Configs) > maxTextBytes:
		return errors.New("the namespace, the task or the Kafka configs are too long")
	case e.K > maxWindow || e.History.First == 0 || len(e.History.Excluded) > sinkapi.MaxExclusions:
		return errors.New("the windows are out of range")
	}

	var last uint64
	for _, x := range e.History.Excluded {
		if x.First <= last || x.Last < x.First || x.Last > e.K {
			return errors.New("the excluded windows are out of order")
		}
		last = x.Last
	}
	for _, p := range e.Partitions {
		if service.CheckNames(queue, p.Name) != nil || p.Created <= 0 || p.Created > e.At || !isOffset(p.Next) {
			return fmt.Errorf("partition %.80q is invalid", p.Name)
		}
	}
	for group, offsets := range e.Groups {
		for number := range offsets {
			if !kafkastore.IsGroupName(group) || number < 0 || number >= MaxPartitions {
				return fmt.Errorf("group %.80q is invalid", group)
			}
		}
	}
	return nil
}

// valueOf returns a pointer to the field of an option that its type selects.
func valueOf(o *command.Option) any {
	switch o.Type {
	case command.TypeBool:
		return &o.Bool
	case command.TypeString:
		return &o.Str
	}
	return &o.Int
}

func encodeOptions(options []command.Option) map[string]json.RawMessage {
	named := map[string]json.RawMessage{}
	for _, o := range options {
		named[state.OptionSpecs()[o.Number-1].Name], _ = json.Marshal(valueOf(&o)) // these types cannot fail
	}
	return named
}

// decodeOptions checks the options as a configure request does.
func decodeOptions(named map[string]json.RawMessage) (options []command.Option, _ error) {
	for _, spec := range state.OptionSpecs() {
		text, isSet := named[spec.Name]
		if !isSet {
			continue
		}

		o := command.Option{Number: spec.Number, Type: spec.Type}
		err := json.Unmarshal(text, valueOf(&o))
		if err == nil && o.Number == command.OptColumns {
			_, err = state.ColumnsOption([]byte(o.Str))
		}
		if err := errors.Join(err, spec.Check(o)); err != nil {
			return nil, fmt.Errorf("option %s: %w", spec.Name, err)
		}
		options = append(options, o)
	}

	if len(options) < len(named) {
		return nil, errors.New("an option is unknown to this version of Queen")
	}
	return options, nil
}
