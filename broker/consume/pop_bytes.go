package consume

import (
	"cmp"
	"math"
)

// A pop is limited by bytes as well as by messages. It has to decide before it leases anything, so
// it cannot read the messages: it goes by the weight in the header of each append, which is the
// size of the records plus 64 bytes for each (record.Weight).
//
// From the append in which the limit is reached, the pop takes as many messages as reach it at
// their average weight, and at least one. Every append that it touches counts in full, because it
// is read in full and its messages may differ in size. So all appends of a pop but the last weigh
// less than Pop.MaxBytes together.

// byteLimit returns how many bytes the pop may claim.
func (p *Pop) byteLimit() int64 { return cmp.Or(p.MaxBytes, math.MaxInt64) }

// limitBytes shortens a claim to the bytes that are left, which must be positive, and subtracts
// its appends from them.
func (q *Queue) limitBytes(tx Tx, pop *Pop, claim *Claim, left *int64) error {
	if pop.MaxBytes == 0 {
		return nil
	}
	log, err := tx.Log(q.id)
	// Most pops cannot reach the limit even with one append per message, and need no lookup. Nodes
	// differ in MaxWeight, but the lookup would give the same claim.
	if err != nil || int64(pop.Batch)*int64(log.MaxWeight()) <= pop.MaxBytes {
		return err
	}
	for h, err := range log.Appends(claim.Partition.ID, claim.TS, claim.From) {
		if err != nil {
			return err
		}
		weight := int64(h.Weight)
		if weight >= *left {
			messages := (*left*int64(h.Count) + weight - 1) / weight
			claim.End = min(claim.End, h.Base+int64(h.Count), max(h.Base, claim.From)+messages)
		}
		*left -= weight
		if h.Base+int64(h.Count) >= claim.End {
			break
		}
	}
	return nil
}
