package kv

import (
	"math"

	"queen/stages/record"
)

// Kind is the kind of an operation. The numbers are stored, so they must never change.
type Kind uint8

// The operations.
const (
	Get         Kind = 1
	GetMany     Kind = 2
	GetPrefix   Kind = 3
	Put         Kind = 4
	PutIfAbsent Kind = 5
	Delete      Kind = 6
	Incr        Kind = 7
	Check       Kind = 8
)

// Never is the expiry of a document that does not expire.
const Never = record.Micros(math.MaxInt64)

// Op is one operation of a batch. Fields that do not belong to its kind are zero.
type Op struct {
	Kind     Kind
	NS       string
	Key      string        // getPrefix: the prefix; getMany: empty
	Keys     []string      // getMany
	Value    []byte        // put, putIfAbsent: compact JSON
	TTL      record.Micros // put, putIfAbsent, incr: time to live on the TTL clock; 0 only with Forever
	Forever  bool
	Expect   *uint64 // put, delete, check: the expected version; 0 means there must be no live document
	Required bool    // writes and check: if this operation fails, the whole batch writes nothing
	Limit    int     // getPrefix: maximum number of entries
	After    *string // getPrefix: only keys above this one
	KeysOnly bool    // getPrefix: entries without values
	Delta    int64   // incr
	Min, Max *int64  // incr: inclusive bounds of the new value
}

// String returns the name of the kind in the HTTP interface.
func (k Kind) String() string {
	if k < Get || k > Check {
		return "unknown"
	}
	return kindNames()[k]
}

func kindNames() [9]string {
	return [9]string{"", "get", "getMany", "getPrefix", "put", "putIfAbsent", "delete", "incr", "check"}
}

// KindOf returns the kind with this name.
func KindOf(name string) (Kind, bool) {
	for i, n := range kindNames() {
		if i > 0 && n == name {
			return Kind(i), true
		}
	}
	return 0, false
}

// Writes reports whether operations of this kind can change a document.
func (k Kind) Writes() bool { return k >= Put && k <= Incr }

// Stores reports whether operations of this kind can add data.
func (k Kind) Stores() bool { return k.Writes() && k != Delete }

// MultiKey reports whether operations of this kind read several documents.
func (k Kind) MultiKey() bool { return k == GetMany || k == GetPrefix }

// Expires reports whether operations of this kind carry an expiry.
func (k Kind) Expires() bool { return k == Put || k == PutIfAbsent || k == Incr }

// Reasons why a write or check was not applied, as in the HTTP interface.
const (
	ReasonExists  = "exists"  // there is a live document, but there must be none
	ReasonAbsent  = "absent"  // there is no live document, but there must be one
	ReasonVersion = "version" // the live document has another version
	ReasonLimit   = "limit"   // incr: the sum is out of bounds
	ReasonType    = "type"    // incr: the live value is not an integer
)

// Entry is a live document as readers see it.
type Entry struct {
	Key     string
	Value   []byte // compact JSON; nil if only keys were requested
	Version uint64
	// Expires is the estimated expiry on the log clock, or Never. The document expires later if the
	// TTL clock falls behind.
	Expires record.Micros
	Updated record.Micros // timestamp of the command that wrote the document
}

// Result is the result of one operation. Results have the same order as the operations of the
// batch.
type Result struct {
	Kind Kind
	Key  string // single-key operations

	// These fields are for writes and check. If the operation was applied, Value and Version
	// describe the new document, or for a delete the removed document. Otherwise they describe the
	// current document. They are nil and 0 if there is no live document.
	Applied bool
	Reason  string // set if not applied
	Value   []byte
	Version uint64

	Found bool  // get
	Entry Entry // get, when found

	Entries     []Entry  // getMany, getPrefix: in byte order of their keys
	Missing     []string // getMany: keys without a live document, in byte order
	Truncated   bool     // getMany, getPrefix: there may be more entries than were returned
	lastScanned string   // getPrefix: the key at which the scan stopped; "" means the last of Entries
}

// NextAfter returns the cursor for the page after a truncated getPrefix result.
func (r Result) NextAfter() (after string, ok bool) {
	if r.lastScanned != "" {
		return r.lastScanned, true
	}
	if r.Kind != GetPrefix || !r.Truncated || len(r.Entries) == 0 {
		return "", false
	}
	return r.Entries[len(r.Entries)-1].Key, true
}

// Conflict reports that a required operation failed, so the batch wrote nothing.
type Conflict struct {
	FailedIndex int
	Reason      string
	Version     uint64 // of the live document; 0 means there is none
	Value       []byte // of the live document; nil if there is none
}

// Outcome is the outcome of a batch: one result per operation, or a Conflict.
type Outcome struct {
	Results  []Result
	Conflict *Conflict
}
