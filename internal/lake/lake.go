// Package lake reads a lake: the data objects and manifests that the sink writes, in a bucket or in
// a directory (docs/reference/formats.md section 7). List says what is there; Verify audits all of
// it, and can compare each record with the broker's log (contract B12).
//
// Only GC changes a lake. On purpose, the package shares no code with the writer but the names of
// queues and tables (record.EscapeName, sinkapi.TableName): it has its own rules for keys,
// manifests, lines and Iceberg metadata, so that a mistake of the writer cannot hide itself. Read
// verify.go for the order of an audit.
package lake

import (
	"context"
	"fmt"
	"io"
	"iter"
	"time"
)

// Object is one object of the store.
type Object struct {
	Key      string
	Size     int64 // bytes
	Modified time.Time
}

// Store holds a lake. Keys are as in the bucket, with slashes.
type Store interface {
	// List yields every object whose key starts with prefix, in any order.
	List(ctx context.Context, prefix string) iter.Seq2[Object, error]
	// Open reads one object. The caller closes it.
	Open(ctx context.Context, key string) (io.ReadCloser, error)
}

// Problem is one thing that is wrong in a lake.
type Problem struct {
	Where string // object key, or tenant and queue
	What  string
}

func (f Problem) String() string { return f.Where + ": " + f.What }

// Summary counts what an audit or a listing saw.
type Summary struct {
	Queues, Windows, Objects int
	Checkpoints, Resumes     int
	Tables                   int   // Iceberg tables that were audited
	Expired                  int64 // windows before the first complete one: expired, or under another prefix
	Records, Bytes, Lost     int64 // Bytes: stored, after compression
	Compared                 int64 // records that were compared with the log
	FromDeleted              int64 // and those that were not: of a queue that was deleted and created again since
	BeforeResume             int64 // or written before the last resume
	OtherTenants             int   // tenants that were skipped because of Options.Tenant
	Problems                 int
}

func (s Summary) String() string {
	text := fmt.Sprintf("%s, %s, %s, %s, %s, %s lost", count(s.Queues, "queue"), count(s.Windows, "window"),
		count(s.Objects, "data object"), count64(s.Records, "record"), count64(s.Bytes, "byte"), fmt.Sprint(s.Lost))
	if s.Checkpoints > 0 {
		text += ", " + count(s.Checkpoints, "checkpoint")
	}
	if s.Tables > 0 {
		text += ", " + count(s.Tables, "Iceberg table")
	}
	if s.Expired > 0 {
		text += ", " + count64(s.Expired, "earlier window") + " expired or stored elsewhere"
	}
	if s.Resumes > 0 {
		text += ", " + count(s.Resumes, "resume")
	}
	if s.Compared > 0 {
		text += fmt.Sprintf(", %d compared with the log", s.Compared)
	}
	if s.FromDeleted > 0 {
		text += fmt.Sprintf(", %d of a deleted queue, not compared", s.FromDeleted)
	}
	if s.BeforeResume > 0 {
		text += fmt.Sprintf(", %d from before a resume, not compared", s.BeforeResume)
	}
	if s.OtherTenants > 0 {
		text += ", " + count(s.OtherTenants, "other tenant") + " skipped"
	}
	return text
}

func count(n int, noun string) string { return count64(int64(n), noun) }

func count64(n int64, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
