package kafka

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// produceRequest is a parsed Produce request.
type produceRequest struct {
	*request
	acks          int16
	transactional bool
	batches       []*batch
	data          []byte // the converted records of all batches
	rewritten     []byte // the records of some batches again, with their decoded values (decode.go)
}

// fieldReader reads the fields whose encoding differs in the flexible versions of a request.
type fieldReader struct {
	kbin.Reader
	flexible bool
}

// length reads the length of an array or of bytes, which is -1 for null.
func (in *fieldReader) length() int {
	if in.flexible {
		return int(in.Uvarint()) - 1
	}
	return int(in.Int32())
}

// text reads a string, or returns nil for null.
func (in *fieldReader) text() []byte {
	if in.flexible {
		return in.CompactNullableBytes()
	}
	n := in.Int16()
	if n < 0 {
		return nil
	}
	return in.Span(int(n))
}

func (in *fieldReader) skipTags() {
	if in.flexible {
		kmsg.SkipTags(&in.Reader)
	}
}

// maxTopicBytes is how long the name of a topic may be before the request counts as malformed.
const maxTopicBytes = 1 << 10

// parseProduce splits a Produce request into its batches, which refer to the request's bytes. kmsg
// is not used, because it could allocate a gigabyte for a crafted request of 32 MiB.
func parseProduce(r *request) (*produceRequest, error) {
	if r.version < 0 || r.version > maxProduceVersion {
		return nil, malformed("client %q sent Produce version %d, but only versions 0-%d are accepted",
			r.clientID, r.version, maxProduceVersion)
	}

	in := fieldReader{Reader: kbin.Reader{Src: r.rest}, flexible: r.version >= 9}
	p := &produceRequest{request: r}
	if r.version >= 3 {
		p.transactional = in.text() != nil
	}
	p.acks = in.Int16()
	in.Int32() // the timeout; a push has its own

	topics := in.length()
	if topics > maxEntries {
		return nil, errTooManyEntries()
	}
	for range topics {
		name := in.text()
		if len(name) > maxTopicBytes {
			return nil, malformed("the name of a topic has %d bytes", len(name))
		}

		topic := string(name)
		partitions := in.length()
		if len(p.batches)+partitions > maxEntries {
			return nil, errTooManyEntries()
		}

		for i := 0; i < partitions && in.Ok(); i++ {
			b := &batch{topic: topic, partition: in.Int32()}
			b.raw = in.Span(in.length())
			in.skipTags()
			p.batches = append(p.batches, b)
		}
		in.skipTags()
	}
	in.skipTags()

	switch {
	case !in.Ok() || len(in.Src) > 0:
		return nil, malformed("the size of a Produce request does not match its content")
	case p.acks < -1 || p.acks > 1:
		return nil, malformed("acks is %d", p.acks)
	}
	return p, nil
}
