// Package codec compresses data objects. Each codec streams an object of any size into exactly one
// zstd frame or gzip member. The output is independent of write sizes, core count and node: every
// option is a constant, and Codec.Encoder identifies the options and the library version.
//
// encode/registry.go pairs formats with codecs.
package codec

import (
	"fmt"
	"io"
)

// libVersion is the version of the compression library that go.mod requires. It is part of every
// encoder id, because a library may write other bytes from one version to the next; a test compares
// it with the build.
const libVersion = "v1.20.4"

// Codec is one way to compress an object.
type Codec interface {
	Name() string        // as in settings, intents and manifests: zstd, gzip, none
	Suffix() string      // what follows the format in a key's extension: ".zst", ".gz" or nothing
	ContentType() string // of a compressed object; "" when the format decides
	Level() int          // the level as recorded in an intent
	Encoder() string     // library, version and every option that affects the output
	// Memory is the peak size of one Writer in bytes, reached when the output blocks and the data
	// is incompressible.
	Memory() int64
	// Writer starts an object. Nothing else may write to w until Close or Abort has returned.
	Writer(w io.Writer) (Writer, error)
}

// Writer compresses one object. Close and Abort wait for its goroutines to exit.
type Writer interface {
	io.Writer
	Close() error // ends the frame
	Abort()       // writes nothing more and frees what it holds
}

// List returns all codecs, the default first. They pool their encoders, so reuse the list across
// objects. limiter may be nil.
func List(limiter *CPULimiter) []Codec {
	return []Codec{zstdCodec{pool: &encoderPool{}, limiter: limiter}, gzipCodec{pool: &encoderPool{}}, plainCodec{}}
}

// Find returns the codec of this name.
func Find(name string) (Codec, error) {
	for _, c := range List(nil) {
		if c.Name() == name {
			return c, nil
		}
	}
	return nil, fmt.Errorf("unknown compression %q", name)
}
