package sim

import (
	"math/rand/v2"
	"slices"
	"time"
)

// generator is a source of random choices for one goroutine. If goroutines shared a generator, the
// Go scheduler would decide which goroutine gets which number, and a seed would not determine the
// choices.
type generator struct{ *rand.Rand }

// stream is a part of the simulation that has its own generators.
type stream uint64

const (
	faultStream stream = iota + 1
	clientStream
	queueStream
	setupStream
	earlyFaultStream // the faults during the bucket's first outage
	columnStream
	ambushStream
	operatorStream
	optionStream
	flushStream
	plotStream
	chapterStream
	linkStream
	historyStream
	neglectStream
	fillStream
	gcStream
	erasureStream
)

// newGenerator returns the generator of the nth fault or client. Its numbers depend only on the
// seed, the stream and n.
func (w *world) newGenerator(s stream, n int) generator {
	return generator{Rand: rand.New(rand.NewPCG(w.seed, uint64(s)<<32|uint64(n)))}
}

// split returns a new generator, which another goroutine may use.
func (g generator) split() generator {
	return generator{Rand: rand.New(rand.NewPCG(g.Uint64(), g.Uint64()))}
}

// duration returns a duration from a to b, in whole milliseconds.
func (g generator) duration(a, b time.Duration) time.Duration {
	return a + time.Duration(g.IntN(int((b-a)/time.Millisecond)+1))*time.Millisecond
}

// oneIn returns true once in n calls, on average.
func (g generator) oneIn(n int) bool { return g.IntN(n) == 0 }

// pick returns one of the choices.
func pick[T any](g generator, choices ...T) T { return choices[g.IntN(len(choices))] }

// shuffled returns the items in a random order.
func shuffled[T any](g generator, items []T) []T {
	items = slices.Clone(items)
	g.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
	return items
}
