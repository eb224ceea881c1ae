package roster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
	"queen/encode/codec"
	"queen/internal/base/jsonstream"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// This file reads a roster, which anyone who can write to the bucket can forge. It limits each
// value, and stops at the first invalid element of a list.

var (
	errOversized = errors.New("it is too large")
	errTooMany   = errors.New("it lists too many queues, clusters or protected names")
)

func decode(object io.Reader) (*roster, error) {
	plain, err := codec.NewReader("zstd", io.LimitReader(object, maxBytes))
	if err != nil {
		return nil, err
	}
	defer plain.Close()

	text := &io.LimitedReader{R: plain, N: maxBytes + 1}
	r := roster{Queues: map[string]json.RawMessage{}}
	err = r.parse(jsonstream.NewReader(text, maxValueBytes))
	isInvalid := func(cluster string) bool { return cluster == "" || len(cluster) > maxNameBytes }
	switch {
	case r.Format > format:
		return nil, fmt.Errorf("its format %d needs a newer version of Queen", r.Format)
	case text.N == 0:
		return nil, errOversized
	case err != nil:
		return nil, err
	case r.Format != format || r.At <= 0 || isInvalid(r.Cluster) || slices.ContainsFunc(r.Replaced, isInvalid):
		return nil, errors.New("its format, its time or the name of a cluster is invalid")
	case len(r.Replaced) > state.MaxLineage:
		return nil, errTooMany
	}
	return &r, nil
}

func (r *roster) parse(in *jsonstream.Reader) error {
	var queues int
	var total size
	readEntry := func(queue string) error {
		if err := checkQueue(queues, queue); err != nil {
			return err
		}
		text, err := in.Raw(maxBytes)
		r.Queues[queue] = text
		queues++
		total = total.plus(measure(text))
		if !total.fits() {
			return errOversized
		}
		return err
	}
	readWithoutGroups := func(i int) error {
		var queue string
		if err := in.Decode(&queue); err != nil {
			return err
		}
		r.WithoutGroups = append(r.WithoutGroups, queue)
		return checkQueue(i, queue)
	}

	_, err := in.Fields(map[string]func() error{
		"format":        in.Into(&r.Format),
		"cluster":       in.Into(&r.Cluster),
		"replaced":      in.Into(&r.Replaced),
		"at":            in.Into(&r.At),
		"since":         in.Into(&r.Since),
		"queues":        func() error { return in.Object(readEntry) },
		"withoutGroups": func() error { return in.List(readWithoutGroups) },

		"protections":        func() error { return r.Protections.parse(in) },
		"omittedProtections": in.Into(&r.OmittedProtections),
	})
	if err != nil {
		return err
	}
	return in.End()
}

// checkQueue checks the name at index i of a list of queues.
func checkQueue(i int, name string) error {
	if i == maxQueues {
		return errTooMany
	}
	if name == "" || upload.ValidateKeyLengths("", record.DefaultTenant, name, "merged") != nil {
		return fmt.Errorf("%.80q is not the name of a mirrored queue", name)
	}
	return nil
}

// entry decodes and checks the entry of a queue, apart from its options. Created is positive even
// with an error.
func (r *roster) entry(queue string) (e entry, err error) {
	e.At = r.At
	e.Since = r.Since
	if err = e.parse(jsonstream.NewReader(bytes.NewReader(r.Queues[queue]), maxValueBytes), queue); err == nil {
		err = e.validate()
	}
	if e.Created <= 0 {
		e.Created = r.At
	}
	return e, err
}

func (e *entry) parse(in *jsonstream.Reader, queue string) error {
	_, err := in.Fields(map[string]func() error{
		"created":     in.Into(&e.Created),
		"at":          in.Into(&e.At),
		"since":       in.Into(&e.Since),
		"namespace":   in.Into(&e.Namespace),
		"task":        in.Into(&e.Task),
		"options":     in.Into(&e.Options),
		"topic":       in.Into(&e.Topic),
		"byNameOnly":  in.Into(&e.ByNameOnly),
		"optionsOnly": in.Into(&e.OptionsOnly),
		"k":           in.Into(&e.K),
		"history":     in.Into(&e.History),
		"firstOffset": in.Into(&e.FirstOffset),
		"partitions":  func() error { return in.List(func(int) error { return e.readPartition(in, queue) }) },
		"firstId":     in.Into(&e.FirstID),
		"groups":      func() error { return in.Object(func(group string) error { return e.readGroup(in, group) }) },
	})
	return err
}

var errTooManyPartitions = fmt.Errorf("there are more than %d partitions", MaxPartitions)

func isOffset(offset int64) bool { return offset >= 0 && offset <= command.MaxOffset }

func (e *entry) readPartition(in *jsonstream.Reader, queue string) error {
	if len(e.Partitions) == MaxPartitions {
		return errTooManyPartitions
	}
	var p partition
	if err := in.Decode(&p); err != nil {
		return err
	}

	if service.CheckNames(queue, p.Name) != nil || p.Created <= 0 || !isOffset(p.Next) || len(p.Gaps) > record.MaxGaps {
		return fmt.Errorf("partition %.80q is invalid", p.Name)
	}
	e.Partitions = append(e.Partitions, p)
	return nil
}

func (e *entry) readGroup(in *jsonstream.Reader, group string) error {
	if len(e.Groups) == 2*kafkastore.MaxSubscriptions { // concurrent commits can exceed that limit
		return errors.New("there are too many groups")
	}
	var offsets map[int32]int64
	if err := in.Decode(&offsets); err != nil {
		return err
	}

	isValid := kafkastore.IsGroupName(group)
	for number := range offsets {
		isValid = isValid && number >= 0 && number < MaxPartitions
	}
	if !isValid {
		return fmt.Errorf("group %.80q is invalid", group)
	}

	if e.Groups == nil {
		e.Groups = map[string]map[int32]int64{}
	}
	e.Groups[group] = offsets
	return nil
}

// validate checks what parse has not, because it may need several fields.
func (e *entry) validate() error {
	switch {
	case e.Created <= 0 || e.Created > e.At || e.Since <= 0 || e.Since > e.At || !isOffset(e.FirstOffset):
		return errors.New("a time or the first offset is out of range")
	case e.Topic.Partitions > MaxPartitions:
		return errTooManyPartitions
	case len(e.Namespace)+len(e.Task)+len(e.Topic.Configs) > maxTextBytes:
		return errors.New("the namespace, the task or the Kafka configs are too long")
	case e.Topic.Configs != "" && json.Unmarshal([]byte(e.Topic.Configs), new(map[string]string)) != nil:
		return fmt.Errorf("the Kafka configs %.80q are not an object of strings", e.Topic.Configs)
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
		if p.Created > e.At {
			return fmt.Errorf("partition %.80q is invalid", p.Name)
		}
	}
	return nil
}
