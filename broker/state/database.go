package state

import "github.com/cockroachdb/pebble/v2"

// database is the open pebble database of a State.
//
// The Go compiler compiles pebble's generic types again in every package that can reach them
// through the fields or the method signatures of an imported type. For State, that would cost a
// second of CPU in each of 18 packages, and again in their tests. So State.db is an interface
// value. For the same reason, a function that names a pebble type, a transaction or an effect is
// not a method of State or of its fields.
type database struct {
	*pebble.DB
	cache *pebble.Cache // the block cache
}

// dbOf returns the database of s, which must be open.
func dbOf(s *State) *database { return s.db.(*database) }
