package roster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/klauspost/compress/zstd"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const format = 1

// The limits of a roster. Anyone who can write to the bucket can forge one, so they also bound the memory
// that decoding takes.
const (
	maxBytes     = 32 << 20 // with or without compression
	maxValues    = 2 << 20  // JSON values; a partition takes three, and an offset takes one
	maxQueues    = 10_000
	maxProtected = 100_000  // names with protections
	maxNameBytes = 100      // of a cluster
	maxTextBytes = 64 << 10 // of a queue's namespace, task and Kafka configs together
	maxWindow    = 1 << 40
	// maxValueBytes limits a partition, the offsets of a group, or any other field. The longest are
	// the options, with up to 48 KiB of columns, and maxTextBytes, where an escaped byte takes six.
	maxValueBytes = 512 << 10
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
	// WithoutGroups has the sorted names of the queues whose groups did not fit.
	WithoutGroups []string `json:"withoutGroups,omitempty"`
	// Protections has the protected names of the default tenant, whether or not a queue has the name.
	Protections protections `json:"protections,omitempty"`
	// OmittedProtections counts the protected names that did not fit.
	OmittedProtections int `json:"omittedProtections,omitempty"`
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
		slices.Equal(r.WithoutGroups, other.WithoutGroups) && maps.EqualFunc(r.Queues, other.Queues, sameEntry) &&
		maps.Equal(r.Protections, other.Protections) && r.OmittedProtections == other.OmittedProtections
}

// encode does not check the limits, which build has done.
func (r *roster) encode() ([]byte, error) {
	text, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<17))
	if err != nil {
		return nil, err
	}
	return z.EncodeAll(text, nil), nil
}

// size is how much of the limits a JSON text takes.
type size struct{ bytes, values int }

func (s size) plus(other size) size {
	return size{bytes: s.bytes + other.bytes, values: s.values + other.values}
}

func (s size) minus(other size) size {
	return size{bytes: s.bytes - other.bytes, values: s.values - other.values}
}

func (s size) fits() bool { return s.bytes <= maxBytes && s.values <= maxValues }

// measure counts a value for each comma outside of a string.
func measure(text []byte) size {
	s := size{bytes: len(text)}
	inString := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case c == ',' && !inString:
			s.values++
		}
	}
	return s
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
		if err == nil && spec.IsList() {
			_, err = spec.ParseList([]byte(o.Str))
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
